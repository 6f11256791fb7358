//! Names the causes for which the parsers report only an unexpected character or end.

use std::io::{BufRead, Read as _, Seek};

use super::Format;

/// The part of a line that is searched for a misplaced character.
const LINE_BYTES_MAX: u64 = 4096;
const MARKUP: [&str; 4] = ["<!DOCTYPE", "<!doctype", "<html", "<?xml"];

/// Recognizes other kinds of files by their first bytes.
pub(super) fn of_start(start: &[u8], format: Format) -> Option<&'static str> {
    let text = start.trim_ascii_start();
    let first_line = text.split(|byte| *byte == b'\n').next()?;
    Some(match (text, format) {
        _ if start.is_empty() => "the file is empty",
        ([b'`', b'`', b'`', ..], _) => "remove the Markdown code fence around the text",
        ([b'/', b'/' | b'*', ..] | [b'#', ..], Format::Json) => {
            "JSON has no comments; remove them, or use YAML"
        }
        // This is valid YAML, and would become keys such as `ClusterID`.
        _ if text.starts_with(b"\"ClusterID\" : ") => {
            "this is the output of `etcdctl -w fields`; save that of `etcdctl get -w json` instead"
        }
        ([b'/', ..], _) if format == Format::Json || !first_line.contains(&b':') => {
            "this looks like the plain output of etcdctl, which does not show where a value ends; \
             save that of `etcdctl get -w json` instead"
        }
        _ if MARKUP.iter().any(|tag| text.starts_with(tag.as_bytes())) => {
            "this is HTML or XML, so a download may have failed"
        }
        _ => return None,
    })
}

/// A sentence about the first character in these lines that only resembles one of the syntax.
pub(super) fn of_lines(input: &mut (impl BufRead + Seek), lines: &[usize]) -> Option<String> {
    input.rewind().ok()?;
    for number in 1..=*lines.iter().max()? {
        let mut line = Vec::new();
        let mut start = input.by_ref().take(LINE_BYTES_MAX);
        start.read_until(b'\n', &mut line).ok()?;
        if !line.ends_with(b"\n") {
            input.skip_until(b'\n').ok()?;
        }
        if !lines.contains(&number) {
            continue;
        }

        if line.starts_with(b"<<<<<<< ") || line.starts_with(b"=======") {
            return Some(format!(". Line {number} is part of a merge conflict"));
        }
        let text = String::from_utf8_lossy(&line);
        if let Some((name, c)) = text.chars().find_map(|c| Some((lookalike(c)?, c))) {
            let code = u32::from(c);
            return Some(format!(
                ". Line {number} has {name} (U+{code:04X}); use the ASCII equivalent"
            ));
        }
    }
    None
}

/// Whether a space that YAML takes for text begins or ends the name, or follows a colon in it.
pub(super) fn has_false_space(name: &str) -> bool {
    let is_false = |c: char| c.is_whitespace() && lookalike(c).is_some();
    name.ends_with(is_false) || name.split(':').any(|part| part.starts_with(is_false))
}

fn lookalike(c: char) -> Option<&'static str> {
    Some(match c {
        '\u{a0}' | '\u{202f}' => "a no-break space",
        '\u{3000}' => "a full-width space",
        '：' => "a full-width colon",
        '，' => "a full-width comma",
        '“' | '”' | '„' | '‘' | '’' => "a typographic quote",
        _ => return None,
    })
}
