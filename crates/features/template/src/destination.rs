//! Replaces the rendered file, and records a reload until it has succeeded.
//!
//! Its two helper files lie beside the destination. Their names begin with a dot and have their own
//! extensions, so that a pattern such as `*.conf` matches neither.

use std::ffi::OsString;
use std::fs::{self, File, Metadata, Permissions, TryLockError};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use machine::atomic_file::{RenameError, rename};

use crate::Failure;
use crate::render::OUTPUT_BYTES_MAX;

const PRIVATE: u32 = 0o600;
const CONTENDED: &str = "another process is rendering the same file";

/// The destination at one moment.
pub(crate) struct Destination {
    /// Absolute, and not a symbolic link.
    path: PathBuf,
    /// `None`: the file does not exist.
    metadata: Option<Metadata>,
}

impl Destination {
    pub(crate) fn find(path: &Path) -> Result<Destination, Failure> {
        let find = || {
            if !path.is_symlink() && !path.try_exists()? {
                return Ok(Destination {
                    path: std::path::absolute(path)?,
                    metadata: None,
                });
            }
            let metadata = path.metadata()?;
            if !metadata.is_file() {
                return Err(io::Error::other("not a regular file"));
            }
            Ok(Destination {
                path: path.canonicalize()?,
                metadata: Some(metadata),
            })
        };
        find().map_err(Failure::file("write", path))
    }

    /// The current content, which is cut off once it is longer than any rendering.
    pub(crate) fn content(&self) -> Result<Option<Vec<u8>>, Failure> {
        let read = |_| {
            let mut content = Vec::new();
            let mut file = File::open(&self.path)?.take(OUTPUT_BYTES_MAX as u64 + 1);
            file.read_to_end(&mut content).map(|_| content)
        };
        let content = self.metadata.as_ref().map(read).transpose();
        content.map_err(Failure::file("read", &self.path))
    }

    fn mode(&self) -> Option<u32> {
        Some(self.metadata.as_ref()?.mode() & 0o7777)
    }

    pub(crate) fn set_mode(&self, mode: Option<u32>) -> Result<(), Failure> {
        match mode.filter(|_| mode != self.mode()) {
            Some(mode) => fs::set_permissions(&self.path, Permissions::from_mode(mode))
                .map_err(Failure::file("change the mode of", &self.path)),
            None => Ok(()),
        }
    }

    /// Durably writes the next version beside the file.
    pub(crate) fn stage(&self, content: &[u8], mode: Option<u32>) -> Result<Staged, Failure> {
        let path = self.beside("quorate-new");
        let (staged, mut file) = Staged::create(&path).map_err(Failure::file("create", &path))?;

        if let Some(old) = &self.metadata {
            fchown(&file, Some(old.uid()), Some(old.gid()))
                .map_err(Failure::file("keep the owner of", &self.path))?;
        }
        let mode = mode.or(self.mode()).unwrap_or(PRIVATE);
        (file.write_all(content))
            .and_then(|()| file.set_permissions(Permissions::from_mode(mode)))
            .and_then(|()| file.sync_all())
            .map_err(Failure::file("write", &path))?;
        Ok(staged)
    }

    /// Puts the staged file in place. The record of the reload comes first, so no crash loses it.
    pub(crate) fn replace(&self, staged: Staged, needs_reload: bool) -> Result<(), Failure> {
        let failure = Failure::file("replace", &self.path);
        if !staged.is_in_place() {
            return Err(failure(io::Error::other(
                "the staged file was removed or replaced during the check",
            )));
        }

        let was_pending = self.is_reload_pending();
        if needs_reload && !was_pending {
            let marker = self.reload_marker();
            let dir = self.path.parent().unwrap_or(&self.path);
            (File::create_new(&marker))
                .and_then(|_| File::open(dir)?.sync_all())
                .map_err(Failure::file("create", &marker))?;
        }

        match rename(&staged.path, &self.path) {
            Ok(()) => Ok(()),
            // The file has changed, so its program must still be reloaded.
            Err(RenameError::SyncDir { dir, source }) => {
                tracing::warn!(dir = %dir.display(), error = %source, "failed to sync a directory");
                Ok(())
            }
            Err(RenameError::Rename(why)) => {
                if !was_pending {
                    self.finish_reload()?;
                }
                Err(failure(match why.kind() {
                    ErrorKind::ResourceBusy => {
                        io::Error::other("it is a mount point; mount its directory instead")
                    }
                    _ => why,
                }))
            }
        }
    }

