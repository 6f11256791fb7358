//! Segments and blocks as readers see them: immutable, shared, and searched by revision.
//!
//! A block is a run of neighbouring records with a small sorted array of their offsets (4 bytes a
//! record, or 12 if there are transactions with several changes). Blocks exist in memory only; on disk the records simply follow each other. A *hot*
//! block holds the bytes of its records as they are in the file. The records of a *cold* block are
//! in the file, and also in the cache if clients read them often. Each record from the file is
//! checked before it is returned.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use super::cache::{BlockKey, Cache};
use super::format::{self, HEADER_BYTES, RECORD_HEADER_BYTES, SegmentId};
use super::{Record, Revision};
use crate::disk::{self, File};
use crate::fault::{Fault, FaultKind};

/// A block is closed when its records reach this many bytes. A scan of cold blocks reads about this
/// much at a time.
pub(super) const BLOCK_BYTES: usize = 256 << 10;

/// The records of a block.
#[derive(Clone, Debug)]
enum Entries {
    /// Each record is the only change of its revision, and no revision is left out. So its place
    /// says which revision it has. The top bit of the offset marks a tombstone.
    Even(Arc<[u32]>),
    Any(Arc<[Entry]>),
}

/// The top bit of an offset. Blocks are smaller than 2 GiB.
const EVEN_TOMBSTONE: u32 = 1 << 31;

impl Entries {
    fn new(entries: Vec<Entry>) -> Entries {
        let is_even = |(at, entry): (usize, &Entry)| {
            entry.main as usize == at && format::unpack_sub(entry.sub).0 == 0
        };
        if !entries.iter().enumerate().all(is_even) {
            return Entries::Any(entries.into());
        }
        let even = entries.iter().map(|entry| {
            assert!(entry.start < EVEN_TOMBSTONE, "a block below 2 GiB");
            match format::unpack_sub(entry.sub).1 {
                true => entry.start | EVEN_TOMBSTONE,
                false => entry.start,
            }
        });
        Entries::Even(even.collect())
    }

    fn len(&self) -> usize {
        match self {
            Entries::Even(starts) => starts.len(),
            Entries::Any(entries) => entries.len(),
        }
    }

    fn get(&self, at: usize) -> Entry {
        match self {
            Entries::Even(starts) => Entry {
                main: u32::try_from(at).expect("a block has fewer records than bytes"),
                sub: format::pack_sub(0, starts[at] & EVEN_TOMBSTONE != 0),
                start: starts[at] & !EVEN_TOMBSTONE,
            },
            Entries::Any(entries) => entries[at],
        }
    }
}

/// One record in a block.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry {
    /// `main` of the record's revision, minus that of the block's first record.
    main: u32,
    /// `sub` and the tombstone mark, see [`format::pack_sub`].
    sub: u32,
    /// Offset of the record in the block.
    start: u32,
}

/// A run of neighbouring records of one segment.
#[derive(Debug)]
pub(super) struct Block {
    /// The revision of the first record. Its `main` is added to the entries'.
    first: Revision,
    /// The number of the first record within its segment.
    pub ordinal: u32,
    /// Offset of the first record in the file.
    pub offset: u64,
    /// Bytes of all records.
    pub bytes: u32,
    entries: Entries,
    /// The records as in the file, while the block is hot; `None` when cold.
    pub data: Option<Bytes>,
    /// The block's place in the cache, for when it is cold.
    cached: Arc<BlockKey>,
}

impl Block {
    /// The number of records.
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// The record's revision, and whether it is a tombstone. `at` must be below [`Block::len`].
    pub(super) fn revision(&self, at: usize) -> (Revision, bool) {
        let entry = self.entries.get(at);
        let (sub, tombstone) = format::unpack_sub(entry.sub);
        (
            Revision {
                main: self.first.main + i64::from(entry.main),
                sub,
            },
            tombstone,
        )
    }

    /// Offsets in the block at which the record begins and ends.
    pub(super) fn span(&self, at: usize) -> (usize, usize) {
        let end = if at + 1 < self.len() {
            self.entries.get(at + 1).start
        } else {
            self.bytes
        };
        let (start, end) = (self.entries.get(at).start as usize, end as usize);
        assert!(start + RECORD_HEADER_BYTES <= end, "a record has a header");
        (start, end)
    }

    /// Position of the record of this revision if it is found without a search. In most blocks it is:
    /// they have one record of each revision.
    pub(super) fn quick_find(&self, revision: Revision) -> Option<usize> {
        let guess = usize::try_from(revision.main - self.first.main).ok()?;
        (guess < self.len() && self.revision(guess).0 == revision).then_some(guess)
    }

