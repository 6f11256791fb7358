//! Segments: the history of all keys, stored as a log in revision order.
//!
//! A record is a [`Revision`], a tombstone mark and an encoded `mvccpb.KeyValue`. Records are
//! appended in memory, written to files in the background ([`Segments::flush`]), and never changed
//! there. When a segment reaches its full size it is *sealed*: it gets a footer with everything
//! that the key index needs, so a restart reads no values.
//!
//! A compaction only marks records as dead. Sealed segments that are mostly dead are rewritten
//! without those records ([`Segments::rewrite`]), while appends and reads go on.
//!
//! This module starts no thread: jobs are values, and the caller chooses where they run. It takes
//! no lock. It does not record how far its own files are valid: the catalog does ([`SegmentEnd`] in
//! [`crate::catalog::Commit`]). The next open cuts everything beyond those ends, and the raft log
//! brings it back.
//!
//! Start with [`Segments`], then [`SegmentsView`]. The bytes are in `format.rs` and
//! `docs/formats/segments.md`.

mod block;
mod cache;
mod flush;
mod format;
mod open;
mod rewrite;
#[cfg(test)]
mod tests;
mod verify;
mod view;

use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use crate::disk::Disk;
use crate::fault::{Fault, FaultKind};
use block::{BlockBuilder, Segment};
use cache::Cache;
use format::{HEADER_BYTES, RECORD_HEADER_BYTES, SegmentId};
use view::OpenBlock;

pub use flush::{FlushJob, Flushed};
pub use rewrite::{RewriteJob, Rewritten};
pub use verify::{Verified, verify};
pub use view::SegmentsView;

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
    /// Offset of the end of the last valid record.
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
            salt: 0,
            sequence_first: 1,
        }
    }
}

/// Sequences left free for the current store while a successor is being written
/// ([`Segments::successor`]). A store can be replaced 2^31 times before the sequences run out.
const SUCCESSOR_GAP: u64 = 1 << 32;

/// The writer of segments. One thread owns it (the apply worker); readers hold [`SegmentsView`]s.
///
/// Memory: 4 or 12 bytes for each record, one bit for each record to mark it dead, the newest records
/// up to the hot budget, and the cache.
pub struct Segments {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    options: SegmentsOptions,
    cache: Arc<Cache>,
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
    /// Sequence of the next segment. It is above the sequences of all files on disk, used or not,
    /// and generations above `generation_floor` are new in the same way. So a new file never gets
    /// the name of an obsolete one that is about to be removed.
    next_sequence: u64,
    generation_floor: u32,
    flush_in_flight: bool,
    rewrite_in_flight: bool,
    /// The first fault of any job or reader. Nothing is written after it.
    poison: Arc<OnceLock<Fault>>,
}

/// The writer's data about one segment.
#[derive(Clone, Debug, Default)]
struct Ledger {
    /// One bit for each record, by number; set if the record is dead.
    dead: Vec<u64>,
    dead_bytes: u64,
    /// Bytes of dead tombstones, included in `dead_bytes`. See `rewrite.rs` for their special rule.
    dead_tombstone_bytes: u64,
    /// Offset up to which the file is synced; 0 if there is no file.
    flushed: u64,
    sealed: bool,
    /// Size of the footer, once it is synced.
    footer: Option<u64>,
}

impl Ledger {
    fn is_dead(&self, ordinal: u32) -> bool {
        self.dead
            .get(ordinal as usize / 64)
            .is_some_and(|word| word >> (ordinal % 64) & 1 == 1)
    }

