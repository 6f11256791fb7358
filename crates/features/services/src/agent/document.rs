//! Reads the YAML or JSON of a service file, so that a mistake spoils as little of it as possible.
//!
//! Scalars become strings. Start with [`read`].

use serde_json::{Map, Value};
use yaml::{Content, Node};

use super::json;

/// The key under which an object has the message about its duplicate key.
const DEFECT: &str = "\0";
/// The size of a file's values after its aliases are expanded.
const EXPANDED_BYTES_MAX: usize = 4 << 20;
/// Bounds the work on a file with syntax errors: its pieces times its lines.
const PADDING_MAX: usize = 4 << 20;

/// A part of a file that is not YAML.
#[derive(Debug)]
pub(super) struct Broken {
    pub text: String,
    pub cause: String,
}

/// The documents of a file. After a syntax error, each item of a list counts as a document.
///
/// # Errors
/// No part of the file can be read.
pub(super) fn read(path: &str, bytes: &[u8]) -> Result<Vec<Result<Value, Broken>>, String> {
    let mut room = EXPANDED_BYTES_MAX;
    let why = match parse(path, bytes, &mut room) {
        Ok(documents) => return Ok(documents.into_iter().map(Ok).collect()),
        Err(why) => why,
    };
    if let Some(document) = json::read(bytes) {
        return Ok(vec![Ok(document)]);
    }

    let text = machine::text_file::decode(bytes);
    let pieces = pieces(&text);
    let whole = || with_advice(&why, &text);
    if pieces.len() < 2 || pieces.len() * text.lines().count() > PADDING_MAX {
        return Err(whole());
    }
    let mut documents = Vec::new();
    for (line, text) in pieces {
        // The empty lines keep the line numbers in messages right.
        let padded = "\n".repeat(line) + &text;
        match parse(path, padded.as_bytes(), &mut room) {
            Ok(read) => documents.extend(read.into_iter().map(Ok)),
            Err(why) => {
                let cause = with_advice(&why, &text);
                documents.push(Err(Broken { text, cause }));
            }
        }
    }
    if room == 0 || documents.iter().all(Result::is_ok) {
        return Err(whole());
    }
    Ok(documents)
}

/// The message about a duplicate key in `value` itself, without the values below it.
pub(super) fn own_defect(value: &Value) -> Option<&str> {
    value.get(DEFECT)?.as_str()
}

/// The message about a duplicate key anywhere in `value`.
pub(super) fn defect(value: &Value) -> Option<&str> {
    match value {
        Value::Array(items) => items.iter().find_map(defect),
        Value::Object(fields) => own_defect(value).or_else(|| fields.values().find_map(defect)),
        _ => None,
    }
}

fn parse(path: &str, bytes: &[u8], room: &mut usize) -> Result<Vec<Value>, String> {
    let trees = yaml::read_trees(path, bytes)?;
    let values = trees.iter().map(|root| value_of(root, room));
    let values: Option<_> = values.collect();
    values.ok_or_else(|| "its aliases expand to more than 4 MiB".to_owned())
}

/// `None`: `room` is used up.
fn value_of(node: &Node, room: &mut usize) -> Option<Value> {
    *room = room.saturating_sub(1 + node.scalar().map_or(0, |scalar| scalar.text.len()));
    Some(match &node.content {
        _ if *room == 0 => return None,
        _ if node.is_null() => Value::Null,
        Content::Scalar(scalar) => scalar.text.as_str().into(),
        Content::Sequence(items) => {
            let values = items.iter().map(|item| value_of(item, room));
            values.collect::<Option<_>>()?
        }
        Content::Mapping(entries) => {
            let mut fields = Map::new();
            let mut own = std::collections::BTreeSet::new();
            for entry in entries {
                if !entry.is_merged && !own.insert(&entry.key) {
                    let key = crate::names::quoted(&entry.key);
                    let line = entry.place.line;
                    let why = format!("duplicate key {key} on line {line}; use a list");
                    fields.insert(DEFECT.to_owned(), why.into());
                }
                *room = room.saturating_sub(entry.key.len());
                fields.insert(entry.key.clone(), value_of(&entry.value, room)?);
            }
            fields.into()
        }
    })
}

/// Splits a text before each document, and before each item of a document that is a list. Each
/// piece comes with the number of lines before it.
fn pieces(text: &str) -> Vec<(usize, String)> {
    let mut pieces = vec![(0, String::new())];
    // Unknown until the document's first line of content.
    let mut is_list = None;
    for (number, line) in text.split_inclusive('\n').enumerate() {
        let word = line.split([' ', '\t', '\r', '\n']).next();
        let is_blank = line.trim().is_empty() || line.trim_start().starts_with('#');
        let is_start = match (word, is_list) {
            (Some("---"), _) => is_list.take().is_some(),
            (Some("-"), Some(is_list)) => is_list,
            (_, None) if !is_blank => {
                is_list = Some(word == Some("-"));
                false
            }
            _ => false,
        };
        if is_start {
            pieces.push((number, String::new()));
        }
        pieces.last_mut().expect("never empty").1 += line;
    }
    pieces
}

/// Adds advice for the addresses that YAML does not take for strings.
fn with_advice(why: &str, text: &str) -> String {
    let why = why.replace("error converting YAML to JSON: yaml: ", "invalid YAML: ");
    let needs_quotes = |rest: &str| {
        let value = rest.split([',', '}', '\n']).next().unwrap_or_default();
        let value = value.trim_start();
        let is_inline = text.contains('{') && value.starts_with(':');
        is_inline || (value.starts_with('[') && value.contains("]:"))
    };
    if text.split("address:").skip(1).any(needs_quotes) {
        return format!("{why}; put the address in quotes, as in \"[fd00::7]:80\" or \":80\"");
    }
    why
}
