//! `etcdctl` for the v2 API, over HTTP/1: what `ETCDCTL_API=2` selects.
//!
//! Flags, texts and exit codes are those of etcd 3.4's tool. Commands that only this API has also
//! run without the variable, see [`is_meant`]. Source: upstream 3.4 `etcdctl/ctlv2/`, `client/`.

mod auth;
mod health;
mod keys;
mod members;
mod node;
mod session;
mod watch;

use std::ffi::{OsStr, OsString};

use clap::error::{ContextKind, ErrorKind};
use clap::{Arg, ArgMatches, Command};

use crate::print::{say, show};
use crate::usage::Groups;
use crate::{Failure, flags, usage};

/// Exit code for an unknown command.
const EXIT_UNKNOWN: u8 = 3;
const NO_BACKUP: &str = "backup copies files in etcd's format, and does not exist here. Use \
    \"ETCDCTL_API=3 etcdctl snapshot save FILE\": a snapshot of Quorate has the keys and users of both APIs.";
const VERSION: &str = "3.4.23";

/// Commands that the v3 API does not have.
const ONLY_HERE: [&str; 11] = [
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
    ("Cluster", &["cluster-health", "member"]),
    ("Access", &["auth", "role", "user"]),
    ("More", &["help", "options"]),
];

/// Whether these arguments are meant for the v2 API: the variable `ETCDCTL_API` says so, or the
/// command exists only there.
///
/// # Errors
/// The variable names an unknown version.
pub(crate) fn is_meant(args: &[OsString], api: Option<&OsStr>) -> Result<bool, Failure> {
    match api.and_then(OsStr::to_str).unwrap_or_default() {
        "2" => return Ok(true),
        "" | "3" => {}
        other => return Err(Failure::bare(format!("unsupported API version {other}"), 1)),
    }
    let table = table();
    let mut is_value = false;
    for arg in args.iter().map(|arg| arg.to_string_lossy()) {
        match arg.strip_prefix('-') {
            _ if std::mem::take(&mut is_value) => {}
            None => return Ok(ONLY_HERE.contains(&&*arg)),
            Some(flag) => {
                let flag = flag.trim_start_matches('-');
                let is_named = |arg: &&Arg| {
                    let short = arg.get_short().map(String::from);
                    arg.get_long() == Some(flag) || short.as_deref() == Some(flag)
                };
                // Flags of the v3 API that are unknown here take values, but for a few.
                let known = table.get_arguments().find(is_named);
                is_value = match known {
                    Some(known) => !known.is_require_equals_set(),
                    None => !flag.contains('=') && !flag.starts_with("insecure") && flag != "hex",
                };
            }
        }
    }
    Ok(false)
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
        .subcommands([health::command(), members::command()])
        .subcommand(Command::new("options").about("Show the global command-line flags"))
}

/// Commands that the v3 API does not have.
pub(super) fn commands_only_here() -> impl Iterator<Item = Command> {
    let commands = table().get_subcommands().cloned().collect::<Vec<_>>();
    let is_only_here = |command: &Command| ONLY_HERE.contains(&command.get_name());
    commands.into_iter().filter(is_only_here)
}

/// Runs the command named by `args`.
pub(crate) fn run(args: &[OsString]) -> Result<(), Failure> {
    let table = table();
    let mut args = with_two_dashes(&table, args);
    let texts: Vec<String> = args
        .iter()
        .map(|arg| arg.to_string_lossy().into_owned())
        .collect();
    let named = std::iter::once(OsString::from("etcdctl")).chain(args.clone());
    let given = match table.clone().try_get_matches_from(named) {
        Ok(given) => given,
        Err(error) => {
            let unknown = error.get(ContextKind::InvalidSubcommand);
            let unknown = unknown.map(ToString::to_string).unwrap_or_default();
            match (unknown.as_str(), args.iter().position(|arg| arg == "h")) {
                ("h", Some(at)) => {
                    args[at] = "help".into();
                    return run(&args);
                }
                ("backup", _) if !args.iter().any(|arg| table.find_subcommand(arg).is_some()) => {
                    return Err(Failure::bare(NO_BACKUP, EXIT_UNKNOWN));
                }
                _ => {}
            }
            let answer = usage::answer(&table, GROUPS, &texts, &error);
            return match error.kind() {
                ErrorKind::InvalidSubcommand => answer.map_err(|why| why.with_code(EXIT_UNKNOWN)),
                _ => answer,
            };
        }
    };
    if flags::Given::is_on(&given, "version") {
        say!("etcdctl version: {VERSION}\nAPI version: 2");
        return Ok(());
    }
    let help = || {
        show!("{}", usage::of(&table, GROUPS, &texts));
        Ok(())
    };
    let (name, given) = match given.subcommand() {
        None => return help(),
        Some(("options", _)) => {
            show!("{}", usage::options(&table));
            return Ok(());
        }
        Some(command) => command,
    };
    let has_commands = table
        .find_subcommand(name)
        .is_some_and(Command::has_subcommands);
    if has_commands && given.subcommand().is_none() {
        return help();
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|why| why.to_string())?;
    runtime.block_on(run_command(name, given))
}

