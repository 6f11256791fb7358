//! Makes the decisions of one member: a deterministic state machine around raft, and the workers
//! that connect it to storage and state.
//!
//! Time, randomness and the results of I/O arrive as [`Input`]s. Everything that the member wants
//! done leaves as [`Effect`]s. This crate never opens a socket, starts a thread, reads a clock or
//! draws a random number of its own. So the server can run it on threads, and the simulator can run
//! whole clusters of it in one thread, from a seed.
//!
//! Start with [`Replica::step`]. Then read [`workers`], which carry out its effects,
//! [`housekeeping`] for the background work, [`snapshots`] for members that fell behind, [`boot`]
//! for the start of a member, [`watch`] for the events that watchers receive, and [`v2_watch`] for
//! the same with v2 keys.
#![forbid(unsafe_code)]

pub mod boot;
pub mod corruption;
pub mod digests;
mod disk_health;
pub mod duties;
mod fast_path;
pub mod housekeeping;
pub mod ids;
pub mod lost_log;
pub mod members;
mod pending;
pub mod placement;
pub mod ports;
mod raft_core;
mod raft_log;
mod reads;
pub mod repair;
mod room;
pub mod snapshots;
mod stalls;
mod step;
pub mod v2_watch;
pub mod watch;
pub mod witness;
pub mod workers;

pub use disk_health::DiskHealth;
pub use ports::{Effect, Input, MemberId, Now, Reply, Request, Ticket};
pub use raft_core::LogLimits;
pub use room::{Pressure, Room};
pub use stalls::{DiskReport, DiskState, Disks};
pub use step::{Config, Replica, Status};
