//! The commands and flags of `etcdutl` as one table, and the dispatch from arguments to a command.
//!
//! [`cli::command_line`] reads the arguments. [`cli::usage`] writes help and error texts in the form of
//! etcd's tool. Names, types, defaults and help texts: upstream `etcdutl/ctl.go` and
//! `etcdutl/etcdutl/*_command.go`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{ArgAction, ArgMatches, Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use cli::command_line::{CommandLine, Syntax};
use cli::flags::{self, Given as _, parse_duration, parse_int, parse_uint};
use cli::{CommandError, say, usage};
use go::{parse_bool, read_duration};

use super::{defrag, hashkv, restore, status, storage_version};
use crate::print::columns::Printer;

/// The release of etcd whose `etcdutl` this reproduces.
const VERSION: &str = "3.7.1";
const API_VERSION: &str = "3.7";
/// Default time to wait for the lock of a data directory.
const TIMEOUT: &str = "10s";

#[derive(Parser)]
#[command(name = "etcdutl")]
struct Etcdutl {
    #[command(flatten)]
    global: Global,
    #[command(subcommand)]
    command: Command,
}

/// Flags of every command.
#[derive(Args)]
pub(crate) struct Global {
    /// time to wait to obtain a file lock on db file, 0 to block indefinitely
    #[arg(long, global = true, value_name = "duration", default_value = TIMEOUT, value_parser = lock_timeout)]
    pub(crate) timeout: Duration,
    /// set the output format (fields, json, protobuf, simple, table)
    #[arg(
        short,
        long,
        global = true,
        value_name = "string",
        default_value = "simple"
    )]
    pub(crate) write_out: String,
}

#[derive(Subcommand)]
enum Command {
    /// Generate completion script
    #[command(override_usage = "etcdutl completion [bash|zsh|fish|powershell]")]
    Completion {
        #[arg(hide = true)]
        shell: Vec<String>,
    },
    /// Defragments the storage of the etcd
    Defrag {
        #[arg(
            long,
            help = "Required. Defragments a data directory not in use by etcd.",
            value_name = "string",
            required = true,
            value_parser = path(),
            value_hint = clap::ValueHint::DirPath
        )]
        data_dir: PathBuf,
        #[arg(hide = true)]
        rest: Vec<String>,
    },
    /// Prints the KV history hash of a given file
    #[command(override_usage = "etcdutl hashkv <filename> [flags]")]
    Hashkv {
        #[arg(hide = true, value_parser = path())]
        file: Vec<PathBuf>,
        /// maximum revision to hash (default: latest revision)
        #[arg(
            long,
            value_name = "int",
            default_value = "0",
            value_parser = parse_int
        )]
        rev: i64,
    },
    /// Migrates schema of etcd data dir files to make them compatible with different etcd version
    Migrate {
        /// Path to the etcd data dir
        #[arg(long, value_name = "string", value_parser = path(), value_hint = clap::ValueHint::DirPath)]
        data_dir: Option<PathBuf>,
        /// Ignore migration failure and forcefully override storage version. Not recommended.
        #[arg(long, value_name = "bool", action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_value = "false", default_missing_value = "true", value_parser = parse_bool)]
        force: bool,
        /// Target etcd version to migrate contents of data dir. Minimal value 3.5. Format "X.Y" for example 3.6.
        #[arg(long, value_name = "string")]
        target_version: Option<String>,
        #[arg(hide = true)]
        rest: Vec<String>,
    },
    /// Manages etcd node snapshots
    Snapshot {
        #[command(subcommand)]
        command: Snapshot,
    },
    /// Prints the version of etcdutl
    Version {
        #[arg(hide = true)]
        rest: Vec<String>,
    },
}

#[derive(Subcommand)]
enum Snapshot {
    /// Restores an etcd member snapshot to an etcd directory
    Restore(Box<Restore>),
    /// Gets backend snapshot status of a given file
    #[command(override_usage = "etcdutl snapshot status <filename> [flags]")]
    Status {
        #[arg(hide = true, value_parser = path())]
        file: Vec<PathBuf>,
    },
}

/// Flags of `snapshot restore`.
#[derive(Args)]
#[command(
    override_usage = "etcdutl snapshot restore <filename> --data-dir {output dir} [options] [flags]"
)]
pub(crate) struct Restore {
    #[arg(hide = true, value_parser = path())]
    pub(crate) file: Vec<PathBuf>,
    /// How much to increase the latest revision after restore
    #[arg(long, value_name = "uint", default_value = "0", value_parser = parse_uint)]
    pub(crate) bump_revision: u64,
    /// Path to the output data directory
    #[arg(long, value_name = "string", value_parser = path(), value_hint = clap::ValueHint::DirPath)]
    pub(crate) data_dir: Option<PathBuf>,
    /// List of this member's peer URLs to advertise to the rest of the cluster
    #[arg(long, value_name = "string", default_value = "http://localhost:2380")]
    pub(crate) initial_advertise_peer_urls: String,
    /// Initial cluster configuration for restore bootstrap
    #[arg(
        long,
        value_name = "string",
        default_value = "default=http://localhost:2380"
    )]
    pub(crate) initial_cluster: String,
    /// Initial cluster token for the etcd cluster during restore bootstrap
    #[arg(long, value_name = "string", default_value = "etcd-cluster")]
    pub(crate) initial_cluster_token: String,
    /// Initial memory map size of the database in bytes. Accepted and without effect: nothing is
    /// mapped here
    #[arg(long, value_name = "uint", default_value = "0", value_parser = parse_uint)]
    pub(crate) initial_memory_map_size: u64,
    /// Mark the latest revision after restore as the point of scheduled compaction (required if
    /// --bump-revision > 0, disallowed otherwise)
    #[arg(long, value_name = "bool", action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_value = "false", default_missing_value = "true", value_parser = parse_bool)]
    pub(crate) mark_compacted: bool,
    /// Human-readable name for this member
    #[arg(long, value_name = "string", default_value = "default")]
    pub(crate) name: String,
    /// Ignore snapshot integrity hash value (required if copied from data directory)
    #[arg(long, value_name = "bool", action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_value = "false", default_missing_value = "true", value_parser = parse_bool)]
    pub(crate) skip_hash_check: bool,
    /// Path to the WAL directory (use --data-dir if none given)
    #[arg(long, value_name = "string", value_parser = path(), value_hint = clap::ValueHint::DirPath)]
    pub(crate) wal_dir: Option<PathBuf>,
}

