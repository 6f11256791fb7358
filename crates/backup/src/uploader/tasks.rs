//! Schedules the work besides the log: listings, bases, hashes, proofs and clean-ups.

use std::sync::Arc;

use state::ReadView;

use super::cursor::{Cursor, line_of};
use super::{Note, Now, Uploader};
use crate::jobs::{BaseJob, NoBase, Outcome, Work};
use crate::{
    DAY_MS, Done, HOUR_MS, History, Inventory, Kind, Object, Point, Problem, Retention, Task,
};

/// Time between a change that leaves surplus objects and their removal.
const TIDY_AFTER_MS: u64 = 20_000;
/// Each object beyond this number delays the next listing by this time, up to an hour.
const SURVEY_COST: (u64, u64) = (2_000, 5);
/// The pause after a base that met corrupt data doubles from the first to the second.
const UNREADABLE_PAUSE_MS: (u64, u64) = (5_000, 600_000);
/// Time between two listings, with uploads and without any.
const SURVEY_EVERY_MS: (u64, u64) = (HOUR_MS, 6 * HOUR_MS);
/// Hashes are recorded soon after a base, then less and less often.
const HASHES_AFTER_MS: (u64, u64) = (5_000, 600_000);
/// Pause after a proof that could not be made, or that has found damage again.
const PROOF_PAUSE_MS: u64 = HOUR_MS / 6;
/// Pause after finding another cluster's repository.
const FOREIGN_PAUSE_MS: u64 = 60_000;

/// Times are by [`Now::mono_ms`].
#[derive(Default)]
pub(super) struct Schedule {
    pub(super) survey_at: u64,
    /// The newest restorable point when the running listing began.
    expected: Option<Point>,
    /// A large listing is not repeated soon, whatever calls for it.
    survey_not_before: u64,
    /// Number of objects in the last listing, and whether its inventory had to omit some.
    pub(super) objects: u64,
    has_omitted: bool,
    surplus: Vec<Object>,
    /// Clean-ups that have failed in a row.
    tidy_failures: u32,
    /// Time of the first failure of a base that is still due, and the last reason.
    pub(super) overdue: Option<(u64, String)>,
    unreadable_pause_ms: u64,
    began: u64,
    base_not_before: u64,
    /// Time of the newest base, and [`crate::tail::Tail::total_bytes`] then.
    based: (u64, u64),
    /// The same for the running base, and whether it is to be proven.
    basing: (u64, bool),
    /// Index and time of the newest hashes.
    hashed: (u64, u64),
    /// The data to hash when the store has the log up to there.
    to_hash: Option<(Point, Arc<ReadView>)>,
    /// The newest base is ours, and waits for its proof.
    is_fresh: bool,
    proof_not_before: u64,
    /// Bases before this index are known to be damaged.
    sound_from: u64,
    /// The reason why the last proof could not be made.
    pub(super) unprovable: Option<String>,
    /// The difference of the two clocks, and the end of the distrust after it has changed.
    clocks: Option<(i64, u64)>,
}

impl Schedule {
    pub(super) fn tidy_soon(&mut self, now: Now) {
        let pause_ms = HOUR_MS.min(TIDY_AFTER_MS << self.tidy_failures.min(16));
        self.survey_at = self.survey_at.min(now.mono_ms + pause_ms);
    }

    pub(super) fn uploaded(&mut self, now: Now) {
        self.survey_at = self.survey_at.min(now.mono_ms + SURVEY_EVERY_MS.0);
    }

    fn tidied(&mut self, is_done: bool, now: Now) {
        self.tidy_failures = if is_done { 0 } else { self.tidy_failures + 1 };
        if is_done && self.has_omitted {
            // There is more to remove than one inventory holds.
            self.survey_not_before = 0;
            self.tidy_soon(now);
        }
    }

