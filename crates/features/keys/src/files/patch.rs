//! The output of `keys diff`: the hunks of each key, below its file headers.

use std::path::Path;

use super::Pair;
use super::directory::names;
use crate::diff::{self, printable};
use crate::error::Result;
use crate::spool::Spool;

const NO_FILE: &str = "/dev/null";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum PatchStyle {
    /// For a terminal: control characters are escaped.
    Readable,
    /// For `patch` and `git apply`, in the directory of an export. Binary values are left out.
    Exact,
    /// The same, with binary values.
    ExactWithBinary,
}

pub struct Patch<'a> {
    style: PatchStyle,
    prefix: &'a [u8],
    /// The descriptions of both sides, which follow the names.
    origins: [String; 2],
    /// Only Git's header can create or delete an empty file. Without a hunk, it extends to the next
    /// such header, so these entries come last.
    empty_files: Spool<String>,
}

impl<'a> Patch<'a> {
    /// `scratch` is a private directory.
    pub fn new(
        style: PatchStyle,
        prefix: &'a [u8],
        origins: [String; 2],
        scratch: &Path,
    ) -> Result<Self> {
        Ok(Patch {
            style,
            prefix,
            origins,
            empty_files: Spool::new(Some(scratch))?,
        })
    }

    /// The lines for a pair that differs, unless they belong to [`Patch::finish`].
    pub fn entry(&mut self, pair: &Pair, is_also_folder: bool) -> Result<Vec<u8>> {
        let old = pair.stored_value().unwrap_or_default();
        let new = pair.in_files.as_deref().unwrap_or_default();
        if self.style == PatchStyle::Readable {
            let headers = self.file_headers(pair, &printable(&pair.key));
            return Ok((headers + &diff::unified(old, new)).into());
        }

        let path = self.path(&pair.key, is_also_folder);
        if self.style == PatchStyle::Exact && diff::is_binary(old, new) {
            return Ok(format!("{}: {path}\n", diff::summary("Binary", old, new)).into());
        }

        let headers = self.file_headers(pair, &path);
        if old != new {
            return Ok([headers.into_bytes(), diff::exact(old, new)].concat());
        }
        let change = match pair.stored {
            None => "new file mode 100644",
            // `patch` recognizes an empty file by its object name.
            Some(_) => "deleted file mode 100644\nindex e69de29..0000000",
        };
        let entry = format!("diff --git {path} {path}\n{change}\n{headers}");
        self.empty_files.add(&entry)?;
        Ok(Vec::new())
    }

    /// The remaining entries.
    pub fn finish(mut self) -> Result<impl Iterator<Item = Result<String>>> {
        self.empty_files.read()
    }

    fn file_headers(&self, pair: &Pair, name: &str) -> String {
        let label = |exists: bool, origin: &str| {
            if exists {
                format!("{name}\t({origin})")
            } else {
                NO_FILE.to_owned()
            }
        };
        format!(
            "--- {}\n+++ {}\n",
            label(pair.stored.is_some(), &self.origins[0]),
            label(pair.in_files.is_some(), &self.origins[1])
        )
    }

    /// The prefix, and the key's file in an export. No such path leaves the directory.
    fn path(&self, key: &[u8], is_also_folder: bool) -> String {
        let name = key.strip_prefix(self.prefix).unwrap_or(key);
        let segments = name.split(|byte| *byte == b'/').map(names::encode);
        let mut path = printable(self.prefix) + &Vec::from_iter(segments).join("/");
        if is_also_folder {
            path += names::VALUE_SUFFIX;
        }

        if path.contains([' ', '"']) {
            format!("\"{}\"", path.replace('\\', "\\\\").replace('"', "\\\""))
        } else {
            path
        }
    }
}
