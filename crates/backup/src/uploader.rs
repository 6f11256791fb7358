//! Decides what a member uploads, and when. Only the leader does.
//!
//! A driver passes every view to [`Uploader::published`], and has two threads. One asks for
//! [`Uploader::next_upload`], the other for [`Uploader::next_task`], about ten times a second; each returns
//! its result before it asks again.
//!
//! No member stores anything about backups. A new leader lists the repository, and finds its line by
//! comparing the newest entry there with its own.

mod cursor;
mod findings;
mod tasks;

use std::sync::Arc;

use proto::raftpb::Entry;
use state::ReadView;

use crate::tail::Tail;
use crate::{Finding, Line, Piece, Point, Problem, Retention, Upload, Uploaded};
use cursor::Cursor;
use findings::Findings;

/// Time between two uploads of the log. With the request itself, a change waits at most a second.
const UPLOAD_EVERY_MS: u64 = 800;
/// The longest pause after a failure.
const PAUSE_MS_MAX: u64 = 8_000;
/// A follower keeps entries of this age only up to [`Sizes::piece_bytes`].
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

/// Settings of an [`Uploader`].
#[derive(Clone, Copy, Debug)]
pub struct Options {
    pub cluster_id: u64,
    /// Random. The ids of bases count on from it.
    pub salt: u32,
    /// A sum of the keys to which the store encrypts; 0 without any. A change of it calls for a base.
    pub recipients: u32,
    /// Time between two bases, and between two proofs.
    pub interval_ms: u64,
    pub proves: bool,
    pub retention: Retention,
    pub sizes: Sizes,
}

/// Bounds. Those in bytes are before compression, except for `run_bytes`.
#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    /// Entries that wait for the store. If there are more, a new base takes their place.
    pub tail_bytes: usize,
    pub piece_bytes: usize,
    pub part_bytes: usize,
    /// Small pieces are joined when they are this many, or this large together.
    pub run_pieces: usize,
    pub run_bytes: usize,
    /// A base is due after this much log, if that is twice the size of the data.
    pub base_after_bytes: u64,
}

impl Default for Sizes {
    fn default() -> Sizes {
        Sizes {
            tail_bytes: 64 << 20,
            piece_bytes: 4 << 20,
            part_bytes: 2 << 20,
            run_pieces: 128,
            run_bytes: 1 << 20,
            base_after_bytes: 1 << 30,
        }
    }
}

/// A line for the member's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    Began(Line),
    Continued(Line),
    /// The log can't lead on from this point, so a base follows.
    Gap(Option<Point>),
    /// The newest base is older than this, so another one follows.
    Suspect(Finding),
    Based(Point),
    Proven,
    Damaged(Problem),
    Failed(String),
    Recovered,
    /// A change has waited this long, although nothing has failed.
    Slow(u64),
    ClockWentBack(u64),
}

/// The state of backups, as this member knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    pub is_uploading: bool,
    pub line: Option<Line>,
    pub restorable: Option<Point>,
    pub base: Option<Point>,
    /// Age of the oldest change that can't be restored yet. 0 without one.
    pub behind_ms: u64,
    /// Age of the last proof; without one, of this member's leadership. 0 if proofs are off.
    pub unproven_ms: u64,
    pub is_proven: bool,
    /// A failure that has not passed.
    pub trouble: Option<String>,
    /// Damage found by the last proof.
    pub damage: Option<Problem>,
    /// Time since a base that is still due first failed. 0 without one.
    pub base_overdue_ms: u64,
    /// Number of objects at the last listing.
    pub objects: u64,
    pub failures: u64,
    pub damages: u64,
    pub bases: u64,
}

/// One of the two threads.
#[derive(Default)]
struct Lane {
    is_busy: bool,
    not_before: u64,
    failures: u32,
    trouble: Option<String>,
}

