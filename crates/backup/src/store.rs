//! The interface to the folder or bucket of a repository.

use bytes::Bytes;

use crate::{Inventory, Kind, Line, Object};

/// A store of objects. Calls block, and a failed call may still have its effect. No conditional put is
/// needed: different bytes never get the same name.
pub trait Store {
    /// Lists the objects; see [`Inventory::collect`].
    ///
    /// # Errors
    /// The reason, for the operator.
    fn list(&self) -> Result<Inventory, String>;

    /// Reads, checks and decrypts objects, in their order.
    fn read(&self, objects: Vec<Object>) -> Contents<'_>;

    /// Encrypts `content` if that is configured, and stores it durably. Returns the new object.
    ///
    /// # Errors
    /// As [`Store::list`].
    fn put(&self, line: Line, kind: Kind, content: Bytes) -> Result<Object, String>;

    /// Removes an object, if it is there.
    ///
    /// # Errors
    /// As [`Store::list`].
    fn remove(&self, object: &Object) -> Result<(), String>;
}

/// The result of [`Store::read`].
pub type Contents<'s> = Box<dyn Iterator<Item = Result<Bytes, Unreadable>> + 's>;

/// Reasons why an object has no content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unreadable {
    Missing,
    Damaged(String),
    /// Its checksum is right, but no key opens it.
    Locked,
    /// The store has failed.
    Store(String),
}
