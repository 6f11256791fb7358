//! Reads as many entries of a corrupt log as continue a store, and says whether more may be lost.
//!
//! [`super::salvage`] repairs a member, so it needs every vote and entry. This module is for a
//! member that cannot be repaired: it needs no vote, and it returns the entries before the
//! corruption. It finds the records, and [`sequence`] decides what they prove.

mod sequence;

use std::path::Path;

use proto::raftpb::Entry;

use super::{Found, Scanner, Segment, identity};
use crate::disk::{Disk, Open, SECTOR_BYTES};
use crate::fault::Fault;
use crate::readable;
use crate::wal::Identity;
use crate::wal::record::{self, Chain, HEADER_BYTES, Header, Kind, OPENING_BYTES, SegmentHeader};
use crate::wal::segment::{Name, display};
use sequence::Sequence;

/// The end of a segment's first record.
const OPENING_END: u64 = (HEADER_BYTES + OPENING_BYTES) as u64;
/// A word that differs from the expected one in at most this many bits is a corrupt copy of it. For
/// one in 100,000 random words, that is wrong.
const FLIPPED_BITS_MAX: u32 = 4;

/// The part of a log that continues a store.
#[derive(Clone, Debug, PartialEq)]
pub struct Intact {
    /// Consecutive entries after the applied one.
    pub entries: Vec<Entry>,
    /// The entries up to this index are known to be committed.
    pub committed: u64,
    pub end: LogEnd,
}

/// Whether the log had more entries than [`Intact::entries`]. Each text names the file and offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogEnd {
    /// No flipped bit and no zeroed sector has removed an entry. Nothing records where a log ends,
    /// so the loss of whole writes or of the newest files also looks like this.
    Intact,
    /// The end looks as it can after a crash, but corruption of acknowledged entries can look the
    /// same.
    Unproven(String),
    /// The next entries, if there were any, are corrupt or missing.
    Corrupt(String),
}

/// Reads the log in `dir` for a store that has applied the entry `applied` (index, term).
/// `replaces_log` is [`crate::catalog::Recovered::replaces_log`].
///
/// # Errors
/// The directory cannot be listed.
pub fn read_intact(
    disk: &dyn Disk,
    dir: &Path,
    applied: (u64, u64),
    replaces_log: bool,
) -> Result<Intact, Fault> {
    let mut names = (disk.list(dir)).map_err(|error| Fault::read_failed(dir.display(), &error))?;
    names.sort();

    let mut reader = Reader {
        owner: identity(disk, dir).ok(),
        sequence: Sequence::new(applied, replaces_log),
        before: None,
        end: LogEnd::Intact,
    };
    for name in &names {
        if let Name::Segment {
            sequence,
            first_index,
        } = Name::parse(name)
            && let Err(fault) = reader.segment(disk, dir, name, (sequence, first_index))
        {
            reader.sequence.corrupt(fault.finding().to_owned());
            reader.before = None;
        }
    }
    Ok(reader.sequence.finish(reader.end, dir))
}

struct Reader {
    owner: Option<Identity>,
    sequence: Sequence,
    /// The previous segment, if it was readable.
    before: Option<Segment>,
    /// The end of that segment, judged as if it were the last one.
    end: LogEnd,
}

