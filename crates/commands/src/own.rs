//! Shared parts of the commands that etcd lacks. Their flags for the cluster are those of `etcdctl`,
//! with its variables and defaults.

use std::ffi::OsString;

use clap::{ArgMatches, Command};
use cli::line::{Line, Syntax};
use cli::{CommandError, usage};
use ctl::session;

/// Flags of `etcdctl` that mean nothing here.
const UNUSED: [&str; 5] = [
    "command-timeout",
    "hex",
    "max-recv-bytes",
    "max-request-bytes",
    "write-out",
];

/// A command of `quorate` with the flags that reach a cluster.
pub(crate) fn with_cluster_flags(command: Command) -> Command {
    let flags = session::flags().into_iter();
    command.args(flags.map(|flag| {
        let is_unused = UNUSED.contains(&flag.get_id().as_str());
        flag.hide(is_unused)
    }))
}

/// Reads the arguments behind the name of a command of `quorate`. `None`: the help was printed.
pub(crate) fn read(
    command: Command,
    args: &[OsString],
) -> Result<Option<ArgMatches>, CommandError> {
    read_below(with_cluster_flags(Command::new("quorate")), command, args)
}

/// The same for a command that reaches no cluster. Its help leaves out those flags.
pub(crate) fn read_offline(
    command: Command,
    args: &[OsString],
) -> Result<Option<ArgMatches>, CommandError> {
    let root = with_cluster_flags(Command::new("quorate"));
    read_below(root.mut_args(|flag| flag.hide(true)), command, args)
}

fn read_below(
    root: Command,
    command: Command,
    args: &[OsString],
) -> Result<Option<ArgMatches>, CommandError> {
    let words = [&[command.get_name().into()], args].concat();
    let table = root.subcommand(command);
    let mut line = Line::read(table, Syntax::Cobra, &words);
    session::apply_environment(&mut line, std::env::vars_os())?;
    let given = usage::parse(&mut line, &[])?;
    Ok(given.map(|given| super::chosen(&given).1.clone()))
}

/// Runs a command that may last, with a log on standard error.
pub(super) fn with_log(
    work: impl Future<Output = Result<(), CommandError>>,
) -> Result<(), CommandError> {
    let log = logging::Logger::open(&logging::LogConfig::default());
    log.map_err(|why| format!("cannot open the log: {why}"))?
        .install();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime
        .map_err(|why| format!("no event loop: {why}"))?
        .block_on(work)
}
