//! The workers: plain structs that own their data and turn a job into a completion.
//!
//! The server runs each on a thread, the simulator from its event queue. [`LogWorker`] makes
//! entries durable, [`ApplyWorker`] owns the replicated state, [`StoreWorker`] writes it to disk in
//! the background.

mod apply;
mod disk_space;
mod log;
mod store;
mod wal_hold;
mod wal_read;

pub(crate) use apply::entry_bytes;
pub use apply::{
    ApplyDone, ApplyJob, ApplyOutput, ApplyWorker, Completion, Installed, Maintained, Published,
    Replaced, Stored,
};
pub(crate) use disk_space::{DiskSpace, LAST_SHARE};
pub use log::{LogDone, LogJob, LogWorker};
pub use store::{StoreDone, StoreError, StoreJob, StoreWorker};
pub use wal_hold::WalHold;
pub(crate) use wal_read::SLICE_BYTES_MAX;
pub use wal_read::WalRead;
