//! The replicated state: keys and their history, leases, users and roles, members, alarms, and the
//! cluster version.
//!
//! The state depends only on the raft log. [`State::apply`] takes the next entry and returns the
//! result ([`Applied`]): the response, the events for watchers, and facts for the other parts of
//! the member. The same entries give the same state and the same responses on every member, stored
//! byte for byte as in etcd, so `HashKV` is equal in a cluster of both. After each batch the apply
//! worker publishes a [`ReadView`]; readers never block the worker.
//!
//! This crate never reads a clock (a lease exists until an entry revokes it), uses no randomness,
//! starts no thread, opens no socket and names no file: `storage` keeps its data. It trusts no
//! entry, because an older etcd may have proposed it. So applying does not rely on [`validate`],
//! the checks that the server makes before it proposes a request. Of raft it knows only the entry.
//!
//! Start with [`State`], then `mvcc`. To add a kind of request, begin at the table in
//! `apply/mod.rs`.
#![forbid(unsafe_code)]

pub mod alarm;
mod apply;
pub mod auth;
pub mod backup;
pub mod bootstrap;
pub mod digest;
mod events;
pub mod extent;
mod footprint;
mod key_sizes;
pub mod lease;
pub mod lineage;
pub mod membership;
pub mod mvcc;
mod outcome;
pub mod quota;
mod restore;
mod state;
mod tables;
pub mod v2;
pub mod validate;
pub mod version;
mod view;
mod walk;

pub use events::EventPage;
pub use footprint::Footprint;
pub use key_sizes::KeySize;
pub use mvcc::compaction_hashes::{HashDone, HashJob};
pub use mvcc::deferred::{Deferred, DeferredRange};
pub use mvcc::hash::KvHash;
pub use mvcc::operations::{Operations, Tally};
pub use mvcc::range_cursor::RangeCursor;
pub use mvcc::read::{RangeResult, reads_unsent_values, stops_at_limit};
pub use mvcc::txn::Branch;
pub use outcome::{Applied, Event, EventKind, Fact, ReadError, Rejected, Response, Token};
pub use restore::{ClusterPart, Importer, V2Keys, bump_rows, check_tables, members_in};
pub use state::{Params, State};
pub use storage::segments::Revision;
pub use storage::segments::without_blocking;
pub use view::{BUCKETS, ReadView};
pub use walk::RowWalk;
