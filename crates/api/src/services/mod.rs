//! Answers etcd's services, with one module for each. A handler is a function from a call's context
//! and its decoded request to a response or a typed error.

pub mod auth;
pub mod cluster;
pub mod keepalive;
pub mod kv;
pub mod large_range;
pub mod lazy_response;
pub mod lease;
pub mod lock;
pub mod maintenance;
pub mod range;
pub mod range_stream;
pub mod read_only_txn;
pub mod snapshot;
pub mod watch;
