//! Builds the entries that continue a store from the intact records of a log.
//!
//! A lost record may have added entries, or replaced some with those of a later leader. It does not
//! matter if later records prove that it did neither, or replace everything after the applied entry.

use std::path::Path;

use proto::raftpb::Entry;

use super::{Intact, LogEnd};
use crate::wal::record::{self, Kind};

pub(super) struct Sequence {
    /// Index and term of the store's last entry.
    applied: (u64, u64),
    /// Whether the log is known to have that entry. A store from a peer can be ahead of the log.
    has_applied: bool,
    /// Consecutive entries after the applied one.
    entries: Vec<Entry>,
    /// Of `entries`, those up to this index cannot have been replaced.
    committed: u64,
    /// The log's last index according to the newest record that shows it.
    last_index: u64,
    /// The highest index that any record calls committed, whether or not its entry was found.
    commit_max: u64,
    /// The first corruption that may still matter.
    gap: Option<Gap>,
    /// The last corruption, whether it matters or not.
    corruption: Option<String>,
}

struct Gap {
    place: String,
    /// Whether the log may have had entries after the known ones.
    may_hide_end: bool,
}

impl Sequence {
    pub(super) fn new(applied: (u64, u64), replaces_log: bool) -> Sequence {
        Sequence {
            applied,
            has_applied: !replaces_log,
            entries: Vec::new(),
            committed: applied.0,
            last_index: 0,
            commit_max: 0,
            gap: None,
            corruption: None,
        }
    }

    /// Notes that any number of records are lost here.
    pub(super) fn corrupt(&mut self, place: String) {
        self.open_gap(place).may_hide_end = true;
    }

    /// Notes a segment that was opened when `first_index` was the next index.
    pub(super) fn opened(&mut self, first_index: u64) {
        self.last_index = first_index.saturating_sub(1);
        if self.last_index <= self.applied.0 {
            self.restart();
        } else if self.last_index == self.end()
            && let Some(gap) = &mut self.gap
        {
            gap.may_hide_end = false;
        }
    }

    /// Adds an intact record. `None` if it cannot be decoded.
    pub(super) fn add(&mut self, kind: u8, payload: &[u8]) -> Option<()> {
        match Kind::from_byte(kind)? {
            Kind::SegmentHeader => {}
            Kind::HardState => {
                let state = record::decode_hard_state(payload)?;
                if self.gap.as_ref().is_some_and(|gap| !gap.may_hide_end)
                    && self.is_unreplaced(self.end(), state.term())
                {
                    self.gap = None;
                }
                self.commit(state.commit());
            }
            Kind::Marker => {
                let marker = record::decode_marker(payload)?;
                if marker.restart {
                    self.restart();
                    self.last_index = marker.index;
                }
                if !self.has_applied && marker.index >= self.applied.0 {
                    // Entries before this marker may be of the log that the store has replaced.
                    self.entries.clear();
                    self.has_applied = true;
                }
                self.commit(marker.index);
            }
            Kind::Entries => self.add_entries(record::decode_entries(payload)?)?,
        }
        Some(())
    }

    /// Adds a corrupt record whose header is known.
    pub(super) fn add_corrupt(&mut self, kind: u8, payload: &[u8], place: String) {
        match Kind::from_byte(kind) {
            Some(Kind::HardState) => {}
            // It may have restarted the log.
            Some(Kind::Marker) => drop(self.open_gap(place)),
            _ => match self.applied_end(payload) {
                Some(last_index) => {
                    self.last_index = last_index;
                    self.corruption = Some(place);
                }
                None => self.corrupt(place),
            },
        }
    }

    /// `end` is the verdict on the bytes after the last record.
    pub(super) fn finish(mut self, end: LogEnd, dir: &Path) -> Intact {
        if !self.has_applied {
            self.entries.clear();
        }

        let (known, dir) = (self.end(), dir.display());
        let is_short = self.last_index.max(self.commit_max) > known;
        let end = match self.gap {
            Some(gap) if gap.may_hide_end || is_short || known > self.committed => {
                LogEnd::Corrupt(gap.place)
            }
            _ if !self.has_applied => self.corruption.map_or(end, LogEnd::Corrupt),
            _ if is_short => LogEnd::Corrupt(format!("the log in {dir} lacks entry {}", known + 1)),
            _ if self.last_index < known => LogEnd::Corrupt(format!(
                "the log in {dir} ends at entry {}, but the store has applied entry {known}",
                self.last_index
            )),
            _ => end,
        };
        Intact {
            entries: self.entries,
            committed: self.committed,
            end,
        }
    }

    fn add_entries(&mut self, new: Vec<Entry>) -> Option<()> {
        let (from, term) = new.first().map(|first| (first.index(), first.term()))?;
        self.last_index = new.last()?.index();
        if let Some(entry) = new.iter().find(|entry| entry.index() == self.applied.0) {
            self.has_applied = entry.term() == self.applied.1;
        }

        if from <= self.applied.0 + 1 {
            self.restart();
        }
        let kept = self.entries.partition_point(|entry| entry.index() < from);
        self.entries.truncate(kept);

        if from <= self.end() + 1 && (self.gap.is_none() || self.is_unreplaced(from - 1, term)) {
            self.gap = None;
            let applied = self.applied.0;
            (self.entries).extend(new.into_iter().filter(|entry| entry.index() > applied));
        } else if let Some(gap) = &mut self.gap {
            gap.may_hide_end = true;
        }
        Some(())
    }

    /// Whether the known entries up to `index`, the last one, are still in the log when a record
    /// of this term is written. Only the leader of a later term replaces entries.
    fn is_unreplaced(&self, index: u64, term: u64) -> bool {
        index <= self.committed || self.entries.last().is_some_and(|last| last.term() == term)
    }

    /// The last index of a corrupt record of entries, if the store has applied them all. Its first
    /// index must be the expected one, and its count and sizes must add up to its length.
    fn applied_end(&self, payload: &[u8]) -> Option<u64> {
        let entries = record::decode_entries(payload).filter(|_| self.gap.is_none())?;
        let (first, last) = (entries.first()?.index(), entries.last()?.index());
        (first == self.last_index + 1 && last <= self.applied.0).then_some(last)
    }

    fn commit(&mut self, index: u64) {
        self.commit_max = self.commit_max.max(index);
        if self.gap.is_none() {
            self.committed = self.committed.max(index.min(self.end()));
        }
    }

    /// Forgets everything after the applied entry, because the log has replaced it.
    fn restart(&mut self) {
        self.entries.clear();
        self.committed = self.applied.0;
        self.gap = None;
    }

    fn open_gap(&mut self, place: String) -> &mut Gap {
        self.corruption = Some(place.clone());
        self.gap.get_or_insert(Gap {
            place,
            may_hide_end: false,
        })
    }

    /// The index of the last known entry.
    fn end(&self) -> u64 {
        self.applied.0 + self.entries.len() as u64
    }
}
