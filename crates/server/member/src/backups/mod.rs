//! Shares the [`Uploader`] among the threads of a member. `threads::backups` runs its jobs.

mod timeline_file;
mod wal;
mod waypoint_file;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use archive::{Archive, Location, log_messages};
use backup::{Now, Options, Policy, Sizes, Uploader, UploaderEvent};
use contain::Boundary;
use limits::Share;
use limits::memory::Memory;
use proto::raftpb::Entry;
use replica::workers::WalHold;
use state::ReadView;

use timeline_file::TimelineFile;
use wal::RetainedWal;
pub(crate) use waypoint_file::WaypointFile;

pub use backup::Status;

/// A member that stops waits this long for its last entries to be stored.
const FLUSH_MAX: Duration = Duration::from_secs(3);

/// The checked options.
pub struct Settings {
    pub archive: Archive,
    pub uploader: backup::Settings,
    /// The interval as it was given, for the member's report.
    pub upload_interval: Duration,
    pub member_dir: PathBuf,
    pub wal_dir: PathBuf,
    pub wal_bytes_max: u64,
    /// A mistake in the bucket's settings, which only a member of an existing cluster tolerates.
    pub mistake: Option<String>,
}

/// The backups of a member.
pub struct Backups {
    pub(crate) archive: Archive,
    timeline_file: TimelineFile,
    pub(crate) wal: RetainedWal,
    /// A setting of the bucket that has no effect.
    pub(crate) ignored_setting: Option<String>,
    policy: Policy,
    upload_interval: Duration,
    /// `None` once closed. Never locked during a request or a compression, and never poisoned: see
    /// [`Backups::with`].
    uploader: Mutex<Option<Uploader>>,
    /// A copy of [`Uploader::epoch`] for tasks. Their threads may be starved of CPU, so they must
    /// not hold the lock.
    pub(crate) epoch: AtomicU64,
    /// The uploader was reset, and leads again only after the backoff.
    is_resting: AtomicBool,
    /// The console is searching the backups for the history of keys.
    pub(crate) is_searching: AtomicBool,
    /// The start time by the monotonic clock, and by the wall clock in milliseconds.
    began: (Instant, u64),
}

fn wall_ms() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    since.map_or(0, |since| since.as_millis() as u64)
}

pub(crate) fn random() -> u32 {
    u32::from_le_bytes(machine::host::random())
}

fn sizes(memory: &Memory) -> Sizes {
    Sizes {
        tail_bytes: memory.share_usize(Share::BackupTail),
        segment_bytes: memory.share_usize(Share::BackupSegment),
        part_bytes: memory.share_usize(Share::BackupPart),
        ..Sizes::default()
    }
}

impl Backups {
    /// Creates the backups of a member that starts with `view`.
    pub fn new(
        settings: Settings,
        cluster_id: u64,
        view: ReadView,
        memory: &Arc<Memory>,
    ) -> Arc<Self> {
        let location = settings.archive.location();
        let timeline_file = TimelineFile::new(&settings.member_dir, location);
        let options = Options {
            cluster_id,
            salt: random(),
            recipients: settings.archive.recipients_sum(),
            is_directory: matches!(location, Location::Directory(_)),
            previous_timeline: timeline_file.read(),
            settings: settings.uploader,
            sizes: sizes(memory),
        };

        settings.archive.set_memory_limit(memory.limit());
        let ignored_setting = match settings.archive.check_settings() {
            Ok(warning) => settings.mistake.or(warning.map(str::to_owned)),
            // Every request to the repository will report this error.
            Err(_) => None,
        };

        let backups = Backups {
            wal: RetainedWal::new(settings.wal_dir, settings.wal_bytes_max, memory),
            ignored_setting,
            policy: options.policy(),
            archive: settings.archive,
            timeline_file,
            upload_interval: settings.upload_interval,
            uploader: Mutex::new(None),
            epoch: AtomicU64::new(0),
            is_resting: AtomicBool::new(false),
            is_searching: AtomicBool::new(false),
            began: (Instant::now(), wall_ms()),
        };

        let mut uploader = Uploader::new(options, Arc::new(view), backups.now());
        uploader.recall(WaypointFile::new(&settings.member_dir, cluster_id).read());
        *backups.lock() = Some(uploader);
        Arc::new(backups)
    }

    /// Sizes the queues and listings for the current memory limit.
    pub(crate) fn resize(&self, memory: &Memory) {
        self.archive.set_memory_limit(memory.limit());
        self.with(|uploader, _| uploader.resize(sizes(memory)));
    }

    /// The hold that keeps the log worker from deleting WAL segments that await upload.
    pub fn wal_hold(&self) -> Arc<WalHold> {
        self.wal.hold.clone()
    }

