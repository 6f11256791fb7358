//! Raises the limit of open files, as Go's runtime does for every program.
//!
//! The soft limit is often 1024, for programs that use `select`. So child processes get it back.
//! Source: Go `syscall/rlimit.go`, `syscall/exec_linux.go`.

use std::ffi::OsStr;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::OnceLock;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The limit at the start, and the one that replaced it.
static CHANGE: OnceLock<(Rlimit, Rlimit)> = OnceLock::new();

/// Raises the soft limit to one below the hard limit. Call it before anything reads the limit.
pub fn raise_limit() {
    let original = getrlimit(Resource::Nofile);
    let (Some(soft), Some(hard)) = (original.current, original.maximum) else {
        return;
    };
    // One below, so that a later change by `prlimit` is most likely to show.
    let wanted = hard.saturating_sub(1);
    let raised = Rlimit {
        current: Some(wanted),
        ..original
    };
    // If the system refuses, the process works within the old limit.
    if soft < wanted && setrlimit(Resource::Nofile, raised).is_ok() {
        CHANGE.get_or_init(|| (original, raised));
    }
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