    /// Position of the first record at or after `revision`.
    pub(super) fn lower_bound(&self, revision: Revision) -> usize {
        if let Some(at) = self.quick_find(revision) {
            return at;
        }
        match &self.entries {
            Entries::Even(starts) => {
                let behind = revision.main - self.first.main + i64::from(revision.sub > 0);
                usize::try_from(behind).map_or(0, |behind| behind.min(starts.len()))
            }
            Entries::Any(entries) => entries.partition_point(|entry| {
                let main = self.first.main + i64::from(entry.main);
                (main, format::unpack_sub(entry.sub).0) < (revision.main, revision.sub)
            }),
        }
    }

    /// The revision of the first record; blocks are never empty.
    pub(super) fn first(&self) -> Revision {
        self.first
    }

    /// All records, if they are in memory.
    pub(super) fn in_memory(&self) -> Option<Bytes> {
        self.data.clone().or_else(|| self.cached.get())
    }

    /// The same block, cold.
    pub(super) fn cooled(&self) -> Block {
        assert!(self.data.is_some(), "a block cools once");
        Block {
            data: None,
            entries: self.entries.clone(),
            cached: self.cached.clone(),
            ..*self
        }
    }
}

/// Collects the entries of one block.
pub(super) struct BlockBuilder {
    /// The revision of the first record, once there is one.
    first: Revision,
    ordinal: u32,
    offset: u64,
    bytes: u32,
    entries: Vec<Entry>,
}

impl BlockBuilder {
    /// Starts a block whose first record has number `ordinal` and lies at `offset` of the file.
    pub(super) fn new(ordinal: u32, offset: u64) -> BlockBuilder {
        BlockBuilder {
            first: Revision { main: 0, sub: 0 },
            ordinal,
            offset,
            bytes: 0,
            entries: Vec::new(),
        }
    }

    /// Continues an existing block.
    pub(super) fn resume(block: &Block) -> BlockBuilder {
        BlockBuilder {
            first: block.first,
            ordinal: block.ordinal,
            offset: block.offset,
            bytes: block.bytes,
            entries: (0..block.len()).map(|at| block.entries.get(at)).collect(),
        }
    }

    /// Whether a record of this size and revision fits into this block. An empty block takes any
    /// record.
    pub(super) fn takes(&self, revision: Revision, record_bytes: usize) -> bool {
        self.entries.is_empty()
            || (self.bytes as usize + record_bytes <= BLOCK_BYTES
                && u32::try_from(revision.main - self.first.main).is_ok())
    }

    /// Adds the next record.
    pub(super) fn push(&mut self, revision: Revision, tombstone: bool, record_bytes: usize) {
        assert!(self.takes(revision, record_bytes), "the block is full");
        if self.entries.is_empty() {
            self.first = revision;
        }
        let main = u32::try_from(revision.main - self.first.main)
            .expect("`takes` was asked, which bounds the difference");
        assert!(
            self.entries.last().is_none_or(
                |last| (last.main, format::unpack_sub(last.sub).0) < (main, revision.sub)
            ),
            "revision {revision} is out of order"
        );
        self.entries.push(Entry {
            main,
            sub: format::pack_sub(revision.sub, tombstone),
            start: self.bytes,
        });
        self.bytes = u32::try_from(self.bytes as usize + record_bytes)
            .expect("a block holds its limit, or one record of at most 1 GiB");
    }

    /// Bytes so far.
    pub(super) fn bytes(&self) -> usize {
        self.bytes as usize
    }

    /// Offset of the block in the file.
    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Number of the record that would follow the last one.
    pub(super) fn next_ordinal(&self) -> u32 {
        self.ordinal + self.entries.len() as u32
    }

    pub(super) fn finish(self, data: Option<Bytes>) -> Arc<Block> {
        assert!(!self.entries.is_empty(), "a block has records");
        if let Some(data) = &data {
            assert_eq!(
                data.len(),
                self.bytes as usize,
                "a hot block holds exactly its records"
            );
        }
        let BlockBuilder {
            first,
            ordinal,
            offset,
            bytes,
            entries,
        } = self;
        Arc::new(Block {
            first,
            ordinal,
            offset,
            bytes,
            entries: Entries::new(entries),
            data,
            cached: Arc::default(),
        })
    }
}

/// One segment at one moment. The writer replaces it with a new value; readers keep the one they
/// have.
#[derive(Clone)]
pub(super) struct Segment {
    pub id: SegmentId,
    /// Initial value of the checksums (see [`format::encode_header`]).
    pub seed: u32,
    /// Salt from the file's header. The first flush writes that header.
    pub salt: u32,
    pub path: PathBuf,
    pub blocks: Vec<Arc<Block>>,
    /// `None` until the first flush.
    pub file: Option<Arc<dyn File>>,
    /// Blocks that clients read often. All segments of a store share it.
    pub cache: Arc<Cache>,
}

