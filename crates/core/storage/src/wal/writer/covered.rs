//! Describes the segments that a checkpoint covers, for a caller that delays their release.

use super::Wal;

impl Wal {
    /// Of the segments that [`Wal::release`] would take at `index`: the last index of the oldest
    /// one, and the size of all. An `index` beyond the last marker counts as the marker's.
    pub fn covered(&self, index: u64) -> Option<(u64, u64)> {
        let index = index.min(self.marker.as_ref()?.index);
        let covered = || self.older.iter().take_while(|old| old.last_index <= index);
        let oldest = covered().next()?;
        Some((oldest.last_index, covered().map(|old| old.file_bytes).sum()))
    }
}
