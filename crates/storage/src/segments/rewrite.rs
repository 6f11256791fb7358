//! Frees disk space: writes sealed segments that are mostly dead again, without their dead records.
//!
//! The new file has the sequence of the first segment it replaces, and the next generation. Small
//! neighbours are merged into it. The old files stay until a commit names the new one, so after a
//! crash at any point either the old files or the new one are complete.
//!
//! **Dead tombstones stay while an older segment has any dead record.** Dead marks are not stored
//! on disk: a restart replays everything in the files, then compacts. Suppose a tombstone was
//! dropped while an older, dead version of its key was still in another file. The restart would
//! then find that version without its deletion, and the key would exist again.
//!
//! This rule could let dead tombstones pile up behind an old segment with a few dead records. So
//! once they exceed the size of a segment, the oldest segment with dead records is rewritten, even
//! if most of it is live.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use super::block::{Block, BlockBuilder, Piece, Segment};
use super::flush::{create, decode_meta, poisoned};
use super::format::{self, FooterWriter, HEADER_BYTES, RECORD_HEADER_BYTES, SegmentId};
use super::{Ledger, Record, Segments};
use crate::disk::Disk;
use crate::fault::{Fault, FaultKind};
use crate::paced::PacedFile;

/// This many small neighbouring segments are merged even if nothing in them is dead. Also the most
/// segments in one job.
const CROWD: usize = 8;

/// One rewrite, ready to run. Immutable; [`RewriteJob::run`] may be called on any thread while
/// appends, reads and flushes go on.
pub struct RewriteJob {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    sources: Vec<Source>,
    /// Whether dead tombstones must stay.
    pub(super) tombstones_stay: bool,
    id: SegmentId,
    salt: u32,
    poison: Arc<OnceLock<Fault>>,
}

/// A segment to be replaced, with its dead marks as of the creation of the job.
/// [`Segments::rewritten`] adds later marks.
struct Source {
    segment: Arc<Segment>,
    ledger: Ledger,
}

/// A rewrite that is on disk. Pass it to [`Segments::rewritten`].
pub struct Rewritten {
    job: RewriteJob,
    segment: Segment,
    footer: u64,
}

impl Segments {
    /// Chooses the sealed and flushed segment with the smallest live share, if that is at most
    /// `live_share_max` (0 to 1), and returns a job that rewrites it. Segments without any live
    /// record need no job: they are dropped at once, and the next checkpoint removes their files.
    /// The same checkpoint removes files that a rewrite has replaced.
    ///
    /// Returns `None` if no rewrite is worthwhile, or if one is running. There is one job at a
    /// time; it must end with [`Segments::rewritten`] or [`Segments::rewrite_abandoned`].
    pub fn rewrite(&mut self, live_share_max: f64) -> Option<RewriteJob> {
        if self.rewrite_in_flight {
            return None;
        }
        self.drop_dead();
        self.file_bytes = self.count_files();
        let picked = self.pick(live_share_max)?;
        assert!((1..=CROWD).contains(&picked.len()), "a job of {picked:?}");
        assert!(
            self.ledgers[picked.clone()]
                .iter()
                .all(|ledger| ledger.footer.is_some()),
            "only complete files are rewritten"
        );
        let older_dead = self.ledgers[..picked.start]
            .iter()
            .any(|ledger| ledger.dead_bytes > 0);
        let first = self.frozen[picked.start].id;
        let generation = first.generation.max(self.generation_floor).checked_add(1)?;
        let sources = picked
            .map(|at| Source {
                segment: self.frozen[at].clone(),
                ledger: self.ledgers[at].clone(),
            })
            .collect();
        self.rewrite_in_flight = true;
        Some(RewriteJob {
            disk: self.disk.clone(),
            dir: self.dir.clone(),
            sources,
            tombstones_stay: older_dead,
            id: SegmentId {
                sequence: first.sequence,
                generation,
            },
            salt: self.options.salt,
            poison: self.poison.clone(),
        })
    }

    /// Replaces the old segments with the new one. Views taken earlier keep reading the old files.
    /// The next [`Segments::flush`] names the new file and lists the old ones as obsolete.
    pub fn rewritten(&mut self, rewritten: Rewritten) {
        assert!(self.rewrite_in_flight, "a rewrite comes back once");
        self.rewrite_in_flight = false;
        let Rewritten {
            job,
            segment,
            footer,
        } = rewritten;
        assert!(
            record_bytes(&segment) <= job.bytes(),
            "a rewrite adds nothing"
        );
        let first = job.sources[0].segment.id;
        let start = self
            .frozen
            .iter()
            .position(|segment| segment.id == first)
            .expect("what is being rewritten is not dropped");
        let end = start + job.sources.len();
        let mut ledger = Ledger {
            flushed: segment.end(),
            sealed: true,
            footer: Some(footer),
            ..Ledger::default()
        };
        let mut ordinal = 0;
        for (source, now) in job.sources.iter().zip(&self.ledgers[start..end]) {
            for (block, at) in job.kept(source) {
                if now.is_dead(block.ordinal + at as u32) {
                    let (start, end) = block.span(at);
                    ledger.mark(ordinal, block.revision(at).1, (end - start) as u64);
                }
                ordinal += 1;
            }
        }
        assert_eq!(
            ordinal,
            segment.records(),
            "the new segment has exactly the kept records"
        );
        let frozen = Arc::make_mut(&mut self.frozen);
        for (old, source) in frozen[start..end].iter().zip(&job.sources) {
            assert_eq!(
                old.id, source.segment.id,
                "the replaced segments are still neighbours"
            );
            self.obsolete.push(old.path.clone());
        }
        if ordinal == 0 {
            self.obsolete.push(segment.path.clone());
        }
        frozen.splice(start..end, (ordinal > 0).then(|| Arc::new(segment)));
        self.ledgers
            .splice(start..end, (ordinal > 0).then_some(ledger));
        self.file_bytes = self.count_files();
    }

