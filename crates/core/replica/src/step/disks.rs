//! Connects the disk monitors to Raft, and exchanges their evidence with the other members.
//!
//! The evidence travels in fields that Raft leaves unused in heartbeats. etcd neither sets nor
//! reads them.
//!
//! | message | field | meaning |
//! |---|---|---|
//! | heartbeat response | `reject` | a disk of the follower was recently stalled or full |
//! | heartbeat response | `reject_hint` | the follower's free space; see [`super::disk_room`] |
//! | heartbeat | `reject` | a quorum without the receiver has working disks |
//! | heartbeat | `reject_hint` | the leader's commit index, which can exceed the receiver's log |
//! | heartbeat | `index` | the size of the leader's data |

use std::cmp::Reverse;
use std::collections::BTreeMap;

use cluster::Voters;
use proto::raftpb::{Message, MessageType};

use super::Replica;
use crate::disk_health::Progress;
use crate::stalls::Observation;
use crate::{DiskHealth, Effect, Now};

/// What a leader knows about the disks of its followers.
#[derive(Debug, Default)]
pub(super) struct FollowerDisks {
    /// The followers with working disks, and the ticks for which that report remains valid.
    working: BTreeMap<u64, u64>,
    /// The voters with working disks, which may include the leader, are a quorum.
    has_quorum: bool,
}

impl Replica {
    /// A leader serves clients until another member has taken over.
    pub(super) fn disk_health(&self) -> DiskHealth {
        match self.stalls.health() {
            DiskHealth::Healthy if !self.disk.is_slow() => DiskHealth::Healthy,
            DiskHealth::Healthy => DiskHealth::Slow,
            _ if self.raft_state.is_leader => DiskHealth::Slow,
            health => health,
        }
    }

    /// Whether calls that wait for this member to apply an entry should fail at once.
    pub(super) fn is_withdrawn(&self) -> bool {
        self.disk_health() == DiskHealth::Stalled
    }

    pub(super) fn add_disk_evidence(&self, message: &mut Message) {
        let followers = &self.follower_disks;
        match message.r#type() {
            MessageType::MsgHeartbeat => {
                let is_counted = followers.working.contains_key(&message.to());
                message.reject = Some(followers.has_quorum && !is_counted);
                message.reject_hint = Some(self.raft_state.committed);
                message.index = Some(self.room.data_bytes);
            }
            MessageType::MsgHeartbeatResp => {
                message.reject = Some(self.stalls.is_suspect());
                message.reject_hint = Some(self.room_report());
            }
            _ => {}
        }
    }

    pub(super) fn take_disk_evidence(&mut self, message: &Message) {
        if message.term() != self.raft_state.term {
            return;
        }

        let is_from_leader = message.from() == self.raft_state.leader;
        match message.r#type() {
            MessageType::MsgApp if is_from_leader => self.leader_commit = message.commit(),
            MessageType::MsgHeartbeat if is_from_leader && message.reject_hint() > 0 => {
                self.leader_commit = message.reject_hint();
                self.room.leader_data_bytes = message.index();
                if message.reject() {
                    self.stalls.set_dispensable();
                }
            }
            // It takes effect at the next tick, together with the count of the quorum.
            MessageType::MsgHeartbeatResp if self.core.matched(message.from()).is_some() => {
                self.take_room_report(message.from(), message.reject_hint());
                let working = &mut self.follower_disks.working;
                if !message.reject() {
                    working.insert(message.from(), self.config.election_ticks);
                } else if let Some(ticks) = working.get_mut(&message.from()) {
                    *ticks = 0;
                }
            }
            _ => {}
        }
    }

    pub(super) fn lack_room_for_snapshot(&mut self, index: u64) {
        // The heartbeats of an etcd leader do not show that this member lacks commits.
        self.leader_commit = self.leader_commit.max(index);
        self.stalls.lack_room_for_snapshot(index);
    }

    /// The voter with the longest log, of those whose disks work.
    pub(super) fn working_successor(&self) -> Option<u64> {
        self.core
            .other_voters()
            .filter(|(id, _)| self.follower_disks.working.contains_key(id))
            .max_by_key(|&(id, matched)| (matched, Reverse(id)))
            .map(|(id, _)| id)
    }

    fn replicated(&self) -> u64 {
        self.core.replicated().max(self.leader_commit)
    }

    /// Times the WAL. Call it after each step.
    pub(super) fn observe_disk(&mut self, now: Now) {
        let last = self.raft_state.last;
        let replicated = self.replicated();
        let progress = Progress {
            last,
            replicated,
            is_behind: replicated > self.core.durable_index(),
            is_writing: !self.persist_jobs.is_empty(),
            is_catching_up: self.leader_commit > last,
        };
        self.disk.observe(now.monotonic_us, progress);
    }

    /// Looks for stalls. Call it at each tick.
    pub(super) fn watch_disks(&mut self, now: Now, effects: &mut Vec<Effect>) {
        self.count_working_disks();

        let newest_deadline_us = now.monotonic_us + self.config.request_timeout_us;
        let oldest = self.pending.iter().next();
        let wait_us = oldest.map(|(deadline_us, _)| newest_deadline_us.saturating_sub(deadline_us));

        let before = self.stalls.report();
        self.stalls.tick(Observation {
            applied: self.applied,
            replicated: self.replicated(),
            others_keep_up: self.disk.others_keep_up(),
            // The other half is for the writes in flight, and for the time of a handover.
            needs_data_disk: self.checkpoint.lag_bytes() >= self.backlog_limit / 2,
            is_backlog_full: self.is_backlog_full(),
            longest_wait: wait_us.map(|us| us / self.config.tick_us),
            is_own_quorum: self.raft_state.is_own_quorum,
        });
        if self.stalls.report() != before {
            effects.push(Effect::Disks(self.stalls.report()));
        }
    }

    fn count_working_disks(&mut self) {
        let followers = &mut self.follower_disks;
        if !self.raft_state.is_leader {
            *followers = FollowerDisks::default();
            return;
        }
        followers.working.retain(|_, ticks| {
            *ticks = ticks.saturating_sub(1);
            *ticks > 0
        });

        let others = self.core.other_voters();
        let others = Voters::count(others.map(|(id, _)| followers.working.contains_key(&id)));
        let witness = self.core.witness_status();
        let others = others.with_witness(witness.map(|status| status.problem.is_none()));
        followers.has_quorum = others.with_member(!self.stalls.is_suspect()).has_quorum();
        if others.with_member(false).has_quorum() {
            self.stalls.set_dispensable();
        }
    }
}
