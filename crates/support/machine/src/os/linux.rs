//! Linux: procfs, `prctl`, and credentials and priorities per thread.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::BorrowedFd;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::sync::OnceLock;
use std::time::Duration;

use rustix::param::{clock_ticks_per_second, page_size};
use rustix::process::{Signal, set_parent_process_death_signal, setpriority_process};
use rustix::rand::{GetRandomFlags, getrandom};
use rustix::thread::{gettid, set_thread_groups, set_thread_res_gid, set_thread_res_uid};

use crate::process::Usage;
use crate::user::User;

pub(crate) const DESCRIPTOR_DIR: &str = "/proc/self/fd";

pub(crate) fn read_kernel_file(path: &str) -> Option<String> {
    std::fs::read_to_string(path).ok()
}

pub(crate) fn boot_id() -> Option<String> {
    let id = read_kernel_file("/proc/sys/kernel/random/boot_id")?;
    Some(id.trim().to_owned())
}

pub(crate) fn fill_random(bytes: &mut [u8]) -> io::Result<()> {
    match rustix::io::retry_on_intr(|| getrandom(&mut *bytes, GetRandomFlags::empty())) {
        Ok(count) if count == bytes.len() => Ok(()),
        _ => urandom()?.read_exact(bytes),
    }
}

/// The file stays open, so that a member that runs out of descriptors still gets random bytes.
fn urandom() -> io::Result<&'static File> {
    static DEVICE: OnceLock<File> = OnceLock::new();
    if let Some(device) = DEVICE.get() {
        return Ok(device);
    }
    // Unlike /dev/urandom, this blocks until the kernel has entropy.
    File::open("/dev/random")?.read_exact(&mut [0])?;
    let device = File::open("/dev/urandom")?;
    Ok(DEVICE.get_or_init(|| device))
}

pub(crate) fn private_bytes() -> Option<u64> {
    Some(private_pages(&read_kernel_file("/proc/self/statm")?)? * page_size() as u64)
}

/// Pages of files are not counted: the kernel reclaims them when it needs memory.
fn private_pages(statm: &str) -> Option<u64> {
    let mut pages = statm.split(' ').skip(1).map(str::parse::<u64>);
    let (resident, of_files) = (pages.next()?.ok()?, pages.next()?.ok()?);
    Some(resident.saturating_sub(of_files))
}

pub(crate) fn usage() -> Option<Usage> {
    parse_usage(&read_kernel_file("/proc/self/stat")?, page_size() as u64)
}

fn parse_usage(stat: &str, page_bytes: u64) -> Option<Usage> {
    let field = |number| stat_field(stat, number);
    Some(Usage {
        faulted_bytes: field(10)? * page_bytes,
        cpu: from_ticks(field(14)? + field(15)?),
        threads: field(20)?,
        virtual_bytes: field(23)?,
        resident_bytes: field(24)? * page_bytes,
    })
}

pub(crate) fn start_time() -> Option<Duration> {
    let system = read_kernel_file("/proc/stat")?;
    let boot = system
        .lines()
        .find_map(|line| line.strip_prefix("btime "))?;
    let ticks = stat_field(&read_kernel_file("/proc/self/stat")?, 22)?;
    Some(Duration::from_secs(boot.trim().parse().ok()?) + from_ticks(ticks))
}

#[allow(unsafe_code)]
pub(crate) fn network_namespace(socket: BorrowedFd<'_>) -> Option<u64> {
    let (mut cookie, mut size) = (0_u64, size_of::<u64>() as libc::socklen_t);
    let (level, name) = (libc::SOL_SOCKET, libc::SO_NETNS_COOKIE);
    let fd = std::os::fd::AsRawFd::as_raw_fd(&socket);
    // SAFETY: the size is that of the value.
    let status = unsafe { libc::getsockopt(fd, level, name, (&raw mut cookie).cast(), &mut size) };
    (status == 0).then_some(cookie)
}

