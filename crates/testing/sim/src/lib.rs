//! Simulates whole clusters in one thread, in virtual time, from a seed.
//!
//! Members are real: `replica`, `state`, `storage`, their codecs and their files. The network, the
//! disks and the clocks are simulated. Clients call and watch, faults happen, and a checker places
//! every answer at its revision. The same seed gives the same run, to the byte.
//!
//! The crate uses no async runtime, starts no thread and reads only the simulated clock; `bin/` is
//! the exception. It does not run `member` or `api`: `conformance` tests sockets, HTTP/2 and the threads of
//! a real process.
//!
//! Start with [`world::run`] for one world, [`plan`] for what a seed draws, [`checker::check`] for
//! the rules of a history. [`auth`] and [`backups`] are separate: they simulate users and backups
//! without a world.

pub mod auth;
pub mod backups;
pub mod checker;
mod histories;
mod peer_port;
pub mod plan;
pub mod rng;
pub mod trace;
pub mod world;
