//! Resolves paths relative to the directories that this process holds open.
//!
//! An operator may move a data directory away and put another in its place at any time. While a
//! directory is held, every path below it stays in the original.
//!
//! The table belongs to the process, like its file descriptors, so no user of [`super::OsDisk`] can
//! bypass it. Dropping a guard removes its entry.

use std::io;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustix::fs::{AtFlags, CWD, Mode, OFlags, Stat};

struct Dir {
    path: PathBuf,
    handle: OwnedFd,
}

/// Never locked during a system call.
fn table() -> MutexGuard<'static, Vec<Arc<Dir>>> {
    static HELD: Mutex<Vec<Arc<Dir>>> = Mutex::new(Vec::new());
    HELD.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The guard of [`super::Disk::hold`]. The default one holds nothing.
#[derive(Default)]
pub struct HeldDir(Option<Arc<Dir>>);

impl HeldDir {
    pub(super) fn open(path: &Path) -> io::Result<HeldDir> {
        let dir = Arc::new(Dir {
            handle: Location::of(path).open_dir()?,
            path: path.to_owned(),
        });
        table().push(dir.clone());
        Ok(HeldDir(Some(dir)))
    }
}

impl Drop for HeldDir {
    fn drop(&mut self) {
        if let Some(own) = &self.0 {
            table().retain(|dir| !Arc::ptr_eq(dir, own));
        }
    }
}

/// The first two arguments of `openat` and its relatives.
pub(super) struct Location {
    base: Option<Arc<Dir>>,
    pub path: PathBuf,
}

impl Location {
    /// Locates a file, or the content of a directory.
    pub(crate) fn of(path: &Path) -> Location {
        Location::below(path, |dir| path.starts_with(dir))
    }

    /// Locates the entry in the parent directory, even if `path` itself is held.
    pub(crate) fn of_entry(path: &Path) -> Location {
        Location::below(path, |dir| path.starts_with(dir) && path != dir)
    }

    fn below(path: &Path, is_base: impl Fn(&Path) -> bool) -> Location {
        let base = table()
            .iter()
            .filter(|dir| is_base(&dir.path))
            .max_by_key(|dir| dir.path.components().count())
            .cloned();
        let relative = base
            .as_ref()
            .and_then(|dir| path.strip_prefix(&dir.path).ok());

        // `strip_prefix` drops a final dot, which makes the kernel resolve a symbolic link.
        let has_final_dot = path.as_os_str().as_encoded_bytes().ends_with(b"/.");
        let path = match relative {
            Some(rest) if has_final_dot || rest.as_os_str().is_empty() => rest.join("."),
            Some(rest) => rest.to_owned(),
            None => path.to_owned(),
        };
        Location { base, path }
    }

    pub(crate) fn base(&self) -> BorrowedFd<'_> {
        self.base.as_ref().map_or(CWD, |dir| dir.handle.as_fd())
    }

    /// A created file gets mode 0600.
    pub(crate) fn open(&self, flags: OFlags) -> io::Result<OwnedFd> {
        let mode = Mode::RUSR | Mode::WUSR;
        let open = || rustix::fs::openat(self.base(), &self.path, flags | OFlags::CLOEXEC, mode);
        Ok(rustix::io::retry_on_intr(open)?)
    }

    pub(crate) fn open_dir(&self) -> io::Result<OwnedFd> {
        self.open(OFlags::RDONLY | OFlags::DIRECTORY)
    }

    pub(crate) fn stat(&self, flags: AtFlags) -> io::Result<Stat> {
        Ok(rustix::fs::statat(self.base(), &self.path, flags)?)
    }
}
