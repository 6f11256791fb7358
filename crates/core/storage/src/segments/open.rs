//! Opens a store as the catalog describes it. For sealed segments it reads the footers, for the
//! unsealed one every record.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use bytes::Buf as _;

use super::block::{Block, BlockBuilder};
use super::files::Handle;
use super::flush::{decode_meta, live_metas};
use super::format::{
    self, FOOTER_HEADER_BYTES, HEADER_BYTES, HeaderError, RECORD_HEADER_BYTES, SegmentId,
};
use super::identify::{Identity, identify, skip_dead};
use super::ledger::{self, Ledger};
use super::segment::Segment;
use super::view::OpenBlock;
use super::{Record, RecordMeta, Revision, SegmentEnd, Segments, SegmentsOptions, Shared};
use crate::catalog::{Table, Tables};
use crate::disk::{self, Disk, File, Open};
use crate::fault::{Fault, FaultKind};

/// Bytes of an unsealed segment that are read at once, unless a record is larger.
const WINDOW_BYTES: u64 = 1 << 20;

pub(super) fn open(
    shared: Arc<Shared>,
    dir: PathBuf,
    ends: &[SegmentEnd],
    tables: &Tables,
    options: SegmentsOptions,
    mut each: impl FnMut(&RecordMeta),
) -> Result<Segments, Fault> {
    let disk = &*shared.files.disk;
    check_ends(&dir, ends)?;
    disk::create_dir_durable(disk, &dir)
        .map_err(|error| Fault::write_failed(dir.display(), &error))?;
    let strays = strays(disk, &dir, ends)?;
    let used = ends
        .iter()
        .map(|end| end.sequence)
        .chain(strays.iter().map(|id| id.sequence))
        .max();
    let mut segments = Segments {
        dir: dir.clone(),
        options,
        shared: shared.clone(),
        frozen: Arc::default(),
        ledgers: Vec::new(),
        open: OpenBlock::new(),
        open_len: 0,
        open_bytes: 0,
        last: None,
        file_bytes: 0,
        obsolete: Vec::new(),
        retired_bytes: 0,
        strays: strays.iter().map(|id| dir.join(id.file_name())).collect(),
        next_sequence: used
            .map_or(0, |used| used + 1)
            .max(options.sequence_first)
            .max(1),
        generation_floor: strays.iter().map(|id| id.generation).max().unwrap_or(0),
        obsolete_rows: Vec::new(),
        flush_in_flight: None,
        rewrite_in_flight: None,
        settled: None,
        packed_below: 0,
        unspilled_bytes: 0,
        segment_bytes_max: u64::MAX,
        rewrite_bytes_max: u64::MAX,
        poison: Arc::new(OnceLock::new()),
    };
    let mut frozen = Vec::with_capacity(ends.len() + 1);
    for end in ends {
        let mut reader = Reader::open(&shared, &dir, end)?;
        check_salt(&reader.segment, options.salt)?;
        let marks = tables.get(Table::Local, &ledger::row_key(id_of(end)));
        let marks = marks.unwrap_or_default();
        let (mut ledger, mut ordinal) = (Ledger::new(end.sealed), 0);
        let mut each = |meta: &RecordMeta, payload_bytes: usize| {
            if ledger::is_marked(marks, ordinal) {
                ledger.mark(ordinal, (RECORD_HEADER_BYTES + payload_bytes) as u64);
            } else {
                each(meta);
            }
            ordinal += 1;
        };
        if end.sealed {
            reader.read_sealed(segments.last, &mut each)?;
        } else {
            reader.read_unsealed(segments.last, marks, &mut each)?;
            reader.cut()?;
        }
        let mut segment = reader.segment;
        segment.flushed = segment.end();
        ledger.is_unsaved = false;
        ledger.is_packed = segment.frames.end().is_some() && !segment.has_old_frames();
        segments.last = segment.last().or(segments.last);
        segments.ledgers.push(ledger);
        frozen.push(Arc::new(segment));
    }
    segments.frozen = Arc::new(frozen);
    if ends.last().is_none_or(|last| last.sealed) {
        segments.begin();
    }
    segments.file_bytes = segments.count_files();
    assert_eq!(
        segments.unflushed_bytes(),
        0,
        "the catalog names all that was read"
    );
    Ok(segments)
}

