//! Chooses sealed segments to rewrite: corrupt ones, those that are mostly dead, and those that
//! are not compressed yet.
//!
//! The new file has the sequence of the first segment it replaces, and the next generation. Small
//! neighbours are merged into it. The old files stay until a commit names the new one, so after a
//! crash at any point either the old files or the new one are complete.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::format::{Header, SegmentId, VERSION, VERSION_FIRST};
use super::rewrite_job::{RewriteJob, Rewritten, Source};
use super::segment::Segment;
use super::{Ledger, Segments};
use crate::fault::Fault;

/// This many small neighbouring segments are merged even if nothing in them is dead. Also the most
/// segments in one job.
const CROWD: usize = 8;
/// Calls of [`Segments::tend`] until a rewrite that lacked a record is tried again.
const REST: u32 = 6;

impl Segments {
    /// Returns a job that rewrites a corrupt segment, or else the sealed and flushed one with the
    /// smallest live share, if that is at most `live_share_max` (0 to 1). Segments without any live
    /// record need no job: they are dropped at once, and the next checkpoint removes their files.
    /// The same checkpoint removes files that a rewrite has replaced.
    ///
    /// Returns `None` if no rewrite is worthwhile, or if one is running. There is one job at a
    /// time; it must end with [`Segments::rewritten`] or [`Segments::rewrite_abandoned`].
    pub fn rewrite(&mut self, live_share_max: f64) -> Option<RewriteJob> {
        let now = Some((live_share_max, self.shared.corrupt.load(Ordering::Acquire)));
        if self.rewrite_in_flight.is_some() || self.settled == now {
            return None;
        }
        self.drop_dead(|segment| segment.footer.is_some());
        let is_corrupt =
            |at: &usize| self.is_ready(*at) && self.frozen[*at].file.corruption.get().is_some();
        let corrupt = (0..self.frozen.len()).find(is_corrupt).map(|at| at..at + 1);
        let Some(picked) = corrupt.or_else(|| self.pick(live_share_max)) else {
            self.settled = now;
            return None;
        };
        self.job(picked, false)
    }

    /// Returns a job that compresses a segment with a sequence below `sequence`, or brings it to the
    /// current format. Each segment is tried once. Otherwise as [`Segments::rewrite`].
    pub fn pack(&mut self, sequence: u64) -> Option<RewriteJob> {
        if self.rewrite_in_flight.is_some() || sequence <= self.packed_below {
            return None;
        }
        let ripe = self
            .frozen
            .partition_point(|segment| segment.header.id.sequence < sequence);
        let mut due = (0..ripe).filter(|at| !self.ledgers[*at].is_packed);
        let Some(at) = due.find(|at| self.is_ready(*at) && self.fits(*at)) else {
            self.packed_below = sequence;
            return None;
        };
        self.job(at..at + 1, self.frozen[at].header.version > VERSION_FIRST)
    }

    /// Lets time pass: call it every few seconds.
    pub fn tend(&mut self) {
        (self.settled, self.packed_below) = (None, 0);
        for ledger in &mut self.ledgers {
            ledger.rest = ledger.rest.saturating_sub(1);
        }
    }

    /// Seals the open segment if it is corrupt, so that it can be rewritten after the next flush.
    /// Returns whether it did. That flush needs all live records and is fatal without them, so a
    /// sole member waits until the corrupt one is dead.
    pub fn seal_corrupt(&mut self) -> bool {
        assert_eq!(self.ledgers.len(), self.frozen.len(), "one for each");
        let (file, ledger) = (&self.unsealed().file, self.ledgers.last());
        let is_live = |ordinal: &u32| ledger.is_some_and(|ledger| !ledger.is_dead(*ordinal));
        let is_alone = || (self.shared.donor.get()).is_some_and(|donor| !donor.has_peers());
        let is_lost = || file.needed.get().is_some_and(is_live) && is_alone();
        let is_corrupt = file.corruption.get().is_some() && !is_lost();
        if is_corrupt {
            self.seal();
        }
        is_corrupt
    }

