//! Our snapshots used by etcd: real tools check and restore them, real etcd starts from the result
//! with the same data, and a snapshot of that etcd can be restored here.

use conformance::ctl::Ctl;
use conformance::grpc::{self, Grpc, block_on};
use conformance::need;
use conformance::programs::{self, Program};
use conformance::server::{Launch, Server, http, http_get, http_with};
use conformance::snapshots::{Tool, assert_same, facts, fill, json, save, text};
use proto::etcdserverpb as pb;
use serde_json::Value;
use std::path::Path;
use std::time::Duration;

#[test]
fn real_tools_and_ours_say_the_same_of_our_snapshot() {
    let suite = "status of our snapshot";
    let etcdctl = need!(suite, programs::peer("etcd-3.5.1", "etcdctl"));
    let etcdutl = need!(suite, programs::peer("etcd-3.5.1", "etcdutl"));
    let old = need!(suite, programs::peer("etcd-3.4", "etcdctl"));
    let quorate = need!(suite, programs::quorate());
    let server = Server::start(&quorate);
    let ctl = Ctl::new(&etcdctl, server.address());
    fill(&ctl);
    let folder = tempfile::tempdir().expect("a scratch folder");
    let file = folder.path().join("ours.db");
    save(&ctl, &file);
    let bytes = std::fs::metadata(&file).expect("the snapshot").len();
    assert_eq!(bytes % 512, 32, "the hash stands at the end");

    let ours = Tool::ours(&quorate).status(&file);
    for real in [&etcdutl, &old] {
        let theirs = Tool::real(real).status(&file);
        for field in ["hash", "revision", "totalSize"] {
            assert_eq!(ours[field], theirs[field], "{field} of {}", real.name);
        }
        // 3.5 counts the rows of all buckets. 3.6, later releases and Quorate count the keys that
        // exist.
        assert!(ours["totalKey"].as_u64() < theirs["totalKey"].as_u64());
    }
    let living = json(&ctl.run(&["get", "", "--prefix", "-w", "json"]));
    assert_eq!(ours["totalKey"], living["count"]);
    assert_eq!(ours["totalSize"], bytes - 32);

    // The other formats contain the same numbers as JSON, in the form of 3.5, with the version as
    // an additional column.
    let of = |tool: &Tool, format: &str| {
        tool.run(&["snapshot", "status", text(&file), "-w", format])
            .out
    };
    // Mask the key count only as a whole field: the hash may contain the same digits.
    let count = |text: String, status: &Value| {
        let keys = &status["totalKey"];
        text.replace(&format!(" {keys},"), " N,")
            .replace(&format!(" {keys}\n"), " N\n")
    };
    let theirs = Tool::real(&etcdutl).status(&file);
    for format in ["simple", "fields"] {
        let ours = count(of(&Tool::ours(&quorate), format), &ours);
        let theirs = count(of(&Tool::real(&etcdutl), format), &theirs);
        assert!(
            ours.starts_with(theirs.trim_end()),
            "{format}: {ours} is not {theirs} and more"
        );
    }
    let table = of(&Tool::ours(&quorate), "table");
    let titles: Vec<&str> = table
        .lines()
        .nth(1)
        .unwrap_or_default()
        .split('│')
        .map(str::trim)
        .collect();
    assert_eq!(
        titles,
        [
            "",
            "HASH",
            "REVISION",
            "TOTAL KEYS",
            "TOTAL SIZE",
            "VERSION",
            ""
        ],
        "{table}"
    );
}

#[test]
fn etcd_boots_from_our_snapshot_has_the_same_data_and_gives_it_back() {
    check_round_trip("etcd-3.5.1", "etcdutl", "etcd-3.5.1");
    check_round_trip("etcd-3.4", "etcdctl", "etcd-3.5.1");
}

#[test]
#[ignore = "needs Debian's latest etcd 3.5"]
fn the_latest_etcd_3_5_boots_from_our_snapshot_and_gives_it_back() {
    check_round_trip("etcd-3.4", "etcdctl", "etcd-late");
}

