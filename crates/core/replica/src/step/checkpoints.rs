//! Decides when a checkpoint is due, and cuts the log that it replaces.

use storage::wal::Marker;

use super::{Config, Replica};
use crate::workers::LogJob;
use crate::{DiskState, Disks, Effect, Now};

/// Progress since the last checkpoint.
#[derive(Debug, Default)]
pub(super) struct CheckpointClock {
    pub(super) running: bool,
    /// The disk is small beside the entries since the last one. Or an alarm was raised: only a
    /// checkpoint stores the quota of that moment, from which the next start learns whether the quota
    /// has been increased.
    pub(super) is_urgent: bool,
    /// Applied index when the last checkpoint started.
    pub(super) index: u64,
    pub(super) started_us: u64,
    pub(super) bytes: u64,
}

impl CheckpointClock {
    /// A moderate load gets smaller checkpoints, because WAL syncs queue behind their writes.
    /// A heavy load reaches the full size first, and so needs no additional syncs.
    fn is_due(&self, now_us: u64, config: &Config) -> bool {
        let elapsed_us = now_us.saturating_sub(self.started_us);
        let is_early = elapsed_us >= config.checkpoint_every_us / 10;
        let bytes_max = config.checkpoint_bytes / if is_early { 4 } else { 1 };
        self.is_urgent || elapsed_us >= config.checkpoint_every_us || self.bytes >= bytes_max
    }

    /// Bytes applied during the running checkpoint. They stay in memory until the next one ends.
    pub(super) fn lag_bytes(&self) -> u64 {
        if self.running { self.bytes } else { 0 }
    }
}

impl Replica {
    pub(super) fn start_checkpoint_if_due(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let clock = &mut self.checkpoint;
        let due = clock.is_due(now.monotonic_us, &self.config);
        if clock.running || clock.index == self.applied || !due || self.installing.is_some() {
            return;
        }
        assert!(
            clock.index < self.applied,
            "the last checkpoint is ahead of the state"
        );

        *clock = CheckpointClock {
            running: true,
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
        self.marker = Some(marker);
        self.release_wal(effects);
    }

    /// Releases the spilled entries that no follower needs any more. An idle member makes no
    /// checkpoint that would do so.
    pub(super) fn release_unneeded(&mut self, effects: &mut Vec<Effect>) {
        let first = self.core.first_index();
        self.core.tick_recoveries(&self.config.log_limits);
        if self.core.first_index() > first {
            self.release_wal(effects);
        }
    }

    /// New data matters more than a recovering follower, and a checkpoint may wait for this room.
    pub(super) fn release_spilled_if_full(
        &mut self,
        disks: Disks<DiskState>,
        effects: &mut Vec<Effect>,
    ) {
        let first = self.core.first_index();
        if [disks.wal, disks.data].contains(&DiskState::Full) {
            self.core.drop_spilled();
        }
        if self.core.first_index() > first {
            self.release_wal(effects);
        }
    }

    /// Lets the WAL drop the entries that the last checkpoint covers and Raft does not retain.
    fn release_wal(&self, effects: &mut Vec<Effect>) {
        let marker = self.marker.clone().expect("only a checkpoint cuts the log");
        let release = self.core.first_index().saturating_sub(1).min(marker.index);
        effects.push(Effect::Persist(LogJob {
            release: Some(Box::new((marker, release))),
            ..LogJob::default()
        }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemberId;

    #[test]
    fn the_size_of_a_checkpoint_follows_the_write_rate() {
        for (kib_per_s, due_ms) in [(10, 5_000), (512, 2_000), (4_096, 500), (40_960, 100)] {
            let config = Config::new(MemberId(1));
            let is_due = |ms: &u64| {
                let clock = CheckpointClock {
                    bytes: kib_per_s * 1024 * ms / 1000,
                    ..CheckpointClock::default()
                };
                clock.is_due(ms * 1000, &config)
            };
            assert_eq!((0..10_000).find(is_due), Some(due_ms), "{kib_per_s} KiB/s");
        }
    }
}
