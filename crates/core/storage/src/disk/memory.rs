//! A deterministic in-memory disk that loses unsynced data in a crash, as a real disk does.
//!
//! It distinguishes between what a program has written and what a power cut may leave. For every
//! file, it stores the durable content of each 512-byte sector written since the last sync, and the
//! versions written since. For every directory, it stores the changes of names since the last sync.
//! [`MemDisk::crash`] asks a [`Chooser`] for each of these which version reached the disk.
//!
//! It can also simulate the failures in [`Faults`]: a failed sync that loses its data, a full disk,
//! a read-only disk, an unreadable file, a flipped bit.
//!
//! It has no clock and no randomness: the chooser provides every decision. Zeros cost almost no
//! memory: a zero-filled file of 64 MiB is a few pointers. Copies ([`MemDisk::fork`]) share their
//! content until one of them writes.
//!
//! **Which directory operations survive.** Each unsynced operation survives or is lost on its own;
//! the survivors are applied in order. A rename is one operation, never half of one. ext4 and xfs
//! commit their journal in order, so only a prefix could survive. But POSIX promises nothing, and
//! btrfs was seen to reorder (Pillai et al., "All File Systems Are Not Created Equal", OSDI 2014),
//! so this disk allows any subset.

mod content;
mod tree;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use super::{Disk, File, Lock, Open, SECTOR_BYTES};
use tree::Tree;

/// Decides what a crash leaves on the disk.
pub trait Chooser {
    /// Chooses one of `options` (at least 2) outcomes for something not synced. For a sector, 0 is
    /// the durable content and k the k-th version written since. The same holds for a file's
    /// length. For a directory operation, 0 is lost and 1 survived.
    fn choose(&mut self, options: usize) -> usize;
}

impl<F: FnMut(usize) -> usize> Chooser for F {
    fn choose(&mut self, options: usize) -> usize {
        self(options)
    }
}

/// Failures that a test or the simulator can switch on. All are off by default.
#[derive(Clone, Debug, Default)]
pub struct Faults {
    /// This many of the next file syncs fail with an I/O error and lose the data they should have
    /// made durable. The data stay readable until the crash, and no later sync saves them, as with
    /// dirty pages on Linux.
    pub failing_syncs: u64,
    /// Capacity of the disk, counted as the sum of its files' lengths. A write beyond it fails with
    /// `StorageFull` after writing the part that fits.
    pub capacity_bytes: Option<u64>,
    /// A full file system that copies on write, where allocated files reserve nothing.
    pub no_room: Option<DiskFull>,
    /// The result of [`File::has_slow_syncs`].
    pub has_slow_syncs: bool,
    /// If true, every change fails with `ReadOnlyFilesystem`.
    pub read_only: bool,
    /// Reads, writes and syncs of a file opened by one of these names fail with an I/O error.
    pub unreadable: Vec<PathBuf>,
    /// After this many further changing operations every operation fails, as if the device had been
    /// removed.
    pub operations_left: Option<u64>,
}

/// A simulated full disk. As on ZFS or btrfs, even overwrites, syncs, renames and removals fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskFull {
    /// Changing operations and syncs that still succeed.
    pub after: u64,
    /// Whether only syncs fail, as on NFS. Either way, a failed sync of a file loses its data.
    pub only_syncs: bool,
    /// `StorageFull` or `QuotaExceeded`.
    pub error: io::ErrorKind,
}

/// One changing operation, as recorded by [`MemDisk::record`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// `len` bytes written at `offset`.
    Write {
        path: PathBuf,
        offset: u64,
        len: usize,
    },
    /// A file was cut or extended.
    SetLen { path: PathBuf, len: u64 },
    /// A file was synced.
    Sync { path: PathBuf },
    /// A file was created.
    Create { path: PathBuf },
    /// A directory was created, perhaps with its parents.
    CreateDir { path: PathBuf },
    /// A file or directory was renamed.
    Rename { from: PathBuf, to: PathBuf },
    /// A file or directory was removed.
    Remove { path: PathBuf },
    /// A directory was synced.
    SyncDir { path: PathBuf },
}

/// An in-memory disk. Clones are handles to the same disk; [`MemDisk::fork`] copies it.
#[derive(Clone, Default)]
pub struct MemDisk {
    shared: Arc<Mutex<Shared>>,
}

#[derive(Default)]
struct Shared {
    tree: Tree,
    faults: Faults,
    locks: BTreeMap<PathBuf, u64>,
    lock_last: u64,
    /// Number of crashes so far. Files and locks opened before the last crash no longer work.
    epoch: u64,
    operations: u64,
    recording: Option<Vec<(Op, MemDisk)>>,
}

