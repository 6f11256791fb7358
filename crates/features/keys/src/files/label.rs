//! The line with which an export records that it has written a file, and for which prefix.
//!
//! `docs/internals/formats/keys.md` says where each form of export keeps it.

use std::path::Path;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode, percent_encode};

use crate::diff::printable;
use crate::error::{Error, Result};

/// Exports of version 1 have no label.
const VERSION: u32 = 2;
const START: &str = "# quorate keys export, version ";
const ESCAPED: &AsciiSet = &CONTROLS.add(b'"').add(b'%');

pub(super) struct Label {
    version: u32,
    prefix: Vec<u8>,
}

impl Label {
    /// The label of a new export, without a line ending.
    pub(super) fn line(prefix: &[u8]) -> String {
        let prefix = percent_encode(prefix, ESCAPED);
        format!("{START}{VERSION}, prefix \"{prefix}\"")
    }

    /// `None` for any other line.
    pub(super) fn parse(line: &[u8]) -> Option<Label> {
        let rest = str::from_utf8(line.strip_prefix(START.as_bytes())?).ok()?;
        let (version, rest) = rest.split_once(", prefix \"")?;
        let (prefix, _) = rest.split_once('"')?;
        Some(Label {
            version: version.parse().ok()?,
            prefix: percent_decode(prefix.as_bytes()).collect(),
        })
    }

    pub(super) fn is_current(&self) -> bool {
        self.version == VERSION
    }

    /// Fails unless an export of `prefix` may replace the export at `path`, which has this label.
    pub(super) fn check(&self, path: &Path, prefix: &[u8]) -> Result<()> {
        let problem = if !self.is_current() {
            format!("it is an export of the unknown version {}", self.version)
        } else if self.prefix != prefix {
            let other = printable(&self.prefix);
            format!("it is the export of another prefix, \"{other}\"")
        } else {
            return Ok(());
        };
        Err(Error::not_replaced(path, &problem))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_prefix_fits_in_one_line_of_ascii() {
        for prefix in [&b""[..], b"/app/", b"a\"%41\r\n\xff, prefix \""] {
            let line = Label::line(prefix);
            assert!(line.bytes().all(|byte| matches!(byte, b' '..=b'~')));
            assert_eq!(Label::parse(line.as_bytes()).unwrap().prefix, prefix);
        }
    }
}
