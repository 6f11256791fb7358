//! Decides whether the source can afford a request. Pure: times and sizes are arguments.
//!
//! The trial makes two of the expensive requests that [`client::cost`] describes: an old watch and a
//! snapshot. Each needs a [`Permit`].
//!
//! The [`Budget`] is stored in the marker before each request, so a restart forgets nothing.

use std::collections::VecDeque;
use std::time::Duration;

use backoff::Backoff;
use client::cost::{Allowance, Backlog};
use serde::{Deserialize, Serialize};

/// etcd queues this many responses for a watcher before it has to read them from its database.
const QUEUED_REVISIONS: i64 = 128;

const CATCH_UP_PAUSE_FIRST: Duration = Duration::from_secs(5);
const COMPARISON_PAUSE_FIRST: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(3_600);
/// A backoff starts over after this time without an attempt.
const QUIET_MS: u64 = 2 * 3_600_000;
/// The pause after a member has failed during a request. Each repetition multiplies it by ten.
pub(crate) const HOLD_FIRST: Duration = Duration::from_secs(60);
const HOLD_MAX: Duration = Duration::from_secs(86_400);

const QUOTA_DEFAULT: u64 = 2 << 30;
/// Enough for several WAL files of an etcd on the same file system.
const DISK_RESERVE: u64 = 256 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    OldWatch(Backlog),
    /// A snapshot that creates or advances the copy.
    CatchUp,
    /// A snapshot that is compared with the copy.
    Comparison,
}

/// The permission for one request. Only [`Budget::ask`] creates one.
#[derive(Debug)]
pub(crate) struct Permit(Backlog);

impl Permit {
    pub(crate) fn allowance(self) -> Allowance {
        Allowance::Backlog(self.0)
    }
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("the backlog is too large for a watch")]
    Backlog,
    #[error("the next request is allowed in {} s", .0.as_secs() + 1)]
    Wait(Duration),
    #[error(
        "{0} stalled or failed during the same request, so no other member gets it until that one \
         has completed it. If that member is gone for good, remove it from --endpoints"
    )]
    Harmed(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    Completed,
    /// The trial gave up for a reason of its own.
    Abandoned,
    /// A member stalled, died or closed the connection. The request may be the cause.
    Harmed,
}

/// Recent attempts that no successful comparison has followed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Attempts {
    last_ms: u64,
    streak: u8,
}

impl Attempts {
    fn began(&mut self, now_ms: u64) {
        if now_ms.abs_diff(self.last_ms) > QUIET_MS {
            self.streak = 0;
        }
        self.streak = self.streak.saturating_add(1);
        self.last_ms = now_ms;
    }

    /// The time until the next attempt. Each one about doubles the pause.
    fn wait(&self, first: Duration, now_ms: u64) -> Duration {
        let Some(earlier) = self.streak.checked_sub(1) else {
            return Duration::ZERO;
        };

        // The seed is stored, so a restart does not change the pause.
        let backoff = Backoff::seeded(first, PAUSE_MAX, self.last_ms);
        let pause = backoff.doubling().skip(earlier.into()).pause();
        pause.saturating_sub(Duration::from_millis(now_ms.abs_diff(self.last_ms)))
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Pending {
    endpoint: String,
    is_watch: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Harm {
    /// `None`: the operator has removed the member from the endpoints.
    endpoint: Option<String>,
    last_ms: u64,
    repeats: u32,
}

/// The members' sizes at a revision that the copy has.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Baseline {
    /// The compacted revision at that time, or an earlier one.
    pub(crate) compacted: i64,
    /// Each member's ID and bytes in use.
    pub(crate) sizes: Vec<(u64, u64)>,
}

impl Baseline {
    /// Estimates a backlog from the growth of a member's database. A compaction hides that growth,
    /// so after one the whole database counts.
    pub(crate) fn backlog_bytes(&self, member: u64, in_use: u64, has_compacted: bool) -> u64 {
        match self.sizes.iter().find(|(id, _)| *id == member) {
            Some((_, before)) if !has_compacted => in_use.abs_diff(*before).min(in_use),
            _ => in_use,
        }
    }
}

/// `docs/internals/formats/trial.md` describes the fields.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Budget {
    snapshots: Attempts,
    comparisons: Attempts,
    pending: Option<Pending>,
    watch_harm: Option<Harm>,
    snapshot_harm: Option<Harm>,
    pub(crate) baseline: Baseline,
}

impl Budget {
    fn harm(&mut self, is_watch: bool) -> &mut Option<Harm> {
        if is_watch {
            &mut self.watch_harm
        } else {
            &mut self.snapshot_harm
        }
    }

