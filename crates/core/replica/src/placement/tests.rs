//! Runs the policies of a whole cluster over changing link matrices.

use std::collections::BTreeSet;

use proto::raftpb::{Message, MessageType};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::*;

#[derive(Default)]
struct Model {
    priorities: Vec<i64>,
    policies: Vec<Policy>,
    /// Directions in which packets are lost.
    cuts: BTreeSet<(usize, usize)>,
    unhealthy: BTreeSet<usize>,
    is_pinned: bool,
    do_transfers_fail: bool,
    leader: usize,
    now: u64,
}

impl Model {
    fn new(priorities: &[i64]) -> Model {
        Model {
            priorities: priorities.to_vec(),
            policies: priorities.iter().map(|_| Policy::default()).collect(),
            ..Model::default()
        }
    }

    fn reached(&self, from: usize) -> impl Iterator<Item = usize> {
        let is_cut = move |to| self.cuts.contains(&(from, to)) || self.cuts.contains(&(to, from));
        (0..self.priorities.len()).filter(move |to| *to == from || !is_cut(*to))
    }

    fn rank(&self, member: usize) -> Rank {
        Rank {
            reach: self.reached(member).count(),
            priority: self.priorities[member],
        }
    }

    fn candidates(&self) -> impl Iterator<Item = usize> {
        self.reached(self.leader)
            .filter(|it| *it != self.leader && !self.unhealthy.contains(it))
    }

    /// Returns the number of attempted transfers.
    fn run(&mut self, cuts: &[(usize, usize)], time: u64) -> usize {
        self.cuts = cuts.iter().copied().collect();
        (0..time).filter_map(|_| self.step()).count()
    }

    fn step(&mut self) -> Option<Transfer> {
        self.now += 1;
        let observation = Observation {
            leader: self.rank(self.leader),
            candidates: self
                .candidates()
                .map(|it| (it as u64, self.rank(it)))
                .collect(),
            is_pinned: self.is_pinned,
        };
        let policy = &mut self.policies[self.leader];
        let transfer = policy.observe(self.now, &observation)?;
        assert!(observation.candidates.contains_key(&transfer.target));
        match self.do_transfers_fail {
            true => policy.transfer_failed(self.now),
            false => self.leader = transfer.target as usize,
        }
        Some(transfer)
    }
}

#[test]
fn the_leader_converges_after_any_change_and_ignores_short_faults() {
    let mut total = 0;
    for seed in 0..100 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut below = |bound: usize| rng.next_u32() as usize % bound;
        let (size, levels) = (2 + below(6), 1 + below(3));
        let priorities: Vec<_> = (0..size).map(|_| below(levels) as i64 - 1).collect();
        let mut model = Model::new(&priorities);
        for _ in 0..8 {
            model.unhealthy = (0..below(2)).map(|_| below(size)).collect();
            let mut matrix = || Vec::from_iter((0..below(6)).map(|_| (below(size), below(size))));
            for time in 1..6 {
                model.run(&matrix(), time);
            }
            let (cuts, time) = (matrix(), size as u64);
            let mut transfers = model.run(&cuts, 5 * time);
            let reach = model.rank(model.leader).reach;
            assert!(
                model.candidates().all(|it| model.rank(it).reach <= reach),
                "seed {seed}"
            );

            model.now += BACKOFF_MAX;
            transfers += model.run(&cuts, 5 * time);
            let key = |member| (model.reached(member).count(), priorities[member]);
            assert!(
                model.candidates().all(|it| key(it) <= key(model.leader)),
                "seed {seed}"
            );
            assert!(transfers < size, "seed {seed}");
            total += transfers;
            for _ in 0..5 {
                assert_eq!(
                    model.run(&matrix(), 2) + model.run(&cuts, 1),
                    0,
                    "seed {seed}"
                );
            }
        }
    }
    assert!(total > 200, "{total}");
}

#[test]
fn each_topology_causes_at_most_one_transfer() {
    let check = |priorities: &[i64], cuts: &[(usize, usize)], leader: usize| {
        let mut model = Model::new(priorities);
        let transfers = model.run(cuts, 100);
        assert_eq!(
            (model.leader, transfers),
            (leader, leader.min(1)),
            "{priorities:?} {cuts:?}"
        );
    };
    check(&[0; 3], &[], 0);
    check(&[0; 3], &[(0, 1)], 2);
    check(&[0; 3], &[(0, 1), (2, 1)], 0);
    check(&[0; 4], &[(0, 1), (2, 3)], 0);
    check(&[0; 5], &[(1, 2), (3, 4)], 0);
    check(&[0; 5], &[(0, 1), (2, 3)], 4);
    check(&[0, 1, 2], &[], 2);
    check(&[0, 1, 2], &[(1, 2)], 0);
    check(&[9, 9, -1], &[(0, 1)], 2);
}

#[test]
fn a_slowly_flapping_link_moves_the_leader_once_or_ever_more_rarely() {
    let hour = |model: &mut Model| -> usize {
        (0..180)
            .map(|_| model.run(&[(0, 1)], 10) + model.run(&[], 10))
            .sum()
    };
    assert_eq!(hour(&mut Model::new(&[0; 3])), 1);
    let mut model = Model::new(&[1, 0, 0]);
    assert!(hour(&mut model) <= 24);
    assert!(hour(&mut model) <= 12);
    model.run(&[], 3 * BACKOFF_MAX + 10);
    for _ in 0..2 {
        assert_eq!(model.run(&[(0, 1)], 10) + model.run(&[], 10), 2);
    }
}

#[test]
fn a_pinned_leader_moves_only_for_reachability() {
    let mut model = Model::new(&[0, 1, 1]);
    model.is_pinned = true;
    assert_eq!(model.run(&[], 100), 0);
    assert_eq!(model.run(&[(0, 1)], 3), 1);
}

#[test]
fn failed_transfers_back_off() {
    let mut model = Model::new(&[0; 3]);
    model.do_transfers_fail = true;
    assert_eq!(model.run(&[(0, 1)], 600), 6);
}

#[test]
fn followers_are_reported_only_when_their_state_changes() {
    use Contact::*;
    use MessageType::{MsgHeartbeatResp, MsgPreVote};
    let (mut tracker, mut committed) = (Tracker::default(), 100);
    // One entry commits in each tick.
    let mut changes = |kind: MessageType, lag: u64| {
        let message = Message {
            r#type: Some(kind as i32),
            from: Some(2),
            ..Message::default()
        };
        Vec::from_iter((0..50).filter_map(|_| {
            committed += 1;
            tracker.receive(&message);
            Some(tracker.tick([(2, committed - lag)], committed, 10)?[&2])
        }))
    };
    assert_eq!(changes(MsgHeartbeatResp, 0), [CaughtUp]);
    assert_eq!(changes(MsgHeartbeatResp, 3), []);
    assert_eq!(changes(MsgHeartbeatResp, 8), [Lagging]);
    assert_eq!(changes(MsgPreVote, 8), [Silent]);
    assert_eq!(changes(MsgHeartbeatResp, 3).last(), Some(&CaughtUp));
    assert_eq!(tracker.tick([], committed, 10), Some(Followers::new()));
    assert_eq!(tracker.tick([], committed, 10), None);
}
