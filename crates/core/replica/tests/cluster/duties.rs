//! Tests of what members do by themselves: they end leases, raise and end alarms, and give up the
//! leadership if their data is wrong.

use proto::error;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::alarm_request::AlarmAction;
use replica::duties::LeaseCheckpoints;
use replica::{Input, MemberId, Reply, Request};
use state::quota;
use storage::disk::MemDisk;

use crate::harness::*;

const QUOTA_BYTES: u64 = 128 << 10;

fn grant(id: i64, ttl: i64) -> pb::InternalRaftRequest {
    pb::InternalRaftRequest {
        lease_grant: Some(pb::LeaseGrantRequest { id, ttl }),
        ..Default::default()
    }
}

fn revoke(id: i64) -> pb::InternalRaftRequest {
    pb::InternalRaftRequest {
        lease_revoke: Some(pb::LeaseRevokeRequest { id }),
        ..Default::default()
    }
}

/// Three members that put remaining times into the log. The lease 7 of 20 s has the key `a`, and 5 s
/// left.
fn with_an_old_lease() -> (Cluster, u64) {
    let (mut cluster, leader) = led(3);
    for node in cluster.nodes.values_mut() {
        let write = Input::LeaseCheckpoints(LeaseCheckpoints::Write);
        node.inbox.push_back(write);
    }
    cluster.propose(leader, grant(7, 20));
    cluster.put(leader, "a", "1", 7);
    cluster.tick(150);
    (cluster, leader)
}

#[test]
fn a_renewal_does_not_wait_for_writes_that_are_being_applied() {
    let (mut cluster, leader) = led(3);
    cluster.propose(leader, grant(7, 60));
    cluster.halted = vec![(leader, Worker::Apply)];
    let written = cluster.begin_put(leader, "a", "1");
    cluster.settle();
    let renewed = cluster.hand_in(leader, Request::LeaseRenew { id: 7 });
    cluster.settle();
    assert!(matches!(
        cluster.answer(leader, renewed),
        Some(Ok(Reply::LeaseRenewed { ttl_s: Some(60) }))
    ));
    assert!(cluster.answer(leader, written).is_none());
}

/// The client that has revoked the lease knows that it is gone.
#[test]
fn a_lease_that_another_member_knows_as_revoked_is_not_renewed() {
    let (mut cluster, leader) = led(3);
    let follower = leader % 3 + 1;
    cluster.propose(leader, grant(7, 60));
    cluster.halted = vec![(leader, Worker::Apply)];
    let revoke = cluster.proposal(follower, revoke(7));
    let revoked = cluster.hand_in(follower, revoke);
    cluster.tick(2);
    assert!(cluster.answer(follower, revoked).is_some());
    let renewed = cluster.hand_in(leader, Request::LeaseRenew { id: 7 });
    cluster.settle();
    assert!(cluster.answer(leader, renewed).is_none(), "it is uncertain");
    cluster.wake();
    cluster.settle();
    assert!(matches!(
        cluster.answer(leader, renewed),
        Some(Ok(Reply::LeaseRenewed { ttl_s: None }))
    ));
}

/// A follower counts no time for leases, so it would report that the lease does not exist.
#[test]
fn a_leader_that_is_deposed_while_lease_calls_wait_does_not_deny_the_lease() {
    let (mut cluster, leader) = led(3);
    let next = leader % 3 + 1;
    cluster.halted = vec![(leader, Worker::Apply)];
    cluster.propose(next, grant(7, 60));
    let calls = [
        Request::LeaseRenew { id: 7 },
        Request::LeaseTimeToLive { id: 7 },
    ];
    let tickets = calls.map(|call| cluster.hand_in(leader, call));
    cluster.settle();

    let target = MemberId(next);
    cluster.hand_in(leader, Request::MoveLeader { target });
    cluster.settle();
    assert_eq!(cluster.leader(), Some(next));

    cluster.wake();
    for ticket in tickets {
        let answer = cluster.answer(leader, ticket).expect("an answer");
        assert_eq!(answer.err(), Some(&error::NOT_PRIMARY));
    }
}

