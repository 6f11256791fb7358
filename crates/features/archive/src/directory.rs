//! Backup repository in a local directory.
//!
//! The local backend of `object_store` does not suffice: it fails on an unreadable `lost+found`,
//! and never removes the partial files that a crash leaves.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::{
    DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown,
};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use backup::{Listed, Object, StoreError, StoreErrorKind};
use bytes::Bytes;
use machine::atomic_file;

use crate::{Backend, Visit};

/// Ends the name of a file that is being written.
const UNFINISHED: &str = ".tmp";
/// Such a file is abandoned after this time.
const ABANDONED: Duration = Duration::from_secs(3_600);
/// Timelines are one level down. Listing one more level reveals a nested repository.
const DEPTH_MAX: usize = 2;
/// On a shared disk, a WAL sync waits for at most this much of an object.
const SYNC_BYTES: usize = 1 << 20;

/// A backend that stores each object as a file below `root`.
pub(crate) struct Directory {
    root: PathBuf,
    /// Whether a listing may create the folder, and clean it up.
    is_written: bool,
    /// The root and the timeline directories seen so far. They are never silently recreated.
    known: Mutex<BTreeSet<PathBuf>>,
}

/// Gives the group of `parent` access to a new entry, if that group may write to `parent`. Members
/// with different uids can then share a repository. Other users never get access.
///
/// It sets group and mode explicitly, because the systemd unit has `UMask=0077` and forbids setgid
/// bits. On failure the entry stays private: the user may not be in the group.
fn share(entry: &File, parent: &Path, mode: u32) {
    const GROUP_WRITE: u32 = 0o020;
    const STICKY: u32 = 0o1000;
    if let Ok(parent) = fs::metadata(parent)
        && parent.mode() & (GROUP_WRITE | STICKY) == GROUP_WRITE
        && let Err(error) = fchown(entry, None, Some(parent.gid()))
            .and_then(|()| entry.set_permissions(Permissions::from_mode(mode)))
        // Once per timeline, not for every object.
        && entry.metadata().is_ok_and(|entry| entry.is_dir())
    {
        let group = parent.gid();
        tracing::warn!(%error, group, "cannot share backups with the group of their directory");
    }
}

/// Creates a folder durably. Its parent must exist, because a missing one is most
/// likely a disk that is not mounted.
fn create(dir: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(dir) {
        Ok(()) => {
            let parent = dir.join("..");
            share(&File::open(dir)?, &parent, 0o770);
            File::open(parent)?.sync_all()
        }
        Err(_) if dir.is_dir() => Ok(()),
        Err(why) => Err(why),
    }
}

/// Makes a missing file no error.
fn found<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(why) if why.kind() == ErrorKind::NotFound => Ok(None),
        outcome => outcome.map(Some),
    }
}

impl Directory {
    pub(crate) fn new(root: PathBuf, is_written: bool) -> Directory {
        Directory {
            root,
            is_written,
            known: Mutex::default(),
        }
    }

    /// Creates a directory, unless it has vanished. For a timeline, that is refused only once.
    fn prepare(&self, dir: &Path) -> io::Result<()> {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if !known.contains(dir) {
            create(dir)?;
            known.insert(dir.to_owned());
        } else if found(fs::metadata(dir))?.is_none() {
            known.retain(|other| other != dir || *other == self.root);
            let why = format!("{} is missing; mount it again, or create it", dir.display());
            return Err(io::Error::new(ErrorKind::NotFound, why));
        }
        Ok(())
    }

    /// Files on tmpfs are charged to the member's cgroup, and may take a quarter of its limit.
    fn check_memory(&self, bytes: u64) -> Result<(), StoreError> {
        if machine::memory::is_on_tmpfs(&self.root)
            && let Some(group) = machine::memory::group()
            && group
                .tmpfs_bytes()
                .is_some_and(|used| used + bytes > group.limit / 4)
        {
            let why = "files on tmpfs have reached a quarter of the memory limit; move the backups to a disk";
            return Err(StoreError::new(StoreErrorKind::Full, why));
        }
        Ok(())
    }

    fn explain(&self, why: io::Error) -> StoreError {
        let advice = match why.kind() {
            // An error of our own already has its advice.
            _ if !self.is_written || why.get_ref().is_some() => "",
            ErrorKind::NotFound => "; create or mount its parent directory",
            ErrorKind::PermissionDenied => {
                "; chown the directory to the member's user or, if UIDs differ, share it through a group (chgrp -R, chmod -R g+rwX)"
            }
            ErrorKind::ReadOnlyFilesystem => {
                "; under systemd, add the directory to the service's ReadWritePaths="
            }
            _ => "",
        };
        let kind = match why.kind() {
            ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => StoreErrorKind::Denied,
            ErrorKind::NotFound | ErrorKind::NotADirectory => StoreErrorKind::NotFound,
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => StoreErrorKind::Full,
            ErrorKind::TimedOut
            | ErrorKind::StaleNetworkFileHandle
            | ErrorKind::NotConnected
            | ErrorKind::ResourceBusy => StoreErrorKind::Retryable,
            _ => StoreErrorKind::Other,
        };
        StoreError::new(kind, format!("{why}{advice}"))
    }

