//! `service register`: keeps an instance registered until a signal comes, or while a command runs.

use std::ffi::OsString;
use std::time::Duration;

use clap::{Arg, ArgMatches};
use cli::CommandError;
use cli::flags::{self, Given as _};
use ctl::session::Session;
use services::register::{FIELDS, Registrar, Registration, Relay};
use services::{Counters, Source};

use super::child::Child;
use super::socket;
use crate::local::agent::host::host_id;
use crate::runtime::with_log;
use crate::shared_flags::{services_prefix_flag, services_prefixes};
use crate::table::{Action, Connection, Row};

pub(super) const ROW: Row = Row {
    name: "register",
    summary: "Register a service instance and check its health",
    usage: "NAME HOST:PORT [flags] [-- COMMAND ARGUMENT...]",
    description: "\
Keeps an instance registered until this process is interrupted, and registers it again after a
cluster outage. With a COMMAND, the registration lasts as long as that command: signals are
forwarded to it, and its exit status is returned. At SIGTERM, a passing instance is first withdrawn,
and the command gets the signal after --stop-delay, or at a second SIGTERM.",
    flags,
    connection: Connection::Used(&[]),
    examples: &[
        (
            "Register a server while it runs and passes its health check",
            "quorate service register web 10.0.0.7:8080 \\\n    \
             --check http://10.0.0.7:8080/health -- ./my-server",
        ),
        (
            "Register a database that is already running",
            "quorate service register db 10.0.0.8:5432 --check tcp://10.0.0.8:5432",
        ),
    ],
    exit_statuses: &[
        (0, "Stopped by a signal, or COMMAND succeeded"),
        (1, "The cluster rejected the user, or a flag is invalid"),
        (2, "No endpoints"),
        (126, "COMMAND cannot be executed"),
        (127, "COMMAND was not found"),
        (128, "Invalid or conflicting arguments"),
    ],
    action: Action::Run(|call| with_log(run(call.given, call.words))),
    ..Row::DEFAULT
};

fn flags() -> Vec<Arg> {
    let fields = FIELDS
        .iter()
        .map(|field| match (field.kind, field.default) {
            ("bool", _) => flags::switch(field.name, field.help),
            ("stringArray", _) => flags::repeated(field.name, field.help),
            (kind, "") => flags::text(field.name, field.help).value_name(kind),
            (kind, default) => flags::text(field.name, field.help)
                .value_name(kind)
                .default_value(default),
        });
    let delay = flags::duration(
        "stop-delay",
        "time for clients to notice the withdrawal before COMMAND gets SIGTERM",
    );
    fields
        .chain([
            delay.default_value("5s"),
            socket::flag(),
            flags::rest(),
            services_prefix_flag(),
        ])
        .collect()
}

/// `words` are all arguments: only they show where `--` stands.
async fn run(given: &ArgMatches, words: &[OsString]) -> Result<(), CommandError> {
    let dashes = words.iter().position(|word| word == "--");
    let program = dashes.map_or(&[][..], |at| &words[at + 1..]);
    let args = given.args();
    let [name, address] = &args[..args.len().saturating_sub(program.len())] else {
        return Err(CommandError::bad_args(format!(
            "usage: quorate service register {}",
            ROW.usage
        )));
    };
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let mut pairs = vec![
        ("name".to_owned(), text(name)),
        ("address".to_owned(), text(address)),
    ];
    for field in FIELDS {
        let values = given.get_raw(field.name).unwrap_or_default();
        pairs.extend(values.map(|value| (field.name.to_owned(), text(value.as_encoded_bytes()))));
    }
    let registration = Registration::new(&pairs).map_err(CommandError::bad_args)?;
    let (counters, source) = (Counters::default(), std::cell::OnceCell::new());
    let registrar = match socket::chosen(given) {
        Some(socket) => {
            let relay = Relay::new(socket, &pairs, &registration);
            Registrar::through(relay, &counters, registration)
        }
        None => {
            let options = Session::new(given)?.options;
            // Any other user may be registering the instance of another machine.
            let host = host_id(&options).filter(|host| host.group().is_some());
            let lasting = Source::lasting(options)?;
            let source = source.get_or_init(|| lasting);
            Registrar::new(
                source,
                &counters,
                &services_prefixes(given)?,
                registration,
                host,
            )
        }
    };
    let mut child = Child::catch_signals()?;
    let lasting = async {
        let begun = tokio::select! {
            begun = registrar.begin(!program.is_empty()) => begun,
            ended = child.wait() => return Some(ended),
        };
        if let Err(why) = begun
            .map_err(Into::into)
            .and_then(|()| child.start(program))
        {
            return Some(Err(why));
        }
        tokio::select! {
            never = registrar.run() => never,
            ended = child.wait_unless_terminated() => ended,
        }
    };
    if let Some(ended) = lasting.await {
        registrar.end().await;
        return ended;
    }

    // The delay runs beside the withdrawal, so that an unreachable cluster does not add to it.
    let delay = if registrar.is_passing() {
        given.duration("stop-delay")
    } else {
        Duration::ZERO
    };
    let stop = async {
        if let Ok(Some(ended)) = tokio::time::timeout(delay, child.wait_unless_terminated()).await {
            return ended;
        }
        child.terminate();
        child.wait().await
    };
    tokio::join!(registrar.end(), stop).1
}
