//! Immutable views for readers: all records appended up to one moment.
//!
//! A view is four words. It shares the closed blocks with the writer and all other views. In the
//! block still being filled, it sees the records up to the newest one at the time when the view was
//! taken. The writer never waits for a reader, and a reader never waits for the writer.

use std::ops::ControlFlow;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::block::Block;
use super::format::{RECORD_HEADER_BYTES, payload_of};
use super::loans::is_recalled;
use super::repair::{Donor, OnCorruption};
use super::segment::{RecordRun, Segment};
use super::{Record, Revision, Shared, Summary, nonblocking};
use crate::fault::Fault;

/// Records of the block being filled. Slots are set once, in order, and never change.
pub(super) struct OpenBlock {
    pub slots: Box<[OnceLock<Record>]>,
}

impl OpenBlock {
    /// A block is closed after this many records, even if it has fewer bytes than a full block.
    pub(super) const SLOTS: usize = 512;

    pub(super) fn new() -> Arc<OpenBlock> {
        Arc::new(OpenBlock {
            slots: (0..Self::SLOTS).map(|_| OnceLock::new()).collect(),
        })
    }

    /// The record in a slot. The slot must have been set.
    pub(super) fn get(&self, at: usize) -> &Record {
        self.slots[at]
            .get()
            .expect("slots below the length are set before the length is told to anyone")
    }

    /// Position of the first of `len` slots at or after `revision`.
    pub(super) fn lower_bound(&self, len: usize, revision: Revision) -> usize {
        self.slots[..len]
            .partition_point(|slot| slot.get().is_some_and(|record| record.revision < revision))
    }
}

/// An immutable view of the records. Cheap to clone; `Send` and `Sync`.
///
/// A view keeps alive everything it can see: the memory of hot blocks, and files that a rewrite has
/// replaced.
#[derive(Clone)]
pub struct SegmentsView {
    pub(super) frozen: Arc<Vec<Arc<Segment>>>,
    pub(super) open: Arc<OpenBlock>,
    pub(super) open_len: usize,
    /// Shared with the writer. A read that finds corrupt data also sets it.
    pub(super) poison: Arc<OnceLock<Fault>>,
}

/// Cold records at most this many bytes apart are read together.
const GAP_BYTES: u64 = 2 << 10;
/// Largest combined read, unless a single record is larger.
const RUN_BYTES: u64 = 256 << 10;
/// Records that are located before the first of them is read.
const LOCATED_MAX: usize = 1_024;

impl SegmentsView {
    /// Most files that reads keep open.
    pub fn open_files(&self) -> usize {
        self.frozen.len().min(self.shared().files.open_max)
    }

    /// Bytes of all files, with compression.
    pub fn disk_bytes(&self) -> u64 {
        let bytes = |segment: &Segment| segment.stored_end() + segment.footer.unwrap_or(0);
        self.frozen.iter().map(|segment| bytes(segment)).sum()
    }

    /// Lets this store and its successors replace corrupt records from `donor`. Only the first call
    /// has an effect. It reports the corruption that the start has found.
    pub fn repair_from(&self, donor: Arc<dyn Donor>) {
        if self.shared().donor.set(donor.clone()).is_ok() {
            let files = self.frozen.iter().map(|segment| &segment.file);
            let found = files.filter_map(|file| file.corruption.get());
            found.for_each(|corruption| donor.corrupt(corruption));
        }
    }

    pub(super) fn shared(&self) -> &Shared {
        &self.frozen[0].shared
    }

    /// The record with this revision, or `None` if there is none (never written, or dropped after a
    /// compaction).
    ///
    /// A hot record is returned from memory without copying; a cold one needs one read of the file.
    ///
    /// # Errors
    /// A [`Fault`] with file, offset and revision if the record is unreadable or corrupt, and
    /// no other member has a copy.
    pub fn read(&self, revision: Revision) -> Result<Option<Record>, Fault> {
        match self.locate(revision) {
            Location::Nowhere => Ok(None),
            Location::Open(record) => Ok(Some(record.clone())),
            Location::In(found) => match found.in_memory() {
                Some(record) => Ok(Some(record)),
                None => {
                    let bytes = found.read_until(found.end());
                    self.noted(found.verified(bytes)).map(Some)
                }
            },
        }
    }

    /// The first fault that the writer or any reader of these segments has met. The member must stop:
    /// it can no longer trust its data.
    pub fn fault(&self) -> Option<&Fault> {
        self.poison.get()
    }

    /// The same records, for a reader that can do without them: its faults don't reach
    /// [`Self::fault`] of other views. A corrupt file is still marked for repair.
    #[must_use]
    pub fn detached(&self) -> SegmentsView {
        SegmentsView {
            poison: Arc::default(),
            ..self.clone()
        }
    }

