//! `etcdctl`: calls to a cluster.
//!
//! One file for each command: it has the command's flags, its request and what it prints. Flags,
//! texts and exit codes are those of etcd 3.7's `etcdctl`; `docs/migrate/compat.md` lists the differences.
//! With `ETCDCTL_API=2` the commands of the v2 API run instead, which are in [`v2`].
//!
//! Start with [`table`]. Source: upstream `etcdctl/ctlv3/`.

mod alarm;
mod auth;
mod check;
mod compaction;
mod defrag;
mod del;
mod downgrade;
mod elect;
mod endpoint;
mod get;
mod lease;
mod lock;
pub(crate) mod lock_session;
mod make_mirror;
mod member;
mod move_leader;
pub mod promotion;
mod put;
pub mod quorum;
mod role;
pub mod session;
mod snapshot;
mod timeout;
mod txn;
mod user;
pub(crate) mod v2;
pub(crate) mod variables;
mod watch;

use clap::{ArgMatches, Command};
use cli::command_line::CommandLine;
use cli::flags::Given as _;
use cli::usage::Groups;
use cli::{CommandError, say, show, usage};
use client::concurrency::end_of_prefix;

/// The release of etcd whose `etcdctl` this reproduces.
const VERSION: &str = "3.7.1";
const API_VERSION: &str = "3.7";

pub(crate) const GROUPS: Groups = &[
    (
        "Key-value commands",
        &["compaction", "del", "get", "lease", "put", "txn", "watch"],
    ),
    (
        "Cluster maintenance commands",
        &[
            "alarm",
            "defrag",
            "downgrade",
            "endpoint",
            "member",
            "move-leader",
            "snapshot",
        ],
    ),
    ("Concurrency commands", &["elect", "lock"]),
    ("Authentication commands", &["auth", "role", "user"]),
    (
        "Utility commands",
        &[
            "check",
            "completion",
            "help",
            "make-mirror",
            "options",
            "version",
        ],
    ),
];

/// A command of the group `group`, such as `member add`. `usage` follows the name of the group.
fn in_group(group: &str, name: &'static str, about: &'static str, usage: &'static str) -> Command {
    let usage = format!("etcdctl {group} {usage} [flags]");
    Command::new(name)
        .about(about)
        .override_usage(usage)
        .arg(cli::flags::rest())
}

/// All commands and flags.
pub(crate) fn table() -> Command {
    let command = |name, about| Command::new(name).about(about).arg(cli::flags::rest());
    Command::new("etcdctl")
        .about("A simple command line client for etcd3.")
        .after_help(
            "Commands only in the v2 API: cluster-health, exec-watch, ls, mk, mkdir, rm, rmdir, set, setdir,\n\
             update, updatedir. ETCDCTL_API=2 selects this API for all commands.",
        )
        .args(session::flags())
        .subcommands([
            alarm::command(),
            auth::command(),
            check::command(),
            compaction::command(),
            command("completion", "Generate completion script")
                .override_usage("etcdctl completion [bash|zsh|fish|powershell]"),
            defrag::command(),
            del::command(),
            downgrade::command(),
            elect::command(),
            endpoint::command(),
            get::command(),
            lease::command(),
            lock::command(),
            make_mirror::command(),
            member::command(),
            move_leader::command(),
            command("options", "Show the global command-line flags"),
            put::command(),
            role::command(),
            snapshot::command(),
            txn::command(),
            user::command(),
            command("version", "Prints the version of etcdctl"),
            watch::command(),
        ])
}

/// The same, with the commands that only the v2 API has. For completion and manual pages.
pub fn whole_table() -> Command {
    table().subcommands(v2::commands_only_here())
}

/// Runs the command of a line that was read against [`table`].
pub(crate) fn run(mut line: CommandLine) -> Result<(), CommandError> {
    let is_local = matches!(line.path()[..], ["completion" | "options" | "version"]);
    let runs = line.usage_error.is_none() && !line.wants_help && !line.command().has_subcommands();
    if runs && !is_local {
        for warning in variables::apply(&mut line, std::env::vars_os())? {
            eprintln!("warning: {warning}");
        }
    }
    let Some(given) = usage::parse(&mut line, GROUPS)? else {
        return Ok(());
    };
    let (name, given) = match chosen(&given) {
        ("options", _) => {
            show!("{}", usage::options(line.root()));
            return Ok(());
        }
        ("completion", given) => {
            let args = given.args();
            let shell = only(&args, "completion command needs the name of a shell")?;
            let shell = String::from_utf8_lossy(shell).into_owned();
            return cli::completion::print(&shell, whole_table());
        }
        ("version", _) => {
            say!("etcdctl version: {VERSION}\nAPI version: {API_VERSION}");
            return Ok(());
        }
        command => command,
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|why| why.to_string())?;
    let outcome = runtime.block_on(run_command(name, given));
    let outcome = outcome.map_err(|why| runtime.block_on(timeout::explain(why, given)));
    // A thread may still wait for standard input.
    runtime.shutdown_background();
    outcome
}