/// A durable state of the disk, from [`MemDisk::snapshot`], for [`MemDisk::restore`].
#[derive(Clone)]
pub struct Image(Tree);

impl MemDisk {
    /// An empty disk with only the root directory. Relative paths start from the root too.
    pub fn new() -> MemDisk {
        MemDisk::default()
    }

    /// Simulates a power cut. `chooser` decides what survives of unsynced data; open files and
    /// locks stop working.
    pub fn crash(&self, chooser: &mut dyn Chooser) {
        let mut shared = self.lock_shared();
        shared.tree.crash(chooser);
        shared.epoch += 1;
        shared.locks.clear();
        shared.faults.failing_syncs = 0;
        shared.faults.operations_left = None;
    }

    /// Simulates a killed process while the machine runs on: open files and locks stop working, and
    /// everything written stays, synced or not.
    pub fn kill(&self) {
        let mut shared = self.lock_shared();
        shared.tree.release_all();
        shared.epoch += 1;
        shared.locks.clear();
    }

    /// A copy with the same content (synced and unsynced) and the same faults, but without locks,
    /// open files or recording.
    pub fn fork(&self) -> MemDisk {
        let shared = self.lock_shared();
        MemDisk::from_parts(shared.tree.clone(), shared.faults.clone())
    }

    /// The state after a crash right now in which nothing unsynced survives.
    pub fn snapshot(&self) -> Image {
        let mut tree = self.lock_shared().tree.clone();
        tree.crash(&mut |_: usize| 0);
        Image(tree)
    }

    /// Restores an image. As after a crash, open files and locks stop working; the faults stay.
    pub fn restore(&self, image: &Image) {
        let mut shared = self.lock_shared();
        shared.tree = image.0.clone();
        shared.epoch += 1;
        shared.locks.clear();
    }

    /// Changes the faults.
    pub fn faults(&self, change: impl FnOnce(&mut Faults)) {
        change(&mut self.lock_shared().faults);
    }

    /// Flips one bit (0..8) of a byte, in the durable content and in every unsynced version.
    /// Returns false if there is no such file or byte.
    pub fn flip_bit(&self, path: &Path, offset: u64, bit: u8) -> bool {
        let mut shared = self.lock_shared();
        let Ok(ino) = shared.tree.resolve(path) else {
            return false;
        };
        match shared.tree.file_mut(ino) {
            Ok(content) if offset < content.len() => {
                content.flip_bit(offset, bit);
                true
            }
            _ => false,
        }
    }

    /// Number of changing operations so far.
    pub fn operations(&self) -> u64 {
        self.lock_shared().operations
    }

    /// Starts recording: after each changing operation, keeps the operation and a fork of the disk.
    pub fn record(&self) {
        self.lock_shared().recording = Some(Vec::new());
    }

    /// Number of recorded operations.
    pub fn recorded(&self) -> usize {
        self.lock_shared().recording.as_ref().map_or(0, Vec::len)
    }

    /// Stops recording and returns each operation with the disk right after it.
    pub fn recording(&self) -> Vec<(Op, MemDisk)> {
        self.lock_shared().recording.take().unwrap_or_default()
    }

    /// Sets the permission bits of a file or directory, to test checks of permissions.
    pub fn set_mode(&self, path: &Path, mode: u32) -> io::Result<()> {
        let mut shared = self.lock_shared();
        let ino = shared.tree.resolve(path)?;
        shared.tree.node_mut(ino)?.mode = mode;
        Ok(())
    }

    /// Memory used for the content of files, in bytes. Zeros do not count.
    pub fn memory_bytes(&self) -> u64 {
        self.lock_shared().tree.memory_bytes()
    }

    fn from_parts(tree: Tree, faults: Faults) -> MemDisk {
        MemDisk {
            shared: Arc::new(Mutex::new(Shared {
                tree,
                faults,
                ..Shared::default()
            })),
        }
    }

    fn lock_shared(&self) -> MutexGuard<'_, Shared> {
        // If another thread panicked while it held the lock, that thread reports it. The disk can
        // still be used.
        self.shared
            .lock()
            .unwrap_or_else(|poisoned| poisoned.into_inner())
    }
}

impl Shared {
    /// Fails if the active faults forbid a change.
    fn admit(&mut self) -> io::Result<()> {
        self.need_device()?;
        self.need_room(false)
    }

