//! A checkpoint makes the state in memory durable, so that a restart begins there instead of
//! replaying the whole raft log. The order of its steps matters:
//!
//! 1. Write and sync the segments.
//! 2. Commit to the catalog, in one step: the applied index, the tables and the ends of the
//!    segments.
//! 3. Remove files that the catalog no longer names.
//!
//! If a crash comes before the end of step 2, the previous checkpoint is still valid and complete.
//! If it comes later, the new one is, and the next open removes leftover files. The raft log may be
//! cut up to the applied index only after all three steps.
//!
//! This module never decides when a checkpoint runs, nor on which thread. Start with
//! [`CheckpointJob::run`].

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::PathBuf;

use crate::catalog::{Bulk, Catalog, Commit, Op, PAIR_BYTES, REPLACES_LOG, Table, position_bytes};
use crate::fault::Fault;
use crate::planted;
use crate::segments::{FlushJob, Flushed};

/// One checkpoint, ready to run. It owns everything that it will write.
pub struct CheckpointJob {
    flush: FlushJob,
    commit: Commit,
    /// Makes more changes of the tables when the job runs.
    late_ops: Option<Box<dyn FnOnce() -> Vec<Op> + Send>>,
    bulk: Box<Bulk>,
    /// The result of step 1. A job that met a full disk must not repeat that step: it would empty
    /// files that a commit on the disk may name already.
    flushed: Option<Flushed>,
    is_committed: bool,
    /// The disk may have the commit, although it failed.
    is_in_doubt: bool,
    shrinks_catalog: bool,
}

/// The changes of a checkpoint that was given up. The next one must include them.
#[derive(Default)]
pub struct Unfinished {
    rows: BTreeMap<(Table, Vec<u8>), Option<Vec<u8>>>,
    obsolete: Vec<PathBuf>,
}

impl Unfinished {
    /// Estimated bytes of these changes in the catalog.
    pub fn bytes(&self) -> u64 {
        let rows = self.rows.iter();
        rows.map(|((_, key), value)| key.len() + value.as_ref().map_or(0, Vec::len))
            .map(|bytes| bytes as u64 + PAIR_BYTES)
            .sum()
    }
}

/// A checkpoint that is durable.
pub struct CheckpointDone {
    /// Pass this to [`crate::segments::Segments::flushed`].
    pub flushed: Flushed,
    /// Index and term up to which the raft log is no longer needed for this member's restart.
    pub applied: (u64, u64),
}

impl CheckpointJob {
    /// A checkpoint of everything up to the entry `applied` (index, term): what `flush` holds, and
    /// the changes of the tables since the last checkpoint.
    pub fn new(
        flush: FlushJob,
        applied: (u64, u64),
        mut ops: Vec<Op>,
        bulk: Box<Bulk>,
    ) -> CheckpointJob {
        ops.extend_from_slice(flush.ops());
        let segments = flush.ends().to_vec();
        CheckpointJob {
            flush,
            commit: Commit {
                applied,
                clear: false,
                ops,
                segments,
            },
            late_ops: None,
            bulk,
            flushed: None,
            is_committed: false,
            is_in_doubt: false,
            shrinks_catalog: false,
        }
    }

    /// Adds changes of the tables that take long to encode. The thread that runs the job calls
    /// `make`, so the owner of the state does not wait for it.
    #[must_use]
    pub fn with_late_ops(
        mut self,
        make: impl FnOnce() -> Vec<Op> + Send + 'static,
    ) -> CheckpointJob {
        assert!(self.late_ops.is_none(), "the job has late changes already");
        self.late_ops = Some(Box::new(make));
        self
    }

    /// The same, for a store that replaces another (a snapshot from a peer): the tables hold `ops`
    /// and `bulk`, and nothing else.
    pub fn replacing(
        flush: FlushJob,
        applied: (u64, u64),
        ops: Vec<Op>,
        bulk: Box<Bulk>,
    ) -> CheckpointJob {
        let job = CheckpointJob::new(flush.sweeping(), applied, ops, bulk);
        CheckpointJob {
            commit: Commit {
                clear: true,
                ..job.commit
            },
            ..job
        }
    }

