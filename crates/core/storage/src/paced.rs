//! Writes a large file without delaying syncs of the raft log.
//!
//! A sync makes the disk finish everything written before it, in other files too. If a job wrote
//! tens of MiB and synced once at the end, the next sync of the raft log would wait for all of it,
//! and so would the client's put. So this file is synced after every MiB.

use std::path::Path;
use std::sync::Arc;

use crate::disk::File;
use crate::fault::Fault;

/// Bytes between two syncs. A typical disk writes them in one or two milliseconds.
const SLICE_BYTES: u64 = 1 << 20;
/// Bytes between two syncs while syncs are slow. With small slices, checkpoints would fall behind
/// the writes.
const SLOW_SLICE_BYTES: u64 = 8 << 20;

/// A file that is synced after every slice.
pub(crate) struct PacedFile<'a> {
    file: Arc<dyn File>,
    path: &'a Path,
    unsynced_bytes: u64,
}

impl<'a> PacedFile<'a> {
    /// `path` appears in faults.
    pub(crate) fn new(file: Arc<dyn File>, path: &'a Path) -> Self {
        PacedFile {
            file,
            path,
            unsynced_bytes: 0,
        }
    }

    /// Writes `data`, and syncs whenever a slice is full.
    ///
    /// # Errors
    /// The write or the sync failed. Nothing that this object wrote can be trusted then.
    pub(crate) fn write_at(&mut self, mut offset: u64, data: &[u8]) -> Result<(), Fault> {
        for part in data.chunks(SLICE_BYTES as usize) {
            self.file
                .write_at(offset, part)
                .map_err(|error| Fault::write_failed(self.path.display(), &error))?;
            offset += part.len() as u64;
            self.unsynced_bytes += part.len() as u64;

            let slice_bytes = if self.file.has_slow_syncs() {
                SLOW_SLICE_BYTES
            } else {
                SLICE_BYTES
            };
            if self.unsynced_bytes >= slice_bytes {
                self.sync()?;
            }
        }
        Ok(())
    }

    /// Syncs the rest, frees the space beyond the end, and returns the file.
    ///
    /// # Errors
    /// The sync failed. Nothing that this object wrote can be trusted then.
    pub(crate) fn finish(mut self) -> Result<Arc<dyn File>, Fault> {
        self.sync()?;
        self.file.trim();
        Ok(self.file)
    }

    fn sync(&mut self) -> Result<(), Fault> {
        self.file
            .sync()
            .map_err(|error| Fault::sync_failed(self.path.display(), &error))?;
        self.unsynced_bytes = 0;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::memory::Op;
    use crate::disk::{Disk, MemDisk, Open};

    #[test]
    fn slow_syncs_make_the_slices_larger() {
        let disk = MemDisk::new();
        disk.faults(|faults| faults.has_slow_syncs = true);
        let path = Path::new("large");
        let mut paced = PacedFile::new(disk.open(path, Open::Create).unwrap(), path);
        paced.write_at(0, &vec![7; 11 << 20]).unwrap();
        assert_eq!(paced.unsynced_bytes, 3 << 20);
    }

    #[test]
    fn a_large_file_is_synced_slice_by_slice_and_once_at_the_end() {
        let disk = MemDisk::new();
        let path = Path::new("large");
        let file = disk.open(path, Open::Create).unwrap();
        disk.record();
        let mut paced = PacedFile::new(file, path);
        let piece = vec![7; 300 << 10];
        for n in 0..8 {
            paced.write_at(n * piece.len() as u64, &piece).unwrap();
        }
        paced.finish().unwrap();
        let syncs = disk
            .recording()
            .iter()
            .filter(|(op, _)| matches!(op, Op::Sync { .. }))
            .count();
        assert_eq!(
            syncs, 3,
            "2,400 KiB are two slices of four pieces, and the end"
        );
    }
}
