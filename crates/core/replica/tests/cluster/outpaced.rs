//! A follower receives a snapshot while clients write far more than the leader's log in memory holds.

use proto::raftpb::ConfChangeType::{ConfChangeAddLearnerNode, ConfChangeRemoveNode};
use replica::snapshots::Outgoing;
use replica::{DiskState, Disks, Input, MemberId, Request};
use storage::disk::{Disk as _, MemDisk};
use storage::wal::Options;

use crate::harness::*;

const LEADER: u64 = 1;
const FOLLOWER: u64 = 3;
/// The WAL's limit, in writes of [`write`]. The log in memory holds four.
const WRITES_MAX: u64 = 300;
/// The segments of a WAL that keeps nothing for a follower, with those since the last checkpoint.
const USUAL_SEGMENTS: usize = 8;

fn move_leader(cluster: &mut Cluster, target: u64) {
    let leader = cluster.elect();
    let target = MemberId(target);
    let moved = cluster.ask(leader, Request::MoveLeader { target });
    moved.expect("the target leads");
}

/// A cluster, and the snapshot that is on its way to the follower.
fn during_a_snapshot() -> (Cluster, Outgoing) {
    let mut cluster = Cluster::new(&[], 1);
    for id in 1..=3 {
        let mut params = params(id, 3, 1);
        params.config.log_limits.recovering = WRITES_MAX * 1100;
        params.wal = Options::with_segment_bytes(4 << 10, 4 << 10);
        cluster.nodes.insert(id, open_with(&MemDisk::new(), params));
    }
    move_leader(&mut cluster, LEADER);

    cluster.held = Some(Vec::new());
    cluster.deaf = Some(FOLLOWER);
    write(&mut cluster, 30);
    cluster.deaf = None;
    cluster.tick(2);
    let (_, snapshot) = cluster.held.take().expect("held").remove(0);
    assert_eq!(cluster.snapshots_sent, 1);
    (cluster, snapshot)
}

/// Writes one value of 1 KB for each tick.
fn write(cluster: &mut Cluster, count: u64) {
    for _ in 0..count {
        let value = format!("{:01000}", cluster.tickets);
        cluster.put(LEADER, "key", &value, 0);
        cluster.tick(1);
    }
}

/// The names of the leader's WAL segments.
fn segments(cluster: &Cluster) -> Vec<std::path::PathBuf> {
    let dir = params(LEADER, 3, 1).layout.wal_dir();
    let mut names = cluster.nodes[&LEADER].disk.list(&dir).expect("a listing");
    names.retain(|name| name.ends_with(".wal"));
    names.sort();
    names.iter().map(|name| dir.join(name)).collect()
}

#[track_caller]
fn assert_holds(cluster: &Cluster, holds: bool) {
    let count = segments(cluster).len();
    assert_eq!(count > USUAL_SEGMENTS, holds, "{count} segments");
}

/// Lets the follower catch up during writes. Returns the number of snapshots that it has needed.
fn catch_up(cluster: &mut Cluster) -> u32 {
    write(cluster, 30);
    let [leader, follower] = [LEADER, FOLLOWER].map(|id| &cluster.nodes[&id].view);
    assert_eq!(follower.applied(), leader.applied());
    assert_eq!(follower.members().removed, leader.members().removed);
    let [expected, hash] = [leader, follower].map(|view| view.hash_kv(0).expect("a hash").hash);
    assert_eq!(hash, expected);
    assert_holds(cluster, false);
    cluster.snapshots_sent
}

#[test]
fn the_entries_after_a_snapshot_come_from_the_wal() {
    let (mut cluster, mut snapshot) = during_a_snapshot();
    write(&mut cluster, 100);
    for kind in [ConfChangeAddLearnerNode, ConfChangeRemoveNode] {
        cluster.change(LEADER, kind, 4, false).expect("a change");
    }
    write(&mut cluster, 100);
    assert_holds(&cluster, true);

    // The follower does not respond while it installs the snapshot.
    cluster.deliver_snapshot(LEADER, FOLLOWER, &mut snapshot);
    cluster.deaf = Some(FOLLOWER);
    write(&mut cluster, 5 * ELECTION_TICKS);
    cluster.deaf = None;
    assert_eq!(catch_up(&mut cluster), 1);
}