    /// Returns the text of the failure.
    fn no_base(&mut self, why: &NoBase, now: Now) -> String {
        if let NoBase::Unreadable(_) = why {
            let (least, most) = UNREADABLE_PAUSE_MS;
            self.unreadable_pause_ms = (2 * self.unreadable_pause_ms).clamp(least, most);
            self.base_not_before += self.unreadable_pause_ms;
        }
        let since = self.overdue.take().map_or(now.mono_ms, |(since, _)| since);
        self.overdue.insert((since, why.text())).1.clone()
    }

    /// After a leap of the wall clock, everything would look old. Nothing goes by age for a day.
    fn trusts_clock(&mut self, now: Now) -> bool {
        let offset = now.wall_ms as i64 - now.mono_ms as i64;
        let (known, until) = self.clocks.get_or_insert((offset, 0));
        if known.abs_diff(offset) > HOUR_MS {
            (*known, *until) = (offset, now.mono_ms + DAY_MS);
        }
        now.mono_ms >= *until
    }
}

impl Uploader {
    /// The next task, if one is due.
    pub fn next_task(&mut self, now: Now) -> Option<Task> {
        self.leads?;
        // A view keeps memory and files.
        (self.schedule.to_hash).take_if(|_| self.uploads.failures > 0);
        if self.tasks.is_busy || now.mono_ms < self.tasks.not_before {
            return None;
        }
        let work = self.next_work(now)?;
        (self.tasks.is_busy, self.schedule.began) = (true, now.mono_ms);
        let epoch = self.epoch;
        Some(Task { epoch, work })
    }

    fn next_work(&mut self, now: Now) -> Option<Work> {
        let (schedule, options) = (&mut self.schedule, &self.options);
        let cursor = self.cursor.as_ref();
        let survey_at = schedule.survey_at.max(schedule.survey_not_before);
        let Some(cursor) = cursor.filter(|_| now.mono_ms < survey_at) else {
            schedule.expected = cursor.and_then(|cursor| cursor.restorable);
            return Some(Work::Survey);
        };
        // First, because the store may be full.
        if !schedule.surplus.is_empty() {
            return Some(Work::Remove(std::mem::take(&mut schedule.surplus)));
        }
        let (line, at, view) = (cursor.line, self.tail.last, self.view.clone());
        let base = cursor.base.map_or(0, |base| base.index);
        let is_older = |since: u64, age| now.mono_ms.saturating_sub(since) >= age;
        let is_unproven = |age| options.proves && cursor.proven_ms.is_none_or(|t| is_older(t, age));
        let wants_proof =
            is_unproven(options.interval_ms) && now.mono_ms >= schedule.proof_not_before;
        let is_changed = self.tail.changed > base;
        let log_bytes = self.tail.total_bytes - schedule.based.1;
        let is_long = log_bytes >= options.sizes.base_after_bytes.max(2 * view.live_bytes());
        let wants_base = !cursor.is_whole()
            || cursor.base_recipients != options.recipients
            || is_changed && (is_long || is_older(schedule.based.0, options.interval_ms))
            || wants_proof && !schedule.is_fresh && (is_changed || cursor.proven < base);
        schedule.overdue.take_if(|_| !wants_base);
        let is_provable = schedule.is_fresh && now.mono_ms >= schedule.proof_not_before;
        if cursor.is_whole() && (is_provable || wants_proof && !wants_base) {
            let (index, time_ms) = (base, now.wall_ms);
            return Some(Work::Prove {
                line,
                first: schedule.sound_from,
                record: (cursor.proven < base).then_some(Kind::Proof { index, time_ms }),
            });
        }
        if wants_base && now.mono_ms >= schedule.base_not_before {
            let is_to_prove = is_unproven(options.interval_ms / 2);
            (schedule.basing, schedule.is_fresh) = ((self.tail.total_bytes, is_to_prove), false);
            self.tail.close();
            self.options.salt = self.options.salt.wrapping_add(1);
            return Some(Work::Base(BaseJob {
                line,
                at,
                view,
                id: self.options.salt,
                recipients: self.options.recipients,
                part_bytes: self.options.sizes.part_bytes,
                is_to_prove,
            }));
        }
        let pause = schedule.hashed.1.saturating_sub(schedule.based.0);
        let pause = pause.clamp(HASHES_AFTER_MS.0, HASHES_AFTER_MS.1);
        let is_unhashed = self.tail.changed > schedule.hashed.0.max(base);
        if is_unhashed && cursor.is_whole() && is_older(schedule.hashed.1, pause) {
            (schedule.hashed, self.flush_to) = ((at.index, now.mono_ms), at.index);
            schedule.to_hash = Some((at, view));
        }
        let stored = cursor.restorable.map_or(0, |point| point.index);
        let (at, view) = schedule.to_hash.take_if(|(at, _)| at.index <= stored)?;
        Some(Work::Hashes(line, at, view))
    }

