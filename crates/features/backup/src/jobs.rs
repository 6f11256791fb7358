//! The work that [`crate::Uploader`] hands out. A job owns what it needs, and runs on any thread.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use state::ReadView;
use storage::fault::{Fault, FaultKind};

use crate::backlog::{Backlog, LocalLog, flag_late};
use crate::cleanup::{Cleaned, Cleanup};
use crate::content::{self, Record, compress};
use crate::recent_uploads::{RecentUploads, RepositoryScan};
use crate::tail::UploadBatch;
use crate::trial::Claim;
use crate::{
    Finding, Hashes, History, Inventory, Kind, LogSegment, Object, Point, Policy, Problem, Report,
    Scope, Sizes, Store, StoreError, StoreErrorKind, Timeline, Unreadable,
};

/// The latest small log segments. They are uploaded again as one, so that a restore needs few
/// requests. A member can't read them back if they are encrypted.
#[derive(Default)]
pub(crate) struct Run {
    first: Option<LogSegment>,
    frames: Vec<Bytes>,
}

/// The entries of an [`Upload`].
pub(crate) enum Entries {
    /// With the term in which this member leads, and the index of [`crate::Uploader::mark_late`].
    InMemory(UploadBatch, u64, u64),
    InWal(Backlog),
}

/// The upload of the next entries.
pub struct Upload {
    pub(crate) epoch: u64,
    pub(crate) timeline: Timeline,
    pub(crate) segment: LogSegment,
    pub(crate) entries: Entries,
    pub(crate) run: Run,
    pub(crate) sizes: Sizes,
    /// Those that the store lacks.
    pub(crate) findings: Vec<Finding>,
    /// See [`check_sentinel`].
    pub(crate) sentinel: Option<Object>,
}

/// The result of an [`Upload`].
pub struct Uploaded {
    pub(crate) epoch: u64,
    pub(crate) segment: LogSegment,
    pub(crate) run: Run,
    /// Index of the last finding that went with it; 0 without one.
    pub(crate) finding: u64,
    /// This segment supersedes the smaller ones once it is stored.
    pub(crate) is_joined: bool,
    /// `None`: the WAL lacks the entries.
    pub(crate) outcome: Option<Result<Object, StoreError>>,
}

/// Fails if an earlier upload has vanished. A mount can exchange a directory at any time, and writes
/// to the new one would succeed without being restorable.
fn check_sentinel(store: &dyn Store, sentinel: Option<Object>) -> Result<(), StoreError> {
    match sentinel {
        Some(object) if !store.contains(&object)? => Err(StoreError::new(
            StoreErrorKind::NotFound,
            "the last upload is missing from the backup directory; if its storage was unmounted, mount it again",
        )),
        _ => Ok(()),
    }
}

impl Upload {
    /// Makes one request, and before it one for each finding.
    pub fn run(self, store: &dyn Store, log: &dyn LocalLog) -> Uploaded {
        let Upload {
            mut run,
            mut segment,
            sizes,
            ..
        } = self;
        // The names must show a jump of the clock, so no merged segment may span one.
        let stands_alone = matches!(self.entries, Entries::InWal(_));
        let frame = match self.entries {
            Entries::InMemory(mut cut, term, late) => {
                if cut.is_after_jump {
                    run = Run::default();
                }
                for chunk in &mut cut.chunks {
                    flag_late(chunk, term, late);
                }
                compress(&cut.chunks)
            }
            Entries::InWal(backlog) => {
                run = Run::default();
                let Some((encoded, mark)) = backlog.read(log) else {
                    return Uploaded {
                        epoch: self.epoch,
                        segment,
                        run,
                        finding: 0,
                        is_joined: false,
                        outcome: None,
                    };
                };
                segment.last.mark = mark;
                compress(&[encoded])
            }
        };
        let bytes = run.frames.iter().map(Bytes::len).sum::<usize>() + frame.len();
        let is_large = frame.len() >= sizes.run_bytes / 2;
        let is_full =
            is_large || bytes >= sizes.run_bytes || run.frames.len() >= sizes.run_segments;
        let joined = run.first.filter(|_| is_full);
        let (named, content) = match joined {
            Some(first) => {
                let frames = [&run.frames[..], std::slice::from_ref(&frame)].concat();
                let last = segment.last;
                (LogSegment { last, ..first }, frames.concat().into())
            }
            None => (segment, frame.clone()),
        };
        let put = |kind, content| store.put(self.timeline, kind, content);
        let mut findings = self.findings.iter();
        let outcome = check_sentinel(store, self.sentinel)
            .and_then(|()| {
                findings.try_for_each(|finding| {
                    put(Kind::Finding(*finding), compress(&[b""])).map(drop)
                })
            })
            .and_then(|()| put(Kind::Log(named), content));
        match outcome {
            Ok(_) if is_full || stands_alone => run = Run::default(),
            Ok(_) => {
                run.first.get_or_insert(segment);
                run.frames.push(frame);
            }
            // The new entries may still fit on their own.
            Err(ref why) if why.kind == StoreErrorKind::Full => run = Run::default(),
            Err(_) => {}
        }
        Uploaded {
            epoch: self.epoch,
            segment,
            run,
            finding: self.findings.last().map_or(0, |finding| finding.index),
            is_joined: joined.is_some(),
            outcome: Some(outcome),
        }
    }
}