impl Segments {
    /// Describes every record that is not dead, in revision order, as [`Segments::open`] does. Of
    /// sealed segments it reads only the footers.
    ///
    /// # Errors
    /// A [`Fault`] if a footer or a record is unreadable or corrupt.
    pub fn describe(&self, mut each: impl FnMut(&RecordMeta)) -> Result<(), Fault> {
        assert_eq!(
            self.frozen.len(),
            self.ledgers.len(),
            "each segment has a ledger"
        );
        for (segment, ledger) in self.frozen.iter().zip(&self.ledgers) {
            if segment.footer.is_some() {
                let end = segment.catalog_end(true);
                let mut reader = Reader::of(&self.shared, segment.file.clone(), &end)?;
                let mut ordinal = 0;
                reader.read_sealed(None, &mut |meta, _| {
                    if !ledger.is_dead(ordinal) {
                        each(meta);
                    }
                    ordinal += 1;
                })?;
                assert_eq!(
                    ordinal,
                    segment.records(),
                    "the marks are numbered as the footer is"
                );
                continue;
            }
            for block in &segment.blocks {
                for (at, meta) in live_metas(segment, block, ledger)?.iter().enumerate() {
                    let (revision, tombstone) = block.revision(at);
                    if let Some(meta) = meta {
                        each(&meta.as_meta(revision, tombstone));
                    }
                }
            }
        }
        let (segment, ledger) = (self.unsealed(), &self.ledgers[self.ledgers.len() - 1]);
        for at in (0..self.open_len).filter(|at| !ledger.is_dead(segment.records() + *at as u32)) {
            let record = self.open.get(at);
            let meta = decode_meta(segment, segment.end(), record)?;
            each(&meta.as_meta(record.revision, record.tombstone));
        }
        Ok(())
    }
}

/// Checks that the segment belongs to the member that owns the raft log: each member has its own
/// salt. 0 matches any.
pub(super) fn check_salt(segment: &Segment, salt: u32) -> Result<(), Fault> {
    if segment.header.salt == salt || segment.header.salt == 0 || salt == 0 {
        return Ok(());
    }
    Err(Fault::new(
        FaultKind::Identity,
        format!(
            "segment {}: belongs to a member whose ID ends in {:08x}, the WAL to one whose ID \
             ends in {salt:08x}; use the data directory and --wal-dir of the same member.",
            segment.path().display(),
            segment.header.salt,
        ),
    ))
}

/// Counting up from 0 never reaches this sequence.
const SEQUENCE_MAX: u64 = u64::MAX / 2;

/// Checks that the ends are consistent. They come from a commit with a checksum, but offsets are
/// computed from them, so they are checked anyway.
fn check_ends(dir: &Path, ends: &[SegmentEnd]) -> Result<(), Fault> {
    let ordered = ends
        .windows(2)
        .all(|pair| pair[0].sequence < pair[1].sequence && pair[0].sealed);
    let sane = ends.iter().all(|end| {
        let least = u64::from(end.records) * RECORD_HEADER_BYTES as u64;
        end.records > 0 && end.end > HEADER_BYTES && (end.sealed || end.end >= HEADER_BYTES + least)
    });
    if ordered && sane && ends.last().is_none_or(|last| last.sequence < SEQUENCE_MAX) {
        return Ok(());
    }
    Err(Fault::corrupted(
        format_args!("catalog of {}", dir.display()),
        "the segment list is inconsistent",
    ))
}