    fn lock(&self) -> MutexGuard<'_, Option<Uploader>> {
        let uploader = self.uploader.lock();
        uploader.expect("no thread panics while it holds the uploader")
    }

    fn now(&self) -> Now {
        Now {
            mono_ms: self.began.1 + self.began.0.elapsed().as_millis() as u64,
            wall_ms: wall_ms(),
        }
    }

    /// Counts the panics of backups.
    pub(crate) fn boundary(&self) -> &Boundary {
        self.archive.boundary()
    }

    /// Runs `call` on the uploader inside the panic boundary. All access goes through here, even
    /// from the core threads. Returns `None` once closed, or if `call` panicked, which resets the
    /// uploader.
    pub(crate) fn with<T>(&self, call: impl FnOnce(&mut Uploader, Now) -> T) -> Option<T> {
        self.with_view(None, call)
    }

    /// `view` is the one that `call` passes to the uploader.
    fn with_view<T>(
        &self,
        view: Option<&Arc<ReadView>>,
        call: impl FnOnce(&mut Uploader, Now) -> T,
    ) -> Option<T> {
        let mut uploader = self.lock();
        let uploader = uploader.as_mut()?;
        let now = self.now();

        let result = self.boundary().run(|| call(uploader, now));
        if result.is_err() {
            self.reset_locked(uploader, view.cloned());
        }
        self.epoch.store(uploader.epoch(), Ordering::Relaxed);
        result.ok()
    }

    /// Starts over after a job has panicked, and so never returned its result.
    pub(crate) fn reset(&self) {
        if let Some(uploader) = self.lock().as_mut() {
            self.reset_locked(uploader, None);
            self.epoch.store(uploader.epoch(), Ordering::Relaxed);
        }
    }

    fn reset_locked(&self, uploader: &mut Uploader, view: Option<Arc<ReadView>>) {
        uploader.reset(view, self.now());
        self.is_resting.store(true, Ordering::Relaxed);
    }

    /// Passes a view to the uploader before any reader sees it. Also passes and drains `entries` if
    /// they end at the view's applied index.
    pub(crate) fn published(&self, entries: &mut Vec<Entry>, view: &Arc<ReadView>) {
        let ends_at_view = entries.last().map(Entry::index) == Some(view.applied().0);
        let count = if ends_at_view { entries.len() } else { 0 };
        self.with_view(Some(view), |uploader, now| {
            uploader.published(&entries[..count], view.clone(), now);
        });
        entries.drain(..count);
    }

    /// Informs the uploader of the leadership, and logs its events. Returns false once closed.
    pub(crate) fn look(&self, raft: replica::Status) -> bool {
        if self.boundary().backoff().is_zero() {
            self.is_resting.store(false, Ordering::Relaxed);
        }

        // The log is identical on all members, so upload it whatever the verdict on the local data.
        let is_resting = self.is_resting.load(Ordering::Relaxed);
        let term = (raft.is_leader && !is_resting).then_some(raft.term);
        let events = self.with(|uploader, now| {
            uploader.lead(term, now);
            uploader.events(now)
        });

        for event in events.iter().flatten() {
            if let UploaderEvent::Began(timeline) | UploaderEvent::Continued(timeline) = event {
                self.timeline_file.write(*timeline, raft.term);
            }
            log_messages::log(event);
        }

        // `events` is also `None` after a panic, which does not close the uploader.
        events.is_some() || self.lock().is_some()
    }

    /// Waits up to `FLUSH_MAX` until the repository has all entries.
    pub(crate) fn flush(&self, raft: impl Fn() -> replica::Status) {
        let deadline = Instant::now() + FLUSH_MAX;
        self.with(|uploader, _| uploader.flush());
        while self.look(raft())
            && self.with(|uploader, _| uploader.is_flushed()) == Some(false)
            && Instant::now() < deadline
        {
            thread::sleep(Duration::from_millis(10));
        }
    }

    pub(crate) fn close(&self) {
        let mut uploader = self.lock();
        self.epoch.store(u64::MAX, Ordering::Relaxed);
        *uploader = None;
    }

    /// For the metrics.
    pub(crate) fn status(&self) -> Status {
        let status = self.with(|uploader, now| uploader.status(now));
        status.unwrap_or_default()
    }

    /// For the console and `quorate status`.
    pub(crate) fn report(&self) -> health::Backups {
        let status = self.status();
        let seconds = |ms: u64| ms as f64 / 1e3;
        health::Backups {
            url: self.archive.location().to_string(),
            is_encrypted: self.archive.encrypts(),
            is_uploading: status.is_uploading,
            revision: status.restorable.map(|point| point.revision.to_string()),
            behind_seconds: seconds(status.behind_ms),
            upload_interval_seconds: Some(self.upload_interval.as_secs_f64()),
            verified_seconds: status.is_verified.then_some(seconds(status.unverified_ms)),
            error: status.last_error,
            obstacle: status.obstacle.map(|obstacle| match obstacle {
                backup::Obstacle::Foreign(_) => health::BackupObstacle::Foreign,
                backup::Obstacle::Paused(_) => health::BackupObstacle::Paused,
            }),
            lost: status.lost.map(|(timeline, end)| health::LostData {
                timeline: timeline.number,
                revision: end.revision.to_string(),
                index: end.index,
            }),
            has_conflicts: status.conflicts > 0,
            position: self
                .with(|uploader, _| uploader.position())
                .filter(|index| *index > 0),
            gap: status.gap.map(|gap| {
                (
                    gap.after.text(&log_messages::time),
                    gap.until.text(&log_messages::time),
                )
            }),
            policy: Some(health::BackupPolicy {
                recipients: self.policy.recipients,
                retention: self.policy.retention.periods(),
                explicit_retention: self.policy.explicit_retention,
            }),
            corruption: status
                .corruption
                .map(|problem| problem.text(&log_messages::time)),
        }
    }
}
