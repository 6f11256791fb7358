//! A segment as readers see it: immutable, shared, and searched by revision. Each record from its file
//! is checked before it is returned.

use std::io::ErrorKind;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::block::Block;
use super::codec::Codec;
use super::files::Handle;
use super::format::{self, HEADER_BYTES, Header, RECORD_HEADER_BYTES};
use super::frames::Frames;
use super::{Record, Revision, SegmentEnd, Shared};
use crate::fault::{Diagnosis, Fault, FaultKind};

/// One segment at one moment. The writer replaces it with a new value; readers keep the one they
/// have.
#[derive(Clone)]
pub(super) struct Segment {
    pub header: Header,
    pub blocks: Vec<Arc<Block>>,
    pub frames: Frames,
    pub file: Arc<Handle>,
    /// Offset up to which the records are synced; 0 if there is no file yet.
    pub flushed: u64,
    /// Size of the footer, once it is synced.
    pub footer: Option<u64>,
    pub shared: Arc<Shared>,
}

/// The bytes of consecutive records in one block.
pub(super) struct RecordRun {
    bytes: Bytes,
    /// Offset of the bytes in the block.
    skip: usize,
    /// Whether the records were checked when they came into memory.
    is_checked: bool,
}

impl RecordRun {
    /// Records read from the file, beginning `skip` bytes into their block.
    pub(super) fn read(bytes: Bytes, skip: usize) -> RecordRun {
        RecordRun {
            bytes,
            skip,
            is_checked: false,
        }
    }

    /// A whole block that is in memory.
    pub(super) fn held(bytes: Bytes) -> RecordRun {
        RecordRun {
            bytes,
            skip: 0,
            is_checked: true,
        }
    }
}