    /// Fails if [`Faults::no_room`] stops this change or sync.
    fn need_room(&mut self, is_sync: bool) -> io::Result<()> {
        match &mut self.faults.no_room {
            Some(full) if full.after > 0 => full.after -= 1,
            Some(full) if is_sync || !full.only_syncs => return Err(full.error.into()),
            _ => {}
        }
        Ok(())
    }

    /// Fails if the device takes no changes.
    fn need_device(&mut self) -> io::Result<()> {
        if self.faults.read_only {
            return Err(io::ErrorKind::ReadOnlyFilesystem.into());
        }
        match &mut self.faults.operations_left {
            Some(0) => return Err(io::Error::other("device gone")),
            Some(left) => *left -= 1,
            None => {}
        }
        self.operations += 1;
        Ok(())
    }

    fn note(&mut self, op: impl FnOnce() -> Op) {
        if let Some(recording) = &mut self.recording {
            recording.push((
                op(),
                MemDisk::from_parts(self.tree.clone(), self.faults.clone()),
            ));
        }
    }

    /// Number of bytes that still fit when a file grows from `len` to `end`.
    fn room(&self, len: u64, end: u64) -> u64 {
        match self.faults.capacity_bytes {
            Some(capacity) if end > len => capacity
                .saturating_sub(self.tree.used_bytes())
                .min(end - len),
            _ => end.saturating_sub(len),
        }
    }
}

