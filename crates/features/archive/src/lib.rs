//! The places where backups lie, folders and buckets, and their encryption.
//!
//! Start with [`Archive`], the [`backup::Store`] of a URL. Its calls block.
//! [`ConditionalObject`] holds the record of a witness.

mod age;
mod bucket;
mod client;
mod conditional;
mod credentials;
mod directory;
mod failure;
mod keys;
mod location;
pub mod log_messages;
mod page;
mod pause;
mod s3;
mod store;
#[cfg(test)]
mod tests;
mod validate;
mod wire;

use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

use backup::{StoreError, Visit};
use bytes::Bytes;
use machine::text_file;

pub use conditional::{ConditionalObject, Put, Versioned};
pub use credentials::{Access, read_variables};
pub use keys::{Identity, Recipient};
pub use location::Location;
pub use store::{Archive, Listing};

/// Storage for a backup repository: a directory or a bucket. Object names are relative to its URL,
/// and error texts address the operator.
trait Backend: Send + Sync {
    /// See [`Archive::check_settings`].
    fn check_settings(&self) -> Result<Option<&'static str>, String> {
        Ok(None)
    }

    fn list(&self, visit: Visit<'_>) -> Result<(), StoreError>;

    /// See [`backup::Store::check_access`].
    fn check_access(&self) -> Result<(), StoreError>;

    /// `None`: there is no such object. It need not read more than `size` bytes and one.
    fn get(&self, name: &str, size: u64) -> Result<Option<Bytes>, StoreError>;

    fn put(&self, name: &str, bytes: Bytes) -> Result<(), StoreError>;

    fn remove(&self, name: &str) -> Result<(), StoreError>;
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Reads a file of keys or credentials, and converts CRLF and lone CRs to LF. A file that was
/// joined from several has more byte order marks.
fn read_text(path: &Path) -> Result<String, String> {
    let bytes = text_file::read(path).map_err(|why| format!("{}: {why}", path.display()))?;
    let text = text_file::decode(&bytes).replace('\u{feff}', "");
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}
