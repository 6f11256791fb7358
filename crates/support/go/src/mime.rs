//! The value of the header `Content-Type`, which says whether a body is a form.
//!
//! Source: Go `mime`, `ParseMediaType`.

use std::collections::BTreeMap;

/// The media type in lower case, without its parameters.
///
/// # Errors
/// Go's text if the type or a parameter is malformed.
pub fn media_type(kind: &[u8]) -> Result<Vec<u8>, &'static str> {
    let end = kind.iter().position(|byte| *byte == b';');
    let (kind, parameters) = kind.split_at(end.unwrap_or(kind.len()));
    let kind = kind.trim_ascii().to_ascii_lowercase();
    let (main, rest) = token(&kind);
    if main.is_empty() {
        return Err("mime: no media type");
    }
    if !rest.is_empty() {
        let below = rest.strip_prefix(b"/");
        let below = below.ok_or("mime: expected slash after first token")?;
        match token(below) {
            ([], _) => return Err("mime: expected token after slash"),
            (_, []) => {}
            _ => return Err("mime: unexpected content after media subtype"),
        }
    }
    check_parameters(parameters)?;
    Ok(kind)
}

/// Checks `; name=value` and so on.
fn check_parameters(mut text: &[u8]) -> Result<(), &'static str> {
    let mut seen: BTreeMap<Vec<u8>, &[u8]> = BTreeMap::new();
    loop {
        text = text.trim_ascii();
        if text.is_empty() || text == b";" {
            return Ok(());
        }
        let (name, value, rest) = parameter(text).ok_or("mime: invalid media parameter")?;
        if seen.insert(name, value).is_some_and(|other| other != value) {
            return Err("mime: duplicate parameter name");
        }
        text = rest;
    }
}

/// The first parameter's name and value, and the text behind it.
fn parameter(text: &[u8]) -> Option<(Vec<u8>, &[u8], &[u8])> {
    let text = text.strip_prefix(b";")?.trim_ascii_start();
    let (name, rest) = token(text);
    let rest = rest.trim_ascii_start().strip_prefix(b"=")?;
    let rest = rest.trim_ascii_start();
    let (value, rest) = match rest.strip_prefix(b"\"") {
        None => token(rest),
        Some(quoted) => {
            let mut is_escaped = false;
            let end = quoted.iter().position(|byte| {
                let is_end = *byte == b'"' && !is_escaped;
                is_escaped = *byte == b'\\' && !is_escaped;
                is_end
            })?;
            return Some((
                name.to_ascii_lowercase(),
                &quoted[..end],
                &quoted[end + 1..],
            ));
        }
    };
    let is_whole = !name.is_empty() && !value.is_empty();
    is_whole.then(|| (name.to_ascii_lowercase(), value, rest))
}

/// Splits behind the first token. Source: RFC 2045, section 5.1.
fn token(text: &[u8]) -> (&[u8], &[u8]) {
    let is_part = |byte: &u8| byte.is_ascii_graphic() && !b"()<>@,;:\\\"/[]?=".contains(byte);
    let end = text.iter().position(|byte| !is_part(byte));
    text.split_at(end.unwrap_or(text.len()))
}
