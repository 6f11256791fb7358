//! Opens the files of segments when they are read, and keeps a bounded number of them open.
//!
//! A reader may hold a view for a long time, and reopen its files. So a file that no commit
//! references is unlinked only when its last view is dropped.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock, Weak};

use super::format::KeyMeta;
use super::loans::Loan;
use crate::disk::{Disk, File, Open};
use crate::fault::Fault;

/// The files of a store and of its successor.
pub(super) struct Files {
    pub disk: Arc<dyn Disk>,
    pub open_max: usize,
    handles: Mutex<Handles>,
    /// Number of files that wait for their last view to be dropped.
    held: AtomicUsize,
}

#[derive(Default)]
struct Handles {
    by_path: BTreeMap<PathBuf, Weak<Handle>>,
    /// The open files, oldest first. When there are too many, the oldest is closed.
    opened: VecDeque<Weak<Handle>>,
}

/// One file. It need not exist yet.
pub(super) struct Handle {
    files: Arc<Files>,
    pub path: PathBuf,
    open: RwLock<Option<Arc<dyn File>>>,
    is_obsolete: AtomicBool,
    /// Set in a lent view: the loan that has the real handle, and its position there.
    loan: Option<(Arc<Loan>, usize)>,
    /// The first corruption found in this file.
    pub corruption: Arc<OnceLock<Fault>>,
    /// Number of the first corrupt record that a reader has needed.
    pub needed: Arc<OnceLock<u32>>,
    /// The keys of the records that were corrupt at the start, by number, if there was no footer.
    pub identified: Arc<OnceLock<BTreeMap<u32, KeyMeta>>>,
}

impl Files {
    pub(super) fn new(disk: Arc<dyn Disk>, open_max: usize) -> Arc<Files> {
        assert!(open_max > 0, "a reader needs a file");
        Arc::new(Files {
            disk,
            open_max,
            handles: Mutex::default(),
            held: AtomicUsize::new(0),
        })
    }

    pub(super) fn handle(self: &Arc<Self>, path: PathBuf) -> Arc<Handle> {
        let handle = Arc::new(Handle {
            files: self.clone(),
            path: path.clone(),
            open: RwLock::default(),
            is_obsolete: AtomicBool::new(false),
            loan: None,
            corruption: Arc::default(),
            needed: Arc::default(),
            identified: Arc::default(),
        });
        let before = self.lock().by_path.insert(path, Arc::downgrade(&handle));
        assert!(
            before.is_none_or(|before| before.strong_count() == 0),
            "two segments have the file {}",
            handle.path.display()
        );
        handle
    }

    /// Removes a file now, or when its last view is dropped.
    pub(super) fn remove(&self, path: &Path) -> Result<(), Fault> {
        assert!(
            path.extension().is_some_and(|ending| ending == "seg"),
            "{} is no segment",
            path.display()
        );

        let handle = self.lock().by_path.get(path).and_then(Weak::upgrade);
        if let Some(handle) = handle {
            if !handle.is_obsolete.swap(true, Ordering::AcqRel) {
                self.held.fetch_add(1, Ordering::Relaxed);
            }
            return Ok(());
        }

        match self.disk.remove(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(Fault::write_failed(path.display(), &error))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn has_held(&self) -> bool {
        self.held.load(Ordering::Relaxed) > 0
    }

    /// Closes files until at most `kept` are open, besides those that are being read.
    fn close_beyond(&self, kept: usize) {
        let closed: Vec<_> = {
            let opened = &mut self.lock().opened;
            opened.drain(..opened.len().saturating_sub(kept)).collect()
        };
        // The lock must be released here, because dropping a handle takes it.
        for handle in closed.iter().filter_map(Weak::upgrade) {
            handle.close();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Handles> {
        // A panic while the lock is held can't leave half a change.
        self.handles.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Handle {
    /// A handle that shares the findings of this one, but keeps the file only as long as `loan`
    /// has it at the position `at`.
    pub(super) fn through(&self, loan: &Arc<Loan>, at: usize) -> Arc<Handle> {
        Arc::new(Handle {
            files: self.files.clone(),
            path: self.path.clone(),
            open: RwLock::default(),
            is_obsolete: AtomicBool::new(false),
            loan: Some((loan.clone(), at)),
            corruption: self.corruption.clone(),
            needed: self.needed.clone(),
            identified: self.identified.clone(),
        })
    }

    pub(super) fn is_lent(&self) -> bool {
        self.loan.is_some()
    }

    pub(super) fn is_obsolete(&self) -> bool {
        self.is_obsolete.load(Ordering::Acquire)
    }

    /// The file, open for reading. Fails with `StorageFull` if its loan was recalled.
    pub(super) fn file(self: &Arc<Self>) -> io::Result<Arc<dyn File>> {
        if let Some((loan, at)) = &self.loan {
            return loan.file(*at).ok_or(io::ErrorKind::StorageFull)?.file();
        }
        if let Some(file) = &*self.open.read().unwrap_or_else(PoisonError::into_inner) {
            return Ok(file.clone());
        }

        let files = &self.files;
        let open = || files.disk.open(&self.path, Open::Read);
        let file = open().or_else(|error| {
            if error.kind() == io::ErrorKind::NotFound {
                return Err(error);
            }
            // The process may have run out of file descriptors.
            files.close_beyond(0);
            open()
        })?;

        *self.open.write().unwrap_or_else(PoisonError::into_inner) = Some(file.clone());
        files.lock().opened.push_back(Arc::downgrade(self));
        files.close_beyond(files.open_max);
        Ok(file)
    }

    /// Closes the file. The next read opens it again by its path.
    pub(super) fn close(&self) {
        *self.open.write().unwrap_or_else(PoisonError::into_inner) = None;
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        let mut handles = self.files.lock();
        if (handles.by_path.get(&self.path)).is_some_and(|known| known.strong_count() == 0) {
            handles.by_path.remove(&self.path);
        }
        drop(handles);

        if self.is_obsolete() {
            // If this fails, the first checkpoint after the next start removes the file.
            let _ = self.files.disk.remove(&self.path);
            self.files.held.fetch_sub(1, Ordering::Relaxed);
        }
    }
}
