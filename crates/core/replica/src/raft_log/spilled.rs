//! The entries before the log in memory that a leader keeps only in its WAL.
//!
//! Memory holds just their division into slices, and the slices that are being sent.

use std::collections::VecDeque;

use raft::eraftpb::Entry;

use super::size;

/// Consecutive slices, which end at the base of the log in memory. All their entries are committed.
#[derive(Debug, Default)]
pub(crate) struct Spilled {
    /// Index and term of the entry before the first slice. Meaningless without slices.
    base: (u64, u64),
    slices: VecDeque<Slice>,
    bytes: u64,
}

/// Entries of one term that are read from the WAL together.
#[derive(Debug)]
struct Slice {
    /// Index and term of the last entry.
    last: (u64, u64),
    bytes: u64,
}

impl Spilled {
    /// Index and term of the entry before the first one. `None` if there are no entries.
    pub(crate) fn base(&self) -> Option<(u64, u64)> {
        (!self.slices.is_empty()).then_some(self.base)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Adds the entry that follows `previous`. A slice ends once it has `slice_bytes`.
    pub(super) fn push(&mut self, previous: (u64, u64), entry: &Entry, slice_bytes: u64) {
        if self.slices.is_empty() {
            self.base = previous;
        }
        let (last, bytes) = ((entry.index, entry.term), size(entry));
        match self.slices.back_mut() {
            Some(slice) if slice.last.1 == entry.term && slice.bytes < slice_bytes => {
                slice.last = last;
                slice.bytes += bytes;
            }
            _ => self.slices.push_back(Slice { last, bytes }),
        }
        self.bytes += bytes;
    }

    /// Index and term of the last entry of the slice that contains `index`.
    pub(crate) fn slice_end(&self, index: u64) -> Option<(u64, u64)> {
        let at = self.slices.partition_point(|slice| slice.last.0 < index);
        let slice = self.slices.get(at).filter(|_| index > self.base.0)?;
        Some(slice.last)
    }

    /// The term of an entry or of the base.
    pub(super) fn term(&self, index: u64) -> Option<u64> {
        let base = self.base().filter(|base| base.0 == index);
        base.or_else(|| self.slice_end(index)).map(|(_, term)| term)
    }

    /// Drops the slices that begin at or before `index`, while more than `bytes` remain.
    pub(crate) fn drop_through(&mut self, index: u64, bytes: u64) {
        while self.base.0 < index
            && self.bytes > bytes
            && let Some(slice) = self.slices.pop_front()
        {
            self.base = slice.last;
            self.bytes -= slice.bytes;
        }
    }

    /// The index at which the last slice that has no entry after `index` ends.
    pub(crate) fn boundary_before(&self, index: u64) -> u64 {
        let count = self.slices.partition_point(|slice| slice.last.0 <= index);
        let last = count.checked_sub(1).map(|at| self.slices[at].last);
        last.unwrap_or(self.base).0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Entries 5 to 10 of 100 bytes each, in the slices 5-6, 7, 8-9 and 10.
    fn spilled() -> Spilled {
        let mut spilled = Spilled::default();
        let mut previous = (4, 1);
        for (index, term) in (5..).zip([2, 2, 2, 3, 3, 3]) {
            let entry = Entry {
                index,
                term,
                data: vec![0; 36].into(),
                ..Entry::default()
            };
            spilled.push(previous, &entry, 200);
            previous = (index, term);
        }
        spilled
    }

    #[test]
    fn a_slice_ends_at_its_size_or_with_its_term() {
        let spilled = spilled();
        let ends = (4..=11).map(|index| spilled.slice_end(index).map_or(0, |end| end.0));
        assert_eq!(ends.collect::<Vec<_>>(), [0, 6, 6, 7, 9, 9, 10, 0]);
        let terms = (3..=11).map(|index| spilled.term(index).unwrap_or(0));
        assert_eq!(terms.collect::<Vec<_>>(), [0, 1, 2, 2, 2, 3, 3, 3, 0]);
    }

    #[test]
    fn only_whole_slices_are_dropped() {
        let mut spilled = spilled();
        spilled.drop_through(u64::MAX, 400);
        assert_eq!((spilled.base(), spilled.bytes()), (Some((6, 2)), 400));
        spilled.drop_through(spilled.boundary_before(8), 0);
        assert_eq!(spilled.base(), Some((7, 2)));
        spilled.drop_through(8, 0);
        assert_eq!(spilled.base(), Some((9, 3)));
        spilled.drop_through(10, 0);
        assert_eq!((spilled.base(), spilled.term(10)), (None, None));
    }
}
