//! One entry that changes all keys is applied in the memory that was enough to put them.

use std::net::SocketAddr;
use std::time::Duration;

use conformance::cluster::{Cluster, admin};
use conformance::grpc;
use conformance::server::{Launch, metric};
use conformance::{need, programs, suite, values, wait};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use rustix::process::Signal;

use super::capped::{self, Capped};
use super::loads::put;
use super::{SUITE, TIMEOUT, TOO_MANY};

const KEYS: &str = "etcd_debugging_mvcc_keys_total";

/// Puts keys of 64 bytes until there are `count`, or the member refuses them. Returns their number.
fn fill(member: SocketAddr, count: u64, lease: i64) -> u64 {
    let key = |number| format!("{:.<64}", format!("/small/{number:07}"));
    fill_with(member, count, lease, key)
}

fn fill_with(member: SocketAddr, count: u64, lease: i64, key: impl Fn(u64) -> String) -> u64 {
    for first in (0..count).step_by(125) {
        let put = |number| pb::RequestOp {
            request: Some(Request::RequestPut(pb::PutRequest {
                key: key(number).into(),
                value: "sixteen letters.".into(),
                lease,
                ..Default::default()
            })),
        };
        let request = pb::TxnRequest {
            success: (first..first + 125).map(put).collect(),
            ..Default::default()
        };
        if let Err(why) = admin::call::<_, ()>(member, grpc::TXN, &request) {
            assert_eq!(why.message(), TOO_MANY);
            return first;
        }
    }
    count
}

/// Puts keys until they alone fill the memory, and returns their number. One rejection does not
/// prove that, because write buffers can cause it. A restart frees those.
fn fill_permanently(capped: &mut Capped, key: fn(u64) -> String) -> u64 {
    let member = capped.server.socket();
    let mut keys = 0;
    loop {
        let added = fill_with(member, 100_000, 0, |number| key(keys + number));
        if added == 0 {
            return keys;
        }
        keys += added;
        capped.restart(Signal::TERM);
    }
}

/// The removal is one revision, which a start applies again from the log, and a compaction frees.
fn check_removal(capped: &mut Capped, keys: u64, remove: impl FnOnce(SocketAddr)) {
    let member = capped.server.socket();
    remove_restart_and_compact(capped, keys, remove);
    // Two transactions, because even a member with low memory accepts the first.
    wait::until(TIMEOUT, "room for puts", || fill(member, 250, 0) == 250);
    compact_and_refill(member);
    capped.check();
}

fn remove_restart_and_compact(capped: &mut Capped, keys: u64, remove: impl FnOnce(SocketAddr)) {
    let member = capped.server.socket();
    let before = admin::revision(member).expect("a revision");
    remove(member);
    for signal in [Signal::KILL, Signal::TERM] {
        capped.restart(signal);
        assert_eq!(admin::revision(member).expect("a revision"), before + 1);
        for (revision, count) in [(before, keys), (before + 1, 0)] {
            let request = pb::RangeRequest {
                key: "/small/".into(),
                range_end: "/small0".into(),
                count_only: true,
                revision,
                ..Default::default()
            };
            let answer: pb::RangeResponse =
                admin::call(member, grpc::RANGE, &request).expect("a count");
            assert_eq!(answer.count as u64, count);
        }
    }
    admin::compact_all(member).expect("a compaction");
}

/// A compaction keeps the deletions at its own revision. If their keys fill the memory, the member
/// accepts only the one write that allows a later compaction.
fn free_deleted_keys(member: SocketAddr) {
    wait::until(TIMEOUT, "room for puts", || fill(member, 125, 0) > 0);
    compact_and_refill(member);
}

fn compact_and_refill(member: SocketAddr) {
    admin::compact_all(member).expect("a compaction");
    wait::until(TIMEOUT, "room for many puts", || {
        fill(member, 1_000, 0) == 1_000
    });
}

/// Fills a member with `QUORATE_KEYS`, or as many as fit. Those must be at least `fitting`.
fn fill_as_asked(member: SocketAddr, lease: i64, usual: u64, fitting: u64) -> u64 {
    let asked = suite::number("QUORATE_KEYS", usual);
    let keys = fill(member, asked, lease);
    suite::note(&format!("{SUITE}: {keys} keys of the lease {lease}"));
    assert!(keys >= asked.min(fitting), "{keys} keys");
    keys
}

#[test]
#[ignore = "fills the memory, which is slow"]
fn all_keys_are_deleted_at_once() {
    let mut capped = Capped::start(&need!(SUITE, programs::quorate()));
    let keys = fill_as_asked(capped.server.socket(), 0, 400_000, 1_200_000);
    check_removal(&mut capped, keys, |member| delete_all(member, keys));
}

#[test]
#[ignore = "fills the memory, which is slow"]
fn long_keys_that_fill_the_memory_are_deleted_at_once() {
    let mut capped = Capped::start(&need!(SUITE, programs::quorate()));
    let member = capped.server.socket();
    let key = |number| format!("/small/{number:05}{}", ".".repeat(60_000));
    let fitting = (0..5_000).take_while(|number| put(member, &key(*number), 1).is_ok());
    let keys = fitting.count() as u64;
    assert!((2_300..5_000).contains(&keys), "{keys} keys");

    remove_restart_and_compact(&mut capped, keys, |member| delete_all(member, keys));
    free_deleted_keys(member);
    capped.check();
}

