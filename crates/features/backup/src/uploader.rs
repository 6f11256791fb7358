//! Decides what a member uploads, and when. Only the leader does.
//!
//! A driver passes every view to [`Uploader::published`], and has two threads. One asks for
//! [`Uploader::next_upload`], the other for [`Uploader::next_task`], about ten times a second; each returns
//! its result before it asks again.
//!
//! A new leader lists the repository, and finds its timeline by comparing the newest entry there with
//! its own log. The module `states` has the state diagram.

mod cursor;
mod findings;
mod reconcile;
mod resume;
mod schedule;
mod standby;
mod states;
mod tasks;
mod timeline;

use std::sync::Arc;

use proto::raftpb::Entry;
use state::ReadView;

pub use self::reconcile::Obstacle;
use crate::jobs::Entries;
use crate::tail::Tail;
use crate::waypoints::Waypoints;
use crate::{
    Conflict, Finding, Gap, LogSegment, Point, Policy, Problem, Retention, StoreErrorKind,
    Timeline, Upload, Uploaded, Waypoint,
};
use findings::Findings;
use schedule::{Schedule, backoff_ms};
use standby::Standby;
use states::{Leadership, State};

/// Longest delay of the log that a full backup or hashes wait for, whatever the upload interval.
const EXPEDITED_MS: u64 = 800;
/// First and longest pause after a failure.
const BACKOFF_MS: (u64, u64) = (250, 8_000);
/// A follower keeps uploaded entries, and those of this age, only up to [`Sizes::segment_bytes`].
const STALE_MS: u64 = 60_000;
/// A failure that lasts is logged this often, and so is a change that waits this long.
const REMIND_MS: u64 = 60_000;

/// The time by two clocks.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// Never jumps. It must be at least [`Now::wall_ms`] at the start, so that it can name the past.
    pub mono_ms: u64,
    /// Since 1970.
    pub wall_ms: u64,
}

/// The operator's choices for an [`Uploader`]. They come from the options, and are passed whole.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// Interval between full backups, and between restore tests.
    pub interval_ms: u64,
    /// Time between two uploads of the log, unless much of it is waiting.
    pub upload_interval_ms: u64,
    pub tests_restores: bool,
    pub retention: Retention,
    /// See [`Policy::explicit_retention`].
    pub explicit_retention: [bool; 3],
    /// Without recipients, the member may continue encrypted backups in plain text.
    pub allows_unencrypted: bool,
    /// Entries that are no longer in memory are read from the WAL.
    pub reads_wal: bool,
}

/// The [`Settings`] of an [`Uploader`], and the facts about its cluster and repository.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    pub cluster_id: u64,
    /// A random starting value for the IDs of full backups. It also seeds the jitter of retries.
    pub salt: u32,
    /// Checksum of the encryption recipients, or 0 without any. A change triggers a full backup.
    pub recipients: u32,
    /// The repository is a directory, so the same URL may name a different one on each machine.
    pub is_directory: bool,
    /// The timeline of this member's last [`UploaderEvent::Began`] or [`UploaderEvent::Continued`], and the term
    /// in which it led then, if they are known.
    pub previous_timeline: Option<(Timeline, u64)>,
    pub settings: Settings,
    pub sizes: Sizes,
}

impl Options {
    #[must_use]
    pub fn policy(&self) -> Policy {
        Policy {
            recipients: self.recipients,
            retention: self.settings.retention,
            explicit_retention: self.settings.explicit_retention,
        }
    }
}

/// Bounds. Those in bytes are before compression, except for `run_bytes`.
#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    /// Limit on entries that await upload in memory.
    pub tail_bytes: usize,
    pub segment_bytes: usize,
    pub part_bytes: usize,
    /// Small log segments are merged when they reach this count or this total size.
    pub run_segments: usize,
    pub run_bytes: usize,
    /// A full backup is due after this much log, if that is also twice the size of the data.
    pub full_backup_after_bytes: u64,
}

impl Default for Sizes {
    fn default() -> Sizes {
        Sizes {
            tail_bytes: 64 << 20,
            segment_bytes: 4 << 20,
            part_bytes: 2 << 20,
            run_segments: 128,
            run_bytes: 1 << 20,
            full_backup_after_bytes: 1 << 30,
        }
    }
}

