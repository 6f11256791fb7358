//! Network interfaces and socket options.

use std::ffi::CString;
use std::io;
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
