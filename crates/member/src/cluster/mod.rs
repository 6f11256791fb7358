//! Work that needs other members: joining a cluster, changing it, forwarding to the leader,
//! agreeing on a version, comparing data.

pub mod bootstrap;
pub mod changes;
pub mod corruption;
mod digests;
mod discover;
pub mod forward;
pub mod monitor;