/// An event that the uploader reports for the member to log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UploaderEvent {
    Began(Timeline),
    Continued(Timeline),
    /// The log has a gap after this point, so a full backup follows.
    Gap(Option<Point>),
    /// The newest full backup predates this finding, so another one follows.
    Suspect(Finding),
    FullBackupStored(Point),
    RestoreTested,
    Corrupt(Problem),
    Failed(String),
    /// A follower could not take over the uploads.
    Unusable(String),
    /// The store refuses to delete surplus objects.
    Undeletable(String),
    /// Another timeline, and its newest point.
    Conflict(Conflict, Timeline, Point),
    Recovered,
    /// A change has waited this long, although nothing has failed.
    Slow(u64),
    ClockWentBack(u64),
}

/// The state of backups, as this member knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    pub is_uploading: bool,
    pub timeline: Option<Timeline>,
    pub restorable: Option<Point>,
    pub full_backup: Option<Point>,
    /// Age of the oldest change that can't be restored yet. 0 without one.
    pub behind_ms: u64,
    /// Time since the last restore test or, without one, since this member became leader. 0 if
    /// tests are off.
    pub unverified_ms: u64,
    pub is_verified: bool,
    /// A failure that has not passed.
    pub last_error: Option<String>,
    /// Corruption found by the last restore test.
    pub corruption: Option<Problem>,
    /// Time since the first failure of a full backup that is still due, or 0.
    pub full_backup_overdue_ms: u64,
    /// The newest gap within the retention of the log.
    pub gap: Option<Gap>,
    /// The repository lacked this member's timeline when the uploads began at this point.
    pub vanished_before: Option<Point>,
    /// The recorded retention, if it exceeds the options of all voters.
    pub retention_override: Option<Retention>,
    /// Number of objects at the last listing.
    pub objects: u64,
    /// Surplus objects that the last cleanup had to leave.
    pub undeletable: u64,
    /// Number of other timelines with a [`Conflict`].
    pub conflicts: u64,
    /// The timeline that this cluster left when it started over with less data, and its end.
    pub lost: Option<(Timeline, Point)>,
    pub obstacle: Option<Obstacle>,
    pub failures: u64,
    pub corruptions: u64,
    pub full_backups: u64,
}

/// One of the two threads.
#[derive(Default)]
struct Lane {
    is_busy: bool,
    not_before: u64,
    failures: u32,
    last_error: Option<String>,
}

impl Lane {
    /// Shortens the upload interval once, but not the pause after a failure.
    fn expedite(&mut self, now: Now) {
        if self.failures == 0 {
            self.not_before = self.not_before.min(now.mono_ms + EXPEDITED_MS);
        }
    }
}

/// The backups of one member.
pub struct Uploader {
    options: Options,
    tail: Tail,
    waypoints: Waypoints,
    /// Up to this index, the waypoints of the previous process have better times than the tail.
    recalled: u64,
    /// See [`Uploader::mark_late`].
    late: u64,
    /// See [`Uploader::position`].
    position: u64,
    /// The data at the end of the tail.
    view: Arc<ReadView>,
    findings: Findings,
    state: State,
    /// Counts the changes that make running jobs pointless.
    epoch: u64,
    uploads: Lane,
    tasks: Lane,
    schedule: Schedule,
    /// Time of the oldest change that can't be restored yet.
    behind_since: Option<u64>,
    /// Entries up to this index are uploaded even if they change nothing.
    flush_to: u64,
    reminded: Option<u64>,
    counts: Status,
    /// The driver takes them after each call.
    events: Vec<UploaderEvent>,
}

fn point_of(view: &ReadView, now: Now) -> Point {
    Point {
        index: view.applied().0,
        term: view.applied().1,
        revision: view.revision(),
        time_ms: now.wall_ms,
        mark: 0,
    }
}

impl Uploader {
    /// For a member that starts with this view.
    #[must_use]
    pub fn new(options: Options, view: Arc<ReadView>, now: Now) -> Uploader {
        let mut findings = Findings::default();
        findings.of_view(&view);
        let mut waypoints = Waypoints::default();
        waypoints.push(Waypoint::detached(point_of(&view, now)));
        Uploader {
            waypoints,
            recalled: 0,
            late: 0,
            position: 0,
            options,
            findings,
            tail: Tail::new(point_of(&view, now), 0),
            view,
            state: State::Follower(Standby::default()),
            epoch: 0,
            uploads: Lane::default(),
            tasks: Lane::default(),
            schedule: Schedule::new(options.salt),
            behind_since: None,
            flush_to: 0,
            reminded: None,
            counts: Status::default(),
            events: Vec::new(),
        }
    }

