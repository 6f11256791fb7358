//! Segments: the history of all keys, stored as a log in revision order.
//!
//! A record is a [`Revision`], a tombstone mark and an encoded `mvccpb.KeyValue`. Records are
//! appended in memory, written to files in the background ([`Segments::flush`]), and never changed
//! there. When a segment reaches its full size it is *sealed*: it gets a footer with everything
//! that the key index needs, so a restart reads no values.
//!
//! A compaction only marks records as dead. Sealed segments that are mostly dead are rewritten
//! without those records ([`Segments::rewrite`]), while appends and reads go on. A rewrite also
//! compresses ([`Segments::pack`]), and replaces a file in which a reader or the scrub has found
//! corruption ([`Donor`]).
//!
//! This module starts no thread: jobs are values, and the caller chooses where they run. It does
//! not record how far its own files are valid: the catalog does ([`SegmentEnd`] in
//! [`crate::catalog::Commit`]). The next open cuts everything beyond those ends, and the raft log
//! brings it back.
//!
//! Start with [`Segments`], then [`SegmentsView`]. The bytes are in `format.rs` and
//! `docs/internals/formats/segments.md`.

mod block;
mod cache;
mod codec;
mod files;
mod flush;
mod format;
mod frames;
mod identify;
mod ledger;
mod loans;
mod nonblocking;
mod open;
mod rebuild_metadata;
mod record_set;
mod repair;
mod rewrite;
mod rewrite_job;
mod salvage;
mod scrub;
mod segment;
mod space;
#[cfg(test)]
mod tests;
mod verify;
mod view;

use std::fmt;
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use crate::catalog::{Op, Recovered, Table, Tables};
use crate::disk::Disk;
use crate::fault::{Fault, FaultKind};
use block::BlockBuilder;
use cache::Cache;
use codec::DecompressorPool;
use files::Files;
use format::{HEADER_BYTES, Header, SegmentId};
use ledger::Ledger;
use loans::Loans;
use segment::Segment;
use view::OpenBlock;

pub use flush::{FlushJob, Flushed};
pub use format::RECORD_HEADER_BYTES;
pub use nonblocking::without_blocking;
pub use rebuild_metadata::rebuild_metadata;
pub use record_set::RecordSet;
pub use repair::Donor;
pub use rewrite_job::{RewriteJob, Rewritten};
pub use salvage::{Lost, salvage};
pub use scrub::Scrubbed;
pub use space::{FOOTER_ENTRY_BYTES, Space};
pub use verify::{Verified, verify};
pub use view::SegmentsView;

/// A segment is sealed early when its keys have so many bytes.
const KEY_BYTES_MAX: u64 = 4 << 20;

/// A revision of the store: `main` counts transactions, `sub` the changes within one, as in etcd.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision {
    /// Number of the transaction. It starts at 1, and the first put has 2, as in etcd.
    pub main: i64,
    /// Position of the change within its transaction, from 0.
    pub sub: i64,
}

impl fmt::Display for Revision {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}.{}", self.main, self.sub)
    }
}

/// One record, as returned to readers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Revision of this change.
    pub revision: Revision,
    /// Whether this change deleted the key. `kv` then holds only the key.
    pub tombstone: bool,
    /// The encoded `mvccpb.KeyValue`, exactly as appended.
    pub kv: Bytes,
}

/// What is known of a record without reading it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Summary {
    /// As in [`Record`].
    pub revision: Revision,
    /// As in [`Record`].
    pub tombstone: bool,
    /// Length of [`Record::kv`].
    pub kv_bytes: usize,
    /// CRC-32C of [`Record::kv`]. `None` while its file has the first format.
    pub sum: Option<u32>,
}

/// The description of a record that the key index needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordMeta<'a> {
    /// Revision of this change; `main` is the key's modification revision.
    pub revision: Revision,
    /// Whether this change deleted the key.
    pub tombstone: bool,
    /// The key.
    pub key: &'a [u8],
    /// Revision at which the key was created (since its last deletion); 0 in tombstones.
    pub create_revision: i64,
    /// Number of puts since the key was created, this one included; 0 in tombstones.
    pub version: i64,
    /// The lease the key is attached to, or 0.
    pub lease: i64,
}