    /// Records in the same commit that this store replaces the raft log, unless the log has the
    /// applied entry.
    ///
    /// Catalog and log are separate files, so a crash can come after the commit and before the
    /// log's marker. The next start then finds a log that ends before the applied index. This
    /// record shows it that the install must be finished
    /// ([`crate::catalog::Recovered::replaces_log`]); without the record, the log has lost entries.
    #[must_use]
    pub fn replacing_log(mut self) -> CheckpointJob {
        assert!(
            self.commit.clear,
            "only a store that replaces another replaces the log"
        );
        let position = position_bytes(self.commit.applied);
        self.commit
            .ops
            .push((Table::Local, REPLACES_LOG.to_vec(), Some(position)));
        self
    }

    /// Lets the job end with [`Catalog::shrink`], for a disk that is short of space.
    pub fn shrink_catalog(&mut self) {
        self.shrinks_catalog = true;
    }

    /// Index and term of the last entry that this checkpoint covers.
    pub fn applied(&self) -> (u64, u64) {
        self.commit.applied
    }

    /// Bytes of records that this checkpoint will write.
    pub fn bytes(&self) -> u64 {
        self.flush.bytes()
    }

    /// Adds the changes of an earlier job, which was given up.
    pub fn take_over(&mut self, earlier: Unfinished) {
        let rows = earlier.rows.into_iter();
        let ops = rows.map(|((table, key), value)| (table, key, value));
        self.commit.ops.splice(..0, ops);
        self.flush.remove_too(earlier.obsolete);
    }

    /// Gives up after a run that met a full disk, and frees the space that it took. A later
    /// checkpoint may need less, because records have become dead. Call
    /// [`crate::segments::Segments::flush_abandoned`] before that one.
    ///
    /// Returns `None` if the disk may have the commit. The job must then run again.
    ///
    /// # Errors
    /// A final [`Fault`].
    pub fn give_up(&mut self, catalog: &mut Catalog) -> Result<Option<Unfinished>, Fault> {
        assert!(!self.commit.clear, "a snapshot has no later checkpoint");
        if self.flushed.is_some() {
            self.is_in_doubt = self.is_in_doubt || self.is_committed || !catalog.undo_commit()?;
            if self.is_in_doubt {
                return Ok(None);
            }
            self.flush.undo();
        }

        // Of several changes of a row, the last one remains.
        let mut rows = BTreeMap::new();
        for (table, key, value) in self.commit.ops.drain(..) {
            rows.insert((table, key), value);
        }
        Ok(Some(Unfinished {
            rows,
            obsolete: self.flush.obsolete().to_vec(),
        }))
    }

    /// Runs the three steps.
    ///
    /// # Errors
    /// Of kind [`crate::fault::FaultKind::NoSpace`] if the disk is full: the previous checkpoint
    /// or this one stands, and the raft log has every acknowledged write. Run the job again when
    /// there is room, or call [`CheckpointJob::give_up`]. Any other [`Fault`] is final: the member stops.
    pub fn run(&mut self, catalog: &mut Catalog) -> Result<CheckpointDone, Fault> {
        if let Some(make) = self.late_ops.take() {
            self.commit.ops.extend(make());
        }
        if self.flushed.is_none() {
            self.flushed = Some(self.flush.run()?);
        }
        if !self.is_committed {
            planted!(IndexApartFromData => catalog.commit(&Commit {
                applied: catalog.applied(),
                ..self.commit.clone()
            }, &self.bulk)?);
            planted!(OldFileRemovedFirst => self.flush.remove_obsolete()?);
            catalog.commit(&self.commit, &self.bulk)?;
            self.is_committed = true;
        }
        assert_eq!(
            catalog.applied(),
            self.commit.applied,
            "files go only after their commit"
        );
        self.flush.remove_obsolete()?;
        if self.shrinks_catalog {
            catalog.shrink(&self.commit, &self.bulk)?;
        }
        Ok(CheckpointDone {
            flushed: self.flushed.take().expect("step 1 is done"),
            applied: self.commit.applied,
        })
    }
}
