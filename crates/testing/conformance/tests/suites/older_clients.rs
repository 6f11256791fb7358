//! The clients of an older etcd keep working after a migration, or `migrate check` names them.

use std::process::Command;

use conformance::ctl::Ctl;
use conformance::process::{Process, ok, run, words};
use conformance::server::{Server, http, http_get};
use conformance::{need, programs};
use rustix::process::Signal;
use serde_json::Value;

const SUITE: &str = "older clients";

fn enable_auth(server: &Server) {
    let ctl = Ctl::ours(&need!(SUITE, programs::quorate()), server.address());
    for line in [
        "user add root:secret",
        "user grant-role root root",
        "auth enable",
    ] {
        let answer = ctl.run(&words(line).collect::<Vec<_>>());
        assert_eq!(answer.code, 0, "{answer:?}");
    }
}

#[test]
fn the_gateway_and_the_metrics_keep_the_names_of_etcd_3_4() {
    let servers = [programs::quorate(), programs::etcd("etcd-3.4")]
        .map(|program| Server::start(&need!(SUITE, program)));
    let post = |path, body| {
        servers.each_ref().map(|server| {
            let reply = http(server.socket(), "POST", path, body).expect(path);
            serde_json::from_str::<Value>(&reply.body).expect("JSON")
        })
    };
    for path in [
        "/v3/kv/put",
        "/v3beta/auth/authenticate",
        "/v3/lease/revoke",
    ] {
        let [ours, theirs] = post(path, "{}");
        assert!(
            ours == theirs && ours["error"].is_string(),
            "{ours}, {theirs}"
        );
    }
    // The base64 functions of Ruby and Python end their text with a line break.
    for response in post("/v3/kv/put", r#"{"key":"YQ==\n"}"#) {
        assert_eq!(response["header"]["revision"], "2");
    }
    for server in &servers {
        let page = http_get(server.socket(), "/metrics").expect("a page").body;
        for name in [
            "put_total 1",
            "delete_total",
            "range_total",
            "txn_total",
            "db_total_size_in_bytes",
        ] {
            assert!(
                page.contains(&format!("\netcd_debugging_mvcc_{name}")),
                "{name}"
            );
        }
    }
    let [ours, theirs] = servers.each_ref().map(|server| {
        // The error must end the stream.
        let mut curl = Command::new("curl");
        curl.args(words(
            r#"-sS --noproxy * -m 10 -H Grpc-Timeout:1S -d {"create_request":{"key":"YQ=="}}"#,
        ));
        let stream = run(curl.arg(format!("http://{}/v3/watch", server.address())));
        assert_eq!(stream.code, 0, "{}", stream.err);
        let last = stream.out.lines().last().expect("a line");
        serde_json::from_str::<Value>(last).expect("JSON")["error"].take()
    });
    for name in theirs.as_object().expect("an error").keys() {
        assert!(ours.get(name).is_some(), "{name}: {ours}");
    }
    assert!(ours["grpc_code"] == 4 && ours["http_code"] == 504, "{ours}");
}

#[test]
fn migrate_check_reports_the_changes_since_the_release_as_the_manual_lists_them() {
    let check = |release, has_auth| {
        let mut server = Server::start(&need!(SUITE, programs::etcd(release)));
        if has_auth {
            enable_auth(&server);
        }
        server.stop(Signal::TERM).expect("it stops");
        let mut command = Command::new(need!(SUITE, programs::quorate()).path);
        ok(command
            .args(words("migrate check --data-dir"))
            .arg(server.data_dir()))
    };
    let (all, few) = (check("etcd-3.3", true), check("etcd-3.5.1", false));
    for part in ["WARNING", "Patroni", "ETCDCTL_API"] {
        assert!(all.contains(part) && !few.contains(part), "{all}\n{few}");
    }
    let page = std::fs::read_to_string(programs::repository().join("docs/migrate/migration.md"))
        .expect("a page");
    for change in all.split("\n\n").filter(|text| text.contains("Affected:")) {
        let row = change[9..]
            .replace(".\n         Affected:", " |")
            .replace(".\n         Remedy:", " |");
        assert!(page.contains(row.trim_end_matches('.')), "{row}");
    }
}

#[test]
#[ignore = "needs the peer patroni-old"]
fn an_old_patroni_with_a_password_keeps_its_lock_through_a_migration() {
    for release in ["3.0.2", "4.0.6"] {
        let old = format!("{release}/patroni/__init__.py");
        need!(SUITE, programs::peer("patroni-old", &old));
        let peers = programs::peers_folder().display().to_string();
        for has_auth in [false, true] {
            let mut server = Server::start(&need!(SUITE, programs::etcd("etcd-3.4")));
            let mut command = Command::new("python3");
            command.env(
                "PYTHONPATH",
                format!("{peers}/patroni-old/{release}:{peers}/patroni"),
            );
            command.args(["-u", "clients/python/patroni_leader.py", &server.address()]);
            if has_auth {
                enable_auth(&server);
                // The remedy that `migrate check` names.
                command.arg("use_proxies");
            }
            let mut running = Process::spawn(&mut command);
            running.until("renewed 3 times at 3.4").expect("it leads");
            server.stop(Signal::TERM).expect("it stops");
            server.switch_to(&need!(SUITE, programs::quorate()));
            server.start_again().expect("it migrates");
            running
                .until("renewed 20 times at 3.7")
                .expect("it still leads");
            drop(running);
            Process::spawn(&mut command)
                .until("renewed 3 times at 3.7")
                .expect("it restarts");
        }
    }
}
