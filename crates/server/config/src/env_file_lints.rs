//! Lints for environment files: text that systemd parses differently than a shell or a reader
//! would.
//!
//! Start with [`of_value`] and [`of_name`]. Each returns an offset in the file.

use super::systemd::{Quoting, Statement, ValueByte, is_break};
use super::value_diagnostics::name_of;

/// A likely typo that changes a variable's name or value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Lint {
    /// A quote is not closed on its line, so the value includes further lines.
    OpenQuote,
    /// A backslash ends the value's line, and the next line is another variable.
    JoinedLines,
    /// A backslash that does not continue the line, because whitespace follows it or it is inside
    /// single quotes.
    IdleBackslash,
    /// A list continues on the next line, without a backslash.
    MissingBackslash,
    /// Text after the value, usually a comment.
    Remark,
    /// Another variable after the value, as a shell allows.
    TwoVariables,
    /// A line from a unit file: `Environment=NAME=value`.
    OfUnit,
    /// A closing quote without an opening one.
    StrayQuote,
    /// `$NAME`, a command substitution, `~` or a systemd specifier.
    Expansion,
    /// `{{`, which a template engine should have replaced.
    Template,
    /// A character that [`machine::text_file::strange_character`] describes.
    Strange(String),
    /// A character that no name may have.
    Name(char),
    /// A word before the name, such as `export`, or no `=`.
    NoAssignment,
    /// The previous line is a comment that ends in a backslash.
    ContinuedRemark,
}

impl Lint {
    /// Whether other variables are missing because of it.
    pub(crate) fn takes_lines(&self) -> bool {
        matches!(self, Lint::OpenQuote | Lint::JoinedLines)
    }

    pub(crate) fn text(&self) -> String {
        let text = match self {
            Lint::OpenQuote => "a quote is missing, so the next lines became part of the value",
            Lint::JoinedLines => "the backslash made the next line part of the value; remove it",
            Lint::IdleBackslash => {
                "this backslash does not continue the line; it must be the last character, with \
                 no trailing space or carriage return (CRLF), and outside single quotes"
            }
            Lint::MissingBackslash => {
                "the value ends here; to continue it on the next line, end this one with a backslash"
            }
            Lint::Remark => {
                "the text after the value became part of it; put comments on their own lines"
            }
            Lint::TwoVariables => {
                "the second variable became part of the value; put each on its own line"
            }
            Lint::OfUnit => {
                "Environment= belongs in a unit file and has no effect here; use NAME=value"
            }
            Lint::StrayQuote => "a quote is missing, so the other one became part of the value",
            Lint::Expansion => {
                "systemd does not expand $NAME, commands, ~ or %H in this file, so this text is \
                 part of the value; write the value itself, or use single quotes for literal text"
            }
            Lint::Template => "the template was not filled in; write the value itself",
            Lint::Strange(text) => text,
            Lint::Name(letter) => {
                return format!(
                    "the name contains {}, so the line is ignored",
                    name_of(*letter)
                );
            }
            Lint::NoAssignment => "not NAME=value, so the line is ignored",
            Lint::ContinuedRemark => {
                "this comment ends in a backslash, so systemd before 254 treats the next line as \
                 part of it; remove the backslash"
            }
        };
        text.to_owned()
    }
}

/// Why a statement sets no variable.
pub(super) fn of_name(file: &[u8], statement: &Statement) -> (usize, Lint) {
    let start = statement.span.start;
    let line = &file[statement.span.clone()];
    let line = line.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    let is_wrong = |(_, c): &(usize, char)| !c.is_ascii_alphanumeric() && *c != '_';
    match line.char_indices().find(is_wrong) {
        Some((at, letter)) if !letter.is_ascii() || (letter == '-' && at > 0) => {
            (start + at, Lint::Name(letter))
        }
        _ => (start, Lint::NoAssignment),
    }
}

/// The most severe lint in a value. A secret may contain any characters.
pub(super) fn of_value(file: &[u8], found: &Statement, is_secret: bool) -> Option<(usize, Lint)> {
    let of_letters = || {
        if is_secret {
            None
        } else {
            in_letters(&found.value, &found.bytes())
        }
    };
    taken_lines(file, found)
        .or_else(|| continuation(file, found))
        .or_else(|| Some((behind_quotes(found)?, Lint::Remark)))
        .or_else(of_letters)
}

/// The statement up to a comment that follows a closing quote or a space. In a secret without
/// quotes, `#` may be part of the value.
pub(super) fn without_comment(
    file: &[u8],
    found: &Statement,
    is_secret: bool,
) -> Option<Statement> {
    let is_quoted = !found.quotes.is_empty();
    if is_secret && !is_quoted {
        return None;
    }

    // Text from a web page may have full-width or no-break spaces.
    let is_space = |c: char| c.is_whitespace() || machine::text_file::is_invisible(c);
    let plain = found.value.iter().find(|it| it.quoting == Quoting::Plain)?;
    let start = if is_quoted {
        plain.offset
    } else {
        found.value_start
    };
    let rest = std::str::from_utf8(&file[start..found.span.end]).ok()?;
    let (at, _) = rest
        .match_indices(['#', '＃'])
        .find(|(at, _)| is_quoted && *at == 0 || rest[..*at].ends_with(is_space))?;
    // After a backslash, the comment has swallowed the next line.
    if rest[at..].contains('\n') {
        return None;
    }

    let end = start + rest[..at].trim_end_matches(is_space).len();
    let mut bare = found.clone();
    bare.value.retain(|letter| letter.offset < end);
    bare.span.end = end;
    Some(bare)
}

