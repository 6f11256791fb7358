//! Data that differs is found without a compaction, also after a rolling migration, and is never
//! copied to another member.

use std::path::Path;
use std::time::Duration;

use conformance::cluster::admin;
use conformance::need;
use conformance::programs::{self, Program};
use conformance::several::{Several, TIMEOUT, joining};
use rustix::process::Signal;

use super::{Kind, NO_CHECK_AT_START, SUITE, lead, restored, start_all, two_histories, wait_named};

/// No member compares by itself.
const BLIND: [&str; 2] = [NO_CHECK_AT_START, "--compact-hash-check-time=1h"];

fn stop(several: &mut Several, member: usize) {
    several.signal(member, Signal::TERM);
    several.wait_end(member);
}

/// Three members of ours that have not started. The third has another value of `k`.
fn diverged() -> Result<(Several, Program), String> {
    let (ours, ctl) = (
        programs::quorate()?,
        programs::peer("etcd-3.5.1", "etcdctl")?,
    );
    let folder = tempfile::tempdir().expect("a scratch folder");
    let histories = two_histories(&ours, &ctl, folder.path());
    Ok((restored(&Kind::ours(&ours), &histories), ctl))
}

/// Flips a bit in each copy of a value in etcd's backend file.
fn flip(file: &Path, value: &[u8]) {
    let mut bytes = std::fs::read(file).expect("the file");
    let places = 0..bytes.len() - value.len();
    let places: Vec<_> = places
        .filter(|at| bytes[*at..].starts_with(value))
        .collect();
    assert!(!places.is_empty(), "the value is not in {file:?}");
    places.into_iter().for_each(|at| bytes[at] ^= 1);
    std::fs::write(file, bytes).expect("written");
}

#[test]
fn a_flipped_bit_in_a_member_of_etcd_is_found_when_the_last_one_has_migrated() {
    let ours = need!(SUITE, programs::quorate());
    let ctl = need!(SUITE, programs::peer("etcd-3.5.1", "etcdctl"));
    // A cluster of version 3.4 quarantines as well, once it has no member of etcd.
    for release in ["etcd-3.5.1", "etcd-3.4"] {
        let mut several = Several::new(&need!(SUITE, programs::etcd(release)), 3);
        several.found(&[]);
        several.insist(&ctl, 2, &["put", "k", "a value to flip"]);
        for member in [2, 0, 1] {
            stop(&mut several, member);
            if member == 2 {
                flip(
                    &several.members[2].data_dir().join("member/snap/db"),
                    b"a value to flip",
                );
            }
            several.members[member].program = ours.clone();
            // The member that differs has no check of its own left to make.
            several.start(member, if member == 2 { &BLIND } else { &[] });
            several.wait_log(member, "published local member to cluster through raft");
            several.insist(&ctl, member, &["put", "a", "b"]);
        }
        wait_named(&several, &ctl);
        several.insist(&ctl, 0, &["put", "a", "c"]);
    }
}

#[test]
fn the_leader_finds_other_keys_in_a_cluster_that_never_compacts() {
    let (mut several, ctl) = need!(SUITE, diverged());
    start_all(
        &mut several,
        &[NO_CHECK_AT_START, "--compact-hash-check-time=500ms"],
    );
    wait_named(&several, &ctl);
}

#[test]
fn a_repair_takes_no_copy_while_the_other_members_differ() {
    let (mut several, ctl) = need!(SUITE, diverged());
    start_all(&mut several, &BLIND);
    several.insist(&ctl, 0, &["put", "a", "b"]);
    stop(&mut several, 0);
    let store = several.members[0].data_dir().join("member/store");
    for entry in std::fs::read_dir(store).expect("a folder").flatten() {
        if entry.file_name().to_string_lossy().starts_with("seg-") {
            std::fs::remove_file(entry.path()).expect("removed");
        }
    }
    several.insist(&ctl, 1, &["put", "a", "c"]);
    several.start(0, &[]);
    assert_eq!(several.wait_end(0), 1);
    several.wait_log(0, "stop the member whose data is wrong");
    // The dispute outlasts the other member, and a restart.
    (1..3).for_each(|member| stop(&mut several, member));
    several.start(2, &[]);
    several.start(0, &[]);
    assert_eq!(several.wait_end(0), 1);
    stop(&mut several, 2);
    several.start(1, &BLIND);
    several.start(0, &[]);
    assert_eq!(several.insist(&ctl, 0, &["get", "k"]).out, "k\none\n");
    several.start(2, &[]);
    wait_named(&several, &ctl);
}