    /// Takes the result of [`Uploader::next_task`].
    pub fn done(&mut self, done: Done, now: Now) {
        self.tasks.is_busy = false;
        if done.epoch != self.epoch {
            return;
        }
        let mut pause_ms = 0;
        let failure = match done.outcome {
            Outcome::Surveyed(Ok(inventory)) => {
                let refusal = self.surveyed(&inventory, now).err();
                pause_ms = refusal.as_ref().map_or(0, |_| FOREIGN_PAUSE_MS);
                refusal
            }
            Outcome::Surveyed(Err(why)) => Some(why),
            Outcome::Based(at, outcome) => {
                self.based(at, outcome.is_ok(), now);
                outcome.err().map(|why| self.schedule.no_base(&why, now))
            }
            Outcome::Proven(outcome) => {
                self.proven(outcome, now);
                return;
            }
            Outcome::Hashed(outcome) => outcome.err(),
            Outcome::Tidied(outcome) => {
                self.schedule.tidied(outcome.is_ok(), now);
                outcome.err()
            }
        };
        // Nothing may follow that would show the end of the trouble.
        if failure.is_some() {
            self.schedule.tidy_soon(now);
        }
        self.ended(|this| &mut this.tasks, failure, now);
        self.tasks.not_before += pause_ms;
    }

    fn surveyed(&mut self, inventory: &Inventory, now: Now) -> Result<(), String> {
        let own = self.cursor.as_ref().map(|cursor| cursor.line);
        let line = line_of(inventory, &mut self.tail, own, self.options.cluster_id);
        let line = line.inspect_err(|_| {
            self.set_cursor(None);
            self.behind_since.get_or_insert(now.mono_ms);
        })?;
        let (history, none) = (inventory.lines.get(&line), History::default());
        let (is_new, history) = (history.is_none(), history.unwrap_or(&none));
        let restorable = history.restorable();
        if own != Some(line) {
            let mut cursor = Cursor::new(line, history, &self.tail, now);
            let finding = self.findings.last().max(history.findings().next());
            if let Some(finding) = finding {
                cursor.suspect(finding);
            }
            self.notes.push(match is_new {
                true => Note::Began(line),
                false => Note::Continued(line),
            });
            let finding = finding.filter(|_| cursor.is_suspect());
            self.notes.extend(finding.map(Note::Suspect));
            let is_gap = !is_new && !cursor.is_whole() && !cursor.is_suspect();
            let base = cursor.base;
            self.set_cursor(Some(cursor));
            let based = base.map_or(now.mono_ms, |base| now.at(base.time_ms));
            self.schedule.based = (based, self.tail.total_bytes);
            self.schedule.hashed = (restorable.map_or(0, |point| point.index), now.mono_ms);
            self.behind_since.get_or_insert(now.mono_ms);
            // Otherwise a member that restarts from a checkpoint could not join the log.
            self.flush_to = self.tail.last.index;
            if is_gap {
                self.fell_behind(restorable, now);
            } else {
                self.advanced();
            }
        } else if restorable.is_none() && inventory.omitted.horizon.is_some() {
            // The log since the last base has more objects than an inventory holds.
            let cursor = self.cursor.as_mut().expect("it has its own line");
            cursor.lost(None, self.tail.last.index);
        } else if restorable.map(|p| p.index) < self.schedule.expected.map(|p| p.index) {
            let what = "objects have vanished from the store".to_owned();
            let problem = (history.problems().into_iter()).find(|p| p.good == restorable);
            let good = restorable;
            self.damaged(problem.unwrap_or(Problem { what, good }), now);
        }
        let retention = match self.schedule.trusts_clock(now) {
            true => self.options.retention,
            false => Retention::FOR_EVER,
        };
        self.schedule.surplus = retention.surplus(inventory, now.wall_ms);
        self.schedule.survey_at = now.mono_ms + SURVEY_EVERY_MS.1;
        self.schedule.objects = inventory.count();
        self.schedule.has_omitted = inventory.omitted.count > 0;
        let cost_ms = self.schedule.objects.saturating_sub(SURVEY_COST.0) * SURVEY_COST.1;
        self.schedule.survey_not_before = now.mono_ms + cost_ms.min(HOUR_MS);
        Ok(())
    }

