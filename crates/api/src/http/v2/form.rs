//! Parameters of a request as Go's `ParseForm` merges them: fields of the body, then those of the
//! query. Of several with one name the first counts.
//!
//! Source: Go `net/http`, `Request.ParseForm`; `net/url`, `ParseQuery`; `mime`, `ParseMediaType`;
//! `strconv`, `ParseBool` and `ParseUint`.

use std::collections::BTreeMap;

use go::{quote, read_bool};
use http::{HeaderMap, header};
use memchr::{memchr, memchr_iter, memchr2};

/// Only these are kept, so a body of a million fields costs no more than its bytes.
const NAMES: &[&str] = &[
    "value",
    "ttl",
    "dir",
    "prevExist",
    "prevValue",
    "prevIndex",
    "refresh",
    "noValueOnSuccess",
    "recursive",
    "sorted",
    "quorum",
    "wait",
    "waitIndex",
    "stream",
    "size",
];

/// The parameters that the v2 API knows. Values are any bytes. Most requests have one or two.
#[derive(Debug, Default, PartialEq)]
pub struct Form(Vec<(&'static str, Vec<u8>)>);

impl Form {
    /// Adds the fields of a query or a body.
    ///
    /// # Errors
    /// Go's text for the first field that is malformed.
    pub fn add(&mut self, text: &[u8]) -> Result<(), String> {
        let mut wrong = Ok(());
        let mut start = 0;
        for end in memchr_iter(b'&', text).chain([text.len()]) {
            let field = &text[start..end];
            start = end + 1;
            if memchr(b';', field).is_some() {
                wrong = Err("invalid semicolon separator in query".to_owned());
                continue;
            }
            if field.is_empty() {
                continue;
            }
            let equals = field.iter().position(|byte| *byte == b'=');
            let (name, value) = match equals {
                Some(at) => (&field[..at], &field[at + 1..]),
                None => (field, &[][..]),
            };
            let decoded = unescape(name, true).and_then(|name| Ok((name, unescape(value, true)?)));
            match decoded {
                Ok((name, value)) => {
                    let known = NAMES.iter().find(|known| known.as_bytes() == name);
                    if let Some(name) = known
                        && self.get(name).is_none()
                    {
                        self.0.push((name, value));
                    }
                }
                Err(why) if wrong.is_ok() => wrong = Err(why),
                Err(_) => {}
            }
        }
        wrong
    }

    /// The value of a parameter, if it was given.
    pub fn get(&self, name: &'static str) -> Option<&[u8]> {
        debug_assert!(NAMES.contains(&name), "{name} is not kept");
        let found = self.0.iter().find(|(known, _)| *known == name);
        found.map(|(_, value)| value.as_slice())
    }

    /// Takes a value out. A parameter that was not given is empty.
    pub fn take(&mut self, name: &'static str) -> Vec<u8> {
        debug_assert!(NAMES.contains(&name), "{name} is not kept");
        let at = self.0.iter().position(|(known, _)| *known == name);
        at.map_or_else(Vec::new, |at| self.0.swap_remove(at).1)
    }

    /// Reads a switch. `None`: its value is neither true nor false.
    pub fn flag(&self, name: &'static str) -> Option<bool> {
        self.get(name).map_or(Some(false), read_bool)
    }

    /// Reads a number. `None`: its value is none.
    pub fn number(&self, name: &'static str) -> Option<u64> {
        self.get(name).map_or(Some(0), parse_number)
    }
}

/// A decimal number without a sign.
fn parse_number(text: &[u8]) -> Option<u64> {
    if !text.iter().all(u8::is_ascii_digit) {
        return None;
    }
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// Undoes `%XX`, and in a form also `+`.
///
/// # Errors
/// Go's text for a `%` without two hexadecimal digits.
pub fn unescape(text: &[u8], is_form: bool) -> Result<Vec<u8>, String> {
    if memchr2(b'%', b'+', text).is_none() {
        return Ok(text.to_vec());
    }
    let digit = |byte: Option<&u8>| byte.and_then(|byte| char::from(*byte).to_digit(16));
    let mut plain = Vec::with_capacity(text.len());
    let mut at = 0;
    while let Some(&byte) = text.get(at) {
        match (byte, digit(text.get(at + 1)), digit(text.get(at + 2))) {
            (b'%', Some(high), Some(low)) => {
                plain.push((high * 16 + low) as u8);
                at += 2;
            }
            (b'%', ..) => {
                let escape = &text[at..text.len().min(at + 3)];
                let escape = quote(&String::from_utf8_lossy(escape));
                return Err(format!("invalid URL escape {escape}"));
            }
            (b'+', ..) if is_form => plain.push(b' '),
            _ => plain.push(byte),
        }
        at += 1;
    }
    Ok(plain)
}

/// Whether the body of a request is a form.
///
/// # Errors
/// Go's text for a malformed content type.
pub fn has_form(headers: &HeaderMap) -> Result<bool, &'static str> {
    let kind = headers.get(header::CONTENT_TYPE);
    let kind = kind.map_or(&b""[..], |kind| kind.as_bytes());
    if kind.is_empty() {
        return Ok(false);
    }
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
    Ok(kind == b"application/x-www-form-urlencoded")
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

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn the_first_of_several_fields_counts_and_names_nobody_knows_cost_nothing() {
        let mut form = Form::default();
        form.add(b"value=a%20b+c&value=d&&x=1&ttl").expect("a form");
        form.add(b"value=query&dir=T").expect("a query");
        assert_eq!(form.get("value"), Some(&b"a b c"[..]));
        assert_eq!(form.get("ttl"), Some(&b""[..]));
        assert_eq!(form.flag("dir"), Some(true));
        assert_eq!(form.flag("wait"), Some(false));
        assert_eq!(form.0.len(), 3);
    }

    #[test]
    fn malformed_fields_are_named_in_gos_words() {
        let wrong = |text: &[u8]| Form::default().add(text).expect_err("malformed");
        assert_eq!(wrong(b"value=%zz&x=%q"), "invalid URL escape \"%zz\"");
        assert_eq!(wrong(b"value=%a"), "invalid URL escape \"%a\"");
        assert_eq!(wrong(b"a;b=1"), "invalid semicolon separator in query");
    }

    #[test]
    fn numbers_and_switches_are_read_as_in_go() {
        let form = |text: &[u8]| {
            let mut form = Form::default();
            form.add(text).expect("a form");
            form
        };
        assert_eq!(form(b"waitIndex=007").number("waitIndex"), Some(7));
        for none in ["-1", "%2B1", "1_0", "", "18446744073709551616", "x"] {
            let text = format!("waitIndex={none}");
            assert_eq!(form(text.as_bytes()).number("waitIndex"), None, "{none}");
        }
        assert_eq!(form(b"dir=yes").flag("dir"), None);
        assert_eq!(form(b"dir=").flag("dir"), None);
    }

    #[test]
    fn only_a_form_is_read() {
        let check = |kind: &str| {
            let mut headers = HeaderMap::new();
            let kind = HeaderValue::from_str(kind).expect("a value");
            headers.insert(header::CONTENT_TYPE, kind);
            has_form(&headers)
        };
        for yes in [
            "application/x-www-form-urlencoded",
            "Application/X-WWW-Form-Urlencoded ; charset=utf-8;",
            "application/x-www-form-urlencoded; a=\"b\\\"c\"; d=e",
        ] {
            assert_eq!(check(yes), Ok(true), "{yes}");
        }
        assert_eq!(check("application/json"), Ok(false));
        assert_eq!(check(""), Ok(false));
        assert_eq!(check(";"), Err("mime: no media type"));
        assert_eq!(
            check("a/b/c"),
            Err("mime: unexpected content after media subtype")
        );
        let bad = "application/x-www-form-urlencoded; charset";
        assert_eq!(check(bad), Err("mime: invalid media parameter"));
    }

    #[test]
    fn changed_fields_never_panic() {
        let samples: [&[u8]; 2] = [
            b"value=a%20b+c&ttl=5&prevExist=true",
            b"wait=true&waitIndex=7",
        ];
        fuzz::target("v2-form", &samples, |text| {
            let mut form = Form::default();
            let _ = form.add(text);
            let _ = (form.flag("prevExist"), form.number("ttl"));
        });
    }
}
