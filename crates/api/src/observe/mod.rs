//! Records a call: its metrics, its line in the audit log, its span, and a line if it is slow.

pub mod audit;
pub mod recorder;
pub mod spans;
pub mod stats;