impl Reader {
    /// Reads the segment whose name has these numbers.
    fn segment(
        &mut self,
        disk: &dyn Disk,
        dir: &Path,
        name: &str,
        (number, first_index): (u64, u64),
    ) -> Result<(), Fault> {
        let file = disk.open(&dir.join(name), Open::Read);
        let file = file.map_err(|error| Fault::read_failed(display(name), &error))?;
        let mut scanner = Scanner::new(name, file.clone())?;
        scanner.window.buffer = readable::read(&*file, scanner.window.file_bytes as usize);

        let (opening, start) = match scanner.first_record() {
            Ok(opening) => {
                if self.owner.is_some_and(|owner| owner != opening.identity)
                    || (opening.sequence, opening.first_index) != (number, first_index)
                {
                    return Err(Fault::corrupted(display(name), "it is another file"));
                }
                (opening, 0)
            }
            Err(fault) if !fault.is_corruption() => return Err(fault),
            Err(fault) => (scanner.guess_opening(number, first_index)?).ok_or(fault)?,
        };

        if let Some(before) = self.before.take() {
            let previous_end = (opening.previous_end == before.end)
                // A guessed opening does not say where the previous segment ends.
                || (start > 0 && self.end == LogEnd::Intact);
            if before.opening.sequence + 1 != number {
                let missing = format!("the file before {} is missing", display(name));
                self.sequence.corrupt(missing);
            } else if !previous_end {
                self.sequence.corrupt(mismatch(&before));
            }
        }
        self.sequence.opened(first_index);

        let mut segment = Segment::unscanned(&scanner, opening);
        if start > OPENING_END {
            self.sequence.corrupt(mismatch(&segment));
        }
        scanner.resume(&mut segment, start)?;

        self.records(&mut scanner, &mut segment)?;
        self.end = scanner.judge_end(&segment)?;
        self.before = Some(segment);
        Ok(())
    }

    /// Reads up to the last intact record of the segment.
    fn records(&mut self, scanner: &mut Scanner, segment: &mut Segment) -> Result<(), Fault> {
        let mut is_chained = true;
        loop {
            if let Some((header, payload)) = scanner.record(segment.end, segment.chain)? {
                if self.sequence.add(header.kind, payload).is_none() {
                    self.sequence.corrupt(mismatch(segment));
                }
                segment.chain.previous = header.checksum;
                segment.end += header.record_bytes();
                is_chained = true;
                continue;
            }

            // The checksum in a corrupt record may be wrong, so the next one need not name it.
            if !is_chained
                && let Some(next) = scanner.mended_header(segment)?
                && next.previous != segment.chain.previous
            {
                segment.chain.previous = next.previous;
                is_chained = true;
                continue;
            }

            if let Some(header) = scanner.mended_header(segment)? {
                let start = segment.end + HEADER_BYTES as u64;
                let payload = scanner.get(start, header.payload_bytes as usize)?;
                (self.sequence).add_corrupt(header.kind, payload, mismatch(segment));
                segment.chain.previous = header.checksum;
                segment.end += header.record_bytes();
                is_chained = false;
                continue;
            }

            let Found::Proof(at) = scanner.search(segment, segment.chain.tag)? else {
                return Ok(());
            };
            self.sequence.corrupt(mismatch(segment));
            scanner.resume(segment, at)?;
        }
    }
}

