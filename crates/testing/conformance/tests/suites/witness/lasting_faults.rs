//! Faults that do not end by themselves: a reused key, a full disk, and a store that refuses writes.

use std::time::Duration;

use conformance::cluster::disk::Disk;
use conformance::cluster::{Parameters, Plan, TIMEOUT, admin};
use conformance::server::http;
use conformance::witness::{Pair, Store};
use conformance::{need, wait};

use super::operations::{FOREIGN_RECORD, lose_follower};

const SUITE: &str = "lasting faults with a witness";

#[track_caller]
fn assert_hold_ends(pair: &Pair, holder: usize) {
    wait::until(TIMEOUT, "the hold ends", || !pair.is_alone(holder));
    let put = pair.try_etcdctl(holder, "put late 1 --command-timeout=1s");
    assert_ne!(put.code, 0, "{put:?}");
}

/// Returns a leader that cannot release the record, and its partner, which has caught up.
fn block_release(pair: &mut Pair) -> (usize, usize) {
    let (holder, partner) = lose_follower(pair);
    std::fs::create_dir(pair.data_dir(holder).join("member/witness.tmp")).unwrap();
    pair.cluster.start(partner).unwrap();
    pair.wait_log(holder, "cannot write");
    (holder, partner)
}

#[test]
fn a_holder_survives_a_deleted_record_but_stops_when_the_key_is_reused() {
    let mut pair = Pair::start(Store::quorate(), &[]);
    let (holder, _) = lose_follower(&mut pair);
    pair.store.delete();
    pair.wait_log(holder, "record is missing");
    pair.put(holder, "without a record");
    pair.store.write(FOREIGN_RECORD);
    assert_hold_ends(&pair, holder);
}

#[test]
fn a_holder_stops_if_its_record_was_deleted_while_it_was_suspended() {
    let mut pair = Pair::start(Store::quorate(), &[]);
    let (holder, _) = lose_follower(&mut pair);
    pair.pause(holder).unwrap();
    std::thread::sleep(Duration::from_secs(30));
    pair.store.delete();
    pair.resume(holder).unwrap();
    assert_hold_ends(&pair, holder);
}

#[test]
fn a_holder_releases_the_record_on_a_full_disk() {
    need!(SUITE, Disk::Memory(1).probe());
    let plan = Plan::with(Parameters::plain(2)).disk(Disk::Memory(200));
    let mut cluster = plan.witness_in(Store::quorate()).start().unwrap();
    // The follower has never released the record.
    let (partner, holder) = cluster.wait_protected();
    cluster.kill(partner);
    cluster.put(holder, "alone");
    cluster.fill_disk(holder).unwrap();
    cluster.start(partner).unwrap();
    cluster.wait_protected();
    assert!(
        !cluster.log(holder).contains("member/witness"),
        "{}",
        cluster.tail(holder)
    );

    // This exceeds the holder's preallocated log.
    for _ in 0..8 {
        admin::persist(TIMEOUT, || {
            admin::put(cluster.address(partner), "large", vec![1; 1 << 20])
        })
        .unwrap();
    }
}

#[test]
fn a_holder_that_cannot_release_hands_over() {
    let mut pair = Pair::start(Store::quorate(), &[]);
    let (holder, partner) = block_release(&mut pair);
    assert_eq!(pair.wait_protected(), (partner, holder));
}

#[test]
fn a_holder_that_cannot_release_hands_over_at_shutdown() {
    let mut pair = Pair::start(Store::quorate(), &[]);
    let (holder, partner) = block_release(&mut pair);
    pair.cluster.stop(holder).unwrap();
    pair.put(partner, "after");
    assert!(pair.has(partner, "alone"));
}

#[test]
#[ignore = "waits for the periodic check"]
fn a_store_that_refuses_writes_is_reported_until_it_accepts_them() {
    let pair = Pair::start(Store::quorate(), &[]);
    let alarm = |action| {
        let body = format!(r#"{{"action":"{action}","memberID":"1","alarm":"NOSPACE"}}"#);
        let reply = http(pair.store.socket(), "POST", "/v3/maintenance/alarm", &body).unwrap();
        assert_eq!(reply.status, 200, "{reply:?}");
    };
    alarm("ACTIVATE");
    wait::until(2 * TIMEOUT, "neither member is ready", || {
        (0..2).all(|member| pair.metrics(member, ["quorate_witness_ready"]) == Ok([0.0]))
    });
    pair.wait_status(0, "database space exceeded");
    alarm("DEACTIVATE");
    pair.wait_protected();
}

#[test]
#[ignore = "waits for the periodic check"]
fn a_healthy_pair_rewrites_a_record_whose_stamp_has_changed() {
    let mut pair = Pair::start(Store::quorate(), &[]);
    let record = pair.store.read().unwrap();
    pair.store.write(&record);
    wait::until(2 * TIMEOUT, "the leader rewrites it", || {
        pair.store.read().unwrap() != record
    });
    lose_follower(&mut pair);
}
