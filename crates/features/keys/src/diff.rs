//! Unified diffs of values, bounded in time and size: one form for people, and one for `patch`.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use similar::udiff::UnifiedHunkHeader;
use similar::{Algorithm, ChangeTag, DiffOp};

/// After this time, the search settles for a correct diff that is not the shortest.
const SEARCH_MAX: Duration = Duration::from_millis(500);
/// Larger values are not searched for common lines.
const BYTES_MAX: usize = 4 << 20;
const LINES_MAX: usize = 100_000;
const CONTEXT_LINES: usize = 3;
const NO_NEWLINE: &str = "\\ No newline at end of file\n";

/// A line of a diff.
enum Line<'a> {
    Header(UnifiedHunkHeader),
    /// With its line feed, if it has one.
    Content(ChangeTag, &'a [u8]),
}

/// Returns the hunks that turn `old` into `new`, without the `---` and `+++` lines, in a form that
/// is safe to print on a terminal.
///
/// The result is empty for equal values, and otherwise ends with a newline. Binary and very large
/// values yield one line with their sizes. Pass an empty value for a key that does not exist.
pub fn unified(old: &[u8], new: &[u8]) -> String {
    if old == new {
        return String::new();
    }
    if is_binary(old, new) {
        return summary("Binary", old, new) + "\n";
    }
    if is_large(old) || is_large(new) {
        return summary("Large", old, new) + "\n";
    }

    // Most values have no final newline, so its absence is noted only beside one that has.
    let notes_newline = old.ends_with(b"\n") || new.ends_with(b"\n");
    let mut text = String::new();
    for_each_line(old, new, |line| match line {
        Line::Header(header) => {
            let _ = writeln!(text, "{header}");
        }
        Line::Content(tag, line) => {
            let content = line.strip_suffix(b"\n").unwrap_or(line);
            let _ = writeln!(text, "{tag}{}", printable(content));
            if notes_newline && !line.ends_with(b"\n") {
                text += NO_NEWLINE;
            }
        }
    });
    text
}

/// As [`unified`], but with every byte as it is, so that `patch` and `git apply` produce `new`.
pub fn exact(old: &[u8], new: &[u8]) -> Vec<u8> {
    let mut hunks = Vec::new();
    for_each_line(old, new, |line| match line {
        Line::Header(header) => hunks.extend(format!("{header}\n").bytes()),
        Line::Content(tag, line) => {
            hunks.extend(tag.to_string().bytes());
            hunks.extend(line);
            if !line.ends_with(b"\n") {
                hunks.push(b'\n');
                hunks.extend(NO_NEWLINE.bytes());
            }
        }
    });
    hunks
}

fn for_each_line(old: &[u8], new: &[u8], mut visit: impl FnMut(Line<'_>)) {
    if old == new {
        return;
    }
    if is_large(old) || is_large(new) {
        visit(Line::Header(UnifiedHunkHeader::new(&[DiffOp::Replace {
            old_index: 0,
            old_len: lines(old).count(),
            new_index: 0,
            new_len: lines(new).count(),
        }])));
        lines(old).for_each(|line| visit(Line::Content(ChangeTag::Delete, line)));
        lines(new).for_each(|line| visit(Line::Content(ChangeTag::Insert, line)));
        return;
    }

    let old = Vec::from_iter(lines(old));
    let new = Vec::from_iter(lines(new));
    let deadline = Some(Instant::now() + SEARCH_MAX);
    let edits = similar::capture_diff_slices_deadline(Algorithm::Myers, &old, &new, deadline);
    for hunk in similar::group_diff_ops(edits, CONTEXT_LINES) {
        visit(Line::Header(UnifiedHunkHeader::new(&hunk)));
        for change in hunk.iter().flat_map(|edit| edit.iter_changes(&old, &new)) {
            visit(Line::Content(change.tag(), change.value()));
        }
    }
}

pub(crate) fn is_binary(old: &[u8], new: &[u8]) -> bool {
    as_text(old).is_none() || as_text(new).is_none()
}

pub(crate) fn summary(kind: &str, old: &[u8], new: &[u8]) -> String {
    format!(
        "{kind} values differ ({} -> {} bytes)",
        old.len(),
        new.len()
    )
}

/// Escapes invalid UTF-8, and the characters that a terminal would obey or hide, other than tabs.
pub fn printable(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            if is_invisible(c) && c != '\t' {
                text.extend(c.escape_default());
            } else {
                text.push(c);
            }
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}

/// Control characters, direction marks, line separators, zero-width spaces and noncharacters.
pub(crate) fn is_invisible(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}')
        || matches!(
            c,
            '\u{2060}'..='\u{206f}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}'
        )
}

pub(crate) fn as_text(value: &[u8]) -> Option<&str> {
    str::from_utf8(value)
        .ok()
        .filter(|text| !text.contains('\0'))
}

/// Splits only at line feeds, as `diff` does.
fn lines(value: &[u8]) -> impl Iterator<Item = &[u8]> {
    value.split_inclusive(|byte| *byte == b'\n')
}

fn is_large(value: &[u8]) -> bool {
    value.len() > BYTES_MAX || lines(value).nth(LINES_MAX).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_compared_by_lines() {
        for (old, new, expected) in [
            ("a", "a", ""),
            ("1", "2", "@@ -1 +1 @@\n-1\n+2\n"),
            ("a\n}\n", "}\n}\n", "@@ -1,2 +1,2 @@\n-a\n }\n+}\n"),
            ("", "a\n", "@@ -0,0 +1 @@\n+a\n"),
            ("a\nb\n", "a\nc\n", "@@ -1,2 +1,2 @@\n a\n-b\n+c\n"),
            (
                "a",
                "a\n",
                "@@ -1 +1 @@\n-a\n\\ No newline at end of file\n+a\n",
            ),
        ] {
            assert_eq!(unified(old.as_bytes(), new.as_bytes()), expected);
        }
    }

    #[test]
    fn nothing_reaches_a_terminal_that_it_would_obey() {
        assert_eq!(
            unified(b"a\r\n", b"\x1b[2J\n"),
            "@@ -1 +1 @@\n-a\\r\n+\\u{1b}[2J\n"
        );
        assert_eq!(printable(b"\xff\n\xe2\x80\xae"), "\\xff\\n\\u{202e}");
    }

    #[test]
    fn binary_and_large_values_are_summarized() {
        assert_eq!(
            unified(b"\xff", b"ab"),
            "Binary values differ (1 -> 2 bytes)\n"
        );
        assert!(unified(b"", &vec![b'\n'; LINES_MAX + 1]).starts_with("Large values differ"));
    }
}
