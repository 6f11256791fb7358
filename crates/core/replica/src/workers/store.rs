//! The store worker: writes checkpoints and rewritten segments in the background.

use storage::catalog::Catalog;
use storage::checkpoint::{CheckpointDone, CheckpointJob};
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
}

/// A finished job, for [`super::ApplyWorker::stored`].
pub enum StoreDone {
    Checkpoint(CheckpointDone),
    Rewrite(Rewritten),
    /// The disk was full, or no member had a copy of a corrupt record. The segment is unchanged.
    RewriteAbandoned(Fault),
    /// The received snapshot has replaced the store.
    Replaced(Box<Received>, CheckpointDone),
    /// Any corruption found in the catalog. The next checkpoint replaces a corrupt file.
    Scrubbed(Option<Fault>),
}

/// The reason why a job was not finished.
pub enum StoreError {
    /// The disk is full. Run the job again later. Nothing is lost meanwhile, because the log is cut
    /// only up to a durable checkpoint.
    NoSpace(Box<StoreJob>, Fault),
    /// The member must stop.
    Fault(Fault),
}

/// Owner of the catalog.
pub struct StoreWorker {
    catalog: Catalog,
}

impl StoreWorker {
    pub(crate) fn new(catalog: Catalog) -> Self {
        StoreWorker { catalog }
    }

    /// Runs the job.
    pub fn run(&mut self, job: StoreJob) -> Result<StoreDone, StoreError> {
        match job {
            StoreJob::Checkpoint(mut checkpoint) => match checkpoint.run(&mut self.catalog) {
                Ok(done) => Ok(StoreDone::Checkpoint(done)),
                Err(fault) if fault.kind() == FaultKind::NoSpace => Err(StoreError::NoSpace(
                    Box::new(StoreJob::Checkpoint(checkpoint)),
                    fault,
                )),
                Err(fault) => Err(StoreError::Fault(fault)),
            },
            StoreJob::Replace(mut received) => match received.job.run(&mut self.catalog) {
                Ok(done) => Ok(StoreDone::Replaced(received, done)),
                Err(fault) if fault.kind() == FaultKind::NoSpace => Err(StoreError::NoSpace(
                    Box::new(StoreJob::Replace(received)),
                    fault,
                )),
                Err(fault) => Err(StoreError::Fault(fault)),
            },
            StoreJob::Scrub => Ok(StoreDone::Scrubbed(self.catalog.scrub())),
            StoreJob::Rewrite(rewrite) => match rewrite.run() {
                Ok(done) => Ok(StoreDone::Rewrite(done)),
                Err(fault) if fault.kind() == FaultKind::NoSpace || fault.is_corruption() => {
                    Ok(StoreDone::RewriteAbandoned(fault))
                }
                Err(fault) => Err(StoreError::Fault(fault)),
            },
        }
    }
}