impl Segment {
    /// A segment without records.
    pub(super) fn new(header: Header, file: Arc<Handle>, shared: &Arc<Shared>) -> Segment {
        Segment {
            header,
            blocks: Vec::new(),
            frames: Frames::default(),
            file,
            flushed: 0,
            footer: None,
            shared: shared.clone(),
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.file.path
    }

    /// The segment as the catalog names it, once all of it is flushed.
    pub(super) fn catalog_end(&self, sealed: bool) -> SegmentEnd {
        SegmentEnd {
            sequence: self.header.id.sequence,
            generation: self.header.id.generation,
            end: self.stored_end(),
            records: self.records(),
            sealed,
        }
    }

    /// [`Segment::end`] in the file.
    pub(super) fn stored_end(&self) -> u64 {
        self.frames.end().map_or(self.end(), |(_, stored)| stored)
    }

    /// The size of the file so far.
    pub(super) fn stored_bytes(&self) -> u64 {
        self.footer
            .map_or(self.flushed, |footer| self.stored_end() + footer)
    }

    /// Whether it has Zstandard frames, which are slow to read.
    pub(super) fn has_old_frames(&self) -> bool {
        self.header.codec() == Codec::Zstandard && self.frames.is_compressed()
    }

    pub(super) fn record_bytes(&self) -> u64 {
        self.end() - HEADER_BYTES
    }

    pub(super) fn records(&self) -> u32 {
        self.blocks
            .last()
            .map_or(0, |block| block.ordinal + block.len() as u32)
    }

    /// Offset of the end of the last record, without compression.
    pub(super) fn end(&self) -> u64 {
        self.blocks.last().map_or(HEADER_BYTES, |block| block.end())
    }

    pub(super) fn first(&self) -> Option<Revision> {
        self.blocks.first().map(|block| block.first())
    }

    pub(super) fn last(&self) -> Option<Revision> {
        self.blocks
            .last()
            .map(|block| block.revision(block.len() - 1).0)
    }

    /// The block that would hold `revision`, and the position in it of the first record at or after
    /// `revision`.
    pub(super) fn locate(&self, revision: Revision) -> Option<(usize, usize)> {
        let block = self.blocks_until(revision).checked_sub(1)?;
        assert!(self.blocks[block].first() <= revision);
        Some((block, self.blocks[block].lower_bound(revision)))
    }

    /// Number of blocks that begin at or before `revision`.
    fn blocks_until(&self, revision: Revision) -> usize {
        let begins = |block: &Arc<Block>| block.first() <= revision;
        // Blocks have about the same number of records. So look first where the block would be if
        // all had exactly the same: a search reads memory in many places.
        if let [first, .., last] = &self.blocks[..]
            && begins(first)
        {
            let behind = |main: i64| (main - first.first().main) as f64;
            let part = behind(revision.main) / behind(last.first().main).max(1.0);
            let guess = (part * (self.blocks.len() - 1) as f64) as usize;
            let guess = guess.min(self.blocks.len() - 1);
            if begins(&self.blocks[guess]) && !self.blocks.get(guess + 1).is_some_and(begins) {
                return guess + 1;
            }
        }
        self.blocks.partition_point(begins)
    }

    /// The position of exactly this revision.
    pub(super) fn find(&self, revision: Revision) -> Option<(usize, usize)> {
        let (block, at) = self.locate(revision)?;
        (at < self.blocks[block].len() && self.blocks[block].revision(at).0 == revision)
            .then_some((block, at))
    }

    /// Reads the records at these positions of a block, from memory or with one read of the file.
    pub(super) fn piece(&self, block: &Block, records: Range<usize>) -> Result<RecordRun, Fault> {
        assert!(!records.is_empty(), "a piece has records");
        if let Some(bytes) = block.data.clone() {
            assert_eq!(bytes.len(), block.bytes as usize, "memory has whole blocks");
            return Ok(RecordRun::held(bytes));
        }
        let (start, end) = (block.span(records.start).0, block.span(records.end - 1).1);
        let revision = block.revision(records.start).0;
        let bytes = self.read_range(block.offset + start as u64, end - start, revision)?;
        Ok(RecordRun::read(bytes, start))
    }

    /// Reads all records of a block.
    pub(super) fn whole(&self, block: &Block) -> Result<RecordRun, Fault> {
        self.piece(block, 0..block.len())
    }

    /// Takes the record at `at` out of a piece of its block. Checks it, unless that was done.
    pub(super) fn record(
        &self,
        block: &Block,
        at: usize,
        piece: &RecordRun,
    ) -> Result<Record, Fault> {
        let (start, end) = block.span(at);
        let (revision, tombstone) = block.revision(at);
        let place = start - piece.skip..end - piece.skip;
        if !piece.is_checked {
            let offset = block.offset + start as u64;
            let head = format::decode_record(&piece.bytes[place.clone()], self.header.seed, offset)
                .map_err(|what| self.corrupt(offset, revision, what))?;
            if head.revision != revision
                || head.tombstone != tombstone
                || head.record_bytes() != end - start
            {
                return Err(self.corrupt(offset, revision, "the record does not match the footer"));
            }
        }
        Ok(Record {
            revision,
            tombstone,
            kv: piece
                .bytes
                .slice(place.start + RECORD_HEADER_BYTES..place.end),
        })
    }

    /// Reads plain bytes from the file. `revision` appears in the fault if that fails.
    pub(super) fn read_range(
        &self,
        offset: u64,
        length: usize,
        revision: Revision,
    ) -> Result<Bytes, Fault> {
        let file = self.file.file();
        let (codec, decompressors) = (self.header.codec(), &self.shared.decompressors);
        let error = match file.and_then(|file| {
            self.frames
                .read(&*file, offset, length, codec, decompressors)
        }) {
            Ok(bytes) => return Ok(bytes.into()),
            Err(error) => error,
        };
        let what = match error.kind() {
            ErrorKind::UnexpectedEof => "the record is truncated",
            ErrorKind::InvalidData => "cannot decompress a frame",
            ErrorKind::NotFound => "the file is missing for the record",
            ErrorKind::StorageFull if self.file.is_lent() => {
                let text = "the member ended this transfer, because it kept old files on a disk that is \
                            nearly full. Try again, and read faster or free disk space";
                return Err(Fault::new(FaultKind::NoSpace, text));
            }
            _ => {
                let path = self.path().display();
                let object = format_args!("segment {path} at byte {offset} (revision {revision})");
                return Err(Fault::read_failed(object, &error));
            }
        };
        Err(self.corrupt(offset, revision, what))
    }

    /// Builds the fault for a corrupt record.
    pub(super) fn corrupt(&self, offset: u64, revision: Revision, what: &str) -> Fault {
        Fault::new(
            FaultKind::Corrupted,
            format!(
                "segment {}: {what} at byte {offset} (revision {revision}); no corrupt data was served, and the member \
                 stops. If other members are down, first start them and then this one: it repairs itself.",
                self.path().display()
            ),
        ).diagnosed(Diagnosis::Corrupt)
    }
}