/// The backups of one member.
pub struct Uploader {
    options: Options,
    tail: Tail,
    /// The data at the end of the tail.
    view: Arc<ReadView>,
    findings: Findings,
    /// The term that this member leads, and since when.
    leads: Option<(u64, u64)>,
    /// Counts the changes that make running jobs pointless.
    epoch: u64,
    cursor: Option<Cursor>,
    uploads: Lane,
    tasks: Lane,
    schedule: tasks::Schedule,
    /// Time of the oldest change that can't be restored yet.
    behind_since: Option<u64>,
    /// Entries up to this index are uploaded even if they change nothing.
    flush_to: u64,
    reminded: Option<u64>,
    counts: Status,
    /// The driver takes them after each call.
    notes: Vec<Note>,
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
        Uploader {
            options,
            findings,
            tail: Tail::new(point_of(&view, now), 0),
            view,
            leads: None,
            epoch: 0,
            cursor: None,
            uploads: Lane::default(),
            tasks: Lane::default(),
            schedule: tasks::Schedule::default(),
            behind_since: None,
            flush_to: 0,
            reminded: None,
            counts: Status::default(),
            notes: Vec::new(),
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
            let jump = self.tail.push(entries, view.revision(), is_change, now);
            if self.leads.is_some() {
                self.notes.truncate(64);
                self.notes.extend(jump.map(Note::ClockWentBack));
                if is_change {
                    self.behind_since.get_or_insert(now.mono_ms);
                }
            }
            let most = self.options.sizes.tail_bytes;
            self.tail.trim(|bytes, _| bytes > most);
        } else if view.applied().0 != self.tail.last.index {
            self.tail = Tail::new(point_of(&view, now), self.tail.total_bytes);
            self.findings.of_view(&view);
            self.behind_since = self.behind_since.or(self.leads.map(|_| now.mono_ms));
        }
        assert_eq!(view.applied().0, self.tail.last.index);
        self.view = view;
        if let (Some(cursor), Some(finding)) = (&mut self.cursor, self.findings.last())
            && cursor.suspect(finding)
        {
            self.behind_since.get_or_insert(now.mono_ms);
            self.flush_to = self.tail.last.index;
            self.notes.push(Note::Suspect(finding));
        }
    }

    /// Says which term this member leads, if any.
    pub fn lead(&mut self, term: Option<u64>, now: Now) {
        if term != self.leads.map(|(term, _)| term) {
            self.leads = term.map(|term| (term, now.mono_ms));
            self.behind_since = term.map(|_| now.mono_ms);
            self.set_cursor(None);
            self.reminded = None;
            for lane in [&mut self.uploads, &mut self.tasks] {
                (lane.not_before, lane.failures, lane.trouble) = (0, 0, None);
            }
        }
        if term.is_none() {
            let most = self.options.sizes.piece_bytes;
            let is_stale = |last: &Point| last.time_ms.abs_diff(now.wall_ms) > STALE_MS;
            self.tail.trim(|bytes, last| bytes > most && is_stale(last));
        }
    }

    fn set_cursor(&mut self, cursor: Option<Cursor>) {
        self.epoch += 1;
        self.cursor = cursor;
        self.schedule = tasks::Schedule::default();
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
        if self.leads.is_none() || self.uploads.failures > 1 {
            return true;
        }
        let Some(cursor) = &self.cursor else {
            return self.tasks.failures > 0;
        };
        cursor.sent.index >= self.flush_to && (cursor.is_whole() || self.tasks.failures > 0)
    }

    /// The next piece of the log, if one is due.
    pub fn next_upload(&mut self, now: Now) -> Option<Upload> {
        let (lane, sizes) = (&mut self.uploads, self.options.sizes);
        let cursor = self.cursor.as_mut().filter(|_| !lane.is_busy)?;
        assert!(self.leads.is_some(), "only a leader uploads");
        if cursor.sent.index < self.tail.start.index {
            let was_whole = cursor.is_whole();
            cursor.skip(&self.tail);
            if was_whole && !cursor.is_whole() {
                self.notes.push(Note::Gap(cursor.restorable));
            }
        }
        let sent = cursor.sent.index;
        self.tail.trim(|_, last| last.index <= sent);
        let is_large = self.tail.bytes >= sizes.piece_bytes.min(sizes.tail_bytes / 4);
        let is_wanted = self.tail.changed.max(self.flush_to) > sent || is_large;
        let is_due = now.mono_ms >= lane.not_before || is_large && lane.failures == 0;
        if sent == self.tail.last.index || !is_wanted || !is_due {
            return None;
        }
        (lane.is_busy, lane.not_before) = (true, now.mono_ms + UPLOAD_EVERY_MS);
        let cut = self.tail.cut(sent, sizes.piece_bytes);
        assert!(cut.last.index > sent, "a piece has entries");
        if cut.last.index < self.tail.last.index {
            lane.not_before = 0;
        }
        Some(Upload {
            epoch: self.epoch,
            line: cursor.line,
            piece: Piece {
                first: sent + 1,
                first_ms: cut.first_ms,
                last: cut.last,
                follows: cursor.sent.mark,
                begins: cursor.begins,
            },
            cut,
            run: std::mem::take(&mut cursor.run),
            sizes,
            findings: self.findings.after(cursor.stored_finding),
        })
    }

    /// Takes the result of [`Uploader::next_upload`].
    pub fn uploaded(&mut self, uploaded: Uploaded, now: Now) {
        self.uploads.is_busy = false;
        let is_current = uploaded.epoch == self.epoch;
        let Some(cursor) = self.cursor.as_mut().filter(|_| is_current) else {
            return;
        };
        let next = cursor.sent.index + 1;
        assert_eq!(uploaded.piece.first, next, "pieces leave no gap");
        cursor.run = uploaded.run;
        if let Ok(is_joined) = uploaded.outcome {
            cursor.logged(uploaded.piece.last);
            cursor.stored_finding = cursor.stored_finding.max(uploaded.finding);
            self.schedule.uploaded(now);
            if is_joined {
                self.schedule.tidy_soon(now);
            }
            self.advanced();
        } else {
            self.schedule.survey_at = 0;
        }
        self.ended(|this| &mut this.uploads, uploaded.outcome.err(), now);
    }

    /// Follows the point that can be restored.
    fn advanced(&mut self) {
        let cursor = self.cursor.as_ref().filter(|cursor| !cursor.is_suspect());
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
            (of(self).failures, of(self).trouble) = (0, None);
            if self.trouble().is_none() && !self.is_slow(now) && self.reminded.take().is_some() {
                self.notes.push(Note::Recovered);
            }
            return;
        };
        let lane = of(self);
        lane.not_before = now.mono_ms + PAUSE_MS_MAX.min(250 << lane.failures.min(16));
        lane.failures += 1;
        lane.trouble = Some(why.clone());
        self.counts.failures += 1;
        self.remind(Note::Failed(why), now);
    }

    fn trouble(&self) -> Option<&String> {
        let overdue = self.schedule.overdue.as_ref().map(|(_, why)| why);
        let lanes = self
            .uploads
            .trouble
            .as_ref()
            .or(self.tasks.trouble.as_ref());
        lanes.or(overdue)
    }

    fn behind_ms(&self, now: Now) -> u64 {
        let since = self.behind_since.unwrap_or(now.mono_ms);
        now.mono_ms.saturating_sub(since)
    }

    fn is_slow(&self, now: Now) -> bool {
        self.behind_ms(now) >= REMIND_MS
    }

    fn remind(&mut self, note: Note, now: Now) {
        if self.reminded.is_none_or(|at| now.mono_ms >= at + REMIND_MS) {
            self.reminded = Some(now.mono_ms);
            self.notes.push(note);
        }
    }

    /// Takes the lines for the log. Call it from a third thread too, because the store may hang.
    pub fn notes(&mut self, now: Now) -> Vec<Note> {
        if self.is_slow(now) {
            let slow = Note::Slow(self.behind_ms(now));
            self.remind(self.trouble().cloned().map_or(slow, Note::Failed), now);
        }
        std::mem::take(&mut self.notes)
    }

    /// For the metrics and the console.
    #[must_use]
    pub fn status(&self, now: Now) -> Status {
        let Some((_, since)) = self.leads else {
            return self.counts.clone();
        };
        let cursor = self.cursor.as_ref();
        let proven = cursor.and_then(|cursor| cursor.proven_ms);
        let unproven_ms = now.mono_ms.saturating_sub(proven.unwrap_or(since));
        Status {
            is_uploading: true,
            line: cursor.map(|cursor| cursor.line),
            restorable: cursor.and_then(|cursor| cursor.restorable),
            base: cursor.and_then(|cursor| cursor.base),
            behind_ms: self.behind_ms(now),
            unproven_ms: unproven_ms * u64::from(self.options.proves),
            is_proven: proven.is_some(),
            trouble: (self.trouble().or(self.schedule.unprovable.as_ref())).cloned(),
            damage: cursor.and_then(|cursor| cursor.damage.clone()),
            base_overdue_ms: (self.schedule.overdue.as_ref())
                .map_or(0, |(since, _)| now.mono_ms.saturating_sub(*since).max(1)),
            objects: self.schedule.objects,
            ..self.counts.clone()
        }
    }
}
