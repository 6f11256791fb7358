//! Parses a file of `NAME=value` lines, or a file of AWS profiles. Errors show no value.

use super::{PROXY_NAMES, Settings, Strictness, canonical, names};
use crate::location::Cloud;

/// Returns the settings outside of any section, and those of `profile`.
pub(super) fn parse(
    cloud: Cloud,
    text: &str,
    profile: &str,
    strictness: Strictness,
) -> Result<Settings, String> {
    let (mut found, mut section) = (Settings::default(), None);
    // The service and the indentation of a line such as `s3 =`, which opens nested settings.
    let mut block: Option<(String, usize)> = None;
    for (raw, number) in text.lines().zip(1..) {
        let (line, indent) = (raw.trim(), raw.len() - raw.trim_start().len());
        if line.is_empty() || line.starts_with(['#', ';']) {
            continue;
        }
        if let Some((name, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            let name = name
                .trim()
                .trim_start_matches("profile ")
                .trim_matches([' ', '"', '\'']);
            (section, block) = (Some(name), None);
            continue;
        }
        block.take_if(|(_, outer)| indent <= *outer);
        if section.is_some_and(|name| name != profile)
            || block.as_ref().is_some_and(|(service, _)| service != "s3")
        {
            continue;
        }
        let pair = line.trim_start_matches("export ").split_once('=');
        // A key in base64 may end with that sign.
        let pair = pair.filter(|(name, _)| !name.trim().contains([' ', '\t', ':']));
        let (written, value) = pair.ok_or_else(|| format!("line {number} is not NAME=VALUE"))?;
        let written = written.trim();
        let lower = written.to_ascii_lowercase();
        let has_prefix = lower.starts_with(cloud.prefix());
        let name = match lower.as_str() {
            "endpoint_url" if block.is_some() => "aws_endpoint_url_s3".to_owned(),
            name if has_prefix || PROXY_NAMES.contains(&name) => canonical(name),
            name => canonical(&format!("{}{name}", cloud.prefix())),
        };
        if names::is_known(&name) {
            let value = unquote(value).map_err(|why| format!("line {number}: {written} {why}"))?;
            found.set(&name, value);
        } else if unquote(value) == Ok("") {
            block = block.or(section.map(|_| (lower, indent)));
        } else if (has_prefix || section.is_some()) && !names::is_irrelevant(&name) {
            if strictness == Strictness::Lenient && !names::may_be_critical(&name) {
                continue;
            }
            // A name without an underscore may be a stray secret.
            let shown = if written.contains('_') {
                written
            } else {
                "this"
            };
            return Err(format!(
                "line {number}: {} is not a known setting; correct or remove it",
                shown.escape_debug()
            ));
        }
    }
    Ok(found)
}

/// Reads the values of `names` from a file of `NAME=value` lines.
///
/// # Errors
/// The file is unreadable, or has another name or an empty value.
pub fn read_variables<const N: usize>(
    path: &std::path::Path,
    names: [&str; N],
) -> Result<[Option<String>; N], String> {
    let mut values = [const { None }; N];
    for (line, number) in crate::read_text(path)?.lines().map(str::trim).zip(1..) {
        if line.is_empty() || line.starts_with(['#', ';']) {
            continue;
        }
        let invalid = |why: &str| format!("{}: line {number} {why}", path.display());
        let (name, value) = line
            .trim_start_matches("export ")
            .split_once('=')
            .unwrap_or_default();
        let index = names
            .iter()
            .position(|known| known.eq_ignore_ascii_case(name.trim()));
        let index =
            index.ok_or_else(|| invalid(&format!("must set one of {}", names.join(", "))))?;
        values[index] = match unquote(value).map_err(invalid)? {
            "" => return Err(invalid("has no value; complete or remove it")),
            value => Some(value.to_owned()),
        };
    }
    Ok(values)
}

/// Strips the quotes around a value, and the comment after it.
fn unquote(raw: &str) -> Result<&str, &'static str> {
    let value = raw.trim();
    if value.starts_with(['“', '”', '„', '‘', '’']) {
        return Err("has typographic quotes; use straight quotes or none");
    }
    let Some(quote) = value.chars().next().filter(|c| ['"', '\''].contains(c)) else {
        let value = strip_comment(value);
        return match value.ends_with(['"', '\'']) {
            true => Err("has no opening quote"),
            false => Ok(value),
        };
    };
    let (value, rest) = value[1..].split_once(quote).ok_or("has no closing quote")?;
    let is_end = rest.is_empty() || rest.trim_start().starts_with(['#', ';']);
    is_end
        .then_some(value)
        .ok_or("has text after its closing quote")
}

fn strip_comment(value: &str) -> &str {
    let mut before = value.match_indices(['#', ';']).map(|(at, _)| &value[..at]);
    before
        .find(|text| text.ends_with(char::is_whitespace))
        .map_or(value, str::trim_end)
}

/// Whether a variable's value has no quotes, comment or further lines. Docker keeps the quotes of
/// an environment file, and systemd keeps its comments.
pub(super) fn is_bare(value: &str) -> bool {
    unquote(value) == Ok(value.trim()) && !value.trim().contains(char::is_control)
}
