//! Runs real `etcdctl`, 3.4 and 3.5.1, against our server and against real etcd 3.5.1. Every
//! command must give the same answer.
//!
//! A scenario is a list of commands. Each server starts new, so revisions are equal without
//! adjustment. `DIFFERENCES` lists the permitted differences, with their reasons. Snapshots and
//! running watches have tests of their own below.

use conformance::ctl::scenarios::{Difference, SCENARIOS, play, show, without};
use conformance::ctl::{Ctl, Follow, normalised};
use conformance::need;
use conformance::programs::{self, Program};
use conformance::server::Server;
use std::collections::BTreeMap;
use std::time::Duration;

/// Output lines that may differ between the servers.
const DIFFERENCES: &[Difference] = &[
    (
        "endpoint status -w json",
        "Status",
        "version, sizes and raft indexes; the fields of 3.6 and 3.7; checked one by one below",
    ),
    ("endpoint status -w fields", "\"", "the same"),
    (
        "endpoint status",
        "<address0>, <id>",
        "version and database size",
    ),
    (
        "endpoint hashkv",
        "hash_revision",
        "a field of 3.6, unknown to these clients",
    ),
];

#[test]
fn etcdctl_3_5_1_gets_the_answers_of_etcd() {
    compare_all("etcdctl 3.5.1", "etcd-3.5.1");
}

#[test]
#[ignore = "CI runs it with etcdctl 3.5"]
fn etcdctl_3_4_gets_the_answers_of_etcd() {
    compare_all("etcdctl 3.4", "etcd-3.4");
}

#[test]
fn a_status_line_names_the_version_and_leader_of_this_member() {
    let suite = "etcdctl endpoint status";
    let etcdctl = need!(suite, programs::peer("etcd-3.5.1", "etcdctl"));
    let server = need!(
        suite,
        programs::quorate().map(|program| Server::start(&program))
    );
    let ctl = Ctl::new(&etcdctl, server.address());
    assert_eq!(ctl.run(&["put", "a", "1"]).code, 0);
    let answer = ctl.run(&["endpoint", "status", "-w", "json"]);
    let status: serde_json::Value = serde_json::from_str(&answer.out).expect("JSON");
    let status = &status[0]["Status"];
    assert!(
        status["version"]
            .as_str()
            .is_some_and(|version| version.starts_with("3.")),
        "{status}"
    );
    assert_eq!(
        status["leader"], status["header"]["member_id"],
        "a single member leads itself"
    );
    assert_eq!(status["header"]["revision"], 2);
    assert!(
        status["dbSize"].as_u64() >= status["dbSizeInUse"].as_u64(),
        "{status}"
    );
    assert!(
        status["raftIndex"].as_u64() >= status["raftAppliedIndex"].as_u64(),
        "{status}"
    );
    assert!(status["raftAppliedIndex"].as_u64() > Some(2), "{status}");
    assert!(status["raftTerm"].as_u64() >= Some(2), "{status}");
}

#[test]
fn watches_followed_by_etcdctl_show_what_etcd_shows() {
    for client in ["etcd-3.5.1", "etcd-3.4"] {
        let suite = format!("etcdctl watch ({client})");
        let etcdctl = need!(&suite, programs::peer(client, "etcdctl"));
        let theirs = need!(
            &suite,
            programs::etcd("etcd-3.5.1").map(|program| Server::start(&program))
        );
        let ours = need!(
            &suite,
            programs::quorate().map(|program| Server::start(&program))
        );
        assert_eq!(
            watched(&etcdctl, &ours),
            watched(&etcdctl, &theirs),
            "left: ours; {client}"
        );
    }
}

/// The output of several watches during the same changes.
fn watched(etcdctl: &Program, server: &Server) -> BTreeMap<String, Vec<String>> {
    let ctl = Ctl::new(etcdctl, server.address());
    let run = |args: &[&str]| assert_eq!(ctl.run(args).code, 0, "{args:?} on {}", server.name());
    run(&["put", "a", "1"]);
    run(&["put", "ab", "2"]);
    run(&["del", "a"]);
    let mut seen = BTreeMap::new();
    // First watches of past revisions, each with its number of lines. Nothing is written meanwhile,
    // so all output can be compared.
    let history: &[(&[&str], usize)] = &[
        (&["watch", "a", "--rev=1"], 5),
        (&["watch", "a", "--rev=1", "--prefix", "--prev-kv"], 10),
        (&["watch", "", "--prefix", "--rev=3", "-w", "json"], 1),
        (&["watch", "a", "--rev=1", "-w", "fields"], 18),
    ];
    for (args, count) in history {
        let lines = ctl.follow(args).lines(*count).join("\n");
        let shown = normalised(&lines, &[&server.address()]);
        seen.insert(args.join(" "), shown.lines().map(String::from).collect());
    }
    let onwards: &[(&[&str], usize)] = &[
        (&["watch", "a", "b", "--rev=2"], 15),
        (&["watch", "ab", "--rev=2", "--prev-kv"], 8),
    ];
    let running: Vec<_> = onwards
        .iter()
        .map(|(args, count)| (args, *count, ctl.follow(args)))
        .collect();
    let live = ctl.follow(&["watch", "live", "--prefix", "--prev-kv"]);
    // The live watch has no start revision: it begins when the server has created it. So put a key
    // repeatedly until the watch prints it.
    let mut knocks = 0;
    while live.line(Duration::from_millis(100)).is_none() {
        knocks += 1;
        assert!(
            knocks < 150,
            "the watch on {} never answered",
            server.name()
        );
        run(&["put", "live-knock", "x"]);
    }
    run(&["put", "a", "3"]);
    run(&["put", "ab", "4"]);
    run(&["put", "live", "5"]);
    run(&["del", "live"]);
    seen.extend(
        running
            .into_iter()
            .map(|(args, count, follow)| (args.join(" "), follow.lines(count))),
    );
    seen.insert("live".into(), after_the_knocks(&live));
    seen
}

