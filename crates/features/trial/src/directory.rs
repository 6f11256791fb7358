//! The trial's private, locked directory, and its marker file.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use serde::{Deserialize, Serialize};
use storage::datadir::TRIAL_MARKER;
use storage::disk::{self, Disk as _, HeldDir, Open, OsDisk, create_dir_durable};
use storage::fault::Fault;
use storage::human::size;

use crate::budget::{self, Budget};
use crate::{Error, lock};

const VERSION: u64 = 1;
const TEMPORARY: &str = "quorate-trial.tmp";

/// `docs/internals/formats/trial.md` describes the fields.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Marker {
    version: u64,
    pub(crate) cluster_id: u64,
    pub(crate) inode: u64,
    #[serde(flatten)]
    pub(crate) budget: Budget,
    pub(crate) memory_shortage: Option<MemoryShortage>,
    pub(crate) snapshot_revision: i64,
    pub(crate) verified_revision: i64,
    pub(crate) users_ms: u64,
    pub(crate) gaps: u64,
    pub(crate) last_gap: Option<(i64, i64)>,
    pub(crate) ended: Option<String>,
}

/// A memory limit that was too low, and a sufficient one, in bytes.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct MemoryShortage {
    pub(crate) limit: u64,
    pub(crate) needed: u64,
}

impl From<MemoryShortage> for Error {
    fn from(shortage: MemoryShortage) -> Error {
        Error::Failed(format!(
            "the copy needs about {} MiB of memory, but the limit is {} MiB. Raise the limit, and \
             the same command resumes",
            shortage.needed.div_ceil(1 << 20),
            shortage.limit >> 20
        ))
    }
}

pub(crate) struct Directory {
    pub(crate) path: PathBuf,
    pub(crate) inode: u64,
    marker: Mutex<Marker>,
    /// Holds the lock.
    handle: File,
    _held: HeldDir,
}

impl Directory {
    /// Creates the directory if needed. A directory with other content is left unchanged.
    pub(crate) fn open(path: &Path) -> Result<Directory, Error> {
        let refusal = |why: &str| Error::Failed(format!("--dir {}: {why}", path.display()));
        let failed = |error: io::Error| refusal(&error.to_string());
        if !path.is_dir() {
            create_dir_durable(&OsDisk, path).map_err(failed)?;
        }
        let handle = File::open(path).map_err(failed)?;
        handle.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock if path.join(TRIAL_MARKER).exists() => {
                refusal("another trial is using it")
            }
            TryLockError::WouldBlock => refusal("a member or another process is using it"),
            TryLockError::Error(error) => failed(error),
        })?;
        let path = path.canonicalize().map_err(failed)?;
        let held = OsDisk.hold(&path).map_err(failed)?;
        let names = OsDisk.list(&path).map_err(failed)?;
        let marker = if names.iter().any(|name| name == TRIAL_MARKER) {
            let bytes = machine::text_file::read(path.join(TRIAL_MARKER)).map_err(failed)?;
            parse(&bytes).map_err(|why| refusal(&why))?
        } else if names
            .iter()
            .all(|name| name == "lost+found" || name == TEMPORARY)
        {
            Marker {
                version: VERSION,
                ..Marker::default()
            }
        } else {
            return Err(refusal(
                "it is neither empty nor a trial's directory; choose a new one",
            ));
        };
        handle
            .set_permissions(fs::Permissions::from_mode(0o700))
            .map_err(failed)?;

        let directory = Directory {
            path,
            inode: handle.metadata().map_err(failed)?.ino(),
            marker: Mutex::new(marker),
            handle,
            _held: held,
        };
        // First, because the disk may be full.
        let _ = disk::remove_all(&OsDisk, &directory.path.join("scratch"));
        directory.update(|_| {})?;
        Ok(directory)
    }

    pub(crate) fn marker(&self) -> Marker {
        lock(&self.marker).clone()
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut Marker)) -> Result<(), Fault> {
        let mut marker = lock(&self.marker);
        change(&mut marker);
        let bytes = serde_json::to_vec(&*marker).expect("numbers and text");
        write_atomically(&self.path.join(TRIAL_MARKER), &bytes)
    }

    /// Creates a subdirectory if it is missing.
    pub(crate) fn subdirectory(&self, name: &str) -> Result<PathBuf, Fault> {
        let path = self.path.join(name);
        create_dir_durable(&OsDisk, &path).map_err(write_failed(&path))?;
        Ok(path)
    }

    /// Creates a file without a name, whose space is freed when it is dropped.
    pub(crate) fn scratch_file(&self) -> Result<Arc<dyn disk::File>, Fault> {
        let path = self.subdirectory("scratch")?.join("unnamed");
        let file = OsDisk
            .open(&path, Open::Create)
            .map_err(write_failed(&path))?;
        OsDisk.remove(&path).map_err(write_failed(&path))?;
        Ok(file)
    }

    /// The free bytes of the file system, and how many of them the trial must leave.
    pub(crate) fn space(&self) -> Result<(u64, u64), Fault> {
        let stat = rustix::fs::fstatvfs(&self.handle)
            .map_err(|error| Fault::read_failed(self.path.display(), &io::Error::from(error)))?;
        let reserve = budget::disk_reserve(stat.f_blocks.saturating_mul(stat.f_frsize));
        Ok((stat.f_bavail.saturating_mul(stat.f_frsize), reserve))
    }

    /// Fails if writing this much would touch the reserve. etcd may be on the same file system.
    pub(crate) fn need_space(&self, bytes: u64) -> Result<(), Error> {
        let (free, reserve) = self.space()?;
        if free >= bytes.saturating_add(reserve) {
            return Ok(());
        }
        let [free, bytes, reserve] = [free, bytes, reserve].map(size);
        Err(Error::Failed(format!(
            "the disk is full: {} has {free} free, but the trial needs {bytes} and leaves {reserve} \
             to other programs. Free some space, and the same command resumes",
            self.path.display()
        )))
    }

    pub(crate) fn store_bytes(&self) -> u64 {
        let files = fs::read_dir(self.path.join("store")).into_iter().flatten();
        files
            .filter_map(|file| Some(file.ok()?.metadata().ok()?.len()))
            .sum()
    }
}

fn parse(bytes: &[u8]) -> Result<Marker, String> {
    let corrupt = |why| format!("{TRIAL_MARKER} is corrupt ({why}); use an empty directory");
    let value: serde_json::Value = serde_json::from_slice(bytes).map_err(corrupt)?;
    if let Some(found) = value["version"].as_u64().filter(|found| *found != VERSION) {
        return Err(format!(
            "it has format version {found}, and this program reads {VERSION}; use a newer Quorate"
        ));
    }
    serde_json::from_value(value).map_err(corrupt)
}

pub(crate) fn write_failed(path: &Path) -> impl Fn(io::Error) -> Fault {
    move |error| Fault::write_failed(path.display(), &error)
}

/// Replaces a file durably. One call at a time for each directory.
pub(crate) fn write_atomically(path: &Path, bytes: &[u8]) -> Result<(), Fault> {
    let temporary = path.with_file_name(TEMPORARY);
    disk::replace_file(&OsDisk, path, &temporary, bytes)
        .map(drop)
        .map_err(write_failed(path))
}
