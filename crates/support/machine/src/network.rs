//! Network interfaces and socket options.

use std::ffi::CString;
use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::os::fd::AsFd;

use crate::os;

/// The index of the interface with this name, as used in the zone of an IPv6 address.
#[must_use]
pub fn interface_index(name: &str) -> Option<u32> {
    let name = CString::new(name).ok()?;
    // SAFETY: the name ends with a null byte.
    #[allow(unsafe_code)]
    let index = unsafe { libc::if_nametoindex(name.as_ptr()) };
    (index != 0).then_some(index)
}

/// The IPv6 addresses of this machine that will not last: temporary (RFC 8981), deprecated or
/// duplicate ones. Linux only.
#[must_use]
pub fn transient_addresses() -> Vec<IpAddr> {
    // `IFA_F_TEMPORARY`, `IFA_F_DADFAILED` and `IFA_F_DEPRECATED`.
    const TRANSIENT: u32 = 0x01 | 0x08 | 0x20;
    let parse = |line: &str| {
        let mut fields = line.split_whitespace();
        let address = u128::from_str_radix(fields.next()?, 16).ok()?;
        let flags = u32::from_str_radix(fields.nth(3)?, 16).ok()?;
        (flags & TRANSIENT != 0).then(|| Ipv6Addr::from(address).into())
    };
    let table = os::read_kernel_file("/proc/self/net/if_inet6").unwrap_or_default();
    table.lines().filter_map(parse).collect()
}

/// Whether the client of an accepted Unix socket is known to be in this process's network namespace.
/// Linux reveals that since 5.14.
#[must_use]
pub fn shares_network(accepted: &impl AsFd) -> bool {
    let own = std::os::unix::net::UnixDatagram::unbound().ok();
    let own = own.and_then(|socket| os::network_namespace(socket.as_fd()));
    own.is_some() && own == os::network_namespace(accepted.as_fd())
}

/// Limits the unsent data that the kernel buffers for a TCP socket. Linux only.
pub fn limit_unsent(socket: &impl AsFd, bytes: u32) -> io::Result<()> {
    os::limit_unsent(socket.as_fd(), bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_existing_interfaces_have_an_index() {
        assert!(interface_index("lo").or(interface_index("lo0")).is_some());
        for name in ["", "missing0", "lo\0", &"x".repeat(100)] {
            assert_eq!(interface_index(name), None);
        }
    }
}
