//! `quorate keys`: the table of commands. The `keys` crate has their logic.

mod diff;
mod export;
mod files;
mod history;
mod import;

use cli::CommandError;
use ctl::session::Session;

use crate::local::connection;
use crate::table::{Action, Connection, Invocation, Row};

pub(crate) const ROW: Row = Row {
    name: "keys",
    summary: "Show the history of keys; export, diff and import them",
    usage: "COMMAND [flags]",
    description: "\
Shows who changed a key, and keeps configuration in files. These commands also work against etcd.",
    connection: Connection::Used(&[]),
    exit_statuses: &[(0, "Success"), (2, "A flag is invalid")],
    // As for diff(1), where 1 means that there are differences.
    usage_status: 2,
    action: Action::Subcommands(&[history::ROW, export::ROW, diff::ROW, import::ROW]),
    ..Row::DEFAULT
};

/// Refuses the flags that `--dir` would override, so that an import cannot reach another cluster,
/// or have more permissions, than its command line says. Variables and defaults are overridden.
fn session(call: &Invocation<'_>) -> Result<Session, CommandError> {
    if let Some(flag) = connection::flag_overridden_by_dir(call) {
        let why = format!("--dir conflicts with --{flag}: it connects as root to its own member");
        return Err(CommandError::from(why).with_code(files::EXIT_TROUBLE));
    }
    connection::session(call)
}
