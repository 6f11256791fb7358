//! Decides whether a cluster is healthy, and what its operator should do.
//!
//! ```text
//! members' reports ----------------> Overview --assess--> Assessment      the console
//! probes of endpoints --diagnose---> Overview --assess--> Assessment      quorate status
//! ```
//!
//! The crate is pure: callers collect the data and pass the time. To add a finding, add its rows
//! to `finding.rs`, its rule to `rules.rs`, and its translation to the console's `zh.js`.

#![forbid(unsafe_code)]

mod connection_error;
mod finding;
mod installation;
mod metrics;
mod overview;
mod probes;
mod remedy;
mod rules;
#[cfg(test)]
mod tests;

pub use connection_error::{ConnectionError, relation_by_tls};
pub use finding::{Finding, Kind, Remedy, Severity, Tool, shell_join, shell_quote};
pub use installation::{Installation, Setup};
pub use metrics::Metrics;
pub use overview::{
    Alarm, BackupObstacle, BackupPolicy, Backups, HIDDEN, Id, LostData, Member, Neighbor, Notice,
    Overview, Relation, Report, Rotation, Sample, SlowRequest, Waiting, Witness,
};
pub use probes::{Diagnosis, Failure, Local, MARKER, Probe, Read, diagnose};
pub use remedy::{Advice, explain, remedy};
pub use rules::{Assessed, Assessment, Health, assess};
