//! `quorate completion`: prints a shell completion script.

use clap::Command;
use cli::{CommandError, flags};

use crate::table::{self, Action, Invocation, Row};

pub(crate) const ROW: Row = Row {
    name: "completion",
    summary: "Print a shell completion script",
    usage: "bash|zsh|fish|powershell [quorate|etcd|etcdctl|etcdutl]",
    description: "Prints the script for a shell and a program name, by default `quorate`. The
        packages install the scripts for bash, zsh and fish.",
    flags: || vec![flags::rest()],
    examples: &[(
        "Enable completion in bash",
        "quorate completion bash > /etc/bash_completion.d/quorate",
    )],
    exit_statuses: &[
        (0, "Success"),
        (1, "Unknown shell, program or flag"),
        (128, "Wrong number of arguments"),
    ],
    action: Action::Run(run),
    ..Row::DEFAULT
};

fn run(call: &Invocation<'_>) -> Result<(), CommandError> {
    match &call.args()[..] {
        [shell] => cli::completion::print(shell, table_of("quorate")?),
        [shell, program] => cli::completion::print(shell, table_of(program)?),
        _ => Err(CommandError::bad_args(format!(
            "usage: quorate completion {}",
            ROW.usage
        ))),
    }
}

pub(crate) fn table_of(program: &str) -> Result<Command, String> {
    let server = |name| Command::new(name).args((crate::server::ROW.flags)());
    // clap adds a `help` command that completes the names of the others.
    let rows = table::rows().filter(|row| row.name != "help");
    match program {
        "quorate" => Ok(server("quorate")
            .subcommands(rows.map(|row| row.command().args(row.connection_flags())))),
        "etcd" => Ok(server("etcd").disable_help_flag(true)),
        "etcdctl" => Ok(ctl::etcdctl::table()),
        "etcdutl" => Ok(ctl::etcdutl::table()),
        _ => Err(format!(
            "unknown program {program:?}: expected quorate, etcd, etcdctl or etcdutl"
        )),
    }
}