#[test]
fn a_renewal_reports_an_expiry_only_after_the_revocation_is_applied() {
    let (mut cluster, leader) = led(3);
    cluster.propose(leader, grant(7, 2));
    cluster.hang(&[1, 2, 3]);
    cluster.tick(25);
    let renewed = cluster.hand_in(leader, Request::LeaseRenew { id: 7 });
    cluster.tick(5);
    assert!(cluster.answer(leader, renewed).is_none());

    cluster.wake();
    cluster.settle();
    assert!(matches!(
        cluster.answer(leader, renewed),
        Some(Ok(Reply::LeaseRenewed { ttl_s: None }))
    ));
}

#[test]
fn a_delayed_expiry_spares_a_new_lease_with_the_same_id() {
    // The old lease ends by its expiry, or by a revocation that is gathered behind a write.
    for (ticks, requests) in [
        (25, vec![grant(7, 60)]),
        (5, vec![put("a", "1", 0), revoke(7), grant(7, 60)]),
    ] {
        let (mut cluster, leader) = led(3);
        cluster.propose(leader, grant(7, 2));
        cluster.hang(&[1, 2, 3]);
        cluster.tick(ticks);
        for request in requests {
            let proposal = cluster.proposal(leader, request);
            cluster.hand_in(leader, proposal);
            cluster.settle();
        }
        cluster.tick(35);

        cluster.wake();
        cluster.tick(40);
        assert_eq!(granted_ttls(&cluster, leader), [60], "{ticks}");
    }
}

#[test]
fn a_new_leader_expires_no_lease_before_it_has_applied_the_earlier_entries() {
    let (mut cluster, leader) = led(3);
    let next = leader % 3 + 1;
    cluster.propose(leader, grant(7, 2));
    cluster.tick(1);
    cluster.halted = vec![(next, Worker::Apply)];
    cluster.propose(leader, revoke(7));
    cluster.propose(leader, grant(7, 60));
    let target = MemberId(next);
    cluster.hand_in(leader, Request::MoveLeader { target });
    cluster.tick(35);
    assert_eq!(cluster.leader(), Some(next));

    cluster.wake();
    cluster.tick(40);
    assert_eq!(granted_ttls(&cluster, next), [60]);
}

fn granted_ttls(cluster: &Cluster, member: u64) -> Vec<i64> {
    let leases = cluster.nodes[&member].view.leases().all();
    leases.map(|(_, lease)| lease.ttl_s).collect()
}

#[test]
fn a_new_leader_knows_how_much_time_a_lease_has_left() {
    let (mut cluster, leader) = with_an_old_lease();
    let target = MemberId(leader % 3 + 1);
    let moved = cluster.ask(leader, Request::MoveLeader { target });
    assert!(matches!(moved, Ok(Reply::LeaderMoved)), "{moved:?}");
    cluster.tick(49);
    assert!(cluster.get(target.0, "a").is_some(), "never early");
    // Two seconds between checkpoints, and an election timeout.
    cluster.tick(40);
    assert!(cluster.get(target.0, "a").is_none(), "not 20 s again");
}

#[test]
fn a_renewal_outlives_the_leader_that_has_answered_it() {
    let (mut cluster, leader) = with_an_old_lease();
    let renewed = cluster.ask(leader, Request::LeaseRenew { id: 7 });
    assert!(matches!(
        renewed,
        Ok(Reply::LeaseRenewed { ttl_s: Some(20) })
    ));
    let target = MemberId(leader % 3 + 1);
    let moved = cluster.ask(leader, Request::MoveLeader { target });
    assert!(matches!(moved, Ok(Reply::LeaderMoved)), "{moved:?}");
    cluster.tick(199);
    assert!(cluster.get(target.0, "a").is_some(), "never early");
}

