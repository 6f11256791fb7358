//! Follows a cluster as a read-only client, keeps a verified copy, and backs the copy up.
//!
//! ```text
//!  source ──watch──> feed ──> replay ──> store ──views, entries──> backups ──> repository
//!     │                         ^         ^ └──> outbox ─────────────┘
//!     └─────snapshot──> history ┴─import──┘
//!                          └──> check
//! ```
//!
//! `budget`, `decide` and `replay` are pure, and `follow` acts on them. Start with [`run`].
//! `docs/internals/formats/trial.md` describes the directory.

mod backups;
mod blockers;
mod budget;
mod check;
mod decide;
mod directory;
mod feed;
mod follow;
mod history;
mod metrics;
mod outbox;
mod replay;
mod report;
mod resume;
mod snapshot;
mod source;
mod store;
#[cfg(test)]
mod tests;
mod users;
mod watch;

use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use storage::fault::{Fault, FaultKind};

pub use follow::run;
pub use report::{BackupReport, Outcome, Report, SourceReport};

/// The checked flags.
pub struct Settings {
    pub source: client::Options,
    pub dir: PathBuf,
    /// Time limit of a short call, and of a member that makes no progress.
    pub timeout: Duration,
    pub check_interval: Duration,
    /// Zero: users are never refreshed.
    pub users_interval: Duration,
    pub once: bool,
    pub listen_metrics: Option<client::Url>,
    pub backups: Option<Backups>,
}

#[derive(Clone)]
pub struct Backups {
    pub archive: archive::Archive,
    /// The trial sets the cluster ID and the salt.
    pub options: backup::Options,
    /// Disk space for entries that await upload.
    pub outbox_bytes_max: u64,
}

/// The reason that a trial has ended.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The copy and the source differ. A restart does not help.
    #[error("{0}")]
    Differs(String),
    #[error("{0}")]
    Failed(String),
}

/// The fault's own advice is for a member.
impl From<Fault> for Error {
    fn from(fault: Fault) -> Error {
        let finding = fault.finding();
        match fault.kind() {
            FaultKind::NoSpace => Error::Failed(format!(
                "{finding}; the disk is full. Free some space, and the same command resumes"
            )),
            FaultKind::Corrupted | FaultKind::Gap => Error::Differs(format!(
                "mismatch: the copy is corrupt: {finding}. Start again with an empty --dir"
            )),
            _ => Error::Failed(finding.to_owned()),
        }
    }
}

/// The reason that the trial stops following one member.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Interruption {
    #[error("{0}")]
    Unavailable(String),
    #[error("{0}")]
    Denied(String),
    #[error("the revision is compacted")]
    Compacted,
    #[error("a response is too large")]
    TooLarge,
    #[error("the trial was paused or is too slow, so it has closed its watch")]
    Behind,
    /// The trial has withheld or canceled a request. The member is not at fault.
    #[error("{0}")]
    Withheld(String),
    /// The member's history is not that of the copy.
    #[error("{0}")]
    Contradicts(String),
    #[error("the copy came from a member whose data differs from the majority's")]
    Outvoted,
    #[error(transparent)]
    Fatal(#[from] Error),
}

impl From<Fault> for Interruption {
    fn from(fault: Fault) -> Interruption {
        Interruption::Fatal(fault.into())
    }
}

impl From<state::ReadError> for Interruption {
    fn from(error: state::ReadError) -> Interruption {
        match error {
            state::ReadError::Fault(fault) => fault.into(),
            state::ReadError::Rejected(why) => Interruption::Unavailable(why.to_string()),
        }
    }
}

impl From<prost::DecodeError> for Interruption {
    fn from(why: prost::DecodeError) -> Interruption {
        Interruption::Unavailable(format!("invalid response: {why}"))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn wall_time() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

fn wall_ms() -> u64 {
    wall_time().as_millis() as u64
}

/// Runs long work on another thread, so that the watch continues.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(work)
        .await
        .expect("a panic aborts the process")
}
