//! Parses the arguments of a row according to its [`Syntax`].

use std::ffi::OsString;

use clap::{ArgMatches, Command};
use cli::command_line::{self, CommandLine, UsageError};
use cli::{CommandError, flags, usage};

use crate::page::Page;
use crate::table::{self, Connection, Row, Syntax};

/// Subcommands that users expect in a group, each with the way to do that task.
const EXPECTED: [(&str, &[&str], &str); 3] = [
    (
        "keys",
        &["list", "ls"],
        "To list keys, run 'quorate etcdctl get --prefix PREFIX --keys-only'.",
    ),
    (
        "keys",
        &["get", "put", "set", "del", "delete", "rm", "watch"],
        "To read, write, delete or watch keys, see 'quorate etcdctl --help'.",
    ),
    (
        "service",
        &["deregister", "unregister", "remove", "delete"],
        "An instance is deregistered when its 'service register' process stops.\n\
         To keep traffic away while it runs, use 'quorate service drain'.",
    ),
];

#[derive(Debug)]
pub(crate) enum Parsed {
    Help(String),
    /// The flags and arguments of the innermost command.
    Run(ArgMatches),
}

pub(crate) struct Parser {
    row: &'static Row,
    /// Begins with the row's name.
    words: Vec<OsString>,
    /// Whether help and errors have etcd's format.
    imitates_etcd: bool,
    pub(crate) line: CommandLine,
    pub(crate) server_args: Vec<String>,
}

impl Parser {
    /// `words` follow the name of the top-level `row`. `is_etcd`: the program is named `etcd`.
    pub(crate) fn new(row: &'static Row, words: &[OsString], is_etcd: bool) -> Parser {
        let (mut words, server_args) = match row.syntax {
            Syntax::WithServerOptions => split(row, words),
            _ => (words.to_vec(), Vec::new()),
        };
        words.insert(0, row.name.into());
        let imitates_etcd = is_etcd && row.syntax == Syntax::EtcdProxy;
        let table = if imitates_etcd {
            let about = format!("start the {}", row.name.replace('-', " "));
            let group = row.command().about(format!("{} related command", row.name));
            Command::new("etcd").subcommand(group.mut_subcommand("start", |it| it.about(about)))
        } else {
            Command::new("quorate")
                .args(row.connection_flags())
                .subcommand(row.command())
        };
        let line = CommandLine::read(table, command_line::Syntax::Cobra, &words);
        Parser {
            row,
            words,
            imitates_etcd,
            line,
            server_args,
        }
    }

    /// The innermost command that the line names.
    pub(crate) fn selected(&self) -> &'static Row {
        self.line.path()[1..].iter().fold(self.row, |group, name| {
            let found = group.subcommands().iter().find(|row| row.name == *name);
            found.expect("the line was read against these rows")
        })
    }

    /// Adds the connection flags that variables and defaults files set.
    pub(crate) fn apply_environment(&mut self) -> Result<(), CommandError> {
        if self.row.connection == Connection::None || self.line.wants_help {
            return Ok(());
        }
        ctl::session::apply_environment(&mut self.line, std::env::vars_os())
    }

    pub(crate) fn parse(&mut self) -> Result<Parsed, CommandError> {
        let (is_group, is_valid) = (
            self.line.command().has_subcommands(),
            self.line.usage_error.is_none(),
        );
        let has_start = self.words.iter().any(|word| word == "start");
        let given = match self.row.syntax {
            Syntax::EtcdProxy if is_group || !has_start => {
                if let (false, Err(why)) = (self.imitates_etcd, self.line.matches()) {
                    eprintln!("warning: {why}\n");
                }
                return Ok(Parser::new(self.row, &[], self.imitates_etcd).help());
            }
            Syntax::Strict if self.line.wants_help && (is_valid || !is_group) => {
                return Ok(self.help());
            }
            Syntax::Strict if is_valid => self.strict_matches(),
            _ if is_valid && (is_group || self.line.wants_help) => return Ok(self.help()),
            _ => self.line.matches(),
        };
        let mut given = given.map_err(|why| match self.imitates_etcd {
            true => usage::complain(&self.line, &[], why.lines().next().unwrap_or_default()),
            false => usage::with_pointer_to_help(&self.line, &self.with_hint(why)),
        })?;
        while let Some((_, inner)) = given.remove_subcommand() {
            given = inner;
        }
        Ok(Parsed::Run(given))
    }

    /// Replaces the suggestion for an unknown subcommand that is in [`EXPECTED`].
    fn with_hint(&self, why: String) -> String {
        let Some(UsageError::UnknownCommand(word)) = &self.line.usage_error else {
            return why;
        };
        let found = EXPECTED
            .iter()
            .find(|(group, words, _)| *group == self.row.name && words.contains(&word.as_str()));
        match found {
            Some((_, _, hint)) => format!("{}\n{hint}", why.lines().next().unwrap_or_default()),
            None => why,
        }
    }

    fn strict_matches(&self) -> Result<ArgMatches, String> {
        let command = self
            .row
            .command()
            .subcommand_required(!self.row.subcommands().is_empty());
        command.try_get_matches_from(&self.words).map_err(|error| {
            let text = error.to_string();
            let reason = text.split("\n\n").next().unwrap_or_default();
            reason.trim_start_matches("error: ").to_owned()
        })
    }

    fn help(&self) -> Parsed {
        Parsed::Help(match self.line.command().get_about() {
            Some(about) if self.imitates_etcd => {
                format!("{about}\n\n{}", usage::of(&self.line, &[]))
            }
            _ => Page::of(&self.line.name(), self.selected()).text(),
        })
    }
}