    /// Starts over, as after a restart of the member, but keeps the counters and the findings. `view` is
    /// the newest one, unless [`Uploader::published`] has taken that. Results of earlier jobs are ignored.
    pub fn reset(&mut self, view: Option<Arc<ReadView>>, now: Now) {
        let view = view.unwrap_or_else(|| self.view.clone());
        let old = std::mem::replace(self, Uploader::new(self.options, view, now));
        (self.epoch, self.counts, self.findings) = (old.epoch + 1, old.counts, old.findings);
        self.findings.of_view(&self.view);
        self.counts.failures += 1;
    }

    /// Takes the next view, and the entries that lead to it. Without them, it is from a snapshot or has the
    /// same data.
    pub fn published(&mut self, entries: &[Entry], view: Arc<ReadView>, now: Now) {
        if !entries.is_empty() {
            let is_change = view.differs_from(&self.view);
            self.findings.of_entries(&self.view, entries);
            let before = self.tail.total_bytes;
            let jump = self.tail.push(entries, view.revision(), is_change, now);
            self.waypoints.push(Waypoint {
                at: self.tail.last,
                bytes: self.tail.total_bytes - before,
            });
            if self.state.leadership().is_some() {
                self.events.truncate(64);
                self.events.extend(jump.map(UploaderEvent::ClockWentBack));
                if is_change {
                    self.behind_since.get_or_insert(now.mono_ms);
                }
            }
            let most = self.options.sizes.tail_bytes;
            self.tail.trim(|bytes, _| bytes > most);
        } else if view.applied().0 != self.tail.last.index {
            self.tail = Tail::new(point_of(&view, now), self.tail.total_bytes);
            self.waypoints.push(Waypoint::detached(self.tail.last));
            self.findings.of_view(&view);
            self.behind_since = self
                .behind_since
                .or(self.state.leadership().map(|_| now.mono_ms));
        }
        assert_eq!(view.applied().0, self.tail.last.index);
        let earlier = std::mem::replace(&mut self.view, view);
        self.rescan_after_change(&earlier);
        if let (Some(cursor), Some(finding)) = (self.state.cursor_mut(), self.findings.last())
            && cursor.suspect(finding)
        {
            self.behind_since.get_or_insert(now.mono_ms);
            self.flush_to = self.tail.last.index;
            self.uploads.expedite(now);
            self.events.push(UploaderEvent::Suspect(finding));
        }
    }

    /// Records that the entries so far may have been acknowledged long before they were published.
    pub fn mark_late(&mut self) {
        self.late = self.tail.last.index;
    }

    /// Changes the bounds for what is queued or uploaded from now on.
    pub fn resize(&mut self, sizes: Sizes) {
        self.options.sizes = sizes;
    }

    /// Says which term this member leads, if any.
    pub fn lead(&mut self, term: Option<u64>, now: Now) {
        if term != self.state.leadership().map(|leadership| leadership.term) {
            let since_ms = now.mono_ms;
            self.enter(match term {
                Some(term) => State::Listing(Leadership { term, since_ms }),
                None => State::Follower(Standby::default()),
            });
            self.behind_since = term.map(|_| since_ms);
            self.reminded = None;
            for lane in [&mut self.uploads, &mut self.tasks] {
                (lane.not_before, lane.failures, lane.last_error) = (0, 0, None);
            }
        }
        if term.is_none() {
            let most = self.options.sizes.segment_bytes;
            let is_stale = |last: &Point| {
                last.index <= self.position
                    || last.time_ms.abs_diff(now.wall_ms)
                        > STALE_MS + self.options.settings.upload_interval_ms
            };
            self.tail.trim(|bytes, last| bytes > most && is_stale(last));
        }
    }

    fn enter(&mut self, state: State) {
        if let State::Uploading(leadership, cursor) = &state {
            let term = self.state.leadership().map(|listed| listed.term);
            assert_eq!(term, Some(leadership.term), "a listing precedes uploads");
            assert_eq!(cursor.timeline.cluster_id, self.options.cluster_id);
            assert!(cursor.sent.index <= self.tail.last.index, "the log is ours");
        }
        self.epoch += 1;
        self.state = state;
        self.schedule = Schedule::new(self.options.salt);
    }

