//! Copies the intact records of a corrupt store to a new one, and says what is missing.
//!
//! A corrupt record whose key is known becomes a deletion of that key, so that no older value takes
//! its place. The old files are only read, one at a time.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;

use super::format::{self, HEADER_BYTES, Header, HeaderError, KeyMeta, RECORD_HEADER_BYTES};
use super::identify::identify;
use super::open::{Reader, check_salt, id_of};
use super::{Record, Revision, SegmentEnd, Segments, SegmentsOptions, Shared, ledger};
use crate::catalog::{Recovered, Table};
use crate::disk::{self, Disk, Open};
use crate::fault::Fault;

/// A read error costs this many bytes.
const PAGE_BYTES: usize = 4 << 10;
/// A search for the next record skips the checksum if the revision would grow by this much.
const REVISION_STEP_MAX: i64 = 1 << 56;

/// Something that [`salvage`] could not copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lost {
    /// The value that this key got at this revision.
    Value { key: Bytes, revision: Revision },
    /// Records of unknown keys, between two intact ones. `None`: no record is on that side.
    Records {
        file: PathBuf,
        /// Offsets without compression.
        bytes: Range<u64>,
        after: Option<Revision>,
        before: Option<Revision>,
    },
}

/// The next part of a file, unless it is a dead record.
enum Part {
    Intact(Record),
    /// A corrupt record with only its key in the payload, and that key.
    Identified(Record, Bytes),
    Unreadable(Range<u64>),
}

/// Writes what is intact of the store in `from` to the empty directory `to`. Returns the ends that
/// replace those of `commit`, and the losses in revision order. `salt` is that of
/// [`SegmentsOptions`], or 0 if unknown.
///
/// # Errors
/// A file belongs to another member, has a newer format or cannot be opened, or `to` is not writable.
pub fn salvage(
    disk: &Arc<dyn Disk>,
    from: &Path,
    commit: &Recovered,
    salt: u32,
    to: &Path,
) -> Result<(Vec<SegmentEnd>, Vec<Lost>), Fault> {
    let options = SegmentsOptions {
        // The marks of dead records in `commit` must not apply to the new files.
        sequence_first: (commit.segments.last()).map_or(1, |end| end.sequence + 1),
        ..SegmentsOptions::default()
    };
    let mut new = Segments::create(disk.clone(), to, options)?;
    let shared = Shared::new(disk.clone(), &options);
    let (mut ends, mut lost) = (Vec::new(), Vec::new());

    for end in &commit.segments {
        let marks = commit
            .tables
            .get(Table::Local, &ledger::row_key(id_of(end)));
        let old = OldFile {
            shared: &shared,
            path: from.join(id_of(end).file_name()),
            end,
            marks: marks.unwrap_or_default(),
        };
        for part in old.parts(salt)? {
            let (record, key) = match part {
                Part::Intact(record) => (record, None),
                Part::Identified(record, key) => (record, Some(key)),
                Part::Unreadable(bytes) => {
                    lost.push(Lost::Records {
                        file: old.path.clone(),
                        bytes,
                        after: new.last(),
                        before: None,
                    });
                    continue;
                }
            };

            let revision = record.revision;
            if new.last() >= Some(revision) {
                let what = format_args!("revision {revision} is out of order");
                return Err(Fault::corrupted(old.path.display(), what));
            }
            for open in lost.iter_mut().rev() {
                match open {
                    Lost::Records { before, .. } if before.is_none() => *before = Some(revision),
                    _ => break,
                }
            }
            new.append(revision, record.tombstone || key.is_some(), record.kv);
            // A deletion has nothing but its key.
            let key = key.filter(|_| !record.tombstone);
            lost.extend(key.map(|key| Lost::Value { key, revision }));
        }

        let job = new.flush();
        ends = job.ends().to_vec();
        new.flushed(job.run()?);
    }
    Ok((ends, lost))
}

struct OldFile<'a> {
    shared: &'a Arc<Shared>,
    path: PathBuf,
    end: &'a SegmentEnd,
    marks: &'a [u8],
}