#[test]
fn a_slow_read_delays_no_write_and_is_not_repeated() {
    let (mut cluster, mut snapshot) = during_a_snapshot();
    write(&mut cluster, 100);
    cluster.halted = vec![(LEADER, Worker::WalReader)];
    cluster.deliver_snapshot(LEADER, FOLLOWER, &mut snapshot);
    write(&mut cluster, 100);
    assert_eq!(cluster.waiting.len(), 1);

    // One read returns one slice: the entries that reach 4 KiB.
    let before = cluster.nodes[&FOLLOWER].view.applied().0;
    cluster.release(1);
    let sent = cluster.nodes[&FOLLOWER].view.applied().0 - before;
    assert!((1..=5).contains(&sent), "{sent}");

    cluster.wake();
    assert_eq!(catch_up(&mut cluster), 1);
}

#[test]
fn beyond_the_limit_the_follower_gets_another_snapshot() {
    let (mut cluster, mut snapshot) = during_a_snapshot();
    for _ in 0..2 * WRITES_MAX {
        write(&mut cluster, 1);
        // A segment has room for three writes.
        assert!(segments(&cluster).len() <= WRITES_MAX as usize / 3 + USUAL_SEGMENTS);
    }
    assert_holds(&cluster, false);
    cluster.deliver_snapshot(LEADER, FOLLOWER, &mut snapshot);
    assert_eq!(catch_up(&mut cluster), 2);
}

#[test]
fn a_corrupt_wal_costs_only_another_snapshot() {
    let (mut cluster, mut snapshot) = during_a_snapshot();
    write(&mut cluster, 100);
    let disk = &cluster.nodes[&LEADER].disk;
    let file = disk.open(&segments(&cluster)[15], storage::disk::Open::Write);
    let written = file.expect("a segment").write_at(1000, b"corrupt");
    written.expect("a write");

    cluster.deliver_snapshot(LEADER, FOLLOWER, &mut snapshot);
    assert_eq!(catch_up(&mut cluster), 2);
}

#[test]
fn a_full_data_disk_releases_the_entries_without_a_checkpoint() {
    let (mut cluster, mut snapshot) = during_a_snapshot();
    write(&mut cluster, 100);
    assert_holds(&cluster, true);

    let (wal, data) = (DiskState::Working, DiskState::Full);
    let leader = cluster.nodes.get_mut(&LEADER).expect("a member");
    leader.inbox.push_back(Input::Disks(Disks { wal, data }));
    cluster.settle();
    assert_holds(&cluster, false);

    cluster.deliver_snapshot(LEADER, FOLLOWER, &mut snapshot);
    assert_eq!(catch_up(&mut cluster), 2);
}

#[test]
fn an_idle_leader_releases_the_entries_of_a_dead_follower() {
    let (mut cluster, mut snapshot) = during_a_snapshot();
    write(&mut cluster, 100);
    cluster.nodes.remove(&FOLLOWER);
    cluster.deliver_snapshot(LEADER, FOLLOWER, &mut snapshot);

    cluster.tick(29 * ELECTION_TICKS);
    assert_holds(&cluster, true);
    cluster.tick(3 * ELECTION_TICKS);
    assert_holds(&cluster, false);
}

#[test]
fn a_former_leader_releases_the_entries() {
    let (mut cluster, _) = during_a_snapshot();
    write(&mut cluster, 100);
    assert_holds(&cluster, true);
    move_leader(&mut cluster, 2);
    cluster.tick(1);
    assert_holds(&cluster, false);
}

#[test]
fn the_failure_of_a_superseded_snapshot_starts_no_third_one() {
    let (mut cluster, _) = during_a_snapshot();
    // In a new term, the leader knows nothing of the snapshot that is still on its way.
    cluster.deaf = Some(FOLLOWER);
    move_leader(&mut cluster, 2);
    move_leader(&mut cluster, LEADER);
    cluster.held = Some(Vec::new());
    cluster.deaf = None;
    cluster.tick(2);
    assert_eq!(cluster.snapshots_sent, 2);

    // The receiver drops the first one when the second begins.
    let leader = cluster.nodes.get_mut(&LEADER).expect("a member");
    leader.inbox.push_back(Input::SnapshotSent {
        to: MemberId(FOLLOWER),
        is_sent: false,
    });
    cluster.tick(5);
    assert_eq!(cluster.snapshots_sent, 2);

    let (_, mut second) = cluster.held.take().expect("held").remove(0);
    cluster.deliver_snapshot(LEADER, FOLLOWER, &mut second);
    assert_eq!(catch_up(&mut cluster), 2);
}