    fn fell_behind(&mut self, good: Option<Point>, now: Now) {
        self.notes.push(Note::Gap(good));
        let since = good.map_or(now.mono_ms, |good| now.at(good.time_ms));
        self.behind_since = Some(self.behind_since.map_or(since, |old| old.min(since)));
    }

    /// Replaces what the store has lost by a new base.
    fn damaged(&mut self, problem: Problem, now: Now) {
        let cursor = self.cursor.as_mut().expect("a result of this epoch");
        cursor.lost(problem.good, self.tail.last.index);
        (cursor.damage, cursor.proven) = (Some(problem.clone()), 0);
        cursor.proven_ms = cursor.proven_ms.filter(|_| !self.options.proves);
        self.schedule.sound_from = self.tail.last.index;
        self.counts.damages += 1;
        let good = problem.good;
        self.notes.push(Note::Damaged(problem));
        self.fell_behind(good, now);
    }

    fn based(&mut self, at: Point, is_stored: bool, now: Now) {
        let (schedule, cursor) = (&mut self.schedule, self.cursor.as_mut());
        // A store that is slower than the writes must not get one base after the other.
        schedule.base_not_before = now.mono_ms + (now.mono_ms - schedule.began);
        let Some(cursor) = cursor.filter(|_| is_stored) else {
            return;
        };
        cursor.based(at);
        (schedule.overdue, schedule.unreadable_pause_ms) = (None, 0);
        cursor.base_recipients = self.options.recipients;
        cursor.damage.take_if(|_| !self.options.proves);
        (schedule.based, schedule.is_fresh) =
            ((schedule.began, schedule.basing.0), schedule.basing.1);
        schedule.hashed = (at.index, schedule.began);
        schedule.tidy_soon(now);
        self.flush_to = self.flush_to.max(at.index);
        self.counts.bases += 1;
        self.notes.push(Note::Based(at));
        self.advanced();
    }

    fn proven(&mut self, outcome: Result<Vec<Problem>, String>, now: Now) {
        let cursor = self.cursor.as_mut().expect("a result of this epoch");
        let schedule = &mut self.schedule;
        schedule.unprovable = None;
        match outcome.map(|problems| problems.into_iter().next()) {
            Ok(None) => {
                cursor.proven = cursor.base.map_or(0, |base| base.index);
                (cursor.proven_ms, cursor.damage) = (Some(schedule.began), None);
                schedule.is_fresh = false;
                self.notes.push(Note::Proven);
            }
            Ok(Some(problem)) => {
                if cursor.damage.is_some() {
                    schedule.proof_not_before = now.mono_ms + PROOF_PAUSE_MS;
                }
                schedule.is_fresh = false;
                self.damaged(problem, now);
            }
            Err(why) => {
                let why = format!("the backups can't be proven now: {why}");
                schedule.proof_not_before = now.mono_ms + PROOF_PAUSE_MS;
                schedule.unprovable = Some(why.clone());
                self.counts.failures += 1;
                self.notes.push(Note::Failed(why));
            }
        }
    }
}
