//! Records a call: its metrics, its line in the audit log, its span, and a line if it is slow.

pub mod account;
pub mod audit;
pub mod spans;
pub mod stats;
