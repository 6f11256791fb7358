//! Tests of leases while processes are paused. All members pause together, so the leader stays.

use proto::etcdserverpb as pb;
use replica::duties::LeaseCheckpoints;
use replica::{Input, Reply, Request};

use crate::harness::*;

const SECOND: u64 = 1_000_000;
const LEASE: i64 = 7;

/// A cluster and its leader. The key `lock` has a lease with this TTL.
fn with_lock(size: usize, ttl_s: u64) -> (Cluster, u64) {
    let (mut cluster, leader) = led(size);
    for node in cluster.nodes.values_mut() {
        let write = Input::LeaseCheckpoints(LeaseCheckpoints::Write);
        node.inbox.push_back(write);
    }

    let grant = pb::InternalRaftRequest {
        lease_grant: Some(pb::LeaseGrantRequest {
            id: LEASE,
            ttl: ttl_s as i64,
        }),
        ..Default::default()
    };
    cluster.propose(leader, grant);
    cluster.put(leader, "lock", "owner", LEASE);
    (cluster, leader)
}

/// Pauses the members. They then get a tick before any request that has waited.
fn pause(cluster: &mut Cluster, pause_us: u64) {
    cluster.now.monotonic_us += pause_us - TICK_US;
    cluster.tick(1);
}

fn is_renewed(cluster: &mut Cluster, leader: u64) -> bool {
    let reply = cluster.ask(leader, Request::LeaseRenew { id: LEASE });
    matches!(reply, Ok(Reply::LeaseRenewed { ttl_s: Some(_) }))
}

/// The length of each pause, and the number of ticks between two pauses.
const STARVATION: [(u64, u64); 6] = [
    (1_100_000, 0),
    (1_200_000, 1),
    (1_200_000, 10),
    (3_000_000, 2),
    (7_000_000, 0),
    (60_000_000, 1),
];

#[test]
fn a_starved_leader_extends_a_lease_by_two_pauses_at_most() {
    for (size, ttl_s) in [(1, 5), (3, 5), (3, 20)] {
        for (pause_us, ticks) in STARVATION {
            let (mut cluster, leader) = with_lock(size, ttl_s);
            let bound_us = cluster.now.monotonic_us + ttl_s * SECOND + 2 * pause_us;

            for step in (0..=ticks).cycle() {
                if step == 0 {
                    pause(&mut cluster, pause_us);
                    cluster.put(leader, "a", "1", 0);
                } else {
                    cluster.tick(1);
                }

                let now_us = cluster.now.monotonic_us;
                if cluster.get(leader, "lock").is_none() {
                    assert!(now_us >= bound_us, "early with pauses of {pause_us} us");
                    break;
                }
                assert!(now_us < bound_us, "late with pauses of {pause_us} us");
            }
        }
    }
}

#[test]
fn a_starved_leader_keeps_the_lease_of_a_live_owner() {
    for (size, ttl_s) in [(1, 2), (3, 2), (3, 5), (3, 20)] {
        for (pause_us, ticks) in STARVATION {
            let (mut cluster, leader) = with_lock(size, ttl_s);
            let mut renewed_us = cluster.now.monotonic_us;

            for _ in 0..40 {
                pause(&mut cluster, pause_us);
                if cluster.now.monotonic_us >= renewed_us + ttl_s * SECOND / 3 {
                    assert!(is_renewed(&mut cluster, leader), "{ttl_s} s, {pause_us} us");
                    renewed_us = cluster.now.monotonic_us;
                }
                cluster.tick(ticks);
            }
            assert!(cluster.get(leader, "lock").is_some());
        }
    }
}

#[test]
fn one_or_two_pauses_of_any_length_leave_a_lease_its_remaining_time() {
    let short = 1_200_000;
    let long = 3_600 * SECOND;
    for pauses in [&[long][..], &[short, long], &[long, short], &[long, long]] {
        let (mut cluster, leader) = with_lock(3, 5);
        cluster.tick(40);
        for pause_us in pauses {
            pause(&mut cluster, *pause_us);
        }

        cluster.tick(9);
        assert!(cluster.get(leader, "lock").is_some(), "{pauses:?}");
        cluster.tick(1);
        assert!(cluster.get(leader, "lock").is_none(), "{pauses:?}");
    }
}

#[test]
fn short_pauses_do_not_use_up_the_extension_for_a_long_one() {
    let (mut cluster, leader) = with_lock(3, 5);
    for pause_us in [1_200_000, 1_200_000, 1_200_000, 1_200_000, 60 * SECOND] {
        pause(&mut cluster, pause_us);
    }
    assert!(is_renewed(&mut cluster, leader));
}

#[test]
fn pauses_before_a_renewal_do_not_extend_the_lease() {
    let (mut cluster, leader) = with_lock(3, 5);
    pause(&mut cluster, 60 * SECOND);
    assert!(is_renewed(&mut cluster, leader));

    cluster.tick(50);
    assert!(cluster.get(leader, "lock").is_none());
}
