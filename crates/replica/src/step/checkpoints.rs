//! Decides when a checkpoint is due, and cuts the log that it replaces.

use storage::wal::Marker;

use super::Replica;
use crate::workers::LogJob;
use crate::{Effect, Now};

/// Progress since the last checkpoint.
#[derive(Debug, Default)]
pub(super) struct CheckpointClock {
    pub(super) running: bool,
    /// The checkpoint under way can't end before the disk has room.
    pub(super) waits_for_room: bool,
    /// An alarm has begun. Only a checkpoint keeps the quota of that time, by which the next start
    /// knows whether the quota was raised.
    pub(super) is_urgent: bool,
    /// Applied index when the last checkpoint started.
    pub(super) index: u64,
    pub(super) started_us: u64,
    pub(super) bytes: u64,
}

impl CheckpointClock {
    /// Bytes applied during the running checkpoint. They stay in memory until the next one ends.
    ///
    /// They do not count on a full disk: the WAL soon has no room either, and a leader then transfers
    /// its leadership.
    pub(super) fn lag_bytes(&self) -> u64 {
        if self.running && !self.waits_for_room {
            self.bytes
        } else {
            0
        }
    }
}

impl Replica {
    pub(super) fn start_checkpoint_if_due(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let clock = &mut self.checkpoint;
        let elapsed = now.monotonic_us.saturating_sub(clock.started_us);
        let due = clock.is_urgent
            || elapsed >= self.config.checkpoint_every_us
            || clock.bytes >= self.config.checkpoint_bytes;
        if clock.running || clock.index == self.applied || !due || self.installing.is_some() {
            return;
        }
        assert!(
            clock.index < self.applied,
            "the last checkpoint is ahead of the state"
        );
        *clock = CheckpointClock {
            running: true,
            waits_for_room: false,
            is_urgent: false,
            index: self.applied,
            started_us: now.monotonic_us,
            bytes: 0,
        };
        effects.push(Effect::Checkpoint);
    }

    pub(super) fn checkpointed(&mut self, marker: Marker, effects: &mut Vec<Effect>) {
        self.checkpoint.running = false;
        let keep_from = marker.index.saturating_sub(self.config.log_keep_entries);
        self.core
            .cut_log(keep_from, marker.index, &self.config.log_limits);
        let release = self.core.first_index().saturating_sub(1).min(marker.index);
        effects.push(Effect::Persist(LogJob {
            release: Some(Box::new((marker, release))),
            ..LogJob::default()
        }));
    }
}
