//! macOS: the portable functions, with `sysctl` and libproc in place of procfs.
#![allow(unsafe_code)]

use std::ffi::{CStr, c_int};
use std::ptr::null_mut;
use std::time::Duration;

use super::portable;
pub(crate) use super::portable::*;
use crate::process::Usage;

pub(crate) fn boot_id() -> Option<String> {
    let bytes = sysctl::<64>(c"kern.bootsessionuuid")?;
    let id = CStr::from_bytes_until_nul(&bytes).ok()?;
    Some(id.to_string_lossy().into_owned())
}

/// Source: Go `syscall/rlimit_darwin.go`.
pub(crate) fn open_files_ceiling() -> u64 {
    let ceiling = sysctl(c"kern.maxfilesperproc").map(u32::from_ne_bytes);
    ceiling.map_or_else(portable::open_files_ceiling, u64::from)
}

/// The physical footprint, which excludes clean pages of files.
pub(crate) fn private_bytes() -> Option<u64> {
    // SAFETY: the structure holds only integers, and is the one that this flavor writes.
    unsafe {
        let mut info: libc::rusage_info_v0 = std::mem::zeroed();
        let buffer = (&raw mut info).cast();
        let status = libc::proc_pid_rusage(libc::getpid(), libc::RUSAGE_INFO_V0, buffer);
        (status == 0).then_some(info.ri_phys_footprint)
    }
}

pub(crate) fn usage() -> Option<Usage> {
    let task = task_info()?.ptinfo;
    Some(Usage {
        resident_bytes: task.pti_resident_size,
        virtual_bytes: task.pti_virtual_size,
        threads: task.pti_threadnum.try_into().ok()?,
        ..portable::usage()?
    })
}

pub(crate) fn start_time() -> Option<Duration> {
    Some(Duration::from_secs(task_info()?.pbsd.pbi_start_tvsec))
}

fn task_info() -> Option<libc::proc_taskallinfo> {
    let size = size_of::<libc::proc_taskallinfo>() as c_int;
    // SAFETY: the structure holds only integers, and the call writes at most `size` bytes.
    unsafe {
        let mut info: libc::proc_taskallinfo = std::mem::zeroed();
        let (flavor, buffer) = (libc::PROC_PIDTASKALLINFO, (&raw mut info).cast());
        (libc::proc_pidinfo(libc::getpid(), flavor, 0, buffer, size) == size).then_some(info)
    }
}

/// Reads a value of at most `N` bytes, padded with zeros.
fn sysctl<const N: usize>(name: &CStr) -> Option<[u8; N]> {
    let (mut value, mut size) = ([0_u8; N], N);
    let buffer = value.as_mut_ptr().cast();
    // SAFETY: the name ends with a null byte, and the call writes at most `size` bytes.
    let status = unsafe { libc::sysctlbyname(name.as_ptr(), buffer, &raw mut size, null_mut(), 0) };
    (status == 0).then_some(value)
}