/// The result of comparing the member's data with that of the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Agrees,
    Unknown,
    Differs,
}

/// The member's services for a [`Task`].
pub trait Host {
    fn member_id(&self) -> u64;

    /// Whether the member's data is known to differ. Does not block.
    fn differs(&self) -> bool;

    /// Compares all that the member has applied with the other members, now.
    fn compare(&self) -> Verdict;

    /// Waits until the member has applied all that is committed.
    ///
    /// # Errors
    /// The member has no quorum.
    fn catch_up(&self) -> Result<(), String>;

    /// Asks each of the other voters for its policy. `None` stands for one that reports none.
    ///
    /// # Errors
    /// The member has stopped.
    fn other_policies(&self) -> Result<Vec<Option<Policy>>, String>;

    /// Whether a long task is still wanted.
    fn goes_on(&self) -> bool;

    /// Sets whether the member must be able to read its next full backups. If backups are
    /// encrypted, that takes a temporary key, which must be discarded after the restore test.
    fn keep_readable(&self, is_on: bool);

    /// Runs [`crate::verify()`] in a temporary directory.
    ///
    /// # Errors
    /// The store has failed, or the member lacks memory or space.
    fn verify(&self, history: &History, first: u64) -> Result<Report, String>;
}

/// Work besides the log. It may take long.
pub struct Task {
    pub(crate) epoch: u64,
    pub(crate) work: Work,
}

pub(crate) enum Work {
    /// A follower's check of its access.
    Check {
        lists: bool,
    },
    /// Stores an object without content.
    Mark(Timeline, Kind),
    Claim(Claim),
    /// See [`check_sentinel`].
    Probe(Object),
    RepositoryScan(Scope, RecentUploads),
    FullBackup(FullBackupJob),
    Hashes(Timeline, Point, Arc<ReadView>),
    TestRestore {
        timeline: Timeline,
        /// Full backups before this index are known to be corrupt.
        first: u64,
        /// The object that says so afterwards.
        record: Option<Kind>,
        written: RecentUploads,
    },
    Remove(Cleanup),
}

/// The inputs for uploading one full backup.
pub(crate) struct FullBackupJob {
    pub(crate) timeline: Timeline,
    pub(crate) at: Point,
    pub(crate) view: Arc<ReadView>,
    pub(crate) id: u32,
    pub(crate) recipients: u32,
    pub(crate) part_bytes: usize,
    pub(crate) needs_restore_test: bool,
}

/// The reason that a full backup could not be uploaded.
pub(crate) enum FullBackupError {
    /// The member can't read its own data. An early retry would fail in the same way.
    Unreadable(Fault),
    Store(StoreError),
    Other(String),
}

/// A failed full backup, with any parts that it left in the repository.
pub(crate) struct FailedFullBackup {
    pub(crate) why: FullBackupError,
    /// If its parts could not be deleted: their index and ID, and the reason.
    pub(crate) leftover: Option<((u64, u32), StoreErrorKind)>,
}

impl From<FullBackupError> for FailedFullBackup {
    fn from(why: FullBackupError) -> FailedFullBackup {
        FailedFullBackup {
            why,
            leftover: None,
        }
    }
}

impl FullBackupError {
    fn of_read(fault: Fault) -> FullBackupError {
        match fault.kind() {
            FaultKind::NoSpace => FullBackupError::Other(fault.to_string()),
            _ => FullBackupError::Unreadable(fault),
        }
    }

    pub(crate) fn text(&self) -> String {
        match self {
            FullBackupError::Unreadable(fault) => format!(
                "cannot take a full backup because this member's data is corrupt: {}. The log is still uploaded. Delete or overwrite \
                 the key and compact, or rebuild the data from an earlier full backup and the log with `quorate backup restore`",
                fault.finding()
            ),
            FullBackupError::Store(why) if why.kind == StoreErrorKind::Full => format!(
                "a full backup does not fit: {why}. Add space, or lower --backup-keep-daily and --backup-keep-weekly; at least \
                 three full backups must fit"
            ),
            FullBackupError::Store(why) => why.to_string(),
            FullBackupError::Other(why) => why.clone(),
        }
    }
}