/// At this length, the index entries and the buffers of a deletion both need much memory.
#[test]
#[ignore = "fills the memory, which is slow"]
fn medium_keys_that_fill_the_memory_in_random_order_are_deleted_at_once() {
    let mut capped = Capped::start(&need!(SUITE, programs::quorate()));
    let key = |number| {
        let position = suite::Rng(number).below(1_000_000_000);
        format!("{:.<200}", format!("/small/{position:09}/{number}"))
    };
    let member = capped.server.socket();
    let keys = fill_with(member, 1_000_000, 0, key);
    assert!((500_000..1_000_000).contains(&keys), "{keys} keys");

    remove_restart_and_compact(&mut capped, keys, |member| {
        delete_all(member, keys);
        // The peak can come after the response, while the new segments are compressed.
        std::thread::sleep(Duration::from_secs(3));
    });
    free_deleted_keys(member);
    capped.check();
}

#[test]
fn a_member_full_of_deleted_keys_accepts_the_one_put_that_lets_it_compact_them() {
    let program = need!(SUITE, programs::quorate());
    let mut capped = Capped::within(&program, 128 << 20, |launch| launch);
    let member = capped.server.socket();
    put(member, "/kept", 1).expect("a put");
    let key = |number| format!("{:.<4000}", format!("/small/{number:07}"));
    let keys = fill_permanently(&mut capped, key);

    delete_all(member, keys);
    admin::compact_all(member).expect("a compaction");
    put(member, "/first", 1).expect("the put that creates a revision");
    put(member, "/second", 1).expect_err("the deleted keys still fill the memory");

    compact_and_refill(member);
    capped.check();
}

fn delete_all(member: SocketAddr, keys: u64) {
    let request = pb::DeleteRangeRequest {
        key: "/small/".into(),
        range_end: "/small0".into(),
        ..Default::default()
    };
    let answer: pb::DeleteRangeResponse =
        admin::call(member, grpc::DELETE_RANGE, &request).expect("a deletion");
    assert_eq!(answer.deleted as u64, keys);
}

#[test]
fn a_lease_with_all_keys_is_revoked() {
    let mut capped = Capped::start(&need!(SUITE, programs::quorate()));
    let member = capped.server.socket();
    let grant = pb::LeaseGrantRequest { id: 7, ttl: 3_600 };
    admin::call::<_, ()>(member, grpc::LEASE_GRANT, &grant).expect("a lease");
    let keys = fill_as_asked(member, 7, 300_000, 500_000);
    check_removal(&mut capped, keys, |member| {
        let revoke = pb::LeaseRevokeRequest { id: 7 };
        admin::call::<_, ()>(member, grpc::LEASE_REVOKE, &revoke).expect("a revocation");
    });
}

#[test]
fn a_start_that_cannot_fit_says_how_much_it_needs() {
    let program = need!(SUITE, programs::quorate());
    let mut server = Launch::new(&program).start();
    let keys = fill(server.socket(), 200_000, 0);
    server.stop_with_checkpoint();
    let under = |mib: u64| {
        let (launch, high) = capped::memory_high(&program, mib << 20)?;
        Ok::<_, String>((launch.data_dir(server.data_dir()), high))
    };
    let (launch, _high) = need!(SUITE, under(32));
    let ended = launch.run_to_end();
    assert_eq!(ended.shell_status(), 1, "{}", ended.output);
    let advice = ended.output.split_once("Give it ").expect(&ended.output).1;
    let mib = advice.split(' ').next().and_then(|mib| mib.parse().ok());
    let mib = mib.expect(advice);
    let (launch, _high) = need!(SUITE, under(mib));
    let started = launch.start();
    assert_eq!(metric(started.socket(), KEYS), keys);
    let of_files = started.memory_kib("RssFile:").expect("it runs");
    assert!(started.peak_kib() - of_files < mib << 10);
}

#[test]
#[ignore = "fills the memory, which is slow"]
fn a_member_takes_a_snapshot_that_does_not_fit_beside_its_index() {
    let program = need!(SUITE, programs::quorate());
    let (_, high) = need!(SUITE, capped::memory_high(&program, 72 << 20));
    let mut cluster = Cluster::unstarted(&program, 3);
    cluster.bootstrap(&["--snapshot-count=10", "--snapshot-catchup-entries=10"]);
    let [first, _, last] = [0, 1, 2].map(|member| cluster.members[member].socket());
    let keys = fill(first, 200_000, 0);
    admin::revision(last).expect("it has all keys");
    cluster.signal(2, Signal::TERM).expect("running");
    cluster.wait_end(2).expect("an exit");
    let put = |number| admin::put(first, "large", values::noise(number, 1 << 20));
    for number in 0..100 {
        admin::persist(TIMEOUT, || put(number)).expect("a put");
    }
    cluster.members[2].program = high.around(&program);
    cluster.start_with(2, &[]);
    cluster.wait_log(2, "restarting the member");
    let revision = admin::revision(first).expect("a revision");
    let hash = |member| admin::persist(TIMEOUT, || admin::hash_kv(member, revision));
    assert_eq!(hash(last).expect("a hash"), hash(first).expect("a hash"));
    assert_eq!(metric(last, KEYS), keys + 1);
}
