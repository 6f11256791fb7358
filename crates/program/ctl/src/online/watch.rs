//! `watch`: prints changes as they happen, or runs a command for each.

use std::ffi::OsString;
use std::io::BufRead as _;
use std::sync::Arc;

use clap::{Arg, ArgMatches, Command, value_parser};
use cli::command_line::{CommandLine, Syntax};
use cli::flags::{Given as _, number, rest, switch};
use cli::{CommandError, EXIT_INTERRUPTED, say};
use client::Channel;
use client::watch::Watch;
use proto::error;
use proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use tokio::sync::{broadcast, mpsc};

use super::session::Session;
use super::{end_of_prefix, txn};
use crate::print::Printer;

/// Lines and requests for progress that wait. The reader of standard input waits when it is full.
const WAITING_MAX: usize = 16;

pub(super) fn command() -> Command {
    Command::new("watch")
        .about("Watches events stream on keys or prefixes")
        .override_usage(
            "etcdctl watch [options] [key or prefix] [range_end] [--] [exec-command arg1 arg2 ...] [flags]",
        )
        .arg(rest())
        .arg(
            Arg::new("exec")
                .last(true)
                .num_args(1..)
                .hide(true)
                .value_parser(value_parser!(OsString)),
        )
        .args([
            switch("interactive", "Interactive mode").short('i'),
            switch("prefix", "Watch on a prefix if prefix is set"),
            switch("prev-kv", "get the previous key-value pair before the event happens"),
            switch("progress-notify", "get periodic watch progress notification from server"),
            number("rev", "Revision to start watching"),
        ])
}

/// One watch, and the command to run for its events.
struct Wanted {
    request: WatchCreateRequest,
    exec: Vec<OsString>,
}

/// Keys given by variables, for watches whose arguments name none.
struct FromVariables(Vec<Vec<u8>>);

pub(super) async fn run(given: &ArgMatches) -> Result<(), CommandError> {
    let variables = FromVariables::read()?;
    let session = Session::new(given)?;
    if given.is_on("interactive") {
        return interactive(&session, &variables).await;
    }
    // The parser does not tell a `--` at the end from none.
    if std::env::args_os()
        .next_back()
        .is_some_and(|last| last == "--")
    {
        return Err(CommandError::bad_args(
            "bad number of arguments (found separator --, but no commands)",
        ));
    }
    let wanted = wanted(given, &variables)?;
    let channel = session.channel().await?;
    follow(&channel, session.printer, wanted, None).await?;
    let why = "watch is canceled by the server".to_owned();
    Err(CommandError::from(why).with_code(EXIT_INTERRUPTED))
}

impl FromVariables {
    fn read() -> Result<Self, CommandError> {
        let read = |name| {
            std::env::var_os(name)
                .unwrap_or_default()
                .into_encoded_bytes()
        };
        let (key, end) = (read("ETCDCTL_WATCH_KEY"), read("ETCDCTL_WATCH_RANGE_END"));
        match (key.is_empty(), end.is_empty()) {
            (true, true) => Ok(FromVariables(Vec::new())),
            (true, false) => Err(CommandError::bad_args(format!(
                "ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END={}",
                go::quote(&end)
            ))),
            (false, true) => Ok(FromVariables(vec![key])),
            (false, false) => Ok(FromVariables(vec![key, end])),
        }
    }
}

/// The watch that the flags describe.
fn wanted(given: &ArgMatches, variables: &FromVariables) -> Result<Wanted, CommandError> {
    let mut args = given.args();
    if !variables.0.is_empty() {
        if !args.is_empty() {
            return Err(CommandError::bad_args(
                "bad number of arguments (found conflicting environment key)",
            ));
        }
        args.clone_from(&variables.0);
    }
    let is_prefix = given.is_on("prefix");
    let (key, range_end) = match args.as_slice() {
        [key] if is_prefix && key.is_empty() => (vec![0], vec![0]),
        [key] if is_prefix => (key.clone(), end_of_prefix(key)),
        [key] => (key.clone(), Vec::new()),
        [_, _] if is_prefix => {
            let why = "`range_end` and `--prefix` are mutually exclusive";
            return Err(CommandError::bad_args(why));
        }
        [key, end] => (key.clone(), end.clone()),
        _ => return Err(CommandError::bad_args("bad number of arguments")),
    };
    let exec = given.get_many::<OsString>("exec").unwrap_or_default();
    Ok(Wanted {
        request: WatchCreateRequest {
            key: key.into(),
            range_end: range_end.into(),
            start_revision: given.number("rev"),
            progress_notify: given.is_on("progress-notify"),
            prev_kv: given.is_on("prev-kv"),
            ..WatchCreateRequest::default()
        },
        exec: exec.cloned().collect(),
    })
}

