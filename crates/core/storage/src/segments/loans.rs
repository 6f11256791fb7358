//! Views whose files the store can take back.
//!
//! A view keeps replaced files on the disk. A download or a backup holds its view for as long as the
//! receiver takes, which has no bound. So it gets a *lent* view, which reaches its files only through
//! a [`Loan`]. Recalling the loan frees the files without the reader's help, even while its thread
//! hangs.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use super::files::Handle;
use super::segment::Segment;
use super::{Segments, SegmentsView};
use crate::fault::{Fault, FaultKind};

/// The files of one lent view.
pub(super) struct Loan {
    /// In the order of the view's segments. Empty once the loan is recalled.
    files: Mutex<Vec<Arc<Handle>>>,
    /// Calls of [`Segments::age_loans`] since the last read.
    idle_periods: AtomicU32,
}

/// All loans of a store and its successors. Their holders are bounded by the server.
#[derive(Default)]
pub(super) struct Loans(Mutex<Vec<Weak<Loan>>>);

impl Loan {
    /// The file at this position, for a read. `None` once the loan is recalled.
    pub(super) fn file(&self, at: usize) -> Option<Arc<Handle>> {
        self.idle_periods.store(0, Ordering::Relaxed);
        lock(&self.files).get(at).cloned()
    }
}

impl Loans {
    fn current(&self) -> Vec<Arc<Loan>> {
        lock(&self.0).iter().filter_map(Weak::upgrade).collect()
    }
}

impl SegmentsView {
    /// The same records, for a reader that may take very long. If the disk runs short, its reads
    /// may fail with [`FaultKind::NoSpace`], which does not stop the member. Takes time
    /// in proportion to the size of the store.
    #[must_use]
    pub fn lent(&self) -> SegmentsView {
        let files = self.frozen.iter().map(|segment| segment.file.clone());
        let loan = Arc::new(Loan {
            files: Mutex::new(files.collect()),
            idle_periods: AtomicU32::new(0),
        });
        let mut loans = lock(&self.shared().loans.0);
        loans.retain(|loan| loan.strong_count() > 0);
        loans.push(Arc::downgrade(&loan));
        drop(loans);

        let lend = |(at, segment): (usize, &Arc<Segment>)| {
            Arc::new(Segment {
                file: segment.file.through(&loan, at),
                ..Segment::clone(segment)
            })
        };
        SegmentsView {
            frozen: Arc::new(self.frozen.iter().enumerate().map(lend).collect()),
            ..self.clone()
        }
    }
}

impl Segments {
    /// Counts a period for [`Segments::recall_loans`].
    pub fn age_loans(&self) {
        for loan in self.shared.loans.current() {
            loan.idle_periods.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Recalls the lent views that hold a replaced file, and have read nothing for this many
    /// periods. Returns their number.
    pub fn recall_loans(&self, idle_periods: u32) -> usize {
        let mut recalled = Vec::new();
        for loan in self.shared.loans.current() {
            let mut files = lock(&loan.files);
            if loan.idle_periods.load(Ordering::Relaxed) >= idle_periods
                && files.iter().any(|file| file.is_obsolete())
            {
                // Dropping them removes files, which no reader should wait for.
                recalled.push(std::mem::take(&mut *files));
            }
        }
        recalled.len()
    }
}

/// Whether a read has failed because its view was recalled. No other read has this kind of fault.
pub(super) fn is_recalled(fault: &Fault) -> bool {
    fault.kind() == FaultKind::NoSpace
}

/// A panic while the lock is held can't leave half a change.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