impl OldFile<'_> {
    fn parts(&self, salt: u32) -> Result<Vec<Part>, Fault> {
        let stored = self.read()?;
        let id = id_of(self.end);
        let with = |header| {
            let parts = self.by_footer(header);
            parts.unwrap_or_else(|| self.by_walking(&stored, header))
        };

        match format::decode_header(&stored, id) {
            Ok(header) => {
                if let Some(reader) = self.reader(header) {
                    check_salt(&reader.segment, salt)?;
                }
                Ok(with(header))
            }
            Err(HeaderError::Version(found)) => Err(Fault::format(
                self.path.display(),
                found.into(),
                format::VERSION.into(),
            )),
            // Only the right header gives any record a valid checksum.
            Err(_) => {
                let versions = format::VERSION_FIRST..=format::VERSION;
                let kinds = versions.flat_map(|version| [(version, salt), (version, 0)]);
                let is_intact = |part: &Part| matches!(part, Part::Intact(_));
                let found = kinds
                    .map(|(version, salt)| with(Header::of_version(id, salt, version)))
                    .find(|parts| parts.iter().any(is_intact));
                Ok(found.unwrap_or_else(|| vec![Part::Unreadable(0..self.end.end)]))
            }
        }
    }

    /// The header and the records, with zeros for what is missing or unreadable.
    fn read(&self) -> Result<Vec<u8>, Fault> {
        let mut stored = vec![0; self.end.end.max(HEADER_BYTES) as usize];
        let file = match self.shared.files.disk.open(&self.path, Open::Read) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(stored),
            Err(error) => return Err(Fault::read_failed(self.path.display(), &error)),
        };
        for (offset, page) in (0..).step_by(PAGE_BYTES).zip(stored.chunks_mut(PAGE_BYTES)) {
            // The checksums reveal a page that could not be read.
            let _ = disk::read_full_at(&*file, offset, page);
        }
        Ok(stored)
    }

    fn reader(&self, header: Header) -> Option<Reader> {
        Reader::assuming(self.shared, self.path.clone(), self.end, header)
    }

    /// `None` without an intact footer.
    fn by_footer(&self, header: Header) -> Option<Vec<Part>> {
        let mut reader = self.reader(header).filter(|_| self.end.sealed)?;
        let mut keys = Vec::new();
        let mut note = |meta: &super::RecordMeta, _| keys.push(Bytes::copy_from_slice(meta.key));
        reader.read_sealed(None, &mut note).ok()?;

        let segment = &reader.segment;
        let places =
            (segment.blocks.iter()).flat_map(|block| (0..block.len()).map(move |at| (block, at)));
        let live = (0..).zip(places.zip(keys));
        let live = live.filter(|(ordinal, _)| !ledger::is_marked(self.marks, *ordinal));
        let parts = live.map(|(_, ((block, at), key))| {
            let piece = segment.piece(block, at..at + 1);
            match piece.and_then(|piece| segment.record(block, at, &piece)) {
                Ok(record) => Part::Intact(record),
                Err(_) => identified(block.revision(at), key),
            }
        });
        Some(parts.collect())
    }

    /// Reads one record after the other. After an unreadable range their numbers are unknown, so
    /// dead ones are copied too.
    fn by_walking(&self, stored: &[u8], header: Header) -> Vec<Part> {
        let plain = decompressed(stored, header);
        let mut parts = Vec::new();
        let (mut at, mut ordinal, mut last) = (HEADER_BYTES as usize, Some(0), 0);
        while at < plain.len() {
            let (rest, offset) = (plain.slice(at..), at as u64);
            let (head, part) = if let Ok(head) = format::decode_record(&rest, header.seed, offset) {
                let record = Record {
                    revision: head.revision,
                    tombstone: head.tombstone,
                    kv: rest.slice(RECORD_HEADER_BYTES..head.record_bytes()),
                };
                (head, Part::Intact(record))
            } else if let Some(found) = identify(&rest, header.seed, offset) {
                let head = found.head;
                (
                    head,
                    identified((head.revision, head.tombstone), found.meta.key),
                )
            } else {
                let is_record = |at: &usize| {
                    let rest = &plain[*at..];
                    let step = format::claimed_head(rest).map(|head| head.revision.main - last);
                    step.is_some_and(|step| (0..REVISION_STEP_MAX).contains(&step))
                        && format::decode_record(rest, header.seed, *at as u64).is_ok()
                };
                at = (at + 1..plain.len()).find(is_record).unwrap_or(plain.len());
                parts.push(Part::Unreadable(offset..at as u64));
                ordinal = None;
                continue;
            };

            if !ordinal.is_some_and(|ordinal| ledger::is_marked(self.marks, ordinal)) {
                parts.push(part);
            }
            ordinal = ordinal.map(|ordinal| ordinal + 1);
            (at, last) = (at + head.record_bytes(), head.revision.main);
        }
        parts
    }
}

fn identified((revision, tombstone): (Revision, bool), key: Bytes) -> Part {
    let only_key = KeyMeta {
        key: key.clone(),
        ..KeyMeta::default()
    };
    let kv = only_key.encode_to_vec().into();
    Part::Identified(
        Record {
            revision,
            tombstone,
            kv,
        },
        key,
    )
}

/// The file with its frames decompressed, up to the first corruption. The rest stays as it is.
fn decompressed(stored: &[u8], header: Header) -> Bytes {
    let (start, mut rest) = stored.split_at(HEADER_BYTES as usize);
    let mut plain = start.to_vec();
    // Only a rewrite compresses.
    while header.id.generation > 0 && !rest.is_empty() {
        let stored_bytes = match format::decode_record(rest, header.seed, plain.len() as u64) {
            Ok(head) => {
                plain.extend_from_slice(&rest[..head.record_bytes()]);
                head.record_bytes()
            }
            Err(_) => {
                let Some((frame, stored_bytes)) = header.codec().decompress_first(rest) else {
                    break;
                };
                plain.extend_from_slice(&frame);
                stored_bytes
            }
        };
        rest = &rest[stored_bytes..];
    }
    plain.extend_from_slice(rest);
    plain.into()
}