/// Separates the row's own flags from the server's options. Both may have one dash or two.
fn split(row: &Row, words: &[OsString]) -> (Vec<OsString>, Vec<String>) {
    let known = [(row.flags)(), vec![flags::help()]].concat();
    let (mut own, mut server) = (Vec::new(), Vec::new());
    let mut words = words.iter();
    while let Some(word) = words.next().map(|word| word.to_string_lossy()) {
        let body = word.trim_start_matches('-');
        let name = body.split('=').next().filter(|_| word.starts_with('-'));
        match known
            .iter()
            .find(|flag| name.is_some_and(|name| flags::has_long_name(flag, name)))
        {
            Some(flag) => {
                own.push(format!("--{body}").into());
                if !word.contains('=') && !flags::is_switch(flag) {
                    own.extend(words.next().cloned());
                }
            }
            None if word == "-h" => own.push("-h".into()),
            None if is_misspelled(&known, name.unwrap_or_default()) => {
                own.push(format!("--{body}").into())
            }
            None => server.push(word.into_owned()),
        }
    }
    (own, server)
}

/// Whether `name` is one edit away from a known flag. No option of the server is.
fn is_misspelled(known: &[clap::Arg], name: &str) -> bool {
    let mut names = known.iter().filter_map(clap::Arg::get_long);
    names.any(|long| strsim::osa_distance(long, name) == 1)
}

/// The error for a first word that names no row.
pub(crate) fn unknown_command(args: &[String]) -> CommandError {
    let hint = config::command_of_a_client;
    if let Some(hint) = hint(&args[..1]).and(hint(args)) {
        return CommandError::bare(hint, 1);
    }
    let word = args[0].to_lowercase();
    let distance = |name: &str| match word.len() >= 3 && name.starts_with(&word) {
        true => usize::from(name != word),
        false => strsim::osa_distance(&word, name),
    };
    let mut near = table::all();
    near.retain(|(_, row)| distance(row.name) <= (row.name.len() / 3).min(2));
    let nearest = near.iter().map(|(_, row)| distance(row.name)).min();
    near.retain(|(_, row)| Some(distance(row.name)) == nearest);
    let names: Vec<_> = near.iter().map(|(name, _)| format!("'{name}'")).collect();
    let mut text = format!("unknown command {:?} for \"quorate\"\n", args[0]);
    if matches!(&*word, "start" | "run") {
        text += "To start a member, run 'quorate server'.\n";
    } else if !names.is_empty() {
        text += &format!("Did you mean {}?\n", names.join(" or "));
    }
    (text + "Run 'quorate help' for a list of commands.").into()
}
