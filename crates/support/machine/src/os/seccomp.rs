//! The system calls that Linux 3.10 lacks, and the seccomp filter that enables their fallbacks.
#![allow(unsafe_code)]

use std::ffi::{c_long, c_ulong};
use std::io;

/// A system call that is newer than Linux 3.10.
#[derive(Debug)]
pub struct NewerCall {
    pub name: &'static str,
    pub number: c_long,
    /// The first Linux release that has it.
    pub since: &'static str,
    pub fallback: &'static str,
}

/// Every such call of the program and its libraries. `docs/deploy/platforms.md` shows this table, and the
/// test tool `old-kernel` kills a process that makes any other newer call.
#[rustfmt::skip]
pub const NEWER_CALLS: &[NewerCall] = &[
    call("getrandom", libc::SYS_getrandom, "3.17", "`/dev/urandom`, once the kernel has entropy"),
    call("copy_file_range", libc::SYS_copy_file_range, "4.5", "`sendfile`, or `read` and `write`"),
    call("preadv2", libc::SYS_preadv2, "4.6", "`pread`"),
    call("statx", libc::SYS_statx, "4.11", "`stat`"),
    call("rseq", libc::SYS_rseq, "4.18", "none needed"),
    call("clone3", libc::SYS_clone3, "5.3", "`clone`"),
    call("pidfd_open", libc::SYS_pidfd_open, "5.3", "SIGCHLD"),
];

/// The calls whose callers fall back only after ENOSYS. With zeros as arguments they have no effect.
const NEED_ENOSYS: [c_long; 2] = [libc::SYS_getrandom, libc::SYS_clone3];

const fn call(
    name: &'static str,
    number: c_long,
    since: &'static str,
    fallback: &'static str,
) -> NewerCall {
    NewerCall {
        name,
        number,
        since,
        fallback,
    }
}

fn denied_calls() -> impl Iterator<Item = &'static NewerCall> {
    let calls = NEWER_CALLS
        .iter()
        .filter(|call| NEED_ENOSYS.contains(&call.number));
    calls.filter(|call| {
        // The flag keeps `getrandom` from waiting for entropy. `clone3` has no third argument.
        let flags = c_ulong::from(libc::GRND_NONBLOCK);
        // SAFETY: both calls get a buffer of length zero.
        let result = unsafe { libc::syscall(call.number, 0_usize, 0_usize, flags) };
        result < 0 && io::Error::last_os_error().kind() == io::ErrorKind::PermissionDenied
    })
}

/// If several filters return an error, the kernel uses that of the newest one (seccomp(2)). The
/// calls stay denied.
pub(crate) fn enable_fallbacks() -> Result<(), String> {
    let missing = libc::SECCOMP_RET_ERRNO | libc::ENOSYS as u32;
    let rules: Vec<_> = denied_calls()
        .map(|call| (call.number..=call.number, missing))
        .collect();
    if rules.is_empty() {
        return Ok(());
    }
    // The check reports the consequence of a failure.
    let _ = install_filter(&rules);
    check()
}

pub(crate) fn check() -> Result<(), String> {
    // Some C libraries never call `clone3`.
    let can_start_thread = || {
        let thread = std::thread::Builder::new().spawn(|| {});
        thread.is_ok_and(|thread| thread.join().is_ok())
    };
    match denied_calls().find(|call| call.number != libc::SYS_clone3 || !can_start_thread()) {
        None => Ok(()),
        Some(call) => Err(format!(
            "a seccomp profile denies the system call {}. Allow it, or let it fail with ENOSYS; \
             the default profile of Docker 20.10.10 or later is sufficient",
            call.name
        )),
    }
}

/// Restricts this thread and its future children. A rule is a range of call numbers and a
/// `SECCOMP_RET_*` action, and the first matching rule applies.
///
/// This is no sandbox: it does not distinguish the call numbers of different architectures.
pub fn install_filter(rules: &[(std::ops::RangeInclusive<c_long>, u32)]) -> io::Result<()> {
    use libc::{BPF_ABS, BPF_JGE, BPF_JGT, BPF_JMP, BPF_LD, BPF_RET, BPF_W};
    // `jt` and `jf` count the instructions to skip if a comparison is true or false.
    let instruction = |code: u32, k, jt, jf| libc::sock_filter {
        code: code as u16,
        jt,
        jf,
        k,
    };
    // The call number is at offset 0.
    let mut code = vec![instruction(BPF_LD | BPF_W | BPF_ABS, 0, 0, 0)];
    for (numbers, action) in rules {
        code.push(instruction(
            BPF_JMP | BPF_JGE,
            *numbers.start() as u32,
            0,
            2,
        ));
        code.push(instruction(BPF_JMP | BPF_JGT, *numbers.end() as u32, 1, 0));
        code.push(instruction(BPF_RET, *action, 0, 0));
    }
    code.push(instruction(BPF_RET, libc::SECCOMP_RET_ALLOW, 0, 0));
    let program = libc::sock_fprog {
        len: code.len() as u16,
        filter: code.as_mut_ptr(),
    };
    // The kernel requires this of an unprivileged process.
    rustix::thread::set_no_new_privs(true)?;
    let mode = c_ulong::from(libc::SECCOMP_MODE_FILTER);
    // SAFETY: the program and its code outlive the call, which copies them.
    match unsafe { libc::prctl(libc::PR_SET_SECCOMP, mode, &raw const program) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
