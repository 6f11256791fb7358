//! Finds the records of one corrupt segment file, and decides which of them are dead.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;

use super::decompress::decompressed;
use crate::disk::Open;
use crate::fault::Fault;
use crate::segments::format::{
    self, HEADER_BYTES, Header, HeaderError, KeyMeta, RECORD_HEADER_BYTES, SegmentId,
};
use crate::segments::identify::identify;
use crate::segments::open::{Reader, check_salt, id_of};
use crate::segments::{RecordMeta, Revision, SegmentEnd, Shared, ledger};

/// A search for the next record skips the checksum if the revision would grow by this much.
const REVISION_STEP_MAX: i64 = 1 << 56;

/// The next part of a file.
pub(super) enum Part {
    Record(Found, Liveness),
    /// One record or more.
    Unreadable(Range<u64>, Liveness),
}

/// A record whose key is known.
pub(super) struct Found {
    pub revision: Revision,
    pub tombstone: bool,
    pub meta: KeyMeta,
    /// `None` if the record is corrupt.
    pub kv: Option<Bytes>,
}

/// What the catalog's marks say about a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Liveness {
    Live,
    Dead,
    /// The marks differ among the numbers that the part may have.
    Unknown,
}

/// See [`super::salvage`].
#[derive(Clone, Copy)]
pub(super) struct Salts<'a> {
    pub own: u32,
    pub others: &'a [u32],
}

pub(super) struct OldFile<'a> {
    pub path: PathBuf,
    pub end: SegmentEnd,
    shared: &'a Arc<Shared>,
    dir: &'a Path,
    marks: &'a [u8],
}

