//! Errors of commands, and their exit statuses.

use std::path::Path;
use std::process::ExitCode;

use client::Error;

/// Prints the error, if any, and returns the exit status.
pub fn end(result: Result<(), CommandError>) -> ExitCode {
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
pub fn warn_unreachable(reason: &str) {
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
pub struct CommandError {
    pub prefix: &'static str,
    /// Nothing is printed if it is empty.
    pub text: String,
    pub code: u8,
    /// The underlying cause, if the text omits it.
    pub reason: Option<String>,
}

/// Exit codes other than 1. Source: upstream `pkg/cobrautl/error.go`.
pub const EXIT_BAD_CONNECTION: u8 = 2;
pub(crate) const EXIT_BAD_INPUT: u8 = 3;
pub const EXIT_BAD_FEATURE: u8 = 4;
pub const EXIT_INTERRUPTED: u8 = 5;
pub const EXIT_BAD_ARGS: u8 = 128;

impl CommandError {
    /// An error without the `Error:` prefix.
    pub fn bare(text: impl Into<String>, code: u8) -> CommandError {
        CommandError {
            prefix: "",
            text: text.into(),
            code,
            reason: None,
        }
    }

    /// Everything has been printed already.
    pub fn reported() -> CommandError {
        CommandError::bare("", 1)
    }

    /// Ends a command that has printed its result with this exit status.
    pub fn exit_with(code: u8) -> Result<(), CommandError> {
        match code {
            0 => Ok(()),
            code => Err(CommandError::bare("", code)),
        }
    }

    pub fn bad_args(text: impl Into<String>) -> CommandError {
        CommandError::from(text.into()).with_code(EXIT_BAD_ARGS)
    }

    pub fn bad_feature(text: impl Into<String>) -> CommandError {
        CommandError::from(text.into()).with_code(EXIT_BAD_FEATURE)
    }

    /// Standard input is invalid.
    pub fn bad_input(text: impl Into<String>) -> CommandError {
        CommandError::from(text.into()).with_code(EXIT_BAD_INPUT)
    }

    pub fn with_code(self, code: u8) -> CommandError {
        CommandError { code, ..self }
    }

    /// Adds context: `failed to grant lease (…)`.
    pub fn within(self, doing: &str) -> CommandError {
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
pub fn path_error(doing: &str, path: &Path, error: &std::io::Error) -> String {
    format!(
        "{doing} {}: {}",
        path.display(),
        transport::go_errors::of_io(error)
    )
}

impl From<Error> for CommandError {
    fn from(why: Error) -> Self {
        let reason = match &why {
            Error::DeadlineExceeded { unreachable } => unreachable.clone(),
            Error::Status(_) => None,
        };
        CommandError {
            reason,
            ..CommandError::from(why.to_string())
        }
    }
}
