//! Writes appended records from memory to the segment files. A [`FlushJob`] owns everything that it
//! will write.
//!
//! The order makes it safe:
//!
//! 1. Write records and footers, sync the files, sync the directory.
//! 2. Commit the catalog. Only this makes the new ends valid.
//! 3. Call [`Segments::flushed`], which may free the records' memory.
//!
//! If step 2 never happens, the files have bytes beyond the valid ends. The next open cuts them.

use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use prost::Message;

use super::block::Block;
use super::files::Files;
use super::format::{FooterWriter, HEADER_BYTES, KeyMeta, SegmentId};
use super::ledger::{self, Ledger};
use super::repair::OnCorruption;
use super::segment::Segment;
use super::{SegmentEnd, Segments};
use crate::catalog::{Op, Table};
use crate::disk::{Disk, File, Open};
use crate::fault::{Fault, FaultKind};
use crate::paced::PacedFile;
use crate::planted;

/// A flush, ready to run. Immutable; [`FlushJob::run`] may be called on any thread.
pub struct FlushJob {
    files: Arc<Files>,
    dir: PathBuf,
    writes: Vec<Write>,
    ends: Vec<SegmentEnd>,
    /// Changes of the marks of dead records.
    ops: Vec<Op>,
    obsolete: Vec<PathBuf>,
    /// Whether to remove every segment file that `ends` does not name.
    sweeps: bool,
    poison: Arc<OnceLock<Fault>>,
}

/// One segment's part of a flush.
struct Write {
    segment: Arc<Segment>,
    /// Set if the footer is due.
    seal: Option<Ledger>,
}

/// A flush that was written and synced. Pass it to [`Segments::flushed`] after the catalog has
/// committed.
pub struct Flushed {
    done: Vec<Done>,
}

struct Done {
    id: SegmentId,
    end: u64,
    footer: Option<u64>,
}

impl Segments {
    /// Returns a job that writes everything appended since the last flush. After it has run, the
    /// catalog must commit [`FlushJob::ends`], and then the files of [`FlushJob::obsolete`] can be
    /// removed. [`crate::checkpoint::CheckpointJob`] does all of this.
    ///
    /// # Panics
    /// If the previous flush was not passed to [`Segments::flushed`].
    pub fn flush(&mut self) -> FlushJob {
        assert!(self.flush_in_flight.is_none(), "one flush at a time");
        self.flush_in_flight = Some(self.sequence());
        self.freeze();
        self.unspilled_bytes = 0;
        let mut writes = Vec::new();
        let mut ends = Vec::new();
        let mut ops = std::mem::take(&mut self.obsolete_rows);
        for (segment, ledger) in self.frozen.iter().zip(&mut self.ledgers) {
            if segment.records() == 0 {
                continue;
            }
            assert!(
                !self.obsolete.iter().any(|path| path == segment.path()),
                "{} is in use and would be removed",
                segment.path().display()
            );
            ends.push(segment.catalog_end(ledger.sealed));
            writes.extend(Write::of(segment, ledger));
            planted!(DeadMarksForgotten => continue);
            if std::mem::take(&mut ledger.is_unsaved) {
                ops.push((
                    Table::Local,
                    ledger::row_key(segment.header.id),
                    Some(ledger.row()),
                ));
            }
        }
        assert!(
            ends.is_sorted_by(|a, b| a.sequence < b.sequence && a.sealed),
            "a restart would refuse these segments"
        );
        FlushJob {
            files: self.shared.files.clone(),
            dir: self.dir.clone(),
            writes,
            ends,
            ops,
            obsolete: self
                .strays
                .drain(..)
                .chain(self.obsolete.drain(..))
                .collect(),
            sweeps: false,
            poison: self.poison.clone(),
        }
    }

    /// Makes the next flush repeat all marks of dead records, for a commit that clears the catalog.
    pub fn repeat_marks(&mut self) {
        assert!(
            self.flush_in_flight.is_none(),
            "no other commit is under way"
        );
        for ledger in &mut self.ledgers {
            ledger.is_unsaved = ledger.dead_bytes > 0;
        }
    }

