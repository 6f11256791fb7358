//! The lock file that gives one process exclusive use of a data directory.
//!
//! The file exists only while the lock is held, or after a crash: restore scripts delete `member/`
//! and then expect an empty directory, as with etcd. Its path cannot change, because the last
//! release locks it.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use super::{Layout, no_access};
use crate::disk::{Disk, HeldDir, Lock};
use crate::fault::{Fault, FaultKind};

/// The held lock. Dropping it removes the file, unless that existed before.
pub struct DirLock {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    removes_file: bool,
    lock: Box<dyn Lock>,
    pub(super) held: Vec<HeldDir>,
}

impl DirLock {
    /// Locks the data directory.
    ///
    /// # Errors
    /// A fault of kind `Locked` if another process holds the lock, or a disk fault.
    pub fn take(disk: Arc<dyn Disk>, layout: &Layout) -> Result<DirLock, Fault> {
        let dir = layout.data_dir();
        let path = layout.lock_file();
        let held = disk.hold(dir).map_err(|error| no_access(dir, &error))?;
        let existed = disk.exists(&path).map_err(|error| no_access(dir, &error))?;

        let lock = disk.lock(&path).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => Fault::new(
                FaultKind::Locked,
                format!(
                    "data directory {}: used by another process (it holds {}); stop that process, or use another directory.",
                    dir.display(),
                    path.display()
                ),
            ),
            _ if existed => no_access(&path, &error),
            _ => no_access(dir, &error),
        })?;

        Ok(DirLock {
            disk,
            path,
            removes_file: !existed,
            lock,
            held: vec![held],
        })
    }

    /// Also holds the member's directories, because an operator can replace each one separately.
    pub(super) fn hold_member(&mut self, layout: &Layout) -> Result<(), Fault> {
        for dir in [layout.member_dir(), layout.store_dir(), layout.wal_dir()] {
            let held = self.disk.hold(&dir);
            self.held
                .push(held.map_err(|error| no_access(&dir, &error))?);
        }
        Ok(())
    }

    /// Removes the file on drop even if an earlier process left it.
    pub(super) fn discard_file(&mut self) {
        self.removes_file = true;
    }

    /// Like [`DirLock::discard_file`], for a lock that lasts as long as the member. The directory
    /// may be replaced meanwhile, so the file is removed only if its path still names it.
    pub(super) fn hold_until_exit(&mut self) {
        self.removes_file = false;
        self.lock.remove_on_release();
    }
}

impl Drop for DirLock {
    fn drop(&mut self) {
        // The lock is still held here.
        if self.removes_file {
            let _ = self.disk.remove(&self.path);
        }
    }
}