/// All commands and flags.
pub fn table() -> clap::Command {
    Etcdutl::command()
}

/// Runs the command named by `args`.
pub fn run(args: &[OsString]) -> Result<(), CommandError> {
    let mut line = CommandLine::read(table(), Syntax::Cobra, args);
    let Some(given) = usage::parse(&mut line, &[])? else {
        return Ok(());
    };
    let tool = Etcdutl::from_arg_matches(&given).map_err(|why| why.to_string())?;
    let Global { timeout, write_out } = tool.global;
    match tool.command {
        Command::Completion { shell } => completion(&shell),
        Command::Defrag { data_dir, .. } => defrag::run(&data_dir, timeout),
        Command::Hashkv { file, rev } => {
            let file = only(&file)
                .ok_or_else(|| format!("accepts 1 arg(s), received {}", file.len()))
                .map_err(|why| usage::complain(&line, &[], &why))?;
            hashkv::run(file, rev, Printer::new(&write_out)?)
        }
        Command::Migrate {
            data_dir,
            force,
            target_version,
            ..
        } => {
            let missing = match (data_dir, target_version) {
                (Some(dir), Some(target)) => return storage_version::run(&dir, &target, force),
                (Some(_), None) => r#""target-version""#,
                (None, Some(_)) => r#""data-dir""#,
                (None, None) => r#""data-dir", "target-version""#,
            };
            let why = format!("required flag(s) {missing} not set");
            Err(usage::complain(&line, &[], &why))
        }
        Command::Snapshot { command } => snapshot(command, &write_out),
        Command::Version { .. } => {
            say!("etcdutl version: {VERSION}\nAPI version: {API_VERSION}");
            Ok(())
        }
    }
}

/// Adds the commands that `etcdctl` had until etcd 3.5 to its table, hidden: `snapshot restore`,
/// `snapshot status` and `defrag --data-dir`.
pub(crate) fn add_to_etcdctl(table: clap::Command) -> clap::Command {
    let timeout = || flags::duration("timeout", "").hide(true);
    let hidden = |command: clap::Command| {
        let usage = format!("etcdctl snapshot {} <filename> [flags]", command.get_name());
        command.hide(true).override_usage(usage).arg(timeout())
    };
    let data_dir = flags::text("data-dir", "").value_parser(path()).hide(true);
    table
        .mut_subcommand("defrag", |defrag| defrag.arg(data_dir))
        .mut_subcommand("snapshot", |group| {
            let moved = Snapshot::augment_subcommands(clap::Command::new("snapshot"));
            group.subcommands(moved.get_subcommands().cloned().map(hidden))
        })
}

/// Whether a line of `etcdctl` names one of the commands of [`add_to_etcdctl`].
pub(crate) fn is_named_by(line: &CommandLine) -> bool {
    match line.path()[..] {
        ["snapshot", "restore" | "status"] => true,
        ["defrag"] => line
            .values("data-dir")
            .last()
            .is_some_and(|dir| !dir.is_empty()),
        _ => false,
    }
}

/// Runs such a command, with the notice of etcd 3.5. Flags for connections have no effect.
pub(crate) fn run_for_etcdctl(given: &ArgMatches) -> Result<(), CommandError> {
    let (_, given) = given.subcommand().expect("the line names a command");
    if let Some(name) = given.subcommand_name() {
        eprintln!("Deprecated: Use `etcdutl snapshot {name}` instead.\n");
        let command = Snapshot::from_arg_matches(given).map_err(|why| why.to_string())?;
        return snapshot(command, given.text("write-out"));
    }
    eprintln!(
        "Use `etcdutl defrag` instead. The --data-dir is going to be decomissioned in v3.6.\n"
    );
    let data_dir = given.get_one::<PathBuf>("data-dir");
    defrag::run(data_dir.expect("the line has it"), lock_timeout(TIMEOUT)?)
}

fn snapshot(command: Snapshot, write_out: &str) -> Result<(), CommandError> {
    match command {
        Snapshot::Restore(flags) => restore::run(&flags),
        Snapshot::Status { file } => {
            let file = only(&file).ok_or_else(|| {
                CommandError::bad_args("snapshot status requires exactly one argument")
            })?;
            status::run(file, write_out)
        }
    }
}

/// A path that may be empty, as that of a variable which a script has not set.
fn path() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().map(PathBuf::from)
}

/// 0 waits for ever, and a negative time not at all.
fn lock_timeout(text: &str) -> Result<Duration, String> {
    if read_duration(text)? < 0 {
        Ok(Duration::from_nanos(1))
    } else {
        parse_duration(text)
    }
}

fn completion(shell: &[String]) -> Result<(), CommandError> {
    let [shell] = shell else {
        return Err(format!("accepts 1 arg(s), received {}", shell.len()).into());
    };
    cli::completion::print(shell, table())
}

/// The one item, if there is exactly one.
fn only<T>(items: &[T]) -> Option<&T> {
    match items {
        [item] => Some(item),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_sound() {
        Etcdutl::command().debug_assert();
    }
}
