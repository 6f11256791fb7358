//! Estimates the disk space that segments take, need and can free, and saves space where it is short.
//!
//! A dead file leaves the disk only after a commit, and a commit needs all live records in files.
//! So on a full disk, the records that are still in memory are written without the dead ones
//! ([`Segments::shrink_unflushed`]).

use super::format::{FOOTER_HEADER_BYTES, HEADER_BYTES};
use super::{RewriteJob, Segments};
use crate::fault::Fault;

/// Estimated bytes of a record's entry in a footer, besides its key.
pub const FOOTER_ENTRY_BYTES: u64 = 16;

/// Sizes on the disk in bytes, with compression. Those of unwritten files are estimates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Space {
    /// The files of the current segments.
    pub stored: u64,
    /// The space that rewrites and the next commit would free.
    pub reclaimable: u64,
    /// The next flush writes this much.
    pub unflushed: u64,
    /// The same if [`Segments::shrink_unflushed`] precedes it.
    pub unflushed_live: u64,
    /// The largest file that the rewrite of one segment could write.
    pub rewrite_max: u64,
    /// The smallest file that a rewrite must write to free some of `reclaimable`.
    pub rewrite_min: u64,
}

/// The sizes of one segment.
struct Sizes {
    stored: u64,
    unflushed: u64,
    /// Between 0 and 1.
    live_share: f64,
}

impl Sizes {
    /// The size of a copy without the dead records.
    fn live(&self) -> u64 {
        ((self.stored + self.unflushed) as f64 * self.live_share).ceil() as u64
    }

    fn shrinks(&self) -> bool {
        self.live() < self.unflushed
    }
}

impl Segments {
    /// The current sizes, for rewrites up to this live share.
    pub fn space(&self, live_share_max: f64) -> Space {
        let mut space = Space {
            reclaimable: self.retired_bytes,
            ..Space::default()
        };
        let mut rewrite_min = (self.retired_bytes > 0).then_some(0);
        for sizes in (0..self.frozen.len()).map(|at| self.sizes(at)) {
            let live = sizes.live();
            space.stored += sizes.stored;
            space.unflushed += sizes.unflushed;
            space.unflushed_live += sizes.unflushed.min(live);
            space.rewrite_max = space.rewrite_max.max(live);

            if sizes.stored > 0 && sizes.live_share <= live_share_max {
                let written = if sizes.shrinks() {
                    live
                } else {
                    sizes.unflushed
                };
                space.reclaimable += (sizes.stored + written).saturating_sub(live);
                rewrite_min = Some(rewrite_min.unwrap_or(u64::MAX).min(live));
            }
        }
        space.rewrite_min = rewrite_min.unwrap_or(0);
        space
    }

    /// Keeps new segments below this size, even if the options allow more.
    pub fn limit_segments(&mut self, bytes: u64) {
        self.segment_bytes_max = bytes;
    }

    /// Skips the rewrites that would write more than this, unless they repair a file.
    pub fn limit_rewrites(&mut self, bytes: u64) {
        if bytes > self.rewrite_bytes_max {
            (self.settled, self.packed_below) = (None, 0);
        }
        self.rewrite_bytes_max = bytes;
    }

    /// Whether a view still holds a file that a checkpoint has tried to remove.
    pub fn has_held_files(&self) -> bool {
        self.shared.files.has_held()
    }

    /// Returns a job that writes only the live records of an unflushed segment, where that takes less
    /// room than its flush. Segments without any are dropped. Otherwise as [`Segments::rewrite`].
    pub fn shrink_unflushed(&mut self) -> Option<RewriteJob> {
        assert!(
            self.flush_in_flight.is_none() && self.rewrite_in_flight.is_none(),
            "another job writes these segments"
        );
        let is_due = |segments: &Segments, at: usize| {
            segments.ledgers[at].dead_bytes > 0
                && segments.sizes(at).shrinks()
                && segments.frozen[at].file.corruption.get().is_none()
        };
        if is_due(self, self.frozen.len() - 1) {
            self.seal();
        }

        self.drop_dead(|_| true);
        let at = (0..self.frozen.len() - 1).find(|at| is_due(self, *at))?;
        self.job(at..at + 1, false)
    }

    /// Removes the files that no commit named when the store was opened. Otherwise the next
    /// checkpoint does so.
    ///
    /// # Errors
    /// A [`Fault`] if a file cannot be removed.
    pub fn remove_strays(&mut self) -> Result<(), Fault> {
        while let Some(path) = self.strays.last() {
            self.shared.files.remove(path)?;
            self.strays.pop();
        }
        Ok(())
    }

    /// The size at which a segment is sealed.
    pub(super) fn segment_bytes(&self) -> u64 {
        self.options.segment_bytes.min(self.segment_bytes_max)
    }

    /// The size of a copy of this segment without its dead records.
    pub(super) fn rewrite_bytes(&self, at: usize) -> u64 {
        self.sizes(at).live()
    }

    fn sizes(&self, at: usize) -> Sizes {
        let (segment, ledger) = (&self.frozen[at], &self.ledgers[at]);
        let (open_bytes, open_records) = if ledger.sealed {
            (0, 0)
        } else {
            (self.open_bytes as u64, self.open_len as u64)
        };
        let record_bytes = segment.record_bytes() + open_bytes;
        let live_share = (record_bytes - ledger.dead_bytes) as f64 / record_bytes.max(1) as f64;

        let unflushed = if segment.footer.is_some() || record_bytes == 0 {
            0
        } else {
            let entries = (u64::from(segment.records()) + open_records) * FOOTER_ENTRY_BYTES;
            let footer = FOOTER_HEADER_BYTES as u64 + entries + ledger.key_bytes;
            HEADER_BYTES + record_bytes + footer - segment.flushed
        };
        Sizes {
            stored: segment.stored_bytes(),
            unflushed,
            live_share,
        }
    }
}