    /// Ends a flush. Blocks beyond the hot budget then leave memory.
    pub fn flushed(&mut self, flushed: Flushed) {
        assert!(
            self.flush_in_flight.take().is_some(),
            "a flush comes back once"
        );
        self.retired_bytes = 0;
        self.written(flushed.done);
    }

    /// Ends a flush that was given up. The next one writes its records, and takes over its
    /// [`FlushJob::ops`] and [`FlushJob::obsolete`].
    pub fn flush_abandoned(&mut self) {
        assert!(
            self.flush_in_flight.take().is_some(),
            "a flush comes back once"
        );
    }

    /// Notes `bytes` of new records that no large entry of the log stands for, such as tombstones.
    /// Nothing bounds what one entry makes of them, and no checkpoint can begin before it ends. So
    /// whenever [`super::SegmentsOptions::spill_bytes`] have gathered, this seals the segment and
    /// writes it at once.
    ///
    /// With a full disk the records stay in memory. Any other fault shows at the next checkpoint.
    pub fn spill(&mut self, bytes: usize) {
        self.unspilled_bytes += (super::RECORD_HEADER_BYTES + bytes) as u64;
        if self.unspilled_bytes < self.options.spill_bytes || self.poison.get().is_some() {
            return;
        }
        self.unspilled_bytes = 0;
        if self.open_len > 0 || self.unsealed().records() > 0 {
            self.seal();
        }
        let is_free = |segment: &Segment| Some(segment.header.id.sequence) > self.flush_in_flight;
        let all = self.frozen.iter().zip(&self.ledgers);
        let free = all.filter(|(segment, ledger)| ledger.sealed && is_free(segment));
        let writes: Vec<_> = free
            .filter_map(|(segment, ledger)| Write::of(segment, ledger))
            .collect();
        match write_all(&self.shared.files, &self.dir, &writes) {
            Ok(done) => self.written(done),
            Err(fault) => drop(poisoned(&self.poison, fault)),
        }
    }

    fn written(&mut self, done: Vec<Done>) {
        self.settled = None;
        let frozen = Arc::make_mut(&mut self.frozen);
        for done in done {
            let segment = frozen
                .iter_mut()
                .find(|segment| segment.header.id == done.id)
                .expect("what is being flushed is not rewritten or dropped");
            let segment = Arc::make_mut(segment);
            assert!(
                segment.flushed <= done.end && done.end <= segment.end(),
                "a flush only goes forward"
            );
            assert!(
                done.footer.is_none() || done.end == segment.end(),
                "records would overwrite the footer"
            );
            (segment.flushed, segment.footer) = (done.end, done.footer);
        }
        self.file_bytes = self.count_files();
        self.cool();
    }

    /// Removes flushed blocks from memory, except the newest ones within the budget.
    pub(super) fn cool(&mut self) {
        let mut room = self.options.hot_bytes;
        let frozen = Arc::make_mut(&mut self.frozen).iter_mut();
        for (segment, ledger) in frozen.zip(&self.ledgers).rev() {
            let mut cools = Vec::new();
            for (at, block) in segment.blocks.iter().enumerate().rev() {
                if block.data.is_none() {
                    continue;
                }
                let bytes = u64::from(block.bytes);
                let is_flushed = block.end() <= segment.flushed;
                // The next records join the last block of the unsealed segment.
                let grows = !ledger.sealed && at + 1 == segment.blocks.len();
                if bytes > room && is_flushed && !grows {
                    cools.push(at);
                }
                room = room.saturating_sub(bytes);
            }
            if cools.is_empty() {
                continue;
            }
            assert!(segment.flushed > 0, "cold blocks need a file");
            let segment = Arc::make_mut(segment);
            for at in cools {
                segment.blocks[at] = Arc::new(segment.blocks[at].cooled());
            }
        }
    }
}

impl FlushJob {
    /// The valid end of each segment once this job has run, for the catalog's commit.
    pub fn ends(&self) -> &[SegmentEnd] {
        &self.ends
    }

    /// Changes of the catalog's tables, for the same commit.
    pub fn ops(&self) -> &[Op] {
        &self.ops
    }

    /// Files that are no longer needed once [`FlushJob::ends`] is committed. They must stay until
    /// that commit is durable.
    pub fn obsolete(&self) -> &[PathBuf] {
        &self.obsolete
    }

