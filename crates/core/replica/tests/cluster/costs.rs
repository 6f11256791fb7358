//! Counts the messages and disk writes that requests cost, and checks what waits for a disk. Time
//! is not measured, so the results are exact.

use replica::{Reply, Request};

use crate::harness::*;

/// Cost of `count` puts through each of three members, all at once.
fn cost_of_puts(count: usize) -> Cost {
    let (mut cluster, _) = led(3);
    cluster.cost = Cost::default();
    let mut tickets = Vec::new();
    for (id, n) in (1..=3).flat_map(|id| (0..count).map(move |n| (id, n))) {
        let request = cluster.proposal(id, put(&format!("{id}/{n}"), "", 0));
        tickets.push((id, cluster.hand_in(id, request)));
    }
    cluster.settle();
    for (id, ticket) in tickets {
        assert!(cluster.answer(id, ticket).is_some(), "{ticket:?} at {id}");
    }
    cluster.cost
}

#[test]
fn a_hundred_puts_at_once_cost_the_messages_and_syncs_of_one() {
    let (one, hundred) = (cost_of_puts(1), cost_of_puts(100));
    assert_eq!(one, hundred);
    assert_eq!(one.messages["MsgProp"], 2, "one of each follower");
}

#[test]
fn a_commit_index_costs_no_job_of_the_log() {
    let cost = cost_of_puts(1);
    assert_eq!(cost.log_jobs, cost.syncs, "{cost:?}");
}

/// A follower's confirmations to the leader, and its requests, promise nothing that its disk must
/// hold.
#[test]
fn reads_do_not_wait_for_the_disks_of_followers() {
    let (mut cluster, leader) = led(3);
    let follower = leader % 3 + 1;
    let followers = (1..=3).filter(|id| *id != leader);
    cluster.halted = followers.map(|id| (id, Worker::Log)).collect();
    let written = cluster.proposal(leader, put("a", "", 0));
    cluster.hand_in(leader, written);
    cluster.settle();
    assert_eq!(cluster.waiting.len(), 2, "both write");
    for id in [leader, follower] {
        let answer = cluster.ask(id, Request::ReadBarrier);
        assert!(matches!(answer, Ok(Reply::ReadReady)), "{answer:?}");
    }
}

#[test]
fn a_put_goes_to_the_leader_while_the_disk_of_the_follower_that_takes_it_writes() {
    let (mut cluster, leader) = led(3);
    let follower = leader % 3 + 1;
    cluster.halted = vec![(follower, Worker::Log)];
    cluster.put(leader, "a", "", 0);
    assert!(!cluster.waiting.is_empty(), "it writes");
    let forwarded = cluster.proposal(follower, put("b", "", 0));
    cluster.hand_in(follower, forwarded);
    cluster.settle();
    assert!(cluster.get(leader, "b").is_some());
}
