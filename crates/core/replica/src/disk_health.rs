//! Detects a slow WAL by comparing it with those of the other members. For stalls, see `stalls`.
//!
//! The *lag* of a write is its duration minus twice the time that the others need for an entry. If
//! all disks are equally slow, or a quorum needs this one, no write lags.

/// Score at which a disk is slow. A lagging write adds 1, and any other write subtracts 1.
const SLOW_WRITES: u32 = 8;
/// Election timeouts without a lagging write after which a slow but idle disk counts as healthy.
const SLOW_TIMEOUTS: u64 = 60;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DiskHealth {
    #[default]
    Healthy,
    /// Most writes lag by half a tick. The member serves clients, but should not lead.
    Slow,
    /// A disk is stalled or full, but the member has all commits so far. Writes should go elsewhere.
    ReadOnly,
    /// It also lacks commits. Linearizable reads and watches should go elsewhere too.
    Stalled,
}

/// The state of the log after a step.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Progress {
    pub last: u64,
    /// The last index that is stored on enough other disks to continue without this one.
    pub replicated: u64,
    /// This disk lacks something that those disks have.
    pub is_behind: bool,
    /// Something waits for this disk.
    pub is_writing: bool,
    /// The leader has committed entries that this member has not accepted yet.
    pub is_catching_up: bool,
}

#[derive(Debug, Default)]
pub(crate) struct DiskMonitor {
    tick_us: u64,
    election_us: u64,
    observed_us: u64,
    /// The clock of all times below. It omits pauses of the process, which are not the disk's fault.
    clock_us: u64,
    /// One entry that the others are storing, and since when.
    sample: Option<(u64, u64)>,
    /// The time that the previous such entry took.
    commit_us: u64,
    writing_since_us: Option<u64>,
    has_written: bool,
    was_behind: bool,
    slow_score: u32,
    slow_until_us: u64,
    is_slow: bool,
    is_lagging: bool,
    others_keep_up: bool,
}

impl DiskMonitor {
    pub(crate) fn new(tick_us: u64, election_ticks: u64) -> DiskMonitor {
        DiskMonitor {
            tick_us,
            election_us: tick_us * election_ticks,
            ..DiskMonitor::default()
        }
    }

    pub(crate) fn is_slow(&self) -> bool {
        self.is_slow
    }

    /// Whether the pending write lags by an election timeout.
    pub(crate) fn is_lagging(&self) -> bool {
        self.is_lagging
    }

    /// Whether the other members commit about as fast as before.
    pub(crate) fn others_keep_up(&self) -> bool {
        self.others_keep_up
    }

    /// Notes that a write has completed since the last observation.
    pub(crate) fn written(&mut self) {
        self.has_written = true;
    }

    /// Notes that a snapshot replaces the log. The timing of its entries is outdated.
    pub(crate) fn log_replaced(&mut self) {
        self.sample = None;
        self.commit_us = 0;
    }

    /// Call it after each step.
    pub(crate) fn observe(&mut self, now_us: u64, progress: Progress) {
        self.clock_us += now_us.saturating_sub(self.observed_us).min(self.tick_us);
        self.observed_us = now_us;

        let uncommitted_us = self.time_others(progress);
        let writing_us = self
            .writing_since_us
            .map_or(0, |since| self.clock_us - since);
        let lag_us = writing_us.saturating_sub(2 * self.commit_us);
        let has_written = std::mem::take(&mut self.has_written);

        // The other disks may have stalled just after this one.
        self.is_lagging =
            progress.is_behind && !has_written && lag_us > self.election_us + uncommitted_us;
        self.others_keep_up = uncommitted_us < self.election_us + 2 * self.commit_us;

        if has_written && !progress.is_catching_up {
            self.score(self.was_behind && lag_us > self.tick_us / 2);
        }
        if self.clock_us >= self.slow_until_us {
            self.slow_score = 0;
            self.is_slow = false;
        }

        self.was_behind = progress.is_behind;
        let since_us = self.writing_since_us.filter(|_| !has_written);
        self.writing_since_us = progress
            .is_writing
            .then(|| since_us.unwrap_or(self.clock_us));
    }

    /// Updates `commit_us`. Returns the age of the entry that the others have not stored yet.
    fn time_others(&mut self, progress: Progress) -> u64 {
        // A new leader may have truncated the log.
        let is_done =
            |(index, _): &mut (u64, u64)| progress.replicated >= progress.last.min(*index);
        if let Some((_, since_us)) = self.sample.take_if(is_done) {
            self.commit_us = self.clock_us - since_us;
        }
        if progress.last > progress.replicated {
            self.sample.get_or_insert((progress.last, self.clock_us));
        }
        self.sample
            .map_or(0, |(_, since_us)| self.clock_us - since_us)
    }

