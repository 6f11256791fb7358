//! In-place migration: Quorate starts on etcd's data directory, and `quorate migrate back` converts
//! it for etcd again. `workloads/mixed.rs` does both under load.

mod additions;
mod refused;
mod static_pod;
mod tools;

use conformance::cluster::{Cluster, Plan, admin};
use conformance::ctl::{CommandOutput, Ctl};
use conformance::programs::{self, Program};
use conformance::server::{Launch, Server, http, http_get};
use conformance::{grpc, need, wait};
use proto::etcdserverpb::{self as pb, request_op::Request};
use serde_json::Value;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(60);
const ROOT: &str = "--user=root:secret";
/// Short timeouts, so that a single member elects itself quickly.
const QUICK: [&str; 2] = ["--heartbeat-interval=20", "--election-timeout=200"];

/// A release of etcd, and our program.
struct Programs {
    ours: Program,
    theirs: Program,
    /// `3.5`.
    release: &'static str,
}

impl Programs {
    fn of(folder: &'static str) -> Result<Programs, String> {
        Ok(Programs {
            ours: programs::quorate()?,
            theirs: programs::etcd(folder)?,
            release: folder
                .get(5..8)
                .filter(|r| r.starts_with('3'))
                .unwrap_or("3.5"),
        })
    }

    fn has_v2(&self) -> bool {
        self.release < "3.6"
    }

    fn launch(&self) -> Launch {
        let v2 = self.has_v2().then_some("--enable-v2");
        Launch::new(&self.theirs).flags(QUICK).flags(v2)
    }

    /// Runs our `etcdctl`, which must succeed.
    fn ctl(&self, server: SocketAddr, line: &str) -> String {
        let words: Vec<_> = line.split(' ').collect();
        let answer = Ctl::ours(&self.ours, server.to_string()).run(&words);
        assert_eq!(answer.code, 0, "{line}: {answer:?}");
        answer.out
    }

    /// Runs `quorate migrate COMMAND --data-dir DIR`.
    fn migrate(&self, command: &str, dir: &Path, more: &[&str]) -> CommandOutput {
        let mut program = Command::new(&self.ours.path);
        program.args(["migrate", command, "--data-dir"]).arg(dir);
        program.args(more).output().expect("it starts").into()
    }

    /// Writes every kind of data, and enables authentication. Names end with `round`.
    fn fill(&self, server: SocketAddr, round: u32) {
        let ctl = |line: &str| self.ctl(server, line);
        match round {
            0 => ctl("user add root:secret"),
            _ => ctl(&format!("{ROOT} auth disable")),
        };
        for number in 0..6 {
            ctl(&format!("put key/{} {round}.{number}", number % 4));
        }
        ctl("del key/1");
        ctl(&format!("compact {}", 4 + 7 * round));
        let granted = ctl("lease grant 600");
        let lease = granted.split(' ').nth(1).expect("an id");
        ctl(&format!("put leased/{round} x --lease={lease}"));
        ctl(&format!("role add role{round}"));
        ctl(&format!(
            "role grant-permission role{round} readwrite --prefix own/"
        ));
        ctl(&format!("user add user{round}:word"));
        ctl(&format!("user grant-role user{round} role{round}"));
        for number in (0..12).filter(|_| self.has_v2()) {
            for (method, path) in [
                ("POST", format!("queue?value={number}")),
                ("PUT", format!("dir/{round}?value=%22{number}&ttl=600")),
            ] {
                let reply = http(server, method, &format!("/v2/keys/{path}"), "");
                assert!(reply.is_ok_and(|reply| reply.status < 300), "{path}");
            }
        }
        ctl("auth enable");
    }

    /// The client-visible state that a migration must preserve, except the keys from `own/` on.
    fn picture(&self, server: SocketAddr) -> Value {
        // This fails unless authentication is on. Our v2 API is closed while it is.
        let ctl = Ctl::ours(&self.ours, server.to_string());
        assert_ne!(ctl.run(&["user", "list"]).code, 0);
        self.ctl(server, &format!("{ROOT} auth disable"));
        let json = |line: &str| -> Value {
            serde_json::from_str(&self.ctl(server, &format!("-w json {line}"))).expect("JSON")
        };
        let keys = json("get a o");
        let kvs = keys["kvs"].as_array().expect("keys");
        let newest = kvs
            .iter()
            .filter_map(|kv| kv["mod_revision"].as_i64())
            .max();
        let leases = kvs.iter().filter_map(|kv| kv["lease"].as_i64()).map(|id| {
            let lease = json(&format!("lease timetolive --keys {id:x}"));
            [lease["granted-ttl"].clone(), lease["keys"].clone()]
        });
        let leases: Vec<_> = leases.collect();
        assert!(!leases.is_empty() && leases[0][0] == 600, "{leases:?}");
        let v2 = self.has_v2().then(|| {
            let listed = http_get(server, "/v2/keys/?recursive=true&sorted=true&quorum=true");
            let mut listed: Value = serde_json::from_str(&listed.expect("v2").body).expect("JSON");
            let dir = listed["node"]["nodes"][0]["nodes"].as_array_mut();
            for node in dir.expect("the directory").iter_mut() {
                node.as_object_mut().expect("a node").remove("ttl");
            }
            listed
        });
        let picture = serde_json::json!({
            "ids": [keys["header"]["cluster_id"], keys["header"]["member_id"]],
            "revision": keys["header"]["revision"],
            "keys": kvs,
            "earlier": json(&format!("get a o --rev {}", newest.expect("keys") - 3))["kvs"],
            "leases": leases,
            "users": json("user list")["users"],
            "role": json("role get role0")["perm"],
            "members": json("member list")["members"],
            "v2": v2,
        });
        self.ctl(server, "auth enable");
        picture
    }

