//! Converts the values of the configuration file to those of options.

use go::{quote, read_duration_with_days};
use yaml::{Content, Node, ScalarType};

use crate::finding::{Finding, Position, Source};
use crate::given::default_of;
use crate::table::Row;
use crate::value::{Kind, Value, split};
use crate::value_diagnostics;

/// The value of an option.
pub(super) fn convert(row: &'static Row, node: &Node) -> Result<Value, Finding> {
    let wrong = |wanted: &str| {
        let text = format!("{}: expected {wanted}, found {}", row.yaml, found(node));
        Finding::new(row.name, text)
    };
    let number = match node.meaning() {
        Some(ScalarType::Integer(number)) => Some(number),
        _ => None,
    };
    let signed = number.and_then(|number| i64::try_from(number).ok());
    let unsigned = number.and_then(|number| u64::try_from(number).ok());
    let with_unit = || row.kind.read_with_unit(&node.scalar()?.text);

    match row.kind {
        Kind::Bool => boolean(node)
            .map(Value::Bool)
            .ok_or_else(|| wrong("true or false")),
        Kind::Int => signed.map(Value::Int).ok_or_else(|| wrong("an integer")),
        Kind::Uint => unsigned
            .map(Value::Uint)
            .ok_or_else(|| wrong("a non-negative integer")),
        Kind::Uint32 => unsigned
            .filter(|number| u32::try_from(*number).is_ok())
            .map(Value::Uint)
            .ok_or_else(|| wrong("an integer from 0 to 4294967295")),
        Kind::Size => unsigned
            .map(Value::Uint)
            .or_else(|| row.kind.read(&node.scalar()?.text).ok())
            .ok_or_else(|| wrong("a number of bytes, or a size such as 512MiB")),
        Kind::SignedSize => signed
            .map(Value::Int)
            .or_else(with_unit)
            .ok_or_else(|| wrong("an integer, or a size such as 8GiB")),
        Kind::Megabytes | Kind::Millis | Kind::Seconds => unsigned
            .map(Value::Uint)
            .or_else(with_unit)
            .ok_or_else(|| wrong("a non-negative integer")),
        Kind::Duration => match node.scalar() {
            Some(scalar) if scalar.meaning == ScalarType::Text => {
                read_duration_with_days(&scalar.text)
                    .map(Value::Duration)
                    .map_err(|why| refused(row, &scalar.text, format!("{}: {why}", row.yaml)))
            }
            _ => signed
                .map(Value::Duration)
                .ok_or_else(|| wrong("nanoseconds or a duration such as 10m")),
        },
        Kind::Urls | Kind::Origins | Kind::Strings | Kind::List => {
            let items = items(node).ok_or_else(|| wrong("a string or a list of strings"))?;
            list(row, items)
        }
        Kind::Text | Kind::Choice(_) | Kind::Gates | Kind::Any => {
            word(row, &node.scalar().ok_or_else(|| wrong("a string"))?.text)
        }
    }
}

fn refused(row: &Row, value: &str, text: String) -> Finding {
    Finding::new(row.name, text).caused_by(value_diagnostics::of_refusal(row, value))
}

fn list(row: &'static Row, items: Vec<String>) -> Result<Value, Finding> {
    let joined = items.join(",");
    match row.kind {
        Kind::List => Ok(Value::List(items)),
        _ if joined.is_empty() => Ok(default_of(row)),
        kind => kind.read(&joined).map_err(|why| {
            let text = format!("unexpected error setting up {}: {why}", row.name);
            refused(row, &joined, text)
        }),
    }
}

fn word(row: &'static Row, text: &str) -> Result<Value, Finding> {
    if matches!(row.kind, Kind::Choice(_)) && text.is_empty() {
        return Ok(default_of(row));
    }
    row.kind.read(text).map_err(|why| {
        let words = match row.name {
            "initial-cluster-state" => format!("unexpected clusterState {}", quote(text)),
            "feature-gates" => why,
            _ => format!("{}: {why} {}", row.yaml, quote(text)),
        };
        refused(row, text, words)
    })
}

/// Unlike etcd, also accepts the booleans of YAML 1.1 in quotes and in any case.
fn boolean(node: &Node) -> Option<bool> {
    match node.scalar()?.text.to_ascii_lowercase().as_str() {
        "y" | "yes" | "on" | "true" => Some(true),
        "n" | "no" | "off" | "false" => Some(false),
        _ => None,
    }
}

/// The items of a list, of a comma-separated string, or of a set as Go writes it: `{a: {}, b: {}}`.
fn items(node: &Node) -> Option<Vec<String>> {
    let item = |item: &Node| {
        if item.is_null() {
            Some(String::new())
        } else {
            Some(item.scalar()?.text.clone())
        }
    };
    let is_unit = |value: &Node| match &value.content {
        Content::Mapping(entries) => entries.is_empty(),
        _ => value.is_null(),
    };
    match &node.content {
        Content::Scalar(scalar) => Some(split(&scalar.text)),
        Content::Sequence(items) => items.iter().map(|one| item(one)).collect(),
        Content::Mapping(entries) => {
            let keys = entries
                .iter()
                .map(|one| is_unit(&one.value).then(|| one.key.clone()));
            keys.collect()
        }
    }
}

fn found(node: &Node) -> String {
    match &node.content {
        Content::Sequence(_) => "a list".into(),
        Content::Mapping(_) => "a mapping".into(),
        Content::Scalar(scalar) => quote(&scalar.text),
    }
}

/// A value as it would be given to a flag. Empty if it has no such form.
pub(super) fn as_flag(row: &Row, node: &Node) -> String {
    match boolean(node).filter(|_| row.kind == Kind::Bool) {
        Some(flag) => flag.to_string(),
        None if node.is_null() => String::new(),
        None => items(node).unwrap_or_default().join(","),
    }
}

/// The text of a value with its positions. The items of a list are joined by commas.
pub(super) fn source(path: &str, key: &str, row: &Row, node: &Node) -> Source {
    let items = match &node.content {
        Content::Sequence(items) => items.iter().map(|item| &**item).collect(),
        _ => vec![node],
    };

    let (mut text, mut places) = (String::new(), Vec::new());
    for (index, item) in items.into_iter().enumerate() {
        if index > 0 {
            text.push(',');
            places.push(item.place);
        }
        let Some(scalar) = item.scalar() else {
            continue;
        };
        text.push_str(&scalar.text);
        for (count, letter) in scalar.text.chars().enumerate() {
            let place = scalar.verbatim.map_or(item.place, |first| Position {
                character: first.character + count,
                ..first
            });
            places.extend(std::iter::repeat_n(place, letter.len_utf8()));
        }
    }

    let variable = text.find("${");
    let variable = variable.map(|at| {
        (
            at,
            "variables are not expanded in this file; write the value itself".to_owned(),
        )
    });
    let lint = machine::text_file::strange_character(&text)
        .or(variable)
        .filter(|_| !row.secret);
    Source {
        path: path.to_owned(),
        name: key.to_owned(),
        start: node.place,
        lint: lint.map(|(at, cause)| (places[at], cause)),
        text,
        places,
    }
}
