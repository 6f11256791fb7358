//! Everything that passes between members, in etcd's peer protocol.
//!
//! | what | leaves through | arrives in |
//! |---|---|---|
//! | a request to another member: its members, version or hash, a lease, a promotion | [`client`] | `handlers` |
//! | a message or a snapshot of raft | [`queues`], then `rafthttp` | `rafthttp` |
//!
//! A new request is a method of [`client::PeerClient`] and a route in `handlers::answer_member`. When and
//! whom to ask is decided in [`crate::cluster`].
//!
//! The public modules know no [`Member`](crate::Member): it holds them, and any thread may use them.
//! The private ones use the member, and run on one thread, which [`Peers::start`] starts. There
//! `server` accepts the connections of the peer port.

pub mod client;
pub(crate) mod codec;
pub mod dial;
mod handlers;
mod lineage;
pub mod metrics;
pub(crate) mod queues;
mod rafthttp;
pub mod repair;
pub(crate) mod response;
mod routes;
mod server;
mod thread;

pub use server::{Ports, Waiting};
pub use thread::{Options, Peers};
