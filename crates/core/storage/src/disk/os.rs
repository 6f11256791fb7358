//! The operating system's file system. No other place in the core crates uses `std::fs`.
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "this file is what the rest goes through"
)]

mod space;

use std::io;
use std::os::unix::fs::{FileExt, MetadataExt as _};
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{AtFlags, FileType, Mode, OFlags, Stat};
use rustix::io::Errno;

use super::held::{HeldDir, Location};
use super::{Disk, File, Lock, Open};

/// The operating system's files. Creates directories with mode 0700 and files with mode 0600. If
/// the last component of a file's path is a symbolic link, it is not followed.
#[derive(Clone, Copy, Debug, Default)]
pub struct OsDisk;

/// Like [`OsDisk`], but a sync returns at once without doing anything (`--unsafe-no-fsync`). The
/// data survive a killed process, but not a power cut.
#[derive(Clone, Copy, Debug, Default)]
pub struct OsDiskUnsynced;

struct OsFile(std::fs::File);

struct OsFileUnsynced(OsFile);

/// The open file; closing it releases the `flock`.
struct OsLock {
    file: std::fs::File,
    location: Location,
    removes_file: bool,
}

impl OsLock {
    fn has_its_name(&self) -> io::Result<bool> {
        let held = rustix::fs::fstat(&self.file)?;
        match self.location.stat(AtFlags::empty()) {
            Ok(named) => Ok(is_same_file(&named, &held)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }
}

/// Whether a file could not be opened because it is a symbolic link.
pub(crate) fn is_symlink_error(error: &io::Error) -> bool {
    error.raw_os_error() == Some(Errno::LOOP.raw_os_error())
}

fn is_same_file(one: &Stat, other: &Stat) -> bool {
    (one.st_dev, one.st_ino) == (other.st_dev, other.st_ino)
}

fn is_directory(stat: Stat) -> bool {
    FileType::from_raw_mode(stat.st_mode) == FileType::Directory
}

impl OsDisk {
    /// Whether other processes still find a [held](Disk::hold) directory at its path.
    pub fn is_in_place(self, dir: &Path) -> io::Result<bool> {
        let held = Location::of(dir).stat(AtFlags::empty())?;
        Ok(is_same_file(&rustix::fs::stat(dir)?, &held))
    }
}

impl Disk for OsDisk {
    fn hold(&self, dir: &Path) -> io::Result<HeldDir> {
        HeldDir::open(dir)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        if path.as_os_str().is_empty() {
            return Ok(());
        }
        let at = Location::of(path);
        let create = || rustix::fs::mkdirat(at.base(), &at.path, Mode::RWXU);

        let mut created = create();
        if let (Err(Errno::NOENT), Some(parent)) = (created, path.parent()) {
            self.create_dir_all(parent)?;
            created = create();
        }
        match created {
            Err(_) if at.stat(AtFlags::empty()).is_ok_and(is_directory) => Ok(()),
            created => created.map_err(|error| space::explain(error.into(), path)),
        }
    }

    fn open(&self, path: &Path, how: Open) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(OsFile(open(&Location::of(path), path, how)?)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let from = Location::of_entry(from);
        let to = Location::of_entry(to);
        rustix::fs::renameat(from.base(), &from.path, to.base(), &to.path).map_err(Into::into)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut flags = AtFlags::empty();
        flags.set(AtFlags::REMOVEDIR, self.is_dir(path)?);
        let at = Location::of_entry(path);
        Ok(rustix::fs::unlinkat(at.base(), &at.path, flags)?)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in rustix::fs::Dir::new(Location::of(dir).open_dir()?)? {
            let entry = entry?;
            let name = entry.file_name();
            match name.to_str() {
                Ok("." | "..") => {}
                Ok(name) => names.push(name.to_owned()),
                Err(_) => {
                    let text = format!("file name {name:?} in {} is not UTF-8", dir.display());
                    return Err(io::Error::new(io::ErrorKind::InvalidData, text));
                }
            }
        }
        names.sort_unstable();
        Ok(names)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        match Location::of(path).stat(AtFlags::empty()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            found => found.map(|_| true),
        }
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        std::fs::File::from(Location::of(dir).open_dir()?).sync_all()
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Lock>> {
        loop {
            let location = Location::of(path);
            let file = open(&location, path, Open::Create)?;
            file.try_lock()?;
            // The previous holder may have removed the file just before it released the lock. Then
            // this lock is on a file without a name, so try again.
            let lock = OsLock {
                file,
                location,
                removes_file: false,
            };
            if lock.has_its_name()? {
                return Ok(Box::new(lock));
            }
        }
    }

    fn free_space(&self, path: &Path) -> io::Result<u64> {
        space::free_bytes(path)
    }

    fn mode(&self, path: &Path) -> io::Result<u32> {
        // The type of the mode differs between systems.
        let mode = u64::from(Location::of(path).stat(AtFlags::empty())?.st_mode);
        Ok((mode & 0o7777) as u32)
    }

    fn is_dir(&self, path: &Path) -> io::Result<bool> {
        Location::of_entry(path)
            .stat(AtFlags::SYMLINK_NOFOLLOW)
            .map(is_directory)
    }
}

impl Disk for OsDiskUnsynced {
    fn hold(&self, dir: &Path) -> io::Result<HeldDir> {
        OsDisk.hold(dir)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        OsDisk.create_dir_all(path)
    }

    fn open(&self, path: &Path, how: Open) -> io::Result<Arc<dyn File>> {
        let file = OsFile(open(&Location::of(path), path, how)?);
        Ok(Arc::new(OsFileUnsynced(file)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        OsDisk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        OsDisk.remove(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        OsDisk.list(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        OsDisk.exists(path)
    }

    fn sync_dir(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Lock>> {
        OsDisk.lock(path)
    }

    fn free_space(&self, path: &Path) -> io::Result<u64> {
        OsDisk.free_space(path)
    }

    fn mode(&self, path: &Path) -> io::Result<u32> {
        OsDisk.mode(path)
    }

    fn is_dir(&self, path: &Path) -> io::Result<bool> {
        OsDisk.is_dir(path)
    }
}

impl File for OsFileUnsynced {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        File::read_at(&self.0, offset, buffer)
    }

    fn read_cached_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.0.read_cached_at(offset, buffer)
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        File::write_at(&self.0, offset, data)
    }

    fn len(&self) -> io::Result<u64> {
        File::len(&self.0)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        File::set_len(&self.0, len)
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn uncache(&self, offset: u64, bytes: u64) {
        File::uncache(&self.0, offset, bytes);
    }

    fn trim(&self) {
        self.0.trim();
    }
}

fn open(location: &Location, path: &Path, how: Open) -> io::Result<std::fs::File> {
    let flags = match how {
        Open::Read => OFlags::RDONLY,
        Open::Write => OFlags::RDWR,
        Open::CreateNew => OFlags::RDWR | OFlags::CREATE | OFlags::EXCL,
        Open::Create => OFlags::RDWR | OFlags::CREATE,
    };
    let opened = location.open(flags | OFlags::NOFOLLOW);
    Ok(opened.map_err(|error| space::explain(error, path))?.into())
}

impl File for OsFile {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read_at(buffer, offset)
    }

    #[cfg(target_os = "linux")]
    fn read_cached_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let length = buffer.len();
        let buffers = &mut [io::IoSliceMut::new(buffer)];
        let flags = rustix::io::ReadWriteFlags::NOWAIT;
        if rustix::io::preadv2(&self.0, buffers, offset, flags)? < length {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(())
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn sync(&self) -> io::Result<()> {
        // Use fdatasync: it writes the length if that is needed to read the data back, and skips
        // timestamps.
        self.0.sync_data()
    }

    fn trim(&self) {
        // More than the rest of a block, and the file's own metadata.
        const EXCESS_BYTES_MIN: u64 = 256 << 10;
        if let Ok(file) = self.0.metadata()
            && file.blocks() * 512 >= file.len() + EXCESS_BYTES_MIN
        {
            // After an error, the file system frees them some minutes later.
            let _ = self.0.set_len(file.len());
        }
    }

    #[cfg(target_os = "linux")]
    fn uncache(&self, offset: u64, bytes: u64) {
        if bytes > 0 {
            let start = offset - offset % super::CACHE_UNIT_BYTES;
            let end = (offset + bytes).next_multiple_of(super::CACHE_UNIT_BYTES);
            let length = std::num::NonZero::new(end - start);
            // Only advice: a file system may refuse it.
            let _ = rustix::fs::fadvise(&self.0, start, length, rustix::fs::Advice::DontNeed);
        }
    }
}

impl Lock for OsLock {
    fn remove_on_release(&mut self) {
        self.removes_file = true;
    }
}

impl Drop for OsLock {
    fn drop(&mut self) {
        if self.removes_file && self.has_its_name().unwrap_or(false) {
            let at = &self.location;
            let _ = rustix::fs::unlinkat(at.base(), &at.path, AtFlags::empty());
        }
    }
}
