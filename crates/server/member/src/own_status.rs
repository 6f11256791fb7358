//! What this member reports about itself to its peers.

use std::sync::Arc;

use cluster::{LogReport, Position, RemoteCluster};
use proto::etcdserverpb::AlarmType;
use state::lineage::{Ancestry, Lineage, Tag};

use crate::Member;
use crate::read_replicas;

impl Member {
    /// `None` while the member is joining, or its cluster has no lineage ID yet.
    pub fn lineage(&self) -> Option<Arc<Lineage>> {
        self.own_lineage.lineage(&self.view.load())
    }

    pub(crate) fn lineage_tag(&self) -> Tag {
        self.own_lineage.tag(&self.view.load())
    }

    pub(crate) fn ancestry(&self) -> Ancestry {
        self.neighbors
            .ancestry
            .clone()
            .or_of(self.lineage().as_deref())
    }
}

/// The response of this member to a survey.
pub fn own_status(member: &Member) -> RemoteCluster {
    let view = member.view.load();
    let raft = member.raft.get();
    let settings = member.settings();
    let (term, index) = raft.last.max((view.applied().1, view.applied().0));

    let report = LogReport {
        member_id: member.member_id,
        last: Position { term, index },
        has_leader: raft.leader != 0 && !raft.is_learner,
        exempt_learners: read_replicas::exempt(member).len() as u64,
        learners_max: read_replicas::limit(member) as u64,
        witness: view
            .members()
            .witness()
            .map(|_| raft.witness.is_some_and(|status| status.problem.is_none())),
        is_corrupt: view.alarms().is_quarantined(member.member_id)
            || view.alarms().has(member.member_id, AlarmType::Corrupt),
        is_log_blocked: member.is_log_blocked(),
        is_replaying: member.own_lineage.is_replaying(&view),
        incarnation: settings.incarnation,
        token_hash: settings.token_hash,
        repository: settings.repository,
        applied: view.applied().0,
        revision: Some(view.revision()),
    };

    RemoteCluster {
        id: member.cluster_id,
        members: view.members().list(),
        log: Some(report),
        ancestry: member.ancestry(),
        lineage: member.lineage().as_deref().cloned(),
        has_removed: false,
    }
}