    /// Call [`Budget::ended`] after the request, and before asking again.
    pub(crate) fn ask(
        &mut self,
        request: Request,
        endpoint: &str,
        now_ms: u64,
    ) -> Result<Permit, Refusal> {
        let mut wait = match request {
            Request::OldWatch(backlog) if backlog.revisions == 0 => return Ok(Permit(backlog)),
            Request::OldWatch(backlog) if !backlog.is_small() => return Err(Refusal::Backlog),
            Request::CatchUp => self.snapshots.wait(CATCH_UP_PAUSE_FIRST, now_ms),
            Request::OldWatch(_) | Request::Comparison => Duration::ZERO,
        };

        // Confining a harmful request to one member preserves the quorum.
        let is_watch = matches!(request, Request::OldWatch(_));
        if let Some(harm) = self.harm(is_watch) {
            if let Some(other) = harm.endpoint.as_deref().filter(|other| *other != endpoint) {
                return Err(Refusal::Harmed(other.to_owned()));
            }
            let hold = (HOLD_FIRST * 10_u32.saturating_pow(harm.repeats)).min(HOLD_MAX);
            let elapsed = Duration::from_millis(now_ms.abs_diff(harm.last_ms));
            wait = wait.max(hold.saturating_sub(elapsed));
        }
        if !wait.is_zero() {
            return Err(Refusal::Wait(wait));
        }

        if request == Request::CatchUp {
            self.snapshots.began(now_ms);
        }
        self.pending = Some(Pending {
            endpoint: endpoint.to_owned(),
            is_watch,
        });
        Ok(Permit(match request {
            Request::OldWatch(backlog) => backlog,
            Request::CatchUp | Request::Comparison => Backlog::NONE,
        }))
    }

    /// Does nothing unless a request is pending.
    pub(crate) fn ended(&mut self, ending: Ending, now_ms: u64) {
        let Some(pending) = self.pending.take() else {
            return;
        };
        let harm = self.harm(pending.is_watch);
        match ending {
            Ending::Completed => *harm = None,
            Ending::Abandoned => {}
            Ending::Harmed => {
                let repeats = harm.as_ref().map_or(0, |old| old.repeats.saturating_add(1));
                *harm = Some(Harm {
                    endpoint: Some(pending.endpoint),
                    last_ms: now_ms,
                    repeats,
                });
            }
        }
    }

    /// Takes each endpoint, and whether it responds. Settles a request that a killed trial has left.
    pub(crate) fn surveyed(&mut self, endpoints: &[(String, bool)], now_ms: u64) {
        if let Some(pending) = &self.pending {
            let ending = if endpoints.contains(&(pending.endpoint.clone(), true)) {
                Ending::Abandoned
            } else {
                Ending::Harmed
            };
            self.ended(ending, now_ms);
        }

        for harm in self.watch_harm.iter_mut().chain(&mut self.snapshot_harm) {
            harm.endpoint
                .take_if(|name| endpoints.iter().all(|(listed, _)| *listed != *name));
        }
    }

    /// The only endpoint that may be asked for a snapshot, if there is such a restriction.
    pub(crate) fn harmed_by_snapshot(&self) -> Option<&str> {
        self.snapshot_harm.as_ref()?.endpoint.as_deref()
    }

    /// The time until the next round of comparisons may begin.
    pub(crate) fn comparison_wait(&self, now_ms: u64) -> Duration {
        self.comparisons.wait(COMPARISON_PAUSE_FIRST, now_ms)
    }

