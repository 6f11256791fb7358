//! Commands with a time limit, and background processes that end with the test.

use crate::ctl::CommandOutput;
use crate::server::shell_status;
use crate::wait;
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;
use tempfile::NamedTempFile;

/// Time limit for a process to print a text or to exit.
pub const LIMIT: Duration = Duration::from_secs(120);

/// Runs a command to its end. After [`LIMIT`] it is killed, and its exit code is -1.
pub fn run(command: &mut Command) -> CommandOutput {
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    finish(command.spawn().expect("the command starts"), LIMIT)
}

/// The standard output of a command that must succeed.
#[track_caller]
pub fn ok(command: &mut Command) -> String {
    let answer = run(command);
    assert_eq!(answer.code, 0, "{command:?}: {answer:?}");
    answer.out
}

/// Collects the output of a process, and kills it after `limit`.
pub(crate) fn finish(child: Child, limit: Duration) -> CommandOutput {
    let pid = Pid::from_child(&child);
    let (ended, watchdog) = channel::<()>();
    std::thread::spawn(move || {
        // The code below has not reaped the process yet, so the id is still its own.
        if watchdog.recv_timeout(limit) == Err(RecvTimeoutError::Timeout) {
            let _ = kill_process(pid, Signal::KILL);
        }
    });
    let output = child.wait_with_output().expect("the command ends");
    drop(ended);
    output.into()
}

/// Splits a command line at spaces. Other white space stays in its word.
pub fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split(' ').filter(|word| !word.is_empty())
}

/// A background process, which is killed with SIGKILL when it is dropped.
pub struct Process {
    pub child: Child,
    log: NamedTempFile,
}

impl Process {
    pub fn spawn(command: &mut Command) -> Process {
        let log = NamedTempFile::new().expect("a file");
        let file = || log.as_file().try_clone().expect("a descriptor");
        let child = command
            .stdout(file())
            .stderr(file())
            .spawn()
            .expect("it starts");
        Process { child, log }
    }

    pub fn terminate(&self) {
        kill_process(Pid::from_child(&self.child), Signal::TERM).expect("a process");
    }

    pub fn log(&self) -> String {
        read_log(self.log.as_ref(), Some(self.child.id()))
    }

    pub fn status(&mut self) -> Option<i32> {
        self.child.try_wait().expect("a status").map(shell_status)
    }

    /// The output once it has `text`. `Err`: the process has ended without it.
    #[track_caller]
    pub fn until(&mut self, text: &str) -> Result<String, String> {
        wait::for_answer(LIMIT, text, || match (self.status(), self.log()) {
            (_, log) if log.contains(text) => Some(Ok(log)),
            (status, log) => status.map(|_| Err(log)),
        })
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            let log = self.log();
            let lines: Vec<_> = log.lines().collect();
            eprintln!(
                "--- output:\n{}",
                lines[lines.len().saturating_sub(15)..].join("\n")
            );
        }
    }
}

/// Reads the log of a process, including the lines that it has queued but not yet written.
pub fn read_log(path: &Path, pid: Option<u32>) -> String {
    let is_writing = |pid| {
        let threads = fs::read_dir(format!("/proc/{pid}/task"))
            .into_iter()
            .flatten();
        threads
            .filter_map(|thread| fs::read_to_string(thread.ok()?.path().join("stat")).ok())
            .any(|stat| stat.contains("(log-output) R"))
    };
    for _ in (0..1_000).take_while(|_| pid.is_some_and(is_writing)) {
        std::thread::sleep(Duration::from_millis(1));
    }
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}
