//! A member without room in a mixed cluster: all members reject new data, and only that. The alarm
//! ends by itself when the member has room again, also for the members of etcd, and not before.

use conformance::cluster::{Cluster, TIMEOUT, admin};
use conformance::grpc::{self, Failure};
use conformance::need;
use conformance::programs;
use conformance::server::{Launch, http_get};
use conformance::wait;
use prost::Message;
use proto::etcdserverpb as pb;
use rustix::process::Signal;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

const SUITE: &str = "quota";
const QUOTA: &str = "--quota-backend-bytes=8000000";
const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

fn put(member: SocketAddr, key: &str) -> Result<pb::PutResponse, Failure> {
    let request = grpc::put_request(key.to_owned(), vec![b'v'; 100_000]);
    admin::call(member, grpc::PUT, &request)
}

fn grant(member: SocketAddr, id: i64) -> Result<pb::LeaseGrantResponse, Failure> {
    let request = pb::LeaseGrantRequest { id, ttl: 600 };
    admin::call(member, grpc::LEASE_GRANT, &request)
}

fn must<Q: Message, R: Message + Default>(member: SocketAddr, path: &str, request: &Q) -> R {
    admin::call(member, path, request).unwrap_or_else(|why| panic!("{path}: {why:?}"))
}

fn alarms(member: SocketAddr) -> Vec<pb::AlarmMember> {
    let all = pb::AlarmRequest::default();
    must::<_, pb::AlarmResponse>(member, grpc::ALARM, &all).alarms
}

#[test]
fn without_room_only_new_data_is_rejected_until_there_is_room_again() {
    let ours = need!(SUITE, programs::quorate());
    let etcd = need!(SUITE, programs::etcd_reference());
    let mut cluster = Cluster::unstarted(&etcd, 3);
    cluster.members[0].program = ours;
    let initial = cluster.initial_cluster();
    for (member, flags) in [(0, &[QUOTA][..]), (1, &[]), (2, &[])] {
        let flags = [&["--initial-cluster", &initial][..], flags].concat();
        cluster.start_with(member, &flags);
    }
    (0..3).for_each(|member| cluster.wait_ready(member).expect("ready"));
    let [ours, etcd, other] = [0, 1, 2].map(|member| cluster.members[member].socket());
    grant(etcd, 7).expect("there is room");

    let refused = (0..200).find_map(|turn| put(ours, &format!("k{turn}")).err());
    assert_eq!(refused.expect("the quota is reached").message(), NO_SPACE);
    let status: pb::StatusResponse = admin::status(ours).expect("a status");
    let expected = pb::AlarmMember {
        member_id: status.header.expect("a header").member_id,
        alarm: pb::AlarmType::Nospace as i32,
    };
    for member in [ours, etcd, other] {
        assert_eq!(alarms(member), [expected]);
        assert_eq!(put(member, "k").expect_err("no room").message(), NO_SPACE);
        assert_eq!(grant(member, 8).expect_err("no room").message(), NO_SPACE);
    }

    let revoke = pb::LeaseRevokeRequest { id: 7 };
    must::<_, pb::LeaseRevokeResponse>(ours, grpc::LEASE_REVOKE, &revoke);
    assert!(delete_and_compact(ours) > 50);
    wait::until(TIMEOUT, "the alarm ends", || alarms(etcd).is_empty());
    for member in [ours, etcd, other] {
        put(member, "k").expect("there is room again");
    }
    let revision = admin::revision(ours).expect("a revision");
    let hashes = [ours, etcd, other].map(|member| {
        admin::revision(member).expect("the member has everything");
        admin::hash_kv(member, revision).expect("a hash")
    });
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
}

/// Writes a value of this size under a key that begins with `k`.
type Write = fn(SocketAddr, usize, usize) -> Result<(), Failure>;

fn put_of(turn: usize, bytes: usize) -> pb::PutRequest {
    grpc::put_request(format!("k{turn}"), vec![b'v'; bytes])
}

fn by_put(member: SocketAddr, turn: usize, bytes: usize) -> Result<(), Failure> {
    admin::call::<_, pb::PutResponse>(member, grpc::PUT, &put_of(turn, bytes)).map(drop)
}

fn by_txn(member: SocketAddr, turn: usize, bytes: usize) -> Result<(), Failure> {
    let puts = (0..4).map(|at| pb::RequestOp {
        request: Some(pb::request_op::Request::RequestPut(put_of(
            4 * turn + at,
            bytes / 4,
        ))),
    });
    let request = pb::TxnRequest {
        success: puts.collect(),
        ..Default::default()
    };
    admin::call::<_, pb::TxnResponse>(member, grpc::TXN, &request).map(drop)
}

fn fill(member: SocketAddr, write: Write, bytes: usize) {
    let refused = (0..100).find_map(|turn| write(member, turn, bytes).err());
    assert_eq!(refused.expect("the quota is reached").message(), NO_SPACE);
}

