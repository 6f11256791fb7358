//! Parses a command line against a command table, by the rules of etcd's tools.
//!
//! These tools find the command first, and then parse every flag as a flag of that command, so
//! flags may appear anywhere. clap has no such mode. It receives a normalized line, with the
//! command first and each flag as `--name=value`.
//!
//! Start with [`CommandLine::read`]. Source: cobra's `Command.Find`, pflag's `FlagSet.Parse`, and for the
//! v2 API Go's package `flag`.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgMatches, Command};

use crate::flags::{self, Kind};

/// The library that reads the line in etcd's tool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Syntax {
    /// The beginning of a command's name will do, if no other name begins so.
    Cobra,
    /// Each name of a flag may have one dash or two: `-sort`, `--C`. `h` is short for `help`.
    UrfaveCli,
}

/// The first error in a command line.
#[derive(Debug)]
pub enum UsageError {
    UnknownCommand(String),
    /// `word` is the flag without its value.
    UnknownFlag {
        word: String,
        why: String,
    },
    /// A value is missing, or is not of the flag's type.
    Value(String),
}

/// A command line, parsed into its command, flags and arguments.
#[derive(Debug)]
pub struct CommandLine {
    table: Command,
    syntax: Syntax,
    /// Whole names of the command and the groups above it, without the tool's name.
    path: Vec<String>,
    /// Long names and values, in the given order.
    flags: Vec<(String, OsString)>,
    /// The number of `flags` that the user has typed. The others come from [`CommandLine::set`].
    typed: usize,
    /// The arguments, with the `--` among them.
    args: Vec<OsString>,
    pub wants_help: bool,
    pub usage_error: Option<UsageError>,
}

impl CommandLine {
    /// Reads `words`, which begin behind the tool's name.
    pub fn read(table: Command, syntax: Syntax, words: &[OsString]) -> CommandLine {
        let table = table
            .args_override_self(true)
            .disable_help_flag(true)
            .disable_help_subcommand(true);
        let mut line = CommandLine {
            table,
            syntax,
            path: Vec::new(),
            flags: Vec::new(),
            typed: 0,
            args: Vec::new(),
            wants_help: false,
            usage_error: None,
        };
        let mut words: Vec<&OsStr> = words.iter().map(OsString::as_os_str).collect();
        let read = line.take_commands(&mut words);
        line.usage_error = read.and_then(|()| line.take_flags(&words)).err();
        line.typed = line.flags.len();
        line
    }

    /// The names that lead to the command, such as `member` and `add`.
    pub fn path(&self) -> Vec<&str> {
        self.path.iter().map(String::as_str).collect()
    }

    /// The whole table.
    pub fn root(&self) -> &Command {
        &self.table
    }

    /// The command, or the deepest group that the line names.
    pub fn command(&self) -> &Command {
        self.commands().last().unwrap_or(&self.table)
    }

    /// The flags that the command has from the groups above it.
    pub fn inherited_flags(&self) -> impl Iterator<Item = &Arg> {
        let groups = self.commands().take(self.path.len());
        let flags = groups.flat_map(Command::get_arguments);
        flags.filter(|flag| flag.is_global_set())
    }

    /// The values given for a flag, as they are written.
    pub fn values(&self, name: &str) -> Vec<&OsStr> {
        let given = self.flags.iter().filter(|(given, _)| given == name);
        given.map(|(_, value)| value.as_os_str()).collect()
    }

    /// The same, without the values from variables and defaults files.
    pub fn typed_values(&self, name: &str) -> Vec<&OsStr> {
        let typed = self.flags.iter().take(self.typed);
        let given = typed.filter(|(given, _)| given == name);
        given.map(|(_, value)| value.as_os_str()).collect()
    }

    /// Adds a flag to the line.
    pub fn set(&mut self, name: String, value: OsString) {
        self.flags.push((name, value));
    }

    /// Whether an argument such as `-5` stands where flags are read.
    pub fn has_negative_number(&self) -> bool {
        let mut args = self.args.iter().take_while(|arg| *arg != "--");
        args.any(|arg| is_flag(arg))
    }

