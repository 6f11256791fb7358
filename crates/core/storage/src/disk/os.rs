//! The operating system's file system. No other place in the core crates uses `std::fs`.
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "this file is what the rest goes through"
)]

use std::fs::{DirBuilder, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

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
    path: PathBuf,
    removes_file: bool,
}

impl OsLock {
    fn has_its_name(&self) -> io::Result<bool> {
        let held = self.file.metadata()?;
        match std::fs::metadata(&self.path) {
            Ok(named) => Ok((named.dev(), named.ino()) == (held.dev(), held.ino())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }
}

/// Whether a file could not be opened because it is a symbolic link.
pub(crate) fn is_symlink_error(error: &io::Error) -> bool {
    error.raw_os_error() == Some(rustix::io::Errno::LOOP.raw_os_error())
}

impl Disk for OsDisk {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(path)
    }

    fn open(&self, path: &Path, how: Open) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(OsFile(options(how).open(path)?)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        if self.is_dir(path)? {
            std::fs::remove_dir(path)
        } else {
            std::fs::remove_file(path)
        }
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(dir)? {
            let name = entry?.file_name().into_string().map_err(|name| {
                io::Error::new(
                    io::ErrorKind::InvalidData,
                    format!("file name {name:?} in {} is not UTF-8", dir.display()),
                )
            })?;
            names.push(name);
        }
        names.sort_unstable();
        Ok(names)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        std::fs::exists(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        std::fs::File::open(dir)?.sync_all()
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Lock>> {
        loop {
            let file = options(Open::Create).open(path)?;
            file.try_lock()?;
            // The previous holder may have removed the file just before it released the lock. Then
            // this lock is on a file without a name, so try again.
            let lock = OsLock {
                file,
                path: path.to_owned(),
                removes_file: false,
            };
            if lock.has_its_name()? {
                return Ok(Box::new(lock));
            }
        }
    }

    fn free_space(&self, path: &Path) -> io::Result<u64> {
        let stat = rustix::fs::statvfs(path)?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }

    fn mode(&self, path: &Path) -> io::Result<u32> {
        Ok(std::fs::metadata(path)?.permissions().mode() & 0o7777)
    }

    fn is_dir(&self, path: &Path) -> io::Result<bool> {
        Ok(std::fs::symlink_metadata(path)?.is_dir())
    }
}

impl Disk for OsDiskUnsynced {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        OsDisk.create_dir_all(path)
    }

    fn open(&self, path: &Path, how: Open) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(OsFileUnsynced(OsFile(options(how).open(path)?))))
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
}

fn options(how: Open) -> OpenOptions {
    let mut options = OpenOptions::new();
    options
        .read(true)
        .mode(0o600)
        .custom_flags(rustix::fs::OFlags::NOFOLLOW.bits() as i32);
    match how {
        Open::Read => options.write(false),
        Open::Write => options.write(true),
        Open::CreateNew => options.write(true).create_new(true),
        Open::Create => options.write(true).create(true).truncate(false),
    };
    options
}

impl File for OsFile {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read_at(buffer, offset)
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
            let _ = std::fs::remove_file(&self.path);
        }
    }
}
