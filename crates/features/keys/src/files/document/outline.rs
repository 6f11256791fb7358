//! Reads what the YAML parser does not report: comments, and how the text ends.
//!
//! Unlike JSON, the beginning of a YAML file is valid by itself, so only these show a truncation.

use std::io::{self, BufRead, Seek};

use yaml::Position;

use crate::files::label::Label;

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

#[derive(Default)]
pub(in crate::files) struct Outline {
    pub(in crate::files) label: Option<Label>,
    /// The file has [`END_LINE`] or `...`, or its mapping is in braces.
    pub(in crate::files) has_end: bool,
    /// The last value runs to the end of the file, and could have continued.
    pub(in crate::files) is_last_value_open: bool,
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
        let mut buffer = Vec::new();

        input.rewind()?;
        for number in 1.. {
            buffer.clear();
            if input.read_until(b'\n', &mut buffer)? == 0 {
                break;
            }
            let line = buffer.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&buffer);
            let text = line.trim_ascii_end();

            if let Some(span) = last.filter(|span| span.start.line == number) {
                outline.is_last_value_open = span.is_open(line);
            }
            if text.starts_with(b"#") || text == b"..." {
                outline.is_last_value_open = false;
                outline.has_comments |= text != b"...";
                outline.has_end |= text == b"..." || text == END_LINE.as_bytes();
                outline.label = outline.label.or_else(|| Label::parse(text));
            } else if !text.is_empty() && text != b"---" {
                outline.has_end |= !has_content && text.trim_ascii_start().starts_with(b"{");
                has_content = true;

                // An indented line is part of a value, in which `#` is text.
                let is_entry = !text[0].is_ascii_whitespace();
                outline.has_comments |= is_entry && has_comment(text);
            }
        }
        Ok(outline)
    }
}

impl Span {
    /// Whether no quote, line break or comment ends the value, which starts in `line`.
    fn is_open(self, line: &[u8]) -> bool {
        let line = String::from_utf8_lossy(line);
        if !self.is_plain {
            let value = String::from_iter(line.chars().skip(self.start.character - 1));
            let first = value.split(' ').find(|word| !word.starts_with('!'));
            return first.is_some_and(|word| word.starts_with(['|', '>']));
        }

        let ends_line = line.trim_end().chars().count() < self.end.character;
        self.start.line < self.end.line || ends_line && !line.ends_with(['\n', '\r'])
    }
}

/// Whether a comment follows the last quote of a line.
fn has_comment(line: &[u8]) -> bool {
    let rest = line.rsplit(|byte| *byte == b'"').next().unwrap_or_default();
    rest.windows(2).any(|pair| pair == b" #")
}
