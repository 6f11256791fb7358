//! Each reaction to a failed disk, and the nearest case in which there must be none.

use replica::DiskHealth::{self, Healthy, ReadOnly, Stalled};

use super::*;

fn health(cluster: &Cluster, member: u64) -> DiskHealth {
    cluster.nodes[&member].replica.status().disk
}

fn with_a_follower() -> (Cluster, u64, u64) {
    let (mut cluster, leader) = three_with_a_write();
    cluster.tick(3 * ELECTION_TICKS);
    (cluster, leader, leader % 3 + 1)
}

#[test]
fn a_member_withdraws_after_five_seconds_and_returns_once_it_has_caught_up() {
    let (mut cluster, leader, follower) = with_a_follower();
    cluster.hang(&[follower]);
    cluster.put(leader, "a", "2", 0);
    cluster.tick(49);
    assert_eq!(health(&cluster, follower), Healthy);
    cluster.tick(1);
    assert_eq!(health(&cluster, follower), Stalled);

    cluster.halted = vec![(follower, Worker::Apply)];
    cluster.release(cluster.waiting.len());
    cluster.tick(30);
    assert_eq!(health(&cluster, follower), Stalled);
    cluster.wake();
    cluster.tick(1);
    assert_eq!(health(&cluster, follower), Healthy);
}

#[test]
fn a_member_without_room_for_its_snapshot_withdraws_until_it_has_caught_up() {
    let (mut cluster, leader, follower) = with_a_follower();
    cluster.deaf = Some(follower);
    for _ in 0..100 {
        cluster.put(leader, "a", &"v".repeat(300), 0);
        cluster.tick(1);
    }
    cluster.held = Some(Vec::new());
    cluster.deaf = None;
    cluster.tick(3 * ELECTION_TICKS);
    assert_eq!(health(&cluster, follower), Healthy, "a download takes time");

    let (_, mut snapshot) = cluster.held.take().expect("held").remove(0);
    let index = cluster.nodes[&leader].replica.status().applied;
    let node = cluster.nodes.get_mut(&follower).expect("a member");
    node.inbox.push_back(Input::NoRoomForSnapshot(index));
    for ticks in [ELECTION_TICKS / 2, 10 * ELECTION_TICKS] {
        cluster.tick(ticks);
        assert_eq!(health(&cluster, follower), Stalled);
    }

    cluster.deliver_snapshot(leader, follower, &mut snapshot);
    cluster.tick(ELECTION_TICKS);
    assert_eq!(health(&cluster, follower), Healthy);
}

/// Raft gets no ticks during an installation. The member's last entry has also been uncommitted for
/// as long as the member was cut off, which must not make the other disks seem slow.
#[test]
fn a_member_withdraws_if_its_disk_stalls_during_the_installation_of_a_snapshot() {
    let (mut cluster, leader, follower) = with_a_follower();
    cluster.begin_put(leader, "a", "2");
    cluster.step(leader);
    cluster.deaf = Some(follower);
    for _ in 0..100 {
        cluster.put(leader, "a", &"v".repeat(300), 0);
        cluster.tick(1);
    }

    cluster.held = Some(Vec::new());
    cluster.deaf = None;
    cluster.tick(5);
    let (_, mut snapshot) = cluster.held.take().expect("held").remove(0);
    cluster.hang(&[follower]);
    cluster.deliver_snapshot(leader, follower, &mut snapshot);
    cluster.settle();
    cluster.tick(50);
    assert_eq!(health(&cluster, follower), Stalled);

    cluster.wake();
    cluster.tick(ELECTION_TICKS);
    assert_eq!(health(&cluster, follower), Healthy);
}

#[test]
fn syncs_of_three_seconds_fail_no_write_even_after_a_stall() {
    let (mut cluster, leader, follower) = with_a_follower();
    cluster.hang(&[follower]);
    cluster.put(leader, "a", "2", 0);
    cluster.tick(100);
    for _ in 0..12 {
        cluster.wake();
        cluster.tick(1);
        cluster.hang(&[follower]);
        let put = cluster.begin_put(follower, "a", "3");
        cluster.tick(30);
        assert!(!matches!(health(&cluster, follower), ReadOnly | Stalled));
        cluster.wake();
        assert!(matches!(cluster.answer(follower, put), Some(Ok(_))));
    }
}