    fn score(&mut self, has_lagged: bool) {
        if has_lagged {
            self.slow_score = SLOW_WRITES.min(self.slow_score + 1);
            self.slow_until_us = self.clock_us + SLOW_TIMEOUTS * self.election_us;
        } else {
            self.slow_score = self.slow_score.saturating_sub(1);
        }

        // Hysteresis: a disk becomes slow at the maximum score, and recovers only at 0.
        self.is_slow = self.slow_score == SLOW_WRITES || self.is_slow && self.slow_score > 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Verdict::{Healthy, Lagging, Slow};

    #[derive(Debug, PartialEq)]
    enum Verdict {
        Healthy,
        Slow,
        Lagging,
    }

    impl DiskMonitor {
        fn health(&self) -> Verdict {
            match (self.is_lagging(), self.is_slow()) {
                (true, _) => Lagging,
                (false, true) => Slow,
                (false, false) => Healthy,
            }
        }
    }

    const HANGS: u64 = u64::MAX;

    /// Each sync covers the entries that had arrived at its start.
    #[derive(Default)]
    struct Disk {
        durable: u64,
        syncing: Option<(u64, u64)>,
    }

    impl Disk {
        fn run(&mut self, now_ms: u64, last: u64, sync_ms: u64) -> bool {
            let done = self
                .syncing
                .take_if(|(_, since)| now_ms - *since >= sync_ms);
            self.durable = done.map_or(self.durable, |(index, _)| index);
            if last > self.durable {
                self.syncing.get_or_insert((last, now_ms));
            }
            done.is_some()
        }
    }

    /// Runs phases of a length, our sync time and that of the others, in milliseconds, with 100
    /// entries per second. Returns each change of health with its second.
    fn changes(phases: &[(u64, u64, u64)]) -> Vec<(u64, Verdict)> {
        let mut monitor = DiskMonitor::new(100_000, 10);
        let (mut own, mut others) = (Disk::default(), Disk::default());
        let mut changes = Vec::new();
        let moments = phases
            .iter()
            .flat_map(|phase| (0..phase.0).map(move |_| phase));
        for (now_ms, &(_, own_ms, others_ms)) in (0..).zip(moments) {
            let (last, before) = (now_ms / 10, monitor.health());
            if own.run(now_ms, last, own_ms) {
                monitor.written();
            }
            others.run(now_ms, last, others_ms);
            monitor.observe(
                now_ms * 1000,
                Progress {
                    last,
                    replicated: others.durable,
                    is_behind: others.durable > own.durable,
                    is_writing: own.syncing.is_some(),
                    is_catching_up: false,
                },
            );
            if monitor.health() != before {
                changes.push((now_ms / 1000, monitor.health()));
            }
        }
        changes
    }

    #[test]
    fn a_write_lags_until_it_completes() {
        let phases = [(5000, HANGS, 1), (1000, 1, 1)];
        assert_eq!(changes(&phases), [(1, Lagging), (5, Healthy)]);
    }

    #[test]
    fn a_slow_disk_is_not_stalled() {
        assert_eq!(
            changes(&[(9000, 200, 1), (1000, 1, 1)]),
            [(1, Slow), (9, Healthy)]
        );
        assert_eq!(changes(&[(20_000, 900, 1)]), [(7, Slow)]);
        assert_eq!(changes(&[(900, HANGS, 1), (5000, 1, 1)]), []);
    }

    #[test]
    fn no_disk_is_blamed_while_all_are_slow() {
        for (own_ms, others_ms) in [(120, 100), (2000, 2000), (3000, 2100), (HANGS, HANGS)] {
            for head_start_ms in [0, 500] {
                let phases = [(head_start_ms, own_ms, 1), (60_000, own_ms, others_ms)];
                assert_eq!(changes(&phases), [], "{phases:?}");
            }
        }
    }

    #[test]
    fn a_pause_of_the_process_is_no_stall() {
        let mut monitor = DiskMonitor::new(100_000, 10);
        for now_us in [0, 60_000_000] {
            monitor.observe(
                now_us,
                Progress {
                    is_behind: true,
                    is_writing: true,
                    ..Progress::default()
                },
            );
        }
        assert_eq!(monitor.health(), Healthy);
    }
}
