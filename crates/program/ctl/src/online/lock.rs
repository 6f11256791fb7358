//! `lock`: holds a lock until a signal comes, or while a command runs.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Child, ExitStatus};
use std::time::Duration;

use bytes::Bytes;
use clap::{ArgMatches, Command};
use cli::CommandError;
use cli::flags::{Given as _, number, rest};
use client::concurrency::Waiter;
use rustix::process::{Pid, Signal, kill_process};
use tokio::signal::unix::{SignalKind, signal};

use super::lock_session::{LockSession, warn};
use super::session::Session;

/// Seconds for a time to live that is no time. Source: upstream `client/v3/concurrency/session.go`.
pub(super) const TTL_S: i64 = 60;
const EXPIRED: &str = "session expired";

pub(super) fn command() -> Command {
    Command::new("lock")
        .about("Acquires a named lock")
        .override_usage("etcdctl lock <lockname> [exec-command arg1 arg2 ...] [flags]")
        .arg(rest())
        .arg(number("ttl", "timeout for session").default_value("10"))
}

pub(super) async fn run(given: &ArgMatches) -> Result<(), CommandError> {
    let args = given.args();
    let Some((name, program)) = args.split_first() else {
        return Err(CommandError::bad_args(
            "lock takes a lock name argument and an optional command to execute",
        ));
    };
    let ttl = match given.number("ttl") {
        ttl if ttl > 0 => ttl,
        _ => TTL_S,
    };
    let session = Session::new(given)?;
    let channel = session.channel().await?;
    let mut lease = LockSession::grant(&channel, ttl, "mutex: session is expired").await?;

    let outcome = async {
        let place = lease.acquire(name, Bytes::new()).await?;
        if !program.is_empty() {
            return execute(program, &place, &mut lease).await;
        }
        let held = lease.read(place.key).await?;
        if held.kvs.is_empty() {
            return Err("lock lost on init".to_owned().into());
        }
        session.printer.print(&held)?;
        lease.hold(EXPIRED).await
    }
    .await;
    lease.release().await;
    outcome
}

/// Runs a command, and terminates it if the lock is certainly lost.
///
/// As in etcd, SIGINT and SIGTERM are not forwarded: a shell would exit without its children,
/// and we would release the lock while they still run.
async fn execute(
    program: &[Vec<u8>],
    place: &Waiter,
    lease: &mut LockSession<'_>,
) -> Result<(), CommandError> {
    let words: Vec<OsString> = program.iter().cloned().map(OsString::from_vec).collect();
    let revision = place.header.as_ref().map_or(0, |header| header.revision);
    let mut command = machine::open_files::command(&words[0]);
    command
        .args(&words[1..])
        .env("ETCD_LOCK_KEY", OsStr::from_bytes(&place.key))
        .env("ETCD_LOCK_REV", revision.to_string());
    machine::signals::terminate_with_parent(&mut command);
    let mut child = match command.spawn() {
        Ok(child) => child,
        Err(why) => return judge(&words[0], Err(why)),
    };

    tokio::select! {
        biased;
        outcome = wait(&mut child) => return judge(&words[0], outcome),
        () = lease.lost() => {}
    }

    warn("the lock is lost; sending SIGTERM to the command");
    // The child has not been reaped, so the process ID is still its own.
    if let Err(why) = kill_process(Pid::from_child(&child), Signal::TERM) {
        warn(&format!("cannot signal the command: {why}"));
    }
    wait(&mut child).await.map_err(|why| why.to_string())?;
    Err(EXPIRED.to_owned().into())
}

async fn wait(child: &mut Child) -> io::Result<ExitStatus> {
    let mut changes = signal(SignalKind::child())?;
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        // The timeout covers a parent process that has left SIGCHLD blocked.
        let _ = tokio::time::timeout(Duration::from_secs(1), changes.recv()).await;
    }
}

/// Go's name of the signals that usually end a command.
fn name_of(signal: i32) -> String {
    let name = match signal {
        1 => "hangup",
        2 => "interrupt",
        3 => "quit",
        6 => "aborted",
        9 => "killed",
        11 => "segmentation fault",
        13 => "broken pipe",
        15 => "terminated",
        _ => return format!("signal {signal}"),
    };
    name.to_owned()
}

/// The outcome of a command in Go's words. Its exit code becomes ours.
fn judge(program: &OsStr, outcome: io::Result<ExitStatus>) -> Result<(), CommandError> {
    match outcome {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => {
            let text = match status.signal() {
                Some(signal) => format!("signal: {}", name_of(signal)),
                None => status.to_string().replace("exit status: ", "exit status "),
            };
            // A signal is -1 for Go, of which 255 remains.
            let code = status.code().and_then(|code| u8::try_from(code).ok());
            Err(CommandError::from(text).with_code(code.unwrap_or(u8::MAX)))
        }
        Err(why) if why.kind() == io::ErrorKind::NotFound => {
            let program = go::quote(program.as_bytes());
            Err(format!("exec: {program}: executable file not found in $PATH").into())
        }
        Err(why) => Err(why.to_string().into()),
    }
}
