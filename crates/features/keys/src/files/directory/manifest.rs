//! The list of the files that an export has written: a label, and a line `SIZE PATH` for each.
//!
//! A path is relative to the root, and lacks [`names::VALUE_SUFFIX`], because a file gains that
//! suffix when its key also becomes a folder.

use std::fs::File;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::{self, BufReader, BufWriter, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use super::names;
use crate::error::{Error, Result};
use crate::files::export::create_private;
use crate::files::label::Label;
use crate::files::limits::read_line;

pub(super) struct Writer {
    path: PathBuf,
    file: BufWriter<File>,
}

impl Writer {
    pub(super) fn create(path: PathBuf, prefix: &[u8]) -> Result<Writer> {
        let mut file = BufWriter::new(create_private(&path)?);
        writeln!(file, "{}", Label::line(prefix)).map_err(Error::file("write", &path))?;
        Ok(Writer { path, file })
    }

    /// `file` is below the directory of the manifest. Encoded names are UTF-8 without line breaks.
    pub(super) fn add(&mut self, file: &Path, size: u64) -> Result<()> {
        let root = self.path.parent().expect("a manifest is in a directory");
        let relative = file.strip_prefix(root).expect("a file is below the root");
        writeln!(self.file, "{size} {}", relative.display())
            .map_err(Error::file("write", &self.path))
    }

    pub(super) fn finish(&mut self) -> Result<()> {
        self.file.flush().map_err(Error::file("write", &self.path))
    }
}

/// Calls `visit` with each size and path. Returns `None`, and visits nothing, if the file is
/// missing or has no label.
pub(super) fn read(path: &Path, mut visit: impl FnMut(u64, &[u8])) -> Result<Option<Label>> {
    if !path.symlink_metadata().is_ok_and(|found| found.is_file()) {
        return Ok(None);
    }

    let mut read = || -> io::Result<Option<Label>> {
        let mut label: Option<Label> = None;
        let mut input = BufReader::new(File::open(path)?);
        let mut buffer = Vec::new();
        while read_line(&mut input, &mut buffer)? {
            let line = buffer.strip_suffix(b"\n").unwrap_or(&buffer);
            // Git may have converted the line endings.
            let line = line.strip_suffix(b"\r").unwrap_or(line);
            match (&label, entry(line)) {
                (None, _) => label = Label::parse(line),
                (Some(label), Some((size, file))) if label.is_current() => visit(size, file),
                _ => {}
            }
        }
        Ok(label)
    };
    read().map_err(Error::file("read", path))
}

fn entry(line: &[u8]) -> Option<(u64, &[u8])> {
    let (size, file) = str::from_utf8(line).ok()?.split_once(' ')?;
    Some((size.parse().ok()?, file.as_bytes()))
}

/// A set of listed files. It keeps only hashes, so that a million of them need 8 MB.
pub(super) struct Listed(Vec<u64>);

impl Listed {
    pub(super) fn read(manifests: &[PathBuf]) -> Result<Listed> {
        let mut hashes = Vec::new();
        for manifest in manifests {
            read(manifest, |_, file| hashes.push(hash(file)))?;
        }
        hashes.sort_unstable();
        Ok(Listed(hashes))
    }

    pub(super) fn contains(&self, relative: &Path) -> bool {
        let file = names::without_value_suffix(relative.as_os_str().as_bytes());
        self.0.binary_search(&hash(file)).is_ok()
    }
}

fn hash(file: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    file.hash(&mut hasher);
    hasher.finish()
}
