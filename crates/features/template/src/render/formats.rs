//! The filters `fromjson`, `tojson`, `fromyaml` and `toyaml`. Their errors quote no value.

use std::collections::BTreeMap;

use minijinja::value::ValueKind;
use minijinja::{Environment, Error, ErrorKind, Value};
use serde_json::Value as Json;
use yaml_events::{Event, Kind, Parser};

use super::{Unknown, invalid};

/// The limit of `serde_json`.
const DEPTH_MAX: usize = 128;

pub(super) fn add_to(environment: &mut Environment<'_>) {
    environment.add_filter("fromjson", |value: Value| parse(value, from_json));
    environment.add_filter("fromyaml", |value: Value| parse(value, from_yaml));
    environment.add_filter("tojson", |value: Value| {
        Ok::<_, Error>(to_json(&value)?.to_string())
    });
    environment.add_filter("toyaml", |value: Value| {
        Ok::<_, Error>(to_yaml(&to_json(&value)?).join("\n"))
    });
}

fn parse(value: Value, parser: fn(&str) -> Result<Value, Error>) -> Result<Value, Error> {
    match value.as_str() {
        _ if Unknown::is_in(&value) => Ok(Value::from_object(Unknown)),
        Some(text) => parser(text.trim_start_matches('\u{feff}')),
        None => Err(invalid(format!("expected text, not {}", value.kind()))),
    }
}

fn from_json(text: &str) -> Result<Value, Error> {
    let json = serde_json::from_str::<Json>(text);
    let json = json.map_err(|why| invalid(format!("the value is not JSON: {why}")))?;
    Ok(Value::from_serialize(json))
}

fn to_json(value: &Value) -> Result<Json, Error> {
    check_defined(value)?;
    let mut json = serde_json::to_value(value).map_err(|why| invalid(why.to_string()))?;
    json.sort_all_objects();
    Ok(json)
}

/// Serialization would turn an undefined value into null.
fn check_defined(value: &Value) -> Result<(), Error> {
    match value.kind() {
        ValueKind::Undefined => Err(ErrorKind::UndefinedError.into()),
        ValueKind::Map => {
            (value.try_iter()?).try_for_each(|key| check_defined(&value.get_item(&key)?))
        }
        ValueKind::Seq | ValueKind::Iterable => {
            value.try_iter()?.try_for_each(|item| check_defined(&item))
        }
        _ => Ok(()),
    }
}

fn from_yaml(text: &str) -> Result<Value, Error> {
    let mut reader = YamlReader {
        parser: Parser::new(text),
        anchors: BTreeMap::new(),
    };
    let mut documents = Vec::new();
    loop {
        let event = reader.event()?;
        match event.kind {
            Kind::StreamEnd => break,
            Kind::DocumentStart | Kind::Other => {}
            _ => documents.push(reader.value(event, 0)?),
        }
    }

    documents.retain(|document| !document.is_none());
    if documents.len() > 1 {
        return Err(invalid("the value has several YAML documents"));
    }
    Ok(documents.pop().into())
}

struct YamlReader<'a> {
    parser: Parser<'a>,
    anchors: BTreeMap<String, Value>,
}

