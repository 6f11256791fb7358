//! Answers etcd's services, with one module for each. A handler is a function from a call's context
//! and its decoded request to a response or a typed error.

pub(crate) mod auth;
pub(crate) mod cluster;
mod disk_read;
pub(crate) mod fleet;
pub(crate) mod keepalive;
pub(crate) mod kv;
mod large_events;
pub(crate) mod large_range;
pub(crate) mod lazy_response;
pub(crate) mod lease;
pub(crate) mod lock;
pub(crate) mod maintenance;
mod paged;
pub(crate) mod range;
pub(crate) mod range_stream;
pub(crate) mod read_only_txn;
pub(crate) mod snapshot;
pub(crate) mod watch;
