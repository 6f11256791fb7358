//! Automatic compaction: keeps history for a time, or a number of revisions.
//!
//! Source of the rules: upstream `server/etcdserver/api/v3compactor`.

use std::collections::VecDeque;

use crate::Now;

const MINUTE_US: u64 = 60_000_000;

/// Amount of history to keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    Off,
    /// Keep the revisions of this time, in microseconds.
    Periodic {
        retention_us: u64,
    },
    /// Keep this number of revisions.
    Revision {
        retention: i64,
    },
}

/// Samples revisions over time, and returns the revision to compact at. Every member samples, so
/// that a new leader knows the age of its history. If each leader started from zero, frequent
/// changes of leader would prevent compaction.
#[derive(Debug)]
pub(super) struct Compactor {
    mode: AutoCompaction,
    /// Revisions, one per sampling interval, oldest first. Bounded by the number of intervals in
    /// the retention.
    samples: VecDeque<i64>,
    sample_due_us: u64,
    /// `None` before the first tick.
    compact_due_us: Option<u64>,
    compacted: i64,
}

impl Compactor {
    pub(crate) fn new(mode: AutoCompaction) -> Self {
        Compactor {
            mode,
            samples: VecDeque::new(),
            sample_due_us: 0,
            compact_due_us: None,
            compacted: 0,
        }
    }

    /// The revision to compact at, when it is time and this member leads.
    pub(crate) fn tick(&mut self, now: Now, revision: i64, is_leader: bool) -> Option<i64> {
        let (first_wait_us, interval_us) = match self.mode {
            AutoCompaction::Off => return None,
            AutoCompaction::Periodic { retention_us } => {
                self.sample(now, revision, retention_us);
                (retention_us, compact_interval_us(retention_us))
            }
            AutoCompaction::Revision { .. } => (5 * MINUTE_US, 5 * MINUTE_US),
        };

        let due_us = self
            .compact_due_us
            .get_or_insert(now.monotonic_us + first_wait_us);
        if !is_leader || now.monotonic_us < *due_us {
            return None;
        }
        *due_us = now.monotonic_us + interval_us;

        let target = match self.mode {
            AutoCompaction::Revision { retention } => revision - retention,
            _ => *self.samples.front()?,
        };
        if target <= self.compacted {
            return None;
        }
        self.compacted = target;
        Some(target)
    }

    fn sample(&mut self, now: Now, revision: i64, retention_us: u64) {
        if now.monotonic_us < self.sample_due_us {
            return;
        }
        let interval = sample_interval_us(retention_us);
        self.sample_due_us = now.monotonic_us + interval;
        self.samples.push_back(revision);

        let kept = usize::try_from(retention_us / interval)
            .unwrap_or(usize::MAX)
            .saturating_add(1);
        while self.samples.len() > kept {
            self.samples.pop_front();
        }
    }
}

/// Time between compactions: the retention, but at most an hour.
fn compact_interval_us(retention_us: u64) -> u64 {
    retention_us.min(60 * MINUTE_US)
}

fn sample_interval_us(retention_us: u64) -> u64 {
    (compact_interval_us(retention_us) / 10).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ticks once a minute with a revision that grows by 10 a minute; returns (minute, compacted
    /// revision).
    fn run(mode: AutoCompaction, minutes: u64) -> Vec<(u64, i64)> {
        let mut compactor = Compactor::new(mode);
        (0..minutes)
            .filter_map(|minute| {
                let now = Now::at(minute * MINUTE_US);
                compactor
                    .tick(now, 1 + 10 * minute as i64, true)
                    .map(|revision| (minute, revision))
            })
            .collect()
    }

    #[test]
    fn periodic_compaction_keeps_the_retention() {
        let hour = AutoCompaction::Periodic {
            retention_us: 60 * MINUTE_US,
        };
        assert_eq!(run(hour, 190), vec![(60, 1), (120, 601), (180, 1201)]);
    }

    #[test]
    fn revision_compaction_keeps_the_last_revisions() {
        assert_eq!(
            run(AutoCompaction::Revision { retention: 40 }, 12),
            vec![(5, 11), (10, 61)]
        );
    }

    #[test]
    fn off_means_off() {
        assert!(run(AutoCompaction::Off, 10_000).is_empty());
    }
}