    fn noted<T>(&self, outcome: Result<T, Fault>) -> Result<T, Fault> {
        outcome.inspect_err(|fault| {
            if !nonblocking::may_block() {
                nonblocking::abandon();
            } else if !is_recalled(fault) {
                // Only the first one counts.
                let _ = self.poison.set(fault.clone());
            }
        })
    }

    /// Length of a record's `kv`. Reads no file. `None` as in [`SegmentsView::read`].
    pub fn kv_bytes(&self, revision: Revision) -> Option<usize> {
        self.locate(revision).kv_bytes()
    }

    /// Reads records in the given order, until their payloads have `bytes_max`, and at least one.
    /// `each` gets the position in `revisions` and the record. Consecutive revisions whose records
    /// lie close together in a file are read together.
    ///
    /// # Errors
    /// As [`SegmentsView::read`]. `each` has already received the records before the faulty one.
    pub fn read_many(
        &self,
        revisions: &[Revision],
        bytes_max: usize,
        mut each: impl FnMut(usize, Option<Record>) -> ControlFlow<()>,
    ) -> Result<(), Fault> {
        if let [revision] = revisions {
            let _ = each(0, self.read(*revision)?);
            return Ok(());
        }

        let mut bytes_left = bytes_max;
        for (number, revisions) in revisions.chunks(LOCATED_MAX).enumerate() {
            let places = self.locate_all(revisions, &mut bytes_left);
            let flow = self.noted(read_places(&places, number * LOCATED_MAX, &mut each))?;
            if flow.is_break() || bytes_left == 0 {
                break;
            }
        }
        Ok(())
    }

    /// Passes all records with `from <= revision < to` to `each`, in order, until `each` breaks.
    /// Records that are dead after a compaction may still be included; check with the key index.
    ///
    /// # Errors
    /// As [`SegmentsView::read`]. `each` has already received the records before the faulty one.
    pub fn scan(
        &self,
        from: Revision,
        to: Revision,
        each: impl FnMut(Record) -> ControlFlow<()>,
    ) -> Result<(), Fault> {
        self.scan_where(from, to, |_| true, each)
    }

    /// Like [`SegmentsView::scan`], for the records that `is_wanted` chooses. Others are not checked.
    ///
    /// # Errors
    /// As [`SegmentsView::scan`].
    pub fn scan_where(
        &self,
        from: Revision,
        to: Revision,
        is_wanted: impl Fn(Revision) -> bool,
        each: impl FnMut(Record) -> ControlFlow<()>,
    ) -> Result<(), Fault> {
        self.noted(self.try_scan(from, to, OnCorruption::Wait, is_wanted, each))
    }

    /// The sound records of `from..=to`, until they have `bytes_max`, for a member that lacks some.
    /// Corruption found here does not stop the member.
    pub fn donate(&self, from: Revision, to: Revision, bytes_max: usize) -> Vec<Record> {
        let end = Revision {
            sub: to.sub.saturating_add(1),
            ..to
        };
        let (mut records, mut bytes) = (Vec::new(), 0);
        let scanned = self.try_scan(
            from,
            end,
            OnCorruption::Skip,
            |_| true,
            |record| {
                bytes += RECORD_HEADER_BYTES + record.kv.len();
                records.push(record);
                match bytes < bytes_max {
                    true => ControlFlow::Continue(()),
                    false => ControlFlow::Break(()),
                }
            },
        );
        assert!(scanned.is_ok(), "damaged records are left out");
        records
    }

    fn try_scan(
        &self,
        from: Revision,
        to: Revision,
        on_corruption: OnCorruption,
        is_wanted: impl Fn(Revision) -> bool,
        mut each: impl FnMut(Record) -> ControlFlow<()>,
    ) -> Result<(), Fault> {
        let mut places = Vec::new();
        for (segment, block) in self.blocks(from, to) {
            let all = block.lower_bound(from)..block.lower_bound(to);
            places.clear();
            places.extend(all.filter(|at| is_wanted(block.revision(*at).0)));
            let flow = segment.read(block, &places, on_corruption, &mut |_, record| {
                Ok(each(record))
            })?;
            if flow.is_break() {
                return Ok(());
            }
        }
        let open = self.open_records(from, to);
        let _ = open
            .filter(|record| is_wanted(record.revision))
            .cloned()
            .try_for_each(each);
        Ok(())
    }

