//! Finds the paths that a source file names, in imports and in code.

use crate::sources::RustFile;

/// One path. A group such as `a::{b, c}` yields one for each of its entries.
pub(crate) struct Path {
    pub line: usize,
    pub segments: Vec<String>,
    /// The name under which an import binds it.
    pub name: String,
}

/// A word, `::`, or any other character, with its line number.
type Token = (usize, String);

/// All paths with several segments, outside comments, strings and the test module.
pub(crate) fn paths(file: &RustFile) -> Vec<Path> {
    let tokens = tokens(file);
    let mut rest = &tokens[..];
    let mut found = Vec::new();
    while let [(_, first), (_, second), ..] = rest {
        if first.starts_with(is_in_word) && second == "::" {
            read_tree(&mut rest, Vec::new(), &mut found);
        } else {
            rest = &rest[1..];
        }
    }
    found
}

fn is_in_word(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

fn tokens(file: &RustFile) -> Vec<Token> {
    let mut tokens = Vec::new();
    for (number, line) in file.code_lines() {
        let mut rest = line.trim();
        while let Some(first) = rest.chars().next() {
            let length = if rest.starts_with("::") {
                2
            } else if is_in_word(first) {
                rest.find(|c| !is_in_word(c)).unwrap_or(rest.len())
            } else {
                first.len_utf8()
            };
            tokens.push((number, rest[..length].to_owned()));
            rest = rest[length..].trim_start();
        }
    }
    tokens
}

/// Consumes the next token if it is `text`.
fn skip(rest: &mut &[Token], text: &str) -> bool {
    let is_next = rest.first().is_some_and(|(_, next)| next == text);
    if is_next {
        *rest = &rest[1..];
    }
    is_next
}

/// Consumes the next token if it is a word or `*`.
fn segment(rest: &mut &[Token]) -> Option<Token> {
    let (next, after) = rest.split_first()?;
    if !next.1.starts_with(is_in_word) && next.1 != "*" {
        return None;
    }
    *rest = after;
    Some(next.clone())
}

/// Reads a path or a group that continues `segments`.
fn read_tree(rest: &mut &[Token], mut segments: Vec<String>, found: &mut Vec<Path>) {
    let mut last = None;
    while let Some((line, word)) = segment(rest) {
        // In a group, `self` is the path before the group.
        if word != "self" || segments.is_empty() {
            segments.push(word);
        }
        last = Some(line);
        if !skip(rest, "::") {
            break;
        }
        if skip(rest, "{") {
            read_tree(rest, segments.clone(), found);
            while skip(rest, ",") {
                read_tree(rest, segments.clone(), found);
            }
            skip(rest, "}");
            return;
        }
    }

    // A comma after the last entry of a group is followed by nothing.
    let Some(line) = last else { return };
    let alias = if skip(rest, "as") {
        segment(rest)
    } else {
        None
    };
    let name = alias.map_or_else(|| segments[segments.len() - 1].clone(), |(_, alias)| alias);
    found.push(Path {
        line,
        segments,
        name,
    });
}
