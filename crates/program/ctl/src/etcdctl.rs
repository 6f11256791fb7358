//! Decides which of three tools a line of `etcdctl` is meant for: that of the v3 API, that of the
//! v2 API, or `etcdutl`.
//!
//! `ETCDCTL_API` names the API whose table is tried first. The other table is built only if the line
//! has a command or a flag that the first one lacks.

use std::ffi::OsString;

use cli::command_line::{CommandLine, Syntax, UsageError};
use cli::{CommandError, usage};

use crate::defaults::Defaults;
use crate::offline::etcdutl;
use crate::online::{self, v2};

pub use crate::online::whole_table as table;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tool {
    V2,
    V3,
    Offline,
}

/// Runs the command named by `args`.
pub fn run(args: &[OsString]) -> Result<(), CommandError> {
    let (defaults, usage_error) = match Defaults::read() {
        Ok(defaults) => (defaults, None),
        Err(usage_error) => (Defaults::default(), Some(usage_error)),
    };
    let (tool, mut line) = choose(args, &defaults.api())?;
    let is_local = matches!(line.path()[..], [] | ["completion" | "options" | "version"]);
    if tool != Tool::Offline && !is_local && !line.wants_help {
        if let Some(usage_error) = usage_error {
            return Err(usage_error.into());
        }
        defaults.apply(&mut line);
    }
    match tool {
        Tool::V2 => v2::run(line),
        Tool::V3 => online::run(line),
        Tool::Offline => match usage::parse(&mut line, online::GROUPS)? {
            Some(given) => cli::memory::watched(|| etcdutl::run_for_etcdctl(&given)),
            None => Ok(()),
        },
    }
}

fn choose(args: &[OsString], api: &str) -> Result<(Tool, CommandLine), CommandError> {
    let as_v2 = || {
        (
            Tool::V2,
            CommandLine::read(v2::table(), Syntax::UrfaveCli, args),
        )
    };
    let as_v3 = || {
        let table = etcdutl::add_to_etcdctl(online::table());
        let line = CommandLine::read(table, Syntax::Cobra, args);
        let is_offline = etcdutl::is_named_by(&line);
        (if is_offline { Tool::Offline } else { Tool::V3 }, line)
    };
    let first = match api {
        "2" => as_v2(),
        "" | "3" => as_v3(),
        other => {
            return Err(CommandError::bare(
                format!("unsupported API version {other}"),
                1,
            ));
        }
    };
    if !has_unknown_name(&first.1) {
        return Ok(first);
    }
    let (tool, line) = if api == "2" { as_v3() } else { as_v2() };
    let is_meant = match tool {
        Tool::Offline => true,
        Tool::V3 => false,
        // With `ETCDCTL_API=3` a wrong flag must not turn `auth enable` into that of another API.
        Tool::V2 => {
            v2::has_own_command(&line)
                || api.is_empty() && !has_unknown_name(&line) && !line.has_negative_number()
        }
    };
    Ok(if is_meant { (tool, line) } else { first })
}

fn has_unknown_name(line: &CommandLine) -> bool {
    matches!(
        line.usage_error,
        Some(UsageError::UnknownCommand(_) | UsageError::UnknownFlag { .. })
    )
}

#[cfg(test)]
mod tests;