/// The valid end of one segment. The catalog keeps one for each segment, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentEnd {
    /// Position among the segments; it grows with the revisions.
    pub sequence: u64,
    /// Number of times that the segment was rewritten.
    pub generation: u32,
    /// Offset in the file of the end of the last valid record.
    pub end: u64,
    /// The number of valid records.
    pub records: u32,
    /// Whether a footer follows the last record.
    pub sealed: bool,
}

/// Sizes. The defaults suit a member with the default quota; tests use smaller ones.
#[derive(Clone, Copy, Debug)]
pub struct SegmentsOptions {
    /// A segment is sealed once its records reach this many bytes. It can exceed this by at most
    /// one record.
    pub segment_bytes: u64,
    /// The newest records stay in memory, up to this many bytes. Records not yet flushed stay in
    /// memory even beyond it.
    pub hot_bytes: u64,
    /// Of the older records, those that clients read often come back into memory, up to this many
    /// bytes.
    pub cache_bytes: u64,
    /// See [`Segments::spill`].
    pub spill_bytes: u64,
    /// Most files that stay open for reads.
    pub open_files: usize,
    /// Part of the header of new files, and so of every checksum. It can be any number. Use the
    /// member's id, so that a file of another member is never accepted.
    pub salt: u32,
    /// Sequence of the first segment if the directory has none. Otherwise new sequences are above
    /// those of all files in the directory.
    pub sequence_first: u64,
}

impl Default for SegmentsOptions {
    fn default() -> SegmentsOptions {
        SegmentsOptions {
            segment_bytes: 24 << 20,
            hot_bytes: 2 << 20,
            cache_bytes: 48 << 20,
            spill_bytes: 4 << 20,
            open_files: 128,
            salt: 0,
            sequence_first: 1,
        }
    }
}

/// Sequences left free for the current store while a successor is being written
/// ([`Segments::successor`]). A store can be replaced 2^31 times before the sequences run out.
const SUCCESSOR_GAP: u64 = 1 << 32;

/// What the segments of a store and of its successors share.
struct Shared {
    files: Arc<Files>,
    cache: Cache,
    decompressors: DecompressorPool,
    donor: OnceLock<Arc<dyn Donor>>,
    /// Number of files found to be corrupt.
    corrupt: AtomicU64,
    loans: Loans,
}

impl Shared {
    fn new(disk: Arc<dyn Disk>, options: &SegmentsOptions) -> Arc<Shared> {
        Arc::new(Shared {
            files: Files::new(disk, options.open_files),
            cache: Cache::new(options.cache_bytes),
            decompressors: DecompressorPool::default(),
            donor: OnceLock::new(),
            corrupt: AtomicU64::new(0),
            loans: Loans::default(),
        })
    }
}

/// The writer of segments. One thread owns it (the apply worker); readers hold [`SegmentsView`]s.
///
/// Memory: 8 or 16 bytes for each record and 8 more if it is compressed, one bit for each record to mark it dead, the newest records
/// up to the hot budget, and the cache.
pub struct Segments {
    dir: PathBuf,
    options: SegmentsOptions,
    shared: Arc<Shared>,
    /// All segments in order. Only the last one is unsealed; it may be empty.
    frozen: Arc<Vec<Arc<Segment>>>,
    /// The writer's data about each segment, in the same order.
    ledgers: Vec<Ledger>,
    open: Arc<OpenBlock>,
    open_len: usize,
    /// Size that the open block will have in the file.
    open_bytes: usize,
    last: Option<Revision>,
    /// Cached result of [`Segments::count_files`]: every put needs it, for the quota.
    file_bytes: u64,
    /// Files that no segment uses any more. They are removed after a commit that no longer names
    /// them.
    obsolete: Vec<PathBuf>,
    /// Removals of their marks from the catalog.
    obsolete_rows: Vec<Op>,
    /// The size of the files that wait for a commit, also after a flush that was given up.
    retired_bytes: u64,
    /// Files that no commit named when the store was opened.
    strays: Vec<PathBuf>,
    /// Sequence of the next segment. It is above the sequences of all files on disk, used or not,
    /// and generations above `generation_floor` are new in the same way. So a new file never gets
    /// the name of an obsolete one that is about to be removed.
    next_sequence: u64,
    generation_floor: u32,
    /// The last sequence that the running flush may write.
    flush_in_flight: Option<u64>,
    /// The sequences that the running rewrite replaces.
    rewrite_in_flight: Option<std::ops::RangeInclusive<u64>>,
    /// See [`Segments::rewrite`]: its last argument and [`Shared::corrupt`], if it found no work and
    /// nothing has changed since.
    settled: Option<(f64, u64)>,
    /// All segments with lower sequences have been through [`Segments::pack`].
    packed_below: u64,
    /// See [`Segments::spill`].
    unspilled_bytes: u64,
    /// See [`Segments::limit_segments`].
    segment_bytes_max: u64,
    /// See [`Segments::limit_rewrites`].
    rewrite_bytes_max: u64,
    /// The first fault of any job or reader. Nothing is written after it.
    poison: Arc<OnceLock<Fault>>,
}