/// Restores our snapshot with `tool` of the release `restorer`, and starts the release `boots`.
fn check_round_trip(restorer: &str, tool: &str, boots: &str) {
    let suite = format!("our snapshot, restored by {tool} of {restorer}, booted by {boots}");
    let etcdctl = need!(&suite, programs::peer("etcd-3.5.1", "etcdctl"));
    let restorer = need!(&suite, programs::peer(restorer, tool));
    let etcd = need!(&suite, programs::etcd(boots));
    let quorate = need!(&suite, programs::quorate());
    let ours = Server::start(&quorate);
    let ctl = Ctl::new(&etcdctl, ours.address());
    fill(&ctl);
    let folder = tempfile::tempdir().expect("a scratch folder");
    let [file, back] = ["ours.db", "back.db"].map(|name| folder.path().join(name));
    save(&ctl, &file);
    let expected = facts(&ctl);

    let theirs = Tool::real(&restorer).restore_and_boot(&file, &etcd, &[]);
    let their_ctl = Ctl::new(&etcdctl, theirs.address());
    assert_same(&facts(&their_ctl), &expected);
    save(&their_ctl, &back);
    assert_eq!(their_ctl.run(&["put", "after", "restore"]).code, 0);
    drop(theirs);

    let again = Tool::ours(&quorate).restore_and_boot(&back, &quorate, &[]);
    let our_ctl = Ctl::new(&etcdctl, again.address());
    assert_same(&facts(&our_ctl), &expected);
    assert_eq!(our_ctl.run(&["put", "after", "restore"]).code, 0);
}

#[test]
fn alarms_travel_with_a_snapshot() {
    let suite = "alarms in a snapshot";
    let etcdctl = need!(suite, programs::peer("etcd-3.5.1", "etcdctl"));
    let etcdutl = need!(suite, programs::peer("etcd-3.5.1", "etcdutl"));
    let etcd = need!(suite, programs::etcd_reference());
    let quorate = need!(suite, programs::quorate());
    let ours = Server::start(&quorate);
    let ctl = Ctl::new(&etcdctl, ours.address());
    assert_eq!(ctl.run(&["put", "a", "1"]).code, 0);
    block_on(async {
        let server = Grpc::connect(ours.socket()).await.expect("it listens");
        let raise = pb::AlarmRequest {
            action: pb::alarm_request::AlarmAction::Activate as i32,
            member_id: 7,
            alarm: pb::AlarmType::Nospace as i32,
        };
        let _: pb::AlarmResponse = server.call(grpc::ALARM, &raise).await.expect("an alarm");
    });
    let folder = tempfile::tempdir().expect("a scratch folder");
    let [file, back] = ["ours.db", "back.db"].map(|name| folder.path().join(name));
    save(&ctl, &file);
    let theirs = boot_with_alarm(&Tool::real(&etcdutl), &file, &etcd);
    let their_ctl = Ctl::new(&etcdctl, theirs.address());
    save(&their_ctl, &back);
    let again = boot_with_alarm(&Tool::ours(&quorate), &back, &quorate);
    for server in [ctl, their_ctl, Ctl::new(&etcdctl, again.address())] {
        assert_eq!(
            server.run(&["alarm", "list"]).out,
            "memberID:7 alarm:NOSPACE \n"
        );
        let refused = server.run(&["put", "a", "2"]);
        assert!(
            refused.err.contains("database space exceeded"),
            "{refused:?}"
        );
        assert_eq!(server.run(&["alarm", "disarm"]).code, 0);
        assert_eq!(server.run(&["put", "a", "2"]).code, 0);
    }
}

