//! Keeps the directory equal to the keys that one user may read, and knows its age. Pure.
//!
//! While the cluster is away, the directory stays as it is. When the user's access ends, or the keys
//! turn out to be wrong, nothing is served until they have been read again.
//!
//! Start with [`Mirror::take`]. `shared_mirror` runs it, and carries out its effects.

mod freshness;
mod losses;
mod ports;
#[cfg(test)]
mod tests;
mod v2;
mod v3;

use std::collections::BTreeSet;

use crate::directory::{Api, Directory, Gap, Key, Unknown};
use crate::layout::{Prefixes, Span};
pub(crate) use freshness::STALE_AFTER_MS;
pub use freshness::Staleness;
use freshness::{Freshness, GRACE_MS};
use losses::Losses;
pub(crate) use ports::{Effect, Finding, Input, Lacks, Notice, Saved, SavedKey, Ticket, Trouble};

/// A member starts before its first election, so the first seconds are no trouble.
const STARTING_MS: u64 = 4_000;
/// A first load without an error is trouble only after this time.
const FIRST_LOAD_MS: u64 = 15_000;
/// Loads that merely try whether an evicted service fits are at most this many thorough looks apart.
const LOOKS_MAX: u64 = 32;
const PRUNE_EVERY_MS: u64 = 60_000;

/// All times are those of one `Clock`.
#[derive(Debug)]
pub(crate) struct Mirror {
    /// The followed keys of v3.
    wanted: Vec<Span>,
    directory: Directory,
    freshness: Freshness,
    /// `None`: it orders no probes.
    losses: Option<Losses>,
    pruned_ms: u64,
    v3: V3,
    /// Whether the keys of v2 have been read once, here or by an earlier process.
    has_read_v2: bool,
    /// Until then, keys of v2 that expire get a grace period. `None`: its follower is interrupted.
    v2_settled_ms: Option<u64>,
    /// The keys of v3 are at least as new as this revision.
    revision: i64,
    load: Load,
    /// Whether a resumed watch is delivering what happened while this host was off.
    is_catching_up: bool,
    /// The thorough looks at which an evicted service may have fitted.
    looks: u64,
    /// The keys that the user may not read now. A load makes these the directory's only gaps in v3.
    denied: Vec<Gap>,
    /// The reason for the directory's gaps in v2.
    v2_error: Option<String>,
    last_error: Option<String>,
    /// The trouble that is in the log, so that it is logged once.
    logged: Option<Trouble>,
    syncs: Syncs,
    started_ms: u64,
    /// Those of the present input.
    effects: Vec<Effect>,
}

/// The state of the keys of v3.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum V3 {
    Unknown,
    /// They have been read once, here or by an earlier process. [`Freshness`] has their age.
    Known,
    /// The user may read none.
    Denied(Trouble),
}

/// The state of a complete read of v3. The directory is served throughout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Load {
    Idle,
    /// The next one is no sign that changes were missed.
    Planned,
    Running {
        gives_grace: bool,
    },
}

/// The numbers of complete reads, and of resumed watches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Syncs {
    pub loads: u64,
    pub resumes: u64,
}

/// Changes whenever a cache must be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Version {
    index: u64,
    /// Only during a grace period, which a kill would otherwise turn back.
    confirmed_ms: Option<u64>,
}

impl Version {
    /// Whether a grace period has begun, advanced or ended since `written`. That must be written at
    /// once, because a process in a crash loop may not live until the next regular write.
    pub(crate) fn is_urgent_after(self, written: Option<Version>) -> bool {
        self.confirmed_ms != written.and_then(|written| written.confirmed_ms)
    }
}

impl Mirror {
    /// A mirror of `spans` that knows nothing yet.
    pub(crate) fn new(
        prefixes: Prefixes,
        spans: Vec<Span>,
        bytes_max: usize,
        now_ms: u64,
    ) -> Mirror {
        // From the time, so that the catalog's index keeps increasing after a restart.
        let index = now_ms * 1_000;
        Mirror {
            directory: Directory::new(prefixes, index, bytes_max),
            wanted: spans,
            freshness: Freshness::default(),
            losses: None,
            pruned_ms: now_ms,
            v3: V3::Unknown,
            has_read_v2: false,
            v2_settled_ms: Some(0),
            revision: 0,
            load: Load::Idle,
            is_catching_up: false,
            looks: 0,
            denied: Vec::new(),
            v2_error: None,
            last_error: None,
            logged: None,
            syncs: Syncs::default(),
            started_ms: now_ms,
            effects: Vec::new(),
        }
    }

    /// Lets probes keep the instances of hosts that have lost the cluster.
    pub(crate) fn enable_probes(&mut self) {
        self.losses = Some(Losses::new(self.started_ms));
    }