/// Finds segment files that no commit names: unfinished flushes and rewrites, and files whose
/// removal was undone by a crash. The next checkpoint removes them. Opening the store removes
/// nothing, because the member may still fail to start.
fn strays(disk: &dyn Disk, dir: &Path, ends: &[SegmentEnd]) -> Result<Vec<SegmentId>, Fault> {
    let names = disk
        .list(dir)
        .map_err(|error| Fault::read_failed(dir.display(), &error))?;
    let ids = names
        .iter()
        .filter_map(|name| SegmentId::parse(name))
        .filter(|id| id.sequence < SEQUENCE_MAX);
    Ok(ids
        .filter(|id| !ends.iter().any(|end| id_of(end) == *id))
        .collect())
}

pub(super) fn id_of(end: &SegmentEnd) -> SegmentId {
    SegmentId {
        sequence: end.sequence,
        generation: end.generation,
    }
}

/// An open segment file with its end from the catalog.
pub(super) struct Reader {
    pub segment: Segment,
    pub end: SegmentEnd,
    file: Arc<dyn File>,
}

impl Reader {
    /// Opens the file and checks its header and length.
    pub(super) fn open(
        shared: &Arc<Shared>,
        dir: &Path,
        end: &SegmentEnd,
    ) -> Result<Reader, Fault> {
        let handle = shared.files.handle(dir.join(id_of(end).file_name()));
        Reader::of(shared, handle, end)
    }

    /// Opens the file as if it had this header. Checks nothing.
    pub(super) fn assuming(
        shared: &Arc<Shared>,
        path: PathBuf,
        end: &SegmentEnd,
        header: format::Header,
    ) -> Option<Reader> {
        let handle = shared.files.handle(path);
        Some(Reader {
            file: handle.file().ok()?,
            segment: Segment::new(header, handle, shared),
            end: *end,
        })
    }

    /// Checks what a start would: that the file of a running store is there, with its header, its length
    /// and its footer.
    pub(super) fn check(segment: &Segment) -> Result<(), Fault> {
        let mut end = segment.catalog_end(segment.footer.is_some());
        end.end = end.end.min(segment.flushed);
        segment.file.close();
        if let Ok(file) = segment.file.file() {
            file.uncache(0, HEADER_BYTES);
            file.uncache(end.end, segment.footer.unwrap_or(0));
        }
        let mut reader = Reader::of(&segment.shared, segment.file.clone(), &end)?;
        if reader.segment.header != segment.header {
            return Err(segment.corrupt(0, Revision::default(), "header mismatch"));
        }
        match end.sealed {
            true => reader.read_sealed(None, &mut |_, _| {}),
            false => Ok(()),
        }
    }

    fn of(shared: &Arc<Shared>, handle: Arc<Handle>, end: &SegmentEnd) -> Result<Reader, Fault> {
        let (id, path) = (id_of(end), &handle.path);
        let file = handle.file().map_err(|error| match error.kind() {
            std::io::ErrorKind::NotFound => Fault::gap(
                format_args!("segment {}", path.display()),
                format_args!(
                    "the catalog lists it with {} records in {} bytes, but there is no such file",
                    end.records, end.end
                ),
            ),
            _ => Fault::read_failed(format_args!("segment {}", path.display()), &error),
        })?;
        let read_failed = |error: std::io::Error| {
            Fault::read_failed(format_args!("segment {}", path.display()), &error)
        };
        let mut header = [0; HEADER_BYTES as usize];
        let got = disk::read_full_at(&*file, 0, &mut header).map_err(read_failed)?;
        let object = format!("segment {}", path.display());
        let header = format::decode_header(&header[..got], id).map_err(|wrong| match wrong {
            HeaderError::Version(found) => {
                Fault::format(&object, u64::from(found), u64::from(format::VERSION))
            }
            HeaderError::Corrupt(what) => {
                Fault::corrupted(&object, format_args!("{what} at byte 0"))
            }
            HeaderError::Other(other) => Fault::corrupted(
                &object,
                format_args!("the file is actually {}", other.file_name()),
            ),
        })?;
        let length = file.len().map_err(read_failed)?;
        if length < end.end {
            return Err(Fault::corrupted(
                &object,
                format_args!(
                    "the file has {length} bytes where the catalog lists {} records in {}",
                    end.records, end.end
                ),
            ));
        }
        Ok(Reader {
            segment: Segment::new(header, handle, shared),
            end: *end,
            file,
        })
    }

