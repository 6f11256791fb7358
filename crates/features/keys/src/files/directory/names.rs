//! File names for the segments of a key, which are the parts between its slashes.
//!
//! Every `%` of a segment is escaped, so a `%` without two hex digits is free for other uses.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use percent_encoding::{percent_decode, percent_encode_byte};

use crate::diff::is_invisible;

const EMPTY: &str = "%";
/// Ends the file name of a key that is also a folder.
pub(in crate::files) const VALUE_SUFFIX: &str = "%value";
/// Precedes the checksum that distinguishes names that differ only in case.
const CASE_MARK: &str = "%-";
const CHECKSUM_DIGITS: usize = 8;

/// Hidden files, and what editors, merge tools and file managers leave behind.
pub(super) fn is_ignored(file_name: &[u8]) -> bool {
    const SUFFIXES: [&str; 6] = ["~", ".swp", ".swo", ".bak", ".orig", ".rej"];
    matches!(
        file_name,
        [b'.', ..] | [b'#', .., b'#'] | b"Thumbs.db" | b"desktop.ini"
    ) || SUFFIXES
        .iter()
        .any(|suffix| file_name.ends_with(suffix.as_bytes()))
}

/// Returns a file name that is never ignored, and therefore neither `.` nor `..`.
pub(in crate::files) fn encode(segment: &[u8]) -> String {
    if segment.is_empty() {
        return EMPTY.to_owned();
    }

    let mut name = String::with_capacity(segment.len());
    for chunk in segment.utf8_chunks() {
        // macOS treats the Unicode forms of a name as one, and Git there converts them to NFC.
        let is_stable = unicode_normalization::is_nfc(chunk.valid());
        for c in chunk.valid().chars() {
            let is_special = matches!(c, '%' | '\\') || c == '.' && name.is_empty();
            if is_special || is_invisible(c) || !(is_stable || c.is_ascii()) {
                name.extend(c.encode_utf8(&mut [0; 4]).bytes().map(percent_encode_byte));
            } else {
                name.push(c);
            }
        }
        name.extend(chunk.invalid().iter().copied().map(percent_encode_byte));
    }

    // Each remaining pattern depends on its last punctuation mark.
    if is_ignored(name.as_bytes())
        && let Some(at) = name.rfind(['.', '~', '#'])
    {
        let escaped = percent_encode_byte(name.as_bytes()[at]);
        name.replace_range(at..=at, escaped);
    }
    name
}

/// Makes an encoded name distinct from its other spellings, in the same way in every export.
pub(super) fn with_checksum(name: &str) -> String {
    format!(
        "{name}{CASE_MARK}{:0CHECKSUM_DIGITS$x}",
        crc32c::crc32c(name.as_bytes())
    )
}

/// A hash that is equal for names that a case-insensitive file system confuses.
pub(super) fn caseless_hash(name: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    name.to_lowercase().to_uppercase().hash(&mut hasher);
    hasher.finish()
}

pub(super) fn without_value_suffix(file_name: &[u8]) -> &[u8] {
    file_name
        .strip_suffix(VALUE_SUFFIX.as_bytes())
        .unwrap_or(file_name)
}

/// Returns the segment of a file name. A `%` that starts no escape stands for itself.
pub(super) fn decode(file_name: &[u8]) -> Vec<u8> {
    let mut name = without_value_suffix(file_name);
    if let Some((rest, checksum)) = name.split_last_chunk::<CHECKSUM_DIGITS>()
        && checksum.iter().all(u8::is_ascii_hexdigit)
        && let Some(rest) = rest.strip_suffix(CASE_MARK.as_bytes())
    {
        name = rest;
    }

    if name == EMPTY.as_bytes() {
        return Vec::new();
    }
    percent_decode(name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_need_it_are_escaped() {
        for (segment, name) in [
            ("app.yaml", "app.yaml"),
            ("配置 10.0.0.1:80", "配置 10.0.0.1:80"),
            ("", "%"),
            ("..", "%2E."),
            ("a.bak", "a%2Ebak"),
            ("#a#", "#a%23"),
            ("a%value", "a%25value"),
            ("e\u{301}\n", "e%CC%81%0A"),
        ] {
            assert_eq!(encode(segment.as_bytes()), name);
            for name in [name.to_owned(), with_checksum(name) + VALUE_SUFFIX] {
                assert_eq!(decode(name.as_bytes()), segment.as_bytes());
            }
        }
        assert_eq!(decode(b"100%"), b"100%");
    }
}
