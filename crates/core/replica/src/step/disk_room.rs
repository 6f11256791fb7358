//! Keeps writes within the disk space of a quorum.
//!
//! Followers report their headroom ([`crate::room`]) in heartbeat responses. In each tick, the leader
//! accepts proposals up to a part of the headroom that a quorum has. Writes so slow down before the
//! reports are outdated, and rewrites can catch up. Once no quorum has room, the leader raises
//! NOSPACE. A minority without room changes nothing here: it withdraws when its disk is full.
//!
//! A follower that catches up gets entries faster than that. So it takes only a part of its own
//! headroom between two checkpoints: otherwise its WAL could take the room that they need.

use std::collections::BTreeMap;

use cluster::Voters;

use super::Replica;
use crate::workers::LogJob;
use crate::{DiskState, Effect, Pressure, Room};

/// The leader accepts this part of the headroom per tick. A write can take twice its size, in the
/// WAL and in a segment, and a report can be three ticks old.
const TICKS_PER_HEADROOM: u64 = 8;
/// The report of a member that lacks room. 0 is no report, as from etcd.
const LACKS_ROOM: u64 = 1;

#[derive(Debug, Default)]
pub(super) struct QuorumRoom {
    own: Room,
    /// The least that the leader accepts per tick, so that deletions and compactions go on.
    pace_min: u64,
    /// The last index of the log at the start of this process.
    replayed_until: u64,
    /// The last report of each follower, and the ticks for which it remains valid.
    reports: BTreeMap<u64, (u64, u64)>,
    leading_ticks: u64,
    /// Bytes that the leader may still accept in this tick. A large proposal leaves a debt.
    credit: i64,
    ticks: u64,
    /// The size of this member's data, and of the leader's as of its last heartbeat.
    pub(super) data_bytes: u64,
    pub(super) leader_data_bytes: u64,
}

impl Replica {
    /// Call it before the first step.
    pub(crate) fn start_with_room(&mut self, own: Room, data_bytes: u64, pace_min: u64) {
        self.room = QuorumRoom {
            own,
            pace_min,
            data_bytes,
            replayed_until: self.raft_state.last,
            ..QuorumRoom::default()
        };
        self.renew_credit(own.headroom_bytes);
        self.stalls.start_with_room(own);
    }

    pub(super) fn take_room(&mut self, room: Room, effects: &mut Vec<Effect>) {
        if std::mem::replace(&mut self.room.own, room).pressure != room.pressure {
            effects.push(Effect::Persist(LogJob {
                pressure: Some(room.pressure),
                ..LogJob::default()
            }));
        }
        if room.pressure >= Pressure::Short {
            self.core.drop_spilled();
        }
    }

    /// This member's headroom, without the entries that it has accepted but not applied.
    pub(super) fn room_report(&self) -> u64 {
        let Room {
            pressure,
            headroom_bytes,
            ..
        } = self.room.own;
        if pressure >= Pressure::Lacking {
            return LACKS_ROOM;
        }
        let backlog = self.core.held_bytes() + self.unapplied_bytes;
        LACKS_ROOM + headroom_bytes.saturating_sub(backlog).max(1)
    }

    pub(super) fn take_room_report(&mut self, follower: u64, report: u64) {
        // The room of a follower that waits for a snapshot is of no use to the quorum.
        if !self.core.is_replicating_to(follower) {
            return;
        }
        let report = if report == 0 { u64::MAX } else { report };
        let valid_ticks = self.config.election_ticks;
        self.room.reports.insert(follower, (report, valid_ticks));
    }

    /// Whether this member may pass a proposal to Raft now.
    pub(super) fn has_credit(&self) -> bool {
        self.room.credit > 0 || !self.raft_state.is_leader
    }

    pub(super) fn spend_credit(&mut self, bytes: u64) {
        if self.raft_state.is_leader {
            self.room.credit = self.room.credit.saturating_sub_unsigned(bytes);
        }
    }

