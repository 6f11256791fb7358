//! Prometheus metrics: atomic counters, and the `/metrics` page that exposes them.

mod counters;
mod exposition;

pub use counters::*;
pub use exposition::*;