/// Whether a line sets one of etcd's variables.
pub(super) fn is_assignment(line: &[u8]) -> bool {
    let line = line.trim_ascii_start();
    let is_name = |byte: &&u8| byte.is_ascii_alphanumeric() || **byte == b'_';
    line.starts_with(b"ETCD_") && line.get(line.iter().take_while(is_name).count()) == Some(&b'=')
}

/// Finds a line break in the value after which another variable or a comment was meant to begin.
fn taken_lines(file: &[u8], found: &Statement) -> Option<(usize, Lint)> {
    let open_quote = |before: usize| {
        let quote = found.quotes.iter().rfind(|quote| **quote < before)?;
        Some((*quote, Lint::OpenQuote))
    };
    let ends_badly = found.is_open || behind_quotes(found).is_some();

    for at in (found.value_start..found.span.end).filter(|at| file[*at] == b'\n') {
        let next = &file[at + 1..];
        let blanks = next.iter().take_while(|byte| b" \t".contains(byte)).count();
        let next = &next[blanks..];
        let sets_variable = next.starts_with(b"ETCD_") && is_assignment(next);
        let in_value = found
            .value
            .binary_search_by_key(&at, |letter| letter.offset);
        match in_value {
            Ok(_) if sets_variable || ends_badly || next.starts_with(b"#") => {
                return open_quote(at);
            }
            Err(_) if sets_variable => return Some((at - 1, Lint::JoinedLines)),
            _ => {}
        }
    }

    open_quote(file.len()).filter(|_| found.is_open)
}

/// Finds a value that was meant to continue on the next line, but does not.
fn continuation(file: &[u8], found: &Statement) -> Option<(usize, Lint)> {
    let letter_at = |at: usize| {
        let index = found
            .value
            .binary_search_by_key(&at, |letter| letter.offset);
        index.ok().map(|index| found.value[index])
    };

    for at in (found.value_start..found.span.end).filter(|at| file[*at] == b'\\') {
        let behind = &file[at + 1..];
        let blanks = behind.iter().take_while(|b| b" \t\r".contains(b)).count();
        let quoting = letter_at(at).map(|letter| letter.quoting);
        let is_idle = match quoting {
            Some(Quoting::Escaped) => false,
            Some(Quoting::Single) => true,
            _ => blanks > 0,
        };
        if is_idle && behind.get(blanks) == Some(&b'\n') {
            return Some((at, Lint::IdleBackslash));
        }
    }

    let last = found.value.last().filter(|last| last.byte == b',')?;
    let next = file[found.span.end..].trim_ascii_start();
    let next = next.split(|byte| is_break(*byte)).next()?;
    let has_url = next.windows(3).any(|signs| signs == b"://");
    let goes_on = has_url && !is_assignment(next) && !next.starts_with(b"#");
    goes_on.then_some((last.offset, Lint::MissingBackslash))
}

/// Offset of unquoted text after a closing quote.
fn behind_quotes(found: &Statement) -> Option<usize> {
    let mut letters = found.value.iter().filter(|_| !found.quotes.is_empty());
    let plain = letters.find(|letter| letter.quoting == Quoting::Plain)?;
    Some(plain.offset)
}

fn in_letters(value: &[ValueByte], bytes: &[u8]) -> Option<(usize, Lint)> {
    let of_ascii = value.iter().enumerate().find_map(|(index, letter)| {
        let lint = match (letter.quoting, &bytes[index..]) {
            (Quoting::Single | Quoting::Escaped, _) => return None,
            (Quoting::Plain, [b'#', ..] | [b' ' | b'\t', b';', ..] | [b';']) => Lint::Remark,
            (Quoting::Plain, [b'/', b'/', ..]) if bytes[..index].ends_with(b" ") => Lint::Remark,
            (Quoting::Plain, [b' ' | b'\t', rest @ ..]) if is_assignment(rest) => {
                Lint::TwoVariables
            }
            (_, [b'{', b'{', ..]) => Lint::Template,
            (Quoting::Plain, [b'"' | b'\'', ..]) if !bytes.starts_with(b"{") => Lint::StrayQuote,
            (_, [b'$', b'{' | b'(' | b'_' | b'A'..=b'Z' | b'a'..=b'z', ..] | [b'`', ..]) => {
                Lint::Expansion
            }
            (_, [b'%', b'H' | b'i' | b'm' | b'n', ..]) => Lint::Expansion,
            (_, [b'~', b'/', ..]) if index == 0 => Lint::Expansion,
            _ => return None,
        };
        Some((letter.offset, lint))
    });
    of_ascii.or_else(|| {
        let (at, text) = machine::text_file::strange_character(std::str::from_utf8(bytes).ok()?)?;
        Some((value[at].offset, Lint::Strange(text)))
    })
}