/// Neighbouring records of one block, as bytes.
pub(super) struct Piece {
    bytes: Bytes,
    /// Offset of the bytes in the block.
    skip: usize,
    /// Whether the records were checked when they came into memory.
    is_checked: bool,
}

impl Piece {
    /// Records read from the file, beginning `skip` bytes into their block.
    pub(super) fn read(bytes: Bytes, skip: usize) -> Piece {
        Piece {
            bytes,
            skip,
            is_checked: false,
        }
    }

    /// A whole block that is in memory.
    pub(super) fn held(bytes: Bytes) -> Piece {
        Piece {
            bytes,
            skip: 0,
            is_checked: true,
        }
    }

    /// Whether the records were in memory, where they are checked already.
    pub(super) fn is_checked(&self) -> bool {
        self.is_checked
    }
}

impl Segment {
    pub(super) fn records(&self) -> u32 {
        self.blocks
            .last()
            .map_or(0, |block| block.ordinal + block.len() as u32)
    }

    /// Offset of the end of the last record.
    pub(super) fn end(&self) -> u64 {
        self.blocks
            .last()
            .map_or(HEADER_BYTES, |block| block.offset + u64::from(block.bytes))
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
    pub(super) fn piece(&self, block: &Block, records: Range<usize>) -> Result<Piece, Fault> {
        assert!(!records.is_empty(), "a piece has records");
        if let Some(bytes) = block.in_memory() {
            assert_eq!(bytes.len(), block.bytes as usize, "memory has whole blocks");
            return Ok(Piece::held(bytes));
        }
        let (start, end) = (block.span(records.start).0, block.span(records.end - 1).1);
        let revision = block.revision(records.start).0;
        let bytes = self.read_range(block.offset + start as u64, end - start, revision)?;
        Ok(Piece::read(bytes, start))
    }

    /// Reads all records of a block.
    pub(super) fn whole(&self, block: &Block) -> Result<Piece, Fault> {
        self.piece(block, 0..block.len())
    }

    /// Takes the record at `at` out of a piece of its block. Checks it, unless that was done.
    pub(super) fn record(&self, block: &Block, at: usize, piece: &Piece) -> Result<Record, Fault> {
        let (start, end) = block.span(at);
        let (revision, tombstone) = block.revision(at);
        let place = start - piece.skip..end - piece.skip;
        if !piece.is_checked {
            let offset = block.offset + start as u64;
            let head = format::decode_record(&piece.bytes[place.clone()], self.seed, offset)
                .map_err(|what| self.damaged(offset, revision, what))?;
            if head.revision != revision
                || head.tombstone != tombstone
                || head.record_bytes() != end - start
            {
                return Err(self.damaged(
                    offset,
                    revision,
                    "the record is not the one the footer names",
                ));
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

    /// Notes that a client's read took `bytes` of a block from the file, and brings the block into
    /// the cache if that happens often. A block with a damaged record stays out, and the reader who
    /// needs this record gets the fault.
    pub(super) fn taken(&self, block: &Block, bytes: usize) {
        assert!(block.data.is_none(), "a hot block is read from its file");
        if !self.cache.wants(&block.cached, bytes, block.bytes) {
            return;
        }
        let Ok(piece) = self.whole(block) else {
            return;
        };
        if (0..block.len()).all(|at| self.record(block, at, &piece).is_ok()) {
            self.cache.insert(&block.cached, piece.bytes);
        }
    }

    /// Reads bytes of the file. `revision` appears in the fault if that fails.
    pub(super) fn read_range(
        &self,
        offset: u64,
        length: usize,
        revision: Revision,
    ) -> Result<Bytes, Fault> {
        let file = self
            .file
            .as_ref()
            .expect("a block leaves memory only after its segment was flushed to a file");
        let mut bytes = vec![0; length];
        match disk::read_exact_at(&**file, offset, &mut bytes) {
            Ok(()) => Ok(bytes.into()),
            Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => {
                Err(self.damaged(offset, revision, "the file ends before the record does"))
            }
            Err(error) => Err(Fault::read_failed(
                format_args!(
                    "segment {} at byte {offset} (revision {revision})",
                    self.path.display()
                ),
                &error,
            )),
        }
    }

    /// The fault for a damaged record.
    pub(super) fn damaged(&self, offset: u64, revision: Revision, what: &str) -> Fault {
        Fault::new(
            FaultKind::Corrupted,
            format!(
                "segment {}: {what} at byte {offset} (revision {revision}); nothing of it was served and the member stops. Remove it from \
                 the cluster and add it again, or restore from a snapshot.",
                self.path.display()
            ),
        )
    }
}
