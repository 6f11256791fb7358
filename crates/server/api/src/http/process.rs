//! The values of the process metrics.

use machine::{open_files, process};

/// Limit of open files, and the number of open ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FileLimit {
    pub open: u64,
    pub max: u64,
}

impl FileLimit {
    /// Current values. Zero if the kernel does not provide them.
    pub(crate) fn now() -> Self {
        FileLimit {
            open: open_files::count(),
            max: open_files::limit(),
        }
    }
}

/// Memory, time and network use of this process.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Process {
    pub resident_bytes: u64,
    pub virtual_bytes: u64,
    pub cpu_s: f64,
    /// Unix time in seconds.
    pub started_s: f64,
    pub threads: u64,
    /// Limit of the address space.
    pub virtual_bytes_max: u64,
    /// Bytes that this machine has received.
    pub received_bytes: u64,
    pub sent_bytes: u64,
}

impl Process {
    /// Current values. Zero if the kernel does not provide them.
    pub(crate) fn now() -> Self {
        let usage = process::usage().unwrap_or_default();
        let (received_bytes, sent_bytes) = process::network_bytes().unwrap_or_default();
        Process {
            resident_bytes: usage.resident_bytes,
            virtual_bytes: usage.virtual_bytes,
            cpu_s: usage.cpu.as_millis() as f64 / 1000.0,
            started_s: process::start_time().unwrap_or_default().as_secs_f64(),
            threads: usage.threads,
            virtual_bytes_max: process::virtual_bytes_max(),
            received_bytes,
            sent_bytes,
        }
    }
}
