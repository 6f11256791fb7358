//! Finds JSON and YAML values that stop parsing, by the rules of the console's `syntax.js`.

use serde::de::IgnoredAny;
use yaml::{Kind, Parser};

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
        let why = serde_json::from_slice::<IgnoredAny>(value).err()?;
        return Some(format!("invalid JSON: {why}"));
    }

    let mut parser = Parser::from_reader(Box::new(value));
    let mut depth = 0_usize;
    while depth <= DEPTH_MAX {
        match parser.event().map(|event| event.kind) {
            Ok(Kind::StreamEnd) => break,
            Ok(Kind::MappingStart | Kind::SequenceStart) => depth += 1,
            Ok(Kind::Other) => depth = depth.saturating_sub(1),
            Ok(_) => {}
            Err(why) => {
                return Some(format!(
                    "invalid YAML: {} at line {} column {}",
                    why.problem, why.place.line, why.place.character
                ));
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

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
