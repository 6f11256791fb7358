//! The arguments of `quorate console`. They are those of `etcdctl`, with its variables and defaults.

use std::ffi::OsString;

use clap::Command;

use super::session::{self, Session};
use super::variables;
use crate::defaults::Defaults;
use crate::flags::{self, Given as _};
use crate::line::{Line, Syntax};
use crate::print::say;
use crate::{CommandError, usage};

/// Flags of `etcdctl` that mean nothing here.
const UNUSED: [&str; 5] = [
    "command-timeout",
    "hex",
    "max-recv-bytes",
    "max-request-bytes",
    "write-out",
];

const HELP: &str = "\
Serves the console on 127.0.0.1, in front of a cluster of Quorate or etcd, and prints a link to it. The
program keeps the certificate and the password; the browser needs neither. A link works once.

Variables and defaults of etcdctl count, as for its commands.";

/// The command, for completion and the manual page too.
pub(crate) fn command() -> Command {
    let flags = session::flags().into_iter().map(|flag| {
        let is_unused = UNUSED.contains(&flag.get_id().as_str());
        flag.global(false).hide(is_unused)
    });
    Command::new("console")
        .about("Shows a cluster in the browser")
        .after_help(HELP)
        .args(flags)
        .arg(flags::number(
            "port",
            "the port on 127.0.0.1 (default: any free one)",
        ))
}

pub(crate) fn run(args: &[OsString]) -> Result<(), CommandError> {
    let words = [&["console".into()], args].concat();
    let table = Command::new("quorate").subcommand(command());
    let mut line = Line::read(table, Syntax::Cobra, &words);
    Defaults::read()?.apply(&mut line);
    for warning in variables::apply(&mut line, std::env::vars_os())? {
        eprintln!("warning: {warning}");
    }
    let Some(given) = usage::parse(&mut line, &[])? else {
        return Ok(());
    };
    let (_, given) = super::chosen(&given);
    let port = u16::try_from(given.number("port"));
    let port = port.map_err(|_| "--port is a number from 0 to 65535".to_owned())?;
    let announce = |link: &str| say!("Open this link, which works once: {link}");
    let Err(why) = console::standalone::run(Session::new(given)?.options, port, announce);
    Err(why.into())
}
