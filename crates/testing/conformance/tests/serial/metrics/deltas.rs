//! Sends the same load to etcd and Quorate, and compares the delta of every counter, gauge and
//! histogram count after each step.
//!
//! `QUORATE_REFERENCE` names a folder with another etcd, such as 3.7.1.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use conformance::cluster::{Cluster, TIMEOUT, admin};
use conformance::grpc::{self, Grpc, block_on};
use conformance::need;
use conformance::programs::{self, Program};
use conformance::server::{Launch, http, http_get};
use proto::etcdserverpb as pb;
use rustix::process::Signal;

use super::Page;

const SUITE: &str = "metric deltas";

/// Substrings of the series that differ on purpose. docs/migrate/compat.md has the reasons.
const EXCEPTIONS: &[&str] = &[
    // The process and its runtime.
    "go_",
    "process_",
    "quorate_memory_used_",
    "os_fd_",
    "promhttp_",
    // The storage engines write different files at different times.
    "etcd_disk_wal_",
    "disk_backend_commit_",
    "etcd_mvcc_db_",
    "quorate_store_disk_",
    "quorate_scrub_",
    "_snap_",
    "_compaction_pause_",
    "msg_sent_total{grpc_method=\"Snapshot",
    // One measurement for a batch of entries.
    "etcd_server_apply_duration_",
    // These depend on timing, or on the random IDs in response headers.
    "_bucket",
    "_seconds_sum",
    "_milliseconds_sum",
    "_compaction_last",
    "etcd_server_slow_apply_total",
    "etcd_server_heartbeat_send_failures_total",
    "etcd_network_peer_",
    "etcd_network_active_peers",
    "etcd_network_disconnected_peers_total",
    "etcd_network_client_grpc_sent_bytes_total",
    // The JSON gateway encodes inner messages with longer lengths.
    "etcd_network_client_grpc_received_bytes_total",
    // The member's own proposals have no call.
    "type=\"Cluster",
    // etcd keeps its members in the v2 store.
    "etcd_debugging_store_",
    // Former names of `etcd_mvcc_*`, which etcd has removed.
    "etcd_debugging_mvcc_db_total_size_in_bytes",
    "etcd_debugging_mvcc_delete_total",
    "etcd_debugging_mvcc_put_total",
    "etcd_debugging_mvcc_range_total",
    "etcd_debugging_mvcc_txn_total",
];

/// Series that etcd 3.5 lacks or updates differently from 3.7. Steps list the deltas of 3.7.1.
const CHANGED_SINCE_3_5: &[&str] = &[
    "etcd_server_request_duration_",
    "etcd_server_range_duration_",
    "_watch_send_loop_",
    "grpc_server_msg_",
    // A canceled call has one of these codes.
    "grpc_code=\"Canceled",
    "grpc_code=\"Unknown",
];

