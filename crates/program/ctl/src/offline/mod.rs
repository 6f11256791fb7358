//! Tools for a member's files: `etcdutl` and `etcdctl backup`.
//!
//! They never connect to a server, and never change the data of a running member.
//!
//! Start with `etcdutl.rs`, which has the table of commands and flags.

pub mod backend;
pub(crate) mod backup;
mod defrag;
pub mod etcdutl;
mod hashkv;
pub mod initial_cluster;
pub mod restore;
pub mod rollback;
mod snapshot_file;
mod status;
mod storage_version;