    fn walk(&self, below: &str, visit: Visit<'_>) -> io::Result<()> {
        for entry in fs::read_dir(self.root.join(below))? {
            let entry = entry?;
            let name = format!("{below}{}", entry.file_name().to_string_lossy());
            let is_ours = name.starts_with('v') && name.contains("-line");
            let facts = match found(fs::metadata(entry.path())) {
                Ok(Some(facts)) => facts,
                Err(why) if is_ours => return Err(why),
                _ => continue,
            };
            if facts.is_dir() && below.matches('/').count() < DEPTH_MAX {
                match found(self.walk(&format!("{name}/"), visit)) {
                    Err(why) if is_ours => return Err(why),
                    _ => continue,
                }
            }
            let unfinished = name.strip_suffix(UNFINISHED).and_then(Object::parse);
            let age = facts.modified()?.elapsed().unwrap_or_default();
            if self.is_written && unfinished.is_some() && age > ABANDONED {
                // An append-only directory must still be listed.
                let _ = fs::remove_file(entry.path());
            }
            let listed = Listed {
                size: facts.len(),
                written_ms: (facts.mtime().max(0) as u64).saturating_mul(1_000),
            };
            if facts.is_file() {
                visit(&name, listed).map_err(io::Error::other)?;
            }
        }
        Ok(())
    }

    /// Creates and removes an empty file in the root, and in the directory of the newest timeline.
    fn probe(&self) -> io::Result<()> {
        self.prepare(&self.root)?;
        let entries = fs::read_dir(&self.root)?.flatten();
        let timelines =
            entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("v1-line"));
        let newest = timelines
            .map(|entry| entry.path())
            .filter(|path| path.is_dir())
            .max();
        for dir in std::iter::once(&self.root).chain(&newest) {
            let path = dir.join(format!("probe-{}{UNFINISHED}", std::process::id()));
            found(fs::remove_file(&path))?;
            File::create_new(&path)?;
            found(fs::remove_file(&path))?;
        }
        Ok(())
    }

    fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let path = self.root.join(name);
        let (dir, unfinished) = (path.parent(), self.root.join(format!("{name}{UNFINISHED}")));
        let dir = dir.expect("a name is below the root");
        self.prepare(&self.root)?;
        self.prepare(dir)?;
        // Two members that write one name write the same bytes, so neither may cut the file.
        let mut options = File::options();
        options.write(true).mode(0o600);
        let mut file = match options.clone().create_new(true).open(&unfinished) {
            Err(why) if why.kind() == ErrorKind::AlreadyExists => options.open(&unfinished)?,
            created => created.inspect(|file| share(file, dir, 0o660))?,
        };
        let written = bytes.chunks(SYNC_BYTES).try_for_each(|slice| {
            file.write_all(slice)?;
            file.sync_data()
        });
        if let Err(why) = written {
            let _ = fs::remove_file(&unfinished);
            return Err(why);
        }
        Ok(atomic_file::rename(&unfinished, &path)?)
    }
}

impl Backend for Directory {
    fn list(&self, visit: Visit<'_>) -> Result<(), StoreError> {
        let created = match self.is_written {
            true => self.prepare(&self.root),
            false => Ok(()),
        };
        let listed = created.and_then(|()| self.walk("", visit));
        listed.map_err(|why| self.explain(why))
    }

    fn check_access(&self) -> Result<(), StoreError> {
        self.probe().map_err(|why| self.explain(why))
    }

    fn get(&self, name: &str, size: u64) -> Result<Option<Bytes>, StoreError> {
        let read = File::open(self.root.join(name)).and_then(|file| {
            let mut bytes = Vec::with_capacity(file.metadata()?.len().min(size) as usize + 1);
            file.take(size + 1).read_to_end(&mut bytes)?;
            Ok(bytes.into())
        });
        found(read).map_err(|why| self.explain(why))
    }

    fn put(&self, name: &str, bytes: Bytes) -> Result<(), StoreError> {
        self.check_memory(bytes.len() as u64)?;
        self.write(name, &bytes).map_err(|why| self.explain(why))
    }

    fn remove(&self, name: &str) -> Result<(), StoreError> {
        let removed = found(fs::remove_file(self.root.join(name)));
        removed.map(drop).map_err(|why| self.explain(why))
    }
}
