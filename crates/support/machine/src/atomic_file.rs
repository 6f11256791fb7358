//! Replaces a file through a temporary one, so that a crash leaves the old or the new content.
//!
//! The caller names the temporary file, which must be on the same file system. Files in a data
//! directory use `storage::disk::replace_file` instead.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

/// The step of [`rename`] that failed.
#[derive(Debug)]
pub enum RenameError {
    /// The target is unchanged.
    Rename(io::Error),
    /// The target was replaced, but a crash may undo that.
    SyncDir { dir: PathBuf, source: io::Error },
}

impl From<RenameError> for io::Error {
    fn from(error: RenameError) -> io::Error {
        match error {
            RenameError::Rename(source) | RenameError::SyncDir { source, .. } => source,
        }
    }
}

/// Durably replaces or creates `path`, with the permissions `mode` less the umask.
///
/// # Errors
/// A step has failed. No partial file remains.
pub fn write(path: &Path, temporary: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    // Reusing a leftover would keep its owner and permissions, or follow it if it is a link.
    match fs::remove_file(temporary) {
        Err(why) if why.kind() != io::ErrorKind::NotFound => return Err(why),
        _ => {}
    }
    let mut file = File::options()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(temporary)?;

    if let Err(why) = file.write_all(content).and_then(|()| file.sync_all()) {
        let _ = fs::remove_file(temporary);
        return Err(why);
    }
    Ok(rename(temporary, path)?)
}

/// The second half of [`write()`], for a caller that has written and synced `temporary` itself:
/// renames it to `path`, and syncs the directory of `path`.
///
/// # Errors
/// Either step has failed. After a failed rename, `temporary` is removed.
pub fn rename(temporary: &Path, path: &Path) -> Result<(), RenameError> {
    if let Err(why) = fs::rename(temporary, path) {
        let _ = fs::remove_file(temporary);
        return Err(RenameError::Rename(why));
    }

    let dir = dir_of(path);
    let synced = File::open(dir).and_then(|dir| dir.sync_all());
    synced.map_err(|source| RenameError::SyncDir {
        dir: dir.to_owned(),
        source,
    })
}

/// The parent of a bare file name is the empty path, which cannot be opened.
fn dir_of(path: &Path) -> &Path {
    let parent = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    /// A directory, and the paths of a target and a temporary file in it.
    fn paths() -> (tempfile::TempDir, PathBuf, PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let temporary = dir.path().join("file.tmp");
        (dir, path, temporary)
    }

    #[test]
    fn a_file_is_created_and_then_replaced() {
        let (_dir, path, temporary) = paths();
        for content in ["the first content", "shorter", ""] {
            write(&path, &temporary, content.as_bytes(), 0o600).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), content);
            assert!(!temporary.exists());
        }
    }

    #[test]
    fn neither_the_old_file_nor_a_leftover_passes_on_its_permissions() {
        let (_dir, path, temporary) = paths();
        for old in [&path, &temporary] {
            fs::write(old, "readable by all").unwrap();
            fs::set_permissions(old, fs::Permissions::from_mode(0o666)).unwrap();
        }

        write(&path, &temporary, b"key", 0o600).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"key");
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn a_link_at_the_temporary_name_is_not_followed() {
        let (dir, path, temporary) = paths();
        let other = dir.path().join("other");
        fs::write(&other, "other").unwrap();
        symlink(&other, &temporary).unwrap();

        write(&path, &temporary, b"new", 0o600).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(fs::read(&other).unwrap(), b"other");
    }

    #[test]
    fn a_failed_write_keeps_the_old_content() {
        let (_dir, path, temporary) = paths();
        fs::write(&path, "old").unwrap();
        fs::create_dir(&temporary).unwrap();

        write(&path, &temporary, b"new", 0o600).unwrap_err();
        assert_eq!(fs::read(&path).unwrap(), b"old");
    }

    #[test]
    fn a_failed_rename_removes_the_temporary_file() {
        let (_dir, path, temporary) = paths();
        fs::create_dir(&path).unwrap();
        fs::write(&temporary, "new").unwrap();

        let error = rename(&temporary, &path).unwrap_err();
        assert!(matches!(error, RenameError::Rename(_)), "{error:?}");
        assert_eq!(io::Error::from(error).kind(), io::ErrorKind::IsADirectory);
        assert!(!temporary.exists());
    }

    #[test]
    fn a_bare_name_is_in_the_working_directory() {
        for (path, dir) in [("file", "."), ("a/file", "a"), ("/file", "/")] {
            assert_eq!(dir_of(Path::new(path)), Path::new(dir));
        }
    }
}
