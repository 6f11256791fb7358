//! A directory with one file for each key. No symbolic link below it is followed.

mod manifest;
pub(super) mod names;
mod replace;
mod writer;

use std::collections::HashSet;
use std::ffi::OsStr;
use std::fs::{self, File, FileType};
use std::io::{self, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rustix::fs::{Mode, OFlags};

pub(super) use self::replace::{inspect, replace_contents};
pub(super) use self::writer::Writer;
use super::document::{self, Format};
use super::limits::{self, VALUE_BYTES_MAX};
use super::source::{Collector, Placement};
use crate::error::{Error, Result};

/// Marks the root of an export, and is its [`manifest`].
const MARKER: &str = ".quorate-keys";
/// Exists while an export replaces the files, and lists the new ones.
const INCOMPLETE: &str = ".quorate-incomplete";
/// A document in the root, with the keys whose names no file system accepts.
const LONG_NAMES: &str = "%long-names.json";

/// Calls `visit` with the path, file name and type of each entry.
fn for_each_entry(
    dir: &Path,
    mut visit: impl FnMut(&Path, &[u8], FileType) -> Result<()>,
) -> Result<()> {
    let failed = Error::file("read", dir);
    for entry in fs::read_dir(dir).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        visit(
            &entry.path(),
            entry.file_name().as_bytes(),
            entry.file_type().map_err(failed)?,
        )?;
    }
    Ok(())
}

/// Lists the keys below `dir`, whose names begin with `parent`.
pub(super) fn read(dir: &Path, parent: &[u8], keys: &mut Collector<'_>) -> Result<()> {
    for_each_entry(dir, |path, file_name, kind| {
        if file_name == INCOMPLETE.as_bytes() {
            return Err(Error::invalid(
                dir,
                "an export to it has not finished; repeat that with --overwrite",
            ));
        }
        if file_name == MARKER.as_bytes() {
            return Ok(());
        }

        let name = [parent, &names::decode(file_name)].concat();
        if names::is_ignored(file_name) {
            if !file_name.starts_with(b".git") && !file_name.starts_with(b".quorate") {
                keys.ignored.add(path.as_os_str().as_bytes());
            }
            return leave_out(&name, kind, keys);
        }

        if kind.is_dir() {
            read(path, &[&name[..], b"/"].concat(), keys)
        } else if kind.is_symlink() {
            // A link in a repository could publish any file of the importing machine.
            Err(Error::invalid(
                path,
                "symbolic links are not followed; replace it with a copy",
            ))
        } else if !kind.is_file() {
            Err(Error::invalid(path, "it is not a regular file"))
        } else if file_name == LONG_NAMES.as_bytes() {
            document::read(path, Format::Json, parent, keys)
        } else {
            let name = keys.placement.relative(&name);
            keys.add_file(name.map_err(|why| Error::invalid(path, why))?, path)
        }
    })
}

/// Records the keys that an ignored entry may hold. A link may stand for a file or a folder.
fn leave_out(name: &[u8], kind: FileType, keys: &mut Collector<'_>) -> Result<()> {
    if !kind.is_dir()
        && let Ok(name) = keys.placement.relative(name)
    {
        keys.leave_out(name, false)?;
    }
    if !kind.is_file()
        && let Ok(folder) = keys.placement.relative(&[name, b"/"].concat())
    {
        keys.leave_out(folder, true)?;
    }
    Ok(())
}

pub(super) fn read_value(path: &Path) -> Result<Vec<u8>> {
    let read = || -> io::Result<Vec<u8>> {
        // The file may have become a link or a pipe since it was listed.
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
        let mut value = Vec::with_capacity(4096);
        file.take(VALUE_BYTES_MAX as u64 + 1)
            .read_to_end(&mut value)?;
        Ok(value)
    };
    let value = read().map_err(Error::file("read", path))?;
    limits::check_value(&value).map_err(|why| Error::invalid(path, why))?;
    Ok(value)
}

pub(super) fn is_export(dir: &Path) -> bool {
    dir.join(MARKER).exists()
}

/// The content of the file that an export to `dir` would have for `name`, if there is one.
pub(super) fn value_of(dir: &Path, name: &[u8]) -> Result<Option<Vec<u8>>> {
    let relative = PathBuf::from_iter(name.split(|byte| *byte == b'/').map(names::encode));
    let file = file_at(dir.join(relative));
    file.map(|(path, _)| read_value(&path)).transpose()
}

/// The keys whose files are shorter than the export has written them. `None` without a manifest.
pub(super) fn shortened(dir: &Path, placement: Placement<'_>) -> Result<Option<HashSet<Bytes>>> {
    let mut keys = HashSet::new();
    let label = manifest::read(&dir.join(MARKER), |written, file| {
        if file_at(dir.join(OsStr::from_bytes(file))).is_some_and(|(_, size)| size < written) {
            let segments = Vec::from_iter(file.split(|byte| *byte == b'/').map(names::decode));
            if let Ok(name) = placement.relative(&segments.join(&b'/')) {
                keys.insert([placement.prefix, name].concat().into());
            }
        }
    })?;
    Ok(label.map(|_| keys))
}

/// The regular file at `path`, or beside the folder there, and its size.
fn file_at(mut path: PathBuf) -> Option<(PathBuf, u64)> {
    let mut found = path.symlink_metadata().ok()?;
    if found.is_dir() {
        path.as_mut_os_string().push(names::VALUE_SUFFIX);
        found = path.symlink_metadata().ok()?;
    }
    found.is_file().then_some((path, found.len()))
}