impl Disk for MemDisk {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut shared = self.lock_shared();
        if shared
            .tree
            .resolve(path)
            .is_ok_and(|ino| shared.tree.is_dir(ino))
        {
            return Ok(());
        }
        shared.admit()?;
        shared.tree.create_dir_all(path)?;
        shared.note(|| Op::CreateDir { path: path.into() });
        Ok(())
    }

    fn open(&self, path: &Path, how: Open) -> io::Result<Arc<dyn File>> {
        let mut shared = self.lock_shared();
        let ino = match (shared.tree.resolve(path), how) {
            (Ok(_), Open::CreateNew) => return Err(io::ErrorKind::AlreadyExists.into()),
            (Ok(ino), _) if shared.tree.is_dir(ino) => {
                return Err(io::ErrorKind::IsADirectory.into());
            }
            (Ok(ino), _) => ino,
            (Err(error), Open::Create | Open::CreateNew)
                if error.kind() == io::ErrorKind::NotFound =>
            {
                shared.admit()?;
                let ino = shared.tree.create_file(path)?;
                shared.note(|| Op::Create { path: path.into() });
                ino
            }
            (Err(error), _) => return Err(error),
        };
        if how != Open::Read && shared.faults.read_only {
            return Err(io::ErrorKind::ReadOnlyFilesystem.into());
        }
        shared.tree.node_mut(ino)?.handles += 1;
        let epoch = shared.epoch;
        Ok(Arc::new(MemFile {
            disk: self.clone(),
            ino,
            epoch,
            path: path.into(),
            writable: how != Open::Read,
        }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut shared = self.lock_shared();
        shared.admit()?;
        shared.tree.rename(from, to)?;
        shared.note(|| Op::Rename {
            from: from.into(),
            to: to.into(),
        });
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut shared = self.lock_shared();
        shared.admit()?;
        shared.tree.remove(path)?;
        shared.note(|| Op::Remove { path: path.into() });
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.lock_shared().tree.list(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        match self.lock_shared().tree.resolve(path) {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut shared = self.lock_shared();
        shared.need_device()?;
        shared.need_room(true)?;
        if shared.faults.failing_syncs > 0 {
            shared.faults.failing_syncs -= 1;
            return Err(io::Error::other("input/output error"));
        }
        shared.tree.sync_dir(dir)?;
        shared.note(|| Op::SyncDir { path: dir.into() });
        Ok(())
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Lock>> {
        drop(self.open(path, Open::Create)?);
        let mut shared = self.lock_shared();
        if shared.locks.contains_key(path) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        shared.lock_last += 1;
        let id = shared.lock_last;
        shared.locks.insert(path.into(), id);
        Ok(Box::new(MemLock {
            disk: self.clone(),
            path: path.into(),
            id,
        }))
    }

    fn free_space(&self, _path: &Path) -> io::Result<u64> {
        let shared = self.lock_shared();
        // Without a limit, report an exabyte.
        Ok(shared.faults.capacity_bytes.map_or(1 << 60, |capacity| {
            capacity.saturating_sub(shared.tree.used_bytes())
        }))
    }

    fn mode(&self, path: &Path) -> io::Result<u32> {
        let mut shared = self.lock_shared();
        let ino = shared.tree.resolve(path)?;
        Ok(shared.tree.node_mut(ino)?.mode)
    }

    fn is_dir(&self, path: &Path) -> io::Result<bool> {
        let shared = self.lock_shared();
        Ok(shared.tree.is_dir(shared.tree.resolve(path)?))
    }
}

struct MemFile {
    disk: MemDisk,
    ino: usize,
    epoch: u64,
    path: PathBuf,
    writable: bool,
}

impl MemFile {
    fn shared(&self) -> io::Result<MutexGuard<'_, Shared>> {
        let shared = self.disk.lock_shared();
        if shared.epoch != self.epoch {
            return Err(io::Error::other("file was opened before the crash"));
        }
        if !shared.faults.unreadable.is_empty() && shared.faults.unreadable.contains(&self.path) {
            return Err(io::Error::other("input/output error"));
        }
        Ok(shared)
    }

    fn shared_for_change(&self) -> io::Result<MutexGuard<'_, Shared>> {
        let mut shared = self.shared()?;
        if !self.writable {
            return Err(io::Error::new(
                io::ErrorKind::PermissionDenied,
                "file was opened for reading",
            ));
        }
        shared.need_device()?;
        Ok(shared)
    }
}

impl File for MemFile {
    fn has_slow_syncs(&self) -> bool {
        self.shared()
            .is_ok_and(|shared| shared.faults.has_slow_syncs)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        Ok(self.shared()?.tree.file_mut(self.ino)?.read(offset, buffer))
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut shared = self.shared_for_change()?;
        let len = shared.tree.file_mut(self.ino)?.len();
        let end = offset
            .checked_add(bytes.len() as u64)
            .ok_or(io::ErrorKind::FileTooLarge)?;
        let fits = end
            .min(len.saturating_add(shared.room(len, end)))
            .saturating_sub(offset);
        let fits = usize::try_from(fits).map_or(bytes.len(), |fits| fits.min(bytes.len()));
        let room = shared.need_room(false);
        // Without room, the sectors before the middle are written.
        let middle = offset + bytes.len() as u64 / 2;
        let half = (middle - middle % SECTOR_BYTES as u64).saturating_sub(offset) as usize;
        let fits = if room.is_ok() { fits } else { fits.min(half) };
        let written = bytes.get(..fits).unwrap_or(bytes);
        shared.tree.file_mut(self.ino)?.write(offset, written);
        shared.note(|| Op::Write {
            path: self.path.clone(),
            offset,
            len: written.len(),
        });
        room?;
        if written.len() < bytes.len() {
            Err(io::ErrorKind::StorageFull.into())
        } else {
            Ok(())
        }
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.shared()?.tree.file_mut(self.ino)?.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut shared = self.shared_for_change()?;
        shared.need_room(false)?;
        let old = shared.tree.file_mut(self.ino)?.len();
        if len > old && shared.room(old, len) < len - old {
            return Err(io::ErrorKind::StorageFull.into());
        }
        shared.tree.file_mut(self.ino)?.set_len(len);
        shared.note(|| Op::SetLen {
            path: self.path.clone(),
            len,
        });
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut shared = self.shared()?;
        shared.operations += 1;
        if shared.faults.failing_syncs > 0 {
            shared.faults.failing_syncs -= 1;
            shared.tree.file_mut(self.ino)?.lose();
            return Err(io::Error::other("input/output error"));
        }
        if let Err(error) = shared.need_room(true) {
            shared.tree.file_mut(self.ino)?.lose();
            return Err(error);
        }
        if shared.faults.operations_left == Some(0) {
            return Err(io::Error::other("device gone"));
        }
        shared.tree.file_mut(self.ino)?.sync();
        shared.note(|| Op::Sync {
            path: self.path.clone(),
        });
        Ok(())
    }
}

impl Drop for MemFile {
    fn drop(&mut self) {
        let mut shared = self.disk.lock_shared();
        if shared.epoch == self.epoch {
            shared.tree.release(self.ino);
        }
    }
}

struct MemLock {
    disk: MemDisk,
    path: PathBuf,
    id: u64,
}

impl Lock for MemLock {}

impl Drop for MemLock {
    fn drop(&mut self) {
        let mut shared = self.disk.lock_shared();
        if shared.locks.get(&self.path) == Some(&self.id) {
            shared.locks.remove(&self.path);
        }
    }
}

#[cfg(test)]
mod tests;