    /// Marks a record as dead. Returns `false` if it was marked already.
    fn mark(&mut self, ordinal: u32, tombstone: bool, record_bytes: u64) -> bool {
        if self.is_dead(ordinal) {
            return false;
        }
        let word = ordinal as usize / 64;
        if self.dead.len() <= word {
            self.dead.resize(word + 1, 0);
        }
        self.dead[word] |= 1 << (ordinal % 64);
        self.dead_bytes += record_bytes;
        if tombstone {
            self.dead_tombstone_bytes += record_bytes;
        }
        true
    }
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
        Segments::open(disk, dir, &[], options)
    }

    /// Opens the store as described by the catalog's last commit. Records and files beyond `ends`
    /// are cut: no checkpoint covers them, and the raft log still has them.
    ///
    /// For sealed segments, only the footers are read. The unsealed segment is read and checked
    /// completely.
    ///
    /// # Errors
    /// A [`Fault`] that names the file, and the record if possible, if something that `ends` names
    /// is missing or damaged.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: impl Into<PathBuf>,
        ends: &[SegmentEnd],
        options: SegmentsOptions,
    ) -> Result<Segments, Fault> {
        Segments::open_with(disk, dir, ends, options, |_| {})
    }

    /// Like [`Segments::open`], and passes the description of every record to `each`, in revision
    /// order. So a restart parses each footer only once.
    pub fn open_with(
        disk: Arc<dyn Disk>,
        dir: impl Into<PathBuf>,
        ends: &[SegmentEnd],
        options: SegmentsOptions,
        each: impl FnMut(&RecordMeta),
    ) -> Result<Segments, Fault> {
        open::open(disk, dir.into(), ends, options, each)
    }

    /// Passes the description of every record to `each`, in revision order, including dead records.
    /// For sealed segments, only the footers are read.
    ///
    /// If a key's newest version is a tombstone, the tombstone is included as long as any file has
    /// an older version of the key; [`Segments::rewrite`] ensures that. So replaying the records
    /// and compacting at the last compacted revision rebuilds the index exactly.
    ///
    /// # Errors
    /// A [`Fault`] if a footer cannot be read or is damaged.
    pub fn for_each_meta(&self, each: impl FnMut(&RecordMeta)) -> Result<(), Fault> {
        open::for_each_meta(self, each)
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
        if self.unsealed().end() + self.open_bytes as u64
            >= HEADER_BYTES + self.options.segment_bytes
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
    /// Finish marking one key before calling [`Segments::rewrite`]: its older versions must be
    /// marked before its tombstone, or together with it. Marks are kept in memory only; after a
    /// restart the index computes them again ([`Segments::keep_only`]).
    pub fn mark_dead(&mut self, revision: Revision) -> bool {
        if self.open_len > 0 && self.open.get(0).revision <= revision {
            let at = self.open.lower_bound(self.open_len, revision);
            if at == self.open_len || self.open.get(at).revision != revision {
                return false;
            }
            let record = self.open.get(at);
            let ordinal = self.unsealed().records() + at as u32;
            let (tombstone, bytes) = (
                record.tombstone,
                (RECORD_HEADER_BYTES + record.kv.len()) as u64,
            );
            return self
                .ledgers
                .last_mut()
                .expect("there is always an unsealed segment")
                .mark(ordinal, tombstone, bytes);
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
        self.ledgers[at].mark(
            block.ordinal + record as u32,
            block.revision(record).1,
            (end - start) as u64,
        )
    }

    /// Marks every record at or before `through` as dead, unless it is in `live`. Used at a
    /// restart: after the index is rebuilt and compacted, it lists the records it still refers to.
    /// Returns the number of marked records.
    ///
    /// # Panics
    /// If `live` is not strictly ascending, or names a revision at or before `through` that has no
    /// record. The index was built from these records, so that is a bug.
    pub fn keep_only(&mut self, through: Revision, live: &[Revision]) -> u64 {
        assert!(
            live.is_sorted_by(|a, b| a < b),
            "live revisions are strictly ascending"
        );
        self.freeze();
        let mut live = live
            .iter()
            .copied()
            .take_while(|revision| *revision <= through)
            .peekable();
        let mut marked = 0;
        for (segment, ledger) in self.frozen.iter().zip(&mut self.ledgers) {
            for block in &segment.blocks {
                for at in 0..block.len() {
                    let (revision, tombstone) = block.revision(at);
                    if revision > through {
                        break;
                    }
                    if live.next_if_eq(&revision).is_none() {
                        let (start, end) = block.span(at);
                        marked += u64::from(ledger.mark(
                            block.ordinal + at as u32,
                            tombstone,
                            (end - start) as u64,
                        ));
                    }
                }
            }
        }
        assert_eq!(live.peek(), None, "a live revision has no record");
        marked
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
        let successor = Segments::open(self.disk.clone(), self.dir.clone(), &[], options)?;
        assert!(
            successor.unsealed().id.sequence > self.next_sequence,
            "two stores would write one file"
        );
        Ok(successor)
    }

    /// The options that this store was opened with.
    pub fn options(&self) -> &SegmentsOptions {
        &self.options
    }

    /// Removes the files of a store that no commit names.
    ///
    /// # Errors
    /// A [`Fault`] if an existing file cannot be removed.
    pub fn discard(self) -> Result<(), Fault> {
        for segment in self.frozen.iter() {
            match flush::remove_if_there(&*self.disk, &segment.path) {
                // The first checkpoint after a restart or a snapshot removes the file.
                Err(fault) if fault.kind() == FaultKind::NoSpace => {}
                removed => removed?,
            }
        }
        Ok(())
    }

    /// Bytes of all segments, with the sizes that the files will have after the next flush.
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
            .zip(&self.ledgers)
            .map(|(s, ledger)| s.end() - ledger.flushed.max(HEADER_BYTES))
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

    /// Bytes of all files as they will be after the next flush, without the open block.
    fn count_files(&self) -> u64 {
        self.frozen
            .iter()
            .zip(&self.ledgers)
            .map(|(segment, ledger)| segment.end() + ledger.footer.unwrap_or(0))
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
            let offset = builder.offset() + data.len() as u64;
            format::encode_record(&mut data, segment.seed, offset, *revision, *tombstone, kv);
            builder.push(*revision, *tombstone, RECORD_HEADER_BYTES + kv.len());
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
                .is_none_or(|last| last.id.sequence < self.next_sequence),
            "sequences grow"
        );
        let id = SegmentId {
            sequence: self.next_sequence,
            generation: 0,
        };
        self.next_sequence += 1;
        let (_, seed) = format::encode_header(id, self.options.salt);
        let segment = Segment {
            id,
            seed,
            salt: self.options.salt,
            path: self.dir.join(id.file_name()),
            blocks: Vec::new(),
            file: None,
            cache: self.cache.clone(),
        };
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
            assert!(segment.id.sequence > sequence, "sequences grow");
            sequence = segment.id.sequence;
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
                    block.data.is_some() || segment.file.is_some(),
                    "a cold block has a file"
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
                ledger.flushed <= segment.end(),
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
