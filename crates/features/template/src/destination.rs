//! Replaces the rendered file, and records a reload until it has succeeded.
//!
//! Its helper files lie beside the destination. Their names begin with a dot and have their own
//! extensions, so that a pattern such as `*.conf` matches none.

use std::ffi::{OsStr, OsString};
use std::fs::{File, Permissions, TryLockError};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use crate::Failure;
use crate::directory::{Directory, is_trusted};
use crate::render::OUTPUT_BYTES_MAX;

const PRIVATE: u32 = 0o600;
const CONTENDED: &str = "another process is rendering the same file";
const RECORD_BYTES_MAX: u64 = 256 << 20;

const RELOAD: &str = "quorate-reload";
const RECORD: &str = "quorate-services";
/// The live file while another one is on trial.
const FORMER: &str = "quorate-old";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Replace,
    /// It must not disturb a process that replaces the file.
    Preview,
}

/// The destination at one moment.
pub(crate) struct Destination {
    dir: Rc<Directory>,
    name: OsString,
    purpose: Purpose,
    /// `None`: it does not exist.
    file: Option<File>,
}

impl Destination {
    pub(crate) fn find(path: &Path, purpose: Purpose) -> Result<Destination, Failure> {
        let find = || {
            let (dir, name) = Directory::resolve(path)?;
            let mut found = Destination {
                dir: dir.into(),
                name,
                purpose,
                file: None,
            };
            if purpose == Purpose::Replace {
                found.end_interrupted_trial()?;
            }
            found.file = found.dir.open(&found.name)?;
            if let Some(file) = &found.file
                && found.dir.is_planted_by(file.metadata()?.uid())?
            {
                return Err(io::Error::other(
                    "any user could have created it, and its owner would get its content; use a \
                     directory that is not public",
                ));
            }
            Ok(found)
        };
        find().map_err(Failure::file("write", path))
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.dir.path.join(&self.name)
    }

    fn failure(&self, action: &'static str) -> impl FnOnce(io::Error) -> Failure + use<> {
        let path = self.path();
        move |error| Failure::file(action, &path)(error)
    }

    /// The current content, which is cut off once it is longer than any rendering.
    pub(crate) fn content(&self) -> Result<Option<Vec<u8>>, Failure> {
        let read = |file: &File| {
            let mut content =
                vec![0; file.metadata()?.len().min(OUTPUT_BYTES_MAX as u64 + 1) as usize];
            file.read_exact_at(&mut content, 0).map(|()| content)
        };
        (self.file.as_ref().map(read).transpose()).map_err(self.failure("read"))
    }

    pub(crate) fn set_mode(&self, mode: Option<u32>) -> Result<(), Failure> {
        let set = |(file, mode): (&File, u32)| match file.metadata()?.mode() & 0o7777 == mode {
            true => Ok(()),
            false => file.set_permissions(Permissions::from_mode(mode)),
        };
        (self.file.as_ref().zip(mode).map_or(Ok(()), set))
            .map_err(self.failure("change the mode of"))
    }

    /// Durably writes the next version beside the file.
    pub(crate) fn stage(&self, content: &[u8], mode: Option<u32>) -> Result<Staged, Failure> {
        let name = self.beside(match self.purpose {
            Purpose::Replace => "quorate-new",
            Purpose::Preview => "quorate-preview",
        });
        let path = self.dir.path.join(&name);
        let (staged, mut file) =
            Staged::create(&self.dir, name).map_err(Failure::file("create", &path))?;

        let mut old_mode = PRIVATE;
        if let Some(old) = &self.file {
            let metadata = old.metadata().map_err(self.failure("read"))?;
            old_mode = metadata.mode() & 0o7777;
            fchown(&file, Some(metadata.uid()), Some(metadata.gid()))
                .map_err(self.failure("keep the owner of"))?;
            copy_acl(old, &file).map_err(self.failure("keep the ACL of"))?;
        }
        (file.set_permissions(Permissions::from_mode(mode.unwrap_or(old_mode) & 0o777)))
            .and_then(|()| file.write_all(content))
            // A write clears the set-ID bits.
            .and_then(|()| file.set_permissions(Permissions::from_mode(mode.unwrap_or(old_mode))))
            .and_then(|()| file.sync_all())
            .map_err(Failure::file("write", &path))?;
        Ok(staged)
    }

