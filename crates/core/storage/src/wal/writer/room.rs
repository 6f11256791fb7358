//! Decides when the log grows its segment, opens the next one, or prepares a spare.

use super::{BATCH_BYTES_MAX, Spares, Wal, remove};
use crate::fault::{Fault, FaultKind};
use crate::wal::segment::{self, display};

/// If a batch is larger than a whole segment, the segment grows in steps of this size.
const GROWTH_BYTES: u64 = 4096;

impl Wal {
    /// Sets the number of spares to keep from now on, and removes the others. After
    /// [`FaultKind::NoSpace`] the call may be repeated.
    pub fn keep_spares(&mut self, keeps: Spares) -> Result<(), Fault> {
        self.check_poisoned()?;
        self.keeps = keeps;
        while keeps != Spares::Many
            && self.spares.len() > self.spares_max()
            && let Some(spare) = self.spares.last()
        {
            remove(&*self.disk, &self.dir.join(&spare.name))
                .map_err(|fault| self.poison_unless_full(fault))?;
            self.spares.pop();
        }
        Ok(())
    }

    pub(super) fn spares_max(&self) -> usize {
        let usual = self.options.spares_max.max(1);
        let reserved = (self.options.reserve_bytes / self.options.segment_bytes) as usize;
        match self.keeps {
            Spares::Many => usual,
            Spares::One => reserved.clamp(1, usual),
            Spares::None => reserved.min(usual),
        }
    }

    pub(super) fn needs_spare(&self) -> bool {
        let reserve_bytes = self.options.reserve_bytes.min(self.options.slack_bytes());
        let lacks_reserve = reserve_bytes > 0 && self.space().total_bytes < reserve_bytes;
        self.spares.len() < self.spares_max() && (self.spares.is_empty() || lacks_reserve)
    }

    /// Whether a released file becomes a spare, in addition to `kept_bytes` of existing ones.
    /// A file that has grown qualifies, so that large batches do not allocate space every time.
    pub(super) fn should_recycle(&self, file_bytes: u64, kept_bytes: u64) -> bool {
        let segment_bytes = self.options.segment_bytes;
        let bytes_max = (self.spares_max() as u64 * segment_bytes).min(self.options.slack_bytes());
        (segment_bytes..=4 * segment_bytes).contains(&file_bytes)
            && kept_bytes + file_bytes <= bytes_max
    }

    /// Makes room for `bytes` after the last record, in this segment or the next.
    pub(super) fn make_room(&mut self, bytes: u64) -> Result<(), Fault> {
        assert!(
            bytes <= BATCH_BYTES_MAX,
            "a batch of {bytes} bytes; at most {BATCH_BYTES_MAX} are possible"
        );
        if self.active.end + bytes <= self.active.file_bytes {
            return Ok(());
        }

        if self.active.end > self.active.opening_end {
            let end = self.active.end + bytes;
            let is_late = self.spares.is_empty() && self.spare_job_out;
            if is_late && end <= self.options.segment_bytes {
                // A roll would need a new file and four syncs. But on a disk without room for a
                // spare, small segments are better: they can be released one by one.
                let end = end.next_multiple_of(self.options.head_bytes);
                return self.grow(end.min(self.options.segment_bytes));
            }

            // On a slow disk, the syncs of a roll would multiply the latency of this batch.
            if self.active.file.has_slow_syncs() && end <= self.options.slack_bytes() {
                match self.grow(end.next_multiple_of(self.options.head_bytes)) {
                    Err(fault) if fault.kind() == FaultKind::NoSpace => {}
                    grown => return grown,
                }
            }

            match self.roll() {
                // A deletion, a compaction or a vote must not wait for the room of a whole segment.
                Err(fault)
                    if fault.kind() == FaultKind::NoSpace
                        && bytes <= GROWTH_BYTES
                        && !self.are_names_unsynced
                        && !self.is_tail_unwritten => {}
                rolled => rolled?,
            }
        }

        if self.active.end + bytes > self.active.file_bytes {
            self.grow(self.active.end + bytes)?;
        }
        Ok(())
    }

    /// Allocates more space in the active segment.
    fn grow(&mut self, end: u64) -> Result<(), Fault> {
        let active = &mut self.active;
        let end = end.next_multiple_of(GROWTH_BYTES);
        assert!(end > active.file_bytes, "a segment only grows");
        match segment::write_zeros(&*active.file, active.file_bytes, end) {
            Ok(()) => {
                active.file_bytes = end;
                Ok(())
            }
            Err(error) => {
                let fault = Fault::write_failed(display(&active.name), &error);
                Err(self.poison_unless_full(fault))
            }
        }
    }
}
