//! The application hosts that a cluster knows. See decision 0029.
//!
//! A host has a few ordinary keys ([`Part`]), from which [`Host`] derives its state. The ID of a
//! lease shows its [`Owner`]. Only the `async` functions make calls.

mod facts;
mod host;
mod id;
mod listed;
mod owner;
mod read;
mod record;
mod removal;
mod sweep;

pub use host::{Host, STRANDED_MAX, State};
pub use id::{HostId, METADATA_NAME, PREFIX, Part};
pub use listed::Listed;
pub use owner::{Owner, is_application_host};
pub use read::{find, list};
pub use record::{Absence, Activity, Agent, Drain, Enrollment, RECORD_BYTES_MAX, Record};
pub use removal::{MARKER_SUFFIX, Removal, Removed, preview_forget, put_if_unchanged, remove};
pub use sweep::{Expiry, note_absences};
