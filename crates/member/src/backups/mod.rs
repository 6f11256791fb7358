//! Shares the [`Uploader`] among the threads of a member. `threads::backups` runs its jobs.

mod lines;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use archive::Archive;
use backup::{Now, Options, Retention, Sizes, Uploader};
use proto::raftpb::Entry;
use serde_json::{Value, json};
use state::ReadView;

use crate::memory::Memory;

pub use backup::Status;

/// A member that stops waits this long for its last entries to be stored.
const FLUSH_MAX: Duration = Duration::from_secs(3);

/// The checked options.
pub struct Settings {
    pub archive: Archive,
    pub interval: Duration,
    pub proves: bool,
    pub retention: Retention,
}

/// The backups of a member.
pub struct Backups {
    pub(crate) archive: Archive,
    /// `None` after the end. Never locked during a request or a compression.
    uploader: Mutex<Option<Uploader>>,
    /// [`Uploader::epoch`], for tasks: their threads may be starved, so they take no lock.
    pub(crate) epoch: AtomicU64,
    /// The start, by both clocks.
    began: (Instant, u64),
}

fn wall_ms() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    since.map_or(0, |since| since.as_millis() as u64)
}

pub(crate) fn random() -> u32 {
    let mut bytes = [0; 4];
    aws_lc_rs::rand::fill(&mut bytes).expect("the system has random numbers");
    u32::from_le_bytes(bytes)
}

impl Backups {
    /// For a member that starts with this view.
    pub fn new(settings: Settings, cluster_id: u64, view: ReadView, memory: &Memory) -> Arc<Self> {
        let usual = Sizes::default();
        let share = |parts, usual: usize| memory.share(parts, usual as u64) as usize;
        let options = Options {
            cluster_id,
            salt: random(),
            recipients: settings.archive.recipients_sum(),
            interval_ms: settings.interval.as_millis() as u64,
            proves: settings.proves,
            retention: settings.retention,
            sizes: Sizes {
                tail_bytes: share(16, usual.tail_bytes),
                piece_bytes: share(64, usual.piece_bytes),
                part_bytes: share(128, usual.part_bytes),
                ..usual
            },
        };
        let backups = Backups {
            archive: settings.archive,
            uploader: Mutex::new(None),
            epoch: AtomicU64::new(0),
            began: (Instant::now(), wall_ms()),
        };
        *backups.lock() = Some(Uploader::new(options, Arc::new(view), backups.now()));
        Arc::new(backups)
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

    /// `None` after the end.
    pub(crate) fn with<T>(&self, call: impl FnOnce(&mut Uploader, Now) -> T) -> Option<T> {
        let mut uploader = self.lock();
        let uploader = uploader.as_mut()?;
        let result = call(uploader, self.now());
        self.epoch.store(uploader.epoch(), Ordering::Relaxed);
        Some(result)
    }

    /// Takes a view before any reader sees it, and `entries` if they lead to it.
    pub(crate) fn published(&self, entries: &mut Vec<Entry>, view: &Arc<ReadView>) {
        let is_theirs = entries.last().map(Entry::index) == Some(view.applied().0);
        let count = if is_theirs { entries.len() } else { 0 };
        self.with(|uploader, now| uploader.published(&entries[..count], view.clone(), now));
        entries.drain(..count);
    }

    /// Follows the leadership, and logs what has happened. Returns false after the end.
    pub(crate) fn look(&self, raft: replica::Status) -> bool {
        let term = (raft.is_leader && !raft.is_quarantined).then_some(raft.term);
        let notes = self.with(|uploader, now| {
            uploader.lead(term, now);
            uploader.notes(now)
        });
        notes.iter().flatten().for_each(lines::log);
        notes.is_some()
    }

    /// Waits, for a short time, until the store has all entries.
    pub fn flush(&self, raft: impl Fn() -> replica::Status) {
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
    pub fn status(&self) -> Status {
        let status = self.with(|uploader, now| uploader.status(now));
        status.unwrap_or_default()
    }

    /// For the console.
    pub(crate) fn report(&self) -> Value {
        let status = self.status();
        let seconds = |ms: u64| ms as f64 / 1e3;
        json!({
            "url": self.archive.location().to_string(),
            "isEncrypted": self.archive.encrypts(),
            "isUploading": status.is_uploading,
            "revision": status.restorable.map(|point| point.revision.to_string()),
            "behindSeconds": seconds(status.behind_ms),
            "provenSeconds": status.is_proven.then_some(seconds(status.unproven_ms)),
            "trouble": status.trouble,
            "damage": status.damage.map(|problem| problem.text(&lines::time)),
        })
    }
}