async fn run_command(name: &str, given: &ArgMatches) -> Result<(), CommandError> {
    match name {
        "alarm" => alarm::run(given).await,
        "auth" => auth::run(given).await,
        "check" => check::run(given).await,
        "compaction" => compaction::run(given).await,
        "defrag" => defrag::run(given).await,
        "del" => del::run(given).await,
        "downgrade" => downgrade::run(given).await,
        "elect" => elect::run(given).await,
        "endpoint" => endpoint::run(given).await,
        "get" => get::run(given).await,
        "lease" => lease::run(given).await,
        "lock" => lock::run(given).await,
        "make-mirror" => make_mirror::run(given).await,
        "member" => member::run(given).await,
        "move-leader" => move_leader::run(given).await,
        "put" => put::run(given).await,
        "role" => role::run(given).await,
        "snapshot" => snapshot::run(given).await,
        "txn" => txn::run(given).await,
        "user" => user::run(given).await,
        "watch" => watch::run(given).await,
        other => unreachable!("the table has no command {other}"),
    }
}

/// A command of a group, such as `list` in `member list`.
pub(crate) fn chosen(given: &ArgMatches) -> (&str, &ArgMatches) {
    given.subcommand().expect("checked before a command runs")
}

/// The one argument of a command.
fn only<'a>(args: &'a [Vec<u8>], otherwise: &str) -> Result<&'a [u8], CommandError> {
    match args {
        [only] => Ok(only),
        _ => Err(CommandError::bad_args(otherwise)),
    }
}

/// The names that a command takes, in their number.
fn words<const COUNT: usize>(
    given: &ArgMatches,
    otherwise: &str,
) -> Result<[String; COUNT], CommandError> {
    let args = given.args();
    let words = args
        .iter()
        .map(|arg| String::from_utf8_lossy(arg).into_owned());
    let words = <[String; COUNT]>::try_from(words.collect::<Vec<_>>());
    words.map_err(|_| CommandError::bad_args(otherwise))
}

/// The id of a member, as it is printed.
fn member_id(text: &[u8]) -> Result<u64, CommandError> {
    let id = go::parse_uint(&String::from_utf8_lossy(text), 16);
    id.map_err(|why| {
        CommandError::bad_args(format!("bad member ID arg ({why}), expecting ID in Hex"))
    })
}

/// The keys that a command means: one, a range, those with a prefix, or all from one on.
pub(crate) fn keys(
    args: &[Vec<u8>],
    is_prefix: bool,
    is_from: bool,
) -> Result<(Vec<u8>, Vec<u8>), CommandError> {
    if is_prefix && is_from {
        return Err(CommandError::bad_args(
            "`--prefix` and `--from-key` cannot be set at the same time, choose one",
        ));
    }
    let key = args.first().cloned().unwrap_or_default();
    if let Some(end) = args.get(1) {
        if is_prefix || is_from {
            return Err(CommandError::bad_args(
                "too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
            ));
        }
        return Ok((key, end.clone()));
    }
    Ok(match (is_prefix, is_from) {
        (true, _) | (_, true) if key.is_empty() => (vec![0], vec![0]),
        (true, _) => {
            let end = end_of_prefix(&key);
            (key, end)
        }
        (_, true) => (key, vec![0]),
        _ => (key, Vec::new()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_sound() {
        table().debug_assert();
        let grouped: usize = GROUPS.iter().map(|(_, names)| names.len()).sum();
        // `help` has no row in the table.
        assert_eq!(grouped, table().get_subcommands().count() + 1);
    }

    #[test]
    fn a_prefix_ends_before_the_next_larger_key() {
        assert_eq!(end_of_prefix(b"ab"), b"ac");
        assert_eq!(end_of_prefix(b"a\xff"), b"b");
        assert_eq!(end_of_prefix(b"\xff"), b"\0");
        let all = (b"\0".to_vec(), b"\0".to_vec());
        assert_eq!(keys(&[vec![]], true, false).expect("a range"), all);
        assert_eq!(keys(&[vec![]], false, true).expect("a range"), all);
    }
}
