//! Runs child processes with a time limit.

use std::cell::RefCell;
use std::ffi::OsStr;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe::Receiver;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

/// The end of a command's output that its error quotes.
const QUOTED_BYTES_MAX: usize = 2_048;
/// A daemon that a command has started may keep the pipe open for ever.
const LAST_OUTPUT_WAIT: Duration = Duration::from_millis(100);

/// A process group, which is killed if it is dropped before its leader has ended.
pub(crate) struct Group(pub Child);

impl Group {
    pub(crate) fn spawn(mut command: Command) -> io::Result<Group> {
        command.process_group(0).spawn().map(Group)
    }

    pub(crate) async fn wait(&mut self) -> io::Result<ExitStatus> {
        let mut exits = signal(SignalKind::child())?;
        loop {
            if let Some(status) = self.0.try_wait()? {
                return Ok(status);
            }
            exits.recv().await;
        }
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        // The ID is not reused until the leader is reaped.
        let pid = Pid::from_child(&self.0);
        if matches!(self.0.try_wait(), Ok(None)) {
            let _ = kill_process_group(pid, Signal::KILL);
            // The signal fails for a command under `sudo`, so the wait may be long.
            let reap =
                move || rustix::process::waitpid(Some(pid), rustix::process::WaitOptions::empty());
            let _ = std::thread::Builder::new().spawn(reap);
        }
    }
}

/// Its text continues a sentence that begins with "the command".
#[derive(Clone, Debug)]
pub struct Failed {
    problem: String,
    pub(crate) output: String,
}

impl std::fmt::Display for Failed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.output.as_str() {
            "" => f.write_str(&self.problem),
            output => write!(f, "{}: {output}", self.problem),
        }
    }
}

/// Runs a user's command.
pub(crate) async fn shell(
    script: &str,
    variables: &[(&str, &OsStr)],
    limit: Duration,
) -> Result<(), Failed> {
    let spawn = || {
        let (reader, writer) = io::pipe()?;
        let mut command = machine::open_files::command("/bin/sh");
        command
            .args(["-c", script])
            .envs(variables.iter().copied())
            .stdin(Stdio::null())
            .stdout(writer.try_clone()?)
            .stderr(writer);
        let pipe = Receiver::from_owned_fd(reader.into())?;
        Ok::<_, io::Error>((Group::spawn(command)?, pipe))
    };
    let (mut group, mut pipe) = spawn().map_err(|why| Failed {
        problem: format!("cannot start: {why}"),
        output: String::new(),
    })?;

    let tail = RefCell::new(Vec::new());
    let ended = tokio::select! {
        ended = timeout(limit, group.wait()) => ended,
        never = async {
            read_tail(&mut pipe, &tail).await;
            std::future::pending().await
        } => never,
    };
    drop(group);

    let problem = match ended {
        Ok(Ok(status)) if status.success() => None,
        Ok(Ok(status)) => Some(format!("failed ({status})")),
        Ok(Err(why)) => Some(format!("was lost: {why}")),
        Err(_) => Some(format!("exceeded its timeout of {limit:?}")),
    };
    if problem.is_some() {
        let _ = timeout(LAST_OUTPUT_WAIT, read_tail(&mut pipe, &tail)).await;
    }
    // Closing the pipe would kill such a daemon with SIGPIPE.
    tokio::spawn(async move { tokio::io::copy(&mut pipe, &mut tokio::io::sink()).await });

    let output = String::from_utf8_lossy(&tail.take()).trim().to_owned();
    problem.map_or(Ok(()), |problem| Err(Failed { problem, output }))
}

async fn read_tail(pipe: &mut Receiver, tail: &RefCell<Vec<u8>>) {
    let mut buffer = [0; QUOTED_BYTES_MAX];
    while let Ok(count @ 1..) = pipe.read(&mut buffer).await {
        let mut tail = tail.borrow_mut();
        tail.extend(&buffer[..count]);
        let excess = tail.len().saturating_sub(QUOTED_BYTES_MAX);
        tail.drain(..excess);
    }
}
