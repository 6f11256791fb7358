//! Writes a document entry by entry, in a form that every JSON or YAML parser reads alike.

use std::fs::File;
use std::io::{self, BufWriter, Write as _};
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustix::fs::XattrFlags;

use super::{BASE64_FIELD, BASE64_NAME, END_LINE, Format, LABEL_ATTRIBUTE};
use crate::diff::{as_text, is_invisible};
use crate::error::{Error, Result};
use crate::files::VALUE_BYTES_MAX;
use crate::files::export::{Sink, create_private};
use crate::files::label::Label;

/// YAML requires a `?` before a name of more than 1,024 characters.
const IMPLICIT_NAME_BYTES_MAX: usize = 1000;
/// A text that escapes make longer than this is written in base64, so that an import can read it.
const ESCAPED_BYTES_MAX: usize = VALUE_BYTES_MAX / 3 * 4;

pub(in crate::files) struct Writer {
    path: PathBuf,
    file: BufWriter<File>,
    format: Format,
    is_empty: bool,
    is_labeled: bool,
}

impl Writer {
    /// Without a `prefix`, the document has no label, as in version 1.
    pub(in crate::files) fn create(
        path: &Path,
        format: Format,
        prefix: Option<&[u8]>,
    ) -> Result<Writer> {
        let mut file = BufWriter::with_capacity(64 << 10, create_private(path)?);
        match (prefix.map(Label::line), format) {
            (None, _) => {}
            (Some(label), Format::Yaml) => {
                writeln!(file, "{label}").map_err(Error::file("write", path))?;
            }
            // On a file system without attributes, the next export judges the file's contents.
            (Some(label), Format::Json) => {
                let flags = XattrFlags::empty();
                let _ = rustix::fs::setxattr(path, LABEL_ATTRIBUTE, label.as_bytes(), flags);
            }
        }

        Ok(Writer {
            path: path.to_owned(),
            file,
            format,
            is_empty: true,
            is_labeled: prefix.is_some(),
        })
    }

    /// `value` is already in the document's syntax.
    fn write_entry(&mut self, name: &str, value: &str) -> io::Result<()> {
        let quoted = quote(name);
        let separator = if self.is_empty { '{' } else { ',' };
        self.is_empty = false;

        if self.format == Format::Json {
            write!(self.file, "{separator}\n  {quoted}: {value}")
        } else if quoted.len() > IMPLICIT_NAME_BYTES_MAX {
            writeln!(self.file, "? {quoted}\n: {value}")
        } else if is_plain(name) {
            writeln!(self.file, "{name}: {value}")
        } else {
            writeln!(self.file, "{quoted}: {value}")
        }
    }
}

impl Sink for Writer {
    fn add(&mut self, name: &[u8], value: &[u8]) -> Result<()> {
        let literal_name = str::from_utf8(name)
            .ok()
            .filter(|name| !name.starts_with(BASE64_NAME));
        let text = literal_name.and(as_text(value)).map(|text| {
            if self.format == Format::Yaml && suits_block(text) {
                block(text)
            } else {
                quote(text)
            }
        });
        let value = text
            .filter(|text| text.len() <= ESCAPED_BYTES_MAX)
            .unwrap_or_else(|| format!("{{\"{BASE64_FIELD}\": \"{}\"}}", STANDARD.encode(value)));

        let written = match literal_name {
            Some(name) => self.write_entry(name, &value),
            None => self.write_entry(&format!("{BASE64_NAME}{}", STANDARD.encode(name)), &value),
        };
        written.map_err(Error::file("write", &self.path))
    }

    fn finish(&mut self) -> Result<()> {
        let failed = Error::file("write", &self.path);
        if self.format == Format::Json && !self.is_empty {
            self.file.write_all(b"\n}\n").map_err(failed)?;
        } else if self.format == Format::Yaml && self.is_labeled {
            writeln!(self.file, "{END_LINE}").map_err(failed)?;
        }
        self.file.flush().map_err(failed)?;

        // A crash must not leave a truncated file in place of the earlier export.
        self.file.get_ref().sync_data().map_err(failed)
    }
}

/// Returns a JSON string that is also a YAML string. YAML forbids or folds some characters that
/// JSON leaves unescaped.
fn quote(text: &str) -> String {
    let json = serde_json::to_string(text).expect("a string is valid JSON");
    if json.is_ascii() && !json.contains('\x7f') {
        return json;
    }

    let mut quoted = String::with_capacity(json.len());
    for c in json.chars() {
        if is_invisible(c) {
            quoted += &format!("\\u{:04x}", u32::from(c));
        } else {
            quoted.push(c);
        }
    }
    quoted
}

/// Whether YAML 1.1 and 1.2 both read the name as text without quotes.
fn is_plain(name: &str) -> bool {
    const RESERVED: [&str; 9] = ["y", "n", "yes", "no", "on", "off", "true", "false", "null"];
    name.starts_with(|c: char| c.is_alphabetic() || c == '/')
        && name
            .chars()
            .all(|c| c.is_alphanumeric() || "/._-".contains(c))
        && !RESERVED.iter().any(|word| name.eq_ignore_ascii_case(word))
}

/// Whether the text has several lines, and no whitespace that a block would hide or misread.
fn suits_block(text: &str) -> bool {
    text.contains('\n')
        && !text.starts_with(char::is_whitespace)
        && !text.ends_with("\n\n")
        && !text.contains(|c| is_invisible(c) && c != '\n' && c != '\t')
        && !text.lines().any(|line| line.ends_with([' ', '\t']))
}

fn block(text: &str) -> String {
    let mut block = String::from(if text.ends_with('\n') { "|" } else { "|-" });
    for line in text.lines() {
        block += if line.is_empty() { "\n" } else { "\n  " };
        block += line;
    }
    block
}
