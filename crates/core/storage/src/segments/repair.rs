//! Reads from corrupt files by fetching the affected records from peers.
//!
//! ```text
//! a reader or the scrub finds corruption --> the file is marked --> a rewrite replaces it
//!                 `--> a reader waits for the Donor's copy          `--> so does the rewrite
//! ```
//!
//! Members store the same payload under a revision, regardless of their segment boundaries. A copy
//! is accepted only if it has the size and the checksum that this member has kept for the record.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering;

use super::block::Block;
use super::format::payload_of;
use super::loans::is_recalled;
use super::segment::Segment;
use super::{Record, Revision, nonblocking};
use crate::fault::Fault;
use crate::planted;

/// The other members, as a source of records.
pub trait Donor: Send + Sync {
    /// Reports the first corruption in a file. The store's owner should now request a rewrite.
    fn corrupt(&self, corruption: &Fault);

    /// Whether there are other members at all.
    fn has_peers(&self) -> bool {
        true
    }

    /// Asks each other member for the records `from..=to`, and passes each response to `take` until
    /// it returns true. With `waits`, members that do not respond are retried for some time.
    fn fetch(
        &self,
        from: Revision,
        to: Revision,
        waits: bool,
        take: &mut dyn FnMut(Vec<Record>) -> bool,
    );
}

/// A reader's policy for corrupt records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OnCorruption {
    /// The reader cannot continue without the record.
    Wait,
    /// The reader can retry later.
    Ask,
    /// The reader skips the record.
    Skip,
}

impl Segment {
    /// Passes the records at `places` of a block to `each`. The places ascend.
    pub(super) fn read(
        &self,
        block: &Block,
        places: &[usize],
        on_corruption: OnCorruption,
        each: &mut impl FnMut(usize, Record) -> Result<ControlFlow<()>, Fault>,
    ) -> Result<ControlFlow<()>, Fault> {
        let (Some(&first), Some(&last)) = (places.first(), places.last()) else {
            return Ok(ControlFlow::Continue(()));
        };
        assert!(first <= last && last < block.len());

        let piece = self.piece(block, first..last + 1);
        let mut copies = BTreeMap::new();
        for &at in places {
            let own = || match &piece {
                Ok(piece) => self.record(block, at, piece),
                // The unreadable range may belong to another record, so read this one alone.
                Err(_) => self.record(block, at, &self.piece(block, at..at + 1)?),
            };
            let record = match copies.remove(&at).map_or_else(own, Ok) {
                Ok(record) => record,
                Err(fault) if !nonblocking::may_block() || is_recalled(&fault) => {
                    return Err(fault);
                }
                Err(corruption) if on_corruption == OnCorruption::Skip => {
                    self.note_corruption(&corruption);
                    continue;
                }
                Err(corruption) => {
                    let _ = self.file.needed.set(block.ordinal + at as u32);
                    self.note_corruption(&corruption);
                    copies = self.copies(block, at, last, on_corruption == OnCorruption::Wait);
                    copies.remove(&at).ok_or(corruption)?
                }
            };

            if each(at, record)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Marks the file for a rewrite.
    pub(super) fn note_corruption(&self, corruption: &Fault) {
        planted!(DamageIsForgotten => return);
        if self.file.corruption.set(corruption.clone()).is_ok() {
            self.shared.corrupt.fetch_add(1, Ordering::Release);
            if let Some(donor) = self.shared.donor.get() {
                donor.corrupt(corruption);
            }
        }
    }

    /// Fetches copies of the records `first..=last` of a block. Asks members until one has the
    /// record `first`.
    fn copies(
        &self,
        block: &Block,
        first: usize,
        last: usize,
        waits: bool,
    ) -> BTreeMap<usize, Record> {
        let mut copies = BTreeMap::new();
        let Some(donor) = self.shared.donor.get() else {
            return copies;
        };

        let from = block.revision(first).0;
        let to = block.revision(last).0;
        donor.fetch(from, to, waits, &mut |records| {
            for record in records {
                let at = block.lower_bound(record.revision);
                let is_same = at < block.len() && is_copy(block, at, &record);
                planted!(AnyCopyIsTaken: at = first);
                planted!(AnyCopyIsTaken: is_same = true);
                if is_same {
                    copies.insert(at, record);
                }
            }
            copies.contains_key(&first)
        });
        copies
    }
}

fn is_copy(block: &Block, at: usize, record: &Record) -> bool {
    let (bytes, sum) = block.payload(at);
    block.revision(at) == (record.revision, record.tombstone)
        && bytes == record.kv.len()
        && (sum.is_none() || sum == payload_of(&record.kv).1)
}