/// The result of a [`Task`].
pub struct Done {
    pub(crate) epoch: u64,
    pub(crate) outcome: Outcome,
}

pub(crate) enum Outcome {
    Checked(Result<Option<Inventory>, StoreError>),
    /// The next check shows whether it has worked.
    Marked,
    Claimed(Result<Timeline, StoreError>),
    Probed(Result<(), StoreError>),
    Scanned(Result<(RepositoryScan, Vec<Option<Policy>>), String>),
    FullBackupStored(Point, Result<Vec<Object>, FailedFullBackup>),
    RestoreTested(Result<Vec<Problem>, String>),
    Hashed(Result<(), String>),
    Tidied(Result<Cleaned, StoreError>),
}

const UNWANTED: &str = "this member has stopped uploading";
const DIFFERS: &str = "skipping the full backup because this member's data may differ from the other \
    members'. `quorate status` shows which member to replace, and how";

impl Task {
    /// Makes any number of requests.
    pub fn run(self, store: &dyn Store, host: &dyn Host) -> Done {
        let outcome = match self.work {
            Work::Check { lists } => {
                let list = |()| lists.then(|| store.list_scope(Scope::RECENT)).transpose();
                Outcome::Checked(store.check_access().and_then(list))
            }
            Work::Mark(timeline, kind) => {
                let _ = store.put(timeline, kind, compress(&[b""]));
                Outcome::Marked
            }
            Work::Probe(object) => Outcome::Probed(check_sentinel(store, Some(object))),
            Work::Claim(claim) => Outcome::Claimed(claim.run(store)),
            Work::RepositoryScan(scope, written) => {
                // After that, an index in the listing that the member lacks is of another history.
                let listed = written.scan(store, scope).map_err(String::from);
                Outcome::Scanned(listed.and_then(|listed| {
                    host.catch_up()?;
                    Ok((listed, host.other_policies()?))
                }))
            }
            Work::FullBackup(job) => Outcome::FullBackupStored(job.at, job.run(store, host)),
            Work::Hashes(..) if host.differs() => Outcome::Hashed(Ok(())),
            Work::Hashes(timeline, at, view) => {
                let content = record(&view.detached(), host, false);
                let content = content.map_err(|fault| fault.finding().to_owned());
                let stored = content
                    .and_then(|content| Ok(store.put(timeline, Kind::Hashes(at), content)?));
                Outcome::Hashed(stored.map(drop))
            }
            Work::TestRestore {
                timeline,
                first,
                record,
                written,
            } => {
                Outcome::RestoreTested(test_restore(store, host, timeline, first, record, written))
            }
            Work::Remove(cleanup) => Outcome::Tidied(cleanup.run(store, host)),
        };
        Done {
            epoch: self.epoch,
            outcome,
        }
    }
}

fn record(view: &ReadView, host: &dyn Host, is_agreed: bool) -> Result<Bytes, Fault> {
    let record = Record {
        hashes: Hashes::of(view)?,
        member: Some(host.member_id()),
        is_agreed,
    };
    Ok(record.to_content())
}

impl FullBackupJob {
    /// Returns the stored objects.
    fn run(&self, store: &dyn Store, host: &dyn Host) -> Result<Vec<Object>, FailedFullBackup> {
        let (at, view) = (self.at, self.view.detached());
        assert_eq!(view.applied().0, at.index, "the name is that of the rows");
        // At once, because a wrong value of the view may soon be overwritten and compacted.
        let verdict = match host.differs() {
            true => Verdict::Differs,
            false => host.compare(),
        };
        let check = || match (
            host.goes_on(),
            verdict == Verdict::Differs || host.differs(),
        ) {
            (false, _) => Err(FullBackupError::Other(UNWANTED.to_owned())),
            (_, true) => Err(FullBackupError::Other(DIFFERS.to_owned())),
            _ => Ok(()),
        };
        check()?;
        host.keep_readable(self.needs_restore_test);
        let mut parts = Vec::new();
        let content = self.parts(store, &view, check, &mut parts).and_then(|()| {
            let content = record(&view, host, verdict == Verdict::Agrees);
            check().and(content.map_err(FullBackupError::of_read))
        });
        // Without a head, the parts only take the space that the log needs.
        let abandon = |why| {
            let removed = parts.iter().try_for_each(|part| store.remove(part));
            let leftover = removed.err().map(|error| ((at.index, self.id), error.kind));
            FailedFullBackup { why, leftover }
        };
        let content = content.map_err(abandon)?;
        let head = Kind::FullBackup {
            at,
            id: self.id,
            parts: parts.len() as u32,
            keys: view.readable_key_count(),
            recipients: self.recipients,
        };
        match store.put(self.timeline, head, content) {
            Ok(head) => Ok([parts, vec![head]].concat()),
            Err(why) if why.kind == StoreErrorKind::Full => {
                Err(abandon(FullBackupError::Store(why)))
            }
            // The request may still take effect, so the parts stay.
            Err(why) => Err(FullBackupError::Store(why).into()),
        }
    }

