//! The arguments of `quorate console`. They are those of `etcdctl`, with its variables and defaults.

use std::ffi::OsString;

use clap::Command;
use cli::flags::{self, Given as _};
use cli::{CommandError, say};
use ctl::session::Session;

use super::own;

const HELP: &str = "\
Serves the console on 127.0.0.1, in front of a cluster of Quorate or etcd, and prints a link to it. The
program keeps the certificate and the password; the browser needs neither. A link works once.

Variables and defaults of etcdctl count, as for its commands.";

/// The command, for completion and the manual page too.
pub(crate) fn command() -> Command {
    Command::new("console")
        .about("Shows a cluster in the browser")
        .after_help(HELP)
        .arg(flags::number(
            "port",
            "the port on 127.0.0.1 (default: any free one)",
        ))
}

pub(crate) fn run(args: &[OsString]) -> Result<(), CommandError> {
    let Some(given) = &own::read(command(), args)? else {
        return Ok(());
    };
    let port = u16::try_from(given.number("port"));
    let port = port.map_err(|_| "--port is a number from 0 to 65535".to_owned())?;
    let announce = |link: &str| say!("Open this link, which works once: {link}");
    let Err(why) = console::standalone::run(Session::new(given)?.options, port, announce);
    Err(why.into())
}
