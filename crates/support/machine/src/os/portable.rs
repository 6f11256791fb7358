//! POSIX only. A missing optimization does nothing; a missing guarantee is an error.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd as _, BorrowedFd};
use std::os::unix::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::process::Usage;
use crate::user::User;

pub(crate) const DESCRIPTOR_DIR: &str = "/dev/fd";

pub(crate) fn read_kernel_file(_path: &str) -> Option<String> {
    None
}

pub(crate) fn network_namespace(_socket: BorrowedFd<'_>) -> Option<u64> {
    None
}

pub(crate) fn hide_arguments(_secrets: &[String]) -> Option<()> {
    None
}

pub(crate) fn boot_id() -> Option<String> {
    None
}

#[allow(unsafe_code)]
pub(crate) fn fill_random(bytes: &mut [u8]) -> io::Result<()> {
    // SAFETY: the length is that of the buffer.
    match unsafe { libc::getentropy(bytes.as_mut_ptr().cast(), bytes.len()) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// `getrusage` has only the peak, with which a member would never recover from memory pressure.
pub(crate) fn private_bytes() -> Option<u64> {
    None
}

#[allow(unsafe_code)]
pub(crate) fn usage() -> Option<Usage> {
    // SAFETY: zeros are a valid `rusage`, and the call writes only to it.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        (libc::getrusage(libc::RUSAGE_SELF, &raw mut usage) == 0).then_some(usage)?
    };
    let time = |time: libc::timeval| Duration::new(time.tv_sec as u64, time.tv_usec as u32 * 1000);
    Some(Usage {
        faulted_bytes: usage.ru_minflt as u64 * rustix::param::page_size() as u64,
        cpu: time(usage.ru_utime) + time(usage.ru_stime),
        ..Usage::default()
    })
}

pub(crate) fn start_time() -> Option<Duration> {
    None
}

pub(crate) fn is_tmpfs(_path: &Path) -> io::Result<bool> {
    Ok(false)
}

pub(crate) fn disable_huge_pages() {}

pub(crate) fn limit_malloc_arenas() {}

/// `OPEN_MAX` of macOS, where the hard limit is usually infinite.
pub(crate) fn open_files_ceiling() -> u64 {
    10_240
}

/// `setpriority` would slow down the whole process.
pub(crate) fn set_thread_niceness(_niceness: i32) {}

/// `setuid` would change the whole process, whose other threads still need root.
pub(crate) fn set_thread_user(user: &User) -> io::Result<()> {
    if user.uid == rustix::process::geteuid() {
        return Ok(());
    }
    let uid = user.uid.as_raw();
    Err(unsupported(&format!(
        "switching users requires Linux; use sudo -u '#{uid}'"
    )))
}

pub(crate) fn abstract_address(_name: &str) -> io::Result<SocketAddr> {
    Err(unsupported("abstract sockets require Linux"))
}

pub(crate) fn limit_unsent(_socket: BorrowedFd<'_>, _bytes: u32) -> io::Result<()> {
    Ok(())
}

pub(crate) fn extra_signals() -> Vec<i32> {
    Vec::new()
}

/// No code identifies the terminal, so this assumes it for a process in the foreground.
#[allow(unsafe_code)]
pub(crate) fn is_from_terminal(_code: i32) -> bool {
    // SAFETY: neither call takes a pointer, and the descriptor is open.
    File::open("/dev/tty")
        .is_ok_and(|tty| unsafe { libc::tcgetpgrp(tty.as_raw_fd()) == libc::getpgrp() })
}

pub(crate) fn terminate_with_parent(_command: &mut Command) {}

fn unsupported(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, message)
}
