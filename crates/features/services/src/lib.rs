//! Services by name: registration with health checks, DNS, and a catalog over HTTP.
//!
//! ```text
//! checks --> register --writes--> cluster
//!    |          ^                    |
//!    |          +------ follow <-----+  one watch
//!    v                    |
//! directory <-- mirror <--+
//!    +--> dns, catalog, listing, selection
//! ```
//!
//! A service is keys, and this crate is a client that reads and writes them. It names no member, so it
//! works within one, in `quorate agent`, and in front of etcd. It connects to no address that it has
//! read from a key. `directory`, the answers of `dns`, and the decisions of `register` and `mirror`
//! are pure: time is an argument.
//!
//! Start with [`Server::start`] and [`register::Registrar`]. `docs/develop/services.md` is the manual.

#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

pub mod agent;
mod calls;
mod catalog;
mod directory;
mod dns;
mod drain;
mod follow;
mod layout;
mod limits;
mod listing;
mod metrics;
mod mirror;
mod names;
pub mod register;
mod server;
mod settings;
mod throttle;
mod value;

pub use drain::marker::is_drain_marker;
pub use drain::{DrainOutcome, DrainRequest};
pub use follow::{Follower, Position, Source, Subscriber, Update};
pub use layout::{PREFIX, Prefixes, Span};
pub use limits::Limits;
pub use listing::{AbsentInstance, IgnoredKey, ListedInstance, ListedService, Listing, Staleness};
pub use metrics::Counters;
pub use mirror::{selection, watch_listing};
pub use server::{Host, Ports, Server};
pub use settings::{Given, OptionError, Settings};
