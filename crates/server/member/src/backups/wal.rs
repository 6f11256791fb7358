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
    /// On tmpfs, the retained segments occupy memory.
    is_on_tmpfs: bool,
    memory: Arc<Memory>,
}

impl RetainedWal {
    /// Keeps all entries until the position of the uploads is known.
    pub(super) fn new(dir: PathBuf, budget_bytes: u64, memory: &Arc<Memory>) -> RetainedWal {
        let wal = RetainedWal {
            hold: Arc::default(),
            budget_bytes,
            is_on_tmpfs: memory::is_on_tmpfs(&dir),
            memory: memory.clone(),
            dir,
        };
        wal.keep_from(0);
        wal
    }

    pub(crate) fn keep_from(&self, index: u64) {
        let is_short = OsDisk
            .free_space(&self.dir)
            .is_ok_and(|free| free < DISK_RESERVE);
        let affordable = match (is_short, self.is_on_tmpfs) {
            (true, _) => 0,
            (false, true) => self.memory.share(Share::BackupWalOnTmpfs),
            (false, false) => u64::MAX,
        };
        self.hold.set(index, self.budget_bytes.min(affordable));
    }
}

impl LocalLog for RetainedWal {
    fn read(&self, first: u64, last: &Point) -> Option<Vec<Entry>> {
        let last = (last.index, last.term);
        // Two waypoints are far apart only after a power failure.
        let bytes_max = self.memory.share_usize(Share::BackupWalRead);
        storage::wal::read_range(&OsDisk, &self.dir, first, last, bytes_max)
            .inspect_err(|fault| {
                tracing::warn!(
                    error = fault.finding(),
                    "cannot resume backups from the WAL"
                )
            })
            .ok()
    }
}
