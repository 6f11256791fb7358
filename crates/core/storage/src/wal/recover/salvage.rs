//! Reads the intact tail of a corrupt log.
//!
//! A hard state replaces all earlier ones, and a record of entries replaces all entries from its
//! first index onward. So a lost record does not matter if later records contain a hard state and
//! all entries that the store has not applied.

use std::path::Path;

use proto::raftpb::{Entry, HardState};

use super::{Scanner, Segment};
use crate::disk::{Disk, Open};
use crate::planted;
use crate::wal::record::{self, HEADER_BYTES, Kind, SegmentHeader};
use crate::wal::segment::Name;

/// The part of a log that a member needs in addition to its store.
#[derive(Clone, Debug, PartialEq)]
pub struct Salvaged {
    /// The last hard state that was written.
    pub hard_state: HardState,
    /// All entries after the applied one.
    pub entries: Vec<Entry>,
}

/// The state built from the records after the last corruption.
#[derive(Default)]
struct Known {
    hard_state: Option<HardState>,
    /// The half-open range of indexes in which all entries are known.
    indexes: Option<(u64, u64)>,
    /// The known entries after the applied one.
    entries: Vec<Entry>,
}

/// The tail of the log in `dir`, for a store that has applied the entry `applied`. `None` if the
/// corruption may have destroyed a vote or an entry that this member has acknowledged.
pub fn salvage(disk: &dyn Disk, dir: &Path, applied: u64) -> Option<Salvaged> {
    let mut names = disk.list(dir).ok()?;
    names.retain(|name| matches!(Name::parse(name), Name::Segment { .. }));

    let mut known = Known::default();
    let mut before: Option<Segment> = None;
    for (position, name) in names.iter().enumerate() {
        let file = disk.open(&dir.join(name), Open::Read).ok();
        let mut scanner = file.and_then(|file| Scanner::new(name, file).ok());
        let opening = scanner.as_mut().and_then(|scanner| scanner.opening().ok());
        let (Some(mut scanner), Some(opening)) = (scanner, opening) else {
            known = Known::default();
            before = None;
            continue;
        };

        let follows = |before: &Segment| {
            before.opening.sequence.checked_add(1) == Some(opening.sequence)
                && before.end == opening.previous_end
                && before.chain.previous == opening.previous_checksum
        };
        if !before.as_ref().is_some_and(follows) {
            known = Known::default();
            known.indexes = Some((opening.first_index, opening.first_index));
        }

        let segment = scanner.intact_end(&opening, &mut known, applied)?;
        if position + 1 == names.len() {
            let tail = scanner.judge_tail(&segment, 0).ok().map(drop);
            planted!(DamagedLogIsCut: tail = Some(()));
            tail?;
        }
        before = Some(segment);
    }

    // The known entries must continue the store without a gap.
    let (first, end) = known.indexes?;
    let continues_store = first <= applied + 1 && applied < end;
    continues_store.then_some(Salvaged {
        hard_state: known.hard_state?,
        entries: known.entries,
    })
}

impl Scanner<'_> {
    /// Reads all records of the segment into `known`. After corruption, resets `known` and
    /// continues.
    fn intact_end(
        &mut self,
        opening: &SegmentHeader,
        known: &mut Known,
        applied: u64,
    ) -> Option<Segment> {
        let mut segment = Segment::unscanned(self, *opening);
        loop {
            while let Some((header, payload)) = self.record(segment.end, segment.chain).ok()? {
                known.add(Kind::from_byte(header.kind)?, payload, applied)?;
                segment.chain.previous = header.checksum;
                segment.end += header.record_bytes();
            }

            let super::Found::Proof(at) = self.search(&segment, segment.chain.tag).ok()? else {
                return Some(segment);
            };
            planted!(DamagedLogIsCut => return Some(segment));

            assert!(at >= segment.end && at + HEADER_BYTES as u64 <= segment.file_bytes);
            let previous = self.header(at).ok()??.previous;
            // Resuming at the same position with the same checksum would loop forever.
            if (at, previous) == (segment.end, segment.chain.previous) {
                return None;
            }
            *known = Known::default();
            segment.end = at;
            segment.chain.previous = previous;
        }
    }
}

impl Known {
    fn add(&mut self, kind: Kind, payload: &[u8], applied: u64) -> Option<()> {
        match kind {
            Kind::SegmentHeader => {}
            Kind::HardState => self.hard_state = Some(record::decode_hard_state(payload)?),
            Kind::Marker => {
                let marker = record::decode_marker(payload)?;
                if marker.restart {
                    let next = marker.index.checked_add(1)?;
                    (self.indexes, self.entries) = (Some((next, next)), Vec::new());
                }
            }
            Kind::Entries => {
                let new = record::decode_entries(payload)?;
                let from = new.first()?.index();
                let end = new.last()?.index().checked_add(1)?;
                let (first, end_before) = self.indexes.unwrap_or((from, from));
                if from > end_before {
                    return None;
                }

                self.indexes = Some((first.min(from), end));
                let kept = self.entries.partition_point(|entry| entry.index() < from);
                self.entries.truncate(kept);
                self.entries
                    .extend(new.into_iter().filter(|entry| entry.index() > applied));
            }
        }
        Some(())
    }
}
