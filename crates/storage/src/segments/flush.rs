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

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::block::Segment;
use super::format::{self, FooterWriter, HEADER_BYTES, KeyMeta, SegmentId};
use super::{SegmentEnd, Segments};
use crate::disk::{Disk, File, Open};
use crate::fault::{Fault, FaultKind};
use crate::paced::PacedFile;
use prost::Message;

/// A flush, ready to run. Immutable; [`FlushJob::run`] may be called on any thread.
pub struct FlushJob {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    writes: Vec<Write>,
    ends: Vec<SegmentEnd>,
    obsolete: Vec<PathBuf>,
    /// Whether to remove every segment file that `ends` does not name.
    sweeps: bool,
    poison: Arc<OnceLock<Fault>>,
}

/// One segment's part of a flush.
struct Write {
    segment: Arc<Segment>,
    /// Offset up to which the file is synced; 0 if the file must be created.
    from: u64,
    seal: bool,
}

/// A flush that was written and synced. Pass it to [`Segments::flushed`] after the catalog has
/// committed.
pub struct Flushed {
    done: Vec<Done>,
}

struct Done {
    id: SegmentId,
    file: Arc<dyn File>,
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
        assert!(!self.flush_in_flight, "one flush at a time");
        self.flush_in_flight = true;
        self.freeze();
        let mut writes = Vec::new();
        let mut ends = Vec::new();
        for (segment, ledger) in self.frozen.iter().zip(&self.ledgers) {
            if segment.records() == 0 {
                continue;
            }
            assert!(
                !self.obsolete.contains(&segment.path),
                "{} is in use and would be removed",
                segment.path.display()
            );
            ends.push(SegmentEnd {
                sequence: segment.id.sequence,
                generation: segment.id.generation,
                end: segment.end(),
                records: segment.records(),
                sealed: ledger.sealed,
            });
            let seal = ledger.sealed && ledger.footer.is_none();
            if seal || ledger.flushed < segment.end() {
                writes.push(Write {
                    segment: segment.clone(),
                    from: ledger.flushed,
                    seal,
                });
            }
        }
        assert!(
            ends.is_sorted_by(|a, b| a.sequence < b.sequence && a.sealed),
            "a restart would refuse these segments"
        );
        FlushJob {
            disk: self.disk.clone(),
            dir: self.dir.clone(),
            writes,
            ends,
            obsolete: std::mem::take(&mut self.obsolete),
            sweeps: false,
            poison: self.poison.clone(),
        }
    }

    /// Ends a flush. Blocks beyond the hot budget then leave memory.
    pub fn flushed(&mut self, flushed: Flushed) {
        assert!(self.flush_in_flight, "a flush comes back once");
        self.flush_in_flight = false;
        let frozen = Arc::make_mut(&mut self.frozen);
        for done in flushed.done {
            let at = frozen
                .iter()
                .position(|segment| segment.id == done.id)
                .expect("what is being flushed is not rewritten or dropped");
            let ledger = &mut self.ledgers[at];
            assert!(
                ledger.flushed <= done.end && done.end <= frozen[at].end(),
                "a flush only goes forward"
            );
            assert!(
                done.footer.is_none() || done.end == frozen[at].end(),
                "records would overwrite the footer"
            );
            ledger.flushed = done.end;
            ledger.footer = ledger.footer.or(done.footer);
            if frozen[at].file.is_none() {
                Arc::make_mut(&mut frozen[at]).file = Some(done.file);
            }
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
                let is_flushed = block.offset + bytes <= ledger.flushed;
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
            assert!(segment.file.is_some(), "cold blocks need a file");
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

    /// Files that are no longer needed once [`FlushJob::ends`] is committed. They must stay until
    /// that commit is durable.
    pub fn obsolete(&self) -> &[PathBuf] {
        &self.obsolete
    }

    /// Bytes of records to write.
    pub fn bytes(&self) -> u64 {
        self.writes
            .iter()
            .map(|write| write.segment.end() - write.from)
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
        self.write_all()
            .map_err(|fault| poisoned(&self.poison, fault))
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

    /// Removes the files of [`FlushJob::obsolete`]. Call it only after the commit of
    /// [`FlushJob::ends`] is durable. The removal need not be durable: the next checkpoint after a
    /// restart removes files that no commit names.
    ///
    /// # Errors
    /// A [`Fault`] if an existing file cannot be removed.
    pub fn remove_obsolete(&self) -> Result<(), Fault> {
        for path in &self.obsolete {
            remove_if_there(&*self.disk, path)?;
        }
        if !self.sweeps {
            return Ok(());
        }
        let names = self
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
                remove_if_there(&*self.disk, &self.dir.join(name))?;
            }
        }
        Ok(())
    }

    fn write_all(&self) -> Result<Flushed, Fault> {
        let mut done = Vec::with_capacity(self.writes.len());
        for write in &self.writes {
            done.push(write.run(&*self.disk)?);
        }
        if self.writes.iter().any(|write| write.from == 0) {
            self.disk
                .sync_dir(&self.dir)
                .map_err(|error| Fault::sync_failed(self.dir.display(), &error))?;
        }
        Ok(Flushed { done })
    }
}

impl Write {
    fn run(&self, disk: &dyn Disk) -> Result<Done, Fault> {
        let segment = &self.segment;
        assert_eq!(
            segment.file.is_none(),
            self.from == 0,
            "only the first flush creates the file"
        );
        let file = match &segment.file {
            Some(file) => file.clone(),
            None => create(disk, &segment.path)?,
        };
        let mut file = PacedFile::new(file, &segment.path);
        if self.from == 0 {
            let (header, _) = format::encode_header(segment.id, segment.salt);
            file.write_at(0, &header)?;
        }
        let from = self.from.max(HEADER_BYTES);
        let mut written = from;
        for block in segment
            .blocks
            .iter()
            .filter(|block| block.offset + u64::from(block.bytes) > from)
        {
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
        let footer = if self.seal {
            let footer = build_footer(segment)?;
            file.write_at(segment.end(), &footer)?;
            Some(footer.len() as u64)
        } else {
            None
        };
        Ok(Done {
            id: segment.id,
            file: file.finish()?,
            end: segment.end(),
            footer,
        })
    }
}

pub(super) fn remove_if_there(disk: &dyn Disk, path: &Path) -> Result<(), Fault> {
    match disk.remove(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(Fault::write_failed(path.display(), &error))
        }
        _ => Ok(()),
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

/// The footer of a segment that is being sealed. Blocks that have left memory are read again.
fn build_footer(segment: &Segment) -> Result<Vec<u8>, Fault> {
    let mut footer = FooterWriter::new();
    for block in &segment.blocks {
        let piece = segment.whole(block)?;
        for at in 0..block.len() {
            let record = segment.record(block, at, &piece)?;
            let meta = decode_meta(segment, block.offset + block.span(at).0 as u64, &record)?;
            footer.push(
                &meta.as_meta(record.revision, record.tombstone),
                record.kv.len(),
            );
        }
    }
    Ok(footer.finish(segment.seed))
}

/// Decodes the parts of a record's payload that the key index needs.
pub(super) fn decode_meta(
    segment: &Segment,
    offset: u64,
    record: &super::Record,
) -> Result<KeyMeta, Fault> {
    let payload: Bytes = record.kv.clone();
    KeyMeta::decode(payload)
        .map_err(|_| segment.damaged(offset, record.revision, "the record is no key-value"))
}
