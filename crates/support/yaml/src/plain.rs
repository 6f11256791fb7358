//! Reads YAML or JSON files other than a member's options, such as an agent's service files.

use std::collections::BTreeSet;
use std::rc::Rc;

use serde_json::{Map, Value};

use crate::document::{self, Content, Entry, Node};
use crate::messages::not_yaml;

/// The documents in the file `path`, with each scalar as it is written.
///
/// # Errors
/// One of them is not YAML, or has a key twice. The text names the line.
pub fn read_documents(path: &str, bytes: &[u8]) -> Result<Vec<Value>, String> {
    let trees = read_trees(path, bytes)?;
    trees.iter().map(|root| value_of(path, root)).collect()
}

/// The documents in the file `path`, for a caller that needs positions or tags.
///
/// # Errors
/// One of them is not YAML. The text names the line.
pub fn read_trees(path: &str, bytes: &[u8]) -> Result<Vec<Rc<Node>>, String> {
    let text = machine::text_file::decode(bytes);
    match document::parse_all(&text) {
        (documents, None) => Ok(documents),
        (_, Some(invalid)) => Err(not_yaml(path, &text, &invalid)),
    }
}

/// A mapping in the file `path`, with each scalar as it is written.
///
/// # Errors
/// It has a key twice. The text names the line.
pub fn fields_of(path: &str, entries: &[Entry]) -> Result<Map<String, Value>, String> {
    let mut fields = Map::new();
    let mut own = BTreeSet::new();
    for entry in entries {
        if !entry.is_merged && !own.insert(&entry.key) {
            let (key, place) = (go::quote(&entry.key), entry.place.in_file(path));
            return Err(format!("duplicate key {key} ({place}); use a list"));
        }
        fields.insert(entry.key.clone(), value_of(path, &entry.value)?);
    }
    Ok(fields)
}

fn value_of(path: &str, node: &Node) -> Result<Value, String> {
    Ok(match &node.content {
        _ if node.is_null() => Value::Null,
        Content::Scalar(scalar) => scalar.text.as_str().into(),
        Content::Sequence(items) => items
            .iter()
            .map(|item| value_of(path, item))
            .collect::<Result<_, _>>()?,
        Content::Mapping(entries) => fields_of(path, entries)?.into(),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_file_saved_on_windows_is_read_like_any_other() {
        let text = "\u{feff}name: no\r\ntags: [1.10]\r\n---\r\n{\r\n\t\"id\": 007\r\n}\r\n";
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let expected = vec![
            json!({ "name": "no", "tags": ["1.10"] }),
            json!({ "id": "007" }),
        ];
        for bytes in [text.as_bytes(), &utf16] {
            assert_eq!(read_documents("a.yaml", bytes).as_ref(), Ok(&expected));
        }
    }

    #[test]
    fn nothing_is_passed_over() {
        for text in ["a: 1\n---\nb: [", "a: 1\nb: 2\na: 3"] {
            let why = read_documents("a.yaml", text.as_bytes()).expect_err(text);
            assert!(why.contains("a.yaml"), "{why}");
        }
    }
}
