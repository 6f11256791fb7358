//! The identity of the host, and its random generator.

use std::ffi::CStr;
use std::io;

use crate::os;

/// The host name, or an empty string.
#[must_use]
pub fn name() -> String {
    let mut buffer = [0_u8; 256];
    // SAFETY: the length is that of the buffer.
    #[allow(unsafe_code)]
    unsafe {
        libc::gethostname(buffer.as_mut_ptr().cast(), buffer.len());
    }
    let name = CStr::from_bytes_until_nul(&buffer).unwrap_or_default();
    name.to_string_lossy().into_owned()
}

/// An identifier that changes at every boot.
#[must_use]
pub fn boot_id() -> Option<String> {
    os::boot_id()
}

/// The identifier of this installation, which a prepared image gets at its first boot. Keep it secret.
#[must_use]
pub fn machine_id() -> Option<String> {
    let text = std::fs::read_to_string("/etc/machine-id").ok()?;
    // Before the first boot it is empty, or a word.
    Some(text.trim().to_owned()).filter(|id| id.len() == 32)
}

/// Up to 256 bytes from the kernel's secure generator. Blocks until the generator is seeded.
///
/// # Panics
/// The kernel has no generator, which [`crate::kernel::check`] reports at a member's start.
pub fn random<const N: usize>() -> [u8; N] {
    try_random().expect("the kernel provides random bytes at any time")
}

pub(crate) fn try_random<const N: usize>() -> io::Result<[u8; N]> {
    const { assert!(N <= 256) };
    let mut bytes = [0; N];
    os::fill_random(&mut bytes)?;
    Ok(bytes)
}

/// Whether this process belongs to the systemd unit `name`.
pub fn runs_in_unit(name: &str) -> bool {
    let groups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    groups.split(['/', '\n']).any(|group| group == name)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_host_name_is_that_of_uname() {
        let expected = crate::user::output("uname", &["-n"]).expect("uname runs");
        assert_eq!(super::name(), expected.trim_end());
    }
}