    /// Changes whenever running jobs become pointless.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Hurries the entries so far into the store, for a member that stops.
    pub fn flush(&mut self) {
        self.flush_to = self.tail.last.index;
        self.uploads.not_before = 0;
    }

    /// Whether there is no reason to wait after [`Uploader::flush`]: all is there, or the store fails.
    #[must_use]
    pub fn is_flushed(&self) -> bool {
        if self.state.leadership().is_none() || self.uploads.failures > 1 {
            return true;
        }
        let Some(cursor) = self.state.cursor() else {
            return self.tasks.failures > 0;
        };
        cursor.sent.index >= self.flush_to && (cursor.is_streaming() || self.tasks.failures > 0)
    }

    /// The next log segment to upload, if one is due.
    pub fn next_upload(&mut self, now: Now) -> Option<Upload> {
        if self.uploads.is_busy {
            return None;
        }
        let term = self.state.leadership()?.term;
        let backlog = self.next_backlog(now);
        self.set_position(self.state.cursor()?.sent.index);
        let (lane, sizes) = (&mut self.uploads, self.options.sizes);
        let cursor = self.state.cursor_mut()?;
        let sent = cursor.sent.index;
        self.tail.trim(|_, last| last.index <= sent);
        let is_large =
            backlog.is_some() || self.tail.bytes >= sizes.segment_bytes.min(sizes.tail_bytes / 4);
        let is_wanted = self.tail.changed.max(self.flush_to) > sent || is_large;
        let is_due = now.mono_ms >= lane.not_before || is_large && lane.failures == 0;
        if sent == self.tail.last.index || !is_wanted || !is_due {
            return None;
        }
        (lane.is_busy, lane.not_before) =
            (true, now.mono_ms + self.options.settings.upload_interval_ms);
        let (first_ms, last, entries) = match backlog {
            Some(backlog) => {
                let last = *backlog.points.last().expect("a backlog has entries");
                (backlog.points[0].time_ms, last, Entries::InWal(backlog))
            }
            None => {
                let cut = self.tail.cut(sent, sizes.segment_bytes);
                (
                    cut.first_ms,
                    cut.last,
                    Entries::InMemory(cut, term, self.late),
                )
            }
        };
        assert!(last.index > sent, "a piece has entries");
        if last.index < self.tail.last.index {
            lane.not_before = 0;
        }
        Some(Upload {
            epoch: self.epoch,
            timeline: cursor.timeline,
            segment: LogSegment {
                first: sent + 1,
                first_ms,
                last,
                follows: cursor.sent.mark,
                begins: cursor.begins,
            },
            entries,
            run: std::mem::take(&mut cursor.run),
            sizes,
            findings: self.findings.after(cursor.stored_finding),
            sentinel: cursor.sentinel.filter(|_| self.options.is_directory),
        })
    }

    /// Takes the result of [`Uploader::next_upload`].
    pub fn uploaded(&mut self, uploaded: Uploaded, now: Now) {
        self.uploads.is_busy = false;
        let is_current = uploaded.epoch == self.epoch;
        let Some(cursor) = self.state.cursor_mut().filter(|_| is_current) else {
            return;
        };
        let next = cursor.sent.index + 1;
        assert_eq!(uploaded.segment.first, next, "pieces leave no gap");
        cursor.run = uploaded.run;
        let Some(outcome) = uploaded.outcome else {
            return self.abandon_backlog(now);
        };
        match &outcome {
            Ok(object) => {
                cursor.logged(uploaded.segment.last);
                cursor.written.push(*object);
                cursor.sentinel = Some(*object);
                cursor.stored_finding = cursor.stored_finding.max(uploaded.finding);
                self.schedule.uploaded(now);
                if uploaded.is_joined {
                    self.schedule.tidy_soon(now);
                }
                self.advanced();
            }
            // A listing would add to the load of a store that throttles.
            Err(why) if why.kind == StoreErrorKind::Retryable => self.schedule.tidy_soon(now),
            // The directory may have been emptied or exchanged.
            Err(why) if why.kind == StoreErrorKind::NotFound => self.schedule.scan_now(),
            // A cleanup may free space.
            Err(_) => self.schedule.scan_at = 0,
        }
        let failure = outcome.err().map(String::from);
        self.ended(|this| &mut this.uploads, failure, now);
    }

