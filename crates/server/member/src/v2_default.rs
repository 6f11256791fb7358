//! Decides whether the v2 API is enabled (decision 0011).
//!
//! etcd 3.6 and later cannot store v2 keys, so a single one would block the rollback of a cluster
//! that was migrated from them.

use crate::Member;

impl Member {
    /// The value of `--enable-v2`, or else the cluster's default.
    pub fn enables_v2(&self) -> bool {
        let given = self.settings().enable_v2;
        given.unwrap_or_else(|| !self.is_without_v2())
    }

    /// Whether the cluster comes from an etcd without the v2 API.
    ///
    /// A cluster has no lineage until its last member is migrated. The leader then records this
    /// result in the lineage, which reaches all later members.
    pub(crate) fn is_without_v2(&self) -> bool {
        let view = self.view.load();
        match view.lineage() {
            Some(lineage) => lineage.without_v2,
            None => view.resembles_etcd_without_v2(self.peer_versions.migrated_from),
        }
    }
}
