//! Resource usage and scheduling of this process.

use std::time::Duration;

use rustix::process::{Resource, getrlimit};

use crate::os;

/// Whether a CPU profile may unwind the stack in a signal handler. On macOS that can crash.
pub const CAN_PROFILE: bool = cfg!(target_os = "linux");

/// The kernel's counters for this process. Zero where the platform has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub resident_bytes: u64,
    pub virtual_bytes: u64,
    /// Total size of the pages mapped by minor faults.
    pub faulted_bytes: u64,
    /// User and system time.
    pub cpu: Duration,
    pub threads: u64,
}

/// The current counters; `None` if they cannot be read.
#[must_use]
pub fn usage() -> Option<Usage> {
    os::usage()
}

/// The start of this process, since the Unix epoch.
#[must_use]
pub fn start_time() -> Option<Duration> {
    os::start_time()
}

/// The limit of the address space in bytes.
#[must_use]
pub fn virtual_bytes_max() -> u64 {
    getrlimit(Resource::As).current.unwrap_or(u64::MAX)
}

/// Bytes received and sent in this process's network namespace. Linux only.
#[must_use]
pub fn network_bytes() -> Option<(u64, u64)> {
    let netstat = os::read_kernel_file("/proc/self/net/netstat")?;
    network_count(&netstat, "InOctets").zip(network_count(&netstat, "OutOctets"))
}

/// The memory mappings in the format of `/proc/self/maps`. Empty except on Linux.
#[must_use]
pub fn memory_maps() -> String {
    os::read_kernel_file("/proc/self/maps").unwrap_or_default()
}

/// Permanently lowers the priority of the calling thread, if permitted. Linux only.
pub fn set_thread_niceness(niceness: i32) {
    os::set_thread_niceness(niceness);
}

/// Returns a number from the second line with `IpExt:`. The first such line has the names.
fn network_count(netstat: &str, name: &str) -> Option<u64> {
    let mut lines = netstat
        .lines()
        .filter_map(|line| line.strip_prefix("IpExt:"));
    let (names, numbers) = (lines.next()?, lines.next()?);
    let at = names.split_whitespace().position(|known| known == name)?;
    numbers.split_whitespace().nth(at)?.parse().ok()
}

/// Overwrites each argument that is one of `secrets` in the command line that other processes see,
/// where the platform allows it. [`std::env::args`] then has the changed ones too.
pub fn hide_arguments(secrets: &[String]) {
    let _ = os::hide_arguments(secrets);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_of_the_network_are_found_by_their_names() {
        let netstat = "TcpExt: A B\nTcpExt: 1 2\nIpExt: X InOctets OutOctets\nIpExt: 3 40 50\n";
        assert_eq!(network_count(netstat, "InOctets"), Some(40));
        assert_eq!(network_count(netstat, "OutOctets"), Some(50));
        assert_eq!(network_count("", "OutOctets"), None);
    }
}
