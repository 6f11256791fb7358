//! A disk that reads the real one, and only pretends to change it.
//!
//! With it `check-config` opens a data directory with the startup code, even while a member runs.

use std::fs::TryLockError;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustix::fs::{Access, AtFlags, CWD, accessat};
use storage::disk::{Disk, File, Lock, Open, OsDisk, parent_of};

pub struct DryRunDisk {
    /// Directories that the service manager would have made before the start.
    prepared: Vec<PathBuf>,
    /// These, and those that a start would have made.
    made: Mutex<Vec<PathBuf>>,
    is_in_use: AtomicBool,
}

struct NoLock;

impl Lock for NoLock {}

/// Fails as it would to write to the file or directory `path`, or to create it.
fn may_write(path: &Path) -> io::Result<()> {
    let allows = |path, access| Ok(accessat(CWD, path, access, AtFlags::empty())?);
    match path.try_exists()? {
        true => allows(path, Access::WRITE_OK),
        false => allows(parent_of(path), Access::WRITE_OK | Access::EXEC_OK),
    }
}

impl DryRunDisk {
    /// A disk on which `directories` appear to exist.
    pub fn new(directories: &[PathBuf]) -> Self {
        let missing = directories.iter().filter(|path| !path.exists());
        let prepared: Vec<_> = missing.cloned().collect();
        DryRunDisk {
            made: Mutex::new(prepared.clone()),
            prepared,
            is_in_use: AtomicBool::new(false),
        }
    }

    /// Whether another process holds a lock that was asked for.
    pub fn is_in_use(&self) -> bool {
        self.is_in_use.load(Ordering::Relaxed)
    }

    /// Like [`may_write`], once the directories are made.
    pub(crate) fn may_write(&self, path: &Path) -> io::Result<()> {
        match self.is_made(parent_of(path)) {
            true => Ok(()),
            false => may_write(path),
        }
    }

    /// The same before the data directory is made. A start opens logs and sockets then.
    pub(crate) fn may_write_early(&self, path: &Path) -> io::Result<()> {
        match self.prepared.iter().any(|made| made == parent_of(path)) {
            true => Ok(()),
            false => may_write(path),
        }
    }

    fn made(&self) -> MutexGuard<'_, Vec<PathBuf>> {
        self.made.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_made(&self, path: &Path) -> bool {
        self.made().iter().any(|made| made == path)
    }
}

impl Disk for DryRunDisk {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        if self.exists(path)? {
            return Ok(());
        }
        if parent_of(path) != path {
            self.create_dir_all(parent_of(path))?;
        }
        self.may_write(path)?;
        self.made().push(path.to_owned());
        Ok(())
    }

    fn open(&self, path: &Path, how: Open) -> io::Result<Arc<dyn File>> {
        match how {
            Open::Read => OsDisk.open(path, how),
            _ => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn remove(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        match self.is_made(dir) {
            true => Ok(Vec::new()),
            false => OsDisk.list(dir),
        }
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        Ok(self.is_made(path) || OsDisk.exists(path)?)
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Lock>> {
        self.may_write(path)?;
        if let Ok(file) = std::fs::File::open(path) {
            let is_held = matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock));
            self.is_in_use.store(is_held, Ordering::Relaxed);
        }
        Ok(Box::new(NoLock))
    }

    fn free_space(&self, path: &Path) -> io::Result<u64> {
        OsDisk.free_space(path)
    }

    fn mode(&self, path: &Path) -> io::Result<u32> {
        match self.is_made(path) {
            true => Ok(0o700),
            false => OsDisk.mode(path),
        }
    }

    fn is_dir(&self, path: &Path) -> io::Result<bool> {
        Ok(self.is_made(path) || OsDisk.is_dir(path)?)
    }
}
