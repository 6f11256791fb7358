//! The filters `fromjson`, `tojson`, `fromyaml` and `toyaml`. Their errors quote no value.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use minijinja::value::{Kwargs, Object, ObjectRepr, Rest, ValueKind, from_args};
use minijinja::{Environment, Error, State, Value};
use serde_json::Value as Json;
use serde_json::value::RawValue;
use yaml::{Content, Invalid, Limits, Node, Problem};

use super::{Unknown, builtins, foreign, invalid, strict};

/// The depth is that of `serde_json`. The size is four times what a template may read.
const YAML_LIMITS: Limits = Limits {
    depth: 128,
    size: 64 << 20,
};
const INDENT_MAX: usize = 64;

/// A number in JSON that no integer or float can hold.
#[derive(Debug)]
pub(super) struct Digits(String);

impl Digits {
    pub(super) fn is_in(value: &Value) -> bool {
        value.downcast_object_ref::<Digits>().is_some()
    }
}

impl Object for Digits {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Plain
    }

    fn render(self: &Arc<Self>, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A value on its way into either format.
enum Tree {
    /// A null, a boolean or a number, as it is written.
    Atom(String),
    Text(String),
    List(Vec<Tree>),
    Mapping(BTreeMap<String, Tree>),
}

pub(super) fn add_to(environment: &mut Environment<'_>) {
    environment.add_filter("fromjson", |state: &State, value: &Value| {
        parse(state, value, from_json)
    });
    environment.add_filter("fromyaml", |state: &State, value: &Value| {
        parse(state, value, from_yaml)
    });
    environment.add_filter(
        "tojson",
        |state: &State, value: &Value, rest: Rest<Value>| {
            builtins::check(state, &rest, strict::defined)?;
            let (indent, options): (Option<usize>, Kwargs) = from_args(&rest)?;
            let indent = indent.or(options.get("indent")?);
            options.assert_all_used()?;
            let mut text = String::new();
            let indent = indent.map(|indent| indent.min(INDENT_MAX));
            write_json(&mut text, &Tree::checked(state, value)?, indent, 0);
            Ok::<_, Error>(text)
        },
    );
    environment.add_filter("toyaml", |state: &State, value: &Value| {
        Ok::<_, Error>(to_yaml(&Tree::checked(state, value)?).join("\n"))
    });
}

fn parse(
    state: &State,
    value: &Value,
    parser: fn(&str) -> Result<Value, Error>,
) -> Result<Value, Error> {
    strict::present(state, value)?;
    let text = match value.as_str() {
        _ if Unknown::is_in(value) => return Ok(Value::from_object(Unknown)),
        Some(text) => text,
        None => return Err(invalid(format!("expected text, not {}", value.kind()))),
    };
    let text = text.trim_start_matches('\u{feff}');
    match foreign::with_marks_in_quotes(text) {
        Some(text) => parser(&text),
        // An escape can stand for any character.
        None => Ok(foreign::with_texts(
            &parser(&foreign::plain(text))?,
            &foreign::marked,
        )),
    }
}

fn from_json(text: &str) -> Result<Value, Error> {
    let value = serde_json::from_str(text).and_then(|raw| json_value(raw, 0));
    value.map_err(|why| invalid(format!("the value is not JSON: {why}")))
}

/// Reads one level at a time, because only raw text has all digits of a number.
fn json_value(raw: &RawValue, depth: usize) -> serde_json::Result<Value> {
    let text = raw.get();
    let inner = |raw| json_value(raw, depth + 1);
    match text.as_bytes()[0] {
        b'[' | b'{' if depth == YAML_LIMITS.depth => {
            Err(serde::de::Error::custom("nested too deeply"))
        }
        b'[' => (serde_json::from_str::<Vec<&RawValue>>(text)?.into_iter())
            .map(inner)
            .collect(),
        b'{' => (serde_json::from_str::<BTreeMap<String, &RawValue>>(text)?.into_iter())
            .map(|(key, raw)| Ok((key, inner(raw)?)))
            .collect(),
        b'-' | b'0'..=b'9' => Ok(json_number(text)),
        _ => serde_json::from_str::<Json>(text).map(Value::from_serialize),
    }
}

fn json_number(text: &str) -> Value {
    let significant = |text: &str| {
        let mantissa = text.split(['e', 'E']).next().unwrap_or_default();
        mantissa
            .replace(['-', '.'], "")
            .trim_matches('0')
            .to_owned()
    };
    let is_exact = |float: &f64| {
        text.contains(['.', 'e', 'E']) && significant(&format!("{float:e}")) == significant(text)
    };
    (text.parse::<i64>().ok().map(Value::from))
        .or_else(|| text.parse::<i128>().ok().map(Value::from))
        .or_else(|| text.parse().ok().filter(is_exact).map(Value::from))
        .unwrap_or_else(|| Value::from_object(Digits(text.to_owned())))
}

impl Tree {
    fn checked(state: &State, value: &Value) -> Result<Tree, Error> {
        strict::throughout(state, value, strict::defined)?;
        Tree::of(value)
    }

    fn of(value: &Value) -> Result<Tree, Error> {
        let text = Value::to_string;
        Ok(match value.kind() {
            ValueKind::String => Tree::Text(text(value)),
            ValueKind::Seq | ValueKind::Iterable => {
                let items = value.try_iter()?.map(|item| Tree::of(&item));
                Tree::List(items.collect::<Result<_, _>>()?)
            }
            ValueKind::Map => {
                let entry = |key: Value| Ok((text(&key), Tree::of(&value.get_item(&key)?)?));
                Tree::Mapping(value.try_iter()?.map(entry).collect::<Result<_, Error>>()?)
            }
            _ if Digits::is_in(value) => Tree::Atom(value.to_string()),
            _ => Tree::Atom(serde_json::to_string(value).map_err(|why| invalid(why.to_string()))?),
        })
    }

    fn is_block(&self) -> bool {
        matches!(self, Tree::List(items) if !items.is_empty())
            || matches!(self, Tree::Mapping(entries) if !entries.is_empty())
    }
}

fn json_text(text: &str) -> String {
    foreign::quoted(text, |text| Json::from(text).to_string())
}

fn write_json(text: &mut String, tree: &Tree, indent: Option<usize>, depth: usize) {
    let (brackets, items): (_, Vec<_>) = match tree {
        Tree::Atom(atom) => return text.push_str(atom),
        Tree::Text(own) => return text.push_str(&json_text(own)),
        Tree::List(items) => (['[', ']'], items.iter().map(|item| (None, item)).collect()),
        Tree::Mapping(all) => (
            ['{', '}'],
            all.iter().map(|(key, it)| (Some(key), it)).collect(),
        ),
    };
    let indent = indent.filter(|_| tree.is_block());
    let line = |depth| indent.map_or(String::new(), |by| format!("\n{}", " ".repeat(by * depth)));
    text.push(brackets[0]);
    for (index, (key, item)) in items.into_iter().enumerate() {
        text.extend((index > 0).then_some(','));
        text.push_str(&line(depth + 1));
        if let Some(key) = key {
            text.push_str(&json_text(key));
            text.push_str(if indent.is_some() { ": " } else { ":" });
        }
        write_json(text, item, indent, depth + 1);
    }
    text.push_str(&line(depth));
    text.push(brackets[1]);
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
fn to_yaml(value: &Tree) -> Vec<String> {
    let mut lines = Vec::new();
    let indented = |line| format!("  {line}");
    match value {
        Tree::List(items) if !items.is_empty() => {
            for item in items {
                let mut inner = to_yaml(item).into_iter();
                lines.extend(inner.next().map(|first| format!("- {first}")));
                lines.extend(inner.map(indented));
            }
        }
        Tree::Mapping(entries) if !entries.is_empty() => {
            for (key, item) in entries {
                let inner = to_yaml(item);
                if item.is_block() {
                    lines.push(format!("{}:", yaml_text(key)));
                    lines.extend(inner.into_iter().map(indented));
                } else {
                    lines.push(format!("{}: {}", yaml_text(key), inner.concat()));
                }
            }
        }
        Tree::List(_) => lines.push("[]".to_owned()),
        Tree::Mapping(_) => lines.push("{}".to_owned()),
        Tree::Text(text) => lines.push(yaml_text(text)),
        Tree::Atom(atom) => lines.push(atom.clone()),
    }
    lines
}

fn yaml_text(text: &str) -> String {
    foreign::quoted(text, yaml_literal)
}

/// JSON's quoting, plus escapes for the characters that YAML forbids or reads as line breaks.
fn yaml_literal(text: &str) -> String {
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