async fn run_command(name: &str, given: &ArgMatches) -> Result<(), Failure> {
    match name {
        "auth" | "role" | "user" => auth::run(name, given).await,
        "cluster-health" => health::run(given).await,
        "exec-watch" | "watch" => watch::run(name, given).await,
        "member" => members::run(given).await,
        key_command => keys::run(key_command, given).await,
    }
}

/// Go's flags may begin with one dash, whatever their length: `-sort`.
fn with_two_dashes(table: &Command, args: &[OsString]) -> Vec<OsString> {
    let mut known = Vec::new();
    let mut commands = vec![table];
    while let Some(command) = commands.pop() {
        known.extend(
            command
                .get_arguments()
                .filter_map(Arg::get_long_and_visible_aliases),
        );
        commands.extend(command.get_subcommands());
    }
    let known: Vec<&str> = known
        .into_iter()
        .flatten()
        .filter(|name| name.len() > 1)
        .collect();
    let mut is_over = false;
    let mut convert = |arg: &OsString| {
        is_over |= arg == "--";
        let text = arg.to_str().unwrap_or_default();
        let name = text.strip_prefix('-').unwrap_or_default();
        let name = name.split('=').next().unwrap_or_default();
        if !is_over && known.contains(&name) {
            OsString::from(format!("-{text}"))
        } else {
            arg.clone()
        }
    };
    args.iter().map(&mut convert).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(line: &str) -> Vec<OsString> {
        line.split(' ').map(OsString::from).collect()
    }

    #[test]
    fn the_table_is_sound() {
        table().debug_assert();
        let grouped: usize = GROUPS.iter().map(|(_, names)| names.len()).sum();
        assert_eq!(grouped, table().get_subcommands().count() + 1);
    }

    #[test]
    fn commands_that_only_this_api_has_need_no_variable() {
        let is_meant = |line: &str, api: &str| is_meant(&args(line), Some(OsStr::new(api)));
        for line in [
            "ls",
            "cluster-health",
            "--endpoints a:1 mk a b",
            "--debug ls",
            "-o json ls",
        ] {
            assert!(is_meant(line, "").expect("a version"), "{line}");
        }
        for line in [
            "get ls",
            "--endpoints ls get",
            "--hex get",
            "member list",
            "-w ls get a",
        ] {
            assert!(!is_meant(line, "3").expect("a version"), "{line}");
            assert!(is_meant(line, "2").expect("a version"), "{line}");
        }
        assert!(is_meant("ls", "4").is_err());
    }

    #[test]
    fn h_is_short_for_help() {
        for line in ["h", "h set", "member h add", "user h"] {
            assert!(run(&args(line)).is_ok(), "{line}");
        }
        assert!(run(&args("x")).is_err());
    }

    #[test]
    fn flags_may_have_one_dash() {
        let table = table();
        let convert = |line: &str| with_two_dashes(&table, &args(line));
        assert_eq!(
            convert("-endpoints a ls -sort -r"),
            args("--endpoints a ls --sort -r")
        );
        assert_eq!(
            convert("set -ttl=5 -- -ttl a"),
            args("set --ttl=5 -- -ttl a")
        );
    }
}