impl Scanner<'_> {
    /// Continues the chain with the record at `at`.
    fn resume(&mut self, segment: &mut Segment, at: u64) -> Result<(), Fault> {
        if let Some(header) = self.header(at)? {
            (segment.end, segment.chain.previous) = (at, header.previous);
        }
        Ok(())
    }

    /// The header at the end of the chain, if at most one of its bits is flipped and its record is
    /// within the file.
    fn mended_header(&mut self, segment: &Segment) -> Result<Option<Header>, Fault> {
        if segment.end + HEADER_BYTES as u64 > segment.file_bytes {
            return Ok(None);
        }
        let Some(&stored) = self.get(segment.end, HEADER_BYTES)?.first_chunk() else {
            return Ok(None);
        };

        let flipped = (0..HEADER_BYTES * 8).map(|bit| {
            let mut bytes: [u8; HEADER_BYTES] = stored;
            bytes[bit / 8] ^= 1 << (bit % 8);
            Header::from_bytes(&bytes)
        });
        // The header's own check has only 16 bits, so a change also needs the right predecessor.
        let flipped = flipped.filter(|header| header.previous == segment.chain.previous);
        let mut headers = [Header::from_bytes(&stored)].into_iter().chain(flipped);
        let header = headers.find(|header| header.is_plausible(segment.chain.tag));
        Ok(header.filter(|header| self.fits(segment.end, header)))
    }

    /// An opening with the tag of the segment's records, and the offset of the first intact one.
    ///
    /// A recycled file also has records of its earlier use. None of them is directly after the
    /// opening, and their entries are older than the segment.
    fn guess_opening(
        &mut self,
        sequence: u64,
        first_index: u64,
    ) -> Result<Option<(SegmentHeader, u64)>, Fault> {
        let mut first: Option<(u32, u64)> = None;
        let mut at = OPENING_END;
        while let Some(header) = self.header(at)? {
            let (tag, previous) = (header.tag, header.previous);
            let Some((_, payload)) = self.record(at, Chain { tag, previous })? else {
                at += 8;
                continue;
            };

            let (first_tag, start) = *first.get_or_insert((tag, at));
            let is_new = |entries: Vec<Entry>| entries[0].index() >= first_index;
            let has_new_entries = header.kind == Kind::Entries as u8
                && record::decode_entries(payload).is_some_and(is_new);
            if tag == first_tag && (at == OPENING_END || has_new_entries) {
                let opening = SegmentHeader {
                    identity: Identity {
                        cluster_id: 0,
                        member_id: 0,
                    },
                    sequence,
                    first_index,
                    salt: tag.into(),
                    file_bytes: 0,
                    previous_end: 0,
                    previous_checksum: 0,
                    zeroed: false,
                };
                return Ok(Some((opening, start)));
            }
            at += header.record_bytes();
        }
        Ok(None)
    }

    /// Decides whether a record may have followed the chain.
    ///
    /// A start takes an end without signs of corruption for the true one. Here the end needs a
    /// proof: its sector is not zeroed, and has nothing that resembles the next header.
    fn judge_end(&mut self, segment: &Segment) -> Result<LogEnd, Fault> {
        let unproven = |what: &str| {
            let (file, byte) = (display(&segment.name), segment.end);
            Ok(LogEnd::Unproven(format!("{file}: {what} at byte {byte}")))
        };
        let Some(next) = self.header(segment.end)? else {
            if segment.file_bytes < segment.opening.file_bytes {
                let (file, bytes) = (display(&segment.name), segment.file_bytes);
                return Ok(LogEnd::Corrupt(format!(
                    "{file}: truncated at byte {bytes}"
                )));
            }
            return unproven("the file ends with its last record");
        };

        let set_bits = self.get(segment.end, HEADER_BYTES)?.iter();
        let set_bits: u32 = set_bits.map(|byte| byte.count_ones()).sum();
        let is_like =
            |found: u32, expected: u32| (found ^ expected).count_ones() <= FLIPPED_BITS_MAX;
        let has_remains = set_bits > FLIPPED_BITS_MAX
            && (segment.opening.zeroed
                || is_like(next.tag, segment.chain.tag)
                || is_like(next.previous, segment.chain.previous));
        if has_remains || !matches!(self.search(segment, segment.chain.tag)?, Found::Nothing) {
            return unproven("an incomplete record");
        }

        // The end of the chain may be that of a corrupt record, so look at the whole sector.
        let start = segment.end - segment.end % SECTOR_BYTES as u64;
        let bytes = (segment.file_bytes - start).min(SECTOR_BYTES as u64);
        let sector = self.get(start, bytes as usize)?;
        if sector.iter().map(|byte| byte.count_ones()).sum::<u32>() <= FLIPPED_BITS_MAX {
            return unproven("a sector of zeros follows the last record");
        }
        Ok(LogEnd::Intact)
    }
}

/// Describes corruption at the end of the chain.
fn mismatch(segment: &Segment) -> String {
    let (file, byte) = (display(&segment.name), segment.end);
    format!("{file}: checksum mismatch at byte {byte}")
}
