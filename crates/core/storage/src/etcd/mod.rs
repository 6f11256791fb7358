//! The files of an etcd member, from 3.2 to 3.7: read for a migration, written for a rollback.
//!
//! ```text
//!   member/wal/SEQUENCE-INDEX.wal   the raft log (or elsewhere: --wal-dir)     [`log`]
//!   member/snap/TERM-INDEX.snap     a raft snapshot, with the v2 store         [`snap`]
//!   member/snap/db                  the backend file                           [`crate::bolt`]
//!   member/snap/INDEX.snap.db       a received backend file, not yet in use
//! ```
//!
//! `docs/internals/formats/etcd.md` describes the formats. This module never changes an existing file.

pub mod log;
pub mod snap;
#[cfg(test)]
mod tests;

use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};

use crate::bolt;
use crate::disk::{Disk, Open};
use crate::fault::{Fault, FaultKind};

/// Bytes of a backend file that are written at once.
const CHUNK_BYTES: usize = 256 << 10;

/// The backend file in `snap_dir`.
pub fn backend_path(snap_dir: &Path) -> PathBuf {
    snap_dir.join("db")
}

/// The backend file that came with the snapshot at `index`, until it replaces the other one.
pub fn received_backend_path(snap_dir: &Path, index: u64) -> PathBuf {
    snap_dir.join(format!("{index:016x}.snap.db"))
}

/// Opens a backend file. `None`: it is missing or empty.
///
/// # Errors
/// The file can't be read, or is not a backend file.
pub fn open_backend(disk: &dyn Disk, path: &Path) -> Result<Option<bolt::Reader>, Fault> {
    let file = match disk.open(path, Open::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(|error| unreadable(path, &error))?,
    };
    match file.len().map_err(|error| unreadable(path, &error))? {
        0 => Ok(None),
        len => bolt::Reader::open(file, path.display().to_string(), len).map(Some),
    }
}

/// Writes a new backend file and syncs it. `written` receives the bytes written so far and the
/// total size, and may cancel the write by returning a fault.
///
/// # Errors
/// A fault of the rows, of `written` or of the disk.
pub fn write_backend(
    disk: &dyn Disk,
    path: &Path,
    plan: bolt::Plan,
    rows: impl Iterator<Item = Result<bolt::Row, Fault>>,
    written: &mut dyn FnMut(u64, u64) -> Result<(), Fault>,
) -> Result<(), Fault> {
    let failed = |error: io::Error| Fault::write_failed(path.display(), &error);
    let file = disk.open(path, Open::CreateNew).map_err(failed)?;

    let total = plan.bytes();
    let mut at = 0;
    let mut writer = bolt::Writer::new(plan, rows);
    while let Some(chunk) = writer.next_chunk(CHUNK_BYTES)? {
        file.write_at(at, &chunk).map_err(failed)?;
        at += chunk.len() as u64;
        written(at, total)?;
    }

    assert_eq!(at, total, "the file is as long as it was planned");
    file.sync()
        .map_err(|error| Fault::sync_failed(path.display(), &error))
}

/// Writes a new file and syncs it. Its name is durable after a sync of the directory.
fn write_new(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> Result<(), Fault> {
    let failed = |error: io::Error| Fault::write_failed(path.display(), &error);
    let file = disk.open(path, Open::CreateNew).map_err(failed)?;
    file.write_at(0, bytes).map_err(failed)?;
    file.sync()
        .map_err(|error| Fault::sync_failed(path.display(), &error))
}

fn unreadable(path: &Path, error: &io::Error) -> Fault {
    if crate::disk::is_symlink_error(error) {
        return Fault::symlink(path.display());
    }
    let kind = match error.kind() {
        io::ErrorKind::PermissionDenied => FaultKind::Permission,
        _ => FaultKind::ReadFailed,
    };
    Fault::new(kind, format!("cannot read {}: {error}", path.display()))
}

fn corrupt(path: &Path, what: impl Display) -> Fault {
    let text = format!("{} is corrupt: {what}", path.display());
    Fault::new(FaultKind::Corrupted, text)
}