/// The lines of the live watch about key `live`, up to its deletion.
fn after_the_knocks(live: &Follow) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    while let Some(line) = live.line(Duration::from_secs(10)) {
        let deleted = line == "DELETE";
        lines.push(line);
        if deleted {
            lines.extend(live.lines(4));
            break;
        }
    }
    let start = lines.iter().position(|line| line == "live").unwrap_or(0);
    lines.split_off(start)
}

#[test]
fn a_watch_below_the_compaction_is_told_so() {
    let suite = "etcdctl watch of a compacted revision";
    let etcdctl = need!(suite, programs::peer("etcd-3.5.1", "etcdctl"));
    let server = need!(
        suite,
        programs::quorate().map(|program| Server::start(&program))
    );
    let ctl = Ctl::new(&etcdctl, server.address());
    for value in ["1", "2", "3"] {
        assert_eq!(ctl.run(&["put", "a", value]).code, 0);
    }
    assert_eq!(ctl.run(&["compact", "3"]).code, 0);
    let answer = ctl.run(&["watch", "a", "--rev=2"]);
    assert!(
        answer.err.contains("required revision has been compacted"),
        "{answer:?}"
    );
    let ends = ctl.follow(&["watch", "a", "--rev=3"]);
    assert_eq!(ends.lines(6), ["PUT", "a", "2", "PUT", "a", "3"]);
}

#[test]
fn an_expired_lease_deletes_its_keys_and_watchers_see_it() {
    let suite = "etcdctl lease expiry";
    let etcdctl = need!(suite, programs::peer("etcd-3.5.1", "etcdctl"));
    let server = need!(
        suite,
        programs::quorate().map(|program| Server::start(&program))
    );
    let ctl = Ctl::new(&etcdctl, server.address());
    let granted = ctl.run(&["lease", "grant", "2"]);
    let lease = granted
        .out
        .split_whitespace()
        .nth(1)
        .expect("lease <id> granted")
        .to_string();
    assert_eq!(
        ctl.run(&["put", "a", "1", &format!("--lease={lease}")])
            .code,
        0
    );
    let watch = ctl.follow(&["watch", "a", "--rev=2"]);
    assert_eq!(watch.lines(5), ["PUT", "a", "1", "DELETE", "a"]);
    assert_eq!(ctl.run(&["get", "a"]).out, "");
    let left = ctl.run(&["lease", "timetolive", &lease]);
    assert!(left.out.contains("already expired"), "{left:?}");
    // A lease that is kept alive outlives its TTL.
    let granted = ctl.run(&["lease", "grant", "2"]);
    let lease = granted
        .out
        .split_whitespace()
        .nth(1)
        .expect("lease <id> granted")
        .to_string();
    let alive = ctl.follow(&["lease", "keep-alive", &lease]);
    assert_eq!(
        alive.lines(6).len(),
        6,
        "six keepalives, one each 0.67 s, span two TTLs"
    );
    drop(alive);
    let left = ctl.run(&["lease", "timetolive", &lease]);
    assert!(left.out.contains("remaining("), "{left:?}");
}

fn compare_all(suite: &str, client: &str) {
    let etcdctl = need!(suite, programs::peer(client, "etcdctl"));
    let etcd = need!(suite, programs::etcd("etcd-3.5.1"));
    let quorate = need!(suite, programs::quorate());
    let mut wrong = Vec::new();
    for (name, steps) in SCENARIOS {
        let on = |program: &Program| {
            let server = Server::start(program);
            play(&Ctl::new(&etcdctl, server.address()), &server, steps)
        };
        let (expected, actual) = std::thread::scope(|scope| {
            let theirs = scope.spawn(|| on(&etcd));
            let ours = on(&quorate);
            (theirs.join().expect("etcd answers"), ours)
        });
        for ((step, expected), actual) in steps.iter().zip(&expected).zip(&actual) {
            if without(DIFFERENCES, step.0, expected) != without(DIFFERENCES, step.0, actual) {
                wrong.push(format!(
                    "{name}: etcdctl {} {:?}\n  etcd:    {}\n  quorate: {}",
                    step.0,
                    step.1,
                    show(expected),
                    show(actual)
                ));
            }
        }
    }
    assert!(
        wrong.is_empty(),
        "{} answers differ from etcd's ({suite}):\n{}",
        wrong.len(),
        wrong.join("\n")
    );
}
