//! Finds JSON and YAML values that stop parsing. The console's editor has its YAML checked here too.

use serde::de::IgnoredAny;
use yaml::{Event, Invalid, Kind, Parser};

use crate::diff::as_text;
use crate::files::document::Format;

const TEXT_EXTENSIONS: [&str; 5] = ["txt", "md", "properties", "ini", "toml"];
/// libyaml takes quadratic time for nested collections, so the check ends at this depth.
const DEPTH_MAX: usize = 200;

/// Describes the error in `new`, unless `old` had one too. The extension of the key selects the
/// syntax, or else the old value does. The text has a position, but no part of the value.
pub(super) fn regression(key: &[u8], old: Option<&[u8]>, new: &[u8]) -> Option<String> {
    let extension = key.rsplit(|byte| *byte == b'.').next()?;
    let extension = (extension.len() < key.len()).then(|| extension.to_ascii_lowercase());
    let format = match extension.as_deref().and_then(as_text) {
        Some("json") => Format::Json,
        Some("yaml" | "yml") => Format::Yaml,
        Some(other) if TEXT_EXTENSIONS.contains(&other) => return None,
        _ => format_of(as_text(old?)?)?,
    };

    let found = error(new, format)?;
    old.is_none_or(|old| error(old, format).is_none())
        .then_some(found)
}

/// Almost any sentence is valid YAML, so only a mapping or a sequence counts.
fn format_of(text: &str) -> Option<Format> {
    if text.trim_start().starts_with(['{', '[']) {
        return Some(Format::Json);
    }

    let mut lines = text.lines().map(str::trim_start);
    let line = lines.find(|line| !line.is_empty() && !line.starts_with('#'))?;
    let word = line.split_whitespace().next()?;
    let is_name = |name: &str| {
        let mut chars = name.trim_matches(['"', '\'']).chars();
        !name.is_empty() && chars.all(|c| c.is_alphanumeric() || "_./-".contains(c))
    };
    (matches!(word, "---" | "-") || word.strip_suffix(':').is_some_and(is_name))
        .then_some(Format::Yaml)
}

fn error(value: &[u8], format: Format) -> Option<String> {
    if format == Format::Json {
        // The parser does not check the encoding of strings that it skips.
        let why = match str::from_utf8(value) {
            Ok(text) => serde_json::from_str::<IgnoredAny>(text).err()?.to_string(),
            Err(why) => format!("byte {} is not UTF-8", why.valid_up_to() + 1),
        };
        return Some(format!("invalid JSON: {why}"));
    }

    let why = yaml_error(value)?;
    Some(format!(
        "invalid YAML: {} at line {} column {}",
        why.problem, why.place.line, why.place.character
    ))
}

/// The events of a text, up to its end, its first error or [`DEPTH_MAX`].
fn events(value: &[u8]) -> impl Iterator<Item = Result<Event, Invalid>> {
    let mut parser = Parser::from_reader(Box::new(value));
    let mut depth = Some(0_usize);
    std::iter::from_fn(move || {
        let open = depth.filter(|depth| *depth <= DEPTH_MAX)?;
        let event = parser.event();
        depth = match event.as_ref().map(|event| &event.kind) {
            Ok(Kind::StreamEnd) | Err(_) => None,
            Ok(Kind::MappingStart | Kind::SequenceStart) => Some(open + 1),
            Ok(Kind::Other) => Some(open.saturating_sub(1)),
            Ok(_) => Some(open),
        };
        Some(event)
    })
}

/// The first syntax error.
pub fn yaml_error(value: &[u8]) -> Option<Invalid> {
    events(value).find_map(Result::err)
}

/// Whether both texts are certainly valid, and differ only in layout and comments.
pub fn is_same_yaml(one: &[u8], other: &[u8]) -> bool {
    for pair in events(one).zip(events(other)) {
        match pair {
            (Ok(a), Ok(b)) if (&a.kind, &a.anchor) != (&b.kind, &b.anchor) => break,
            (Ok(a), Ok(_)) if a.kind == Kind::StreamEnd => return true,
            (Ok(_), Ok(_)) => {}
            _ => break,
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_layout_may_differ_between_the_same_yaml() {
        let deep = "[".repeat(300) + &"]".repeat(300);
        for (one, other, is_same) in [
            ("a:\n    - 1\n", "a:\n  - 1 # one\n", true),
            ("a:\n  b: 1\n", "a:\nb: 1\n", false),
            ("a: |\n  x\n   y\n", "a: |\n  x\n  y\n", false),
            ("a: no", "a: 'no'", false),
            ("a: 1", "a: 1\nb: 2", false),
            ("a: [", "a: [", false),
            (&deep, &deep, false),
        ] {
            assert_eq!(
                is_same_yaml(one.as_bytes(), other.as_bytes()),
                is_same,
                "{one}"
            );
        }
    }

    #[test]
    fn only_a_value_that_stops_parsing_is_reported() {
        for (key, old, new, language) in [
            ("flags.json", Some("{}"), r#"{"a":1,,"#, Some("JSON")),
            ("flags.JSON", None, "{", Some("JSON")),
            ("flags", Some(" [1]"), "[1", Some("JSON")),
            ("app.yml", Some("text"), "a: b: c", Some("YAML")),
            ("app", Some("# Pool\nsize: 1\n"), "size: [1\n", Some("YAML")),
            ("flags.json", Some("{"), "{,", None),
            ("flags", None, "{", None),
            ("json", Some("1"), "{", None),
            ("app.ini", Some("[1]"), "[main]", None),
            ("host", Some("[::1]:80"), "[::2]:80", None),
            ("motd", Some("Hello, world"), "a: b: c", None),
            ("deep.yaml", None, &"[".repeat(100_000), None),
        ] {
            let found = regression(key.as_bytes(), old.map(str::as_bytes), new.as_bytes());
            assert_eq!(found.as_ref().map(|text| &text[8..12]), language, "{key}");
        }
    }
}
