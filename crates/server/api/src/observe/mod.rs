//! Records a call: its metrics, its client and keys, its line in the audit log, its span, and a line
//! if it is slow.

pub(crate) mod audit;
pub(crate) mod recorder;
pub(crate) mod spans;
pub(crate) mod stats;
pub(crate) mod traces;
pub(crate) mod traffic;