impl YamlReader<'_> {
    fn event(&mut self) -> Result<Event, Error> {
        let event = self.parser.event();
        event.map_err(|why| not_yaml(&why.problem, why.place.line))
    }

    /// The first event of the next item. `None` at the end of a sequence or mapping.
    fn item(&mut self) -> Result<Option<Event>, Error> {
        let event = self.event()?;
        Ok((!matches!(event.kind, Kind::Other | Kind::StreamEnd)).then_some(event))
    }

    fn value(&mut self, event: Event, depth: usize) -> Result<Value, Error> {
        let line = event.start.line;
        let value = match event.kind {
            _ if depth > DEPTH_MAX => return Err(not_yaml("nested too deeply", line)),
            Kind::Alias => {
                let value = event.anchor.and_then(|name| self.anchors.get(&name));
                return value
                    .cloned()
                    .ok_or_else(|| not_yaml("unknown alias", line));
            }
            Kind::Scalar {
                text,
                tag: None,
                is_plain: true,
            } => plain_scalar(text),
            Kind::Scalar { text, .. } => text.into(),
            Kind::SequenceStart => {
                let mut items = Vec::new();
                while let Some(event) = self.item()? {
                    items.push(self.value(event, depth + 1)?);
                }
                items.into()
            }
            _ => self.mapping(depth + 1)?,
        };

        if let Some(name) = event.anchor {
            self.anchors.insert(name, value.clone());
        }
        Ok(value)
    }

    fn mapping(&mut self, depth: usize) -> Result<Value, Error> {
        let mut entries = BTreeMap::new();
        let mut merged = Vec::new();
        while let Some(key) = self.item()? {
            let line = key.start.line;
            let Kind::Scalar { text, is_plain, .. } = key.kind else {
                return Err(not_yaml("a key is not text", line));
            };
            let event = self.event()?;
            let value = self.value(event, depth)?;

            match (is_plain && text == "<<", value.kind()) {
                (true, ValueKind::Seq) => merged.extend(value.try_iter()?),
                (true, _) => merged.push(value),
                _ if entries.contains_key(&text) => return Err(not_yaml("duplicate key", line)),
                _ => _ = entries.insert(text, value),
            }
        }

        for mapping in merged {
            if mapping.kind() != ValueKind::Map {
                return Err(invalid("the value is not YAML: << needs a mapping"));
            }
            for key in mapping.try_iter()? {
                let value = mapping.get_item(&key)?;
                entries.entry(key.to_string()).or_insert(value);
            }
        }
        Ok(Value::from_iter(entries))
    }
}

/// A number stays text unless it prints as it was written, which `1.10` and `0755` would not.
fn plain_scalar(text: String) -> Value {
    match &*text {
        "" | "~" | "null" | "Null" | "NULL" => ().into(),
        "true" | "True" | "TRUE" => true.into(),
        "false" | "False" | "FALSE" => false.into(),
        _ => match text.parse::<serde_json::Number>() {
            Ok(number) if number.to_string() == text => Value::from_serialize(number),
            _ => text.into(),
        },
    }
}

fn not_yaml(problem: &str, line: usize) -> Error {
    invalid(format!("the value is not YAML: {problem} at line {line}"))
}

/// The lines of a value in block style. All text is quoted.
fn to_yaml(value: &Json) -> Vec<String> {
    let mut lines = Vec::new();
    let indented = |line| format!("  {line}");
    match value {
        Json::Array(items) if !items.is_empty() => {
            for item in items {
                let mut inner = to_yaml(item).into_iter();
                lines.extend(inner.next().map(|first| format!("- {first}")));
                lines.extend(inner.map(indented));
            }
        }
        Json::Object(entries) if !entries.is_empty() => {
            for (key, item) in entries {
                let inner = to_yaml(item);
                if is_block(item) {
                    lines.push(format!("{}:", yaml_text(key)));
                    lines.extend(inner.into_iter().map(indented));
                } else {
                    lines.push(format!("{}: {}", yaml_text(key), inner.concat()));
                }
            }
        }
        Json::String(text) => lines.push(yaml_text(text)),
        _ => lines.push(value.to_string()),
    }
    lines
}

fn is_block(value: &Json) -> bool {
    value.as_array().is_some_and(|items| !items.is_empty())
        || value.as_object().is_some_and(|entries| !entries.is_empty())
}

/// JSON's quoting, plus escapes for the characters that YAML forbids or reads as line breaks.
fn yaml_text(text: &str) -> String {
    let mut quoted = String::new();
    for c in Json::from(text).to_string().chars() {
        if c.is_control() || "\u{2028}\u{2029}\u{feff}\u{fffe}\u{ffff}".contains(c) {
            quoted += &format!("\\u{:04x}", u32::from(c));
        } else {
            quoted.push(c);
        }
    }
    quoted
}
