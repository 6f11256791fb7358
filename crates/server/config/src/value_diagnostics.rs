//! Diagnoses invalid option values: look-alike characters, lists that are not comma-separated, and
//! words that are not among the choices.
//!
//! etcd's messages, such as `invalid value`, often report only a symptom. Start with
//! [`of_refusal`].

use go::quote;
use machine::text_file::{name_of_strange, strange_character};
use transport::url::Url;

use super::finding::Cause;
use super::gates::GATES;
use super::table::Row;
use super::value::Kind;

/// Explains why the option's kind rejects a value.
pub(super) fn of_refusal(row: &Row, text: &str) -> Option<Cause> {
    let wanted = match row.kind {
        Kind::Urls | Kind::Origins => return of_list(text, Spaces::Around).or(of_urls(row, text)),
        Kind::Gates => return of_list(text, Spaces::Anywhere).or(of_gates(text)),
        Kind::Choice(words) => one_of(words),
        Kind::Bool => one_of(&["true", "false"]),
        Kind::Int | Kind::Uint | Kind::Uint32 => {
            "must be an integer in the option's range, without a unit".to_owned()
        }
        Kind::Megabytes => "must be a number of MiB, or a size such as 2GiB".to_owned(),
        Kind::Millis => "must be whole milliseconds, such as 500 or 2s".to_owned(),
        Kind::Seconds => "must be whole seconds, such as 300 or 5m".to_owned(),
        Kind::Size | Kind::SignedSize => {
            "must be a number of bytes, or a size such as 512MiB or 2GB".to_owned()
        }
        Kind::Duration => "must be a number with a unit: ns, us, ms, s, m, h or d".to_owned(),
        Kind::Text | Kind::Any | Kind::Strings | Kind::List => return None,
    };
    Some(strange_character(text).unwrap_or((0, wanted)))
}

/// Explains a value that etcd accepts, but interprets differently than intended.
pub(super) fn of_doubt(row: &Row, text: &str) -> Option<Cause> {
    let choice =
        |words: &[&str]| (!text.is_empty() && !words.contains(&text)).then(|| (0, one_of(words)));
    match (row.name, row.kind) {
        _ if row.secret => None,
        ("metrics", _) => choice(&["basic", "extensive"]),
        ("backend-bbolt-freelist-type", _) => choice(&["array", "map"]),
        ("log-outputs" | "peer-cert-allowed-cn" | "client-cert-allowed-cn", _) => {
            of_list(text, Spaces::Inside)
        }
        (_, Kind::Strings | Kind::List) => of_list(text, Spaces::Nowhere),
        _ => None,
    }
}

/// `must be one of: a, b`.
pub(super) fn one_of(words: &[&str]) -> String {
    format!("must be one of: {}", words.join(", "))
}

/// Where the items of a list may have spaces.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Spaces {
    Nowhere,
    /// At both ends, where they are trimmed.
    Around,
    /// Between words, as in the name of a file.
    Inside,
    Anywhere,
}

/// The items of a list with their offsets.
pub(super) fn items(text: &str) -> impl Iterator<Item = (usize, &str)> {
    text.split(',').scan(0, |next, item| {
        let offset = std::mem::replace(next, *next + item.len() + 1);
        Some((offset, item))
    })
}

/// The first mistake in the punctuation of a list.
pub(super) fn of_list(text: &str, spaces: Spaces) -> Option<Cause> {
    if let Some((at, sign)) = text.char_indices().find(|(_, c)| ";，、；".contains(*c)) {
        let cause = format!("{} is not a separator; use an ASCII comma", name_of(sign));
        return Some((at, cause));
    }
    let is_bracketed = text.starts_with('[') && text.ends_with(']') && !text.contains("::");
    if is_bracketed {
        return Some((0, "write the list without brackets".to_owned()));
    }
    let mut each = items(text).filter(|_| !text.is_empty());
    strange_character(text).or_else(|| each.find_map(|(at, item)| of_item(at, item, spaces)))
}

fn of_item(at: usize, item: &str, spaces: Spaces) -> Option<Cause> {
    let word = item.trim();
    let before = item.len() - item.trim_start().len();
    let inner = word.find(char::is_whitespace);
    let (offset, cause) = match (spaces, inner) {
        _ if word.is_empty() => (at.saturating_sub(1), "an item is empty; remove the comma"),
        _ if item.starts_with(['"', '\'']) => (at, "the quotes are part of the item; remove them"),
        (Spaces::Nowhere | Spaces::Around, Some(inner)) => (
            at + before + inner,
            "a space is not a separator; use commas, without spaces",
        ),
        (Spaces::Nowhere | Spaces::Inside, _) if word != item => (
            if before > 0 { at } else { at + word.len() },
            "the space is part of the item; remove it",
        ),
        _ => return None,
    };
    Some((offset, cause.to_owned()))
}

fn of_urls(row: &Row, text: &str) -> Option<Cause> {
    let (at, item) = items(text).find(|(_, item)| row.kind.read(item).is_err())?;
    Some((at, not_a_url(item)))
}

/// What to write instead of `item`, which [`Url::parse`] refuses.
pub(super) fn not_a_url(item: &str) -> String {
    let item = item.trim();
    let lack = match item {
        _ if !item.contains("://") => "has no scheme",
        _ if Url::parse(&format!("{item}:1")).is_ok() => "has no port",
        _ => "is not a valid URL",
    };
    format!(
        "expected http://HOST:PORT, https://HOST:PORT or unix://PATH; {} {lack}",
        quote(item)
    )
}

fn of_gates(text: &str) -> Option<Cause> {
    let (at, _) = items(text).find(|(_, item)| Kind::Gates.read(item).is_err())?;
    let gates = GATES.iter().map(|gate| gate.name);
    let names: Vec<_> = gates.chain(["AllAlpha", "AllBeta"]).collect();
    let cause = format!("expected NAME=true or NAME=false; NAME {}", one_of(&names));
    Some((at, cause))
}

/// A character as a message names it.
pub(super) fn name_of(letter: char) -> String {
    name_of_strange(letter).unwrap_or_else(|| quote(letter.to_string()))
}