impl<'a> OldFile<'a> {
    pub(super) fn new(
        shared: &'a Arc<Shared>,
        dir: &'a Path,
        end: SegmentEnd,
        marks: &'a [u8],
    ) -> OldFile<'a> {
        OldFile {
            path: dir.join(id_of(&end).file_name()),
            end,
            shared,
            dir,
            marks,
        }
    }

    /// The newest rewrite of this file, if the file itself is missing.
    pub(super) fn replacement(&self) -> Option<OldFile<'a>> {
        let disk = &self.shared.files.disk;
        let is_missing = |error: io::Error| error.kind() == io::ErrorKind::NotFound;
        if !disk.open(&self.path, Open::Read).is_err_and(is_missing) {
            return None;
        }

        let names = disk.list(self.dir).ok()?;
        let id = (names.iter().filter_map(|name| SegmentId::parse(name)))
            .filter(|id| id.sequence == self.end.sequence && id.generation > self.end.generation)
            .max()?;
        let file = disk.open(&self.dir.join(id.file_name()), Open::Read).ok()?;
        let end = SegmentEnd {
            sequence: id.sequence,
            generation: id.generation,
            end: file.len().ok()?,
            records: 0,
            sealed: false,
        };
        Some(OldFile::new(self.shared, self.dir, end, &[]))
    }

    pub(super) fn parts(&self, salts: Salts) -> Result<Vec<Part>, Fault> {
        let stored = self.read()?;
        let id = id_of(&self.end);

        match format::decode_header(&stored, id) {
            Ok(header) => {
                if let Some(reader) = self.reader(header) {
                    check_salt(&reader.segment, salts.own)?;
                }
                let parts = self.by_footer(header);
                Ok(parts.unwrap_or_else(|| self.marked(walk(&stored, header))))
            }
            Err(HeaderError::Version(found)) => Err(Fault::format(
                self.path.display(),
                found.into(),
                format::VERSION.into(),
            )),
            // Only the right header gives the footer or any record a valid checksum.
            Err(_) => {
                let whole = || vec![Part::Unreadable(0..self.end.end, Liveness::Unknown)];
                // The most likely headers come first.
                let own = Some(salts.own).filter(|own| *own != 0).into_iter();
                let salts = own.chain(salts.others.iter().copied()).chain([0]);
                let mut headers = salts.flat_map(|salt| {
                    let versions = (format::VERSION_FIRST..=format::VERSION).rev();
                    versions.map(move |version| Header::of_version(id, salt, version))
                });
                let by_footer = headers.clone().find_map(|header| self.by_footer(header));
                if let Some(parts) = by_footer {
                    return Ok(parts);
                }

                if stored.iter().all(|byte| *byte == 0) {
                    return Ok(self.marked(whole()));
                }

                let is_intact =
                    |part: &Part| matches!(part, Part::Record(found, _) if found.kv.is_some());
                let parts = headers.find_map(|header| {
                    Some(walk(&stored, header)).filter(|parts| parts.iter().any(is_intact))
                });
                Ok(self.marked(parts.unwrap_or_else(whole)))
            }
        }
    }

    /// The header and the records, with zeros for what is missing or unreadable.
    fn read(&self) -> Result<Vec<u8>, Fault> {
        let bytes = self.end.end.max(HEADER_BYTES) as usize;
        match self.shared.files.disk.open(&self.path, Open::Read) {
            Ok(file) => Ok(crate::readable::read(&*file, bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(vec![0; bytes]),
            Err(error) => Err(Fault::read_failed(self.path.display(), &error)),
        }
    }

    fn reader(&self, header: Header) -> Option<Reader> {
        Reader::assuming(self.shared, self.path.clone(), &self.end, header)
    }

    /// `None` without an intact footer.
    fn by_footer(&self, header: Header) -> Option<Vec<Part>> {
        let mut reader = self.reader(header).filter(|_| self.end.sealed)?;
        let mut metas = Vec::new();
        let mut note = |meta: &RecordMeta, _| {
            metas.push(KeyMeta {
                key: Bytes::copy_from_slice(meta.key),
                create_revision: meta.create_revision,
                version: meta.version,
                lease: meta.lease,
            });
        };
        reader.read_sealed(None, &mut note).ok()?;

        let segment = &reader.segment;
        let places =
            (segment.blocks.iter()).flat_map(|block| (0..block.len()).map(move |at| (block, at)));
        let parts = (0..).zip(places.zip(metas));
        let parts = parts.map(|(ordinal, ((block, at), meta))| {
            let (revision, tombstone) = block.revision(at);
            let piece = segment.piece(block, at..at + 1);
            let record = piece.and_then(|piece| segment.record(block, at, &piece));
            let kv = record.ok().map(|record| record.kv);
            // The footer lacks the key of a record that was dead when the file was sealed.
            let own_meta = kv.clone().and_then(|kv| KeyMeta::decode(kv).ok());
            let found = Found {
                revision,
                tombstone,
                meta: own_meta.unwrap_or(meta),
                kv,
            };

            if ledger::is_marked(self.marks, ordinal) {
                Part::Record(found, Liveness::Dead)
            } else {
                Part::Record(found, Liveness::Live)
            }
        });
        Some(parts.collect())
    }

    /// Applies the marks, which number the records.
    ///
    /// The catalog has the number of records. So those before the first unreadable range are counted
    /// from the front, and those after the last from the back. Between two ranges, the numbers are
    /// uncertain by the records that the ranges hide.
    fn marked(&self, mut parts: Vec<Part>) -> Vec<Part> {
        let hidden = (self.end.records as usize).saturating_sub(parts.len());
        let mut dead_before = vec![0];
        for ordinal in 0..parts.len() + hidden {
            let is_dead = ledger::is_marked(self.marks, ordinal as u32);
            dead_before.push(dead_before[ordinal] + usize::from(is_dead));
        }

        let is_unreadable = |part: &Part| matches!(part, Part::Unreadable(..));
        let first = parts.iter().position(is_unreadable).unwrap_or(parts.len());
        let last = parts.iter().rposition(is_unreadable).unwrap_or(parts.len());
        for (at, part) in parts.iter_mut().enumerate() {
            let lowest = if at > last { at + hidden } else { at };
            let highest = if at < first { at } else { at + hidden };
            let (Part::Record(_, liveness) | Part::Unreadable(_, liveness)) = part;
            *liveness = match dead_before[highest + 1] - dead_before[lowest] {
                0 => Liveness::Live,
                dead if dead > highest - lowest => Liveness::Dead,
                _ => Liveness::Unknown,
            };
        }
        parts
    }
}

/// Reads one record after the other. The liveness of each part is still unknown.
fn walk(stored: &[u8], header: Header) -> Vec<Part> {
    let plain = decompressed(stored, header);
    let mut parts = Vec::new();
    let (mut at, mut last) = (HEADER_BYTES as usize, 0);
    while at < plain.len() {
        let offset = at as u64;
        if let Some((found, bytes)) = record_at(&plain.slice(at..), header, offset) {
            (at, last) = (at + bytes, found.revision.main);
            parts.push(Part::Record(found, Liveness::Unknown));
            continue;
        }

        let is_record = |at: &usize| {
            let rest = &plain[*at..];
            let head = format::claimed_head(rest).filter(|head| head.payload_bytes > 0);
            head.is_some_and(|head| (0..REVISION_STEP_MAX).contains(&(head.revision.main - last)))
                && format::decode_record(rest, header.seed, *at as u64).is_ok()
        };
        at = (at + 1..plain.len()).find(is_record).unwrap_or(plain.len());
        parts.push(Part::Unreadable(offset..at as u64, Liveness::Unknown));
    }
    parts
}

/// The record at the beginning of `rest`, and its size.
fn record_at(rest: &Bytes, header: Header, offset: u64) -> Option<(Found, usize)> {
    let (head, meta, kv) = if let Ok(head) = format::decode_record(rest, header.seed, offset) {
        let kv = rest.slice(RECORD_HEADER_BYTES..head.record_bytes());
        (head, KeyMeta::decode(kv.clone()).ok()?, Some(kv))
    } else {
        let identity = identify(rest, header.seed, offset)?;
        (identity.head, identity.meta, None)
    };
    let found = Found {
        revision: head.revision,
        tombstone: head.tombstone,
        meta,
        kv,
    };
    Some((found, head.record_bytes()))
}
