//! The filters `fromjson`, `tojson`, `fromyaml` and `toyaml`. Their errors quote no value.

use minijinja::value::ValueKind;
use minijinja::{Environment, Error, ErrorKind, Value};
use serde_json::Value as Json;
use yaml::{Content, Invalid, Limits, Node, Problem};

use super::{Unknown, invalid};

/// The depth is that of `serde_json`. The size is four times what a template may read.
const YAML_LIMITS: Limits = Limits {
    depth: 128,
    size: 64 << 20,
};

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
    let trees = yaml::parse_untyped(text, YAML_LIMITS).map_err(not_yaml)?;
    let mut documents = Vec::from_iter(trees.iter().map(|root| value_of(root)));
    documents.retain(|document| !document.is_none());
    if documents.len() > 1 {
        return Err(invalid("the value has several YAML documents"));
    }
    Ok(documents.pop().into())
}

fn value_of(node: &Node) -> Value {
    match &node.content {
        Content::Scalar(scalar) if scalar.is_implicit => plain_scalar(&scalar.text),
        Content::Scalar(scalar) => scalar.text.as_str().into(),
        Content::Sequence(items) => items.iter().map(|item| value_of(item)).collect(),
        Content::Mapping(entries) => entries
            .iter()
            .map(|entry| (entry.key.as_str(), value_of(&entry.value)))
            .collect(),
    }
}

/// A number stays text unless it prints as it was written, which `1.10` and `0755` would not.
fn plain_scalar(text: &str) -> Value {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => ().into(),
        "true" | "True" | "TRUE" => true.into(),
        "false" | "False" | "FALSE" => false.into(),
        _ => match text.parse::<serde_json::Number>() {
            Ok(number) if number.to_string() == text => Value::from_serialize(number),
            _ => text.into(),
        },
    }
}

fn not_yaml(why: Invalid) -> Error {
    let problem = match &why.problem {
        Problem::TooDeep(_) => "nested too deeply",
        Problem::UnknownAnchor(_) => "unknown alias",
        Problem::KeyNotScalar => "a key is not text",
        Problem::MergeNotMapping => return invalid("the value is not YAML: << needs a mapping"),
        Problem::Other(text) => text,
    };
    let line = why.place.line;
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