    /// Reads the whole footer without checking it.
    fn read_footer(&self) -> Result<Vec<u8>, Fault> {
        let read_failed = |error: std::io::Error| {
            Fault::read_failed(
                format_args!("footer of segment {}", self.segment.path().display()),
                &error,
            )
        };
        let file = &self.file;
        let mut header = [0; FOOTER_HEADER_BYTES];
        let got = disk::read_full_at(&**file, self.end.end, &mut header).map_err(read_failed)?;
        let room = file
            .len()
            .map_err(read_failed)?
            .saturating_sub(self.end.end);
        let bytes = format::footer_bytes(&header[..got]).filter(|bytes| *bytes <= room);
        let Some(bytes) = bytes else {
            return Err(self.corrupt_footer("the footer is missing or truncated"));
        };
        let mut footer = vec![0; bytes as usize];
        disk::read_exact_at(&**file, self.end.end, &mut footer).map_err(read_failed)?;
        Ok(footer)
    }

    /// Builds the blocks of a sealed segment from its footer. `each` also gets the size of the payload.
    pub(super) fn read_sealed(
        &mut self,
        mut last: Option<Revision>,
        each: &mut impl FnMut(&RecordMeta, usize),
    ) -> Result<(), Fault> {
        let footer = self.read_footer()?;
        let mut blocks = Vec::new();
        let mut builder = BlockBuilder::new(0, HEADER_BYTES);
        let mut ordered = true;
        let frames = format::decode_footer(&footer, &self.segment.header, |meta, payload| {
            ordered &= last < Some(meta.revision);
            if !ordered {
                return;
            }
            last = Some(meta.revision);
            builder.push_cold((meta.revision, meta.tombstone), payload, &mut blocks);
            each(meta, payload.0);
        })
        .map_err(|what| self.corrupt_footer(what))?;
        let ends = frames.end().unwrap_or((self.end.end, self.end.end));
        let records = builder.next_ordinal();
        if !ordered || records != self.end.records || ends != (builder.end(), self.end.end) {
            return Err(self.corrupt_footer("its records do not match the catalog"));
        }
        blocks.extend((!builder.is_empty()).then(|| builder.finish(None)));
        (self.segment.blocks, self.segment.frames) = (blocks, frames);
        self.segment.footer = Some(footer.len() as u64);
        Ok(())
    }