    /// Describes the records before `to`, in order, without reading a file.
    pub fn summaries(&self, to: Revision) -> impl Iterator<Item = Summary> {
        let summary = |(revision, tombstone), (kv_bytes, sum)| Summary {
            revision,
            tombstone,
            kv_bytes,
            sum,
        };
        let from = Revision::default();
        let closed = self.blocks(from, to).flat_map(move |(_, block)| {
            (0..block.lower_bound(to)).map(move |at| summary(block.revision(at), block.payload(at)))
        });
        let open = self.open_records(from, to);
        closed.chain(open.map(move |record| {
            summary((record.revision, record.tombstone), payload_of(&record.kv))
        }))
    }

    /// The closed blocks that may have records of `from..to`.
    fn blocks(&self, from: Revision, to: Revision) -> impl Iterator<Item = (&Segment, &Block)> {
        let begin = self
            .frozen
            .partition_point(|segment| segment.last().is_some_and(|last| last < from));
        let blocks = self.frozen[begin..].iter().flat_map(move |segment| {
            let (first, _) = segment.locate(from).unwrap_or((0, 0));
            segment.blocks[first..]
                .iter()
                .map(|block| (&**segment, &**block))
        });
        blocks.take_while(move |(_, block)| block.first() < to)
    }

    fn open_records(&self, from: Revision, to: Revision) -> impl Iterator<Item = &Record> {
        let bound = |revision| self.open.lower_bound(self.open_len, revision);
        (bound(from)..bound(to)).map(|at| self.open.get(at))
    }

    /// Index of a record's segment, and its number there. The open block follows the last segment.
    pub(super) fn position(&self, revision: Revision) -> Option<(usize, usize)> {
        if self.open_len > 0 && self.open.get(0).revision <= revision {
            let at = self.open.lower_bound(self.open_len, revision);
            let is_there = at < self.open_len && self.open.get(at).revision == revision;
            return is_there.then_some((self.frozen.len(), at));
        }
        let index = self.segment_of(revision)?;
        let (block, at) = self.frozen[index].find(revision)?;
        Some((
            index,
            self.frozen[index].blocks[block].ordinal as usize + at,
        ))
    }

    fn segment_of(&self, revision: Revision) -> Option<usize> {
        let begins =
            |segment: &Arc<Segment>| segment.first().is_some_and(|first| first <= revision);
        self.frozen.partition_point(begins).checked_sub(1)
    }

    /// The newest revision in this view.
    pub fn last(&self) -> Option<Revision> {
        match self.open_len.checked_sub(1) {
            Some(at) => Some(self.open.get(at).revision),
            None => self.frozen.iter().rev().find_map(|segment| segment.last()),
        }
    }

    fn locate(&self, revision: Revision) -> Location<'_> {
        if self.open_len > 0 && self.open.get(0).revision <= revision {
            let at = self.open.lower_bound(self.open_len, revision);
            return match (at < self.open_len).then(|| self.open.get(at)) {
                Some(record) if record.revision == revision => Location::Open(record),
                _ => Location::Nowhere,
            };
        }
        let Some(segment) = self.segment_of(revision).map(|at| &self.frozen[at]) else {
            return Location::Nowhere;
        };
        let Some((block, at)) = segment.find(revision) else {
            return Location::Nowhere;
        };
        Location::In(Found::new(segment, &segment.blocks[block], at))
    }

    /// Locates records without reading them. This counts no references, so the processor can wait
    /// for the memory of several records at once. Stops when `bytes_left` is used up.
    fn locate_all(&self, revisions: &[Revision], bytes_left: &mut usize) -> Vec<Location<'_>> {
        let mut places = Vec::with_capacity(revisions.len());
        for &revision in revisions {
            // Neighbours are often in one block.
            let near = match places.last() {
                Some(&Location::In(last)) => last
                    .block
                    .quick_find(revision)
                    .map(|at| Found::new(last.segment, last.block, at)),
                _ => None,
            };
            let place = near.map_or_else(|| self.locate(revision), Location::In);

            *bytes_left = bytes_left.saturating_sub(place.kv_bytes().unwrap_or(0));
            places.push(place);
            if *bytes_left == 0 {
                break;
            }
        }
        places
    }
}