/// Prints what a watch sees, until the server ends it.
async fn follow(
    channel: &Channel,
    printer: Printer,
    Wanted { request, exec }: Wanted,
    mut progress: Option<broadcast::Receiver<()>>,
) -> Result<(), CommandError> {
    let mut watch = Watch::new(channel, request);
    loop {
        let asked = async {
            match &mut progress {
                Some(progress) => progress.recv().await.is_ok(),
                None => std::future::pending().await,
            }
        };
        let answer = tokio::select! {
            answer = watch.next() => answer?,
            is_asked = asked => {
                if is_asked { watch.ask_for_progress() } else { progress = None }
                continue;
            }
        };
        if answer.canceled {
            eprintln!("watch was canceled ({})", reason(&answer));
        }
        let revision = answer.header.as_ref().map_or(0, |header| header.revision);
        if answer.events.is_empty() && !answer.canceled {
            say!("progress notify: {revision}");
        }
        printer.print(&answer)?;
        if !exec.is_empty() {
            execute(&exec, &answer, revision)?;
        }
        if answer.canceled {
            return Ok(());
        }
    }
}

/// Source: upstream `client/v3/watch.go`, `WatchResponse.Err`.
pub(super) fn reason(answer: &WatchResponse) -> String {
    match answer.cancel_reason.as_str() {
        _ if answer.compact_revision != 0 => error::COMPACTED.text.to_owned(),
        // The watch was refused, not ended.
        reason if answer.created => reason.to_owned(),
        "" => error::FUTURE_REV.text.to_owned(),
        reason if error::ALL.iter().any(|known| known.text == reason) => reason.to_owned(),
        reason => format!("rpc error: code = FailedPrecondition desc = {reason}"),
    }
}

/// Runs the command once for each event.
fn execute(exec: &[OsString], answer: &WatchResponse, revision: i64) -> Result<(), CommandError> {
    for event in &answer.events {
        let pair = event.kv.clone().unwrap_or_default();
        let mut program = machine::open_files::command(&exec[0]);
        program
            .args(&exec[1..])
            .env("ETCD_WATCH_REVISION", revision.to_string())
            .env(
                "ETCD_WATCH_EVENT_TYPE",
                format!("{:?}", event.r#type().as_str_name()),
            )
            .env("ETCD_WATCH_KEY", go::quote(&pair.key))
            .env("ETCD_WATCH_VALUE", go::quote(&pair.value));
        let why = match program.status() {
            Ok(status) if status.success() => continue,
            Ok(status) => status.to_string().replace("status: ", "status "),
            Err(why) => why.to_string(),
        };
        let words: Vec<String> = exec
            .iter()
            .map(|word| go::quote(word.as_encoded_bytes()))
            .collect();
        let why = format!("command [{}] error ({why})", words.join(" "));
        return Err(CommandError::bare(why, 1));
    }
    Ok(())
}

/// Reads commands from standard input: `watch` with its flags, and `progress`.
async fn interactive(session: &Session, variables: &FromVariables) -> Result<(), CommandError> {
    let channel = Arc::new(session.channel().await?);
    let (progress, _) = broadcast::channel(WAITING_MAX);
    let (sender, mut lines) = mpsc::channel(WAITING_MAX);
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().lines() {
            if sender.blocking_send(line).is_err() {
                return;
            }
        }
    });
    while let Some(line) = lines.recv().await {
        let failed = |why: &dyn std::fmt::Display| {
            CommandError::bad_input(format!("error reading watch request line: {why}"))
        };
        let line = line.map_err(|why| failed(&why))?;
        let words = txn::words(&line)?;
        match words.first().and_then(|word| word.to_str()) {
            Some("watch") if words.len() == 1 && variables.0.is_empty() => {
                eprintln!("Invalid command {line} (command type or key is not provided)");
            }
            Some("watch") => {
                let given = CommandLine::read(command(), Syntax::Cobra, &words[1..]).matches();
                let given = given.map_err(CommandError::bad_args)?;
                match self::wanted(&given, variables) {
                    Ok(wanted) => {
                        let (channel, printer) = (channel.clone(), session.printer);
                        let progress = progress.subscribe();
                        tokio::spawn(async move {
                            let outcome = follow(&channel, printer, wanted, Some(progress)).await;
                            if let Err(why) = outcome {
                                eprintln!("Error: {}", why.text);
                            }
                        });
                    }
                    Err(why) => eprintln!("Invalid command {line} ({})", why.text),
                }
            }
            // Without a watch there is nobody to ask.
            Some("progress") => _ = progress.send(()),
            Some(_) => eprintln!("Invalid command {line} (only support watch)"),
            None => eprintln!("Invalid command: {line} (watch and progress supported)"),
        }
    }
    Err(CommandError::bad_input(
        "error reading watch request line: EOF",
    ))
}