/// Checks that the alarm outlasts the time in which a member would end it: five heartbeats.
fn assert_alarm_stays(member: SocketAddr, case: &str) {
    let until = Instant::now() + Duration::from_millis(500);
    while Instant::now() < until {
        assert!(!alarms(member).is_empty(), "{case}: the alarm has ended");
        std::thread::sleep(Duration::from_millis(50));
    }
    let refused = [by_put(member, 0, 1), grant(member, 8).map(drop)];
    for refusal in refused {
        assert_eq!(refusal.expect_err(case).message(), NO_SPACE, "{case}");
    }
}

/// Returns the number of deleted keys.
fn delete_and_compact(member: SocketAddr) -> i64 {
    let everything = pb::DeleteRangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        ..Default::default()
    };
    let deleted: pb::DeleteRangeResponse = must(member, grpc::DELETE_RANGE, &everything);
    let compaction = pb::CompactionRequest {
        revision: admin::revision(member).expect("a revision"),
        physical: false,
    };
    must::<_, pb::CompactionResponse>(member, grpc::COMPACT, &compaction);
    deleted.deleted
}

#[test]
fn compacted_overwrites_raise_no_alarm_near_the_quota() {
    let program = &need!(SUITE, programs::quorate());
    let flags = ["--quota-backend-bytes=5000000", "--nospace-alarm=manual"];
    let server = Launch::new(program).flags(flags).start();
    let member = server.socket();
    for turn in 0..300 {
        by_put(member, turn * 37 % 90, 50_000).expect("there is room");
        if turn % 4 == 3 {
            let compaction = pb::CompactionRequest {
                revision: admin::revision(member).expect("a revision"),
                physical: true,
            };
            must::<_, pb::CompactionResponse>(member, grpc::COMPACT, &compaction);
        }
    }
    assert_eq!(alarms(member), []);
    wait::until(TIMEOUT, "the files fit into the quota", || {
        admin::status(member).is_ok_and(|status| status.db_size < 5_000_000)
    });
}

#[test]
fn the_alarm_ends_only_after_space_came_back() {
    let program = &need!(SUITE, programs::quorate());
    let cases: [(&str, usize, Write, usize, Signal); 4] = [
        ("a tiny quota", 5_120, by_put, 1_024, Signal::TERM),
        ("transactions", 8_192, by_txn, 2_048, Signal::KILL),
        ("large puts", 2_000_000, by_put, 1_200_000, Signal::KILL),
        ("small puts", 100_000, by_put, 2_000, Signal::TERM),
    ];
    let check = |(case, quota, write, bytes, signal)| {
        let quota = format!("--quota-backend-bytes={quota}");
        let mut server = Launch::new(program).flags([quota]).start();
        let member = server.socket();
        fill(member, write, bytes);
        assert_alarm_stays(member, case);
        server.stop(signal).expect("ended");
        server.start_without_waiting().expect("started");
        wait::until(TIMEOUT, "it serves", || admin::revision(member).is_ok());
        assert_alarm_stays(member, case);
        delete_and_compact(member);
        wait::until(TIMEOUT, case, || alarms(member).is_empty());
        write(member, 0, bytes).expect("there is room again");
    };
    std::thread::scope(|scope| {
        for case in cases {
            scope.spawn(move || check(case));
        }
    });
}

#[test]
fn the_alarm_of_a_follower_outlasts_its_leader_and_ends_with_a_larger_quota() {
    let mut cluster = Cluster::unstarted(&need!(SUITE, programs::quorate()), 3);
    let tiny = ["--quota-backend-bytes=5120"];
    cluster.bootstrap(&tiny);
    let members = [0, 1, 2].map(|member| cluster.members[member].socket());
    let statuses = members.map(|member| admin::status(member).expect("a status"));
    let id = |at: usize| statuses[at].header.as_ref().expect("a header").member_id;
    let leader = (0..3)
        .find(|at| id(*at) == statuses[0].leader)
        .expect("a leader");
    let follower = (leader + 1) % 3;
    let member = members[follower];
    // The store is empty, and nothing can be freed.
    fill(member, by_put, 6_000);
    assert_alarm_stays(member, "a follower");
    admin::move_leader(members[leader], id(follower)).expect("moved");
    assert_alarm_stays(member, "a new leader");

    let checkpoints = "etcd_disk_backend_commit_duration_seconds_count 0";
    let page = || http_get(member, "/metrics").expect("a page").body;
    wait::until(TIMEOUT, "a checkpoint", || !page().contains(checkpoints));
    cluster.kill(follower);
    cluster.start_with(follower, &["--quota-backend-bytes=100000"]);
    cluster.wait_ready(follower).expect("ready");
    assert_eq!(alarms(member), []);
}
