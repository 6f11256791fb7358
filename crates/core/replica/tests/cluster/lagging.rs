//! Tests in which one member knows, has written or has applied less than another.

use proto::etcdserverpb as pb;
use proto::raftpb;
use proto::raftpb::ConfChangeType::ConfChangeRemoveNode as Remove;
use replica::{Effect, Input, Reply, Request};
use storage::fault::Diagnosis;

use crate::harness::*;

/// The leader of two members is removed, and the connection breaks before the other one learns that
/// the removal is committed. That one has the shorter log. So it could never be elected while it
/// counts the removed leader as a voter.
#[test]
fn a_removed_leader_stays_until_somebody_knows_that_it_was() {
    let (mut cluster, leader) = led(2);
    let other = 3 - leader;
    let removal = cluster.change_request(leader, Remove, leader, false);
    let removed = cluster.hand_in(leader, removal);
    cluster.step(leader);
    cluster.step(other);
    // The acknowledgement is in flight. Later messages do not reach the other member.
    cluster.deaf = Some(other);
    let late = cluster.proposal(leader, put("late", "", 0));
    cluster.hand_in(leader, late);
    cluster.settle();
    assert!(matches!(
        cluster.answer(leader, removed),
        Some(Ok(Reply::Applied(_)))
    ));
    cluster.tick(30);
    assert!(
        !cluster.nodes[&leader].is_removed,
        "the other one needs its vote"
    );
    cluster.deaf = None;
    cluster.tick(2);
    assert!(
        cluster.nodes[&leader].is_removed,
        "nothing keeps it any more"
    );
    cluster.nodes.remove(&leader);
    assert_eq!(cluster.elect(), other);
    cluster.put(other, "a", "alone", 0);
}

/// raft-rs panics if a leader that is no longer a member learns that its entry is durable.
#[test]
fn a_leader_steps_down_when_it_applies_its_own_removal_during_a_write() {
    let (mut cluster, leader) = led(3);
    cluster.halted = vec![(leader, Worker::Apply)];
    let removal = cluster.change_request(leader, Remove, leader, false);
    cluster.hand_in(leader, removal);
    cluster.settle();

    cluster.halted.push((leader, Worker::Log));
    cluster.begin_put(leader, "a", "1");
    cluster.settle();
    cluster.wake();
    assert_eq!(cluster.leader(), None);

    let next = cluster.elect();
    assert_ne!(next, leader);
    cluster.put(next, "b", "2", 0);
}

/// A put follows the removal of the member that received it. That member may answer its client
/// before the leader has applied the put.
#[test]
fn a_leader_that_is_left_alone_answers_reads_with_all_that_the_other_one_had_applied() {
    let (mut cluster, leader) = led(2);
    let other = 3 - leader;
    cluster.halted = vec![(leader, Worker::Apply)];
    let removal = cluster.change_request(leader, Remove, other, false);
    cluster.hand_in(leader, removal);
    cluster.step(leader);
    let last = cluster.proposal(other, put("last", "", 0));
    let last = cluster.hand_in(other, last);
    cluster.settle();
    assert!(matches!(
        cluster.answer(other, last),
        Some(Ok(Reply::Applied(_)))
    ));
    assert_eq!(cluster.waiting.len(), 2, "one for each entry");
    let reads_are_local =
        |cluster: &Cluster| cluster.nodes[&leader].replica.status().reads_are_local;
    cluster.release(1);
    assert_eq!(cluster.get(leader, "last"), None);
    assert!(
        !reads_are_local(&cluster),
        "the put was answered, and is not here yet"
    );
    cluster.release(1);
    assert!(cluster.get(leader, "last").is_some() && reads_are_local(&cluster));
}

/// The same with a learner. When this leader applies the learner's promotion, the new voter may
/// already have answered clients for some time.
#[test]
fn a_sole_voter_with_a_learner_asks_raft_before_it_answers_a_read() {
    use proto::raftpb::ConfChangeType::ConfChangeAddLearnerNode as Learner;
    let (mut cluster, leader) = led(1);
    let reads_are_local =
        |cluster: &Cluster| cluster.nodes[&leader].replica.status().reads_are_local;
    assert!(reads_are_local(&cluster));
    cluster.change(leader, Learner, 2, false).expect("added");
    assert!(!reads_are_local(&cluster));
    assert!(matches!(
        cluster.ask(leader, Request::ReadBarrier),
        Ok(Reply::ReadReady)
    ));
    cluster.change(leader, Remove, 2, false).expect("removed");
    assert!(reads_are_local(&cluster));
}

