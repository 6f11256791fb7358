//! Keeps the WAL segments that await upload, as far as the disk allows, and reads them back.

use std::path::PathBuf;
use std::sync::Arc;

use backup::{LocalLog, Point};
use limits::Share;
use limits::memory::{self, Memory};
use proto::raftpb::Entry;
use replica::workers::WalHold;
use storage::disk::{Disk as _, OsDisk};

/// With less free disk space, no segment is kept for the backups.
const DISK_RESERVE: u64 = 256 << 20;

pub(crate) struct RetainedWal {
    pub(super) hold: Arc<WalHold>,
    dir: PathBuf,
    budget_bytes: u64,
    /// Memory for the entries between two waypoints, which are far apart only after a power failure.
    read_bytes_max: usize,
}

impl RetainedWal {
    /// Keeps all entries until the position of the uploads is known.
    pub(super) fn new(dir: PathBuf, budget_bytes: u64, memory: &Memory) -> RetainedWal {
        // On tmpfs, the retained segments occupy memory.
        let budget_bytes = if memory::is_on_tmpfs(&dir) {
            memory.share(Share::BackupWalOnTmpfs).min(budget_bytes)
        } else {
            budget_bytes
        };

        let wal = RetainedWal {
            hold: Arc::default(),
            budget_bytes,
            read_bytes_max: memory.share_usize(Share::BackupWalRead),
            dir,
        };
        wal.keep_from(0);
        wal
    }

    pub(crate) fn keep_from(&self, index: u64) {
        let is_short = OsDisk
            .free_space(&self.dir)
            .is_ok_and(|free| free < DISK_RESERVE);
        self.hold
            .set(index, if is_short { 0 } else { self.budget_bytes });
    }
}

impl LocalLog for RetainedWal {
    fn read(&self, first: u64, last: &Point) -> Option<Vec<Entry>> {
        let last = (last.index, last.term);
        storage::wal::read_range(&OsDisk, &self.dir, first, last, self.read_bytes_max)
            .inspect_err(|fault| {
                tracing::warn!(
                    error = fault.finding(),
                    "cannot resume backups from the WAL"
                )
            })
            .ok()
    }
}
