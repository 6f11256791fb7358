//! Holds the given options with their values and origins.
//!
//! Flags are read like Go's `flag` package does. Rules between options are in [`super::validate`].
//! Start with [`read_flags`].

use std::collections::BTreeMap;

use go::quote;
use transport::url::Url;

use super::finding::{Finding, Source};
use super::table::{self, Row, Status};
use super::value::{Kind, Value};
use super::{Level, LogRecord, hints, value_diagnostics};

/// Options that were given. All others have their defaults.
#[derive(Clone, Debug, Default)]
pub(crate) struct Given {
    given: BTreeMap<&'static str, Setting>,
    /// Of the options that a file has set.
    sources: BTreeMap<&'static str, Source>,
    /// Whether `--config-file` has replaced the flags and variables.
    pub is_from_yaml: bool,
    /// The names of the flags and variables that have no effect because of that.
    pub ignored: Vec<String>,
    /// Whether the backups' key was taken from a place where other options have no effect.
    pub has_misplaced_key: bool,
}

/// A value and its origin.
#[derive(Clone, Debug)]
pub(crate) struct Setting {
    /// The value.
    pub value: Value,
    /// Origin of the value.
    pub origin: Origin,
}

/// Origin of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// On the command line.
    Flag,
    /// In an environment variable.
    Env,
    /// In the configuration file.
    File,
}

impl Given {
    /// Stores a value. A later value replaces an earlier one, but feature gates are combined, and
    /// so are repeated `--services-prefix` flags.
    pub(crate) fn set(&mut self, row: &'static Row, value: Value, origin: Origin) {
        let earlier = self.given.get(row.name);
        let is_repeated_flag =
            origin == Origin::Flag && earlier.is_some_and(|setting| setting.origin == origin);
        let value = match (row.kind, value, earlier.map(|setting| &setting.value)) {
            (Kind::Gates, Value::Text(new), Some(Value::Text(old))) => {
                Value::Text(format!("{old},{new}"))
            }
            (_, Value::List(new), Some(Value::List(old)))
                if is_repeated_flag && row.name == "services-prefix" =>
            {
                Value::List([old.clone(), new].concat())
            }
            // An empty text was already replaced by the default, as in etcd's lists of URLs.
            (_, value, _) => value,
        };
        self.given.insert(row.name, Setting { value, origin });
    }

    /// Sets all options of `later`.
    pub(super) fn extend(&mut self, later: Given) {
        for (name, Setting { value, origin }) in later.given {
            self.sources.remove(name);
            self.set(table::find(name).expect("a row's name"), value, origin);
        }
    }

    /// The name and value of each given option.
    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = (&'static str, &mut Value)> {
        let settings = self.given.iter_mut();
        settings.map(|(name, setting)| (*name, &mut setting.value))
    }

    /// Notes where a file has the option's value.
    pub(super) fn set_source(&mut self, row: &'static Row, source: Option<Source>) {
        self.sources.extend(source.map(|source| (row.name, source)));
    }

    /// The option's value as a file has it.
    pub(super) fn source(&self, name: &str) -> Option<&Source> {
        self.sources.get(name)
    }

    /// The message of a finding, with the line of its option.
    pub(super) fn explain(&self, finding: &Finding) -> String {
        finding.explain(finding.options.iter().find_map(|name| self.source(name)))
    }

    /// Whether the options come from a configuration file. etcd has a few special rules for this.
    pub(crate) fn is_from_file(&self) -> bool {
        self.given
            .values()
            .any(|setting| setting.origin == Origin::File)
    }

    /// Replaces old names of options by the new ones. If both are given, the new one wins.
    pub(super) fn translate_old_names(&mut self, notes: &mut Vec<LogRecord>) {
        let mut gates = Vec::new();
        let given: Vec<_> = table::rows()
            .filter(|row| self.is_given(row.name))
            .collect();
        for row in given {
            let new = match row.status {
                Status::Renamed(to) => {
                    if !self.is_given(to) {
                        self.copy(row.name, to, self.value(row.name));
                    }
                    format!("--{to}")
                }
                Status::Gate(gate) => {
                    gates.push(format!("{gate}={}", self.flag(row.name)));
                    format!("--feature-gates={gate}={}", self.flag(row.name))
                }
                _ => continue,
            };
            let text = format!("--{} is an old name; use {new}", row.name);
            notes.push(LogRecord::new(Level::Warn, text));
        }
        if !gates.is_empty() {
            // The last value of a gate wins. So put those given with the new option last.
            gates.push(self.text("feature-gates"));
            let setting = Setting {
                value: Value::Text(gates.join(",")),
                origin: if self.is_from_file() {
                    Origin::File
                } else {
                    Origin::Flag
                },
            };
            self.given.insert("feature-gates", setting);
        }
        if self.flag("debug") && !self.is_given("log-level") {
            self.copy("debug", "log-level", Value::Text("debug".into()));
        }
        if self.is_given("log-output") && !self.is_given("log-outputs") {
            let output = self.text("log-output");
            self.copy("log-output", "log-outputs", Value::List(vec![output]));
        }
    }

    fn copy(&mut self, from: &str, to: &str, value: Value) {
        if let Some(origin) = self.given.get(from).map(|setting| setting.origin) {
            let row = table::find(to).expect("the table has the newer name");
            self.set(row, value, origin);
            let source = self.sources.remove(from);
            self.set_source(row, source);
        }
    }

    /// Whether the option was given, with any value.
    pub(crate) fn is_given(&self, name: &str) -> bool {
        self.given.contains_key(name)
    }

    /// Whether the option was given with a value other than its default.
    pub(crate) fn is_changed(&self, row: &Row) -> bool {
        match self.given.get(row.name) {
            None => false,
            Some(_) if row.kind == Kind::Any => true,
            Some(setting) => setting.value != default_of(row),
        }
    }

