//! Escapes in URLs, and the fields of queries and forms.
//!
//! Source: Go `net/url`; `net/http`, `hexEscapeNonASCII`.

use std::borrow::Cow;

use memchr::{memchr, memchr_iter, memchr2};
use percent_encoding::{
    AsciiSet, NON_ALPHANUMERIC, percent_decode, percent_encode, percent_encode_byte,
};

use crate::quote;

const RESERVED: &AsciiSet = &without(NON_ALPHANUMERIC, b"-_.~");
const IN_QUERY: &AsciiSet = &without(RESERVED, b" ");
const IN_SEGMENT: &AsciiSet = &without(RESERVED, b"$&+:=@");
const IN_PATH: &AsciiSet = &without(IN_SEGMENT, b",/;");

const fn without(set: &AsciiSet, bytes: &[u8]) -> AsciiSet {
    match bytes {
        [] => set.union(AsciiSet::EMPTY),
        [first, rest @ ..] => without(&set.remove(*first), rest),
    }
}

/// Go's `QueryEscape`: a name or a value in a query or a form.
pub fn query_escape(text: &str) -> String {
    let escaped = percent_encode(text.as_bytes(), IN_QUERY);
    escaped.to_string().replace(' ', "+")
}

/// Go's `PathEscape`: one segment of a path, so slashes are escaped.
pub fn path_escape(segment: &str) -> String {
    percent_encode(segment.as_bytes(), IN_SEGMENT).to_string()
}

/// Go's `URL.EscapedPath`: a whole path.
pub fn escaped_path(path: &[u8]) -> String {
    percent_encode(path, IN_PATH).to_string()
}

/// A query as `http.Redirect` passes it on: only what is not ASCII is escaped, in small letters.
pub fn escape_non_ascii(query: &str) -> String {
    let mut escaped = String::with_capacity(query.len());
    for byte in query.bytes() {
        if byte.is_ascii() {
            escaped.push(byte.into());
        } else {
            escaped += &percent_encode_byte(byte).to_ascii_lowercase();
        }
    }
    escaped
}

/// Go's `PathUnescape`: undoes `%XX`.
///
/// # Errors
/// Go's text for a `%` without two hexadecimal digits.
pub fn path_unescape(text: &[u8]) -> Result<Cow<'_, [u8]>, String> {
    check_escapes(text).map(|()| percent_decode(text).into())
}

/// Go's `QueryUnescape`: undoes `%XX` and `+`.
fn query_unescape(text: &[u8]) -> Result<Cow<'_, [u8]>, String> {
    check_escapes(text).map(|()| query_unescape_lenient(text))
}

/// Undoes `%XX` and `+`. A `%` without two hexadecimal digits stays as it is.
pub fn query_unescape_lenient(text: &[u8]) -> Cow<'_, [u8]> {
    if memchr2(b'%', b'+', text).is_none() {
        return text.into();
    }
    let mut plain = Vec::with_capacity(text.len() + 1);
    for word in split(b'+', text) {
        plain.extend(percent_decode(word));
        plain.push(b' ');
    }
    plain.pop();
    plain.into()
}

fn check_escapes(text: &[u8]) -> Result<(), String> {
    let mut escapes = memchr_iter(b'%', text).map(|at| &text[at..text.len().min(at + 3)]);
    let is_valid = |escape: &[u8]| matches!(escape, [_, a, b] if a.is_ascii_hexdigit() && b.is_ascii_hexdigit());
    match escapes.find(|escape| !is_valid(escape)) {
        Some(escape) => Err(format!("invalid URL escape {}", quote(escape))),
        None => Ok(()),
    }
}

/// Go's `ParseQuery`: calls `add` with the name and the value of each field that is well-formed.
///
/// # Errors
/// Go's text for a semicolon, or else for the first invalid escape.
pub fn parse_query<'t>(
    text: &'t [u8],
    mut add: impl FnMut(&[u8], Cow<'t, [u8]>),
) -> Result<(), String> {
    let mut outcome = Ok(());
    for field in split(b'&', text).filter(|field| !field.is_empty()) {
        if memchr(b';', field).is_some() {
            outcome = Err("invalid semicolon separator in query".to_owned());
            continue;
        }
        let (name, value) = match memchr(b'=', field) {
            Some(at) => (&field[..at], &field[at + 1..]),
            None => (field, &[][..]),
        };
        match query_unescape(name).and_then(|name| Ok((name, query_unescape(value)?))) {
            Ok((name, value)) => add(&name, value),
            Err(why) => outcome = outcome.and(Err(why)),
        }
    }
    outcome
}

/// As `slice::split`, but looks at many bytes at a time: values may have megabytes.
fn split(separator: u8, text: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut start = 0;
    let ends = memchr_iter(separator, text).chain([text.len()]);
    ends.map(move |end| &text[std::mem::replace(&mut start, end + 1)..end])
}
