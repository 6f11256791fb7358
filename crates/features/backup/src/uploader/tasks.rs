//! Schedules all work except log uploads: scans, full backups, hashes, restore tests and cleanups.

use super::reconcile::Obstacle;
use super::{Now, State, Uploader, UploaderEvent};
use crate::cleanup::Cleaned;
use crate::jobs::{FailedFullBackup, FullBackupJob, Outcome, Work};
use crate::recent_uploads::RecentUploads;
use crate::{Done, Gap, HOUR_MS, Kind, Object, Point, Problem, Scope, StoreErrorKind, Task};

/// Hashes are recorded soon after a full backup, then at growing intervals.
const HASHES_AFTER_MS: (u64, u64) = (5_000, 600_000);
/// Backoff after a restore test that could not run, or that found corruption again.
const RESTORE_TEST_PAUSE_MS: u64 = HOUR_MS / 6;
/// Pause after finding another cluster's repository.
const FOREIGN_PAUSE_MS: u64 = 60_000;
/// Time between two checks that a directory still has the last upload.
const PROBE_EVERY_MS: u64 = 5_000;

impl Uploader {
    /// The next task, if one is due.
    pub fn next_task(&mut self, now: Now) -> Option<Task> {
        // A view keeps memory and files.
        (self.schedule.to_hash).take_if(|_| self.uploads.failures > 0);
        if self.tasks.is_busy || now.mono_ms < self.tasks.not_before {
            return None;
        }
        let work = match self.state {
            State::Follower(_) => self.next_check(now)?,
            State::Listing(_) if self.awaits_lineage_id() => return None,
            State::Listing(_) => match self.schedule.claim.take() {
                Some(claim) => Work::Claim(claim),
                None => Work::RepositoryScan(Scope::RECENT, RecentUploads::default()),
            },
            State::Uploading(..) => self.next_work(now)?,
        };
        (self.tasks.is_busy, self.schedule.began) = (true, now.mono_ms);
        let epoch = self.epoch;
        Some(Task { epoch, work })
    }

    fn next_work(&mut self, now: Now) -> Option<Work> {
        // Logs a gap before a full backup can close it.
        if !self.options.settings.reads_wal && !self.uploads.is_busy {
            self.next_backlog(now);
        }

        let (schedule, options) = (&mut self.schedule, &self.options);
        let cursor = self.state.cursor().expect("it is uploading");
        if now.mono_ms >= schedule.scan_at.max(schedule.scan_not_before) {
            schedule.expected = cursor.restorable;
            return Some(Work::RepositoryScan(
                schedule.scope(),
                cursor.written.clone(),
            ));
        }
        if let Some(object) = cursor.sentinel
            && options.is_directory
            && now.mono_ms >= schedule.probe_at
        {
            return Some(Work::Probe(object));
        }
        // First, because the store may be full.
        if let Some(cleanup) = schedule.cleanup.take() {
            return Some(Work::Remove(cleanup));
        }
        if let Some(claim) = schedule.claim.take() {
            return Some(Work::Claim(claim));
        }
        if let Some(record) = schedule.retention_record.take() {
            return Some(Work::Mark(cursor.timeline, record));
        }
        let (timeline, at, view) = (cursor.timeline, self.tail.last, self.view.clone());
        let full_backup = cursor
            .full_backup
            .map_or(0, |full_backup| full_backup.index);
        let is_older = |since: u64, age| now.mono_ms.saturating_sub(since) >= age;
        let is_unproven = |age| {
            options.settings.tests_restores && cursor.verified_ms.is_none_or(|t| is_older(t, age))
        };
        let wants_restore_test = is_unproven(options.settings.interval_ms)
            && now.mono_ms >= schedule.restore_test_not_before;
        let is_changed = self.tail.changed > full_backup;
        let log_bytes = self.tail.total_bytes - schedule.full_backup_stored.1;
        let is_long = log_bytes
            >= options
                .sizes
                .full_backup_after_bytes
                .max(2 * view.live_bytes());
        let wants_full_backup = !cursor.is_streaming()
            || cursor.full_backup_recipients != options.recipients
            || is_changed
                && (is_long
                    || is_older(schedule.full_backup_stored.0, options.settings.interval_ms))
            || wants_restore_test
                && !schedule.is_fresh
                && (is_changed || cursor.verified < full_backup);
        schedule.overdue.take_if(|_| !wants_full_backup);
        let is_provable = schedule.is_fresh && now.mono_ms >= schedule.restore_test_not_before;
        if cursor.is_streaming() && (is_provable || wants_restore_test && !wants_full_backup) {
            let (index, time_ms) = (full_backup, now.wall_ms);
            return Some(Work::TestRestore {
                timeline,
                first: schedule.intact_from,
                written: cursor.written.clone(),
                record: (cursor.verified < full_backup)
                    .then_some(Kind::RestoreTest { index, time_ms }),
            });
        }
        if wants_full_backup && now.mono_ms >= schedule.full_backup_not_before {
            let needs_restore_test = is_unproven(options.settings.interval_ms / 2);
            (schedule.basing, schedule.is_fresh) =
                ((self.tail.total_bytes, needs_restore_test), false);
            self.tail.close();
            self.options.salt = self.options.salt.wrapping_add(1);
            return Some(Work::FullBackup(FullBackupJob {
                timeline,
                at,
                view: view.lent().into(),
                id: self.options.salt,
                recipients: self.options.recipients,
                part_bytes: self.options.sizes.part_bytes,
                needs_restore_test,
            }));
        }
        let pause = schedule
            .hashed
            .1
            .saturating_sub(schedule.full_backup_stored.0);
        let pause = pause.clamp(HASHES_AFTER_MS.0, HASHES_AFTER_MS.1);
        let pause = pause.max(options.settings.upload_interval_ms);
        let is_unhashed = self.tail.changed > schedule.hashed.0.max(full_backup);
        if is_unhashed && cursor.is_streaming() && is_older(schedule.hashed.1, pause) {
            (schedule.hashed, self.flush_to) = ((at.index, now.mono_ms), at.index);
            schedule.to_hash = Some((at, view.lent().into()));
            self.uploads.expedite(now);
        }
        let stored = cursor.restorable.map_or(0, |point| point.index);
        let (at, view) = schedule.to_hash.take_if(|(at, _)| at.index <= stored)?;
        Some(Work::Hashes(timeline, at, view))
    }