    /// Value of an option, given or default.
    pub(crate) fn value(&self, name: &str) -> Value {
        match self.given.get(name) {
            Some(setting) => setting.value.clone(),
            None => default_of(table::find(name).expect("only names of the table are asked for")),
        }
    }

    /// Value of a text option.
    pub(crate) fn text(&self, name: &str) -> String {
        match self.value(name) {
            Value::Text(text) => text,
            other => unreachable!("--{name} is not a text but {other:?}"),
        }
    }

    /// Value of a switch.
    pub(crate) fn flag(&self, name: &str) -> bool {
        match self.value(name) {
            Value::Bool(flag) => flag,
            other => unreachable!("--{name} is not a switch but {other:?}"),
        }
    }

    /// Value of an unsigned number.
    pub(crate) fn uint(&self, name: &str) -> u64 {
        match self.value(name) {
            Value::Uint(number) => number,
            other => unreachable!("--{name} is not an unsigned number but {other:?}"),
        }
    }

    /// Value of a signed number.
    pub(crate) fn int(&self, name: &str) -> i64 {
        match self.value(name) {
            Value::Int(number) => number,
            other => unreachable!("--{name} is not a number but {other:?}"),
        }
    }

    /// Value of a duration in nanoseconds.
    pub(crate) fn nanos(&self, name: &str) -> i64 {
        match self.value(name) {
            Value::Duration(nanos) => nanos,
            other => unreachable!("--{name} is not a duration but {other:?}"),
        }
    }

    /// Value of a list of URLs.
    pub(crate) fn urls(&self, name: &str) -> Vec<Url> {
        match self.value(name) {
            Value::Urls(urls) => urls,
            other => unreachable!("--{name} is not a list of URLs but {other:?}"),
        }
    }

    /// Value of a list of texts.
    pub(crate) fn list(&self, name: &str) -> Vec<String> {
        match self.value(name) {
            Value::List(items) => items,
            other => unreachable!("--{name} is not a list but {other:?}"),
        }
    }
}

/// Parses the value of a flag or variable. The error contains only the reason.
pub(super) fn read_value(row: &Row, text: &str) -> Result<Value, String> {
    if row.kind == Kind::Urls && text.is_empty() {
        return Ok(default_of(row));
    }
    row.kind.read(text)
}

/// Default of a row. A list of URLs may be empty by default, but not if it is given.
pub(super) fn default_of(row: &Row) -> Value {
    match row.kind {
        Kind::Urls if row.default.is_empty() => Value::Urls(Vec::new()),
        kind => kind
            .read(row.default)
            .expect("defaults are valid; a test reads every one"),
    }
}

/// Request of a command line.
#[derive(Debug)]
pub(crate) enum Flags {
    /// Start with these options.
    Start(Given),
    /// Print the help.
    Help,
}

/// Reads the command line after the program's name, like Go's `flag` package.
///
/// Also returns positional arguments, for the caller to judge. Errors have that package's texts,
/// one per line. Unlike it, reading continues after a bad value, so that all mistakes are reported.
/// It stops at an unknown flag, because the next argument might be its value.
pub(crate) fn read_flags(args: &[String]) -> Result<(Flags, Vec<String>), Vec<String>> {
    let mut given = Given::default();
    let mut mistakes = Vec::new();
    let mut rest = args.iter();
    let mut positional = Vec::new();
    while let Some(arg) = rest.next() {
        let Some(name_value) = arg.strip_prefix('-').filter(|body| !body.is_empty()) else {
            positional.push(arg.clone());
            break;
        };
        if name_value == "-" {
            break;
        }
        let name_value = name_value.strip_prefix('-').unwrap_or(name_value);
        if name_value.is_empty() || name_value.starts_with(['-', '=']) {
            mistakes.push(format!("bad flag syntax: {arg}"));
            break;
        }
        let (name, mut value) = match name_value.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (name_value, None),
        };
        let Some(row) = table::find(name) else {
            if name == "help" || name == "h" {
                return Ok((Flags::Help, Vec::new()));
            }
            mistakes.push(format!("flag provided but not defined: -{name}"));
            if let Some(hint) = hints::command_of_a_client(args) {
                mistakes.push(hint);
            } else if let Some(nearest) = hints::nearest_flag(name) {
                mistakes.push(format!("Did you mean --{nearest}?"));
            }
            break;
        };
        if value.is_none() && !row.kind.is_switch() {
            value = rest.next().cloned();
        }
        if let Err(mistake) = read_flag(&mut given, row, value) {
            mistakes.push(mistake);
        }
    }
    positional.extend(rest.cloned());
    if mistakes.is_empty() {
        Ok((Flags::Start(given), positional))
    } else {
        Err(mistakes)
    }
}

fn read_flag(given: &mut Given, row: &'static Row, value: Option<String>) -> Result<(), String> {
    let name = row.name;
    let text = match (row.kind, value) {
        (Kind::Bool, None) => "true".to_owned(),
        (Kind::Any, None) => String::new(),
        (_, None) => return Err(format!("flag needs an argument: -{name}")),
        (_, Some(text)) => text,
    };
    let value = read_value(row, &text).map_err(|why| {
        let words = match row.kind {
            Kind::Bool => format!("invalid boolean value {} for -{name}: {why}", quote(&text)),
            _ => format!("invalid value {} for flag -{name}: {why}", quote(&text)),
        };
        let finding =
            Finding::new(name, words).caused_by(value_diagnostics::of_refusal(row, &text));
        finding.explain(None)
    })?;
    given.set(row, value, Origin::Flag);
    Ok(())
}
