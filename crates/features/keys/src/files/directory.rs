//! A directory with one file for each key. No symbolic link below it is followed.

pub(super) mod names;
mod writer;

use std::fs::{self, File, FileType};
use std::io::{self, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use rustix::fs::{Mode, OFlags};

pub(super) use self::writer::Writer;
use super::VALUE_BYTES_MAX;
use super::document::{self, Format};
use super::export::create_private;
use super::source::Collector;
use crate::error::{Error, Result};

/// Marks a directory whose files an export may delete.
const MARKER: &str = ".quorate-keys";
/// Exists while an export replaces the files.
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
        if names::is_ignored(file_name) {
            if !file_name.starts_with(b".git") && !file_name.starts_with(b".quorate") {
                keys.ignored.add(path.as_os_str().as_bytes());
            }
            return Ok(());
        }

        let name = [parent, &names::decode(file_name)].concat();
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
    if value.len() > VALUE_BYTES_MAX {
        return Err(Error::invalid(
            path,
            format!("a value is limited to {} MiB", VALUE_BYTES_MAX >> 20),
        ));
    }
    Ok(value)
}

pub(super) fn is_export(dir: &Path) -> bool {
    dir.join(MARKER).exists()
}

/// Whether an export to `dir` would replace anything. Fails if those files are not an export.
pub(super) fn has_earlier_export(dir: &Path) -> Result<bool> {
    let mut has_files = false;
    for_each_entry(dir, |_, file_name, _| {
        has_files |= !names::is_ignored(file_name);
        Ok(())
    })?;

    if has_files && !is_export(dir) && !dir.join(INCOMPLETE).exists() {
        let problem = format!(
            "it has files that are not from an export; choose another directory. To let \
             --overwrite delete them, create the file {MARKER} in it"
        );
        return Err(Error::invalid(dir, problem));
    }
    Ok(has_files)
}

/// Replaces the keys in `dir` with those in `staged`. Ignored files, such as `.git`, stay.
pub(super) fn replace_contents(dir: &Path, staged: &Path) -> Result<()> {
    let incomplete = dir.join(INCOMPLETE);
    if !incomplete.exists() {
        create_private(&incomplete)?;
    }
    remove_keys(dir)?;
    move_entries(staged, dir)?;
    fs::remove_file(&incomplete).map_err(Error::file("remove", &incomplete))
}

fn remove_keys(dir: &Path) -> Result<()> {
    for_each_entry(dir, |path, file_name, kind| {
        if names::is_ignored(file_name) {
            return Ok(());
        }
        if !kind.is_dir() {
            return fs::remove_file(path).map_err(Error::file("remove", path));
        }

        remove_keys(path)?;
        match fs::remove_dir(path) {
            Err(why) if why.kind() == io::ErrorKind::DirectoryNotEmpty => Ok(()),
            removed => removed.map_err(Error::file("remove", path)),
        }
    })
}

fn move_entries(from: &Path, to: &Path) -> Result<()> {
    for_each_entry(from, |path, file_name, kind| {
        let mut target = to.join(std::ffi::OsStr::from_bytes(file_name));

        // A folder that has ignored files is still there.
        if target.symlink_metadata().is_ok_and(|found| found.is_dir()) {
            if kind.is_dir() {
                return move_entries(path, &target);
            }
            target.as_mut_os_string().push(names::VALUE_SUFFIX);
        }
        fs::rename(path, &target).map_err(Error::file("write", &target))
    })
}