/// Without a leader raft would drop the request, and the member would repeat it only after half a
/// second.
#[test]
fn a_read_that_waited_for_a_leader_is_answered_as_soon_as_there_is_one() {
    let (mut cluster, leader) = led(3);
    let reader = leader % 3 + 1;
    cluster.deaf = Some(reader);
    cluster.tick(2 * ELECTION_TICKS);
    assert_eq!(cluster.nodes[&reader].replica.status().leader, 0);
    let read = cluster.hand_in(reader, Request::ReadBarrier);
    cluster.settle();
    cluster.deaf = None;
    cluster.tick(1);
    assert!(matches!(
        cluster.answer(reader, read),
        Some(Ok(Reply::ReadReady))
    ));
}

/// The member's disk hangs while the others write more than the member accepts without its disk.
#[test]
fn a_member_whose_disk_lagged_gets_again_what_it_had_no_room_for() {
    let (mut cluster, leader) = led(3);
    let slow = leader % 3 + 1;
    cluster.halted = vec![(slow, Worker::Log)];
    let value = "v".repeat(1 << 20);
    for _ in 0..70 {
        cluster.put(leader, "a", &value, 0);
    }
    let jobs = cluster
        .waiting
        .iter()
        .filter_map(|(_, effect)| match effect {
            Effect::Persist(job) => Some(job),
            _ => None,
        });
    let taken = jobs.flat_map(|job| &job.entries);
    let bytes: usize = taken.map(|entry| entry.data().len()).sum();
    assert_eq!(bytes >> 20, 64, "MiB that it takes without its disk");
    cluster.wake();
    cluster.tick(3);
    let applied = |id: u64| cluster.nodes[&id].view.applied();
    assert_eq!(applied(slow), applied(leader));
}

/// The followers answer heartbeats even when they can take no more entries. So the leader stays,
/// and accepts no more than it can hold in memory.
#[test]
fn a_leader_without_a_disk_that_follows_stays_and_holds_so_much() {
    let (mut cluster, leader) = led(3);
    let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    cluster.hang(&others);
    let value = "v".repeat(1 << 20);
    let mut refused = 0;
    for count in 0..300 {
        let put = cluster.begin_put(leader, "a", &value);
        // Six election timeouts in all, which is less than the timeout of a queued request.
        cluster.tick(u64::from(count % 5 == 0));
        cluster.settle();
        refused += usize::from(matches!(
            cluster.answer(leader, put),
            Some(Err(&proto::error::TOO_MANY_REQUESTS))
        ));
    }
    assert_eq!(refused, 300 - 256);
    assert_eq!(cluster.leader(), Some(leader));
    assert!(matches!(
        cluster.ask(leader, Request::ReadBarrier),
        Ok(Reply::ReadReady)
    ));
}

/// Limits a member's backlog to ten values, and returns such a value.
fn limit_backlog(cluster: &mut Cluster, id: u64) -> String {
    cluster
        .nodes
        .get_mut(&id)
        .unwrap()
        .replica
        .limit_backlog(100_000);
    "v".repeat(10_000)
}

fn unapplied(cluster: &Cluster, id: u64) -> u64 {
    let status = cluster.nodes[&id].replica.status();
    status.committed - status.applied
}

#[test]
fn a_follower_that_applies_slowly_bounds_its_backlog_and_catches_up() {
    let (mut cluster, leader) = led(3);
    let slow = leader % 3 + 1;
    let value = limit_backlog(&mut cluster, slow);
    cluster.halted = vec![(slow, Worker::Apply)];
    for _ in 0..30 {
        cluster.put(leader, "a", &value, 0);
    }
    assert_eq!(unapplied(&cluster, slow), 10);
    cluster.wake();
    cluster.tick(3);
    let applied = |id: u64| cluster.nodes[&id].view.applied();
    assert_eq!(applied(slow), applied(leader));
}

