//! `quorate backup`: the table of commands. `backup` makes the decisions; `docs/backup.md` is the manual.

mod bump;
mod changes;
mod copies;
mod founding;
mod list;
mod restore;
mod scratch;
mod snapshot;
mod source;
mod times;
mod undo;
mod verify;

use std::ffi::OsString;

use clap::{Arg, ArgAction, Command};
use cli::CommandError;
use cli::flags::{repeated, switch, text, unsigned};
use cli::line::{Line, Syntax};

use crate::{chosen, own};

/// Dropping a value of these flags would select other data or other members than the user meant.
const NEVER_OVERRIDDEN: [&str; 6] = [
    "at",
    "revision",
    "index",
    "line",
    "initial-cluster",
    "kubernetes-prefix",
];

fn source_flags() -> [Arg; 5] {
    [
        repeated(
            "from",
            "the members' --backup-url (default $ETCD_BACKUP_URL); repeat it for copies of one repository",
        ),
        repeated(
            "identity",
            "file with the secret key of age, for encrypted backups",
        )
        .short('i'),
        text(
            "credentials-file",
            "file with the bucket's credentials, instead of variables",
        ),
        switch(
            "use-metadata",
            "without credentials, ask the cloud's metadata address",
        ),
        unsigned("line", "number of a line of history, as `list` shows it"),
    ]
}

fn point_flags() -> [Arg; 5] {
    [
        text(
            "at",
            "a time, such as \"2026-12-26 14:03:07\" or \"10 minutes ago\"; local unless it has a zone",
        ),
        unsigned("revision", "a revision of the v3 keys"),
        unsigned("index", "an index of the log, as messages name it"),
        text(
            "occurrence",
            "earlier or later, for a time that a member's clock has shown twice",
        ),
        switch(
            "allow-unverified",
            "if no base can be trusted after a corruption alarm, take the newest anyway",
        ),
    ]
}

/// The commands, for completion and the manual page too.
pub(crate) fn command() -> Command {
    let with_point = |command: Command| command.args(point_flags());
    let commands = [
        list::command(),
        verify::command(),
        with_point(restore::command()),
        with_point(undo::command()),
    ];
    Command::new("backup")
        .about("Shows, checks and restores the backups of --backup-url")
        .after_help("A member makes backups if it has --backup-url.")
        .subcommands(commands.map(|command| command.args(source_flags()).arg(cli::flags::rest())))
}

/// Reports each single-valued flag that has several different values.
fn check_repeated_flags(args: &[OsString]) -> Result<(), CommandError> {
    let line = Line::read(own::with_cluster_flags(command()), Syntax::Cobra, args);
    let flags = line.command().get_arguments();
    for flag in flags.filter(|flag| !matches!(flag.get_action(), ArgAction::Append)) {
        let name = flag.get_id().as_str();
        if line.values(name).windows(2).all(|pair| pair[0] == pair[1]) {
            continue;
        }
        let why = format!("--{name} is repeated with different values");
        if NEVER_OVERRIDDEN.contains(&name) {
            return Err(CommandError::bad_args(format!("{why}; give it once")));
        }
        eprintln!("warning: {why}; only the last is used");
    }
    Ok(())
}

pub(crate) fn run(args: &[OsString]) -> Result<(), CommandError> {
    let read = match args.iter().any(|arg| arg == "undo") {
        true => own::read,
        false => own::read_offline,
    };
    let Some(given) = read(command(), args)? else {
        return Ok(());
    };
    let (name, given) = chosen(&given);
    if !cli::flags::Given::args(given).is_empty() {
        return Err(CommandError::bad_args(format!(
            "backup {name} takes only flags; write --from before the URL, and put a time into quotes"
        )));
    }
    check_repeated_flags(args)?;
    match name {
        "list" => list::run(given),
        "verify" => verify::run(given),
        "restore" => restore::run(given),
        _ => undo::run(given),
    }
}
