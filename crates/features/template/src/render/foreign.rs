//! Keeps text that a registering host controls from becoming syntax in the file.
//!
//! Before the template sees such text, each special character in it is replaced with a *mark*: a
//! letter that stands for it. Marks pass through every filter and operator, and [`as_words`] prints
//! them as `_XX`. So an operation that knows nothing of them is safe. One that compares or cuts text
//! looks at the [`plain`] text, and puts the marks back into its result.
//!
//! Within quotes, a *quoted mark* prints as the character itself, and still shows its origin.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::str::Chars;

use minijinja::Value;
use minijinja::value::ValueKind;

use super::Unknown;

/// The components of the Tangut script, which no running text has. Unlike characters for private
/// use, they are not escaped when a list is printed.
const FIRST_MARK: u32 = 0x1_8800;
/// The marks of the characters below this one are in their order. Those of `BREAKS` follow.
const CONTROLS_END: u32 = 0xa0;
const BREAKS: [char; 2] = ['\u{2028}', '\u{2029}'];
/// The distance from a mark to its quoted mark.
const QUOTED: u32 = 0x100;
const ORDINARY: &str = "-_.:/=@+,%?*~";

fn mark_of(c: char) -> Option<char> {
    let offset = match BREAKS.iter().position(|own| *own == c) {
        Some(index) => CONTROLS_END + index as u32,
        None if c.is_ascii_alphanumeric() || ORDINARY.contains(c) => return None,
        None => Some(u32::from(c)).filter(|code| *code < CONTROLS_END)?,
    };
    char::from_u32(FIRST_MARK + offset)
}

fn meaning_of(mark: char) -> Option<char> {
    let offset = u32::from(mark).checked_sub(FIRST_MARK)?;
    match (offset < 2 * QUOTED).then_some(offset % QUOTED)? {
        offset @ ..CONTROLS_END => char::from_u32(offset),
        offset => BREAKS.get((offset - CONTROLS_END) as usize).copied(),
    }
}

fn is_quoted(c: char) -> bool {
    u32::from(c) >= FIRST_MARK + QUOTED && meaning_of(c).is_some()
}

/// Writes a text with `quote`, whose result must be a string in JSON.
pub(super) fn quoted(text: &str, quote: impl Fn(&str) -> String) -> String {
    let literal = quote(&plain(text));
    if !has_marks(text) {
        return literal;
    }
    let mark = |c| char::from_u32(u32::from(mark_of(c)?) + QUOTED);
    literal.chars().map(|c| mark(c).unwrap_or(c)).collect()
}

/// For an operation that may remove the quotes.
pub(super) fn unquoted(text: &str) -> String {
    let mark = |c| mark_of(meaning_of(c)?);
    text.chars().map(|c| mark(c).unwrap_or(c)).collect()
}

/// Gives each result of [`quoted`] plain quotes and marks within them, for a parser. `None`: the text
/// has other marks.
pub(super) fn with_marks_in_quotes(text: &str) -> Option<String> {
    let (mut rest, mut result) = (text, String::new());
    while let Some(start) = rest.find(|c| meaning_of(c).is_some()) {
        let mut chars = rest[start..].chars();
        let mut next = || chars.next().map(|c| meaning_of(c).unwrap_or(c));
        let mut literal =
            String::from(next().filter(|c| *c == '"' && rest[start..].starts_with(is_quoted))?);
        loop {
            let c = next()?;
            literal.push(c);
            match c {
                '"' => break,
                '\\' => literal.push(next()?),
                _ => {}
            }
        }
        let content: String = serde_json::from_str(&literal).ok()?;
        write!(result, "{}\"{}\"", &rest[..start], marked(&content)).ok()?;
        rest = chars.as_str();
    }
    Some(result + rest)
}

pub(super) fn has_marks(text: &str) -> bool {
    !text.is_ascii() && text.chars().any(|c| meaning_of(c).is_some())
}