    /// The flags and arguments with their types.
    ///
    /// # Errors
    /// What is wrong, in the words of etcd's tools, and the nearest name if one is unknown.
    pub fn matches(&mut self) -> Result<ArgMatches, String> {
        let mut words = vec![OsString::from(self.table.get_name())];
        words.extend(self.path.iter().map(OsString::from));
        let (word, why) = match &self.usage_error {
            None => {
                words.extend(self.flags.iter().map(|(name, value)| {
                    let mut flag = OsString::from(format!("--{name}="));
                    flag.push(value);
                    flag
                }));
                words.extend(self.args.iter().cloned());
                let given = self.pruned_table().try_get_matches_from(words);
                return given.map_err(|error| reason(&error));
            }
            Some(UsageError::Value(why)) => return Err(why.clone()),
            Some(UsageError::UnknownFlag { word, why }) => (word, why.clone()),
            Some(UsageError::UnknownCommand(word)) => (
                word,
                format!("unknown command {word:?} for {:?}", self.name()),
            ),
        };
        if let Some(names) = self.one_edit_from(word) {
            return Err(format!("{why}\nDid you mean {names}?"));
        }
        words.push(word.into());
        let error = self.table.try_get_matches_from_mut(words).err();
        let suggestion = error.and_then(|error| nearest(&error, word));
        Err(why + &suggestion.unwrap_or_default())
    }

    /// The commands or long flags that are one typo away from `word`. clap's similarity measure
    /// misses swapped letters in short names, such as `gte`.
    fn one_edit_from(&self, word: &str) -> Option<String> {
        let commands = self.command().get_subcommands();
        let commands = commands
            .filter(|command| !command.is_hide_set())
            .map(|command| command.get_name().to_owned());
        let flags = self.command().get_arguments().chain(self.inherited_flags());
        let flags = flags
            .filter(|flag| !flag.is_hide_set())
            .filter_map(|flag| Some(format!("--{}", flag.get_long()?)));

        commands
            .chain(flags)
            .filter(|name| strsim::osa_distance(&word.to_lowercase(), name) <= 1)
            .reduce(|names, name| format!("{names} or {name}"))
    }

    /// The table with only the group that the line names. clap copies the global flags into every
    /// command before it parses, which would be most of the work of a call.
    fn pruned_table(&self) -> Command {
        Command::new("tool")
            .args_override_self(true)
            .disable_help_flag(true)
            .disable_help_subcommand(true)
            .args(self.table.get_arguments().cloned())
            .subcommands(self.commands().nth(1).cloned())
    }

    /// The command with the tool's name: `etcdctl member add`.
    pub fn name(&self) -> String {
        let names: Vec<&str> = self.commands().map(Command::get_name).collect();
        names.join(" ")
    }

    /// The table, the groups on the way, and the command.
    fn commands(&self) -> impl Iterator<Item = &Command> {
        let mut names = self.path.iter();
        std::iter::successors(Some(&self.table), move |group| {
            group.find_subcommand(names.next()?)
        })
    }

    /// Moves the names of commands from `words` to the path.
    fn take_commands(&mut self, words: &mut Vec<&OsStr>) -> Result<(), UsageError> {
        while self.command().has_subcommands() {
            let Some(at) = self.first_argument(words) else {
                break;
            };
            let word = words.remove(at).to_string_lossy();
            match self.command_named(&word) {
                Some(name) => self.path.push(name.to_owned()),
                None if self.is_help(&word) => self.wants_help = true,
                None => return Err(UsageError::UnknownCommand(word.into_owned())),
            }
        }
        Ok(())
    }

    fn command_named(&self, word: &str) -> Option<&str> {
        let group = self.command();
        if let Some(command) = group.find_subcommand(word) {
            return Some(command.get_name());
        }
        let begin_so = |is_hidden: bool| {
            let commands = group.get_subcommands();
            let commands = commands.filter(|command| command.is_hide_set() == is_hidden);
            let names = commands.map(Command::get_name);
            let names: Vec<&str> = names.filter(|name| name.starts_with(word)).collect();
            Some(names).filter(|names| !names.is_empty() && self.syntax == Syntax::Cobra)
        };
        // Hidden commands are those of older etcd releases. They make no short form ambiguous.
        match begin_so(false).or_else(|| begin_so(true))?[..] {
            [name] => Some(name),
            _ => None,
        }
    }

    fn is_help(&self, word: &str) -> bool {
        match self.syntax {
            Syntax::Cobra if self.path.is_empty() => "help".starts_with(word),
            Syntax::Cobra => word == "help",
            Syntax::UrfaveCli => word == "help" || word == "h",
        }
    }

    /// The position of the first word that is neither a flag nor the value of one.
    fn first_argument(&self, words: &[&OsStr]) -> Option<usize> {
        let mut at = 0;
        loop {
            let word = *words.get(at).filter(|word| **word != "--")?;
            if !word.is_empty() && !word.as_bytes().starts_with(b"-") {
                return Some(at);
            }
            let next = words.get(at + 1);
            at += 1 + usize::from(next.is_some_and(|next| self.takes(word, next)));
        }
    }

