//! This cluster's ancestry, and the other clusters that `lifecycle` has found.

use std::path::Path;
use std::sync::atomic::AtomicU64;

use arc_swap::ArcSwap;
use cluster::conflict::Neighbor;
use cluster::identity::Ancestry;
use storage::disk::OsDisk;

pub(crate) struct Neighbors {
    /// Empty on a member that has joined; see `Member::ancestry`.
    pub(crate) ancestry: Ancestry,
    /// The result of the last survey.
    pub(crate) found: ArcSwap<Vec<Neighbor>>,
    /// The count of failed handshakes on the peer port, as of 10 to 20 seconds ago.
    pub(crate) earlier_tls_failures: AtomicU64,
}

impl Neighbors {
    pub(crate) fn load(member_dir: &Path) -> Neighbors {
        Neighbors {
            ancestry: Ancestry::read(&OsDisk, member_dir),
            found: ArcSwap::default(),
            earlier_tls_failures: AtomicU64::new(0),
        }
    }
}
