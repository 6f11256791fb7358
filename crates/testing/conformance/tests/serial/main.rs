//! The suites that need the machine for themselves: they assert short time limits, count slow
//! events, measure memory, or change limits of the process.
#![cfg(target_os = "linux")]

mod accounting;
mod bad_line;
mod blackbox;
mod disk_full;
mod hostile;
mod insight;
mod large_answers;
mod large_events;
mod large_store;
mod memory;
mod metrics;
mod operator;
mod overload;
mod soak;
mod stops;
mod tls_life;
mod traces;
mod transport;

conformance::test_threads!(1);