    /// Seals the open segment if its live share is at most `live_share_max`, so that it can be
    /// rewritten after the next flush. Returns whether it did. A corrupt one is left to
    /// [`Segments::seal_corrupt`].
    pub fn seal_sparse(&mut self, live_share_max: f64) -> bool {
        let bytes = self.unsealed().record_bytes() + self.open_bytes as u64;
        let dead = self.ledgers[self.ledgers.len() - 1].dead_bytes;
        let is_sparse = dead > 0
            && (bytes - dead) as f64 / bytes as f64 <= live_share_max
            && self.unsealed().file.corruption.get().is_none();
        if is_sparse {
            self.seal();
        }
        is_sparse
    }

    /// Whether segments have left the store since the last flush. Only a commit lets their files go.
    pub fn has_retired(&self) -> bool {
        !self.obsolete_rows.is_empty()
    }

    pub(super) fn job(&mut self, picked: Range<usize>, is_optional: bool) -> Option<RewriteJob> {
        assert!((1..=CROWD).contains(&picked.len()), "a job of {picked:?}");
        assert!(
            picked.clone().all(|at| self.ledgers[at].sealed),
            "only complete segments are rewritten"
        );
        let first = self.frozen[picked.start].header.id;
        let id = SegmentId {
            sequence: first.sequence,
            generation: first.generation.max(self.generation_floor).checked_add(1)?,
        };
        self.rewrite_in_flight = Some(id.sequence..=self.frozen[picked.end - 1].header.id.sequence);
        let source = |at: usize| Source {
            segment: self.frozen[at].clone(),
            ledger: self.ledgers[at].clone(),
        };
        Some(RewriteJob {
            dir: self.dir.clone(),
            sources: picked.map(source).collect(),
            header: Header::of_version(id, self.options.salt, VERSION),
            store_bytes: self.total_bytes(),
            is_optional,
            poison: self.poison.clone(),
        })
    }

    /// Replaces the old segments with the new one. Views taken earlier keep reading the old files.
    /// The next [`Segments::flush`] names the new file and lists the old ones as obsolete.
    pub fn rewritten(&mut self, rewritten: Rewritten) {
        let replaced = self.end_rewrite();
        let Rewritten { job, segment } = rewritten;
        assert_eq!(
            replaced.len(),
            job.sources.len(),
            "what is being rewritten is not dropped"
        );
        let Some(segment) = segment else {
            self.ledgers[replaced.start].is_packed = true;
            return;
        };
        assert!(
            segment.record_bytes() <= job.bytes(),
            "a rewrite adds nothing"
        );
        let (mut ledger, mut ordinal) = (Ledger::new(true), 0);
        ledger.is_packed = true;
        for (source, now) in job.sources.iter().zip(&self.ledgers[replaced.clone()]) {
            for block in &source.segment.blocks {
                for at in source.kept(block) {
                    if now.is_dead(block.ordinal + at as u32) {
                        let (start, end) = block.span(at);
                        ledger.mark(ordinal, (end - start) as u64);
                    }
                    ordinal += 1;
                }
            }
        }
        assert!(ordinal > 0, "a segment without live records is dropped");
        assert_eq!(
            ordinal,
            segment.records(),
            "the new segment has exactly the kept records"
        );
        job.sources
            .iter()
            .for_each(|source| self.retire(&source.segment));
        Arc::make_mut(&mut self.frozen).splice(replaced.clone(), [Arc::new(segment)]);
        self.ledgers.splice(replaced, [ledger]);
        self.file_bytes = self.count_files();
    }

    /// Ends a rewrite that failed on a full disk or a corrupt record. The store has not
    /// changed.
    pub fn rewrite_abandoned(&mut self, fault: &Fault) {
        for at in self.end_rewrite() {
            if fault.is_corruption() && self.frozen[at].file.corruption.get().is_some() {
                self.ledgers[at].rest = REST;
            }
        }
    }

