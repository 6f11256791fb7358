//! `etcdctl` for the v2 API, over HTTP/1: what `ETCDCTL_API=2` selects.
//!
//! Flags, texts and exit codes are those of etcd 3.4's tool. Commands and flags that only this API has
//! select it without the variable, see [`crate::etcdctl`].
//!
//! Source: upstream 3.4 `etcdctl/ctlv2/`, `client/`.

mod auth;
mod health;
mod keys;
mod members;
mod node;
pub(crate) mod other_api;
mod session;
mod watch;

use clap::{ArgMatches, Command};
use cli::command_line::{CommandLine, UsageError};
use cli::flags::Given as _;
use cli::usage::Groups;
use cli::{CommandError, flags, say, show, usage};

use crate::offline::backup;

/// Exit code for an unknown command.
const EXIT_UNKNOWN: u8 = 3;
const VERSION: &str = "3.4.23";

/// Commands that the v3 API does not have.
const ONLY_HERE: [&str; 12] = [
    "backup",
    "cluster-health",
    "exec-watch",
    "ls",
    "mk",
    "mkdir",
    "rm",
    "rmdir",
    "set",
    "setdir",
    "update",
    "updatedir",
];

const GROUPS: Groups = &[
    (
        "Keys",
        &[
            "get",
            "ls",
            "mk",
            "mkdir",
            "rm",
            "rmdir",
            "set",
            "setdir",
            "update",
            "updatedir",
        ],
    ),
    ("Changes", &["exec-watch", "watch"]),
    ("Cluster", &["backup", "cluster-health", "member"]),
    ("Access", &["auth", "role", "user"]),
    ("More", &["help", "options"]),
];

/// Whether the command of a line that was read against [`table`] exists only in this API.
pub(crate) fn has_own_command(line: &CommandLine) -> bool {
    (line.path().first()).is_some_and(|name| ONLY_HERE.contains(name))
}

/// All commands and flags.
pub(crate) fn table() -> Command {
    Command::new("etcdctl")
        .about("A simple command line client for etcd, for its v2 API.")
        .args(session::flags())
        .arg(flags::switch("version", "print the version").short('v'))
        .subcommands(keys::commands())
        .subcommands(watch::commands())
        .subcommands([auth::auth(), auth::role(), auth::user()])
        .subcommands([backup::command(), health::command(), members::command()])
        .subcommand(Command::new("options").about("Show the global command-line flags"))
}

/// Commands that the v3 API does not have.
pub(super) fn commands_only_here() -> impl Iterator<Item = Command> {
    let commands = table().get_subcommands().cloned().collect::<Vec<_>>();
    let is_only_here = |command: &Command| ONLY_HERE.contains(&command.get_name());
    commands.into_iter().filter(is_only_here)
}

/// Runs the command of a line that was read against [`table`].
pub(crate) fn run(mut line: CommandLine) -> Result<(), CommandError> {
    if line.path().is_empty() && line.matches().is_ok_and(|given| given.is_on("version")) {
        say!("etcdctl version: {VERSION}\nAPI version: 2");
        return Ok(());
    }
    let given = usage::parse(&mut line, GROUPS).map_err(|why| match line.usage_error {
        Some(UsageError::UnknownCommand(_)) => why.with_code(EXIT_UNKNOWN),
        _ => why,
    })?;
    let Some((name, given)) = given.as_ref().and_then(ArgMatches::subcommand) else {
        return Ok(());
    };
    if name == "options" {
        show!("{}", usage::options(line.root()));
        return Ok(());
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|why| why.to_string())?;
    runtime.block_on(run_command(name, given))
}

async fn run_command(name: &str, given: &ArgMatches) -> Result<(), CommandError> {
    match name {
        "auth" | "role" | "user" => auth::run(name, given).await,
        "backup" => backup::run(given),
        "cluster-health" => health::run(given).await,
        "exec-watch" | "watch" => watch::run(name, given).await,
        "member" => members::run(given).await,
        key_command => keys::run(key_command, given).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use cli::command_line::Syntax;

    fn read(line: &str) -> CommandLine {
        let words: Vec<_> = line.split(' ').map(Into::into).collect();
        CommandLine::read(table(), Syntax::UrfaveCli, &words)
    }

    #[test]
    fn the_table_is_sound() {
        table().debug_assert();
        let grouped: usize = GROUPS.iter().map(|(_, names)| names.len()).sum();
        assert_eq!(grouped, table().get_subcommands().count() + 1);
    }

    #[test]
    fn h_is_short_for_help() {
        for line in ["h", "h set", "member h add", "user h"] {
            assert!(run(read(line)).is_ok(), "{line}");
        }
        assert!(run(read("x")).is_err());
    }

    #[test]
    fn flags_may_have_one_dash() {
        let line = read("-endpoints a ls -sort -r");
        assert_eq!(line.values("endpoints"), ["a"]);
        assert_eq!(line.values("sort"), ["true"]);
        assert_eq!(line.values("recursive"), ["true"]);
        assert_eq!(read("set -ttl=5 -- -ttl a").values("ttl"), ["5"]);
    }
}
