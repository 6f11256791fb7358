//! The store worker: writes checkpoints and rewritten segments in the background.

use storage::catalog::Catalog;
use storage::checkpoint::{CheckpointDone, CheckpointJob, Unfinished};
use storage::fault::{Fault, FaultKind};
use storage::segments::{RewriteJob, Rewritten};

use crate::snapshots::Received;

/// A background write. It owns its data, so the state may change meanwhile.
pub enum StoreJob {
    /// Make everything durable that was applied when the job was created.
    Checkpoint(CheckpointJob),
    /// Copy the live data of a mostly dead, corrupt or uncompressed segment.
    Rewrite(RewriteJob),
    /// Replace the store by a received snapshot.
    Replace(Box<Received>),
    /// Check the catalog on the disk.
    Scrub,
    /// Measure the free space.
    Measure,
}

/// A finished job, for [`super::ApplyWorker::stored`].
pub enum StoreDone {
    Checkpoint(CheckpointDone, FreeBytes),
    /// The disk was full. The checkpoint has left nothing there, and the next one includes it.
    CheckpointPostponed {
        fault: Fault,
        /// The size of its changes to the catalog.
        table_bytes: u64,
        free: FreeBytes,
    },
    Rewrite(Rewritten),
    /// The disk was full, or no member had a copy of a corrupt record. The segment is unchanged.
    RewriteAbandoned(Fault),
    /// The received snapshot has replaced the store.
    Replaced(Box<Received>, CheckpointDone, FreeBytes),
    /// Any corruption found in the catalog. The next checkpoint replaces a corrupt file.
    Scrubbed(Option<Fault>),
    Measured(FreeBytes),
}

/// The free space after a job. `None` if the file system does not report it.
pub(crate) type FreeBytes = Option<u64>;

/// The reason why a job was not finished.
pub enum StoreError {
    /// The disk is full, and the job cannot be postponed. Run it again later.
    /// Nothing is lost meanwhile, because the log is cut only up to a durable checkpoint.
    NoSpace(Box<StoreJob>, Fault),
    /// The member must stop.
    Fault(Fault),
}

/// Owner of the catalog.
pub struct StoreWorker {
    catalog: Catalog,
    /// The changes of postponed checkpoints.
    unfinished: Unfinished,
    lacks_room: bool,
}

impl StoreWorker {
    pub(crate) fn new(catalog: Catalog) -> Self {
        StoreWorker {
            catalog,
            unfinished: Unfinished::default(),
            lacks_room: false,
        }
    }

    /// Runs the job.
    pub fn run(&mut self, job: StoreJob) -> Result<StoreDone, StoreError> {
        let outcome = self.perform(job);
        self.lacks_room = match &outcome {
            Ok(StoreDone::Checkpoint(..) | StoreDone::Replaced(..)) => false,
            _ => self.lacks_room || Self::no_room_in(&outcome).is_some(),
        };
        outcome
    }

    /// The fault, if this is the outcome of a checkpoint or snapshot that found no room.
    pub fn no_room_in(outcome: &Result<StoreDone, StoreError>) -> Option<&Fault> {
        match outcome {
            Ok(StoreDone::CheckpointPostponed { fault, .. })
            | Err(StoreError::NoSpace(_, fault)) => Some(fault),
            _ => None,
        }
    }

    /// Whether the last checkpoint or snapshot found no room.
    pub fn lacks_room(&self) -> bool {
        self.lacks_room
    }

    fn perform(&mut self, job: StoreJob) -> Result<StoreDone, StoreError> {
        match job {
            StoreJob::Checkpoint(checkpoint) => self.checkpoint(checkpoint),
            StoreJob::Replace(mut received) => match received.job.run(&mut self.catalog) {
                Ok(done) => {
                    self.unfinished = Unfinished::default();
                    Ok(StoreDone::Replaced(
                        received,
                        done,
                        self.catalog.free_bytes(),
                    ))
                }
                Err(fault) if fault.kind() == FaultKind::NoSpace => Err(StoreError::NoSpace(
                    Box::new(StoreJob::Replace(received)),
                    fault,
                )),
                Err(fault) => Err(StoreError::Fault(fault)),
            },
            StoreJob::Scrub => Ok(StoreDone::Scrubbed(self.catalog.scrub())),
            StoreJob::Measure => Ok(StoreDone::Measured(self.catalog.free_bytes())),
            StoreJob::Rewrite(rewrite) => match rewrite.run() {
                Ok(done) => Ok(StoreDone::Rewrite(done)),
                Err(fault) if fault.kind() == FaultKind::NoSpace || fault.is_corruption() => {
                    Ok(StoreDone::RewriteAbandoned(fault))
                }
                Err(fault) => Err(StoreError::Fault(fault)),
            },
        }
    }

    fn checkpoint(&mut self, mut job: CheckpointJob) -> Result<StoreDone, StoreError> {
        job.take_over(std::mem::take(&mut self.unfinished));
        let fault = match job.run(&mut self.catalog) {
            Ok(done) => return Ok(StoreDone::Checkpoint(done, self.catalog.free_bytes())),
            Err(fault) if fault.kind() == FaultKind::NoSpace => fault,
            Err(fault) => return Err(StoreError::Fault(fault)),
        };

        let Some(unfinished) = job.give_up(&mut self.catalog).map_err(StoreError::Fault)? else {
            let job = Box::new(StoreJob::Checkpoint(job));
            return Err(StoreError::NoSpace(job, fault));
        };
        self.unfinished = unfinished;
        Ok(StoreDone::CheckpointPostponed {
            fault,
            table_bytes: self.unfinished.bytes(),
            free: self.catalog.free_bytes(),
        })
    }
}