pub(crate) fn hide_arguments(secrets: &[String]) -> Option<()> {
    use std::os::unix::fs::FileExt as _;

    let mut place = stat_field(&read_kernel_file("/proc/self/stat")?, 48)?;
    let memory = File::options().write(true).open("/proc/self/mem").ok()?;
    for argument in std::fs::read("/proc/self/cmdline")
        .ok()?
        .split(|byte| *byte == 0)
    {
        if secrets.iter().any(|secret| secret.as_bytes() == argument) {
            memory
                .write_all_at(&vec![b'x'; argument.len()], place)
                .ok()?;
        }
        place += argument.len() as u64 + 1;
    }
    Some(())
}

/// A field of `/proc/PID/stat`, numbered as in proc(5).
fn stat_field(stat: &str, number: usize) -> Option<u64> {
    // Field 2 is the program's name in parentheses. It may contain anything, even parentheses.
    let mut fields = stat.rsplit_once(')')?.1.split_ascii_whitespace();
    fields.nth(number - 3)?.parse().ok()
}

fn from_ticks(ticks: u64) -> Duration {
    Duration::from_millis(ticks * 1000 / clock_ticks_per_second())
}

pub(crate) fn is_tmpfs(path: &Path) -> io::Result<bool> {
    const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;
    Ok(rustix::fs::statfs(path)?.f_type == TMPFS_MAGIC)
}

pub(crate) fn disable_huge_pages() {
    // An old kernel does not know the call, and the process then needs more memory.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

pub(crate) fn limit_malloc_arenas() {
    // SAFETY: this stores a number, under the lock of the main arena.
    #[cfg(target_env = "gnu")]
    #[allow(unsafe_code)]
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 2);
    }
}

/// The hard limit is always finite, and always attainable.
pub(crate) fn open_files_ceiling() -> u64 {
    u64::MAX
}

pub(crate) fn set_thread_niceness(niceness: i32) {
    let _ = setpriority_process(Some(gettid()), niceness);
}

pub(crate) fn set_thread_user(user: &User) -> io::Result<()> {
    set_thread_groups(&user.groups)?;
    set_thread_res_gid(user.gid, user.gid, user.gid)?;
    Ok(set_thread_res_uid(user.uid, user.uid, user.uid)?)
}

pub(crate) fn abstract_address(name: &str) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(name)
}

pub(crate) fn limit_unsent(socket: BorrowedFd<'_>, bytes: u32) -> io::Result<()> {
    socket2::SockRef::from(&socket).set_tcp_notsent_lowat(bytes)
}

pub(crate) fn extra_signals() -> Vec<i32> {
    // The C library reserves the real-time signals below these.
    (35..=64).chain([Signal::POWER.as_raw()]).collect()
}

pub(crate) fn is_from_terminal(code: i32) -> bool {
    code == libc::SI_KERNEL
}

pub(crate) fn terminate_with_parent(command: &mut Command) {
    let request = || Ok(set_parent_process_death_signal(Some(Signal::TERM))?);
    // SAFETY: between fork and exec this makes one system call, without a lock or an allocation.
    #[allow(unsafe_code)]
    unsafe {
        command.pre_exec(request);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_of_files_do_not_count() {
        assert_eq!(private_pages("900 30 10 1 0 5 0\n"), Some(20));
    }

    #[test]
    fn counters_are_parsed_after_any_program_name_and_for_any_page_size() {
        let stat = "7 (a) b (c) S 1 7 7 0 -1 4194560 10 0 0 0 150 50 5 6 20 0 9 0 1000 8192 3 99";
        for page_bytes in [4 << 10, 16 << 10, 64 << 10] {
            let expected = Usage {
                resident_bytes: 3 * page_bytes,
                virtual_bytes: 8192,
                faulted_bytes: 10 * page_bytes,
                cpu: Duration::from_secs(2),
                threads: 9,
            };
            assert_eq!(parse_usage(stat, page_bytes), Some(expected));
        }
        assert_eq!(parse_usage("42 (a) S 1", 4096), None);
    }
}
