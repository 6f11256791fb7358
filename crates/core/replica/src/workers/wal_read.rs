//! Reads entries from the WAL for a follower that recovers from a snapshot.

use std::path::Path;

use bytes::Bytes;
use proto::raftpb::Entry;
use storage::disk::Disk;
use storage::fault::Fault;

use crate::MemberId;

/// A slice ends with the entry that reaches this size.
pub(crate) const SLICE_BYTES_MAX: u64 = 2 << 20;
/// The reader counts up to four times as much for an entry, and may meet replaced entries.
const READ_BYTES_MAX: usize = 8 * SLICE_BYTES_MAX as usize;

/// A request for committed entries. Any thread may run it while the log is being written.
#[derive(Debug)]
pub struct WalRead {
    pub follower: MemberId,
    pub(crate) first: u64,
    /// Index and term of the last entry.
    pub(crate) last: (u64, u64),
}

impl WalRead {
    /// Reads the entries from the WAL in `dir`.
    ///
    /// # Errors
    /// They were released to make room, or are unreadable. Neither is a reason to stop.
    pub fn run(&self, disk: &dyn Disk, dir: &Path) -> Result<Vec<Entry>, Fault> {
        let mut entries =
            storage::wal::read_range(disk, dir, self.first, self.last, READ_BYTES_MAX)?;
        // An entry would keep its whole record in memory, which can be much larger than the slice.
        for entry in &mut entries {
            entry.data = entry.data.as_deref().map(Bytes::copy_from_slice);
        }
        Ok(entries)
    }
}
