//! Help and error texts in the form of etcd's tools, made from clap's table of commands.
//!
//! etcd's tools use the library cobra: `Usage:`, the commands, then `Flags:` and `Global Flags:`
//! sorted by name, in columns. Scripts and people know that form. Everything but the form comes
//! from the tool's table of commands.
//!
//! A tool with [`Groups`] shows its commands in groups and its global flags on request only, and
//! answers a mistake with one line instead of the whole usage.

use clap::{Arg, ArgMatches, Command};

use crate::CommandError;
use crate::command_line::{CommandLine, UsageError};
use crate::show;

/// Titles, and the names of the commands below them. Empty: one list.
pub type Groups = &'static [(&'static str, &'static [&'static str])];

/// The flags and arguments of the command that a line names. `None`: the line asks for help or
/// names only a group, and the help is printed.
///
/// # Errors
/// The line has a mistake.
pub fn parse(line: &mut CommandLine, groups: Groups) -> Result<Option<ArgMatches>, CommandError> {
    if line.usage_error.is_none() && (line.wants_help || line.command().has_subcommands()) {
        show!("{}", of(line, groups));
        return Ok(None);
    }
    line.matches()
        .map(Some)
        .map_err(|why| match line.usage_error {
            Some(UsageError::UnknownCommand(_)) => with_pointer_to_help(line, &why),
            _ => complain(line, groups, &why),
        })
}

/// An error text, followed by the usage of the line's command.
pub fn complain(line: &CommandLine, groups: Groups, why: &str) -> CommandError {
    if groups.is_empty() {
        format!("{why}\n{}", of(line, groups)).into()
    } else {
        with_pointer_to_help(line, why)
    }
}

/// An error text, followed by the command that shows the usage.
pub fn with_pointer_to_help(line: &CommandLine, why: &str) -> CommandError {
    format!("{why}\nRun '{} --help' for usage.", line.name()).into()
}

/// The usage of the line's command.
pub fn of(line: &CommandLine, groups: Groups) -> String {
    let (root, path, command) = (line.root(), line.name(), line.command());
    let is_root = line.path().is_empty();
    let mut out = String::new();
    if !groups.is_empty() {
        let long = command.get_long_about().map(ToString::to_string);
        out = long.unwrap_or_else(|| about(command)) + "\n\n";
    }
    out += "Usage:\n";
    if command.has_subcommands() {
        out += &format!("  {path} [command]\n");
        let groups = if is_root { groups } else { &[] };
        out += &commands(command, is_root, groups);
    } else {
        // Some usage lines are written by hand, for the order and words of etcd's tool.
        let by_hand = command.get_overridden_usage().map(ToString::to_string);
        let by_hand = by_hand.filter(|usage| usage.starts_with(&path));
        let usage = by_hand.unwrap_or_else(|| format!("{path} [flags]"));
        out += &format!("  {usage}\n");
    }
    let shown = |arg: &&Arg| arg.get_long().is_some() && !arg.is_hide_set();
    let (globals, own): (Vec<&Arg>, Vec<&Arg>) = command
        .get_arguments()
        .filter(shown)
        .partition(|arg| arg.is_global_set());
    if groups.is_empty() && is_root {
        let all: Vec<&Arg> = own.into_iter().chain(globals).collect();
        out += &format!("\nFlags:\n{}", flags(&all, Some(&path)));
    } else if !is_root {
        out += &format!("\nFlags:\n{}", flags(&own, Some(&path)));
        let globals: Vec<&Arg> = root.get_arguments().filter(shown).collect();
        if groups.is_empty() && !globals.is_empty() {
            out += &format!("\nGlobal Flags:\n{}", flags(&globals, None));
        }
    }
    if command.has_subcommands() {
        out +=
            &format!("\nUse \"{path} [command] --help\" for more information about a command.\n");
    }
    if !groups.is_empty() {
        let name = root.get_name();
        out += &format!("Use \"{name} options\" for the flags of every command.\n");
    }
    if let Some(more) = command.get_after_help() {
        out += &format!("\n{more}\n");
    }
    out
}

/// The commands below a command, in groups if there are any.
fn commands(command: &Command, is_root: bool, groups: Groups) -> String {
    let mut lines: Vec<(&str, String)> = command
        .get_subcommands()
        .filter(|command| !command.is_hide_set())
        .map(|command| (command.get_name(), about(command)))
        .collect();
    if is_root {
        lines.push(("help", "Help about any command".into()));
    }
    lines.sort();
    let everything: Groups = &[("Available Commands:", &[])];
    let groups = if groups.is_empty() {
        everything
    } else {
        groups
    };
    let mut out = String::new();
    for (title, names) in groups {
        out += &format!("\n{title}\n");
        let is_listed = |name: &str| names.is_empty() || names.contains(&name);
        for (name, about) in lines.iter().filter(|(name, _)| is_listed(name)) {
            out += &format!("  {name:<11} {about}\n");
        }
    }
    out
}

/// The flags of every command.
pub fn options(root: &Command) -> String {
    let globals: Vec<&Arg> = root
        .get_arguments()
        .filter(|arg| arg.is_global_set())
        .collect();
    let flags = flags(&globals, None);
    format!("The following options can be passed to any command:\n\n{flags}")
}

/// Flags in columns, sorted by name. `help_of` adds the flag `--help`, which every command has.
fn flags(args: &[&Arg], help_of: Option<&str>) -> String {
    let mut rows: Vec<(String, String, String)> = args
        .iter()
        .map(|arg| {
            let long = arg.get_long().unwrap_or_default();
            let short = arg
                .get_short()
                .map_or_else(|| "    ".to_owned(), |short| format!("-{short}, "));
            let kind = arg.get_value_names().and_then(<[_]>::first);
            let kind = kind.filter(|kind| kind.as_str() != "bool");
            let takes = kind.map(|kind| format!(" {kind}")).unwrap_or_default();
            let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
            (
                long.to_owned(),
                format!("  {short}--{long}{takes}"),
                help + &default_of(arg),
            )
        })
        .collect();
    if let Some(path) = help_of {
        let name = path.rsplit(' ').next().unwrap_or_default();
        let help = (
            "help".into(),
            "  -h, --help".into(),
            format!("help for {name}"),
        );
        rows.push(help);
    }
    rows.sort();
    let width = rows
        .iter()
        .map(|(_, left, _)| left.len())
        .max()
        .unwrap_or(0);
    let line = |(_, left, help)| format!("{left:<width$}   {help}\n");
    rows.into_iter().map(line).collect()
}

fn default_of(arg: &Arg) -> String {
    let value = arg
        .get_default_values()
        .first()
        .and_then(|value| value.to_str());
    let kind = arg
        .get_value_names()
        .and_then(<[_]>::first)
        .map(ToString::to_string);
    match (value, kind.as_deref()) {
        (None | Some("" | "0" | "0s" | "false"), _) => String::new(),
        (Some(value), Some("string")) => format!(" (default {value:?})"),
        (Some(value), Some("strings")) => format!(" (default [{value}])"),
        (Some(value), _) => format!(" (default {value})"),
    }
}

fn about(command: &Command) -> String {
    command
        .get_about()
        .map(ToString::to_string)
        .unwrap_or_default()
}
