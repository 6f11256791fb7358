//! Reads what the YAML parser does not report: comments, and how the text ends.
//!
//! Unlike JSON, the beginning of a YAML file is valid by itself, so only these show a truncation.

use std::cmp::Ordering;
use std::io::{self, BufRead, Seek};

use yaml::Position;

use crate::files::label::Label;
use crate::files::limits::read_line;

/// The last line of an export. Unlike after `...`, keys may be appended after a comment.
pub(in crate::files) const END_LINE: &str = "# end of keys";
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// The place of a value in the text.
#[derive(Clone, Copy)]
pub(super) struct Span {
    pub(super) start: Position,
    pub(super) end: Position,
    pub(super) is_plain: bool,
}

/// The possible continuation of the last value, if the file is truncated.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::files) enum Continuation {
    /// A quote, a brace or a comment ends it.
    #[default]
    None,
    /// With further words on an indented line.
    Words,
    /// With further lines of a block.
    Lines,
    /// Within its last line, which has no line break.
    MidLine,
}

#[derive(Default)]
pub(in crate::files) struct Outline {
    pub(in crate::files) label: Option<Label>,
    /// The file has [`END_LINE`] or `...`, or its mapping is in braces.
    pub(in crate::files) has_end: bool,
    /// Entries follow the last [`END_LINE`], so it does not show that they are complete.
    pub(in crate::files) is_extended: bool,
    pub(in crate::files) continuation: Continuation,
    pub(in crate::files) has_comments: bool,
}

impl Outline {
    /// `last` is the last value of the document.
    pub(super) fn read(
        input: &mut (impl BufRead + Seek),
        last: Option<Span>,
    ) -> io::Result<Outline> {
        let mut outline = Outline::default();
        let mut has_content = false;
        let mut has_end_line = false;
        let mut start = String::new();
        let mut is_followed = false;
        let mut has_line_break = false;
        let mut buffer = Vec::new();

        input.rewind()?;
        for number in 1.. {
            if !read_line(input, &mut buffer)? {
                break;
            }
            let line = buffer.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&buffer);
            let text = line.trim_ascii_end();
            has_line_break = matches!(line.last(), Some(b'\n' | b'\r'));

            if text.starts_with(b"#") || text == b"..." {
                is_followed = true;
                outline.has_comments |= text != b"...";
                outline.label = outline.label.or_else(|| Label::parse(text));
                if text == b"..." || text == END_LINE.as_bytes() {
                    has_end_line = true;
                    outline.is_extended = false;
                }
            } else if !text.is_empty() && text != b"---" {
                is_followed =
                    last.is_some_and(|span| !text_from(span.end, number, text).is_empty());
                outline.is_extended = has_end_line;
                outline.has_end |= !has_content && text.trim_ascii_start().starts_with(b"{");
                has_content = true;

                // An indented line is part of a value, in which `#` is text.
                let is_entry = !text[0].is_ascii_whitespace();
                outline.has_comments |= is_entry && has_comment(text);
            }
            if let Some(span) = last.filter(|span| span.start.line == number) {
                start = text_from(span.start, number, text);
            }
        }

        outline.has_end |= has_end_line;
        if let Some(span) = last.filter(|_| !is_followed) {
            outline.continuation = span.continuation(&start, has_line_break);
        }
        Ok(outline)
    }
}

impl Span {
    /// For a value that ends the file. `start` is its first line, with any tag.
    fn continuation(self, start: &str, has_line_break: bool) -> Continuation {
        let mut words = start.split_ascii_whitespace();
        let first = words
            .find(|word| !word.starts_with('!'))
            .unwrap_or_default();

        if first.starts_with('"') {
            Continuation::None
        } else if !has_line_break {
            // A final single quote may be the first half of an escaped one.
            Continuation::MidLine
        } else if first.starts_with('\'') {
            Continuation::None
        } else if self.is_plain && !start.starts_with("!!binary") {
            Continuation::Words
        } else {
            Continuation::Lines
        }
    }
}

/// The part of the line `number` that is not before `position`.
fn text_from(position: Position, number: usize, line: &[u8]) -> String {
    let skipped = match number.cmp(&position.line) {
        Ordering::Less => return String::new(),
        Ordering::Equal => position.character - 1,
        Ordering::Greater => 0,
    };
    String::from_utf8_lossy(line)
        .chars()
        .skip(skipped)
        .collect()
}

/// Whether a comment follows the last quote of a line.
fn has_comment(line: &[u8]) -> bool {
    let rest = line.rsplit(|byte| *byte == b'"').next().unwrap_or_default();
    rest.windows(2).any(|pair| pair == b" #")
}