    pub(crate) fn is_reload_pending(&self) -> bool {
        self.reload_marker().exists()
    }

    pub(crate) fn finish_reload(&self) -> Result<(), Failure> {
        let marker = self.reload_marker();
        remove_if_present(&marker).map_err(Failure::file("remove", &marker))
    }

    fn reload_marker(&self) -> PathBuf {
        self.beside("quorate-reload")
    }

    fn beside(&self, extension: &str) -> PathBuf {
        let mut name = OsString::from(".");
        name.push(self.path.file_name().unwrap_or_default());
        name.push(format!(".{extension}"));
        self.path.with_file_name(name)
    }
}

/// The next version of a file. Dropping it removes it.
pub(crate) struct Staged {
    pub path: PathBuf,
    /// Its lock distinguishes this file from the leftover of a crash. It is read-only, so that a
    /// check can execute the file.
    lock: File,
}

impl Staged {
    fn create(path: &Path) -> io::Result<(Staged, File)> {
        let is_locked = |file: &File| matches!(file.try_lock(), Err(TryLockError::WouldBlock));
        if path.is_file() && File::open(path).is_ok_and(|other| is_locked(&other)) {
            return Err(io::Error::other(CONTENDED));
        }

        // Reusing a leftover would follow it if it is a link.
        remove_if_present(path)?;
        let mut options = File::options();
        let file = options
            .write(true)
            .create_new(true)
            .mode(PRIVATE)
            .open(path)?;
        let lock = File::open(path)?;
        if is_locked(&lock) || !is_same_file(&lock.metadata()?, &file.metadata()?) {
            return Err(io::Error::other(CONTENDED));
        }

        let path = path.to_owned();
        Ok((Staged { path, lock }, file))
    }

    fn is_in_place(&self) -> bool {
        match (self.path.symlink_metadata(), self.lock.metadata()) {
            (Ok(named), Ok(own)) => is_same_file(&named, &own),
            _ => false,
        }
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        if self.is_in_place() {
            let _ = fs::remove_file(&self.path);
        }
    }
}

fn is_same_file(one: &Metadata, other: &Metadata) -> bool {
    (one.dev(), one.ino()) == (other.dev(), other.ino())
}

fn remove_if_present(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(why) if why.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn write(path: &Path, content: &str) {
        let destination = Destination::find(path).unwrap();
        let staged = destination.stage(content.as_bytes(), None).unwrap();
        destination.replace(staged, false).unwrap();
    }

    #[test]
    fn a_linked_destination_stays_a_link_and_a_linked_leftover_is_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let [link, target, other] = ["link", "target", "other"].map(|name| dir.path().join(name));
        fs::write(&target, "old").unwrap();
        fs::write(&other, "other").unwrap();
        symlink("target", &link).unwrap();
        symlink(&other, dir.path().join(".target.quorate-new")).unwrap();

        write(&link, "new");
        assert!(link.is_symlink());
        assert_eq!(fs::read(&target).unwrap(), b"new");
        assert_eq!(fs::read(&other).unwrap(), b"other");
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 3);
    }

    #[test]
    fn a_second_writer_cannot_swap_the_file_that_is_being_checked() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let destination = Destination::find(&path).unwrap();
        let staged = destination.stage(b"checked", None).unwrap();

        let error = destination.stage(b"unchecked", None).err().unwrap();
        assert!(error.to_string().ends_with(CONTENDED), "{error}");
        destination.replace(staged, true).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"checked");
        assert!(destination.is_reload_pending());
    }

    #[test]
    fn only_regular_files_are_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let dangling = dir.path().join("link");
        symlink("nowhere", &dangling).unwrap();
        for path in [dir.path(), &dangling, Path::new("/dev/null")] {
            assert!(Destination::find(path).is_err(), "{path:?}");
        }
    }
}
