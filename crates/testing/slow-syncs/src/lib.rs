//! Simulates a slower disk: in servers started here, each sync takes a given time and does nothing.
//!
//! A seccomp filter passes the calls to a thread of this process. Unlike `LD_PRELOAD`, that works
//! for Go programs and static binaries. It needs Linux 5.8, and no privileges.

#![cfg(target_os = "linux")]
#![allow(unsafe_code)]

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::collections::BTreeSet;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// A waiting call of `fsync` or `fdatasync`.
pub struct Call {
    thread: u32,
    descriptor: u64,
}

impl Call {
    /// The file or directory to sync. Fails if the caller has exited.
    pub fn path(&self) -> io::Result<PathBuf> {
        std::fs::read_link(format!("/proc/{}/fd/{}", self.thread, self.descriptor))
    }
}

/// Runs `start` on a thread whose child processes inherit the filter. `delay` returns the duration
/// of each of their syncs.
pub fn with<T: Send>(
    delay: impl FnMut(&Call) -> Duration + Send + 'static,
    start: impl FnOnce() -> T + Send,
) -> io::Result<T> {
    let (sender, listener) = std::sync::mpsc::channel();
    // Without the filter itself, so that it ends with the last server.
    std::thread::spawn(move || listener.recv().map(|listener| respond(&listener, delay)));

    std::thread::scope(|scope| {
        let filtered = scope.spawn(move || {
            let listener = install_filter().map_err(|error| {
                io::Error::other(format!("cannot intercept syncs with seccomp: {error}"))
            })?;
            sender.send(listener).map_err(io::Error::other)?;
            Ok(start())
        });
        filtered.join().expect("no panic")
    })
}

fn install_filter() -> io::Result<OwnedFd> {
    use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET, BPF_W};
    let instruction = |code: u32, k, jt| libc::sock_filter {
        code: code as u16,
        jt,
        jf: 0,
        k,
    };
    let mut filter = [
        instruction(BPF_LD | BPF_W | BPF_ABS, 0, 0),
        instruction(BPF_JMP | BPF_JEQ, libc::SYS_fsync as u32, 2),
        instruction(BPF_JMP | BPF_JEQ, libc::SYS_fdatasync as u32, 1),
        instruction(BPF_RET, libc::SECCOMP_RET_ALLOW, 0),
        instruction(BPF_RET, libc::SECCOMP_RET_USER_NOTIF, 0),
    ];
    let program = libc::sock_fprog {
        len: filter.len() as u16,
        filter: filter.as_mut_ptr(),
    };
    rustix::thread::set_no_new_privs(true)?;
    let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER | libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;
    // SAFETY: the kernel copies `program` during the call, and returns a new descriptor.
    unsafe {
        match libc::syscall(
            libc::SYS_seccomp,
            libc::SECCOMP_SET_MODE_FILTER,
            flags,
            &raw const program,
        ) {
            ..0 => Err(io::Error::last_os_error()),
            listener => Ok(OwnedFd::from_raw_fd(listener as i32)),
        }
    }
}

/// Both `ioctl` calls fail only if a signal has interrupted the sync, which then starts again.
fn respond(listener: &OwnedFd, mut delay: impl FnMut(&Call) -> Duration) {
    let _ = rustix::thread::set_current_timer_slack(std::num::NonZeroU64::new(1));
    // At most one for each thread of the servers.
    let mut waiting = BTreeSet::<(Instant, u64)>::new();
    loop {
        let timeout = waiting.first().and_then(|(due, _)| {
            Timespec::try_from(due.saturating_duration_since(Instant::now())).ok()
        });
        let mut polled = [PollFd::new(listener, PollFlags::IN)];
        let _ = poll(&mut polled, timeout.as_ref());
        if polled[0].revents().contains(PollFlags::HUP) {
            return;
        }
        if polled[0].revents().contains(PollFlags::IN) {
            // SAFETY: the structure has only integers, and is the one that this request fills.
            unsafe {
                let mut call: libc::seccomp_notif = std::mem::zeroed();
                if libc::ioctl(
                    listener.as_raw_fd(),
                    libc::SECCOMP_IOCTL_NOTIF_RECV,
                    &raw mut call,
                ) == 0
                {
                    let duration = delay(&Call {
                        thread: call.pid,
                        descriptor: call.data.args[0],
                    });
                    waiting.insert((Instant::now() + duration, call.id));
                }
            }
        }
        while let Some(&(due, id)) = waiting.first()
            && due <= Instant::now()
        {
            waiting.pop_first();
            let success = libc::seccomp_notif_resp {
                id,
                val: 0,
                error: 0,
                flags: 0,
            };
            // SAFETY: this is the structure that the request reads.
            unsafe {
                libc::ioctl(
                    listener.as_raw_fd(),
                    libc::SECCOMP_IOCTL_NOTIF_SEND,
                    &raw const success,
                )
            };
        }
    }
}
