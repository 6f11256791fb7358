//! `quorate host`: the table of commands.

mod drain;
mod fleet;
mod forget;
mod leave;
mod list;

use crate::table::{Action, Connection, Row};

pub(crate) const ROW: Row = Row {
    name: "host",
    summary: "List, drain and forget the hosts that run an agent",
    usage: "COMMAND [flags]",
    description: "\
Manages the application hosts that the cluster knows. A host is named as NAME, or as GROUP/NAME if
several groups have that name.",
    connection: Connection::Used(&[]),
    exit_statuses: list::ROW.exit_statuses,
    action: Action::Subcommands(&[
        list::ROW,
        drain::DRAIN,
        drain::UNDRAIN,
        leave::ROW,
        forget::ROW,
    ]),
    ..Row::DEFAULT
};