    /// Ends a rewrite that failed, for example because the disk is full. The store has not changed.
    pub fn rewrite_abandoned(&mut self) {
        assert!(self.rewrite_in_flight, "a rewrite comes back once");
        self.rewrite_in_flight = false;
    }

    /// Drops flushed segments that have no live record, unless the rule about dead tombstones
    /// forbids it.
    fn drop_dead(&mut self) {
        let mut older_dead = false;
        let mut at = 0;
        while at < self.frozen.len() {
            let (segment, ledger) = (&self.frozen[at], &self.ledgers[at]);
            let wholly = ledger.footer.is_some() && ledger.dead_bytes == record_bytes(segment);
            if wholly && (!older_dead || ledger.dead_tombstone_bytes == 0) {
                self.obsolete.push(segment.path.clone());
                Arc::make_mut(&mut self.frozen).remove(at);
                self.ledgers.remove(at);
            } else {
                older_dead |= ledger.dead_bytes > 0;
                at += 1;
            }
        }
    }

    /// Chooses the range of segments to rewrite.
    fn pick(&self, live_share_max: f64) -> Option<std::ops::Range<usize>> {
        let mut best: Option<(f64, usize)> = None;
        let mut oldest = None;
        let mut waiting_tombstones = 0;
        for (at, (segment, ledger)) in self.frozen.iter().zip(&self.ledgers).enumerate() {
            let stay = if oldest.is_some() {
                ledger.dead_tombstone_bytes
            } else {
                0
            };
            waiting_tombstones += stay;
            let gain = ledger.dead_bytes - stay;
            if ledger.dead_bytes > 0 {
                oldest = oldest.or(Some(at));
            }
            let share = 1.0 - gain as f64 / record_bytes(segment).max(1) as f64;
            if ledger.footer.is_some()
                && gain > 0
                && share <= live_share_max
                && best.is_none_or(|(least, _)| share < least)
            {
                best = Some((share, at));
            }
        }
        let waiting = oldest.filter(|at| {
            waiting_tombstones > self.options.segment_bytes && self.ledgers[*at].footer.is_some()
        });
        match best.map(|(_, at)| at).or(waiting) {
            Some(at) => Some(self.with_small_neighbours(at)),
            None => self.crowd(),
        }
    }

    fn kept_bytes(&self, at: usize) -> u64 {
        let (bytes, dead) = (record_bytes(&self.frozen[at]), self.ledgers[at].dead_bytes);
        assert!(dead <= bytes, "more is dead than there is");
        bytes - dead
    }

    fn with_small_neighbours(&self, at: usize) -> std::ops::Range<usize> {
        let (mut start, mut end, mut bytes) = (at, at + 1, self.kept_bytes(at));
        let fits = |at: usize, bytes: u64| {
            // Never merge the unsealed segment. Dead records in its open block already count as
            // dead bytes, but the block's size is not part of the segment's yet.
            self.ledgers[at].footer?;
            let kept = self.kept_bytes(at);
            let small = kept <= self.options.segment_bytes / 4
                && bytes + kept <= self.options.segment_bytes;
            small.then_some(kept)
        };
        // Limit the number of segments, so that a job stays short.
        while end - start < CROWD
            && let Some(kept) = start.checked_sub(1).and_then(|left| fits(left, bytes))
        {
            (start, bytes) = (start - 1, bytes + kept);
        }
        while end - start < CROWD
            && end < self.frozen.len()
            && let Some(kept) = fits(end, bytes)
        {
            (end, bytes) = (end + 1, bytes + kept);
        }
        start..end
    }

    /// Finds [`CROWD`] small neighbouring segments, if there are that many.
    fn crowd(&self) -> Option<std::ops::Range<usize>> {
        let small = |at: usize| {
            self.ledgers[at].footer.is_some()
                && self.kept_bytes(at) <= self.options.segment_bytes / CROWD as u64
        };
        (0..(self.frozen.len() + 1).saturating_sub(CROWD))
            .find(|start| (*start..start + CROWD).all(small))
            .map(|start| start..start + CROWD)
    }
}

fn record_bytes(segment: &Segment) -> u64 {
    segment.end() - HEADER_BYTES
}