    /// Changes a role, writes as its user, and kills the server while these changes are only in its
    /// WAL. Returns the state that a restart must recover.
    fn kill_after_a_write(&self, server: &mut Server) -> Value {
        let mut picture = self.picture(server.socket());
        let revision = picture["revision"].as_i64().expect("a revision") + 1;
        self.ctl(
            server.socket(),
            &format!("{ROOT} role grant-permission role0 readwrite --prefix own/"),
        );
        self.ctl(server.socket(), "--user=user0:word put own/last x");
        // A single etcd up to 3.5.4 responds before it writes the entry (its issue 14370). It has
        // written it when it responds to the next one, which it rejects only on applying it.
        let anonymous = Ctl::ours(&self.ours, server.socket().to_string());
        assert_ne!(anonymous.run(&["put", "denied", "x"]).code, 0);
        server.kill();
        picture["revision"] = revision.into();
        picture
    }
}

fn done(answer: &CommandOutput, text: &str) {
    assert!(answer.code == 0 && answer.out.contains(text), "{answer:?}");
}

/// Migrates after `kill -9`, rolls back after another one, and migrates again.
fn there_and_back(folder: &'static str, has_snapshots: bool, has_wal_dir: bool) {
    let programs = need!(
        format!("takeover of {folder}").as_str(),
        Programs::of(folder)
    );
    let scratch = tempfile::tempdir().expect("a folder");
    let wal_dir = format!("--wal-dir={}", scratch.path().join("log").display());
    let wal_dir: Vec<&str> = has_wal_dir.then_some(&*wal_dir).into_iter().collect();
    let launch = programs.launch().flags(wal_dir.clone());
    let mut server = launch
        .flags(has_snapshots.then_some("--snapshot-count=17"))
        .start();
    let (address, dir) = (server.socket(), server.data_dir().to_owned());
    if programs.release >= "3.4" {
        programs.ctl(
            address,
            "member add idle --learner --peer-urls=http://127.0.0.1:1",
        );
    }
    programs.fill(address, 0);
    done(
        &programs.migrate("check", &dir, &wal_dir),
        "can be migrated",
    );
    let again = |server: &mut Server, program: &Program, picture: &Value| {
        server.switch_to(program);
        server.start_again().unwrap_or_else(|why| panic!("{why}"));
        let found = programs.picture(address);
        for (part, expected) in picture.as_object().expect("an object") {
            assert_eq!(found[part], *expected, "{part} of {}", program.name);
        }
    };

    let picture = programs.kill_after_a_write(&mut server);
    let before = refused::files(&[&dir, scratch.path()]);
    done(
        &programs.migrate("check", &dir, &wal_dir),
        "can be migrated",
    );
    assert!(
        before == refused::files(&[&dir, scratch.path()]),
        "check changes nothing"
    );
    again(&mut server, &programs.ours, &picture);
    assert!(server.log().contains("migrated etcd data"));
    programs.fill(address, 1);

    let picture = programs.kill_after_a_write(&mut server);
    server.switch_to(&programs.theirs);
    server.start_without_waiting().expect("it starts");
    assert!(!server.wait_end().expect("etcd ends").success());
    let back = [&["--to", programs.release], &wal_dir[..]].concat();
    done(
        &programs.migrate("back", &dir, &back),
        "was rolled back to etcd",
    );
    again(&mut server, &programs.theirs, &picture);
    programs.fill(address, 2);

    let picture = programs.kill_after_a_write(&mut server);
    again(&mut server, &programs.ours, &picture);
    done(&programs.migrate("clean", &dir, &wal_dir), "etcd-kept");
    done(
        &programs.migrate("clean", &dir, &wal_dir),
        "nothing to clean up",
    );
    server.kill();
    again(&mut server, &programs.ours, &picture);
}

#[test]
fn etcd_3_2_is_taken_over_and_comes_back() {
    there_and_back("etcd-3.2", false, false);
}

