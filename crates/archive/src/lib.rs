//! The places where backups lie, folders and buckets, and their encryption.
//!
//! Start with [`Archive`], the [`backup::Store`] of a URL. All calls block.
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

mod age;
mod bucket;
mod credentials;
mod folder;
mod keys;
mod location;
mod store;
#[cfg(test)]
mod tests;
mod wire;

use std::io::Read as _;
use std::path::Path;

use backup::Listed;
use bytes::Bytes;

pub use credentials::Access;
pub use keys::{Identity, Recipient};
pub use location::Location;
pub use store::Archive;

/// Largest file with keys or credentials.
const TEXT_BYTES_MAX: u64 = 1 << 20;

/// Takes a row of a listing. An error ends the listing.
type Visit<'a> = &'a mut dyn FnMut(&str, Listed) -> Result<(), String>;

/// A folder or a bucket. Names are below its URL; errors are for the operator.
trait Place: Send + Sync {
    fn list(&self, visit: Visit<'_>) -> Result<(), String>;

    /// `None`: there is no such object. It need not read more than `size` bytes and one.
    fn get(&self, name: &str, size: u64) -> Result<Option<Bytes>, String>;

    fn put(&self, name: &str, bytes: Bytes) -> Result<(), String>;

    fn remove(&self, name: &str) -> Result<(), String>;
}

/// Reads a small text file as editors save it: UTF-8 or UTF-16, with or without a byte order mark.
fn read_text(path: &Path) -> Result<String, String> {
    let mut bytes = Vec::new();
    let file = std::fs::File::open(path);
    let read = file.and_then(|file| file.take(TEXT_BYTES_MAX + 1).read_to_end(&mut bytes));
    if read.map_err(|why| format!("{}: {why}", path.display()))? as u64 > TEXT_BYTES_MAX {
        return Err(format!("{} is larger than 1 MiB", path.display()));
    }
    let unit = match bytes.first_chunk() {
        Some([0xff, 0xfe]) => u16::from_le_bytes,
        Some([0xfe, 0xff]) => u16::from_be_bytes,
        _ => return Ok(String::from_utf8_lossy(&bytes).replace('\u{feff}', "")),
    };
    let units: Vec<u16> = bytes[2..].as_chunks().0.iter().copied().map(unit).collect();
    Ok(String::from_utf16_lossy(&units))
}