/// One member whose quota is full of old versions. Returns whether its alarm ended by itself after a
/// compaction.
fn alarm_ends(heals: bool) -> bool {
    let mut params = params(1, 1, 1);
    params.state.quota_bytes = Some(QUOTA_BYTES);
    params.config.duties.quota_heals_at_bytes = heals.then(|| quota::healed_bytes(QUOTA_BYTES));
    let disk = MemDisk::new();
    let mut cluster = Cluster::new(std::slice::from_ref(&disk), 1);
    cluster.nodes.clear();
    cluster.nodes.insert(1, open_with(&MemDisk::new(), params));
    cluster.settle();
    let write = |cluster: &mut Cluster| {
        let request = cluster.proposal(1, put("a", &"x".repeat(2_000), 0));
        match cluster.ask(1, request) {
            Ok(Reply::Applied(applied)) => applied.outcome.err().map(|no| no.0.text),
            other => panic!("{other:?}"),
        }
    };
    let refusal = (0..1_000).find_map(|_| write(&mut cluster));
    assert_eq!(refusal, Some(error::NO_SPACE.text));
    cluster.tick(2);
    let is_on = |cluster: &Cluster| {
        let view = &cluster.nodes[&1].view;
        view.alarms().is_on(pb::AlarmType::Nospace)
    };
    assert!(is_on(&cluster));
    let revision = cluster.nodes[&1].view.revision();
    let compaction = pb::InternalRaftRequest {
        compaction: Some(pb::CompactionRequest {
            revision,
            physical: false,
        }),
        ..Default::default()
    };
    cluster.propose(1, compaction);
    cluster.tick(100);
    assert_eq!(write(&mut cluster).is_none(), !is_on(&cluster));
    !is_on(&cluster)
}

#[test]
fn the_alarm_for_lack_of_space_ends_when_there_is_space() {
    assert!(alarm_ends(true));
    assert!(!alarm_ends(false), "an operator wants to end it");
}

#[test]
fn space_that_comes_back_between_a_rejection_and_its_alarm_ends_the_alarm() {
    for is_rejected_before in [true, false] {
        let mut params = params(1, 1, 1);
        params.state.quota_bytes = Some(QUOTA_BYTES);
        params.config.duties.quota_heals_at_bytes = Some(quota::healed_bytes(QUOTA_BYTES));
        let mut cluster = Cluster::new(&[MemDisk::new()], 1);
        cluster.nodes.insert(1, open_with(&MemDisk::new(), params));
        cluster.settle();
        while cluster.nodes[&1].view.file_bytes() < QUOTA_BYTES * 3 / 4 {
            cluster.put(1, "a", &"x".repeat(2_000), 0);
        }
        let full = cluster.nodes[&1].view.clone();
        if is_rejected_before {
            full.note_lack_of_room();
        }
        let mut request = pb::InternalRaftRequest::default();
        request.compaction.get_or_insert_default().revision = full.revision();
        cluster.propose(1, request);
        let node = cluster.nodes.get_mut(&1).expect("the member");
        node.must_own(replica::housekeeping::Input::Defragment(1));
        cluster.tick(2);
        assert!(cluster.nodes[&1].view.file_bytes() < full.file_bytes() * 9 / 10);
        let alarm = pb::AlarmRequest {
            action: AlarmAction::Activate as i32,
            member_id: 1,
            alarm: pb::AlarmType::Nospace as i32,
        };
        let request = pb::InternalRaftRequest {
            alarm: Some(alarm),
            ..Default::default()
        };
        cluster.propose(1, request);
        cluster.tick(10);
        let alarms = cluster.nodes[&1].view.alarms();
        assert_eq!(alarms.is_on(pb::AlarmType::Nospace), !is_rejected_before);
    }
}

#[test]
fn a_leader_with_wrong_data_hands_over_and_stays_a_voter() {
    let (mut cluster, leader) = led(3);
    let quarantine = pb::AlarmRequest {
        action: AlarmAction::Activate as i32,
        member_id: leader,
        alarm: pb::AlarmType::None as i32,
    };
    let quarantine = pb::InternalRaftRequest {
        alarm: Some(quarantine),
        ..Default::default()
    };
    cluster.propose(leader, quarantine);
    cluster.tick(30);
    assert!(cluster.nodes[&leader].replica.status().is_quarantined);
    let next = cluster.leader().expect("a leader");
    assert_ne!(next, leader);
    assert!(!cluster.nodes[&next].replica.status().is_quarantined);
    // The third member is gone. The one with wrong data helps to commit.
    let third = 6 - leader - next;
    cluster.nodes.remove(&third);
    cluster.put(next, "a", "1", 0);
    assert_eq!(cluster.get(next, "a").as_deref(), Some("1"));
}
