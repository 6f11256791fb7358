//! `quorate server`, the default command: runs a member or the v2 proxy.

use std::process::ExitCode;

use clap::{Arg, ArgAction};
use config::{Env, Outcome};

use crate::table::{Action, Row};
use crate::{Allocator, daemon};

pub(crate) const ROW: Row = Row {
    name: "server",
    summary: "Run a member (the default command)",
    description: "\
Runs a member in the foreground. The word `server` is optional. The flags are those of etcd, and
each can also be set by a variable: `--data-dir` is `ETCD_DATA_DIR`. With `--config-file`, all
other flags and variables are ignored.

On SIGINT or SIGTERM the member shuts down cleanly and then terminates by that signal.",
    flags,
    usage_status: 2,
    examples: &[
        (
            "Run a single member on localhost:2379",
            "quorate server --data-dir demo.etcd",
        ),
        (
            "Read the options from a YAML file",
            "quorate server --config-file /etc/etcd/etcd.yml",
        ),
    ],
    exit_statuses: &[
        (0, "The member was removed from its cluster"),
        (1, "Invalid configuration, or a fatal error"),
        (2, "Invalid flag"),
        (
            66,
            "The data directory disappeared; etcd.service does not restart the member",
        ),
    ],
    action: Action::Server,
    ..Row::DEFAULT
};

/// For completion only: `config` parses the options.
fn flags() -> Vec<Arg> {
    let flag = |(name, help, takes_value): (&'static str, &'static str, bool)| {
        let flag = Arg::new(name).long(name).help(help);
        match takes_value {
            true => flag.value_name("value"),
            false => flag.action(ArgAction::SetTrue),
        }
    };
    config::current_options().map(flag).collect()
}

pub(crate) fn run(args: &[String], allocator: Allocator) -> ExitCode {
    (allocator.use_small_pages)();
    match config::read(args, &Env::of_this_process()) {
        Outcome::Exit(exit) => exit.act(),
        Outcome::Run(config, notes) => daemon::serve(allocator, *config, &notes),
    }
}