impl Segments {
    /// Creates an empty store in `dir`, which is created if missing. If there are segment files, no
    /// catalog names them; the first checkpoint removes them.
    ///
    /// # Errors
    /// A [`Fault`] if the directory cannot be used.
    pub fn create(
        disk: Arc<dyn Disk>,
        dir: impl Into<PathBuf>,
        options: SegmentsOptions,
    ) -> Result<Segments, Fault> {
        let shared = Shared::new(disk, &options);
        open::open(shared, dir.into(), &[], &Tables::default(), options, |_| {})
    }

    /// Opens the store as described by the catalog's last commit. Records and files beyond its
    /// ends are cut: no checkpoint covers them, and the raft log still has them.
    ///
    /// For sealed segments, only the footers are read. The unsealed segment is read and checked
    /// completely. A corrupt record there is marked for repair if it is dead, or if its checksum
    /// still identifies it. `each` gets the description of every record that is not dead, in revision order.
    ///
    /// # Errors
    /// A [`Fault`] that names the file, and the record if possible, if something that the commit
    /// names is missing or corrupt.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: impl Into<PathBuf>,
        commit: &Recovered,
        options: SegmentsOptions,
        each: impl FnMut(&RecordMeta),
    ) -> Result<Segments, Fault> {
        let shared = Shared::new(disk, &options);
        open::open(
            shared,
            dir.into(),
            &commit.segments,
            &commit.tables,
            options,
            each,
        )
    }

    /// Appends a record in memory. This never fails. The record becomes durable with the next
    /// [`FlushJob`] and the commit of its ends. Views taken later include it.
    ///
    /// `kv` stays in memory as it is. Pass an allocation of its own: a slice would keep the whole
    /// larger allocation alive.
    ///
    /// # Panics
    /// If revisions do not grow, or exceed the format's limit (`sub` < 2³¹).
    pub fn append(&mut self, revision: Revision, tombstone: bool, kv: Bytes) {
        assert!(
            self.last.is_none_or(|last| last < revision),
            "revision {revision} appended after {:?}",
            self.last
        );
        assert!(
            revision.main >= 0 && (0..=format::SUB_MAX).contains(&revision.sub),
            "revision {revision} out of range"
        );
        assert!(
            kv.len() <= format::PAYLOAD_BYTES_MAX,
            "a record of {} bytes",
            kv.len()
        );
        let record_bytes = RECORD_HEADER_BYTES + kv.len();
        let far = self.open_len > 0
            && u32::try_from(revision.main - self.open.get(0).revision.main).is_err();
        if far
            || self.open_len == OpenBlock::SLOTS
            || (self.open_len > 0 && self.open_bytes + record_bytes > block::BLOCK_BYTES)
        {
            self.freeze();
        }
        let ledger = (self.ledgers.last_mut()).expect("there is always an unsealed segment");
        ledger.key_bytes += format::key_bytes(&kv);
        let has_many_keys = ledger.key_bytes > KEY_BYTES_MAX;
        let record = Record {
            revision,
            tombstone,
            kv,
        };
        self.open.slots[self.open_len]
            .set(record)
            .expect("a slot above the length has not been set");
        self.open_len += 1;
        self.open_bytes += record_bytes;
        self.last = Some(revision);
        if self.unsealed().end() + self.open_bytes as u64 >= HEADER_BYTES + self.segment_bytes()
            || has_many_keys
        {
            self.seal();
        }
    }

    /// Seals the unsealed segment before it is full, so that a rewrite can remove its dead records.
    /// Does nothing if it has none. Takes effect on disk with the next flush.
    pub fn seal_early(&mut self) {
        let ledger = self
            .ledgers
            .last()
            .expect("there is always an unsealed segment");
        if ledger.dead_bytes > 0 {
            self.seal();
        }
    }

    /// An immutable view of everything appended so far. It costs a few reference counts; take one
    /// for each batch.
    pub fn view(&self) -> SegmentsView {
        SegmentsView {
            frozen: self.frozen.clone(),
            open: self.open.clone(),
            open_len: self.open_len,
            poison: self.poison.clone(),
        }
    }

    /// The newest revision appended.
    pub fn last(&self) -> Option<Revision> {
        self.last
    }

    /// Marks a record as dead: no reader, watcher or hash will need it again. Its space is freed
    /// when its segment is rewritten. Returns `false` if there is no such record or it was dead
    /// already.
    ///
    /// Mark the older versions of a key before its tombstone: a checkpoint may store the marks at any
    /// time.
    pub fn mark_dead(&mut self, revision: Revision) -> bool {
        self.settled = None;
        if self.open_len > 0 && self.open.get(0).revision <= revision {
            let at = self.open.lower_bound(self.open_len, revision);
            if at == self.open_len || self.open.get(at).revision != revision {
                return false;
            }
            let record = self.open.get(at);
            let ordinal = self.unsealed().records() + at as u32;
            let bytes = (RECORD_HEADER_BYTES + record.kv.len()) as u64;
            return self
                .ledgers
                .last_mut()
                .expect("there is always an unsealed segment")
                .mark(ordinal, bytes);
        }
        let at = self
            .frozen
            .partition_point(|segment| segment.first().is_some_and(|first| first <= revision));
        let Some(at) = at.checked_sub(1) else {
            return false;
        };
        let Some((block, record)) = self.frozen[at].find(revision) else {
            return false;
        };
        let block = &self.frozen[at].blocks[block];
        let (start, end) = block.span(record);
        self.ledgers[at].mark(block.ordinal + record as u32, (end - start) as u64)
    }

    /// Creates an empty store in the same directory, to replace this one. Both may grow side by
    /// side: their files never get the same names. Only one successor at a time.
    ///
    /// # Errors
    /// A [`Fault`] if the directory cannot be read.
    pub fn successor(&self) -> Result<Segments, Fault> {
        let options = SegmentsOptions {
            sequence_first: self.next_sequence + SUCCESSOR_GAP,
            ..self.options
        };
        let mut successor = open::open(
            self.shared.clone(),
            self.dir.clone(),
            &[],
            &Tables::default(),
            options,
            |_| {},
        )?;
        assert!(
            successor.unsealed().header.id.sequence > self.next_sequence,
            "two stores would write one file"
        );
        successor.segment_bytes_max = self.segment_bytes_max;
        Ok(successor)
    }

    /// The current options.
    pub fn options(&self) -> &SegmentsOptions {
        &self.options
    }

    /// Takes the sizes in bytes from `sizes`. They apply to what is written or read from now on.
    pub fn resize(&mut self, sizes: &SegmentsOptions) {
        self.options = SegmentsOptions {
            open_files: self.options.open_files,
            salt: self.options.salt,
            sequence_first: self.options.sequence_first,
            ..*sizes
        };
        self.shared.cache.resize(sizes.cache_bytes);
    }

    /// Removes the files of a store that no commit names.
    ///
    /// # Errors
    /// A [`Fault`] if an existing file cannot be removed.
    pub fn discard(self) -> Result<(), Fault> {
        let paths: Vec<_> = (self.frozen.iter())
            .map(|segment| segment.path().to_owned())
            .collect();
        drop(self.frozen);
        for path in paths {
            match self.shared.files.remove(&path) {
                // The first checkpoint after a restart or a snapshot removes the file.
                Err(fault) if fault.kind() == FaultKind::NoSpace => {}
                removed => removed?,
            }
        }
        Ok(())
    }

    /// Bytes of all segments, as they will be after the next flush, without compression.
    /// Obsolete files that wait for a commit are not counted.
    pub fn total_bytes(&self) -> u64 {
        self.file_bytes + self.open_bytes as u64
    }

    /// [`Segments::total_bytes`] without the dead records.
    pub fn live_bytes(&self) -> u64 {
        let dead: u64 = self.ledgers.iter().map(|ledger| ledger.dead_bytes).sum();
        assert!(dead <= self.total_bytes(), "more is dead than there is");
        self.total_bytes() - dead
    }

    /// Bytes appended since the last finished flush. They stay in memory, so the caller must flush
    /// before they exceed its own limit.
    pub fn unflushed_bytes(&self) -> u64 {
        let frozen: u64 = self
            .frozen
            .iter()
            .map(|segment| segment.end() - segment.flushed.max(HEADER_BYTES))
            .sum();
        frozen + self.open_bytes as u64
    }

    /// Bytes of records held in memory.
    pub fn hot_bytes(&self) -> u64 {
        let blocks = self
            .frozen
            .iter()
            .flat_map(|segment| &segment.blocks)
            .filter(|block| block.data.is_some());
        blocks.map(|block| u64::from(block.bytes)).sum::<u64>() + self.open_bytes as u64
    }

    /// The number of segments, the unsealed one included.
    pub fn count(&self) -> usize {
        self.frozen.len()
    }

    /// Sequence of the unsealed segment. It grows with each segment that is sealed.
    pub fn sequence(&self) -> u64 {
        self.unsealed().header.id.sequence
    }

    /// Lets the next checkpoint remove the file of a segment that has left the store, and its marks.
    fn retire(&mut self, segment: &Segment) {
        self.obsolete.push(segment.path().to_owned());
        self.retired_bytes += segment.stored_bytes();
        let key = ledger::row_key(segment.header.id);
        self.obsolete_rows.push((Table::Local, key, None));
    }

    /// Bytes of all files as they will be after the next flush, without the open block.
    fn count_files(&self) -> u64 {
        self.frozen
            .iter()
            .map(|segment| {
                segment.end() + segment.footer.unwrap_or(0) - segment.frames.footer_bytes
            })
            .sum()
    }

    fn unsealed(&self) -> &Arc<Segment> {
        self.frozen
            .last()
            .expect("there is always an unsealed segment")
    }

    /// Closes the open block and encodes its records as in the file. If the previous block is
    /// small, the records are added to that one, so that frequent flushes do not leave many tiny
    /// blocks.
    fn freeze(&mut self) {
        if self.open_len == 0 {
            return;
        }
        let segment = Arc::make_mut(
            Arc::make_mut(&mut self.frozen)
                .last_mut()
                .expect("there is always an unsealed segment"),
        );

        let last = self.open.get(self.open_len - 1);
        let merge = segment.blocks.last().is_some_and(|block| {
            let builder_takes = block.bytes as usize + self.open_bytes <= block::BLOCK_BYTES;
            builder_takes
                && block.data.is_some()
                && u32::try_from(last.revision.main - block.first().main).is_ok()
        });
        let (mut builder, mut data) = if merge {
            let block = segment.blocks.pop().expect("it was just looked at");
            let mut data = Vec::with_capacity(block.bytes as usize + self.open_bytes);
            data.extend_from_slice(block.data.as_ref().expect("it was just found hot"));
            (BlockBuilder::resume(&block), data)
        } else {
            (
                BlockBuilder::new(segment.records(), segment.end()),
                Vec::with_capacity(self.open_bytes),
            )
        };
        let end = data.len() + self.open_bytes;
        for at in 0..self.open_len {
            let Record {
                revision,
                tombstone,
                kv,
            } = self.open.get(at);
            let (seed, offset) = (segment.header.seed, builder.end());
            format::encode_record(&mut data, seed, offset, *revision, *tombstone, kv);
            builder.push(*revision, *tombstone, format::payload_of(kv));
        }
        assert_eq!(
            data.len(),
            end,
            "the open block has the size that the quota counts"
        );
        segment.blocks.push(builder.finish(Some(data.into())));
        self.open = OpenBlock::new();
        (self.open_len, self.open_bytes) = (0, 0);
        self.file_bytes = self.count_files();
    }

    /// Seals the last segment and begins the next one.
    fn seal(&mut self) {
        self.freeze();
        assert!(
            self.unsealed().records() > 0,
            "an empty segment is not sealed"
        );
        self.ledgers
            .last_mut()
            .expect("there is always an unsealed segment")
            .sealed = true;
        self.begin();
    }

    fn begin(&mut self) {
        assert!(
            self.ledgers.last().is_none_or(|last| last.sealed),
            "only the last segment is unsealed"
        );
        assert!(
            self.frozen
                .last()
                .is_none_or(|last| last.header.id.sequence < self.next_sequence),
            "sequences grow"
        );
        let id = SegmentId {
            sequence: self.next_sequence,
            generation: 0,
        };
        self.next_sequence += 1;
        let file = self.shared.files.handle(self.dir.join(id.file_name()));
        let segment = Segment::new(Header::new(id, self.options.salt), file, &self.shared);
        Arc::make_mut(&mut self.frozen).push(Arc::new(segment));
        self.ledgers.push(Ledger::default());
        self.file_bytes = self.count_files();
    }

    /// Returns the first final fault of any job, if there was one. After a failed write the store
    /// never writes again.
    fn check_poison(poison: &OnceLock<Fault>) -> Result<(), Fault> {
        poison.get().map_or(Ok(()), |fault| Err(fault.clone()))
    }

    /// Checks order, numbering and counters of the whole structure, for tests and the simulator.
    pub fn check(&self) {
        assert_eq!(
            self.frozen.len(),
            self.ledgers.len(),
            "one ledger per segment"
        );
        assert_eq!(
            self.file_bytes,
            self.count_files(),
            "file sizes are counted"
        );
        let mut last = None;
        let mut sequence = 0;
        for (at, (segment, ledger)) in self.frozen.iter().zip(&self.ledgers).enumerate() {
            assert!(segment.header.id.sequence > sequence, "sequences grow");
            sequence = segment.header.id.sequence;
            assert_eq!(
                ledger.sealed,
                at + 1 < self.frozen.len(),
                "all but the last segment are sealed"
            );
            let (mut ordinal, mut offset, mut dead) = (0, HEADER_BYTES, 0);
            for block in &segment.blocks {
                assert_eq!(
                    (block.ordinal, block.offset),
                    (ordinal, offset),
                    "blocks follow each other"
                );
                for record in 0..block.len() {
                    let revision = block.revision(record).0;
                    assert!(last < Some(revision), "revisions grow");
                    last = Some(revision);
                    if ledger.is_dead(ordinal + record as u32) {
                        dead += (block.span(record).1 - block.span(record).0) as u64;
                    }
                }
                assert!(
                    block.data.is_some() || block.end() <= segment.flushed,
                    "a cold block is in the file"
                );
                ordinal += block.len() as u32;
                offset += u64::from(block.bytes);
            }
            let open_dead = if ledger.sealed {
                0
            } else {
                self.open_dead_bytes(ledger, ordinal)
            };
            assert_eq!(ledger.dead_bytes, dead + open_dead, "dead bytes add up");
            assert!(
                segment.flushed <= segment.end(),
                "no more is flushed than there is"
            );
        }
    }

    fn open_dead_bytes(&self, ledger: &Ledger, base: u32) -> u64 {
        let dead = (0..self.open_len).filter(|at| ledger.is_dead(base + *at as u32));
        dead.map(|at| (RECORD_HEADER_BYTES + self.open.get(at).kv.len()) as u64)
            .sum()
    }
}

/// Whether this is the name of a segment file.
pub(crate) fn is_segment_name(name: &str) -> bool {
    SegmentId::parse(name).is_some()
}