    /// Whether a follower should take no more entries before its next checkpoint.
    pub(super) fn is_ahead_of_checkpoints(&self) -> bool {
        let bytes = self.core.held_bytes() + self.unapplied_bytes + self.checkpoint.bytes;
        // On a full disk, only further entries can bring the deletion that frees it.
        bytes >= self.bytes_per_checkpoint() && self.stalls.report().states.data != DiskState::Full
    }

    fn bytes_per_checkpoint(&self) -> u64 {
        self.room.own.headroom_bytes / 4 + 2 * self.room.pace_min
    }

    /// Keeps a part of the backlog free for the deletions that end a lack of room. An earlier process
    /// may have filled all of it.
    pub(super) fn spare_backlog_after_replay(&mut self) {
        if self.applied <= self.room.replayed_until && self.room.own.pressure >= Pressure::Lacking {
            let bytes_max = self.backlog_limit - self.backlog_limit / 16;
            self.checkpoint.bytes = self.checkpoint.bytes.min(bytes_max);
        }
    }

    /// Call it at each tick.
    pub(super) fn watch_room(&mut self, effects: &mut Vec<Effect>) {
        self.checkpoint.is_urgent |= self.checkpoint.bytes >= self.bytes_per_checkpoint() / 2;

        self.stalls.set_room(self.room_to_catch_up());

        let room = &mut self.room;
        room.ticks += 1;
        let is_due = room
            .ticks
            .is_multiple_of(self.config.election_ticks.div_ceil(2));
        if is_due && room.own.pressure > Pressure::None {
            effects.push(Effect::MeasureDisk);
        }

        let is_leader = self.raft_state.is_leader;
        room.leading_ticks = if is_leader { room.leading_ticks + 1 } else { 0 };
        room.reports.retain(|_, (_, ticks)| {
            *ticks = ticks.saturating_sub(1);
            is_leader && *ticks > 0
        });

        let quorum = self.quorum_report().filter(|_| is_leader);
        let report = quorum.unwrap_or_else(|| self.room_report());
        self.renew_credit(report - LACKS_ROOM);
        self.duties
            .set_quorum_room(quorum.map(|report| report > LACKS_ROOM));
    }

    /// This member's room, with the need for the data that it has yet to receive. That can be in the
    /// WAL and in segments at once.
    fn room_to_catch_up(&self) -> Room {
        let mut own = self.room.own;
        if own.pressure >= Pressure::Lacking && self.leader_commit > self.applied {
            let missing = self
                .room
                .leader_data_bytes
                .saturating_sub(self.room.data_bytes);
            // Only a change by a whole step is worth a report.
            let step = self.room.pace_min.max(1);
            let added = missing.div_ceil(step).saturating_mul(2 * step);
            own.needed_bytes = own.needed_bytes.saturating_add(added);
        }
        own
    }

    /// The best report that a quorum reaches. `None` while further reports could improve a lack of
    /// room, or if no quorum responds.
    fn quorum_report(&self) -> Option<u64> {
        let others = self.core.other_voters();
        let mut reports: Vec<_> = others
            .map(|(id, _)| self.room.reports.get(&id).map(|(report, _)| *report))
            .chain([Some(self.room_report())])
            .collect();
        reports.sort_unstable_by(|a, b| b.cmp(a));

        let witness = self.core.witness_status();
        let required = Voters::new(reports.len(), 0)
            .with_witness(witness.map(|status| status.problem.is_none()))
            .required();
        let report = (*reports.get(required - 1)?)?;

        let awaits_reports =
            self.room.leading_ticks <= self.config.election_ticks && reports.contains(&None);
        (report > LACKS_ROOM || !awaits_reports).then_some(report)
    }

    fn renew_credit(&mut self, headroom_bytes: u64) {
        let pace = (headroom_bytes / TICKS_PER_HEADROOM).max(self.room.pace_min);
        self.room.credit = self.room.credit.min(0).saturating_add_unsigned(pace);
    }
}
