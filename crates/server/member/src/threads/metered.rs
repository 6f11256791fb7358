//! Measures the writes and syncs of a disk, for each thread.
//!
//! The log and the store have no clock, so their threads read here how long the writes and syncs of
//! a job took. Each operation also counts as [`DiskActivity`] of its directory, and each
//! refusal informs its [`SpaceLimits`].

use std::cell::Cell;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use replica::Disks;
use storage::datadir::Layout;
use storage::disk::{Disk, File, HeldDir, Lock, Open};

use super::disk_activity::DiskActivity;
use super::space_limits::SpaceLimits;

/// A thread's disk writes and syncs since it last called [`take_io_stats`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IoStats {
    pub written_bytes: u64,
    pub writes: u32,
    pub writing: Duration,
    pub syncs: u32,
    pub syncing: Duration,
}

thread_local! {
    static IO_STATS: Cell<IoStats> = Cell::default();
}

/// Writes and syncs of this thread since its last call of this function.
pub fn take_io_stats() -> IoStats {
    IO_STATS.take()
}

/// A disk whose writes and syncs are measured.
pub struct MeteredDisk {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) dirs: Disks<PathBuf>,
    pub(super) activity: Disks<Arc<DiskActivity>>,
    pub(super) limits: Disks<Arc<SpaceLimits>>,
    /// Finished writes and syncs of all threads. Each open file shares it.
    finished: Arc<AtomicU64>,
}

impl MeteredDisk {
    pub fn new(disk: Arc<dyn Disk>, layout: &Layout) -> Arc<Self> {
        Arc::new(MeteredDisk {
            disk,
            dirs: Disks {
                wal: layout.wal_dir(),
                data: layout.store_dir(),
            },
            activity: Disks::default(),
            limits: Disks {
                wal: Arc::new(SpaceLimits::new(layout.wal_dir())),
                data: Arc::new(SpaceLimits::new(layout.store_dir())),
            },
            finished: Arc::default(),
        })
    }

    pub(super) fn activity_of(&self, path: &Path) -> &Arc<DiskActivity> {
        self.select(&self.activity, path)
    }

    fn limits_of(&self, path: &Path) -> &Arc<SpaceLimits> {
        self.select(&self.limits, path)
    }

    fn select<'a, T>(&self, both: &'a Disks<T>, path: &Path) -> &'a T {
        // `--wal-dir` may be an ancestor of the data directory.
        if path.starts_with(&self.dirs.wal) && !path.starts_with(&self.dirs.data) {
            &both.wal
        } else {
            &both.data
        }
    }

    /// Number of writes and syncs that all threads have finished. While it grows, the disk works.
    pub fn finished(&self) -> u64 {
        self.finished.load(Ordering::Relaxed)
    }

    pub fn has_open_files(&self) -> bool {
        Arc::strong_count(&self.finished) > 1
    }
}

struct MeteredFile {
    file: Arc<dyn File>,
    activity: Arc<DiskActivity>,
    limits: Arc<SpaceLimits>,
    finished: Arc<AtomicU64>,
}

impl MeteredFile {
    fn spend(&self, add: impl FnOnce(&mut IoStats)) {
        self.finished.fetch_add(1, Ordering::Relaxed);
        let mut io_stats = IO_STATS.get();
        add(&mut io_stats);
        IO_STATS.set(io_stats);
    }
}

impl Disk for MeteredDisk {
    fn hold(&self, dir: &Path) -> io::Result<HeldDir> {
        self.disk.hold(dir)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk.create_dir_all(path)
    }

    fn open(&self, path: &Path, how: Open) -> io::Result<Arc<dyn File>> {
        let activity = self.activity_of(path).clone();
        let limits = self.limits_of(path).clone();
        Ok(Arc::new(MeteredFile {
            file: limits.note(activity.change(|| self.disk.open(path, how)))?,
            activity,
            limits,
            finished: self.finished.clone(),
        }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let renamed = self.activity_of(to).change(|| self.disk.rename(from, to));
        self.limits_of(to).note(renamed)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let removed = self.activity_of(path).change(|| self.disk.remove(path));
        self.limits_of(path).note(removed)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.disk.list(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.disk.exists(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let synced = self.activity_of(dir).sync(|| self.disk.sync_dir(dir));
        self.limits_of(dir).note(synced)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Lock>> {
        self.disk.lock(path)
    }

    fn free_space(&self, path: &Path) -> io::Result<u64> {
        self.limits_of(path).usable(&*self.disk, path)
    }

    fn mode(&self, path: &Path) -> io::Result<u32> {
        self.disk.mode(path)
    }

    fn is_dir(&self, path: &Path) -> io::Result<bool> {
        self.disk.is_dir(path)
    }
}

impl File for MeteredFile {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read_at(offset, buffer)
    }

    fn read_cached_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.file.read_cached_at(offset, buffer)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let began = Instant::now();
        let written = self.activity.change(|| self.file.write_at(offset, bytes));
        self.spend(|io_stats| {
            io_stats.written_bytes += bytes.len() as u64;
            io_stats.writes += 1;
            io_stats.writing += began.elapsed();
        });
        self.limits.note(written)
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let changed = self.activity.change(|| self.file.set_len(len));
        self.limits.note(changed)
    }

    fn sync(&self) -> io::Result<()> {
        let began = Instant::now();
        let synced = self.activity.sync(|| self.file.sync());
        self.spend(|io_stats| {
            io_stats.syncs += 1;
            io_stats.syncing += began.elapsed();
        });
        self.limits.note(synced)
    }

    fn has_slow_syncs(&self) -> bool {
        self.activity.has_slow_syncs()
    }

    fn uncache(&self, offset: u64, bytes: u64) {
        self.file.uncache(offset, bytes);
    }

    fn trim(&self) {
        self.activity.change(|| self.file.trim());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use storage::disk::MemDisk;

    #[test]
    fn each_thread_is_told_what_it_has_spent_itself_and_once() {
        let disk = MeteredDisk::new(Arc::new(MemDisk::new()), &Layout::new("/", None));
        let file = disk
            .open(Path::new("/f"), Open::CreateNew)
            .expect("a new file");
        file.write_at(0, b"abc").expect("room");
        file.sync().expect("a disk of memory");
        let beside = file.clone();
        let elsewhere = std::thread::spawn(move || {
            beside.write_at(3, b"defgh").expect("room");
            take_io_stats().written_bytes
        });
        assert_eq!(elsewhere.join().expect("no panic"), 5);
        let io_stats = take_io_stats();
        assert_eq!(
            (io_stats.written_bytes, io_stats.writes, io_stats.syncs),
            (3, 1, 1)
        );
        assert_eq!(take_io_stats(), IoStats::default());
        assert_eq!((disk.finished(), disk.has_open_files()), (3, true));
        drop(file);
        assert!(!disk.has_open_files());
    }
}
