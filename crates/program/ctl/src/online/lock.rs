//! `lock`: holds a lock until a signal comes, or while a command runs.

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::{ffi::OsStr, io, pin::pin};

use bytes::Bytes;
use clap::{ArgMatches, Command};
use cli::CommandError;
use cli::flags::{Given as _, number, rest};
use client::concurrency::Waiter;
use tokio::sync::oneshot;

use super::lock_session::{self, Signals};
use super::session::Session;

/// Seconds for a time to live that is no time. Source: upstream `client/v3/concurrency/session.go`.
pub(super) const TTL_S: i64 = 60;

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
    let mut signals = Signals::catch()?;
    let lease = lock_session::grant(&channel, ttl).await?;
    let mut kept = pin!(lock_session::keep(&channel, lease));
    let mut place = Waiter::take(&&channel, name, lease, Bytes::new()).await?;
    let expired = "mutex: session is expired";
    lock_session::wait(&channel, &mut place, &mut kept, &mut signals, expired).await?;

    if !program.is_empty() {
        let mut ended = execute(program, &place);
        let mut is_kept = true;
        let outcome = loop {
            tokio::select! {
                outcome = &mut ended => break outcome,
                () = &mut kept, if is_kept => is_kept = false,
            }
        };
        let left = place.leave(&&channel).await;
        outcome.unwrap_or_else(|_| Err("the command was not run".to_owned().into()))?;
        return Ok(left?);
    }

    let held = lock_session::read(&channel, place.key.clone()).await?;
    if held.kvs.is_empty() {
        return Err("lock lost on init".to_owned().into());
    }
    session.printer.print(&held)?;
    tokio::select! {
        () = signals.next() => Ok(place.leave(&&channel).await?),
        () = kept => Err("session expired".to_owned().into()),
    }
}

/// Runs a command on a thread of its own, because the lease has to be renewed meanwhile.
fn execute(program: &[Vec<u8>], place: &Waiter) -> oneshot::Receiver<Result<(), CommandError>> {
    let words: Vec<OsString> = program.iter().cloned().map(OsString::from_vec).collect();
    let revision = place.header.as_ref().map_or(0, |header| header.revision);
    let mut command = machine::open_files::command(&words[0]);
    command
        .args(&words[1..])
        .env("ETCD_LOCK_KEY", OsStr::from_bytes(&place.key))
        .env("ETCD_LOCK_REV", revision.to_string());
    let (sender, receiver) = oneshot::channel();
    std::thread::spawn(move || {
        let outcome = command.status();
        // If nobody waits any more, the program is about to end.
        let _ = sender.send(judge(&words[0], outcome));
    });
    receiver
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