    /// Returns the places of the rewrite's sources.
    fn end_rewrite(&mut self) -> Range<usize> {
        let sequences = self
            .rewrite_in_flight
            .take()
            .expect("a rewrite comes back once");
        self.settled = None;
        let before = |sequence| {
            self.frozen
                .partition_point(|segment| segment.header.id.sequence < sequence)
        };
        let places = before(*sequences.start())..before(sequences.end() + 1);
        assert!(!places.is_empty(), "a rewrite's sources stay");
        places
    }

    /// Drops the sealed segments that have no live record, if `may_drop` agrees.
    pub(super) fn drop_dead(&mut self, may_drop: fn(&Segment) -> bool) {
        for at in (0..self.frozen.len() - 1).rev() {
            if may_drop(&self.frozen[at]) && self.kept_bytes(at) == 0 {
                let segment = Arc::make_mut(&mut self.frozen).remove(at);
                self.ledgers.remove(at);
                self.retire(&segment);
            }
        }
        self.file_bytes = self.count_files();
    }

    /// Whether a rewrite may take this segment.
    fn is_ready(&self, at: usize) -> bool {
        self.frozen[at].footer.is_some() && self.ledgers[at].rest == 0 && self.kept_bytes(at) > 0
    }

    /// Whether the disk has room for a rewrite of this segment.
    fn fits(&self, at: usize) -> bool {
        self.rewrite_bytes(at) <= self.rewrite_bytes_max
    }

    /// Chooses the range of segments to rewrite for their dead records.
    fn pick(&self, live_share_max: f64) -> Option<Range<usize>> {
        let share = |at: usize| self.kept_bytes(at) as f64 / self.frozen[at].record_bytes() as f64;
        let has_dead = |at: &usize| self.is_ready(*at) && self.ledgers[*at].dead_bytes > 0;
        let best = (0..self.frozen.len())
            .filter(|at| has_dead(at) && self.fits(*at))
            .min_by(|a, b| share(*a).total_cmp(&share(*b)));
        match best.filter(|at| share(*at) <= live_share_max) {
            Some(at) => Some(self.with_small_neighbours(at)),
            None => self.crowd(),
        }
    }

    fn kept_bytes(&self, at: usize) -> u64 {
        let (bytes, dead) = (self.frozen[at].record_bytes(), self.ledgers[at].dead_bytes);
        assert!(dead <= bytes, "more is dead than there is");
        bytes - dead
    }

    fn with_small_neighbours(&self, at: usize) -> Range<usize> {
        let (mut start, mut end, mut bytes) = (at, at + 1, self.kept_bytes(at));
        let bytes_max = self.merged_bytes_max();
        let fits = |at: usize, bytes: u64| {
            // Never merge the unsealed segment. Dead records in its open block already count as
            // dead bytes, but the block's size is not part of the segment's yet.
            let kept = self.is_ready(at).then(|| self.kept_bytes(at))?;
            let small = kept <= bytes_max / 4 && bytes + kept <= bytes_max;
            small.then_some(kept)
        };
        // Limit the number of segments, so that a job stays short.
        while end - start < CROWD
            && let Some(kept) = start.checked_sub(1).and_then(|left| fits(left, bytes))
        {
            (start, bytes) = (start - 1, bytes + kept);
        }
        while end - start < CROWD
            && end < self.frozen.len()
            && let Some(kept) = fits(end, bytes)
        {
            (end, bytes) = (end + 1, bytes + kept);
        }
        start..end
    }

    fn merged_bytes_max(&self) -> u64 {
        self.segment_bytes().min(self.rewrite_bytes_max)
    }

    /// Finds [`CROWD`] small neighbouring segments, if there are that many.
    fn crowd(&self) -> Option<Range<usize>> {
        let small = |at: usize| {
            self.is_ready(at) && self.kept_bytes(at) <= self.merged_bytes_max() / CROWD as u64
        };
        (0..(self.frozen.len() + 1).saturating_sub(CROWD))
            .find(|start| (*start..start + CROWD).all(small))
            .map(|start| start..start + CROWD)
    }
}
