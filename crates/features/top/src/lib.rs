//! Attributes load and space to clients and key prefixes, for `quorate top` and the console.
//!
//! ```text
//! requests --> Recorder (each thread) --> History (each member) --> Traffic --+
//!                                         other members' Traffic -------------+--> Report
//! a view of the state --> Space ----------------------------------------------+
//! ```
//!
//! Callers pass the time. Memory does not grow with the number of keys or clients. Start with
//! `prefix` for the way that keys are grouped, and `rows` for the choice of rows.

mod client;
mod counts;
mod history;
mod prefix;
mod recorder;
mod report;
mod rows;
mod space;
mod table;
#[cfg(test)]
mod tests;
mod traffic;
mod watchers;
pub mod wire;

pub use client::{Client, ClientName};
pub use counts::Counts;
pub use history::{History, WINDOW};
pub use prefix::{Api, Keys, Label, Scope, StoredKeys};
pub use recorder::Recorder;
pub use report::{ClientRow, Coverage, MemberRow, PrefixRow, Query, Report};
pub use space::{Space, SpaceRow, space};
pub use traffic::Traffic;
pub use watchers::WatcherGuard;
