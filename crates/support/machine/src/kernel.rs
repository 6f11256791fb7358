//! Support for old kernels, and for seccomp profiles that predate a system call.
//!
//! An old kernel fails an unknown call with ENOSYS, and every caller then uses a fallback. An old
//! profile fails it with EPERM, which glibc and AWS-LC treat as fatal.

#[cfg(target_os = "linux")]
pub use crate::os::seccomp::{NEWER_CALLS, NewerCall, install_filter};

/// Makes the calls that a seccomp profile denies look unimplemented. Must run while the process has
/// one thread. Changes nothing where the calls work.
///
/// # Errors
/// A call is denied, and its fallback cannot be enabled. The text names the requirement.
pub fn enable_fallbacks() -> Result<(), String> {
    #[cfg(target_os = "linux")]
    crate::os::seccomp::enable_fallbacks()?;
    Ok(())
}

/// Checks the kernel services without which a running member would abort.
///
/// # Errors
/// The text names the requirement.
pub fn check() -> Result<(), String> {
    #[cfg(target_os = "linux")]
    crate::os::seccomp::check()?;
    crate::host::try_random::<1>().map(drop).map_err(|why| {
        format!(
            "cannot read random bytes ({why}); Quorate requires the system call getrandom \
             (Linux 3.17), or /dev/random and /dev/urandom"
        )
    })
}
