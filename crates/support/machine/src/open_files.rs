//! Raises the limit of open files, as Go's runtime does for every program.
//!
//! The soft limit is often 1024, for programs that use `select`. So child processes get it back.
//! Source: Go `syscall/rlimit.go`, `syscall/exec_linux.go`.

use std::ffi::OsStr;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::OnceLock;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::os;

/// The limit at the start, and the one that replaced it.
static CHANGE: OnceLock<(Rlimit, Rlimit)> = OnceLock::new();

/// The number of open files; zero if it cannot be read.
#[must_use]
pub fn count() -> u64 {
    std::fs::read_dir(os::DESCRIPTOR_DIR).map_or(0, |entries| entries.count() as u64)
}

/// The soft limit.
#[must_use]
pub fn limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Raises the soft limit as far as the system permits. Call it before anything reads the limit.
pub fn raise_limit() {
    let original = getrlimit(Resource::Nofile);
    let Some(soft) = original.current else {
        return;
    };
    let wanted = highest_limit(original.maximum, os::open_files_ceiling());
    let raised = Rlimit {
        current: Some(wanted),
        ..original
    };
    // If the system refuses, the process works within the old limit.
    if soft < wanted && setrlimit(Resource::Nofile, raised).is_ok() {
        CHANGE.get_or_init(|| (original, raised));
    }
}

/// On macOS the hard limit is usually infinite, and the kernel has a separate ceiling.
fn highest_limit(hard: Option<u64>, ceiling: u64) -> u64 {
    // One below, so that a later change by `prlimit` is most likely to show.
    hard.map_or(ceiling, |hard| hard.saturating_sub(1).min(ceiling))
}

/// A command that runs with the original limit, unless another process has changed ours since.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    if let Some(&(original, raised)) = CHANGE.get()
        && getrlimit(Resource::Nofile) == raised
    {
        let restore = move || {
            // The command can run with the higher limit, too.
            let _ = setrlimit(Resource::Nofile, original);
            Ok(())
        };
        // SAFETY: between fork and exec this makes one system call, without a lock or an allocation.
        #[allow(unsafe_code)]
        unsafe {
            command.pre_exec(restore);
        }
    }
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_stays_below_the_hard_limit_and_within_the_ceiling() {
        assert_eq!(highest_limit(Some(4096), u64::MAX), 4095);
        assert_eq!(highest_limit(Some(1 << 20), 10_240), 10_240);
        assert_eq!(highest_limit(None, 10_240), 10_240);
    }
}
