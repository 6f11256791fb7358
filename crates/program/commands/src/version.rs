//! `quorate version`: the same output as `--version`.

use crate::table::{Action, Row};

pub(crate) const ROW: Row = Row {
    name: "version",
    summary: "Print the version",
    usage: "",
    description: "Prints the four lines of `etcd --version`, then the version of Quorate.",
    examples: &[("Show the version", "quorate version")],
    exit_statuses: &[(0, "Success"), (1, "Invalid command line")],
    action: Action::Run(|_| {
        cli::show!("{}", config::version());
        Ok(())
    }),
    ..Row::DEFAULT
};