impl RewriteJob {
    /// Bytes of the segments that this job reads.
    pub fn bytes(&self) -> u64 {
        self.sources
            .iter()
            .map(|source| record_bytes(&source.segment))
            .sum()
    }

    /// Writes the new file, syncs it and its directory. Checks every record that it copies.
    ///
    /// # Errors
    /// [`FaultKind::NoSpace`] if the disk is full: the unfinished file is removed, and the caller
    /// must call [`Segments::rewrite_abandoned`]. Any other [`Fault`] is final.
    pub fn run(self) -> Result<Rewritten, Fault> {
        Segments::check_poison(&self.poison)?;
        let poison = self.poison.clone();
        let path = self.dir.join(self.id.file_name());
        let written = self.write(&path);
        if let Err(fault) = &written
            && fault.kind() == FaultKind::NoSpace
        {
            // Best effort. If the removal fails, a later checkpoint removes the file, since no
            // catalog names it.
            let _ = self.disk.remove(&path);
        }
        let (segment, footer) = written.map_err(|fault| poisoned(&poison, fault))?;
        Ok(Rewritten {
            job: self,
            segment,
            footer,
        })
    }

    /// The records to keep, in order.
    fn kept<'a>(&'a self, source: &'a Source) -> impl Iterator<Item = (&'a Arc<Block>, usize)> {
        source
            .segment
            .blocks
            .iter()
            .flat_map(|block| (0..block.len()).map(move |at| (block, at)))
            .filter(|(block, at)| {
                !source.ledger.is_dead(block.ordinal + *at as u32)
                    || (self.tombstones_stay && block.revision(*at).1)
            })
    }

    fn write(&self, path: &std::path::Path) -> Result<(Segment, u64), Fault> {
        assert!(
            self.sources
                .iter()
                .all(|source| source.segment.path != path),
            "a rewrite would empty its source"
        );
        let file = create(&*self.disk, path)?;
        let (header, seed) = format::encode_header(self.id, self.salt);
        let mut file = PacedFile::new(file, path);
        file.write_at(0, &header)?;
        let mut out = Output {
            file,
            seed,
            blocks: Vec::new(),
            builder: BlockBuilder::new(0, HEADER_BYTES),
            data: Vec::new(),
            footer: FooterWriter::new(),
        };
        for source in &self.sources {
            let segment = &source.segment;
            let mut current: Option<(u32, Piece)> = None;
            for (block, at) in self.kept(source) {
                let piece = match &current {
                    Some((ordinal, piece)) if *ordinal == block.ordinal => piece,
                    _ => &current.insert((block.ordinal, segment.whole(block)?)).1,
                };
                let record = segment.record(block, at, piece)?;
                let meta = decode_meta(segment, block.offset + block.span(at).0 as u64, &record)?;
                out.push(&record, &meta)?;
            }
        }
        out.close_block()?;
        let Output {
            mut file,
            blocks,
            footer,
            builder,
            ..
        } = out;
        let footer = footer.finish(seed);
        file.write_at(builder.offset(), &footer)?;
        let file = file.finish()?;
        let segment = Segment {
            id: self.id,
            seed,
            salt: self.salt,
            path: path.to_path_buf(),
            blocks,
            file: Some(file),
            cache: self.sources[0].segment.cache.clone(),
        };
        assert_eq!(
            segment.end(),
            builder.offset(),
            "the footer follows the last record"
        );
        self.disk
            .sync_dir(&self.dir)
            .map_err(|error| Fault::sync_failed(self.dir.display(), &error))?;
        Ok((segment, footer.len() as u64))
    }
}

/// The file being written.
struct Output<'a> {
    file: PacedFile<'a>,
    seed: u32,
    blocks: Vec<Arc<Block>>,
    builder: BlockBuilder,
    data: Vec<u8>,
    footer: FooterWriter,
}

impl Output<'_> {
    fn push(&mut self, record: &Record, meta: &format::KeyMeta) -> Result<(), Fault> {
        let record_bytes = RECORD_HEADER_BYTES + record.kv.len();
        if !self.builder.takes(record.revision, record_bytes) {
            self.close_block()?;
        }
        let offset = self.builder.offset() + self.builder.bytes() as u64;
        format::encode_record(
            &mut self.data,
            self.seed,
            offset,
            record.revision,
            record.tombstone,
            &record.kv,
        );
        self.builder
            .push(record.revision, record.tombstone, record_bytes);
        self.footer.push(
            &meta.as_meta(record.revision, record.tombstone),
            record.kv.len(),
        );
        Ok(())
    }

    fn close_block(&mut self) -> Result<(), Fault> {
        if self.builder.is_empty() {
            return Ok(());
        }
        assert_eq!(self.data.len(), self.builder.bytes());
        self.file.write_at(self.builder.offset(), &self.data)?;
        let next = BlockBuilder::new(
            self.builder.next_ordinal(),
            self.builder.offset() + self.data.len() as u64,
        );
        self.blocks
            .push(std::mem::replace(&mut self.builder, next).finish(None));
        self.data.clear();
        Ok(())
    }
}
