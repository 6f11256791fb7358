//! Formats log lines for terminals: time, level, message and the first few fields, in colour.
//!
//! ```text
//! 21:08:31Z  warn  slow fdatasync  took=1.2s expected-duration=1s
//! ```

use std::fmt;
use std::time::SystemTime;

use serde::Deserializer as _;
use serde::de::{MapAccess, Visitor};
use serde_json::Value;

use super::{Level, timestamp};

/// Width in characters up to which fields are shown. Errors and reasons are always shown.
const COLUMNS: usize = 110;
/// Fields that are always shown, because the message alone does not help.
const NEEDED: [&str; 3] = ["error", "reason", "flag-name"];

/// Fields that are never shown: the member's own ids are the same in all lines.
const REPEATED: [&str; 2] = ["local-member-id", "cluster-id"];

/// Style of lines on a terminal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Style {
    pub has_colours: bool,
}

impl Style {
    /// Follows `NO_COLOR` (<https://no-color.org>) and `TERM=dumb`.
    pub(crate) fn of_environment() -> Style {
        let is_unwanted = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        let is_dumb = std::env::var_os("TERM").is_none_or(|term| term == "dumb");
        Style {
            has_colours: !is_unwanted && !is_dumb,
        }
    }

    fn paint(self, code: &str, text: &str) -> String {
        if self.has_colours {
            format!("\x1b[{code}m{text}\x1b[0m")
        } else {
            text.to_owned()
        }
    }
}

const DIM: &str = "2";
const BOLD: &str = "1";

/// Formats a line. `fields` is the content of a JSON object.
pub(super) fn line(
    style: Style,
    level: Level,
    now: SystemTime,
    message: &str,
    fields: &str,
) -> String {
    let time = &timestamp(now)[11..19];
    let colour = match level {
        Level::Debug => DIM,
        Level::Info => "32",
        Level::Warn => "33",
        Level::Error | Level::Panic | Level::Fatal => "1;31",
    };
    let message = printable(message.trim_end_matches([' ', ':']));
    let mut width = 18 + message.chars().count();
    let mut out = format!(
        "{}  {}  {message}",
        style.paint(DIM, &format!("{time}Z")),
        style.paint(colour, &format!("{:<5}", level.name())),
    );
    let mut gap = "  ";
    for (name, value) in read(fields) {
        let value = printable(&show(&value));
        let more = name.chars().count() + value.chars().count() + 2;
        let is_needed = NEEDED.contains(&name.as_str());
        let is_idle = value.is_empty() || REPEATED.contains(&name.as_str());
        if is_idle || (width + more > COLUMNS && !is_needed) {
            continue;
        }
        width += more;
        out.push_str(gap);
        out.push_str(&style.paint(DIM, &format!("{name}=")));
        out.push_str(&value);
        gap = " ";
    }
    out.push('\n');
    out
}

/// Formats the text at the end of a start: a title with labelled lines below it.
pub(super) fn block(style: Style, title: &str, rows: &[(&str, String)]) -> String {
    let width = rows.iter().map(|(label, _)| label.len()).max().unwrap_or(0);
    let mut out = format!("\n  {}\n\n", style.paint(BOLD, title));
    for (label, value) in rows {
        let label = style.paint(DIM, &format!("{label:<width$}"));
        out.push_str(&format!("  {label}  {}\n", printable(value)));
    }
    out.push('\n');
    out
}

/// Escapes control characters: a message may contain bytes from clients, which must not control the
/// terminal.
fn printable(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '\n' => out.push_str("\n    "),
            c if c.is_control() => out.extend(c.escape_default()),
            c => out.push(c),
        }
    }
    out
}

fn show(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(show).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    }
}

/// Parses the fields in their order. A map of `serde_json` would not keep it.
fn read(fields: &str) -> Vec<(String, Value)> {
    struct Pairs;
    impl<'de> Visitor<'de> for Pairs {
        type Value = Vec<(String, Value)>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an object")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
            let mut pairs = Vec::new();
            while let Some(pair) = map.next_entry()? {
                pairs.push(pair);
            }
            Ok(pairs)
        }
    }
    let object = format!("{{{fields}}}");
    serde_json::Deserializer::from_str(&object)
        .deserialize_map(Pairs)
        .expect("fields were written as JSON")
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: Style = Style { has_colours: false };

    fn show_line(style: Style, message: &str, fields: &str) -> String {
        line(style, Level::Warn, SystemTime::UNIX_EPOCH, message, fields)
    }

    #[test]
    fn a_line_shows_few_fields_in_their_order_and_always_the_error() {
        assert_eq!(
            show_line(PLAIN, "Running: ", r#""b":["x","y"],"a":1,"none":"""#),
            "00:00:00Z  warn   Running  b=x,y a=1\n"
        );
        let long = "x".repeat(200);
        assert_eq!(
            show_line(
                PLAIN,
                "failed",
                &format!(r#""long":"{long}","error":"{long}""#)
            ),
            format!("00:00:00Z  warn   failed  error={long}\n")
        );
    }

    #[test]
    fn bytes_of_others_do_not_steer_the_terminal() {
        let coloured = Style { has_colours: true };
        assert!(show_line(coloured, "a", "").contains("\x1b[33mwarn"));
        let text = show_line(PLAIN, "a\x1b[2J", r#""key":"\u001b[31m""#);
        assert!(!text.contains('\x1b'), "{text:?}");
    }
}
