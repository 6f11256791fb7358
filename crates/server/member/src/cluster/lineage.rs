//! Gives a lineage ID to a cluster that was created without one (decision 0027).

use cluster::identity::lineage_to_adopt;
use replica::Request;
use state::lineage::Change;

use super::survey;
use crate::Member;

/// Proposes a lineage ID for as long as this member has none.
#[derive(Default)]
pub(super) struct Adoption {
    /// An index beyond every entry that this member may have skipped while it ran etcd, or
    /// before it supported the ID.
    /// It is from the previous attempt, so that busy followers can reach it.
    settled: Option<u64>,
}

impl Adoption {
    pub(super) async fn attempt(&mut self, member: &Member) {
        let runs_etcd = |id: &u64| member.peer_versions.is_quorate(*id) == Some(false);
        let is_due = || member.view.load().lineage().is_none() && member.raft.has_leader();
        if !is_due() || member.peers().iter().any(runs_etcd) {
            self.settled = None;
            return;
        }

        // The ID may be in the part of the log that is not applied yet.
        if member.ask(Request::ReadBarrier).await.is_err() || !is_due() {
            return;
        }
        let applied = member.view.load().applied().0;
        let settled = self.settled.replace(applied).unwrap_or(applied);

        let own = survey::own_status(member);
        let found = survey::of(member, &own.members).await;
        let random = u64::from_le_bytes(machine::host::random());
        let leader = member.raft.get().leader;
        let without_v2 = member.is_without_v2();
        let Some(lineage) = lineage_to_adopt(&own, &found, leader, settled, random, without_v2)
        else {
            return;
        };

        let id = format!("{:x}", lineage.id);
        match member.propose(Change::Adopt(lineage).request()).await {
            Ok(_) => tracing::info!("lineage-id" = id, "recorded the cluster's lineage ID"),
            Err(why) => tracing::warn!(error = why.text, "cannot record the lineage ID; retrying"),
        }
    }
}