#[test]
fn a_leader_with_other_data_sends_no_snapshot() {
    let (mut several, ctl) = need!(SUITE, diverged());
    start_all(
        &mut several,
        &[&BLIND[..], &["--strict-reconfig-check=false"]].concat(),
    );
    lead(&several, &ctl, 2);
    let new = several.add();
    let url = several.members[new].peer_url();
    admin::persist(TIMEOUT, || {
        admin::member_add(several.members[2].socket(), &url, true)
    })
    .expect("added");
    let cluster = several.initial_cluster();
    several.start(new, &[&joining(&cluster)[..], &BLIND].concat());
    let read = several.insist(&ctl, new, &["get", "k", "--consistency=s"]);
    assert_eq!(read.out, "k\none\n");
    wait_named(&several, &ctl);
}

#[test]
fn members_that_start_together_compare_without_waiting_for_each_other() {
    let ours = need!(SUITE, programs::quorate());
    let ctl = need!(SUITE, programs::peer("etcd-3.5.1", "etcdctl"));
    let mut several = Several::new(&ours, 3);
    several.found(&[]);
    several.insist(&ctl, 0, &["put", "k", "v"]);
    (0..3).for_each(|member| _ = several.insist(&ctl, member, &["get", "k"]));
    (0..3).for_each(|member| stop(&mut several, member));
    start_all(&mut several, &Kind::ours(&ours).at_start);
    let logs = [0, 1, 2].map(|member| several.log(member)).concat();
    assert!(!logs.contains("no answer within 7s"), "{logs}");
    let passed = logs.lines().filter(|line| line.contains("checking passed"));
    let passed: Vec<_> = passed.collect();
    assert!(!passed.is_empty(), "{logs}");
    for line in passed {
        let has_compared =
            [1, 2].map(|count| line.contains(&format!("\"number-of-peers-checked\":{count}")));
        assert!(has_compared.contains(&true), "{line}");
    }
}

/// With one member down, neither of the others can know that it is right.
#[test]
fn members_that_disagree_at_a_start_serve_once_a_majority_has_decided() {
    let (mut several, ctl) = need!(SUITE, diverged());
    start_all(&mut several, &BLIND);
    (0..3).for_each(|member| stop(&mut several, member));
    for member in [1, 2] {
        several.start(member, &[]);
    }
    for member in [1, 2] {
        several.wait_log(member, "no majority shows which is right");
    }
    std::thread::sleep(Duration::from_secs(1));
    let ready = "ready to serve client requests";
    assert_eq!(
        [1, 2].map(|member| several.log(member).matches(ready).count()),
        [1, 1]
    );
    several.start(0, &[]);
    wait_named(&several, &ctl);
    assert_eq!(several.insist(&ctl, 1, &["get", "k"]).out, "k\none\n");
}

#[test]
fn a_leader_quarantines_no_follower_without_a_majority() {
    let (mut several, ctl) = need!(SUITE, diverged());
    start_all(&mut several, &BLIND);
    (0..3).for_each(|member| stop(&mut several, member));
    for member in [1, 2] {
        several.start(member, &[NO_CHECK_AT_START, "--corrupt-check-time=1s"]);
    }
    conformance::wait::until(TIMEOUT, "the leader has compared", || {
        (several.log(1) + &several.log(2)).contains("too few respond to show which are right")
    });
    assert_eq!(several.insist(&ctl, 1, &["alarm", "list"]).out, "");
    several.start(0, &[]);
    wait_named(&several, &ctl);
}