/// Reads located records. `first` is the position of the first one in the caller's list.
fn read_places(
    places: &[Location<'_>],
    first: usize,
    each: &mut impl FnMut(usize, Option<Record>) -> ControlFlow<()>,
) -> Result<ControlFlow<()>, Fault> {
    let mut at = 0;
    while let Some(place) = places.get(at) {
        let record = match *place {
            Location::Nowhere => None,
            Location::Open(record) => Some(record.clone()),
            Location::In(found) => {
                let Some(record) = found.in_memory() else {
                    let run = cold_run(found, &places[at + 1..]);
                    if read_run(&run, first + at, each)?.is_break() {
                        return Ok(ControlFlow::Break(()));
                    }
                    at += run.len();
                    continue;
                };
                Some(record)
            }
        };
        if each(first + at, record).is_break() {
            return Ok(ControlFlow::Break(()));
        }
        at += 1;
    }
    Ok(ControlFlow::Continue(()))
}

/// The longest run that one read of one file can return: `first` and some of the `following`.
fn cold_run<'a>(first: Found<'a>, following: &[Location<'a>]) -> Vec<Found<'a>> {
    let mut run = vec![first];
    for place in following {
        let end = run[run.len() - 1].end();
        match *place {
            Location::In(found)
                if Arc::ptr_eq(found.segment, first.segment)
                    && (end..=end + GAP_BYTES).contains(&found.start())
                    && found.end() - first.start() <= RUN_BYTES
                    && found.in_memory().is_none() =>
            {
                run.push(found);
            }
            _ => break,
        }
    }
    run
}

/// Location of a revision.
enum Location<'a> {
    Nowhere,
    Open(&'a Record),
    In(Found<'a>),
}

impl Location<'_> {
    fn kv_bytes(&self) -> Option<usize> {
        match self {
            Location::Nowhere => None,
            Location::Open(record) => Some(record.kv.len()),
            Location::In(found) => Some(found.span.1 - found.span.0 - RECORD_HEADER_BYTES),
        }
    }
}

/// A record of a closed block.
#[derive(Clone, Copy)]
struct Found<'a> {
    segment: &'a Arc<Segment>,
    block: &'a Arc<Block>,
    at: usize,
    /// As [`Block::span`].
    span: (usize, usize),
}

impl<'a> Found<'a> {
    fn new(segment: &'a Arc<Segment>, block: &'a Arc<Block>, at: usize) -> Self {
        let span = block.span(at);
        Found {
            segment,
            block,
            at,
            span,
        }
    }

    fn start(&self) -> u64 {
        self.block.offset + self.span.0 as u64
    }

    fn end(&self) -> u64 {
        self.block.offset + self.span.1 as u64
    }

    /// The record after a failed read of it, or of its neighbours.
    fn repaired(&self) -> Result<Record, Fault> {
        let mut copy = None;
        let _ = self.segment.read(
            self.block,
            &[self.at],
            OnCorruption::Wait,
            &mut |_, record| {
                copy = Some(record);
                Ok(ControlFlow::Continue(()))
            },
        )?;
        Ok(copy.expect("a reader that waits gets the record or a fault"))
    }

    /// The record, if its block is hot or it is cached.
    fn in_memory(&self) -> Option<Record> {
        let kv = match &self.block.data {
            Some(data) => data.slice(self.span.0 + RECORD_HEADER_BYTES..self.span.1),
            None => self.block.cached.get(self.at)?,
        };
        let (revision, tombstone) = self.block.revision(self.at);
        Some(Record {
            revision,
            tombstone,
            kv,
        })
    }

    /// Reads the file from this record on. [`Found::verified`] deals with a failure.
    fn read_until(&self, end: u64) -> Option<Bytes> {
        let (start, revision) = (self.start(), self.block.revision(self.at).0);
        let length = (end - start) as usize;
        self.segment.read_range(start, length, revision).ok()
    }

    /// The record from the bytes that were read for it, or from a peer if they are corrupt.
    fn verified(&self, bytes: Option<Bytes>) -> Result<Record, Fault> {
        let piece = bytes.map(|bytes| RecordRun::read(bytes, self.span.0));
        let record = piece.map(|piece| self.segment.record(self.block, self.at, &piece));
        let Some(Ok(record)) = record else {
            return self.repaired();
        };

        let cache = &self.segment.shared.cache;
        cache.offer(&self.block.cached, self.at, &record.kv);
        Ok(record)
    }
}

/// Reads cold records that lie close together. `at` is the position of the first one in the
/// caller's list.
fn read_run(
    run: &[Found<'_>],
    at: usize,
    each: &mut impl FnMut(usize, Option<Record>) -> ControlFlow<()>,
) -> Result<ControlFlow<()>, Fault> {
    let (first, start) = (&run[0], run[0].start());
    let length = (run[run.len() - 1].end() - start) as usize;
    assert!(
        run.len() == 1 || length as u64 <= RUN_BYTES,
        "one read of {length} bytes"
    );
    let bytes = first.read_until(start + length as u64);
    for (step, found) in run.iter().enumerate() {
        let place = (found.start() - start) as usize..(found.end() - start) as usize;
        let record = found.verified(bytes.as_ref().map(|bytes| bytes.slice(place)))?;
        if each(at + step, Some(record)).is_break() {
            return Ok(ControlFlow::Break(()));
        }
    }
    Ok(ControlFlow::Continue(()))
}
