//! A store far larger than the memory and the file descriptors of its member.

use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::time::{Duration, Instant};

use conformance::cluster::{Cluster, admin, joining};
use conformance::grpc;
use conformance::programs::{self, Program};
use conformance::server::metric;
use conformance::suite::{self, Rng};
use conformance::values::pod;
use conformance::{need, wait};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use rustix::process::Signal;

const SUITE: &str = "large store";
const BYTES: usize = 7_500;
const CALLERS: u64 = 4;
const LONG: Duration = Duration::from_secs(3_600);
const FLAGS: [&str; 2] = [
    "--memory-limit=1073741824",
    "--quota-backend-bytes=200000000000",
];

fn key(number: u64) -> String {
    format!("/registry/pods/{number:08}")
}

/// Puts every `step`th of the values, a hundred at a time.
fn put(member: SocketAddr, count: u64, step: u64) {
    let put = |number| pb::RequestOp {
        request: Some(Request::RequestPut(grpc::put_request(
            key(number),
            pod(number, BYTES),
        ))),
    };
    let call = |caller: u64| {
        for first in (caller * 100 * step..count).step_by((CALLERS * 100 * step) as usize) {
            let numbers = (first..count).step_by(step as usize).take(100);
            let request = pb::TxnRequest {
                success: numbers.map(put).collect(),
                ..Default::default()
            };
            admin::call::<_, ()>(member, grpc::TXN, &request).expect("a transaction");
        }
    };
    std::thread::scope(|scope| {
        (0..CALLERS).for_each(|caller| drop(scope.spawn(move || call(caller))))
    });
}

fn serves(member: SocketAddr, count: u64) {
    let mut rng = Rng(count);
    for number in (0..5_000).map(|_| rng.below(count)) {
        let request = pb::RangeRequest {
            key: key(number).into(),
            serializable: true,
            ..Default::default()
        };
        let answer: pb::RangeResponse = admin::call(member, grpc::RANGE, &request).expect("a read");
        assert!(answer.kvs[0].value == pod(number, BYTES), "value {number}");
    }
}

/// `QUORATE_GB` is the size. The disk needs a third more than that.
#[test]
#[ignore = "takes minutes"]
fn it_serves_compacts_restarts_and_gains_a_member() {
    let ours = need!(SUITE, programs::quorate());
    let folder = tempfile::tempdir().expect("a scratch folder");
    let path = folder.path().join("quorate");
    let script = format!(
        "#!/bin/sh\nulimit -n 1024 && exec '{}' \"$@\"\n",
        ours.path.display()
    );
    std::fs::write(&path, script).expect("written");
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).expect("its mode");
    let mut cluster = Cluster::unstarted(&Program { path, ..ours }, 1);
    cluster.bootstrap(&FLAGS);
    let plain = suite::number("QUORATE_GB", 40) * 1_000_000_000;
    let (count, first) = (plain / BYTES as u64, cluster.members[0].socket());
    let mut since = Instant::now();
    let mut done = |step: &str, cluster: &Cluster, member: usize| {
        let (peak, socket) = (
            cluster.peak_kib(member) >> 10,
            cluster.members[member].socket(),
        );
        let disk = metric(socket, "quorate_store_disk_bytes") / 1_000_000;
        let took = std::mem::replace(&mut since, Instant::now()).elapsed();
        suite::note(&format!(
            "{SUITE}: {step} in {took:.0?}; peak {peak} MiB, {disk} MB on disk"
        ));
        assert!(peak < 1024);
    };

    put(first, count, 1);
    done("filled", &cluster, 0);
    wait::until(LONG, "compression", || {
        metric(first, "quorate_store_disk_bytes") < plain * 3 / 10
    });
    serves(first, count);
    done("compressed and read", &cluster, 0);
    put(first, count, 100);
    admin::compact_all(first).expect("a compaction");
    done("compacted", &cluster, 0);

    cluster.signal(0, Signal::TERM).expect("running");
    cluster.wait_end(0).expect("an exit");
    cluster.start_with(0, &FLAGS);
    wait::until(LONG, "the start", || cluster.is_healthy(0));
    done("restarted", &cluster, 0);
    serves(first, count);

    cluster.add_unstarted();
    let (second, url) = (cluster.members[1].socket(), cluster.members[1].peer_url());
    admin::member_add(first, &url, true).expect("a learner");
    let initial = cluster.initial_cluster();
    cluster.start_with(1, &[&joining(&initial)[..], &FLAGS].concat());
    let revision = admin::revision(first).expect("a revision");
    let header = wait::for_answer(LONG, "the snapshot", || {
        assert!(!cluster.members[1].has_ended(), "{}", cluster.tail(1));
        let header = admin::status(second).ok()?.header;
        header.filter(|header| header.revision == revision)
    });
    admin::persist(LONG, || admin::member_promote(first, header.member_id)).expect("a voter");
    serves(second, count);
    done("gained a member", &cluster, 1);
    // A hash visits millions of keys, and the new member is still compressing its snapshot.
    let hash = |member| admin::persist(LONG, || admin::hash_kv(member, 0)).expect("a hash");
    let [theirs, ours] = [first, second].map(hash);
    assert_eq!(theirs, ours);
    done("compared", &cluster, 0);
}
