//! Flags as etcd's tools have them, for tables of commands.
//!
//! The name of a value is its type, as pflag calls it. [`crate::command_line`] checks values by it, and
//! [`crate::usage`] shows it.

use std::ffi::OsString;
use std::time::Duration;

use clap::{Arg, ArgAction, ArgMatches, value_parser};
use go::read_csv;

/// The value of a flag: decimal, `0x10`, `0b10`, `0o10` or `010`, with `_` between digits.
pub fn parse_int(text: &str) -> Result<i64, String> {
    go::parse_int(text, 0)
}

/// As [`parse_int`], without a sign.
pub fn parse_uint(text: &str) -> Result<u64, String> {
    go::parse_uint(text, 0)
}

/// The value of a flag: `10s`, `1m30s`, `500ms`, `0`. A negative one counts as 0.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let nanos = go::read_duration(text)?;
    Ok(Duration::from_nanos(u64::try_from(nanos).unwrap_or(0)))
}

/// The type of a flag in Go. Of a flag that is given twice the last value counts, except for lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Bool,
    Int,
    Uint,
    Uint32,
    Duration,
    /// Values with commas between them.
    List,
    Text,
}

impl Kind {
    pub fn of(flag: &Arg) -> Kind {
        let name = flag.get_value_names().and_then(<[_]>::first);
        match name.map(|name| name.as_str()) {
            Some("bool") => Kind::Bool,
            Some("int") => Kind::Int,
            Some("uint") => Kind::Uint,
            Some("uint32") => Kind::Uint32,
            Some("duration") => Kind::Duration,
            Some("strings") => Kind::List,
            _ => Kind::Text,
        }
    }

    /// Whether `text` is a value of this type. The error has Go's words.
    pub fn check(self, text: &str) -> Result<(), String> {
        match self {
            Kind::Bool => go::parse_bool(text).map(drop),
            Kind::Int => parse_int(text).map(drop),
            Kind::Uint => parse_uint(text).map(drop),
            Kind::Uint32 => u32::try_from(parse_uint(text)?)
                .map(drop)
                .map_err(|_| go::NumberError::Range.strconv_text("ParseUint", text)),
            Kind::Duration => parse_duration(text).map(drop),
            Kind::List => read_csv(text).map(drop),
            Kind::Text => Ok(()),
        }
    }
}

/// Whether a flag needs no value.
pub fn is_switch(flag: &Arg) -> bool {
    Kind::of(flag) == Kind::Bool
}

/// Whether `name` is the flag's long name or one of its aliases.
pub fn has_long_name(flag: &Arg, name: &str) -> bool {
    flag.get_long() == Some(name)
        || flag
            .get_all_aliases()
            .is_some_and(|all| all.contains(&name))
}

/// `--help`, which every command has.
pub fn help() -> Arg {
    switch("help", "").short('h')
}

/// `--name` or `--name=false`.
pub fn switch(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name)
        .long(name)
        .help(help)
        .value_name("bool")
        .action(ArgAction::Set)
        .num_args(0..=1)
        .require_equals(true)
        .default_value("false")
        .hide_default_value(true)
        .default_missing_value("true")
        .value_parser(go::parse_bool)
}

/// `--name TEXT`.
pub fn text(name: &'static str, help: &'static str) -> Arg {
    value(name, help, "string")
}

/// `--name NUMBER`.
pub fn number(name: &'static str, help: &'static str) -> Arg {
    value(name, help, "int")
        .default_value("0")
        .hide_default_value(true)
        .value_parser(parse_int)
}

/// `--name NUMBER`, without a sign.
pub fn unsigned(name: &'static str, help: &'static str) -> Arg {
    value(name, help, "uint").value_parser(parse_uint)
}

/// `--name A,B --name C`.
pub fn list(name: &'static str, help: &'static str) -> Arg {
    value(name, help, "strings")
        .action(ArgAction::Append)
        .value_parser(read_csv)
}

/// `--name A --name B`. A comma is part of the value.
pub fn repeated(name: &'static str, help: &'static str) -> Arg {
    value(name, help, "stringArray").action(ArgAction::Append)
}

/// `--name DURATION`.
pub fn duration(name: &'static str, help: &'static str) -> Arg {
    value(name, help, "duration").value_parser(parse_duration)
}

fn value(name: &'static str, help: &'static str, kind: &'static str) -> Arg {
    Arg::new(name).long(name).help(help).value_name(kind)
}

/// Everything that is no flag. Keys and values are bytes, not always text.
pub fn rest() -> Arg {
    Arg::new("args")
        .num_args(0..)
        .hide(true)
        .value_parser(value_parser!(OsString))
}

/// Values of parsed flags, by name. The table guarantees that they are there.
pub trait Given {
    fn is_on(&self, name: &str) -> bool;
    fn text(&self, name: &str) -> &str;
    fn number(&self, name: &str) -> i64;
    fn unsigned(&self, name: &str) -> u64;
    fn duration(&self, name: &str) -> Duration;
    fn list(&self, name: &str) -> Vec<&str>;
    fn repeated(&self, name: &str) -> Vec<&str>;
    /// What [`rest`] has collected.
    fn args(&self) -> Vec<Vec<u8>>;
}

impl Given for ArgMatches {
    fn is_on(&self, name: &str) -> bool {
        self.get_one(name).copied().unwrap_or_default()
    }

    fn text(&self, name: &str) -> &str {
        self.get_one::<String>(name).map_or("", String::as_str)
    }

    fn number(&self, name: &str) -> i64 {
        self.get_one(name).copied().unwrap_or_default()
    }

    fn unsigned(&self, name: &str) -> u64 {
        self.get_one(name).copied().unwrap_or_default()
    }

    fn duration(&self, name: &str) -> Duration {
        self.get_one(name).copied().unwrap_or_default()
    }

    fn repeated(&self, name: &str) -> Vec<&str> {
        self.get_many(name)
            .unwrap_or_default()
            .map(String::as_str)
            .collect()
    }

    fn list(&self, name: &str) -> Vec<&str> {
        let lists = self.get_many::<Vec<String>>(name).unwrap_or_default();
        lists.flatten().map(String::as_str).collect()
    }

    fn args(&self) -> Vec<Vec<u8>> {
        let args = self.get_many::<OsString>("args").unwrap_or_default();
        args.map(|arg| arg.as_encoded_bytes().to_vec()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_those_of_go() {
        for (text, ms) in [
            ("10s", 10_000),
            ("0", 0),
            ("1m30s", 90_000),
            ("1.5h", 5_400_000),
            ("20ms", 20),
            ("+1s", 1_000),
            ("-1s", 0),
        ] {
            assert_eq!(
                parse_duration(text),
                Ok(Duration::from_millis(ms)),
                "{text}"
            );
        }
        for text in ["", "5", "s", "5 s", "--1s", "1d", "."] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
    }
}