    /// Uploads all rows, as long as `check` allows. Adds each stored part to `parts`.
    fn parts(
        &self,
        store: &dyn Store,
        view: &ReadView,
        check: impl Fn() -> Result<(), FullBackupError>,
        parts: &mut Vec<Object>,
    ) -> Result<(), FullBackupError> {
        let (mut rows, mut sent) = (Vec::new(), Ok(()));
        let mut send = |rows: &mut Vec<u8>| {
            check()?;
            let (index, id, number) = (self.at.index, self.id, parts.len() as u32);
            let content = compress(&[&rows]);
            rows.clear();
            let stored = store.put(self.timeline, Kind::Part { index, id, number }, content);
            parts.push(stored.map_err(FullBackupError::Store)?);
            Ok(())
        };
        let read = view.all_rows(|bucket, key, value| {
            if rows.len() >= self.part_bytes {
                sent = send(&mut rows);
            }
            content::put_row(&mut rows, bucket, key, value);
            match sent {
                Ok(()) => ControlFlow::Continue(()),
                Err(_) => ControlFlow::Break(()),
            }
        });
        read.map_err(FullBackupError::of_read).and(sent)?;
        send(&mut rows)
    }
}

/// Removes corrupt full backups that have an intact replacement at the same index, as in an idle
/// cluster.
fn remove_replaced(store: &dyn Store, history: &mut History) -> Result<(), String> {
    let mut twins = history.all_full_backups();
    let newest = twins.last().map(|full_backup| full_backup.at.index);
    twins.retain(|full_backup| Some(full_backup.at.index) == newest);
    if twins.len() < 2 {
        return Ok(());
    }
    let (mut corrupt, mut has_whole) = (Vec::new(), false);
    for full_backup in twins {
        let (objects, mut is_whole) = (
            [&[full_backup.head], &full_backup.parts[..]].concat(),
            full_backup.missing == 0,
        );
        for read in store.read(objects.clone()) {
            match read {
                Ok(_) | Err(Unreadable::Locked) => {}
                Err(Unreadable::Store(why)) => return Err(why.message),
                Err(Unreadable::Missing | Unreadable::Corrupt(_)) => is_whole = false,
            }
        }
        has_whole |= is_whole;
        corrupt.extend(objects.into_iter().filter(|_| !is_whole));
    }
    corrupt.retain(|_| has_whole);
    history
        .objects
        .retain(|object, _| !corrupt.contains(object));
    match corrupt.iter().try_for_each(|object| store.remove(object)) {
        Err(why) if !why.is_refusal() => Err(why.message),
        _ => Ok(()),
    }
}

/// Verifies the last two full backups and the log between them.
fn test_restore(
    store: &dyn Store,
    host: &dyn Host,
    timeline: Timeline,
    first: u64,
    record: Option<Kind>,
    written: RecentUploads,
) -> Result<Vec<Problem>, String> {
    let mut inventory = written.scan(store, Scope::RECENT)?.inventory;
    let mut history = inventory.timelines.remove(&timeline).unwrap_or_default();
    remove_replaced(store, &mut history)?;
    let full_backups = history.full_backups();
    let (earlier, last_two) = full_backups.split_at(full_backups.len().saturating_sub(2));
    let older = last_two.first();
    // Retention may have deleted a third one at the same index, which the listing still shows.
    for twin in earlier
        .iter()
        .filter(|twin| older.is_some_and(|older| older.at.index == twin.at.index))
    {
        history.objects.remove(&twin.head);
    }
    // Full backups that predate a finding have been replaced.
    let found = history.findings().next().map_or(0, |finding| finding.index);
    let newest = full_backups
        .last()
        .map_or(0, |full_backup| full_backup.at.index);
    let first =
        (first.max(found.min(newest))).max(older.map_or(0, |full_backup| full_backup.at.index));
    let mut report = host.verify(&history, first)?;
    host.keep_readable(false);
    if report.full_backups.is_empty() && report.problems.is_empty() {
        let what = "latest full backup is missing".to_owned();
        report.problems.push(Problem { what, good: None });
    }
    if let Some(record) = record.filter(|_| report.problems.is_empty()) {
        store.put(timeline, record, compress(&[b""]))?;
    }
    Ok(report.problems)
}