#[test]
fn a_shared_stall_withdraws_no_member_even_if_one_disk_recovers_late() {
    let (mut cluster, leader, follower) = with_a_follower();
    cluster.hang(&[1, 2, 3]);
    cluster.begin_put(leader, "a", "2");
    cluster.tick(100);
    assert_eq!([1, 2, 3].map(|id| health(&cluster, id)), [Healthy; 3]);

    cluster.hang(&[follower]);
    for (id, effect) in std::mem::take(&mut cluster.waiting) {
        cluster.perform(id, effect);
    }
    cluster.tick(20);
    assert_eq!(cluster.get(leader, "a").as_deref(), Some("2"));
    assert_eq!(health(&cluster, follower), Healthy);
}

#[test]
fn an_idle_member_with_a_stalled_disk_rejects_only_writes() {
    let (mut cluster, _, follower) = with_a_follower();
    cluster.hang(&[follower]);
    cluster.tick(50);
    assert_eq!(health(&cluster, follower), ReadOnly);
    assert!(cluster.ask(follower, Request::ReadBarrier).is_ok());
}

#[test]
fn a_leader_hands_over_only_to_a_quorum_with_working_disks() {
    for worker in [Worker::Log, Worker::Store] {
        let (mut cluster, leader, follower) = with_a_follower();
        cluster.halted = vec![(leader, worker), (follower, worker)];
        cluster.tick(100);
        assert_eq!(cluster.leader(), Some(leader));
        assert_eq!(health(&cluster, follower), Healthy);

        cluster.halted.pop();
        cluster.tick(60);
        assert!(cluster.leader().is_some_and(|next| next != leader));
    }
}

#[test]
fn a_stalled_data_disk_costs_bounded_memory_and_raises_no_alarm() {
    let disks = [MemDisk::new(), MemDisk::new(), MemDisk::new()];
    let mut cluster = Cluster::new(&disks, 1);
    cluster.nodes.remove(&3);
    let leader = cluster.elect();
    let mut small = params(3, 3, 2);
    small.state.quota_bytes = Some(20_000);
    small.config.backlog_bytes_max = 100_000;
    cluster.nodes.insert(3, open_with(&disks[2], small));
    cluster.tick(20);

    cluster.halted = vec![(3, Worker::Store)];
    cluster.held = Some(Vec::new());
    cluster.put(leader, "a", "1", 0);
    cluster.tick(60);
    for expected in [Healthy, ReadOnly, Stalled, Stalled] {
        for _ in 0..40 {
            cluster.put(leader, "a", &"v".repeat(1000), 0);
            cluster.tick(1);
        }
        assert_eq!(health(&cluster, 3), expected);
        assert!(cluster.nodes[&3].view.file_bytes() < 120_000);
    }
    assert!(
        !cluster.nodes[&leader]
            .view
            .alarms()
            .is_on(pb::AlarmType::Nospace)
    );
}

#[test]
fn a_follower_receives_hundreds_of_small_writes_during_one_sync() {
    let (mut cluster, leader, follower) = with_a_follower();
    cluster.hang(&[follower]);
    for _ in 0..300 {
        cluster.put(leader, "a", "2", 0);
    }
    let committed = |id: u64| cluster.nodes[&id].replica.status().committed;
    assert_eq!(committed(follower), committed(leader));
}

#[test]
fn a_wal_is_reported_once_it_completes_every_write_too_late() {
    for (sync_ticks, is_too_slow) in [(20, false), (45, true)] {
        let (mut cluster, _, follower) = with_a_follower();
        cluster.hang(&[follower]);
        for _ in 0..4 {
            let syncing = cluster.waiting.len();
            for _ in 0..sync_ticks {
                cluster.begin_put(follower, "a", "2");
                cluster.tick(1);
            }
            cluster.release(syncing.max(1));
        }
        cluster.tick(2);
        assert_eq!(cluster.nodes[&follower].disks.is_wal_too_slow, is_too_slow);
        assert!(!matches!(health(&cluster, follower), ReadOnly | Stalled));

        cluster.wake();
        cluster.tick(1);
        assert!(!cluster.nodes[&follower].disks.is_wal_too_slow);
    }
}