/// A load and its deltas in etcd 3.7.1: substrings of a name, and the sum over the matching series.
type Step = (&'static str, Load, &'static [(&'static str, f64)]);

#[derive(Clone, Copy)]
enum Load {
    /// A request of the JSON gateway below `/v3/`.
    Json(&'static str, &'static str),
    Get(&'static str),
    Run(fn(SocketAddr)),
    /// A request that the client cancels by closing its connection: method, path, body.
    Closed(&'static str, &'static str, &'static str),
    /// A gRPC call about the key `a` that the client cancels.
    Cancelled(&'static str),
}
use Load::{Cancelled, Closed, Get, Json, Run};

const RANGES: &str = "etcd_mvcc_range_total";
const DELETES: &str = "etcd_mvcc_delete_total";
const TXNS: &str = "etcd_mvcc_txn_total";
const FAILED: &str = "etcd_server_proposals_failed_total";
const SENT: &str = "grpc_server_msg_sent_total";
const RECEIVED: &str = "grpc_server_msg_received_total";
const TIMED_WELL: &str = "etcd_server_request_duration_seconds_count success=\"true\"";
const TIMED_ILL: &str = "etcd_server_request_duration_seconds_count success=\"false\"";
const READ_WELL: &str = "etcd_server_range_duration_seconds_count success=\"true\"";
const READ_ILL: &str = "etcd_server_range_duration_seconds_count success=\"false\"";
const CANCELED: &str = "grpc_server_handled_total grpc_code=\"Canceled\"";

/// The keys are `a` to `d`, in Base64 `YQ==`, `Yg==`, `Yw==` and `ZA==`.
const PUT_A: &str = r#"{"key":"YQ==","value":"MTIz"}"#;
const PUT_THREE: &str = r#"{"success":[{"request_put":{"key":"YQ==","lease":7}},
    {"request_put":{"key":"Yg==","lease":7}},{"request_put":{"key":"Yw==","lease":7}}]}"#;
const PUT_AND_READ: &str = r#"{"compare":[{"key":"ZA=="}],
    "success":[{"request_put":{"key":"YQ=="}},{"request_range":{"key":"YQ=="}}]}"#;

#[rustfmt::skip]
const ALONE: &[Step] = &[
    ("put", Json("kv/put", PUT_A), &[(TIMED_WELL, 1.0), (SENT, 1.0), (RECEIVED, 1.0)]),
    ("put with the previous pair", Json("kv/put", r#"{"key":"YQ==","value":"MQ==","prev_kv":true}"#), &[(RANGES, 1.0), (TXNS, 1.0)]),
    ("put that keeps the value", Json("kv/put", r#"{"key":"YQ==","ignore_value":true}"#), &[]),
    ("the same without the key", Json("kv/put", r#"{"key":"ZA==","ignore_value":true}"#), &[(TIMED_WELL, 1.0), (SENT, 1.0)]),
    ("put without its lease", Json("kv/put", r#"{"key":"YQ==","lease":9}"#), &[]),
    ("put without a key", Json("kv/put", "{}"), &[(TIMED_WELL, 0.0), (TIMED_ILL, 0.0)]),
    ("range", Json("kv/range", r#"{"key":"YQ=="}"#), &[(TIMED_WELL, 1.0), (READ_WELL, 1.0)]),
    ("range of the future", Json("kv/range", r#"{"key":"YQ==","revision":99}"#), &[(TIMED_ILL, 1.0), (READ_ILL, 1.0), (RANGES, 1.0)]),
    ("range without a key", Json("kv/range", "{}"), &[(TIMED_ILL, 0.0), (READ_ILL, 0.0)]),
    ("delete a missing key", Json("kv/deleterange", r#"{"key":"ZA=="}"#), &[(DELETES, 1.0)]),
    ("grant", Json("lease/grant", r#"{"ID":7,"TTL":600}"#), &[]),
    ("grant again", Json("lease/grant", r#"{"ID":7,"TTL":600}"#), &[]),
    ("three puts", Json("kv/txn", PUT_THREE), &[(TXNS, 1.0)]),
    ("delete three keys", Json("kv/deleterange", r#"{"key":"YQ==","range_end":"ZA=="}"#), &[(DELETES, 1.0), (TXNS, 0.0)]),
    ("three puts again", Json("kv/txn", PUT_THREE), &[]),
    ("renew", Run(renew), &[(RECEIVED, 3.0), (SENT, 2.0), ("grpc_received_bytes", 4.0)]),
    ("time to live", Json("lease/timetolive", r#"{"ID":7,"keys":true}"#), &[]),
    ("revoke three keys", Json("lease/revoke", r#"{"ID":7}"#), &[(DELETES, 3.0), (TXNS, 1.0)]),
    ("revoke again", Json("lease/revoke", r#"{"ID":7}"#), &[]),
    ("compare, put and read", Json("kv/txn", PUT_AND_READ), &[(RANGES, 2.0), (TXNS, 1.0)]),
    ("the second of three comparisons fails", Json("kv/txn", r#"{"compare":[{"key":"ZA=="},{"key":"YQ=="},{"key":"ZA=="}],
        "success":[{"request_put":{"key":"YQ=="}}]}"#), &[(RANGES, 2.0), (TXNS, 1.0)]),
    ("nested", Json("kv/txn", r#"{"success":[{"request_txn":{"compare":[{"key":"ZA=="}],
        "success":[{"request_put":{"key":"Yg=="}},{"request_delete_range":{"key":"ZA==","prev_kv":true}}]}}]}"#), &[]),
    ("transaction of one read", Json("kv/txn", r#"{"success":[{"request_range":{"key":"YQ=="}}]}"#), &[(TIMED_WELL, 1.0), (READ_WELL, 0.0)]),
    ("compare and read", Json("kv/txn", r#"{"compare":[{"key":"YQ=="},{"key":"YQ=="}],
        "failure":[{"request_range":{"key":"YQ=="}}]}"#), &[(RANGES, 2.0), (TXNS, 1.0)]),
    ("empty transaction", Json("kv/txn", "{}"), &[]),
    ("delete with the previous pair", Json("kv/deleterange", r#"{"key":"Yg==","prev_kv":true}"#), &[]),
    ("watch", Run(watch), &[(RECEIVED, 3.0), (SENT, 3.0)]),
    ("compact", Json("kv/compaction", r#"{"revision":10,"physical":true}"#), &[(RANGES, 1.0)]),
    ("compact again", Json("kv/compaction", r#"{"revision":10}"#), &[]),
    ("range of the past", Json("kv/range", r#"{"key":"YQ==","revision":2}"#), &[]),
    ("status", Run(status), &[]),
    ("hash", Run(|member| _ = admin::hash_kv(member, 0).expect("a hash")), &[]),
    ("snapshot", Json("maintenance/snapshot", "{}"), &[]),
    ("defragment", Json("maintenance/defragment", "{}"), &[]),
    ("members", Json("cluster/member/list", "{}"), &[]),
    ("add a role", Json("auth/role/add", r#"{"name":"r"}"#), &[]),
];

/// Steps for which etcd 3.5.1 counts something else altogether, or nothing.
#[rustfmt::skip]
const ALONE_SINCE_3_6: &[Step] = &[
    ("put with the previous pair in a transaction", Json("kv/txn", r#"{"success":[{"request_put":{"key":"YQ==","prev_kv":true}}]}"#), &[(RANGES, 2.0), (TXNS, 1.0)]),
    ("health", Get("/health"), &[(RANGES, 1.0), (READ_WELL, 1.0), (TIMED_WELL, 1.0), ("etcd_server_health_success", 1.0)]),
    ("ready", Get("/readyz"), &[(RANGES, 2.0), ("etcd_server_healthchecks_total", 4.0)]),
];

#[test]
fn each_request_moves_the_same_series_as_on_etcd() {
    let programs = [
        need!(SUITE, programs::quorate()),
        need!(SUITE, programs::etcd_reference()),
    ];
    let servers =
        programs.map(|program| Launch::new(&program).flags(["--metrics=extensive"]).start());
    let members = servers.each_ref().map(|server| server.socket());
    let mut comparison = Comparison::of(members);
    comparison.run(ALONE, members);
    comparison.run_since_3_6(ALONE_SINCE_3_6, members);
    comparison.end();
}

#[rustfmt::skip]
const THROUGH_A_FOLLOWER: &[Step] = &[
    ("grant", Json("lease/grant", r#"{"ID":7,"TTL":600}"#), &[]),
    ("renew", Run(renew), &[]),
    ("compare, put and read", Json("kv/txn", PUT_AND_READ), &[]),
    ("range", Json("kv/range", r#"{"key":"YQ=="}"#), &[]),
];

#[rustfmt::skip]
const WHILE_THE_LEADER_HANGS: &[Step] = &[
    ("put, cancelled", Cancelled(grpc::PUT), &[(FAILED, 1.0), (CANCELED, 1.0), (TIMED_WELL, 1.0), ("etcd_server_proposals_pending", 0.0)]),
    ("JSON put, closed", Closed("POST", "/v3/kv/put", PUT_A), &[(FAILED, 1.0), (CANCELED, 1.0)]),
    ("JSON lock, closed", Closed("POST", "/v3/lock/lock", r#"{"name":"YQ==","lease":7}"#), &[(FAILED, 1.0), (CANCELED, 1.0)]),
    ("range, cancelled", Cancelled(grpc::RANGE), &[(TIMED_ILL, 1.0), (READ_ILL, 0.0), (CANCELED, 1.0), ("etcd_server_slow_apply_total", 1.0)]),
];

#[rustfmt::skip]
const CHECKS_WHILE_THE_LEADER_HANGS: &[Step] = &[
    ("health, closed", Closed("GET", "/health", ""), &[("etcd_server_health_failures", 1.0), (TIMED_ILL, 1.0)]),
    ("ready, closed", Closed("GET", "/readyz/linearizable_read", ""), &[("etcd_server_healthchecks_total status=\"error\"", 1.0)]),
];

#[rustfmt::skip]
const WITHOUT_A_LEADER: &[Step] = &[
    ("range, cancelled", Cancelled(grpc::RANGE), &[(TIMED_ILL, 1.0), ("etcd_server_read_indexes_failed_total", 0.0)]),
    ("put, cancelled", Cancelled(grpc::PUT), &[(FAILED, 1.0), (CANCELED, 1.0), (TIMED_ILL, 1.0)]),
    ("JSON put, closed", Closed("POST", "/v3/kv/put", PUT_A), &[(FAILED, 1.0), (CANCELED, 1.0)]),
];

#[test]
#[ignore = "waits for request timeouts"]
fn members_in_trouble_move_the_same_series_as_on_etcd() {
    let programs = [
        need!(SUITE, programs::quorate()),
        need!(SUITE, programs::etcd_reference()),
    ];
    let clusters = programs.each_ref().map(leader_and_follower);
    let sockets = |member: usize| clusters.each_ref().map(|c| c.members[member].socket());
    let signal = |member, signal| {
        clusters
            .iter()
            .for_each(|c| c.signal(member, signal).expect("running"))
    };
    let (leaders, followers) = (sockets(0), sockets(1));
    let (mut leader, mut follower) = (Comparison::of(leaders), Comparison::of(followers));
    for step in THROUGH_A_FOLLOWER {
        follower.run(&[*step], followers);
        leader.compare(step.0, &[], true);
    }

    let late = "etcd_server_heartbeat_send_failures_total";
    let before = leaders.map(|member| value(member, late));
    signal(0, Signal::STOP);
    follower.run(WHILE_THE_LEADER_HANGS, followers);
    follower.run_since_3_6(CHECKS_WHILE_THE_LEADER_HANGS, followers);
    for member in followers {
        let waiting = TcpStream::connect(member).expect("a connection");
        send(&waiting, "POST", "/v3/kv/put", PUT_A);
        until(member, "etcd_server_proposals_pending", |count| {
            count == 1.0
        });
        drop(waiting);
        until(member, "etcd_server_proposals_pending", |count| {
            count == 0.0
        });
    }
    signal(0, Signal::CONT);
    for (member, before) in leaders.into_iter().zip(before) {
        until(member, late, |count| count > before);
    }

    signal(1, Signal::STOP);
    for member in leaders {
        until(member, "etcd_server_has_leader", |has| has == 0.0);
    }
    leader.begin_again();
    let slow = "etcd_server_slow_read_indexes_total";
    let before = leaders.map(|member| value(member, slow));
    leader.run(WITHOUT_A_LEADER, leaders);
    let v2 = Closed("PUT", "/v2/keys/a", "");
    v2.give_to(leaders[0]);
    let counts = [(FAILED, 1.0), ("etcd_http_failed_total code=\"500\"", 1.0)];
    leader.compare("v2 put, closed", &counts, false);
    // The round of the cancelled range times out by itself.
    for (member, before) in leaders.into_iter().zip(before) {
        until(member, slow, |count| count == before + 1.0);
    }
    follower.end();
    leader.end();
}

/// Two members. The second one never campaigns.
fn leader_and_follower(program: &Program) -> Cluster {
    let mut cluster = Cluster::unstarted(program, 2);
    let initial = cluster.initial_cluster();
    cluster.start_with(0, &["--initial-cluster", &initial]);
    let patient = [
        "--election-timeout=50000",
        "--initial-election-tick-advance=false",
    ];
    cluster.start_with(
        1,
        &[&["--initial-cluster", &initial][..], &patient].concat(),
    );
    (0..2).for_each(|member| cluster.wait_ready(member).expect("ready"));
    cluster
}

impl Load {
    fn give_to_both(self, members: [SocketAddr; 2]) {
        std::thread::scope(|scope| {
            for member in members {
                scope.spawn(move || self.give_to(member));
            }
        });
    }

    fn give_to(self, member: SocketAddr) {
        match self {
            Json(path, body) => _ = http(member, "POST", &format!("/v3/{path}"), body).expect(path),
            Get(path) => _ = http_get(member, path).expect(path),
            Run(run) => run(member),
            Closed(method, path, body) => {
                let connection = TcpStream::connect(member).expect("a connection");
                send(&connection, method, path, body);
                connection
                    .set_read_timeout(Some(CLIENT_TIMEOUT))
                    .expect("a timeout");
                assert!(connection.peek(&mut [0]).is_err(), "{path} was answered");
            }
            Cancelled(path) => block_on(async {
                let connection = Grpc::connect(member).await.expect("a connection");
                // A put and a range have the key in the same field.
                let request = pb::PutRequest {
                    key: "a".into(),
                    ..Default::default()
                };
                let call = connection.call::<_, pb::PutResponse>(path, &request);
                let answer = tokio::time::timeout(CLIENT_TIMEOUT, call).await;
                assert!(answer.is_err(), "{path} was answered");
            }),
        }
    }
}

/// Time after which a client gives up.
const CLIENT_TIMEOUT: Duration = Duration::from_millis(400);

fn send(mut connection: &TcpStream, method: &str, path: &str, body: &str) {
    let length = body.len();
    let head = format!("{method} {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: {length}");
    let request = format!("{head}\r\n\r\n{body}");
    connection.write_all(request.as_bytes()).expect("sent");
}

/// Checks that a response is counted with the size of its message.
fn status(member: SocketAddr) {
    let sent = "etcd_network_client_grpc_sent_bytes_total";
    let before = value(member, sent);
    let answer = block_on(async {
        let connection = Grpc::connect(member).await.expect("a connection");
        connection
            .call_bytes(grpc::STATUS, Default::default())
            .await
    });
    assert_eq!(
        value(member, sent) - before,
        answer.expect("a status").len() as f64
    );
}

/// Renews the lease 7 and a missing one.
fn renew(member: SocketAddr) {
    block_on(async {
        let connection = Grpc::connect(member).await.expect("a connection");
        let mut call = connection
            .open(grpc::LEASE_KEEP_ALIVE)
            .await
            .expect("a stream");
        for id in [7, 8] {
            call.send(&pb::LeaseKeepAliveRequest { id })
                .await
                .expect("sent");
            call.next_bytes().await.expect("an answer");
        }
        call.close_sending().expect("closed");
        assert_eq!(call.next_bytes().await.expect("the end"), None);
    });
}

/// Watches `a` for one event, and closes the connection.
fn watch(member: SocketAddr) {
    block_on(async {
        let connection = Grpc::connect(member).await.expect("a connection");
        let mut call = connection.open(grpc::WATCH).await.expect("a stream");
        let create = pb::watch_request::RequestUnion::CreateRequest(pb::WatchCreateRequest {
            key: "a".into(),
            ..Default::default()
        });
        let request = pb::WatchRequest {
            request_union: Some(create),
        };
        call.send(&request).await.expect("sent");
        call.next_bytes().await.expect("created");
        Json("kv/put", PUT_A).give_to(member);
        call.next_bytes().await.expect("an event");
    });
}

fn value(member: SocketAddr, name: &str) -> f64 {
    Page::at(member).value(name)
}

fn until(member: SocketAddr, name: &str, is_right: impl Fn(f64) -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !is_right(value(member, name)) {
        assert!(
            Instant::now() < deadline,
            "{name} stays at {}",
            value(member, name)
        );
        std::thread::sleep(Duration::from_millis(20));
    }
}

type Series = BTreeMap<String, f64>;

/// A Quorate member and an etcd member, with their metrics before the next step.
struct Comparison {
    members: [SocketAddr; 2],
    before: [Series; 2],
    is_etcd_3_5: bool,
    wrong: Vec<String>,
}

impl Comparison {
    fn of(members: [SocketAddr; 2]) -> Self {
        for member in members {
            // The leader sets the cluster's version some time after the start.
            let deadline = Instant::now() + TIMEOUT;
            let version = || http_get(member, "/version").expect("a version").body;
            while ["not_decided", "\"3.0.0\""]
                .iter()
                .any(|early| version().contains(early))
            {
                assert!(Instant::now() < deadline, "{}", version());
                std::thread::sleep(Duration::from_millis(20));
            }
        }
        let before = members.map(|member| Page::at(member).values);
        Comparison {
            members,
            is_etcd_3_5: before[1]
                .keys()
                .any(|name| name.contains("server_version=\"3.5")),
            before,
            wrong: Vec::new(),
        }
    }

    fn begin_again(&mut self) {
        self.before = self.members.map(|member| Page::at(member).values);
    }

    fn run(&mut self, steps: &[Step], targets: [SocketAddr; 2]) {
        for (name, load, expected) in steps {
            load.give_to_both(targets);
            self.compare(name, expected, true);
        }
    }

    /// If the reference is etcd 3.5, only Quorate gets the load, and must show the listed deltas.
    fn run_since_3_6(&mut self, steps: &[Step], targets: [SocketAddr; 2]) {
        if !self.is_etcd_3_5 {
            return self.run(steps, targets);
        }
        for (name, load, expected) in steps {
            load.give_to(targets[0]);
            self.compare(name, expected, false);
        }
    }

    /// Polls until the deltas match, because some series are updated after the response.
    fn compare(&mut self, step: &str, expected: &[(&str, f64)], with_etcd: bool) {
        let timeout = if self.wrong.is_empty() { 10 } else { 1 };
        let deadline = Instant::now() + Duration::from_secs(timeout);
        loop {
            let now = self.members.map(|member| Page::at(member).values);
            let [ours, theirs] = [0, 1].map(|at| moved(&self.before[at], &now[at]));
            let mut wrong = unexpected("here", &ours, expected);
            if with_etcd {
                wrong.extend(self.differences(&ours, &theirs));
            }
            if with_etcd && !self.is_etcd_3_5 {
                wrong.extend(unexpected("on etcd", &theirs, expected));
            }
            if wrong.is_empty() || Instant::now() > deadline {
                self.wrong
                    .extend(wrong.iter().map(|what| format!("{step}: {what}")));
                self.before = now;
                return;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    fn differences(&self, ours: &Series, theirs: &Series) -> Vec<String> {
        let older = CHANGED_SINCE_3_5.iter().filter(|_| self.is_etcd_3_5);
        let skipped: Vec<_> = EXCEPTIONS.iter().chain(older).collect();
        let names: BTreeSet<_> = ours.keys().chain(theirs.keys()).collect();
        let compared = names
            .into_iter()
            .filter(|name| !skipped.iter().any(|part| name.contains(*part)));
        compared
            .filter(|name| ours.get(*name) != theirs.get(*name))
            .map(|name| {
                format!(
                    "{name}: {:?} here, {:?} on etcd",
                    ours.get(name),
                    theirs.get(name)
                )
            })
            .collect()
    }

    fn end(self) {
        assert!(self.wrong.is_empty(), "{}", self.wrong.join("\n"));
    }
}

/// The series that have changed, with their deltas.
fn moved(before: &Series, now: &Series) -> Series {
    let all = now
        .iter()
        .map(|(name, value)| (name.clone(), value - before.get(name).unwrap_or(&0.0)));
    all.filter(|(_, movement)| *movement != 0.0).collect()
}

fn unexpected(place: &str, moved: &Series, expected: &[(&str, f64)]) -> Vec<String> {
    let wrong = expected.iter().filter_map(|(parts, wanted)| {
        let series = moved
            .iter()
            .filter(|(name, _)| parts.split(' ').all(|part| name.contains(part)));
        let sum: f64 = series.map(|(_, movement)| movement).sum();
        (sum != *wanted).then(|| format!("{parts}: {sum} {place}, not {wanted}"))
    });
    wrong.collect()
}