#[test]
fn etcd_3_3_is_taken_over_and_comes_back() {
    there_and_back("etcd-3.3", true, true);
}

#[test]
fn etcd_3_4_is_taken_over_and_comes_back() {
    there_and_back("etcd-3.4", true, false);
}

#[test]
fn etcd_3_5_is_taken_over_and_comes_back() {
    there_and_back("etcd-3.5.1", false, true);
}

#[test]
#[ignore = "needs etcd 3.6 and 3.7"]
fn every_release_is_taken_over_in_every_layout() {
    for folder in [
        "etcd-3.2",
        "etcd-3.3",
        "etcd-3.4",
        "etcd-3.5.1",
        "etcd-late",
        "etcd-3.6",
        "etcd-3.7",
    ] {
        programs::etcd(folder).expect("it is installed");
        for layout in 0..4 {
            there_and_back(folder, layout & 1 == 1, layout & 2 == 2);
        }
    }
}

/// Without etcd's backend file, Quorate replays all entries.
#[test]
fn entries_of_etcd_3_2_have_the_effect_that_they_had_there() {
    let programs = need!("entries of etcd 3.2", Programs::of("etcd-3.2"));
    let mut server = programs.launch().start();
    let address = server.socket();
    programs.fill(address, 0);
    programs.ctl(address, &format!("{ROOT} auth disable"));
    let put = pb::PutRequest {
        key: "lease-is-equal".into(),
        ..Default::default()
    };
    let has_no_lease = pb::Compare {
        key: "leased/0".into(),
        target: pb::compare::CompareTarget::Lease as i32,
        target_union: Some(pb::compare::TargetUnion::Lease(0)),
        ..Default::default()
    };
    let request = Some(Request::RequestPut(put));
    let txn = pb::TxnRequest {
        compare: vec![has_no_lease],
        success: vec![pb::RequestOp { request }],
        failure: Vec::new(),
    };
    admin::call::<_, pb::TxnResponse>(address, grpc::TXN, &txn).expect("an answer");
    let granted = programs.ctl(address, "lease grant 5");
    programs.ctl(
        address,
        &format!(
            "put expires x --lease={}",
            granted.split(' ').nth(1).expect("an id")
        ),
    );
    programs.ctl(address, "auth enable");
    wait::until(LIMIT, "the lease has expired", || {
        programs
            .ctl(address, &format!("{ROOT} get expires"))
            .is_empty()
    });
    let keys = programs.ctl(address, &format!("{ROOT} get a o --keys-only"));
    assert!(keys.contains("lease-is-equal"), "{keys}");
    let picture = programs.kill_after_a_write(&mut server);
    std::fs::remove_file(server.data_dir().join("member/snap/db")).expect("removed");
    server.switch_to(&programs.ours);
    server.start_again().unwrap_or_else(|why| panic!("{why}"));
    assert_eq!(programs.picture(address), picture);
}

fn auth_revision(programs: &Programs, cluster: &Cluster, member: usize) -> String {
    programs.ctl(cluster.address(member), &format!("{ROOT} auth status"))
}

