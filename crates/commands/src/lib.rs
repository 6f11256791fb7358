//! The commands of `quorate`.

mod agent;
mod backup;
mod check_config;
mod console;
mod documents;
mod migrate;
mod own;
mod rejoin;
mod server;
mod service;
mod signals;
mod unit;
mod verify;

use std::ffi::{OsStr, OsString};
use std::process::ExitCode;

use cli::{CommandError, end, memory, show};
use config::{Env, Outcome};
use ctl::{etcdctl, etcdutl};

use documents::ServerOption;

pub use signals::ignore_unused as ignore_unused_signals;

/// Controls of the program's allocator, for long-running commands.
#[derive(Clone, Copy)]
pub struct Allocator {
    /// Disables transparent huge pages.
    pub use_small_pages: fn(),
    /// Starts returning idle memory to the system. The argument is the configured memory limit.
    pub return_memory_at_rest: fn(Option<u64>),
}

/// Runs the command that the program's name or the first argument selects.
pub fn run(name: &OsStr, args: &[OsString], allocator: Allocator) -> ExitCode {
    let mut args = args.to_vec();
    if let Some(persona) = tool(&name.to_string_lossy(), &mut args) {
        if persona == Persona::Agent {
            (allocator.use_small_pages)();
        }
        return run_tool(persona, &args);
    }
    if let Some(code) = write_documents(&args, &options()) {
        return code;
    }
    let args: Vec<String> = args
        .iter()
        .map(|arg| arg.to_string_lossy().into_owned())
        .collect();
    if args.first().is_some_and(|word| word == "gateway") {
        return proxy::gateway::run(&args[1..]);
    }
    if args.first().is_some_and(|word| word == "grpc-proxy") {
        (allocator.use_small_pages)();
        return proxy::grpc::run(&args[1..]);
    }
    if args.first().is_some_and(|word| word == "check-config") {
        return check_config::check_config(&args[1..]);
    }
    (allocator.use_small_pages)();
    if args.first().is_some_and(|word| word == "rejoin") {
        (allocator.return_memory_at_rest)(None);
        return rejoin::run(&args[1..]);
    }
    match config::read(&args, &Env::of_this_process()) {
        Outcome::Exit(exit) => exit.act(),
        Outcome::Run(config, notes) => server::serve(allocator, *config, &notes),
    }
}

/// The tool that the program's name or the first argument selects. Removes that argument.
fn tool(name: &str, args: &mut Vec<OsString>) -> Option<Persona> {
    let name = name.rsplit('/').next().unwrap_or_default();
    if let Some(persona) = Persona::named(name) {
        return Some(persona);
    }
    let persona = Persona::named(args.first()?.to_str()?)?;
    args.remove(0);
    Some(persona)
}

/// The server's options, for completion and the manual page.
fn options() -> Vec<ServerOption> {
    let option = |(name, help, takes_value)| ServerOption {
        name,
        help,
        takes_value,
    };
    config::current_options().map(option).collect()
}

/// The tool to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Persona {
    /// `etcdctl`: arguments as those of etcd's tool.
    Etcdctl,
    /// `etcdutl`: arguments as those of etcd's tool.
    Etcdutl,
    /// `quorate verify DATA-DIR`: the arguments after the word `verify`.
    Verify,
    /// `quorate migrate`: the arguments after that word.
    Migrate,
    /// `quorate console`: the arguments after that word.
    Console,
    /// `quorate service`: the arguments after that word.
    Service,
    /// `quorate agent`: the arguments after that word.
    Agent,
    /// `quorate backup`: the arguments after that word.
    Backup,
}

impl Persona {
    /// The tool with this name.
    fn named(name: &str) -> Option<Persona> {
        match name {
            "etcdctl" => Some(Persona::Etcdctl),
            "etcdutl" => Some(Persona::Etcdutl),
            "verify" => Some(Persona::Verify),
            "migrate" => Some(Persona::Migrate),
            "console" => Some(Persona::Console),
            "service" => Some(Persona::Service),
            "backup" => Some(Persona::Backup),
            "agent" => Some(Persona::Agent),
            _ => None,
        }
    }
}

/// Runs a tool with its arguments (without the program's name) and returns its exit code: 0 for
/// success, 1 for most failures. [`CommandError`] has the others.
fn run_tool(persona: Persona, args: &[impl AsRef<OsStr>]) -> ExitCode {
    let args: Vec<OsString> = args.iter().map(|arg| arg.as_ref().to_owned()).collect();
    let texts = || -> Vec<String> {
        let texts = args.iter().map(|arg| arg.to_string_lossy().into_owned());
        texts.collect()
    };
    let result = match persona {
        Persona::Etcdctl => etcdctl::run(&args),
        Persona::Etcdutl => memory::watched(|| etcdutl::run(&args)),
        Persona::Console => console::run(&args),
        Persona::Service => service::run(&args),
        Persona::Agent => agent::run(&args),
        Persona::Backup => memory::watched(|| backup::run(&args)),
        Persona::Verify => memory::watched(|| verify::run(&texts())),
        Persona::Migrate => memory::watched(|| migrate::run(&texts())),
    };
    end(result)
}

/// Writes what packages need, made from the tables of commands: with `completion` a script for a
/// shell, with `man` manual pages. `None`: the first argument is another word.
fn write_documents(args: &[impl AsRef<OsStr>], server: &[ServerOption]) -> Option<ExitCode> {
    let args = args.iter().map(|arg| arg.as_ref().to_string_lossy());
    let args: Vec<String> = args.map(std::borrow::Cow::into_owned).collect();
    let (word, args) = args.split_first()?;
    let usage = match word.as_str() {
        "completion" => documents::COMPLETION_USAGE,
        "man" => documents::MANUAL_USAGE,
        _ => return None,
    };
    if args.iter().any(|arg| arg == "--help" || arg == "-h") {
        cli::say!("Usage:\n  {usage}");
        return Some(ExitCode::SUCCESS);
    }
    let result = match word.as_str() {
        "completion" => documents::completion(args, server),
        _ => documents::manual(args, server),
    };
    Some(end(result))
}

/// Reads the arguments of a command that etcd does not have. `None`: its help was asked for, and is printed.
fn own_command<T: clap::Parser>(name: &str, args: &[String]) -> Result<Option<T>, CommandError> {
    let named = std::iter::once(name).chain(args.iter().map(String::as_str));
    match T::try_parse_from(named) {
        Ok(given) => Ok(Some(given)),
        Err(error) if !error.use_stderr() => {
            show!("{error}");
            Ok(None)
        }
        Err(error) => {
            let text = error.to_string();
            let text = text.trim_start_matches("error: ").trim_end().to_owned();
            Err(CommandError::from(text).with_code(2))
        }
    }
}

fn chosen(given: &clap::ArgMatches) -> (&str, &clap::ArgMatches) {
    given.subcommand().expect("checked before a command runs")
}
