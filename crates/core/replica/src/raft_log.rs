//! The part of the raft log that raft may still read, in memory.
//!
//! The write-ahead log ([`storage::wal`]) makes entries durable; this is a copy to read from. It
//! starts at a base position, as after a checkpoint: the term of that entry is known, the entry
//! itself is gone. [`RaftLog::cut`] removes entries from the front.
//!
//! [`RaftLog::spill`] removes them from memory only. Raft still counts them as part of the log, and
//! waits for them instead of sending a snapshot.

use std::collections::{BTreeMap, VecDeque};

use raft::eraftpb::{ConfState, Entry, HardState, Snapshot, SnapshotMetadata};
use raft::{Error, GetEntriesContext, RaftState, Storage, StorageError};

mod spilled;

use spilled::Spilled;

/// Entries `base.0 + 1 ..= last`, without gaps.
#[derive(Debug, Default)]
pub(crate) struct RaftLog {
    hard_state: HardState,
    conf_state: ConfState,
    /// Index and term of the entry before the first one.
    base: (u64, u64),
    entries: VecDeque<Entry>,
    bytes: u64,
    /// Index and term of the last applied entry. A snapshot made now contains at least that.
    applied: (u64, u64),
    pub spilled: Spilled,
    /// Spilled entries that were read for a follower, by its ID. At most one slice each.
    pub loaded: BTreeMap<u64, Vec<Entry>>,
}

impl RaftLog {
    /// Builds the log from recovered parts. `entries` must follow `base` without a gap.
    pub(crate) fn new(
        hard_state: HardState,
        conf_state: ConfState,
        base: (u64, u64),
        entries: Vec<Entry>,
    ) -> Self {
        let mut log = RaftLog {
            hard_state,
            conf_state,
            base,
            ..RaftLog::default()
        };
        log.append(&entries);
        log
    }

    /// Appends entries and replaces a conflicting tail, exactly as in the write-ahead log.
    pub(crate) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        let last = self.base.0 + self.entries.len() as u64;
        assert!(
            first.index > self.base.0,
            "append at {} at or below the base {}",
            first.index,
            self.base.0
        );
        assert!(
            first.index <= last + 1,
            "append at {} leaves a gap after {last}",
            first.index
        );

        while self.base.0 + self.entries.len() as u64 >= first.index {
            let dropped = self
                .entries
                .pop_back()
                .expect("the tail being replaced is not empty");
            self.bytes -= size(&dropped);
        }
        for entry in entries {
            self.bytes += size(entry);
            self.entries.push_back(entry.clone());
        }
    }

    /// Restarts the log behind a snapshot and drops all entries.
    pub(crate) fn restart(&mut self, index: u64, term: u64) {
        assert!(
            index >= self.base.0,
            "a restart at {index} before the base {}",
            self.base.0
        );
        self.entries.clear();
        self.spilled = Spilled::default();
        self.bytes = 0;
        self.base = (index, term);
    }

    /// Notes that the state has applied everything up to this entry.
    pub(crate) fn set_applied(&mut self, index: u64, term: u64) {
        assert!(
            index >= self.applied.0,
            "applied index goes back from {} to {index}",
            self.applied.0
        );
        self.applied = (index, term);
    }

    /// Drops everything up to and including `index`, and all spilled entries.
    pub(crate) fn cut(&mut self, index: u64) {
        self.spilled = Spilled::default();
        self.take_front(index, |_, _, _| {});
    }

    /// Leaves the entries up to and including `index` to the WAL, in slices of `slice_bytes`.
    pub(crate) fn spill(&mut self, index: u64, slice_bytes: u64) {
        self.take_front(index, |spilled, previous, entry| {
            spilled.push(previous, entry, slice_bytes);
        });
    }

    fn take_front(&mut self, index: u64, take: impl Fn(&mut Spilled, (u64, u64), &Entry)) {
        while self.base.0 < index {
            let Some(entry) = self.entries.pop_front() else {
                break;
            };
            assert_eq!(entry.index, self.base.0 + 1, "the log is contiguous");
            self.bytes -= size(&entry);
            take(&mut self.spilled, self.base, &entry);
            self.base = (entry.index, entry.term);
        }
        assert_eq!(self.bytes == 0, self.entries.is_empty());
    }

    /// Size of all entries in memory.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the index up to which the log must be cut so that at most `bytes` remain.
    pub(crate) fn index_for_bytes(&self, bytes: u64) -> u64 {
        let mut left = self.bytes;
        let mut index = self.base.0;
        for entry in &self.entries {
            if left <= bytes {
                break;
            }
            left -= size(entry);
            index = entry.index;
        }
        index
    }

    /// Index of the last entry, or of the base when there is none.
    pub(crate) fn last(&self) -> u64 {
        self.base.0 + self.entries.len() as u64
    }

    /// The loaded entries from `index` on, if the WAL was read for that one.
    pub(crate) fn loaded_from(&self, index: u64) -> Option<&[Entry]> {
        self.loaded.values().find_map(|slice| tail(slice, index))
    }

    fn position(&self, index: u64) -> usize {
        (index - self.base.0 - 1) as usize
    }
}

