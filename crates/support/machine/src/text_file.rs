//! Hand-written files of options, keys and credentials, and the characters that get pasted into them.

use std::io::{self, Read as _};
use std::path::Path;

const BYTES_MAX: u64 = 1 << 20;

/// Reads a whole file.
///
/// # Errors
/// It can't be read, or is too large to be one of these.
pub fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)?
        .take(BYTES_MAX + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() as u64 > BYTES_MAX {
        return Err(io::Error::other(
            "larger than 1 MiB, the limit for a configuration file",
        ));
    }
    Ok(bytes)
}

/// Decodes UTF-8, or UTF-16 with a byte order mark. Invalid bytes become U+FFFD.
#[must_use]
pub fn decode(bytes: &[u8]) -> String {
    encoding_rs::UTF_8.decode(bytes).0.into_owned()
}

/// The first character that is invisible, or that only resembles an ASCII character: its offset,
/// and a description with the remedy.
#[must_use]
pub fn strange_character(text: &str) -> Option<(usize, String)> {
    text.char_indices().find_map(|(at, letter)| {
        let name = name_of_strange(letter)?;
        let remedy = match letter {
            '“' | '”' | '„' | '‘' | '’' => "use straight quotes: \"",
            _ if is_invisible(letter) => "remove it",
            _ => "use the ASCII equivalent",
        };
        Some((at, format!("{name} is read literally; {remedy}")))
    })
}

/// Whether a character is rendered as nothing or as a space, but is not ASCII whitespace.
#[must_use]
pub fn is_invisible(letter: char) -> bool {
    let has_no_width = matches!(
        letter,
        '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}' | '\u{feff}'
    );
    let is_blank = letter.is_whitespace() || letter.is_control();
    has_no_width || (is_blank && !matches!(letter, ' ' | '\t' | '\n' | '\r'))
}

/// The name and code of a character that [`strange_character`] reports.
#[must_use]
pub fn name_of_strange(letter: char) -> Option<String> {
    let name = match letter {
        '\u{a0}' | '\u{202f}' => "a no-break space",
        '\u{3000}' => "a full-width space",
        '\u{feff}' => "a byte order mark",
        '“' | '”' | '„' | '‘' | '’' => "a typographic quote",
        '\u{2010}'..='\u{2015}' | '\u{2212}' => "a typographic dash",
        '，' => "a full-width comma",
        '、' => "an ideographic comma",
        '：' => "a full-width colon",
        '；' => "a full-width semicolon",
        '＝' => "a full-width equals sign",
        '\u{ff01}'..='\u{ff5e}' | '。' => "a full-width character",
        _ if is_invisible(letter) => "an invisible character",
        _ => return None,
    };
    Some(format!("{name} (U+{:04X})", u32::from(letter)))
}

#[cfg(test)]
mod tests {
    use super::decode;

    #[test]
    fn a_byte_order_mark_selects_the_encoding() {
        for bytes in [
            &b"\xc3\xa9"[..],
            b"\xef\xbb\xbf\xc3\xa9",
            b"\xff\xfe\xe9\0",
            b"\xfe\xff\0\xe9",
        ] {
            assert_eq!(decode(bytes), "é", "{bytes:?}");
        }
    }

    /// Callers reject a file by this character.
    #[test]
    fn invalid_bytes_become_the_replacement_character() {
        for bytes in [&b"a\xe9"[..], b"\xff\xfea\0\x3d\xd8", b"\xff\xfea\0\n"] {
            assert_eq!(decode(bytes), "a\u{fffd}", "{bytes:?}");
        }
    }
}