#[test]
fn a_leader_releases_own_and_forwarded_proposals_as_its_backlog_drains() {
    let (mut cluster, leader) = led(3);
    let value = limit_backlog(&mut cluster, leader);
    cluster.halted = vec![(leader, Worker::Apply)];
    let mut puts = Vec::new();
    for id in (1..=3).cycle().take(30) {
        puts.push((id, cluster.begin_put(id, "a", &value)));
        cluster.tick(1);
    }
    assert_eq!(unapplied(&cluster, leader), 10);
    cluster.release(1);
    assert_eq!(unapplied(&cluster, leader), 10);
    cluster.wake();
    cluster.tick(3);
    for (id, put) in puts {
        assert!(matches!(
            cluster.answer(id, put),
            Some(Ok(Reply::Applied(_)))
        ));
    }
}

#[test]
fn large_forwarded_proposals_are_dropped_before_small_ones() {
    let disks = [(); 2].map(|()| storage::disk::MemDisk::new());
    let mut cluster = Cluster::new(&disks, 1);
    let mut params = params(1, 2, 2);
    params.config.held_bytes_max = 75_000;
    cluster.nodes.remove(&1);
    cluster.nodes.insert(1, open_with(&disks[0], params));
    let first = cluster.elect();
    let target = replica::MemberId(1);
    cluster
        .ask(first, Request::MoveLeader { target })
        .expect("member 1 leads");
    let large = limit_backlog(&mut cluster, 1).repeat(10);
    cluster.halted = vec![(1, Worker::Apply)];
    let puts = [&large, &large, &large, &large, "small"].map(|value| {
        let put = cluster.begin_put(2, "a", value);
        cluster.tick(1);
        put
    });
    cluster.wake();
    let answered = puts.map(|put| cluster.answer(2, put).is_some());
    assert_eq!(answered, [true, true, true, false, true]);
}

/// Before the grant the lease does not exist. After it the lease has its whole time (etcd PR
/// 13932).
#[test]
fn a_lease_that_is_kept_alive_while_it_is_granted_is_granted_once_and_whole() {
    let (mut cluster, leader) = led(3);
    cluster.halted = vec![(leader, Worker::Apply)];
    let grant = pb::InternalRaftRequest {
        lease_grant: Some(pb::LeaseGrantRequest { id: 7, ttl: 3 }),
        ..Default::default()
    };
    let grant = cluster.proposal(leader, grant);
    let granted = cluster.hand_in(leader, grant);
    cluster.settle();
    let renewed = cluster.hand_in(leader, Request::LeaseRenew { id: 7 });
    cluster.tick(5);
    assert!(cluster.answer(leader, granted).is_none());
    cluster.wake();
    assert!(matches!(
        cluster.answer(leader, granted),
        Some(Ok(Reply::Applied(_)))
    ));
    // The renewal arrived when the grant was committed, so its answer may not be older than the
    // grant.
    assert!(matches!(
        cluster.answer(leader, renewed),
        Some(Ok(Reply::LeaseRenewed { ttl_s: Some(3) }))
    ));
    cluster.put(leader, "a", "1", 7);
    cluster.tick(28);
    assert!(cluster.get(leader, "a").is_some());
    cluster.tick(5);
    assert!(cluster.get(leader, "a").is_none());
}

/// A full backlog drops appends, and it stays full for as long as a checkpoint is stuck.
#[test]
fn a_follower_with_a_full_backlog_stops_if_its_leader_lacks_a_committed_entry() {
    let (mut cluster, leader) = three_with_a_write();
    cluster.tick(1);
    let follower = leader % 3 + 1;
    let node = cluster.nodes.get_mut(&follower).expect("a member");
    node.replica.limit_backlog(0);

    // The leader's disk was rolled back, and it has used the last index again in a new term.
    let (index, term) = node.view.applied();
    let append = raftpb::Message {
        r#type: Some(raftpb::MessageType::MsgApp as i32),
        from: Some(leader),
        to: Some(follower),
        term: Some(term + 1),
        index: Some(index - 1),
        log_term: Some(term),
        entries: vec![raftpb::Entry {
            index: Some(index),
            term: Some(term + 1),
            ..Default::default()
        }],
        ..Default::default()
    };
    let mut effects = Vec::new();
    let input = Input::Peer(Box::new(append));
    node.replica.step(cluster.now, [input], &mut effects);

    let Some(Effect::Stop(fault)) = effects.last() else {
        panic!("the follower keeps running: {effects:?}");
    };
    assert_eq!(fault.diagnosis(), Some(Diagnosis::Diverged));
}
