//! The interface to a disk, the assumptions behind it, and its two implementations.
//!
//! [`Disk`] and [`File`] separate file formats from file access. Everything in this crate uses only
//! them, so the same code runs on [`OsDisk`], on [`MemDisk`] in the simulator, and through every
//! crash that [`enumerate`] can produce.
//!
//! The assumptions. POSIX guarantees these, and nothing more is used:
//!
//! - A write is durable after a later [`File::sync`] of the same file returned `Ok`. Before that,
//!   any subset of its 512-byte sectors may have reached the disk, in any order.
//! - A file's new length is durable after the same sync.
//! - A created, renamed or removed name is durable after [`Disk::sync_dir`] of its directory, and
//!   not before. Syncing the file does not make its name durable.
//! - A failed sync has lost its data. A later successful sync does not bring them back, unless they
//!   were written again.
//! - Every change and every sync may fail for lack of room, an overwrite and a removal too. A sync of
//!   a directory that failed for this reason may be repeated.
//!
//! This module never interprets what is written. Start with [`Disk`].

pub mod enumerate;
mod held;
pub mod memory;
mod os;

use std::io;
use std::path::Path;
use std::sync::Arc;

pub use held::HeldDir;
pub use memory::MemDisk;
pub(crate) use os::is_symlink_error;
pub use os::{OsDisk, OsDiskUnsynced};

/// Unit of atomic writes: after a crash, a sector is either old or new, never mixed.
pub const SECTOR_BYTES: usize = 512;

/// The largest folio of Linux's page cache with 4 KiB pages. The kernel evicts only whole folios.
pub const CACHE_UNIT_BYTES: u64 = 2 << 20;

/// Modes of [`Disk::open`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Open {
    /// For reading; the file must exist.
    Read,
    /// For reading and writing; the file must exist.
    Write,
    /// For reading and writing; the file must not exist and is created empty (mode 0600).
    CreateNew,
    /// For reading and writing; the file is created empty (mode 0600) unless it exists. Never
    /// truncates.
    Create,
}

/// A file system, or the part of it that a member uses.
pub trait Disk: Send + Sync {
    /// Binds `dir` and the paths below it to the directory that has this name now, until the result
    /// is dropped. Only a disk that other processes can change needs to implement it.
    fn hold(&self, _dir: &Path) -> io::Result<HeldDir> {
        Ok(HeldDir::default())
    }

    /// Creates the directory and its missing parents, mode 0700. Succeeds if it exists. Not durable
    /// until each parent directory is synced; [`create_dir_durable`] does both.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;

    /// Opens a file. [`Open`] says when it fails with `NotFound` or `AlreadyExists`.
    fn open(&self, path: &Path, how: Open) -> io::Result<Arc<dyn File>>;

    /// Renames a file or directory; an existing file at `to` is replaced in one step. Durable after
    /// [`Disk::sync_dir`] of the directory (of both, if it moves between two).
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file, or an empty directory. Open files stay usable until dropped.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// The names in a directory, sorted by bytes. Names that are not UTF-8 give an `InvalidData`
    /// error; this program never creates such names.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// Whether a file or directory of this name exists.
    fn exists(&self, path: &Path) -> io::Result<bool>;

    /// Makes the names of this directory durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Takes an exclusive lock on the file, creating the file if needed. The lock is held until the
    /// result is dropped. `WouldBlock` if another process holds the lock, or another part of this
    /// one.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Lock>>;

    /// Bytes that this process may still write on the file system of `path`, as far as that reports
    /// them: a quota may allow less. `u64::MAX` if it has no size.
    fn free_space(&self, path: &Path) -> io::Result<u64>;

    /// The permission bits of a file or directory (`0o700`).
    fn mode(&self, path: &Path) -> io::Result<u32>;

    /// Whether the path is a directory. `NotFound` if it does not exist.
    fn is_dir(&self, path: &Path) -> io::Result<bool>;
}

/// An open file. All methods take `&self`: several threads may read while one writes.
pub trait File: Send + Sync {
    /// Reads up to `buffer.len()` bytes at `offset`; 0 means the end of the file. May return fewer
    /// than asked; [`read_exact_at`] repeats.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize>;

    /// Fills `buffer` if that takes no wait for the disk. Fails with `WouldBlock` if it would, and
    /// with another error if the file system does not support this check.
    fn read_cached_at(&self, _offset: u64, _buffer: &mut [u8]) -> io::Result<()> {
        Err(io::ErrorKind::WouldBlock.into())
    }