fn size(entry: &Entry) -> u64 {
    entry.data.len() as u64 + 64
}

/// The consecutive `entries` from `index` on, if they contain that one.
pub(crate) fn tail(entries: &[Entry], index: u64) -> Option<&[Entry]> {
    let at = index.checked_sub(entries.first()?.index)?;
    entries.get(at as usize..).filter(|tail| !tail.is_empty())
}

/// Copies entries up to a size of `bytes_max`, and at least one.
fn take_up_to<'a>(entries: impl Iterator<Item = &'a Entry>, bytes_max: u64) -> Vec<Entry> {
    let mut taken = Vec::with_capacity(entries.size_hint().0.min(1024));
    let mut bytes = 0;
    for entry in entries {
        bytes += size(entry);
        if bytes > bytes_max && !taken.is_empty() {
            break;
        }
        taken.push(entry.clone());
    }
    taken
}

impl Storage for RaftLog {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(
            self.hard_state.clone(),
            self.conf_state.clone(),
        ))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        let max = max_size.into().unwrap_or(u64::MAX);
        if low <= self.base.0 {
            // Only an append to a follower can wait for the WAL.
            if !context.can_async() || self.spilled.slice_end(low).is_none() {
                return Err(Error::Store(StorageError::Compacted));
            }
            let unread = Error::Store(StorageError::LogTemporarilyUnavailable);
            let loaded = self.loaded_from(low).ok_or(unread)?;
            return Ok(take_up_to(loaded.iter().take((high - low) as usize), max));
        }
        assert!(
            high <= self.last() + 1,
            "entries up to {high} asked, the log ends at {}",
            self.last()
        );

        let entries = self.entries.range(self.position(low)..self.position(high));
        Ok(take_up_to(entries, max))
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.base.0 {
            return Ok(self.base.1);
        }
        if index < self.base.0 {
            let term = self.spilled.term(index);
            return term.ok_or(Error::Store(StorageError::Compacted));
        }
        match self.entries.get(self.position(index)) {
            Some(entry) => Ok(entry.term),
            None => Err(Error::Store(StorageError::Unavailable)),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.spilled.base().unwrap_or(self.base).0 + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    fn snapshot(&self, _request_index: u64, _to: u64) -> raft::Result<Snapshot> {
        let (index, term) = self.applied;
        if index == 0 || index < self.base.0 {
            return Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        }

        // This is only the announcement. The sender adds the rows and the configuration.
        let metadata = SnapshotMetadata {
            index,
            term,
            ..SnapshotMetadata::default()
        };
        let mut snapshot = Snapshot::default();
        snapshot.set_metadata(metadata);
        Ok(snapshot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, term: u64) -> Entry {
        Entry {
            index,
            term,
            data: vec![0; 10].into(),
            ..Entry::default()
        }
    }

    fn log() -> RaftLog {
        RaftLog::new(
            HardState::default(),
            ConfState::default(),
            (4, 2),
            vec![entry(5, 2), entry(6, 2), entry(7, 3)],
        )
    }

    #[test]
    fn the_base_has_a_term_and_no_entry() {
        let log = log();
        assert_eq!(log.term(4).expect("base"), 2);
        assert!(matches!(
            log.term(3),
            Err(Error::Store(StorageError::Compacted))
        ));
        assert!(
            log.entries(4, 6, None, GetEntriesContext::empty(false))
                .is_err()
        );
    }

    #[test]
    fn a_conflicting_append_replaces_the_tail() {
        let mut log = log();
        log.append(&[entry(6, 4)]);
        assert_eq!((log.last(), log.term(6).expect("replaced")), (6, 4));
    }

    #[test]
    fn cutting_keeps_the_term_of_the_last_entry_cut() {
        let mut log = log();
        log.cut(6);
        assert_eq!(
            (
                log.first_index().expect("first"),
                log.term(6).expect("base")
            ),
            (7, 2)
        );
        log.cut(3);
        assert_eq!(log.first_index().expect("first"), 7);
    }

    #[test]
    fn a_snapshot_is_promised_of_what_is_applied_and_never_of_less_than_the_base() {
        let mut log = log();
        assert!(
            log.snapshot(0, 2).is_err(),
            "nothing is known to be applied"
        );
        log.set_applied(5, 2);
        let promised = log.snapshot(0, 2).expect("applied");
        assert_eq!(promised.get_metadata().index, 5);
        log.cut(6);
        assert!(log.snapshot(0, 2).is_err());
    }

    #[test]
    fn a_restarted_log_has_nothing_but_its_base() {
        let mut log = log();
        log.restart(9, 4);
        assert_eq!((log.last(), log.term(9).expect("base")), (9, 4));
        assert!(log.term(7).is_err());
        log.append(&[entry(10, 4)]);
        assert_eq!(log.last(), 10);
    }

    #[test]
    #[should_panic(expected = "leaves a gap")]
    fn a_gap_is_refused() {
        log().append(&[entry(9, 3)]);
    }
}