    /// Builds the blocks of an unsealed segment from its records, and checks them. All were synced
    /// before the catalog named them, so a mismatch is corruption, and never a torn write.
    fn read_unsealed(
        &mut self,
        mut last: Option<Revision>,
        marks: &[u8],
        each: &mut impl FnMut(&RecordMeta, usize),
    ) -> Result<(), Fault> {
        let segment = &self.segment;
        let mut blocks: Vec<Arc<Block>> = Vec::new();
        let mut builder = BlockBuilder::new(0, HEADER_BYTES);
        let mut window = bytes::Bytes::new();
        let mut identified = BTreeMap::new();
        while builder.end() < self.end.end {
            let (offset, ordinal) = (builder.end(), builder.next_ordinal());
            if format::peek_record_bytes(&window).is_none() {
                window = self.window(offset, last)?;
            }
            let seed = segment.header.seed;
            let found = match format::decode_record(&window, seed, offset) {
                Ok(head) => {
                    let record = Record {
                        revision: head.revision,
                        tombstone: head.tombstone,
                        kv: window.slice(RECORD_HEADER_BYTES..head.record_bytes()),
                    };
                    Identity {
                        head,
                        payload: format::payload_of(&record.kv),
                        meta: decode_meta(segment, offset, &record)?,
                    }
                }
                Err(what) => {
                    let corruption = self.corrupt_record(what, offset, ordinal, last);
                    // Its length may be wrong, so it may end anywhere.
                    let left = (self.end.end - offset) as usize;
                    if window.len() < left {
                        window = segment.read_range(offset, left, last.unwrap_or_default())?;
                    }
                    let is_dead = ledger::is_marked(marks, ordinal);
                    let found = identify(&window, seed, offset)
                        .or_else(|| skip_dead(&window, seed, offset).filter(|_| is_dead));
                    let Some(found) = found else {
                        return Err(corruption);
                    };
                    segment.note_corruption(&corruption);
                    identified.insert(ordinal, found.meta.clone());
                    found
                }
            };

            let Identity {
                head,
                payload,
                meta,
            } = found;
            if last >= Some(head.revision) {
                let what = "a revision is out of order";
                return Err(self.corrupt_record(what, offset, ordinal, last));
            }
            last = Some(head.revision);
            window.advance(head.record_bytes());
            builder.push_cold((head.revision, head.tombstone), payload, &mut blocks);
            each(&meta.as_meta(head.revision, head.tombstone), payload.0);
        }
        assert_eq!(builder.end(), self.end.end, "the blocks cover the file");
        let records = builder.next_ordinal();
        blocks.push(builder.finish(None));
        if records != self.end.records {
            return Err(Fault::corrupted(
                format_args!("segment {}", segment.path().display()),
                format_args!(
                    "{records} records in {} bytes where the catalog lists {}",
                    self.end.end, self.end.records
                ),
            ));
        }
        let _ = segment.file.identified.set(identified);
        self.segment.blocks = blocks;
        Ok(())
    }

    /// Valid bytes of an uncompressed file from `offset` on, with the whole record there if its length
    /// is possible. `last` is the revision before it.
    pub(super) fn window(
        &self,
        offset: u64,
        last: Option<Revision>,
    ) -> Result<bytes::Bytes, Fault> {
        let left = self.end.end - offset;
        let read = |bytes: u64| {
            self.segment
                .read_range(offset, bytes as usize, last.unwrap_or_default())
        };
        let window = read(left.min(WINDOW_BYTES))?;
        match format::claimed_record_bytes(&window) {
            Some(bytes) if WINDOW_BYTES < bytes && bytes <= left => read(bytes),
            _ => Ok(window),
        }
    }

    /// Cuts the file at its valid end, so that new records follow directly.
    fn cut(&self) -> Result<(), Fault> {
        let path = self.segment.path();
        let length =
            (self.file.len()).map_err(|error| Fault::read_failed(path.display(), &error))?;
        if length > self.end.end {
            let failed = |error| Fault::write_failed(path.display(), &error);
            let file = self
                .segment
                .shared
                .files
                .disk
                .open(path, Open::Write)
                .map_err(failed)?;
            file.set_len(self.end.end).map_err(failed)?;
            file.sync()
                .map_err(|error| Fault::sync_failed(path.display(), &error))?;
        }
        Ok(())
    }

    pub(super) fn corrupt_footer(&self, what: &str) -> Fault {
        Fault::corrupted(
            format_args!("segment {}", self.segment.path().display()),
            format_args!(
                "{what}: footer at byte {} ({} records)",
                self.end.end, self.end.records
            ),
        )
    }

    pub(super) fn corrupt_record(
        &self,
        what: &str,
        offset: u64,
        ordinal: u32,
        last: Option<Revision>,
    ) -> Fault {
        let before = last.map_or("the first".to_string(), |last| {
            format!("after revision {last}")
        });
        Fault::corrupted(
            format_args!("segment {}", self.segment.path().display()),
            format_args!(
                "{what} at byte {offset} (record {ordinal} of {}, {before})",
                self.end.records
            ),
        )
    }
}
