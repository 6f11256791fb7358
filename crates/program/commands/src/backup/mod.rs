//! `quorate backup`: the table of commands. `backup` makes the decisions; `docs/operate/backup.md` is the manual.

mod changes;
mod list;
mod new_cluster;
mod owner;
mod restore;
mod snapshot;
mod undo;
mod verify;

use clap::ArgMatches;
use cli::CommandError;

use crate::repository::check_repeated_flags;
use crate::table::{Action, Connection, Invocation, Row};

pub(crate) const ROW: Row = Row {
    name: "backup",
    summary: "List, verify and restore backups; undo changes",
    usage: "COMMAND [flags]",
    description: "\
Works with the continuous backups that members write to the repository in `--backup-url`. They
allow point-in-time recovery of a whole cluster or of selected keys.",
    connection: Connection::Unused(&[]),
    exit_statuses: &[
        (0, "Success"),
        (1, "The command failed, or a flag is invalid"),
        (128, "Invalid or conflicting arguments"),
    ],
    action: Action::Subcommands(&[list::ROW, verify::ROW, restore::ROW, undo::ROW]),
    ..Row::DEFAULT
};

/// Runs a subcommand after the checks that all of them share.
fn checked(
    call: &Invocation<'_>,
    run: impl FnOnce(&ArgMatches) -> Result<(), CommandError>,
) -> Result<(), CommandError> {
    if !call.args().is_empty() {
        return Err(CommandError::bad_args(format!(
            "{} takes only flags; write --from before the URL, and put a time in quotes",
            call.line.name()
        )));
    }
    check_repeated_flags(call.line)?;
    cli::memory::watched(|| run(call.given))
}