    pub(crate) fn comparison_began(&mut self, now_ms: u64) {
        self.comparisons.began(now_ms);
    }

    /// A conclusive comparison shows that the trial is not in a crash loop.
    pub(crate) fn comparison_succeeded(&mut self) {
        self.snapshots.streak = 0;
        self.comparisons.streak = 0;
    }
}

/// Notices an open watch that falls behind, which costs etcd as much as an old watch.
#[derive(Default)]
pub(crate) struct WatchGuard {
    /// Revision and bytes in use of each poll that the watch has not reached. The limit on a
    /// backlog bounds their number.
    polls: VecDeque<(i64, u64)>,
}

impl WatchGuard {
    /// Takes the last revision that has arrived, and a poll of the member.
    pub(crate) fn allows(&mut self, received: i64, revision: i64, in_use: u64) -> bool {
        self.polls
            .retain(|(polled, _)| received < *polled && *polled < revision);
        self.polls.push_back((revision, in_use));

        let (first_revision, first_in_use) = self.polls[0];
        let backlog = Backlog {
            revisions: revision - first_revision,
            bytes: in_use.abs_diff(first_in_use),
        };
        backlog.revisions <= QUEUED_REVISIONS || backlog.is_small()
    }
}

/// A member's database file, and the part of it that is not free.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sizes {
    pub(crate) file: u64,
    pub(crate) in_use: u64,
}

/// Notices a download that drives the member's database towards its quota.
pub(crate) struct QuotaGuard {
    ceiling: u64,
    first: Sizes,
    last: Sizes,
    /// The time from the first poll to the last one.
    elapsed: Duration,
    poll_timeout: Duration,
}

impl QuotaGuard {
    /// Takes the member's sizes before the download.
    pub(crate) fn new(sizes: Sizes, quota: Option<u64>) -> QuotaGuard {
        // A database above the default has a larger quota.
        let quota = quota.unwrap_or(sizes.file.max(1).next_multiple_of(QUOTA_DEFAULT));

        // The file never shrinks, so the second bound keeps repeated downloads from filling it.
        let ceiling = sizes.file.midpoint(quota).min(quota / 10 * 9);
        QuotaGuard {
            ceiling: ceiling.max(sizes.file),
            first: sizes,
            last: sizes,
            elapsed: Duration::ZERO,
            poll_timeout: Duration::MAX,
        }
    }

    /// Takes the next poll, and the time since the last. Allows for the same growth in two more
    /// intervals.
    pub(crate) fn allows(&mut self, sizes: Sizes, interval: Duration) -> bool {
        let last = std::mem::replace(&mut self.last, sizes);
        self.elapsed += interval;

        let room = u128::from(self.ceiling.saturating_sub(sizes.in_use));
        let time_to_fill = |before: Sizes, period: Duration| {
            let growth = u128::from(sizes.in_use.saturating_sub(before.in_use));
            let millis = (room * period.as_millis()).checked_div(growth);
            let millis = millis.and_then(|millis| u64::try_from(millis).ok());
            millis.map_or(Duration::MAX, Duration::from_millis)
        };
        self.poll_timeout =
            time_to_fill(last, interval).min(time_to_fill(self.first, self.elapsed));

        // The quota limits the file, which also grows if its free pages are too scattered to use.
        let fits = |before: u64, now: u64| {
            now.saturating_add(now.saturating_sub(before).saturating_mul(2)) <= self.ceiling
        };
        fits(last.in_use, sizes.in_use) && fits(last.file, sizes.file)
    }

    /// The time in which the growth so far would use up the room. A later poll comes too late.
    pub(crate) fn poll_timeout(&self) -> Duration {
        self.poll_timeout
    }
}

/// The space that the trial leaves free on a file system of this size.
pub(crate) fn disk_reserve(capacity: u64) -> u64 {
    DISK_RESERVE.min(capacity / 2)
}

/// The memory limit for a copy with this footprint, including buffers and uploads.
pub(crate) fn memory_needed(footprint: u64) -> u64 {
    footprint + (footprint / 3 * 2).min(576 << 20)
}

#[cfg(test)]
mod tests;
