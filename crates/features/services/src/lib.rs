//! Services by name: registration with health checks, DNS, and a catalog over HTTP.
//!
//! ```text
//! checks --> register --writes--> cluster --one watch--> follow
//!    |          ^                                          |
//!    |          +----------------- updates <---------------+
//!    v                                |
//!  mirror (with the directory) <------+------- cache
//!    |
//!    +--> dns, catalog, listing, selection
//! ```
//!
//! A service is keys, and this crate is a client that reads and writes them. It names no member, so it
//! works within one, in `quorate agent`, and in front of etcd. Only an agent's probes connect to an
//! address from a key. `mirror`, `directory`, the answers of `dns`, and the decisions of `register` and
//! `cache` are pure: time is an argument. `sim` runs them for several hosts.
//!
//! The modules are layered. The repository test `layers` has their order, with its reasons.
//!
//! Start with [`Server::start`] and [`register::Registrar`]. `docs/develop/services.md` is the manual.

pub mod agent;
mod alias;
mod cache;
mod calls;
mod catalog;
mod clock;
mod counters;
mod directory;
mod dns;
mod drain;
mod environment;
mod follow;
mod host_records;
mod layout;
mod limits;
mod listing;
mod marker;
mod mirror;
mod names;
pub mod ownership;
pub mod problems;
pub mod register;
pub mod selection;
mod server;
mod settings;
mod shared_mirror;
#[cfg(test)]
mod sim;
mod throttle;
mod update;
mod value;

pub use counters::Counters;
pub use directory::{AbsentInstance, Unknown};
pub use drain::{DrainOutcome, DrainRequest, HostDrain, drain_host, undrain_host};
pub use environment::Environment;
pub use follow::{Follower, Position, Source, Subscriber};
pub use host_records::{
    VisibleHosts, check_drain_reason, check_may_forget, enumerate, forget_hosts, needing_read,
    preview_forget, read_hosts,
};
pub use layout::{PREFIX, Prefixes, Span};
pub use limits::{ConnectionLimits, Limits};
pub use listing::{
    IgnoredKey, ListedInstance, ListedService, Listing, VanishedInstance, watch_listing,
};
pub use marker::{is_drain_marker, is_host_drain};
pub use mirror::Staleness;
pub use server::{Ports, Server};
pub use settings::{Given, OptionError, Settings};
pub use update::Update;