    /// Puts the staged file in place. The record of the reload comes first, so no crash loses it.
    pub(crate) fn replace(&self, staged: Staged, needs_reload: bool) -> Result<(), Failure> {
        if !staged.is_in_place() {
            return Err(self.failure("replace")(io::Error::other(
                "the staged file was removed or replaced during the check",
            )));
        }

        let was_pending = self.is_reload_pending();
        if needs_reload && !was_pending {
            let marker = self.beside(RELOAD);
            (self.dir.create(&marker).and_then(|_| self.dir.sync()))
                .map_err(Failure::file("create", &self.dir.path.join(marker)))?;
        }
        if let Err(why) = self.dir.rename(&staged.name, &self.name) {
            if !was_pending {
                self.finish_reload()?;
            }
            return Err(self.failure("replace")(match why.kind() {
                ErrorKind::ResourceBusy => {
                    io::Error::other("it is a mount point; mount its directory instead")
                }
                _ => why,
            }));
        }
        // The file has changed, so its program must still be reloaded.
        if let Err(error) = self.dir.sync() {
            tracing::warn!(dir = %self.dir.path.display(), %error, "failed to sync a directory");
        }
        Ok(())
    }

    /// Puts the staged file in place until the result is dropped.
    pub(crate) fn on_trial(&self, staged: &Staged) -> Result<Trial<'_>, Failure> {
        let begin = || {
            let twin = self.beside("quorate-trial");
            if self.file.is_some() {
                self.dir.link(&self.name, &self.beside(FORMER))?;
                self.dir.sync()?;
            }
            let trial = Trial(self);
            self.dir.link(&staged.name, &twin)?;
            self.dir.rename(&twin, &self.name).map(|()| trial)
        };
        begin().map_err(self.failure("replace"))
    }

    /// The process that has a file on trial holds the lock of that file.
    fn end_interrupted_trial(&self) -> io::Result<()> {
        let former = self.beside(FORMER);
        let Some(file) = self.dir.open(&former)? else {
            return Ok(());
        };
        if self
            .dir
            .open(&self.name)?
            .is_some_and(|live| is_locked(&live))
        {
            return Err(io::Error::other(CONTENDED));
        }
        if !self.dir.is_planted_by(file.metadata()?.uid())? {
            self.dir.rename(&former, &self.name)?;
        }
        // A rename does nothing if both names are of one file.
        self.dir.remove(&former)
    }

    pub(crate) fn is_reload_pending(&self) -> bool {
        matches!(self.dir.stat(&self.beside(RELOAD)), Ok(Some(_)))
    }

    pub(crate) fn finish_reload(&self) -> Result<(), Failure> {
        let marker = self.beside(RELOAD);
        (self.dir.remove(&marker)).map_err(Failure::file("remove", &self.dir.path.join(marker)))
    }

    /// The record of the file's instances, unless another user could have written it.
    pub(crate) fn record(&self) -> Option<Vec<u8>> {
        let (file, mut record) = (self.dir.open(&self.beside(RECORD)).ok()??, Vec::new());
        let is_own = is_trusted(file.metadata().ok()?.uid());
        file.take(RECORD_BYTES_MAX).read_to_end(&mut record).ok()?;
        is_own.then_some(record)
    }

    /// It is not synced, because a record that is incomplete or outdated is not used.
    pub(crate) fn set_record(&self, record: Option<&[u8]>) -> Result<(), Failure> {
        let name = self.beside(RECORD);
        let write = |record| self.dir.create(&name)?.write_all(record);
        (self
            .dir
            .remove(&name)
            .and_then(|()| record.map_or(Ok(()), write)))
        .map_err(Failure::file("write", &self.dir.path.join(&name)))
    }

    fn beside(&self, extension: &str) -> OsString {
        OsString::from_iter([
            ".".as_ref(),
            &*self.name,
            ".".as_ref(),
            OsStr::new(extension),
        ])
    }
}

pub(crate) struct Trial<'a>(&'a Destination);

impl Drop for Trial<'_> {
    fn drop(&mut self) {
        let Destination {
            dir, name, file, ..
        } = self.0;
        let former = self.0.beside(FORMER);
        let _ = match file {
            Some(_) => dir.rename(&former, name).and_then(|()| dir.remove(&former)),
            None => dir.remove(name),
        };
    }
}