    /// The only way to change what is served.
    pub(crate) fn take(&mut self, input: Input<'_>, now_ms: u64) -> Vec<Effect> {
        let before = (self.directory.index(), self.version());
        let (due_ms, is_tick) = (self.review_due_ms(), matches!(input, Input::Tick { .. }));
        self.directory.set_time(now_ms);
        match input {
            Input::V3(update) => self.take_v3(update, now_ms),
            Input::V2(update) => self.take_v2(update, now_ms),
            Input::Restored(saved) => self.restore(saved, now_ms),
            Input::OwnChecks(checks) => self.directory.set_own_checks(checks),
            Input::Withdrawn(keys) => self.directory.restore_withdrawals(keys),
            Input::Budget(bytes) => self.directory.bytes_max = bytes,
            Input::Found(ticket, finding) => {
                let is_stale = self.freshness.is_stale(now_ms);
                if let Some(losses) = &mut self.losses {
                    losses.take(ticket, finding, is_stale, now_ms);
                }
            }
            Input::Due => {}
            Input::Tick {
                unreachable,
                lockout,
            } => {
                lockout.inspect(|why| self.lock_out(why, now_ms));
                self.report_staleness(unreachable, now_ms);
                self.prune(now_ms);
            }
        }

        if let Some(losses) = &mut self.losses {
            let state = (is_tick, self.freshness.is_stale(now_ms));
            losses.review(&mut self.directory, state, now_ms, &mut self.effects);
        }
        if (self.review_due_ms()).is_some_and(|now| due_ms.is_none_or(|before| now < before)) {
            self.effects.push(Effect::Rescheduled);
        }
        if (self.directory.index(), self.version()) != before {
            self.effects.push(Effect::Changed);
        }
        std::mem::take(&mut self.effects)
    }

    /// `None`: the keys have not been read yet, or may not be read.
    pub(crate) fn known(&self) -> Option<&Directory> {
        (self.v3 == V3::Known && self.has_read_v2).then_some(&self.directory)
    }

    /// The directory, even if it is incomplete.
    pub(crate) fn directory(&self) -> &Directory {
        &self.directory
    }

    /// `None`: the keys are not known.
    pub(crate) fn version(&self) -> Option<Version> {
        let directory = self.known()?;
        let is_in_grace = directory.unconfirmed().len() > 0;
        Some(Version {
            index: directory.index(),
            confirmed_ms: self.freshness.confirmed_ms().filter(|_| is_in_grace),
        })
    }

