//! Damaged records, expired credentials and stale members. The cluster may stop, but says why.

use conformance::cluster::TIMEOUT;
use conformance::cluster::network::Network;
use conformance::ctl::Ctl;
use conformance::witness::{Pair, Store};
use conformance::{need, programs, wait};
use std::net::Ipv4Addr;
use std::process::Command;

const SUITE: &str = "bad input for a witness";

/// A part of the log line, and a part of the output of `quorate status`.
type Cause = [&'static str; 2];

const RECORD_RESTORED: Cause = ["record was restored", "record was rolled back"];
const DISK_RESTORED: Cause = ["data was restored", "disk was rolled back"];
const OUT_OF_SYNC: Cause = ["may have missed writes"; 2];
const COLD_START: Cause = ["has not reached the other member", "restarted alone"];
const FOREIGN: Cause = ["belongs to another cluster"; 2];

/// Checks that a member reports the cause, and serves neither writes nor linearizable reads.
#[track_caller]
fn assert_stopped(pair: &Pair, member: usize, [logged, cause]: Cause) {
    pair.cluster.wait_log(member, logged);
    pair.wait_status(member, cause);
    let endpoint = pair.cluster.address(member).to_string();
    let ctl = Ctl::ours(pair.cluster.program(member), endpoint);
    // Longer than any election timeout.
    let run = |args: &[&str]| ctl.run_flagged(&["--command-timeout=2500ms".into()], args);
    let answers = std::thread::scope(|scope| {
        let get = scope.spawn(|| run(&["get", "a"]));
        [run(&["put", "a", "1"]), get.join().expect("etcdctl ends")]
    });
    let is_refused = answers.iter().all(|answer| answer.code != 0);
    assert!(is_refused && !pair.is_alone(member), "{cause}: {answers:?}");
}

/// Kills both members while they are in sync.
fn kill_both(pair: &mut Pair) {
    wait::until(TIMEOUT, "both members die in sync", || {
        let (leader, follower) = pair.wait_protected();
        let record = pair.store.read();
        pair.cluster.kill(follower);
        pair.cluster.kill(leader);
        // On a busy machine, the leader can have time to continue alone.
        let is_in_sync = pair.store.read() == record;
        if !is_in_sync {
            (0..2).for_each(|member| pair.cluster.start(member).expect("it starts"));
        }
        is_in_sync
    });
}

/// Copies a stopped member's data. Returns a function that restores the copy.
fn save_disk(pair: &Pair, member: usize) -> impl FnOnce() + use<> {
    let data = pair.cluster.data_dir(member);
    let copy = data.with_extension("copy");
    let copied = Command::new("cp").arg("-a").args([&data, &copy]).status();
    assert!(copied.expect("cp starts").success());
    move || {
        std::fs::remove_dir_all(&data).expect("the data");
        std::fs::rename(copy, data).expect("the copy");
    }
}

fn check_damaged_records(store: Store) {
    let foreign = Pair::start(Store::quorate(), &[]).store.read();
    let mut pair = Pair::start(store, &[]);
    let old = pair.store.read().expect("a record");
    let (_, follower) = pair.wait_protected();
    pair.cluster.lead(follower).expect("a new term");
    pair.put(follower, "before");
    let (leader, follower) = pair.wait_protected();
    let current = pair.store.read().expect("a record");

    pair.store.delete();
    pair.put(leader, "without a record");
    pair.cluster.kill(leader);
    assert_stopped(&pair, follower, ["record is missing"; 2]);
    assert_eq!(pair.store.read(), None);
    for (record, cause) in [
        (old, RECORD_RESTORED),
        (foreign.expect("a record"), FOREIGN),
        (current.replace("term ", "term 1"), ["record is corrupt"; 2]),
    ] {
        pair.store.write(&record);
        assert_stopped(&pair, follower, cause);
        assert_eq!(pair.store.read(), Some(record));
    }

    // Two members need no witness, and can replace it.
    pair.cluster.start_again(leader).expect("it serves");
    let removed = pair.run(follower, &["witness", "remove"]);
    assert_eq!(removed.code, 0, "{removed:?}");
    pair.store.delete();
    pair.add_witness();
    let (leader, follower) = pair.wait_protected();
    pair.cluster.kill(leader);
    assert!(pair.has(follower, "without a record"));
}

#[test]
fn a_deleted_restored_foreign_or_corrupt_key_allows_no_takeover() {
    check_damaged_records(Store::quorate());
}

#[test]
#[ignore = "repeats the previous test"]
fn damaged_records_in_etcd_and_seaweedfs_allow_no_takeover() {
    let weed = programs::peer("seaweedfs", "weed");
    for program in [programs::etcd_reference(), weed] {
        check_damaged_records(Store::start(&need!(SUITE, program), Ipv4Addr::LOCALHOST));
    }
}

#[test]
fn expired_credentials_delay_a_takeover_until_they_are_renewed() {
    let weed = need!(SUITE, programs::peer("seaweedfs", "weed"));
    let store = Store::start(&weed, Ipv4Addr::LOCALHOST);
    store.set_secret("temporary", "first-secret");
    store.write_credentials("temporary", "first-secret");
    let mut pair = Pair::start(store, &[]);
    pair.store.set_secret("temporary", "second-secret");
    let leader = pair.cluster.leader().expect("a leader");
    pair.put(leader, "without credentials");
    wait::until(TIMEOUT, "two copies", || !pair.is_alone(leader));
    pair.cluster.kill(1 - leader);
    let unreachable = ["witness is unreachable", "witness unreachable"];
    assert_stopped(&pair, leader, unreachable);

    pair.store.write_credentials("temporary", "second-secret");
    pair.put(leader, "alone");
    assert!(pair.has(leader, "without credentials"));
    let log = pair.cluster.log(leader);
    assert!(!log.contains("first-secret") && !log.contains("second-secret"));
}

#[test]
fn only_one_member_serves_if_both_reach_the_witness_but_not_each_other() {
    let program = programs::quorate().expect("the program");
    let pair = Pair::in_network(need!(SUITE, Network::create()), &program);
    let old = pair.store.read().expect("a record");
    pair.network().isolate(0).expect("a cut");
    let winner = wait::for_answer(TIMEOUT, "a winner", || (0..2).find(|m| pair.is_alone(*m)));
    pair.put(winner, "alone");
    pair.cluster.wait_log(winner, "only one copy");
    assert_stopped(&pair, 1 - winner, [OUT_OF_SYNC[0], "only one copy"]);

    // The old record lists both members as in sync. The pause keeps the winner from repairing it.
    pair.cluster.pause(winner).expect("it runs");
    pair.store.write(&old);
    assert_stopped(&pair, 1 - winner, RECORD_RESTORED);
    pair.cluster.resume(winner).expect("it runs");
    let is_repaired = || pair.store.read().as_ref() != Some(&old);
    wait::until(TIMEOUT, "the winner repairs the record", is_repaired);
    pair.network().heal().expect("the harness works");
    pair.wait_protected();
    assert!(pair.has(1 - winner, "alone"));
}

#[test]
fn a_stale_member_waits_for_the_survivor_even_if_the_record_is_restored() {
    let mut pair = Pair::start(Store::quorate(), &[]);
    let (survivor, stale) = pair.wait_protected();
    let old = pair.store.read().expect("a record");
    pair.cluster.kill(stale);
    pair.put(survivor, "alone");
    // The survivor can restart alone.
    pair.cluster.kill(survivor);
    pair.cluster.start_again(survivor).expect("it serves");
    pair.cluster.kill(survivor);

    pair.cluster.start_with(stale, &["--witness-cold-start"]);
    assert_stopped(&pair, stale, OUT_OF_SYNC);
    pair.cluster.kill(stale);
    pair.store.write(&old);
    pair.cluster.start(stale).expect("it starts");
    assert_stopped(&pair, stale, COLD_START);

    pair.cluster.start(survivor).expect("it starts");
    pair.wait_protected();
    assert!(pair.has(stale, "alone"));
}

#[test]
fn a_survivor_with_a_rolled_back_disk_does_not_continue() {
    let mut pair = Pair::start(Store::quorate(), &[]);
    let (other, survivor) = pair.wait_protected();
    pair.cluster.kill(survivor);
    let restore = save_disk(&pair, survivor);
    pair.cluster.start_again(survivor).expect("it serves");
    pair.cluster.lead(survivor).expect("a new term");
    pair.wait_protected();
    pair.cluster.kill(other);
    pair.put(survivor, "alone");
    pair.cluster.kill(survivor);
    restore();
    pair.cluster.start_with(survivor, &["--witness-cold-start"]);
    assert_stopped(&pair, survivor, DISK_RESTORED);

    // The two are a majority, but both lack the write.
    pair.cluster.start(other).expect("it starts");
    assert_stopped(&pair, other, OUT_OF_SYNC);
}

#[test]
fn one_of_two_stopped_members_starts_alone_only_with_the_cold_start_option() {
    let mut pair = Pair::start(Store::quorate(), &[]);
    pair.put(0, "before");
    kill_both(&mut pair);
    pair.cluster.start(0).expect("it starts");
    assert_stopped(&pair, 0, COLD_START);
    pair.wait_status(0, "--witness-cold-start");

    pair.cluster.kill(0);
    pair.cluster.start_with(0, &["--witness-cold-start"]);
    pair.put(0, "alone");
    pair.cluster.start(1).expect("it starts");
    assert!(pair.has(1, "before") && pair.has(1, "alone"));
}
