//! The logic of `quorate keys` and `backup undo`, and of the console's previews.
//! It is a client of the API, so it also works against etcd.

pub mod diff;
pub mod error;
pub mod files;
pub mod plan;
mod spool;
mod temporary;
pub mod undo;
