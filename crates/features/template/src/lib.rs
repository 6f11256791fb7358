//! The logic of `quorate template`. It is a client of the API, so it also works against etcd.
//!
//! ```text
//! services::selection ──snapshot──> hold ──candidate──> worker ──text──> check
//!          ^                         │  ^                                  │
//!          └──────── queries ────────┘  └──────────── verdict ─────────────┘
//!                                    └──> destination ──> one reload for the group
//! ```
//!
//! A rendering reveals what the template reads. If the snapshot lacks some of that, the selection
//! grows and the template is rendered again. A failure holds back the services that cause it, or
//! else the whole file.
//!
//! Start with [`Group`]. `docs/develop/templates.md` is the manual.

mod check;
mod definition;
mod destination;
mod directory;
mod failure;
mod hints;
mod hold;
mod notice;
mod process;
mod render;
mod run;
mod schedule;
mod template;
mod update;
pub mod worker;
mod written;

pub use definition::{Definition, SETTINGS, Setting};
pub use failure::Failure;
pub use run::{Group, Outcome};
pub use template::{Context, Template};