pub(super) fn marked(text: &str) -> String {
    // The brackets of an IPv6 address are ordinary.
    let is_word = text
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b':'));
    if is_word || text.starts_with('[') && text.parse::<std::net::SocketAddr>().is_ok() {
        return text.to_owned();
    }
    // A host could store a quoted mark, too.
    plain(text)
        .chars()
        .map(|c| mark_of(c).unwrap_or(c))
        .collect()
}

/// The text as it is stored.
pub(super) fn plain(text: &str) -> Cow<'_, str> {
    if !has_marks(text) {
        return text.into();
    }
    text.chars().map(|c| meaning_of(c).unwrap_or(c)).collect()
}

pub(super) fn as_words(text: String) -> String {
    if !has_marks(&text) {
        return text;
    }
    let mut words = String::with_capacity(text.len());
    for c in text.chars() {
        let Some(meaning) = meaning_of(c).filter(|_| !is_quoted(c)) else {
            words.push(meaning_of(c).unwrap_or(c));
            continue;
        };
        for byte in meaning.encode_utf8(&mut [0; 4]).bytes() {
            write!(words, "_{byte:02X}").expect("a string grows");
        }
    }
    words
}

/// Changes each text in a value, also in lists and mappings.
pub(super) fn with_texts(value: &Value, change: &impl Fn(&str) -> String) -> Value {
    let items = || value.try_iter().into_iter().flatten();
    match value.kind() {
        _ if Unknown::is_in(value) => value.clone(),
        ValueKind::String => change(value.as_str().unwrap_or_default()).into(),
        ValueKind::Seq | ValueKind::Iterable => {
            items().map(|item| with_texts(&item, change)).collect()
        }
        ValueKind::Map if !value.is_kwargs() => items()
            .map(|key| {
                let item = value.get_item(&key).unwrap_or_default();
                (with_texts(&key, change), with_texts(&item, change))
            })
            .collect(),
        _ => value.clone(),
    }
}

pub(super) fn plain_value(value: &Value) -> Value {
    with_texts(value, &|text| plain(text).into_owned())
}

/// Looks a key up whether or not it, or the mapping's key, has marks.
pub(super) fn item(container: &Value, key: &Value) -> Result<Value, minijinja::Error> {
    let found = container.get_item(key)?;
    let Some(text) = key.as_str().filter(|_| found.is_undefined()) else {
        return Ok(found);
    };
    let text = plain(text);
    match container.get_item(&Value::from(&*text))? {
        found if found.is_undefined() => container.get_item(&marked(&text).into()),
        found => Ok(found),
    }
}

/// The characters of a text with marks, which are as many as those of its plain text.
struct Cursor<'a>(Chars<'a>);

impl Cursor<'_> {
    fn take_like(&mut self, plain: &str) -> String {
        self.0.by_ref().take(plain.chars().count()).collect()
    }
}

/// Restores the marks in `pieces`, which is one part of the plain text of `whole`, or a list of
/// consecutive ones.
pub(super) fn remarked(whole: &str, pieces: &Value) -> Value {
    let text = plain(whole);
    let (mut rest, mut cursor) = (&*text, Cursor(whole.chars()));
    let mut next = |piece: &Value| {
        let piece = piece.as_str().unwrap_or_default();
        let Some((before, after)) = rest.split_once(piece) else {
            return Value::from(marked(piece));
        };
        rest = after;
        cursor.take_like(before);
        cursor.take_like(piece).into()
    };
    match pieces.kind() {
        ValueKind::String => next(pieces),
        _ => (pieces.try_iter().into_iter().flatten())
            .map(|piece| next(&piece))
            .collect(),
    }
}

/// Replaces the first `count` occurrences of `from` in the plain text.
pub(super) fn replaced(whole: &str, from: &str, to: &str, count: usize) -> String {
    let (text, from, mut cursor) = (plain(whole), plain(from), Cursor(whole.chars()));
    let pieces = text.splitn(count.saturating_add(1), &*from).map(|piece| {
        let piece = cursor.take_like(piece);
        cursor.take_like(&from);
        piece
    });
    Vec::from_iter(pieces).join(to)
}
