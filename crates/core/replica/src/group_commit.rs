//! Adaptive group commit: decides how long a leader gathers proposals before it replicates them.
//!
//! A round of replication costs about the same for one entry as for ten. So the leader waits for a
//! *target* number of proposals, which is at most the number that it has seen outstanding at
//! the same time. That has three consequences:
//!
//! - Clients that wait for their responses always reach the target, so they don't wait for a timer.
//!   One or two of them never wait at all.
//! - Independent clients keep arriving while a group commits, which raises the target until the
//!   time limit ends the group. The limit is a multiple of the commit latency, so a faster cluster
//!   waits less.
//! - The limit counts from the previous group, so a proposal after a pause is not delayed.
//!
//! A *congested* leader has many proposals outstanding and slow rounds. Another round would mostly
//! queue behind the current one, so the largest target and the time limit double.

/// While rounds are fast, overlapping two groups gains more than joining them.
const TARGET_MAX: u64 = 32;
/// The time limit, in commit latencies of the previous group.
const LATENCIES_MAX: u64 = 6;

/// The state of the decision.
#[derive(Debug, Default)]
pub(crate) struct GroupCommit {
    /// The most proposals outstanding at once, during this group and during the previous one.
    peaks: [u64; 2],
    /// The time limit of this group.
    deadline_us: u64,
    /// The time at which the previous group was replicated, and its commit latency once known.
    sent_us: Option<u64>,
    latency_us: Option<u64>,
    is_waiting: bool,
}

impl GroupCommit {
    /// Whether `gathered` proposals should wait for more, while `uncommitted` entries replicate.
    pub fn should_wait(
        &mut self,
        now_us: u64,
        limit_us: u64,
        gathered: u64,
        uncommitted: u64,
    ) -> bool {
        self.is_waiting = false;
        let age_us = self
            .sent_us
            .map_or(0, |sent_us| now_us.saturating_sub(sent_us));
        if uncommitted == 0 {
            self.latency_us.get_or_insert(age_us);
        }
        if gathered == 0 {
            return false;
        }
        self.peaks[0] = self.peaks[0].max(gathered + uncommitted);
        let peak = self.peaks[0].max(self.peaks[1]);
        let is_congested = peak > TARGET_MAX && 2 * self.latency_us.unwrap_or(age_us) >= limit_us;
        let latency_us = self.latency_us.unwrap_or(limit_us);
        let (target_max, wait_us) = match is_congested {
            true => (2 * TARGET_MAX, 2 * latency_us.min(limit_us)),
            false => (TARGET_MAX, (LATENCIES_MAX * latency_us).min(limit_us)),
        };
        let target = match peak {
            ..4 => peak - 1,
            _ => (peak - peak / 8).min(target_max),
        };
        self.deadline_us = self.sent_us.map_or(0, |sent_us| sent_us + wait_us);
        assert!(
            self.deadline_us <= now_us + 2 * limit_us,
            "the wait is bounded"
        );
        self.is_waiting = gathered < target && now_us < self.deadline_us;
        if !self.is_waiting {
            self.peaks = [0, self.peaks[0]];
            (self.sent_us, self.latency_us) = (Some(now_us), None);
        }
        self.is_waiting
    }

    /// The time at which waiting proposals must be replicated.
    pub fn deadline_us(&self) -> Option<u64> {
        self.is_waiting.then_some(self.deadline_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT_US: u64 = 3_000;
    const COMMIT_US: u64 = 1_100;

    /// Runs for a second. A client proposes every `gap_us` while fewer than `clients` proposals are
    /// outstanding. Returns the mean size of a group, and the longest wait.
    fn run(group: &mut GroupCommit, from_us: u64, clients: u64, gap_us: u64) -> (u64, u64) {
        let (mut groups, mut gathered, mut longest) = (Vec::new(), Vec::new(), 0);
        for now_us in (from_us..from_us + 1_000_000).step_by(50) {
            let recent = (groups.iter().rev()).take_while(|(at, _)| at + COMMIT_US > now_us);
            let uncommitted: u64 = recent.map(|(_, size)| size).sum();
            if now_us % gap_us == 0 && uncommitted + (gathered.len() as u64) < clients {
                gathered.push(now_us);
            }
            let size = gathered.len() as u64;
            if !group.should_wait(now_us, LIMIT_US, size, uncommitted) && size > 0 {
                longest = longest.max(now_us - gathered[0]);
                groups.push((now_us, size));
                gathered.clear();
            }
        }
        let total: u64 = groups.iter().map(|(_, size)| size).sum();
        (total / groups.len() as u64, longest)
    }

    #[test]
    fn a_fast_commit_shortens_the_time_limit() {
        for (latency_us, deadline_us) in [(100, 600), (1_000, LIMIT_US)] {
            let mut group = GroupCommit::default();
            assert!(!group.should_wait(0, LIMIT_US, 6, 0));
            assert!(group.should_wait(latency_us, LIMIT_US, 1, 0));
            assert_eq!(group.deadline_us(), Some(deadline_us));
        }
    }

    #[test]
    fn the_limits_double_only_with_many_proposals_and_slow_rounds() {
        for (earlier, now_us, gathered, uncommitted, deadline_us) in [
            (60, 2_000, 40, 0, Some(4_000)),
            (60, 2_000, 40, 60, Some(2 * LIMIT_US)),
            (60, 2_000, 64, 60, None),
            (60, 1_000, 40, 0, None),
            (20, 2_000, 1, 20, Some(LIMIT_US)),
        ] {
            let mut group = GroupCommit::default();
            assert!(!group.should_wait(0, LIMIT_US, earlier, 0));
            group.should_wait(now_us, LIMIT_US, gathered, uncommitted);
            assert_eq!(group.deadline_us(), deadline_us);
        }
    }

    #[test]
    fn one_or_two_sequential_clients_never_wait() {
        for clients in [1, 2] {
            assert_eq!(run(&mut GroupCommit::default(), 0, clients, 50), (1, 0));
        }
    }

    #[test]
    fn sequential_clients_do_not_wait_for_the_time_limit() {
        for clients in 3..20 {
            let (_, longest) = run(&mut GroupCommit::default(), 0, clients, 50);
            assert!(longest <= COMMIT_US + 50 * clients, "{clients}: {longest}");
        }
    }

    #[test]
    fn independent_clients_share_rounds_only_while_their_rate_is_high() {
        let mut group = GroupCommit::default();
        let (size, longest) = run(&mut group, 0, u64::MAX, 500);
        assert!(size >= 5 && longest < LIMIT_US, "{size}, {longest}");
        assert_eq!(run(&mut group, 1_005_000, u64::MAX, 5_000), (1, 0));
    }
}
