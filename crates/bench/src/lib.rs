//! The load generator `quorate-bench`. It measures any etcd endpoint, in a closed or an open loop,
//! and compares two servers side by side.
//!
//! It never links a server. It reaches the server over the network, and reads the CPU time and
//! memory of the process from `/proc`. Linux only. Generator and server share one machine, so the
//! generator's own cost per request is kept to about a microsecond ([`transport`]).
//!
//! Start with [`workload::run`] for one run ([`engine`] is its event loop), [`compare`] for two
//! servers in turn, [`members`] and [`users`] for two clusters, [`store`] for the costs of one
//! program's store, and [`figures`] for the bars.

#![deny(unsafe_code)]

pub mod args;
pub mod backups;
mod batch;
pub mod cluster;
pub mod compare;
pub mod console;
mod edge;
pub mod engine;
pub mod figures;
pub mod grpc_proxy;
pub mod load;
pub mod members;
pub mod memory_group;
pub mod plot;
pub mod polls;
pub mod procfs;
pub mod report;
pub mod servers;
pub mod services;
pub mod stats;
pub mod store;
pub mod table;
pub mod takeover;
pub mod transport;
pub mod users;
pub mod workload;