    /// Takes the result of [`Uploader::next_task`].
    pub fn done(&mut self, done: Done, now: Now) {
        self.tasks.is_busy = false;
        if done.epoch != self.epoch {
            return;
        }
        let mut pause_ms = 0;
        let failure = match done.outcome {
            Outcome::Checked(outcome) => return self.checked(outcome, now),
            Outcome::Marked => return,
            Outcome::Probed(outcome) => {
                self.schedule.probe_at = now.mono_ms + PROBE_EVERY_MS;
                // The listing finds the cause, and reports it.
                if outcome.is_err_and(|why| why.kind != StoreErrorKind::Retryable) {
                    self.schedule.scan_now();
                }
                return;
            }
            Outcome::Claimed(outcome) => {
                self.schedule.claimed = outcome.as_ref().ok().copied();
                outcome.err().map(String::from)
            }
            Outcome::Scanned(Ok((scan, others))) => {
                self.schedule.obstacle = self.scanned(scan, &others, now).err();
                match &self.schedule.obstacle {
                    // Only a stored claim ends an earlier failure.
                    None if self.schedule.claim.is_some() => return,
                    None => None,
                    Some(Obstacle::Paused(why)) => Some((*why).to_owned()),
                    Some(Obstacle::Foreign(why)) => {
                        pause_ms = FOREIGN_PAUSE_MS;
                        Some(why.clone())
                    }
                }
            }
            Outcome::Scanned(Err(why)) => {
                self.schedule.obstacle = None;
                if self.uploads.failures == 0 {
                    self.schedule.scan_failed(why.clone(), now);
                }
                Some(why)
            }
            Outcome::FullBackupStored(at, outcome) => {
                self.full_backup_stored(at, outcome, now).err()
            }
            Outcome::RestoreTested(outcome) => {
                self.verified(outcome, now);
                return;
            }
            Outcome::Hashed(outcome) => outcome.err(),
            Outcome::Tidied(Ok(cleaned)) => {
                self.tidied(&cleaned, now);
                None
            }
            Outcome::Tidied(Err(why)) => {
                self.schedule.tidy_failures += 1;
                Some(why.message)
            }
        };
        // Nothing may follow that would show the end of the trouble.
        if failure.is_some() {
            self.schedule.tidy_soon(now);
        }
        self.ended(|this| &mut this.tasks, failure, now);
        self.tasks.not_before += pause_ms;
    }

