//! The logic of `quorate template`. It is a client of the API, so it also works against etcd.
//!
//! ```text
//! services::selection ──snapshot──> worker ──text──> destination ──> reload
//!          ^                          │              (stage, check, rename)
//!          └───────── queries ────────┘
//! ```
//!
//! A rendering reveals what the template reads. If the snapshot lacks some of that, the selection
//! grows and the template is rendered again. Any failure leaves the file as it is.
//!
//! Start with [`Template`]. `docs/develop/templates.md` is the manual.

mod definition;
mod destination;
mod failure;
mod process;
mod render;
mod run;
mod schedule;
pub mod worker;

pub use definition::{Definition, SETTINGS, Setting};
pub use failure::Failure;
pub use run::Template;