    /// Follows the point that can be restored.
    fn advanced(&mut self) {
        let cursor = self.state.cursor().filter(|cursor| !cursor.is_suspect());
        let Some(restorable) = cursor.and_then(|cursor| cursor.restorable) else {
            return;
        };
        if restorable.index >= self.tail.changed {
            self.behind_since = None;
        } else if restorable.index >= self.tail.start.index {
            self.behind_since = self.tail.first_change_after(restorable.index);
        }
    }

    /// Notes the end of a job of one lane.
    fn ended(&mut self, of: fn(&mut Uploader) -> &mut Lane, failure: Option<String>, now: Now) {
        let Some(why) = failure else {
            (of(self).failures, of(self).last_error) = (0, None);
            if self.last_error().is_none() && !self.is_slow(now) && self.reminded.take().is_some() {
                self.events.push(UploaderEvent::Recovered);
            }
            return;
        };
        let seed = self.options.salt;
        let lane = of(self);
        lane.not_before = now.mono_ms + backoff_ms(BACKOFF_MS, lane.failures, seed);
        lane.failures += 1;
        lane.last_error = Some(why.clone());
        self.counts.failures += 1;
        self.remind(UploaderEvent::Failed(why), now);
    }

    fn last_error(&self) -> Option<&String> {
        let overdue = self.schedule.overdue.as_ref().map(|(_, why)| why);
        let lanes = self
            .uploads
            .last_error
            .as_ref()
            .or(self.tasks.last_error.as_ref());
        lanes.or(overdue).or(self.schedule.unlistable.as_ref())
    }

    fn behind_ms(&self, now: Now) -> u64 {
        let since = self.behind_since.unwrap_or(now.mono_ms);
        now.mono_ms.saturating_sub(since)
    }

    fn is_slow(&self, now: Now) -> bool {
        self.behind_ms(now) >= REMIND_MS + self.options.settings.upload_interval_ms
    }

    fn remind(&mut self, event: UploaderEvent, now: Now) {
        if self.reminded.is_none_or(|at| now.mono_ms >= at + REMIND_MS) {
            self.reminded = Some(now.mono_ms);
            self.events.push(event);
        }
    }

    /// Takes the events to log. Call it from a third thread too, because the store may hang.
    pub fn events(&mut self, now: Now) -> Vec<UploaderEvent> {
        if self.is_slow(now) {
            let slow = UploaderEvent::Slow(self.behind_ms(now));
            self.remind(
                self.last_error()
                    .cloned()
                    .map_or(slow, UploaderEvent::Failed),
                now,
            );
        }
        std::mem::take(&mut self.events)
    }

    /// For the metrics and the console.
    #[must_use]
    pub fn status(&self, now: Now) -> Status {
        let since = match &self.state {
            State::Follower(standby) => {
                let last_error = standby.last_error.clone();
                return Status {
                    last_error,
                    ..self.counts.clone()
                };
            }
            State::Listing(leadership) | State::Uploading(leadership, _) => leadership.since_ms,
        };
        let cursor = self.state.cursor();
        let verified = cursor.and_then(|cursor| cursor.verified_ms);
        let unverified_ms = now.mono_ms.saturating_sub(verified.unwrap_or(since));
        Status {
            is_uploading: true,
            timeline: cursor.map(|cursor| cursor.timeline),
            restorable: cursor.and_then(|cursor| cursor.restorable),
            full_backup: cursor.and_then(|cursor| cursor.full_backup),
            behind_ms: self.behind_ms(now),
            unverified_ms: unverified_ms * u64::from(self.options.settings.tests_restores),
            is_verified: verified.is_some(),
            last_error: (self
                .last_error()
                .or(self.schedule.restore_test_error.as_ref()))
            .cloned(),
            corruption: cursor.and_then(|cursor| cursor.corruption.clone()),
            full_backup_overdue_ms: (self.schedule.overdue.as_ref())
                .map_or(0, |(since, _)| now.mono_ms.saturating_sub(*since).max(1)),
            gap: (self.schedule.gap)
                .filter(|gap| gap.violates(self.options.settings.retention, now.wall_ms)),
            vanished_before: self.schedule.vanished_before.filter(|point| {
                now.wall_ms.saturating_sub(point.time_ms) <= self.options.settings.retention.log_ms
            }),
            retention_override: self.schedule.retention_override,
            objects: self.schedule.objects,
            undeletable: self.schedule.undeletable,
            lost: self.schedule.lost,
            obstacle: self.schedule.obstacle.clone(),
            conflicts: self.schedule.conflicts.len() as u64,
            ..self.counts.clone()
        }
    }
}
