//! Signals: the platform's own, their origin and their disposition.

use std::process::Command;

use rustix::process::Signal;

use crate::os;

/// Signals specific to this platform that would terminate the process, and that Go ignores.
#[must_use]
pub fn platform_specific() -> Vec<i32> {
    os::extra_signals()
}

/// Whether the terminal sent a keyboard signal with this `si_code` to the whole process group.
#[must_use]
pub fn is_from_terminal(code: i32) -> bool {
    os::is_from_terminal(code)
}

/// Makes the command receive SIGTERM when the thread that spawns it dies. Linux only.
pub fn terminate_with_parent(command: &mut Command) {
    os::terminate_with_parent(command);
}

/// Whether this process ignores the signal, as it does SIGHUP under `nohup`.
#[must_use]
#[allow(unsafe_code)]
pub fn is_ignored(signal: Signal) -> bool {
    // SAFETY: zeros are a valid `sigaction`. Without a new action, the call only reads the old one.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(signal.as_raw(), std::ptr::null(), &raw mut action) == 0
            && action.sa_sigaction == libc::SIG_IGN
    }
}

/// Runs `work` with SIGPROF blocked in this thread. Does not allocate.
/// If `work` panics, the signal stays blocked.
#[allow(unsafe_code)]
pub fn without_sigprof(work: impl FnOnce()) {
    // SAFETY: zeros are a valid `sigset_t`, and the pointers are to local variables.
    let previous = unsafe {
        let [mut blocked, mut previous]: [libc::sigset_t; 2] = std::mem::zeroed();
        libc::sigemptyset(&raw mut blocked);
        libc::sigaddset(&raw mut blocked, libc::SIGPROF);
        libc::pthread_sigmask(libc::SIG_BLOCK, &raw const blocked, &raw mut previous);
        previous
    };
    work();
    // SAFETY: the set is initialized, and the last argument may be null.
    unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, &raw const previous, std::ptr::null_mut()) };
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rust's runtime ignores SIGPIPE, and handles SIGSEGV.
    #[test]
    fn an_ignored_signal_differs_from_a_handled_one() {
        assert!(is_ignored(Signal::PIPE));
        assert!(!is_ignored(Signal::SEGV));
    }

    #[test]
    #[allow(unsafe_code)]
    fn sigprof_is_blocked_until_the_outermost_call_returns() {
        // SAFETY: without a new set, the call only reads the mask into a local variable.
        let is_blocked = || unsafe {
            let mut mask: libc::sigset_t = std::mem::zeroed();
            libc::pthread_sigmask(libc::SIG_BLOCK, std::ptr::null(), &raw mut mask);
            libc::sigismember(&raw const mask, libc::SIGPROF) == 1
        };
        let mut was_blocked = false;
        without_sigprof(|| {
            without_sigprof(|| {});
            was_blocked = is_blocked();
        });
        assert!(was_blocked);
        assert!(!is_blocked());
    }
}
