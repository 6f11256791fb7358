//! `service register`: keeps an instance registered until a signal comes, or while a command runs.

use std::ffi::OsString;

use clap::{ArgMatches, Command};
use cli::CommandError;
use cli::flags::{self, Given as _};
use ctl::session::Session;
use services::Source;
use services::register::{FIELDS, Registrar, Registration};

use super::child::Child;

const USAGE: &str = "quorate service register NAME HOST:PORT [flags] [-- COMMAND ARGUMENT...]";

const HELP: &str = "\
It registers again after an outage. With a command it lasts as long as the command, passes signals on to
it, and ends with its exit code. Without one it lasts until it is interrupted.

  quorate service register web 10.0.0.7:8080 --check http://10.0.0.7:8080/health -- ./my-server";

pub(super) fn command() -> Command {
    let flags = FIELDS
        .iter()
        .map(|field| match (field.kind, field.default) {
            ("bool", _) => flags::switch(field.name, field.help),
            ("stringArray", _) => flags::repeated(field.name, field.help),
            (kind, "") => flags::text(field.name, field.help).value_name(kind),
            (kind, default) => flags::text(field.name, field.help)
                .value_name(kind)
                .default_value(default),
        });
    Command::new("register")
        .about("Registers an instance of a service, and checks its health")
        .override_usage(USAGE)
        .after_help(HELP)
        .arg(flags::rest())
        .arg(super::prefix_flag())
        .args(flags)
}

/// `words` are all arguments: only they show where `--` stands.
pub(super) async fn run(given: &ArgMatches, words: &[OsString]) -> Result<(), CommandError> {
    let dashes = words.iter().position(|word| word == "--");
    let program = dashes.map_or(&[][..], |at| &words[at + 1..]);
    let args = given.args();
    let [name, address] = &args[..args.len().saturating_sub(program.len())] else {
        return Err(CommandError::bad_args(format!("usage: {USAGE}")));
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
    let source = Source::new(Session::new(given)?.options)?;
    let registrar = Registrar::new(&source, &super::prefix(given)?, registration);
    let mut child = Child::catch_signals()?;
    let lasting = async {
        tokio::select! {
            begun = registrar.begin() => begun?,
            ended = child.wait() => return ended,
        }
        child.start(program)?;
        tokio::select! {
            never = registrar.run() => match never {},
            ended = child.wait() => ended,
        }
    };
    let ended = lasting.await;
    registrar.end().await;
    ended
}
