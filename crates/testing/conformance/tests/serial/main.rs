//! The suites that need the machine for themselves: they assert short time limits, count slow
//! events, or exhaust a memory limit.
#![cfg(target_os = "linux")]
#![allow(unreachable_pub, reason = "a test program has no interface")]

mod accounting;
mod availability;
mod blackbox;
mod diagnostics;
mod disk_full;
mod guest;
mod hostile;
mod large_store;
mod memory;
mod metrics;
mod operator;
mod overload;
mod packet_faults;
mod shutdown;
mod soak;
mod stalled_disk;
mod tls_lifecycle;
mod traces;
mod transport;