/// Restores a snapshot and starts a server that reports itself as unhealthy because of the alarm.
fn boot_with_alarm(tool: &Tool, file: &Path, program: &Program) -> Server {
    let mut server = Launch::new(program).prepare();
    let done = tool.restore(file, &server, &[]);
    assert_eq!(done.code, 0, "{done:?}");
    server.start_without_waiting().expect("it starts");
    for _ in 0..600 {
        let health = http_get(server.socket(), "/health");
        if health.is_ok_and(|health| health.body.contains("NOSPACE")) {
            return server;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    panic!("no alarm: {}", server.log());
}

#[test]
fn real_etcdutl_notices_a_changed_byte_of_our_snapshot() {
    let suite = "snapshot integrity";
    let etcdctl = need!(suite, programs::peer("etcd-3.5.1", "etcdctl"));
    let etcdutl = need!(suite, programs::peer("etcd-3.5.1", "etcdutl"));
    let ours = need!(
        suite,
        programs::quorate().map(|program| Server::start(&program))
    );
    let ctl = Ctl::new(&etcdctl, ours.address());
    assert_eq!(ctl.run(&["put", "a", "1"]).code, 0);
    let folder = tempfile::tempdir().expect("a scratch folder");
    let file = folder.path().join("ours.db");
    save(&ctl, &file);
    let mut bytes = std::fs::read(&file).expect("the snapshot");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&file, bytes).expect("written back");
    let target = folder.path().join("restored");
    let refused = Tool::real(&etcdutl).run(&[
        "snapshot",
        "restore",
        text(&file),
        "--data-dir",
        text(&target),
    ]);
    assert_ne!(refused.code, 0, "{refused:?}");
    assert!(refused.err.contains("expected sha256"), "{refused:?}");
}

#[test]
fn keys_and_users_of_v2_come_back_and_their_absence_is_named() {
    let suite = "v2 keys in a snapshot";
    let etcdctl = need!(suite, programs::peer("etcd-3.5.1", "etcdctl"));
    let etcdutl = need!(suite, programs::peer("etcd-3.5.1", "etcdutl"));
    let etcd = need!(suite, programs::etcd_reference());
    let quorate = need!(suite, programs::quorate());
    let folder = tempfile::tempdir().expect("a scratch folder");
    let saved = |server: &Server, name: &str| {
        let file = folder.path().join(name);
        save(&Ctl::new(&etcdctl, server.address()), &file);
        file
    };
    let restored = |file: &Path| {
        let mut server = Launch::new(&quorate).prepare();
        let done = Tool::ours(&quorate).restore(file, &server, &[]);
        assert_eq!(done.code, 0, "{done:?}");
        server.start_again().expect("it starts");
        (server, done.err)
    };
    let get = |server: &Server, path: &str| {
        // root:secret
        let root = "Authorization: Basic cm9vdDpzZWNyZXQ=\r\n";
        http_with(server.socket(), "GET", path, root, "").expect("an answer")
    };
    let server = Server::start(&quorate);
    let (_, said) = restored(&saved(&server, "empty"));
    assert!(!said.contains("v2"), "{said}");
    // The second name is longer than a key of bbolt.
    let long = format!("/v2/keys/{}?value=1", "x".repeat(40_000));
    for (method, path, body) in [
        ("PUT", "/v2/keys/a/b?value=%FF%00", ""),
        ("PUT", &long, ""),
        ("PUT", "/v2/keys/empty?dir=true", ""),
        ("POST", "/v2/keys/queue?value=1", ""),
        ("PUT", "/v2/keys/_hidden?value=1&ttl=1000", ""),
        (
            "PUT",
            "/v2/auth/users/root",
            r#"{"user":"root","password":"secret"}"#,
        ),
        ("PUT", "/v2/auth/enable", ""),
    ] {
        let reply = http(server.socket(), method, path, body).expect("an answer");
        assert!(reply.status < 300, "{}", reply.body);
    }
    let file = saved(&server, "ours");
    let (again, said) = restored(&file);
    assert!(said.contains("restored v2 keys and users"), "{said}");
    assert!(!said.contains("warn"), "{said}");
    for path in ["/v2/keys/?recursive=true", "/v2/auth/users"] {
        let (before, after) = (get(&server, path), get(&again, path));
        assert_eq!((after.status, after.body), (200, before.body), "{path}");
    }
    assert!(get(&again, "/v2/keys/_hidden").body.contains("expiration"));
    let anonymous = http_get(again.socket(), "/v2/auth/users").expect("an answer");
    assert_eq!(anonymous.status, 401);

    // etcd takes the file and keeps the bucket, whose keys then grow old.
    let real = Tool::real(&etcdutl);
    let hashes = [&real, &Tool::ours(&quorate)].map(|tool| tool.status(&file)["hash"].clone());
    assert_eq!(hashes[0], hashes[1]);
    let from_ours = real.restore_and_boot(&file, &etcd, &[]);
    for (etcd, why) in [
        (from_ours, "from an older snapshot"),
        (Server::start(&etcd), "omit them"),
    ] {
        let (without, said) = restored(&saved(&etcd, "theirs"));
        assert!(said.contains("warn\t") && said.contains(why), "{said}");
        assert_eq!(get(&without, "/v2/keys/a/b").status, 404);
    }
}
