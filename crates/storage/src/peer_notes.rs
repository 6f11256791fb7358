//! A short text about the other members that a member keeps over restarts: `member/peers`.
//!
//! It is replaced as a whole. A member can start without it.

use std::io;
use std::path::Path;

use crate::disk::{self, Disk, Open};

pub(crate) const NAME: &str = "peers";
const NEXT: &str = "peers.tmp";
const BYTES_MAX: usize = 16 << 10;

/// The text that was written last. Empty if there is none.
///
/// # Errors
/// The file cannot be read.
pub fn read(disk: &dyn Disk, member_dir: &Path) -> io::Result<String> {
    let path = member_dir.join(NAME);
    if !disk.exists(&path)? {
        return Ok(String::new());
    }
    let mut text = vec![0; BYTES_MAX];
    let length = disk::read_full_at(&*disk.open(&path, Open::Read)?, 0, &mut text)?;
    Ok(String::from_utf8_lossy(&text[..length]).into_owned())
}

/// Replaces the text, durably.
///
/// # Errors
/// The file cannot be written. It then has the old text or the new one.
pub fn write(disk: &dyn Disk, member_dir: &Path, text: &str) -> io::Result<()> {
    let next = member_dir.join(NEXT);
    let file = disk.open(&next, Open::Create)?;
    file.set_len(0)?;
    file.write_at(0, text.as_bytes())?;
    file.sync()?;
    disk.rename(&next, &member_dir.join(NAME))?;
    disk.sync_dir(member_dir)
}
