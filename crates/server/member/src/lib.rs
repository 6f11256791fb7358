//! What one member does: its threads, its peers, and the state it publishes.
//!
//! It makes no decision that the cluster must agree on, knows no format on disk, and knows no
//! protocol of clients except the enrollment of agents. It carries out what `replica` decides.
//!
//! Start with [`Member`] for what the connection threads see, and with [`threads`] for the work of
//! each thread.

pub mod backend_file;
pub mod backups;
pub mod calls;
pub mod certificates;
pub mod cluster;
pub mod defragment;
mod events;
pub mod host_leases;
pub mod host_sweep;
pub mod intent;
mod member;
mod neighbors;
pub mod notices;
pub mod overview;
pub mod own_client;
mod own_status;
pub mod peer;
mod peer_versions;
pub mod placement;
mod published_state;
pub mod read_replicas;
pub mod reads;
mod recent_digests;
pub mod roster;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod threads;
pub mod top_report;
mod v2_default;
mod verdict;
pub mod witness_state;

pub use ::cluster::state::Consumer;
pub use limits::{Error, Overload};
pub use member::{Limits, Member, Parts, RaftStatus, ReplicaPort, Settings, V2Outlet};
pub use published_state::{PublishedState, Record};
pub use verdict::Verdict;
