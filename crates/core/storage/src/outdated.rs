//! A note that the store lacks a record which the other members have compacted away: `store/outdated`.
//!
//! The member cannot apply its log without that record. So its next start takes a copy of the whole
//! store. The note is a hint: if it is lost, the member stops once more and writes it again.

use std::path::{Path, PathBuf};

use crate::disk::{Disk, Open};

fn path(store_dir: &Path) -> PathBuf {
    store_dir.join("outdated")
}

/// Leaves the note.
pub fn note(disk: &dyn Disk, store_dir: &Path) {
    let _ = disk.open(&path(store_dir), Open::Create);
}

/// Removes the note. Returns whether it was there.
pub fn take(disk: &dyn Disk, store_dir: &Path) -> bool {
    disk.exists(&path(store_dir)).unwrap_or(false) && disk.remove(&path(store_dir)).is_ok()
}