    /// The time since a member with a quorum confirmed the keys, or else since the start.
    pub(crate) fn age_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.freshness.confirmed_ms().unwrap_or(self.started_ms))
    }

    pub(crate) fn staleness(&self, now_ms: u64) -> Option<Staleness> {
        self.freshness.is_stale(now_ms).then(|| Staleness {
            age_ms: Some(self.age_ms(now_ms)),
        })
    }

    pub(crate) fn trouble(&self, now_ms: u64) -> Option<Trouble> {
        if let V3::Denied(trouble) = self.v3 {
            Some(trouble)
        } else if self.known().is_none() {
            Some(Trouble::NotLoaded)
        } else {
            self.staleness(now_ms).map(|_| Trouble::Stale)
        }
    }

    pub(crate) fn revision(&self) -> i64 {
        self.revision
    }

    pub(crate) fn is_denied(&self) -> bool {
        matches!(self.v3, V3::Denied(_))
    }

    /// The prefixes that the user may not read, or only in part.
    pub(crate) fn unreadable(&self) -> Vec<String> {
        let is_denied = |span: &&Span| self.denied.iter().any(|gap| gap.span.overlaps(span));
        let denied = self.wanted.iter().filter(is_denied);
        denied
            .map(|span| String::from_utf8_lossy(&span.start).into_owned())
            .collect()
    }

    /// The reason why some keys of v2 are unknown.
    pub(crate) fn v2_error(&self) -> Option<&str> {
        let has_gap = self.directory.gaps().iter().any(|gap| gap.api == Api::V2);
        self.v2_error.as_deref().filter(|_| has_gap)
    }

    /// The reason of the last failure since the keys were current.
    pub(crate) fn last_error(&self) -> Option<&str> {
        self.last_error.as_deref()
    }

    pub(crate) fn syncs(&self) -> Syncs {
        self.syncs
    }

    /// Whether v2 may be read. etcd serves it to anyone, even while v3 refuses the user.
    pub(crate) fn follows_v2(&self) -> bool {
        self.v3 == V3::Known
    }

    /// The time at which a confirmation would end a grace period.
    pub(crate) fn confirmation_due_ms(&self) -> Option<u64> {
        self.directory.next_grace_end_ms()
    }

    /// The end of a key's grace period for a later process. That of a probed key has come, so that the
    /// process examines it at its first confirmation.
    pub(crate) fn saved_grace_end_ms(&self, key: &Key) -> Option<u64> {
        let end_ms = self.directory.grace_end_ms(key)?;
        let lost = self.losses.as_ref().zip(self.directory.entry(key));
        match lost.is_some_and(|(losses, entry)| losses.includes(entry)) {
            true => self.freshness.confirmed_ms().or(Some(end_ms)),
            false => Some(end_ms),
        }
    }

    /// The time at which it needs [`Input::Due`].
    pub(crate) fn review_due_ms(&self) -> Option<u64> {
        self.losses.as_ref()?.due_ms()
    }

    /// Whether a load may add keys that were discarded. A thorough look also tries without an
    /// estimate in favor, but ever more rarely, because all hosts then read all keys.
    pub(crate) fn lacks_keys(&mut self, is_thorough: bool) -> bool {
        if self.directory.evicted().next().is_none() {
            self.looks = 0;
            return self.is_denied();
        }
        let is_look = is_thorough && self.directory.may_have_shrunk();
        self.looks += u64::from(is_look);
        let is_due = self.looks.is_power_of_two() || self.looks.is_multiple_of(LOOKS_MAX);
        let lacks_keys = is_look && is_due || self.directory.has_room_for_evicted();
        // Other services must not get a grace period because of this one.
        if lacks_keys && self.load == Load::Idle {
            self.load = Load::Planned;
        }
        lacks_keys
    }

    /// See [`Directory::take_changes`].
    pub(crate) fn take_changes(&mut self) -> Option<BTreeSet<Key>> {
        self.directory.take_changes()
    }

    fn restore(&mut self, saved: Saved, now_ms: u64) {
        // The system's clock may have been set back, before the start or between two writes.
        let confirmed_ms = saved.confirmed_ms.min(now_ms);
        let Lacks { gaps, evicted } = saved.lacks.unwrap_or_else(|| {
            let gap = |span: &Span| Gap {
                why: Unknown::Unread,
                api: Api::V3,
                span: span.clone(),
            };
            Lacks {
                gaps: self.wanted.iter().map(gap).collect(),
                evicted: Vec::new(),
            }
        });
        self.directory.set_gaps(|_| true, gaps);
        self.directory.restore_evicted(evicted);

        for (key, one) in saved.keys {
            self.directory
                .put(key.api, &key.bytes, &one.value, one.lifetime);
            if let Some(end_ms) = one.grace_end_ms {
                // The key may have vanished after the last confirmation.
                let left_ms = end_ms.saturating_sub(saved.confirmed_ms);
                let left_ms = left_ms.min(STALE_AFTER_MS + GRACE_MS);
                self.directory.vanish(&key, Some(confirmed_ms + left_ms));
                // Probes have kept it, so its service was in use.
                if let Some(entry) = self.directory.entry(&key).filter(|_| left_ms == 0) {
                    self.directory.note_lookup(&entry.service);
                }
            }
        }

        for (key, reason) in saved.ignored {
            self.directory.put_ignored(&key, reason);
        }

        self.freshness = Freshness::restored(confirmed_ms);
        self.revision = saved.revision;
        self.v3 = V3::Known;
        self.has_read_v2 = true;
    }

    /// Removes a key that the cluster no longer has, unless probes may keep it.
    fn lose(&mut self, key: &Key, now_ms: u64) {
        match &mut self.losses {
            Some(losses) => losses.note(&mut self.directory, key, now_ms),
            None => self.directory.remove(key),
        }
    }

    fn prune(&mut self, now_ms: u64) {
        if now_ms >= self.pruned_ms + PRUNE_EVERY_MS {
            self.pruned_ms = now_ms;
            let may_return = |name: &str| self.losses.as_ref().is_some_and(|it| it.has(name));
            self.directory.prune_demand(may_return);
        }
    }

    fn report_staleness(&mut self, unreachable: Option<&str>, now_ms: u64) {
        let uptime_ms = now_ms - self.started_ms;
        if uptime_ms < STARTING_MS || self.is_denied() || self.staleness(now_ms).is_none() {
            return;
        }

        let error = unreachable.or(self.last_error()).map(str::to_owned);
        if self.v3 == V3::Known {
            self.report(Trouble::Stale, error);
        } else if error.is_some() || uptime_ms >= FIRST_LOAD_MS {
            self.report(Trouble::Unknown, error);
        }
    }

    fn report(&mut self, trouble: Trouble, error: Option<String>) {
        if self.logged.replace(trouble) != Some(trouble) {
            self.log(Notice::Trouble { trouble, error });
        }
    }

    /// Reports the result of [`Directory::put`].
    fn report_skipped(&mut self, key: &[u8], reason: Option<String>) {
        if let Some(reason) = reason {
            let key = key.to_vec();
            self.log(Notice::Skipped { key, reason });
        }
    }

    fn log(&mut self, notice: Notice) {
        self.effects.push(Effect::Log(notice));
    }
}