/// With an ACL, the group's bits of a mode are its mask. So the mode alone would open the file to its
/// group, and to all users of an ACL that the directory has given to the new file.
#[cfg(target_os = "linux")]
fn copy_acl(old: &File, new: &File) -> io::Result<()> {
    use rustix::fs::{XattrFlags, fgetxattr, fremovexattr, fsetxattr};
    use rustix::io::Errno;
    const NAME: &str = "system.posix_acl_access";

    let mut acl = vec![0; 64 << 10];
    let result = match fgetxattr(old, NAME, &mut acl[..]) {
        Ok(length) => return Ok(fsetxattr(new, NAME, &acl[..length], XattrFlags::empty())?),
        Err(Errno::NODATA) => fremovexattr(new, NAME),
        Err(why) => Err(why),
    };
    match result {
        Err(Errno::NODATA | Errno::NOTSUP) => Ok(()),
        result => Ok(result?),
    }
}

#[cfg(not(target_os = "linux"))]
fn copy_acl(_: &File, _: &File) -> io::Result<()> {
    Ok(())
}

/// The next version of a file. Dropping it removes it.
pub(crate) struct Staged {
    dir: Rc<Directory>,
    name: OsString,
    /// Its lock distinguishes this file from the leftover of a crash. It is read-only, so that a
    /// check can execute the file.
    lock: File,
}

impl Staged {
    fn create(dir: &Rc<Directory>, name: OsString) -> io::Result<(Staged, File)> {
        if matches!(dir.open(&name), Ok(Some(other)) if is_locked(&other)) {
            return Err(io::Error::other(CONTENDED));
        }
        dir.remove(&name)?;
        let file = dir.create(&name)?;
        let lock = dir.open(&name)?.ok_or(ErrorKind::NotFound)?;
        if is_locked(&lock) || !is_same_file(&lock, &file) {
            return Err(io::Error::other(CONTENDED));
        }
        let dir = dir.clone();
        Ok((Staged { dir, name, lock }, file))
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.dir.path.join(&self.name)
    }

    fn is_in_place(&self) -> bool {
        matches!(self.dir.open(&self.name), Ok(Some(named)) if is_same_file(&named, &self.lock))
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        if self.is_in_place() {
            let _ = self.dir.remove(&self.name);
        }
    }
}

/// Takes the lock if it is free.
fn is_locked(file: &File) -> bool {
    matches!(file.try_lock(), Err(TryLockError::WouldBlock))
}

fn is_same_file(one: &File, other: &File) -> bool {
    let id = |file: &File| file.metadata().ok().map(|it| (it.dev(), it.ino()));
    id(one).is_some() && id(one) == id(other)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    fn write(path: &Path, content: &str) {
        let destination = Destination::find(path, Purpose::Replace).unwrap();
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
        let destination = Destination::find(&path, Purpose::Replace).unwrap();
        let staged = destination.stage(b"checked", None).unwrap();

        let error = destination.stage(b"unchecked", None).err().unwrap();
        assert!(error.to_string().ends_with(CONTENDED), "{error}");
        destination.replace(staged, true).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"checked");
        assert!(destination.is_reload_pending());
    }

    #[test]
    fn a_file_on_trial_gives_way_to_the_old_one_also_after_a_crash() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        for crashes in [false, true] {
            write(&path, "old");
            let destination = Destination::find(&path, Purpose::Replace).unwrap();
            let staged = destination.stage(b"new", None).unwrap();
            let trial = destination.on_trial(&staged).unwrap();
            assert_eq!(fs::read(&path).unwrap(), b"new");
            assert!(Destination::find(&path, Purpose::Replace).is_err());

            if crashes {
                std::mem::forget(trial)
            } else {
                drop(trial)
            }
            drop(staged);
            let content = Destination::find(&path, Purpose::Replace)
                .unwrap()
                .content();
            assert_eq!(content.unwrap().unwrap(), b"old");
            assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
        }
    }

    #[test]
    fn only_regular_files_are_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let dangling = dir.path().join("link");
        symlink("nowhere", &dangling).unwrap();
        for path in [dir.path(), &dangling, Path::new("/dev/null")] {
            assert!(
                Destination::find(path, Purpose::Replace).is_err(),
                "{path:?}"
            );
        }
    }
}
