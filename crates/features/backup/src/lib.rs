//! Decides what to upload, what to keep and what a restore needs, and makes a state of a backup.
//!
//! A repository holds *full backups*, copies of all data at one log index, and the committed log in
//! *log segments*. An index has the same entry on every member, so uploads may overlap. An object
//! never changes, and its name has all that a decision needs: one listing is the whole
//! [`Inventory`]. `docs/internals/formats/backup.md` has the format.
//!
//! This crate has no clock, no thread, no socket and no key. `archive` implements [`Store`].
//!
//! Start with [`Uploader`] for a member, and with [`plan()`] and [`restore`] for recovery.
#![forbid(unsafe_code)]

mod backlog;
mod cleanup;
mod conflict;
mod content;
mod evidence;
mod gaps;
mod inventory;
mod jobs;
pub mod key_history;
mod listing;
mod name;
mod ownership;
mod plan;
mod policy;
mod recent_uploads;
mod replay;
mod retention;
mod store;
mod tail;
#[cfg(test)]
mod tests;
mod trial;
mod uploader;
mod verify;
mod waypoints;

pub use backlog::LocalLog;
pub use conflict::Conflict;
pub use content::Hashes;
pub use gaps::{Gap, LateWrites, late_writes};
pub use inventory::{ClockJump, FullBackup, History, Inventory, Listed, Span};
pub use jobs::{Done, Host, Task, Upload, Uploaded, Verdict};
pub use listing::{OBJECT_BYTES, Omitted, Scope, Visit};
pub use name::{Finding, Kind, LogSegment, Object, Point, Timeline};
pub use plan::{Occurrence, Plan, Refusal, RestoreTarget, TargetPoint, TimeFormatter, plan};
pub use policy::Policy;
pub use replay::{Failure, Problem, Progress, RestoreContext, Restored, restore, try_key};
pub use retention::Retention;
pub use store::{Contents, Store, StoreError, StoreErrorKind, Unreadable};
pub use trial::{TRIAL_TERM_MIN, TrialMismatch};
pub use uploader::{Now, Obstacle, Options, Settings, Sizes, Status, Uploader, UploaderEvent};
pub use verify::{Report, Verified, verify};
pub use waypoints::Waypoint;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
/// A clock that goes back by more than this has jumped. Less is the usual difference between members.
const JUMP_MS: u64 = 3_000;