    /// Whether `next` is the value of `word`, while the command is not known yet.
    fn takes(&self, word: &OsStr, next: &OsStr) -> bool {
        let word = word.to_string_lossy();
        let name = word.trim_start_matches('-');
        let is_long = word.starts_with("--") || self.syntax == Syntax::UrfaveCli;
        if word.contains('=') || matches!(name, "" | "h" | "help") || !is_long && name.len() > 1 {
            return false;
        }
        if let Some(flag) = self.flag(|flag| has_name(flag, name)) {
            return !flags::is_switch(flag);
        }
        // cobra gives a value to each flag that it does not know yet. Here the switch of a command
        // may stand before that command, too.
        let below = |group| {
            let mut found = Vec::new();
            flags_below(group, name, &mut found);
            found
        };
        let anywhere = below(self.command());
        match self.command().find_subcommand(next) {
            Some(command) => {
                !anywhere.is_empty() && !below(command).into_iter().any(flags::is_switch)
            }
            None if is_flag(next) => !anywhere.into_iter().any(flags::is_switch),
            // `-ojson` has its value.
            None => word.starts_with("--") || name.len() == 1 || !anywhere.is_empty(),
        }
    }

    /// A flag of the command.
    fn flag(&self, is_it: impl Fn(&Arg) -> bool) -> Option<&Arg> {
        let own = self.command().get_arguments();
        own.chain(self.inherited_flags()).find(|flag| is_it(flag))
    }

    /// Sorts the remaining words into flags and arguments.
    fn take_flags(&mut self, words: &[&OsStr]) -> Result<(), UsageError> {
        let allows_negative = self.flag(Arg::is_allow_negative_numbers_set).is_some();
        let is_number = |word: &OsStr| {
            let is_digit = |byte: &u8| byte.is_ascii_digit();
            word.as_bytes().get(1).is_some_and(is_digit)
                && word.to_string_lossy().parse::<f64>().is_ok()
        };
        let mut words = words.iter().copied();
        while let Some(word) = words.next() {
            if word == "--" {
                self.args.push(word.to_owned());
                self.args.extend(words.by_ref().map(OsStr::to_owned));
            } else if !is_flag(word) || allows_negative && is_number(word) {
                self.args.push(word.to_owned());
            } else {
                self.take_flag(word, &mut words)?;
            }
        }
        match self.args.iter().find(|arg| *arg != "--") {
            Some(arg) if self.command().has_subcommands() => Err(UsageError::UnknownCommand(
                arg.to_string_lossy().into_owned(),
            )),
            _ => Ok(()),
        }
    }

    /// Reads a word that begins with a dash, and its value.
    fn take_flag<'a>(
        &mut self,
        word: &'a OsStr,
        rest: &mut impl Iterator<Item = &'a OsStr>,
    ) -> Result<(), UsageError> {
        let bytes = word.as_bytes();
        let (written, value) = match bytes.iter().position(|byte| *byte == b'=') {
            Some(at) => (&bytes[..at], Some(OsStr::from_bytes(&bytes[at + 1..]))),
            None => (bytes, None),
        };
        let written = String::from_utf8_lossy(written);
        let long = written.strip_prefix("--");
        let name = long.unwrap_or(&written[1..]);
        let help = flags::help();
        let flag = match self.syntax {
            Syntax::Cobra if long.is_none() => None,
            Syntax::Cobra => self.flag_or(&help, |flag| flags::has_long_name(flag, name)),
            Syntax::UrfaveCli => self.flag_or(&help, |flag| has_name(flag, name)),
        };
        let Some(flag) = flag else {
            let why = match long {
                None => return self.take_letters(&bytes[1..], rest),
                Some(name) if name.is_empty() || name.starts_with('-') => {
                    format!("bad flag syntax: {}", word.display())
                }
                Some(_) => format!("unknown flag: {written}"),
            };
            let word = written.into_owned();
            return Err(UsageError::UnknownFlag { word, why });
        };
        let value = match value {
            Some(value) => Some(value),
            None if flags::is_switch(flag) => Some(OsStr::new("true")),
            None => rest.next(),
        };
        let missing = || UsageError::Value(format!("flag needs an argument: {written}"));
        let checked = checked(flag, value.ok_or_else(missing)?)?;
        self.add(checked);
        Ok(())
    }

    /// Reads short flags behind one dash: `-i`, `-w json`, `-w=json`, `-iwjson`.
    fn take_letters<'a>(
        &mut self,
        mut letters: &'a [u8],
        rest: &mut impl Iterator<Item = &'a OsStr>,
    ) -> Result<(), UsageError> {
        let help = flags::help();
        while let [letter, after @ ..] = letters {
            let letter = char::from(*letter);
            let place = format!("{letter:?} in -{}", String::from_utf8_lossy(letters));
            let Some(flag) = self.flag_or(&help, |flag| flag.get_short() == Some(letter)) else {
                let word = format!("-{letter}");
                let why = format!("unknown shorthand flag: {place}");
                return Err(UsageError::UnknownFlag { word, why });
            };
            let value;
            (value, letters) = match after {
                [b'=', value @ ..] if !value.is_empty() => (Some(value), &[][..]),
                _ if flags::is_switch(flag) => (Some(&b"true"[..]), after),
                [] => (rest.next().map(OsStr::as_bytes), after),
                value => (Some(value), &[][..]),
            };
            let missing = || UsageError::Value(format!("flag needs an argument: {place}"));
            let checked = checked(flag, OsStr::from_bytes(value.ok_or_else(missing)?))?;
            self.add(checked);
        }
        Ok(())
    }

    /// As [`CommandLine::flag`], with one more flag to choose from.
    fn flag_or<'a>(&'a self, more: &'a Arg, is_it: impl Fn(&Arg) -> bool) -> Option<&'a Arg> {
        self.flag(&is_it).or(Some(more).filter(|more| is_it(more)))
    }

    fn add(&mut self, (name, value): (String, OsString)) {
        if name == "help" {
            self.wants_help |= go::parse_bool(&value.to_string_lossy()) == Ok(true);
        } else {
            self.set(name, value);
        }
    }
}

