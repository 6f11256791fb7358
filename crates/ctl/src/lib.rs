//! The command line tools: `etcdctl` for clusters, `etcdutl` for snapshot files and data
//! directories, and `quorate verify` and `quorate migrate` for a data directory.
//!
//! Arguments, output, messages and exit codes equal those of etcd 3.7's tools, and for the v2 API
//! those of 3.4's `etcdctl`; `docs/compat.md` lists the differences.
//!
//! [`online`] connects to servers and touches no data directory. [`offline`] works on files that no
//! running member uses, and never connects. [`backups`] uses both. All read their arguments through
//! [`mod@line`], print through [`print`] and explain themselves through [`usage`]. Start with [`run`].

mod backups;
mod defaults;
mod documents;
mod etcdctl;
mod flags;
mod line;
mod memory;
mod offline;
mod online;
mod print;
mod terminal;
mod usage;

use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::process::ExitCode;

pub use documents::ServerOption;
pub use online::rejoin;

/// The tool to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Persona {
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
    pub fn named(name: &str) -> Option<Persona> {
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
pub fn run(persona: Persona, args: &[impl AsRef<OsStr>]) -> ExitCode {
    let args: Vec<OsString> = args.iter().map(|arg| arg.as_ref().to_owned()).collect();
    let texts = || -> Vec<String> {
        let texts = args.iter().map(|arg| arg.to_string_lossy().into_owned());
        texts.collect()
    };
    let result = match persona {
        Persona::Etcdctl => etcdctl::run(&args),
        Persona::Etcdutl => memory::watched(|| offline::etcdutl::run(&args)),
        Persona::Console => online::console::run(&args),
        Persona::Service => online::service::run(&args),
        Persona::Agent => online::agent::run(&args),
        Persona::Backup => memory::watched(|| backups::run(&args)),
        Persona::Verify => memory::watched(|| offline::verify::run(&texts())),
        Persona::Migrate => memory::watched(|| offline::migrate::run(&texts())),
    };
    end(result)
}

/// Writes what packages need, made from the tables of commands: with `completion` a script for a
/// shell, with `man` manual pages. `None`: the first argument is another word.
pub fn write_documents(args: &[impl AsRef<OsStr>], server: &[ServerOption]) -> Option<ExitCode> {
    let args = args.iter().map(|arg| arg.as_ref().to_string_lossy());
    let args: Vec<String> = args.map(std::borrow::Cow::into_owned).collect();
    let (word, args) = args.split_first()?;
    let usage = match word.as_str() {
        "completion" => documents::COMPLETION_USAGE,
        "man" => documents::MANUAL_USAGE,
        _ => return None,
    };
    if args.iter().any(|arg| arg == "--help" || arg == "-h") {
        print::say!("Usage:\n  {usage}");
        return Some(ExitCode::SUCCESS);
    }
    let result = match word.as_str() {
        "completion" => documents::completion(args, server),
        _ => documents::manual(args, server),
    };
    Some(end(result))
}

fn end(result: Result<(), CommandError>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            if let Some(reason) = &failure.reason {
                warn_unreachable(reason);
            }
            if !failure.text.is_empty() {
                eprintln!("{}{}", failure.prefix, failure.text);
            }
            ExitCode::from(failure.code)
        }
    }
}

/// Prints why no endpoint can be reached, unless that repeats the last such warning.
fn warn_unreachable(reason: &str) {
    static LAST: std::sync::Mutex<String> = std::sync::Mutex::new(String::new());
    if let Ok(mut last) = LAST.lock()
        && *last != reason
    {
        eprintln!("warning: {reason}");
        reason.clone_into(&mut last);
    }
}

/// A failed command: what to print, and the exit code.
#[derive(Debug)]
struct CommandError {
    prefix: &'static str,
    /// Nothing is printed if it is empty.
    text: String,
    code: u8,
    /// What went wrong before, if the text does not tell.
    reason: Option<String>,
}

/// Exit codes other than 1. Source: upstream `pkg/cobrautl/error.go`.
const EXIT_BAD_CONNECTION: u8 = 2;
const EXIT_BAD_INPUT: u8 = 3;
const EXIT_BAD_FEATURE: u8 = 4;
const EXIT_INTERRUPTED: u8 = 5;
const EXIT_BAD_ARGS: u8 = 128;

impl CommandError {
    /// A text that stands for itself, without `Error:` before it.
    fn bare(text: impl Into<String>, code: u8) -> CommandError {
        CommandError {
            prefix: "",
            text: text.into(),
            code,
            reason: None,
        }
    }

    /// Everything has been printed already.
    fn reported() -> CommandError {
        CommandError::bare("", 1)
    }

    fn bad_args(text: impl Into<String>) -> CommandError {
        CommandError::from(text.into()).with_code(EXIT_BAD_ARGS)
    }

    fn bad_feature(text: impl Into<String>) -> CommandError {
        CommandError::from(text.into()).with_code(EXIT_BAD_FEATURE)
    }

    /// Standard input does not say what it should.
    fn bad_input(text: impl Into<String>) -> CommandError {
        CommandError::from(text.into()).with_code(EXIT_BAD_INPUT)
    }

    fn with_code(self, code: u8) -> CommandError {
        CommandError { code, ..self }
    }

    /// Says what was being done: `failed to grant lease (…)`.
    fn within(self, doing: &str) -> CommandError {
        CommandError {
            text: format!("{doing} ({})", self.text),
            ..self
        }
    }
}

impl From<String> for CommandError {
    fn from(text: String) -> CommandError {
        CommandError {
            prefix: "Error: ",
            ..CommandError::bare(text, 1)
        }
    }
}

impl From<storage::fault::Fault> for CommandError {
    fn from(fault: storage::fault::Fault) -> CommandError {
        fault.to_string().into()
    }
}

/// An error of the operating system in the form of etcd's tools:
/// `open a.db: no such file or directory`.
fn os_error(doing: &str, path: &Path, error: &std::io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or_default();
    let mut letters = text.chars();
    let first = letters.next().map(|letter| letter.to_ascii_lowercase());
    let text: String = first.into_iter().chain(letters).collect();
    format!("{doing} {}: {text}", path.display())
}
