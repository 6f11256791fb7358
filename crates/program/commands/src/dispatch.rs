//! Selects a row by the program's name and its arguments, and runs it.

use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::process::ExitCode;

use cli::{CommandError, show};

use crate::parse::{Parsed, Parser, unknown_command};
use crate::table::{self, Action, Connection, Invocation, Row};
use crate::{Allocator, daemon, help, server, version};

/// A link with one of these names runs that command. Under any other name, such as `gateway`, the
/// program is `quorate`: a new command must not change what a renamed server does.
const PROGRAM_NAMES: [&str; 8] = [
    "etcdctl", "etcdutl", "agent", "backup", "console", "migrate", "service", "verify",
];

/// Under the name `etcd` these words are invalid flags, as they are for etcd.
const NOT_IN_ETCD: [&str; 3] = ["help", "server", "version"];

/// Runs the command that the program's name or the first argument selects, or else the server.
pub fn run(program: &OsStr, args: &[OsString], allocator: Allocator) -> ExitCode {
    let program = Path::new(program)
        .file_name()
        .unwrap_or_default()
        .to_string_lossy();
    if let Some(row) = table::find(&program).filter(|row| PROGRAM_NAMES.contains(&row.name)) {
        return run_row(row, args, false, allocator);
    }
    if let Some(code) = daemon::image::run_link(&program, args) {
        return code;
    }
    let is_etcd = program.starts_with("etcd");
    let Some(first) = args.first().map(|word| word.to_string_lossy()) else {
        return server::run(&[], allocator);
    };
    match table::find(&first).filter(|row| !(is_etcd && NOT_IN_ETCD.contains(&row.name))) {
        Some(row) => run_row(row, &args[1..], is_etcd, allocator),
        None if !is_etcd && asks_for_help(args) => run_row(&help::ROW, &[], false, allocator),
        // Beside other options, `-v` is a server flag that etcd accepts and ignores.
        None if !is_etcd && (args == ["-v"] || args == ["-V"]) => {
            run_row(&version::ROW, &[], false, allocator)
        }
        None if is_etcd || first.starts_with('-') => match misplaced_flag(&texts(args)) {
            Some(error) if !is_etcd => cli::end(Err(error)),
            _ => server::run(&texts(args), allocator),
        },
        None => cli::end(Err(unknown_command(&texts(args)))),
    }
}

fn run_row(row: &'static Row, words: &[OsString], is_etcd: bool, allocator: Allocator) -> ExitCode {
    cli::end(match row.action {
        Action::Tool(_, run) => run(words),
        Action::Server if !asks_for_help(words) => return server::run(&texts(words), allocator),
        Action::Server => help::print(&[row.name.to_owned()]),
        _ => parse_and_run(row, words, is_etcd, allocator),
    })
}

fn parse_and_run(
    row: &'static Row,
    words: &[OsString],
    is_etcd: bool,
    allocator: Allocator,
) -> Result<(), CommandError> {
    let mut parser = Parser::new(row, words, is_etcd);
    let parsed = parser.apply_environment().and_then(|()| parser.parse());
    match (
        parsed.map_err(|why| why.with_code(row.usage_status))?,
        &parser.selected().action,
    ) {
        (Parsed::Help(text), _) => {
            show!("{text}");
            Ok(())
        }
        (Parsed::Run(given), Action::Run(run)) => run(&Invocation {
            given: &given,
            line: &parser.line,
            words,
            server_args: &parser.server_args,
            allocator,
        }),
        (Parsed::Run(_), _) => unreachable!("a group without a subcommand does not parse"),
    }
}

fn asks_for_help(args: &[OsString]) -> bool {
    args.first()
        .is_some_and(|word| word == "--help" || word == "-help" || word == "-h")
}

fn texts(args: &[OsString]) -> Vec<String> {
    args.iter()
        .map(|arg| arg.to_string_lossy().into_owned())
        .collect()
}

/// The error for `quorate --endpoints URL COMMAND`, an order that `etcdctl` accepts.
fn misplaced_flag(args: &[String]) -> Option<CommandError> {
    let flag = args[0].split('=').next()?;
    // None of these is an option of the server.
    if ![
        "--endpoints",
        "--cacert",
        "--cert",
        "--key",
        "--user",
        "--write-out",
        "-w",
    ]
    .contains(&flag)
    {
        return None;
    }
    let mut rows = args.iter().filter_map(|word| table::find(word));
    let name = rows.find(|row| row.connection != Connection::None)?.name;
    // `endpoint status` is a command of etcdctl, for which the server has a hint.
    let before = args.split(|word| word == name).next()?;
    let text = format!("flags follow the command: quorate {name} {flag} ...");
    config::command_of_a_client(before)
        .is_none()
        .then(|| CommandError::from(text).with_code(server::ROW.usage_status))
}