    /// Writes all bytes at `offset`, extending the file if needed. After an error any part may have
    /// been written.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// The length in bytes, including writes that are not yet durable.
    fn len(&self) -> io::Result<u64>;

    /// Whether the file has no bytes.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Cuts the file, or extends it with zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Makes everything written to this file durable, with its length. After an error, everything
    /// written since the last good sync may be lost. The caller must stop (see
    /// [`crate::fault::FaultKind::SyncFailed`]), or on a full disk write all of it again.
    fn sync(&self) -> io::Result<()>;

    /// Whether syncs currently take so long that writers should avoid the optional ones.
    fn has_slow_syncs(&self) -> bool {
        false
    }

    /// Asks that the next read of these bytes comes from the disk, not from a copy in memory.
    /// The range is rounded outwards to [`CACHE_UNIT_BYTES`].
    fn uncache(&self, _offset: u64, _bytes: u64) {}

    /// Frees the space beyond the end of the file. XFS allocates up to the file's size there while
    /// it grows, and reports that as used. Only the file's sole writer may call this.
    fn trim(&self) {}
}

/// A held lock. Dropping it releases the lock.
pub trait Lock: Send + Sync {
    /// Removes the file when the lock is dropped, unless its path names another file by then. No effect
    /// on a simulated disk, where dropping a lock stands for the death of its process.
    fn remove_on_release(&mut self) {}
}

/// Fills `buffer` from `offset`, or fails with `UnexpectedEof`.
pub fn read_exact_at(file: &dyn File, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
    let read = read_full_at(file, offset, buffer)?;
    if read == buffer.len() {
        Ok(())
    } else {
        Err(io::ErrorKind::UnexpectedEof.into())
    }
}

/// Reads until `buffer` is full or the file ends; returns how many bytes were read.
pub fn read_full_at(file: &dyn File, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
    let mut done = 0;
    while let Some(rest) = buffer.get_mut(done..).filter(|rest| !rest.is_empty()) {
        match file.read_at(offset + done as u64, rest) {
            Ok(0) => break,
            Ok(n) => {
                assert!(n <= rest.len(), "a file returns more than was asked for");
                done += n;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(done)
}

/// Creates `path` and its missing parents, and makes each new name durable by syncing the directory
/// that holds it.
///
/// The name of `path` itself is synced even if the directory exists: a killed process may have
/// created it without a sync, and we cannot see the difference.
pub fn create_dir_durable(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    let mut unsynced = vec![path];
    let mut at = path;
    while !disk.exists(at)? && !parent_of(at).as_os_str().is_empty() && parent_of(at) != at {
        at = parent_of(at);
        unsynced.push(at);
    }
    disk.create_dir_all(path)?;
    // The last one pushed is where the search stopped: it exists already, so drop it, unless it is
    // `path` itself.
    if unsynced.len() > 1 {
        unsynced.pop();
    }
    for dir in unsynced.iter().rev() {
        disk.sync_dir(parent_of(dir))?;
    }
    Ok(())
}

/// Replaces a file atomically and durably by way of `temporary`, which must be in the same
/// directory. Returns the new file.
pub fn replace_file(
    disk: &dyn Disk,
    path: &Path,
    temporary: &Path,
    content: &[u8],
) -> io::Result<Arc<dyn File>> {
    let file = disk.open(temporary, Open::Create)?;
    file.set_len(0)?;
    file.write_at(0, content)?;
    file.sync()?;
    disk.rename(temporary, path)?;
    disk.sync_dir(parent_of(path))?;
    Ok(file)
}

/// Reads a file, or its first `bytes_max` bytes.
pub fn read_file(disk: &dyn Disk, path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
    let file = disk.open(path, Open::Read)?;
    let mut content = vec![0; file.len()?.min(bytes_max as u64) as usize];
    let length = read_full_at(&*file, 0, &mut content)?;
    content.truncate(length);
    Ok(content)
}

/// Removes a directory with its content, recursively. The trees here are only a few levels deep.
pub fn remove_all(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    if disk.is_dir(path)? {
        for name in disk.list(path)? {
            remove_all(disk, &path.join(name))?;
        }
    }
    disk.remove(path)
}

/// The directory that contains `path`; `.` for a bare name.
pub fn parent_of(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if parent.as_os_str().is_empty() => Path::new("."),
        Some(parent) => parent,
        None => path,
    }
}
