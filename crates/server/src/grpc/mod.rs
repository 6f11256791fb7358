//! Answers etcd's gRPC services, with one module for each service. A handler is a function from a
//! call's context and its decoded request to an answer.
//!
//! Start with [`serve`] for the rules of gRPC, `invoke` for the checks of every call, and `route`
//! for the function behind each method.

pub mod access;
mod account;
pub mod audit;
mod auth;
pub mod call;
mod cluster;
mod draft;
mod health;
pub mod inner;
pub mod invoke;
mod keepalive;
pub mod kv;
mod large_range;
mod leadership;
mod lease;
mod lock;
pub mod maintenance;
mod range;
mod range_stream;
mod read_only_txn;
mod reflection;
mod refused;
pub mod room;
mod route;
pub mod serve;
pub mod session;
pub(crate) mod snapshot;
mod spans;
mod stats;
mod users;
mod watch;

use transport::grpc::{body, compression, frame, metadata, status};