    /// A denied deletion is no failure: append-only buckets and legal holds are intended.
    fn tidied(&mut self, cleaned: &Cleaned, now: Now) {
        if let Some(why) = &cleaned.refusal {
            self.counts.failures += u64::from(why.kind != StoreErrorKind::Denied);
            if self.schedule.undeletable == 0 {
                self.events
                    .push(UploaderEvent::Undeletable(why.to_string()));
            }
        }
        self.schedule.tidied(cleaned, now);
    }

    pub(super) fn fell_behind(&mut self, good: Option<Point>, now: Now) {
        self.events.push(UploaderEvent::Gap(good));
        let until = self.tail.last;
        self.schedule.gap = good.map(|after| Gap { after, until });
        let since = good.map_or(now.mono_ms, |good| now.at(good.time_ms));
        self.behind_since = Some(self.behind_since.map_or(since, |old| old.min(since)));
    }

    /// Schedules a full backup to replace the data that the store has lost.
    pub(super) fn corrupt(&mut self, problem: Problem, now: Now) {
        let cursor = self.state.cursor_mut().expect("a result of this epoch");
        cursor.lost(problem.good, self.tail.last.index);
        (cursor.corruption, cursor.verified) = (Some(problem.clone()), 0);
        cursor.verified_ms = cursor
            .verified_ms
            .filter(|_| !self.options.settings.tests_restores);
        self.schedule.intact_from = self.tail.last.index;
        self.schedule.corrupt(now);
        self.counts.corruptions += 1;
        let good = problem.good;
        self.events.push(UploaderEvent::Corrupt(problem));
        self.fell_behind(good, now);
    }

    fn full_backup_stored(
        &mut self,
        at: Point,
        outcome: Result<Vec<Object>, FailedFullBackup>,
        now: Now,
    ) -> Result<(), String> {
        let cursor = self.state.cursor_mut().expect("a result of this epoch");
        let schedule = &mut self.schedule;
        schedule.full_backup_ended(now);
        let objects = outcome
            .map_err(|failed| schedule.full_backup_failed(&failed, cursor.is_streaming(), now))?;
        cursor.sentinel = cursor.sentinel.or(objects.last().copied());
        for object in objects {
            cursor.written.push(object);
        }
        cursor.full_backup_stored(at);
        (schedule.overdue, schedule.wasted_full_backups) = (None, 0);
        cursor.full_backup_recipients = self.options.recipients;
        cursor
            .corruption
            .take_if(|_| !self.options.settings.tests_restores);
        (schedule.full_backup_stored, schedule.is_fresh) =
            ((schedule.began, schedule.basing.0), schedule.basing.1);
        schedule.hashed = (at.index, schedule.began);
        schedule.tidy_soon(now);
        self.flush_to = self.flush_to.max(at.index);
        self.counts.full_backups += 1;
        self.events.push(UploaderEvent::FullBackupStored(at));
        self.uploads.expedite(now);
        self.advanced();
        Ok(())
    }

    fn verified(&mut self, outcome: Result<Vec<Problem>, String>, now: Now) {
        let cursor = self.state.cursor_mut().expect("a result of this epoch");
        let schedule = &mut self.schedule;
        schedule.restore_test_error = None;
        match outcome.map(|problems| problems.into_iter().next()) {
            Ok(None) => {
                cursor.verified = cursor
                    .full_backup
                    .map_or(0, |full_backup| full_backup.index);
                (cursor.verified_ms, cursor.corruption) = (Some(schedule.began), None);
                schedule.is_fresh = false;
                self.events.push(UploaderEvent::RestoreTested);
            }
            Ok(Some(problem)) => {
                if cursor.corruption.is_some() {
                    schedule.restore_test_not_before = now.mono_ms + RESTORE_TEST_PAUSE_MS;
                }
                schedule.is_fresh = false;
                self.corrupt(problem, now);
            }
            Err(why) => {
                let why = format!("cannot run the restore test: {why}");
                schedule.restore_test_not_before = now.mono_ms + RESTORE_TEST_PAUSE_MS;
                schedule.restore_test_error = Some(why.clone());
                self.counts.failures += 1;
                self.events.push(UploaderEvent::Failed(why));
            }
        }
    }
}
