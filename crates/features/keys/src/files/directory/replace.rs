//! Replaces an earlier export in a directory. It deletes only the files that a manifest lists.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use super::manifest::{self, Listed};
use super::{INCOMPLETE, MARKER, for_each_entry, is_export, names};
use crate::error::{Error, Result};
use crate::files::Tally;
use crate::files::export::{Earlier, create_private, have_same_content};

/// What an export of `prefix` to `dir` would replace. Fails if that is not its own earlier export.
pub(in crate::files) fn inspect(dir: &Path, prefix: &[u8]) -> Result<Earlier> {
    let mut has_files = false;
    for_each_entry(dir, |_, file_name, _| {
        has_files |= !names::is_ignored(file_name);
        Ok(())
    })?;
    if !has_files {
        return Ok(Earlier::Nothing);
    }

    let mut earlier = None;
    for path in [MARKER, INCOMPLETE].map(|name| dir.join(name)) {
        if let Some(label) = manifest::read(&path, |_, _| {})? {
            label.check(dir, prefix)?;
            earlier = Some(Earlier::Labeled);
        } else if path.exists() {
            earlier.get_or_insert(Earlier::Unlabeled);
        }
    }
    earlier.ok_or_else(|| Error::not_replaced(dir, "it has files that are not from an export"))
}

/// Replaces the exported files in `dir` with those in `staged`. Returns the other files, which
/// stay. If one of those is in the way, this fails before any change.
pub(in crate::files) fn replace_contents(dir: &Path, staged: &Path) -> Result<Tally> {
    let marker = dir.join(MARKER);
    let incomplete = dir.join(INCOMPLETE);
    let new_marker = staged.join(MARKER);

    // An export of version 1 has no list, so only the files of current keys count as its own.
    let is_listed = manifest::read(&marker, |_, _| {})?.is_some();
    let list = if is_listed { &marker } else { &new_marker };
    let replacement = Replacement {
        dir,
        staged,
        listed: Listed::read(&[list.clone(), incomplete.clone()])?,
    };
    let mut kept = Tally::default();
    replacement.check(dir, &mut kept)?;

    // After an interruption, the next export must know the files that this one has moved.
    append(&new_marker, &incomplete)?;
    replacement.remove_listed(dir)?;
    move_entries(staged, dir)?;
    fs::rename(&new_marker, &marker).map_err(Error::file("write", &marker))?;
    fs::remove_file(&incomplete).map_err(Error::file("remove", &incomplete))?;
    Ok(kept)
}

struct Replacement<'a> {
    dir: &'a Path,
    staged: &'a Path,
    listed: Listed,
}

impl Replacement<'_> {
    fn relative<'p>(&self, path: &'p Path) -> &'p Path {
        path.strip_prefix(self.dir)
            .expect("the walk stays below its root")
    }

    /// Fails if a new file would replace one below `folder` that no export has written.
    fn check(&self, folder: &Path, kept: &mut Tally) -> Result<()> {
        for_each_entry(folder, |path, file_name, kind| {
            let relative = self.relative(path);
            if names::is_ignored(file_name) || kind.is_file() && self.listed.contains(relative) {
                return Ok(());
            }
            if kind.is_dir() && !is_export(path) {
                return self.check(path, kept);
            }

            let Some(new) = self.counterpart(relative) else {
                kept.add(path.as_os_str().as_bytes());
                return Ok(());
            };
            // A file that was added and then imported becomes part of the export.
            if kind.is_file() && new.is_file() && have_same_content(path, &new)? {
                return Ok(());
            }
            let problem = if kind.is_dir() {
                "it is another export, and a key needs its name"
            } else {
                "no export has written it, and it differs from the key with its name"
            };
            Err(Error::not_replaced(path, problem))
        })
    }

    /// The new file or folder that may take the place of `relative`.
    fn counterpart(&self, relative: &Path) -> Option<PathBuf> {
        let plain = names::without_value_suffix(relative.as_os_str().as_bytes());
        let same = Some(self.staged.join(relative)).filter(|new| new.exists());
        same.or_else(|| {
            Some(self.staged.join(OsStr::from_bytes(plain))).filter(|new| new.is_file())
        })
    }

    /// Also removes the folders that this empties. Returns whether it has removed a file.
    fn remove_listed(&self, folder: &Path) -> Result<bool> {
        let mut has_removed = false;
        for_each_entry(folder, |path, file_name, kind| {
            let failed = Error::file("remove", path);
            if names::is_ignored(file_name) {
                return Ok(());
            }

            if kind.is_file() && self.listed.contains(self.relative(path)) {
                has_removed = true;
                fs::remove_file(path).map_err(failed)?;
            } else if kind.is_dir() && !is_export(path) && self.remove_listed(path)? {
                has_removed = true;
                match fs::remove_dir(path) {
                    Err(why) if why.kind() == io::ErrorKind::DirectoryNotEmpty => {}
                    removed => removed.map_err(failed)?,
                }
            }
            Ok(())
        })?;
        Ok(has_removed)
    }
}

fn append(from: &Path, to: &Path) -> Result<()> {
    let failed = Error::file("write", to);
    let mut output = if to.symlink_metadata().is_ok_and(|found| found.is_file()) {
        File::options().append(true).open(to).map_err(failed)?
    } else {
        create_private(to)?
    };

    // An interrupted append may have left part of a line.
    output.write_all(b"\n").map_err(failed)?;
    let mut input = File::open(from).map_err(Error::file("read", from))?;
    io::copy(&mut input, &mut output).map(drop).map_err(failed)
}

fn move_entries(from: &Path, to: &Path) -> Result<()> {
    for_each_entry(from, |path, file_name, kind| {
        // The old list applies until all files are in place.
        if file_name == MARKER.as_bytes() {
            return Ok(());
        }
        let mut target = to.join(OsStr::from_bytes(file_name));

        // A folder that has other files is still there.
        if target.symlink_metadata().is_ok_and(|found| found.is_dir()) {
            if kind.is_dir() {
                return move_entries(path, &target);
            }
            target.as_mut_os_string().push(names::VALUE_SUFFIX);
        }
        fs::rename(path, &target).map_err(Error::file("write", &target))
    })
}