/// One member restarts after user changes, so its auth revision counts them twice.
#[test]
fn a_cluster_of_3_3_is_stopped_first_and_its_auth_revision_is_settled() {
    let programs = need!("takeover of a cluster of 3.3", Programs::of("etcd-3.3"));
    let ok = |done: Result<(), String>| done.unwrap_or_else(|why| panic!("{why}"));
    let mut cluster = Plan::new(&vec![programs.theirs.clone(); 3])
        .start()
        .expect("a cluster");
    let first = cluster.address(0);
    wait::until(LIMIT, "the cluster has its version", || {
        http_get(first, "/version").is_ok_and(|reply| reply.body.contains("\"3.3.0\""))
    });
    programs.fill(first, 0);
    for line in [
        "role grant-permission role0 read other",
        "user passwd user0 --interactive=false",
    ] {
        let words: Vec<_> = [ROOT].into_iter().chain(line.split(' ')).collect();
        let answer = Ctl::ours(&programs.ours, first.to_string()).run_with(&words, "word\n");
        assert_eq!(answer.code, 0, "{answer:?}");
    }
    for _ in 0..2 {
        cluster.stop(2).expect("it stops");
        ok(cluster.start_again(2));
    }
    let picture = programs.picture(first);

    cluster.stop(0).expect("it stops");
    cluster.switch_to(0, &programs.ours);
    ok(cluster.start(0));
    wait::until(LIMIT, "it says why it waits", || {
        cluster
            .log(0)
            .contains("waiting until ALL etcd members are stopped")
    });
    assert!(cluster.data_dir(0).join("member/snap/db").exists());
    cluster.kill(1);
    cluster.kill(2);
    cluster.switch_to(1, &programs.ours);
    ok(cluster.start_again(1));
    ok(cluster.wait_ready(0));
    assert_eq!(programs.picture(first), picture);

    // A returning etcd 3.3 member receives no entries.
    let log_of = |dir: &Path| {
        let report = programs.migrate("check", dir, &[]).out;
        let line = report.lines().find(|line| line.starts_with("log"));
        line.expect("its last entry").to_owned()
    };
    let log = log_of(&cluster.data_dir(2));
    ok(cluster.start(2));
    wait::until(LIMIT, "both refuse each other", || {
        cluster
            .log(0)
            .contains("Quorate cannot run in a cluster with them")
            && cluster.log(2).contains("request version incompatibility")
    });
    programs.ctl(first, "--user=user0:word put own/while-away x");
    cluster.kill(2);
    assert_eq!(log_of(&cluster.data_dir(2)), log);

    cluster.switch_to(2, &programs.ours);
    ok(cluster.start_again(2));
    for member in 0..3 {
        programs.ctl(
            cluster.address(member),
            &format!("--user=user0:word put own/{member} x"),
        );
    }
    let revisions = [0, 1, 2].map(|member| auth_revision(&programs, &cluster, member));
    assert!(
        revisions.iter().all(|revision| *revision == revisions[0]),
        "{revisions:?}"
    );
    // Each etcd 3.3 member has its own password salts. Nothing else may differ.
    wait::until(LIMIT, "the members have compared their data", || {
        cluster.log(2).contains("different password hashes")
    });
    assert!(!cluster.log(2).contains("members have different data"));

    let picture = programs.picture(first);
    for member in 0..3 {
        cluster.stop(member).expect("it stops");
    }
    for member in 0..3 {
        done(
            &programs.migrate("back", &cluster.data_dir(member), &["--to=3.3"]),
            "etcd 3.3",
        );
        cluster.switch_to(member, &programs.theirs);
        ok(cluster.start(member));
    }
    (0..3).for_each(|member| ok(cluster.wait_ready(member)));
    assert_eq!(programs.picture(first), picture);
}

#[test]
fn a_member_that_quorate_has_founded_goes_to_etcd_3_4() {
    let programs = need!("a new member goes back", Programs::of("etcd-3.4"));
    let mut server = programs.launch().prepare();
    server.switch_to(&programs.ours);
    server.start_again().expect("it serves");
    programs.fill(server.socket(), 0);
    let picture = programs.picture(server.socket());
    let dir = server.data_dir().to_owned();
    let back = |to| programs.migrate("back", &dir, &["--to", to]);
    assert!(back("3.4").err.contains("used by another process"));
    server.kill();
    let refused = back("3.7");
    assert!(
        refused.code == 1 && refused.err.contains("nodes, such as \"/"),
        "{refused:?}"
    );
    assert!(refused.err.contains("v2 keys or users"));
    assert_eq!(back("2.3").code, 2);
    done(&back("v3.4.23"), "etcd 3.4");
    done(&back("3.4"), "is already in etcd's format");
    let refused = back("3.3");
    assert!(
        refused.code == 1 && refused.err.contains("is in the format of etcd 3.4, which"),
        "{refused:?}"
    );
    server.switch_to(&programs.theirs);
    server.start_again().unwrap_or_else(|why| panic!("{why}"));
    assert_eq!(programs.picture(server.socket()), picture);
}

#[test]
fn a_restore_prints_the_command_after_which_etcd_starts_on_its_result() {
    let programs = need!("a restore for etcd", Programs::of("etcd-3.5.1"));
    let mut server = programs.launch().start();
    wait::until(LIMIT, "the cluster has a version", || {
        http_get(server.socket(), "/version").is_ok_and(|reply| reply.body.contains("3.5.0"))
    });
    let scratch = tempfile::tempdir().expect("a directory");
    let file = scratch.path().join("snapshot.db");
    programs.ctl(server.socket(), "put k kept");
    programs.ctl(
        server.socket(),
        &format!("snapshot save {}", file.display()),
    );
    server.kill();
    std::fs::remove_dir_all(server.data_dir()).expect("the old data");

    let mut restore = Command::new(&programs.ours.path);
    restore.args(["etcdutl", "snapshot", "restore"]).arg(&file);
    let restored = conformance::process::run(restore.arg("--data-dir").arg(server.data_dir()));
    assert!(restored.err.contains("etcd cannot start"), "{restored:?}");
    let (_, line) = restored.err.split_once("run: quorate").expect("a command");
    let mut shell = Command::new("sh");
    conformance::process::ok(
        shell
            .arg("-c")
            .arg(format!("\"$0\"{line}"))
            .arg(&programs.ours.path),
    );

    server.start_again().unwrap_or_else(|why| panic!("{why}"));
    assert!(programs.ctl(server.socket(), "get k").contains("kept"));
}