    /// Bytes of records to write.
    pub fn bytes(&self) -> u64 {
        self.writes
            .iter()
            .map(|write| write.segment.end() - write.segment.flushed)
            .sum()
    }

    /// Writes and syncs the files. Running it again writes the same bytes to the same places.
    ///
    /// # Errors
    /// [`FaultKind::NoSpace`] if the disk is full: no acknowledged write is affected (the raft log
    /// has it). Keep the job and run it again when there is room. Any other [`Fault`] is final, for
    /// this job and every later one of the same store.
    pub fn run(&self) -> Result<Flushed, Fault> {
        Segments::check_poison(&self.poison)?;
        let done = write_all(&self.files, &self.dir, &self.writes);
        let done = done.map_err(|fault| poisoned(&self.poison, fault))?;
        Ok(Flushed { done })
    }

    /// Frees the space that this job has written. No commit on the disk may name it.
    pub(crate) fn undo(&self) {
        undo_all(&self.files, &self.writes);
    }

    /// Adds the obsolete files of a job that was given up.
    pub(crate) fn remove_too(&mut self, obsolete: Vec<PathBuf>) {
        self.obsolete.extend(obsolete);
    }

    /// The same job for a store that replaces the one in the same directory. The old store may have
    /// created more files since the new one was begun, so every segment file that the ends do not
    /// name becomes obsolete.
    #[must_use]
    pub fn sweeping(self) -> FlushJob {
        FlushJob {
            sweeps: true,
            ..self
        }
    }

    /// Removes the files of [`FlushJob::obsolete`], or lets their last view do so. Call it only after the commit of
    /// [`FlushJob::ends`] is durable. The removal need not be durable: the next checkpoint after a
    /// restart removes files that no commit names.
    ///
    /// # Errors
    /// A [`Fault`] if an existing file cannot be removed.
    pub fn remove_obsolete(&self) -> Result<(), Fault> {
        for path in &self.obsolete {
            self.files.remove(path)?;
        }
        if !self.sweeps {
            return Ok(());
        }
        let names = self
            .files
            .disk
            .list(&self.dir)
            .map_err(|error| Fault::read_failed(self.dir.display(), &error))?;
        for name in names {
            let Some(id) = SegmentId::parse(&name) else {
                continue;
            };
            let is_named =
                |end: &SegmentEnd| (end.sequence, end.generation) == (id.sequence, id.generation);
            if !self.ends.iter().any(is_named) {
                self.files.remove(&self.dir.join(name))?;
            }
        }
        Ok(())
    }
}

fn write_all(files: &Files, dir: &Path, writes: &[Write]) -> Result<Vec<Done>, Fault> {
    let done = writes.iter().map(|write| write.run(&*files.disk));
    let done = done.collect::<Result<_, _>>().inspect_err(|fault| {
        // The log may need this room.
        if fault.kind() == FaultKind::NoSpace {
            undo_all(files, writes);
        }
    })?;
    if writes.iter().any(|write| write.segment.flushed == 0) {
        let synced = files.disk.sync_dir(dir);
        synced.map_err(|error| Fault::sync_failed(dir.display(), &error))?;
    }
    Ok(done)
}

/// Errors are ignored: the next write, or the next open, cuts the same bytes.
fn undo_all(files: &Files, writes: &[Write]) {
    for Write { segment, .. } in writes {
        let file = files.disk.open(segment.path(), Open::Write);
        let _ = file.and_then(|file| cut(&*file, segment.flushed));
    }
}

/// Removes the bytes after `end`, if there are any.
fn cut(file: &dyn File, end: u64) -> io::Result<()> {
    if file.len()? > end {
        file.set_len(end)?;
    }
    Ok(())
}

impl Write {
    /// `None` if the file has everything.
    fn of(segment: &Arc<Segment>, ledger: &Ledger) -> Option<Write> {
        let seal = (ledger.sealed && segment.footer.is_none()).then(|| ledger.clone());
        (seal.is_some() || segment.flushed < segment.end()).then(|| Write {
            segment: segment.clone(),
            seal,
        })
    }

