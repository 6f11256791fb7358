//! Marker files: short texts beside the log and the store that survive restarts.
//!
//! Each write replaces the whole file atomically. `docs/internals/formats/notes.md` describes the formats.

use std::io;
use std::path::{Path, PathBuf};

use crate::disk::{self, Disk};

const BYTES_MAX: usize = 16 << 10;

/// A small file in the member directory that records one fact across restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MarkerFile {
    /// The reason why this member must not run. It is in the data directory if there is no member.
    Fence,
    /// The last start had `--force-new-cluster`.
    Forced,
    /// Another member had different data, and no majority has decided which is right.
    Disputed,
    /// The data exceeded the quota of this member before it was an established voter.
    OverQuota,
    /// The program that each other member runs.
    Peers,
    /// The last release of the witness's record that this member attempted.
    Witness,
    /// The boot and the directory in which the member last started.
    LastStart,
    /// The clusters that this one was recovered or restored from.
    Ancestry,
    /// A join, move or leave of this member that has begun. The file is in the data directory.
    Intent,
    /// The restored copies of its cluster that this member has met.
    Restores,
    /// The lineage and the peers, for a repair of the catalog.
    LastKnown,
    /// The reason why the member has stopped by itself.
    Stopped,
    /// The etcd release that this member ran, if it was migrated before its cluster had a version.
    EtcdRelease,
}

impl MarkerFile {
    /// The name of its file.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            MarkerFile::Fence => "fenced",
            MarkerFile::Forced => "forced",
            MarkerFile::Disputed => "disputed",
            MarkerFile::OverQuota => "over-quota",
            MarkerFile::Peers => "peers",
            MarkerFile::Witness => "witness",
            MarkerFile::LastStart => "last-start",
            MarkerFile::Ancestry => "ancestry",
            MarkerFile::Intent => "intent",
            MarkerFile::Restores => "restores",
            MarkerFile::LastKnown => "last-known",
            MarkerFile::Stopped => "stopped",
            MarkerFile::EtcdRelease => "etcd-release",
        }
    }

    /// The path of its file in `dir`.
    #[must_use]
    pub fn path(self, dir: &Path) -> PathBuf {
        dir.join(self.name())
    }

    /// The text that was written last, if there is one.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn read(self, disk: &dyn Disk, dir: &Path) -> io::Result<Option<String>> {
        let path = self.path(dir);
        if !disk.exists(&path)? {
            return Ok(None);
        }
        let text = disk::read_file(disk, &path, BYTES_MAX)?;
        Ok(Some(String::from_utf8_lossy(&text).into_owned()))
    }

    /// Replaces the text, durably.
    ///
    /// # Errors
    /// The file cannot be written. It then has the old text or the new one.
    pub fn write(self, disk: &dyn Disk, dir: &Path, text: &str) -> io::Result<()> {
        let path = self.path(dir);
        disk::replace_file(disk, &path, &path.with_extension("tmp"), text.as_bytes()).map(drop)
    }

    /// Removes the file, durably, if it exists.
    ///
    /// # Errors
    /// The file cannot be removed.
    pub fn remove(self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        if !disk.exists(&self.path(dir))? {
            return Ok(());
        }
        disk.remove(&self.path(dir))?;
        disk.sync_dir(dir)
    }
}