/// The long name of a flag and its value, if that is of the flag's type.
fn checked(flag: &Arg, value: &OsStr) -> Result<(String, OsString), UsageError> {
    let name = flag.get_long().unwrap_or_default();
    if let Err(why) = Kind::of(flag).check(&value.to_string_lossy()) {
        let short = flag.get_short().map(|letter| format!("-{letter}, "));
        let (short, value) = (short.unwrap_or_default(), go::quote(value.as_bytes()));
        let why = format!("invalid argument {value} for \"{short}--{name}\" flag: {why}");
        return Err(UsageError::Value(why));
    }
    Ok((name.to_owned(), value.to_owned()))
}

fn is_flag(word: &OsStr) -> bool {
    word.len() > 1 && word.as_bytes()[0] == b'-'
}

/// Whether `name` is the long name, the letter or an alias of the flag.
fn has_name(flag: &Arg, name: &str) -> bool {
    let is_letter = |letter| name.chars().eq([letter]);
    flags::has_long_name(flag, name) || flag.get_short().is_some_and(is_letter)
}

/// Collects the flags with this name of a command and of all commands below it.
fn flags_below<'a>(command: &'a Command, name: &str, found: &mut Vec<&'a Arg>) {
    found.extend(command.get_arguments().filter(|flag| has_name(flag, name)));
    for command in command.get_subcommands() {
        flags_below(command, name, found);
    }
}

/// clap's objection to a line whose names and values are right.
fn reason(error: &clap::Error) -> String {
    if let (ErrorKind::MissingRequiredArgument, Some(ContextValue::Strings(flags))) =
        (error.kind(), error.get(ContextKind::InvalidArg))
    {
        let flags = flags.join(" ");
        let flag = flags.trim_start_matches('-').split(' ').next();
        return format!("required flag(s) {:?} not set", flag.unwrap_or_default());
    }
    let said = error.to_string();
    let first = said.lines().next().unwrap_or_default();
    first.trim_start_matches("error: ").to_owned()
}

/// clap also finds `history` similar to `list`, and a command similar to its opposite.
fn is_misspelling(word: &str, command: &str) -> bool {
    let word = word.to_lowercase();
    let is_opposite = matches!(word.strip_suffix(command), Some("de" | "un"));
    let is_near = strsim::osa_distance(&word, command) <= 2
        || command.contains(&word)
        || word.starts_with(command);
    is_near && !is_opposite
}

/// The nearest name to an unknown one, as a line of its own.
fn nearest(error: &clap::Error, word: &str) -> Option<String> {
    let kinds = [ContextKind::SuggestedSubcommand, ContextKind::SuggestedArg];
    let mut names = match kinds.into_iter().find_map(|kind| error.get(kind))? {
        ContextValue::String(name) => vec![name.clone()],
        ContextValue::Strings(names) => names.clone(),
        _ => return None,
    };
    names.retain(|name| name.starts_with('-') || is_misspelling(word, name));
    let names = names
        .into_iter()
        .reduce(|all, name| format!("{all} or {name}"))?;
    Some(format!("\nDid you mean {names}?"))
}