    fn run(&self, disk: &dyn Disk) -> Result<Done, Fault> {
        let (segment, path) = (&self.segment, self.segment.path());
        assert!(
            segment.frames.end().is_none(),
            "a rewritten file is complete"
        );
        let file = match segment.flushed {
            0 => create(disk, path)?,
            // If the file is gone, readers find holes in the new one, and take copies.
            // An earlier attempt may have left a longer footer.
            end => (disk.open(path, Open::Create))
                .and_then(|file| cut(&*file, end).map(|()| file))
                .map_err(|error| Fault::write_failed(path.display(), &error))?,
        };
        let mut file = PacedFile::new(file, path);
        if segment.flushed == 0 {
            file.write_at(0, &segment.header.encode())?;
        }
        let from = segment.flushed.max(HEADER_BYTES);
        let mut written = from;
        for block in segment.blocks.iter().filter(|block| block.end() > from) {
            let data = block
                .data
                .as_ref()
                .expect("what is not flushed stays in memory");
            let skip = from.saturating_sub(block.offset);
            assert_eq!(block.offset + skip, written, "a flush leaves no hole");
            file.write_at(written, &data[skip as usize..])?;
            written += data.len() as u64 - skip;
        }
        assert_eq!(written, segment.end(), "the commit names this end");
        let footer = if let Some(ledger) = &self.seal {
            let footer = build_footer(segment, ledger)?;
            file.write_at(segment.end(), &footer)?;
            Some(footer.len() as u64)
        } else {
            None
        };
        file.finish()?;
        Ok(Done {
            id: segment.header.id,
            end: segment.end(),
            footer,
        })
    }
}

/// Creates an empty file for a new segment, replacing any leftover of an earlier attempt with the
/// same name.
pub(super) fn create(disk: &dyn Disk, path: &Path) -> Result<Arc<dyn File>, Fault> {
    let file = disk
        .open(path, Open::Create)
        .map_err(|error| Fault::write_failed(path.display(), &error))?;
    file.set_len(0)
        .map_err(|error| Fault::write_failed(path.display(), &error))?;
    Ok(file)
}

/// Remembers a final fault, so that nothing is written after it.
pub(super) fn poisoned(poison: &OnceLock<Fault>, fault: Fault) -> Fault {
    if fault.kind() != FaultKind::NoSpace {
        // If another job failed first, keep its fault.
        let _ = poison.set(fault.clone());
    }
    fault
}

/// The footer of a segment that is being sealed. Live records that have left memory are read again.
/// Dead ones get no key: no start looks at them, and if they are corrupt, no member may have a copy.
fn build_footer(segment: &Segment, ledger: &Ledger) -> Result<Vec<u8>, Fault> {
    let mut footer = FooterWriter::new(segment.header);
    for block in &segment.blocks {
        for (at, meta) in live_metas(segment, block, ledger)?.into_iter().enumerate() {
            let meta = meta.unwrap_or_default();
            let (revision, tombstone) = block.revision(at);
            footer.push(&meta.as_meta(revision, tombstone), block.payload(at));
        }
    }
    Ok(footer.finish(&[]))
}

/// What the key index needs of each record in a block of a segment without a footer. `None` for
/// dead ones.
pub(super) fn live_metas(
    segment: &Segment,
    block: &Block,
    ledger: &Ledger,
) -> Result<Vec<Option<KeyMeta>>, Fault> {
    let mut metas = vec![None; block.len()];
    let mut unknown = Vec::new();
    for (at, ordinal) in (0..block.len()).zip(block.ordinal..) {
        let identified = segment.file.identified.get();
        match identified.and_then(|all| all.get(&ordinal)) {
            _ if ledger.is_dead(ordinal) => {}
            Some(meta) => metas[at] = Some(meta.clone()),
            None => unknown.push(at),
        }
    }

    let _ = segment.read(block, &unknown, OnCorruption::Wait, &mut |at, record| {
        let offset = block.offset + block.span(at).0 as u64;
        metas[at] = Some(decode_meta(segment, offset, &record)?);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(metas)
}

/// Decodes the parts of a record's payload that the key index needs.
pub(super) fn decode_meta(
    segment: &Segment,
    offset: u64,
    record: &super::Record,
) -> Result<KeyMeta, Fault> {
    KeyMeta::decode(record.kv.clone())
        .map_err(|_| segment.corrupt(offset, record.revision, "invalid key-value record"))
}
