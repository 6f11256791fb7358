//! Derives the identity of a restored cluster. Each member is restored separately, and all must
//! compute the same identity.

use backup::{Inventory, Point, Restored, Timeline};
use state::membership::Member;

use super::bump::Bump;

/// The members and the revision bump of the cluster that a restore creates.
pub(super) struct NewCluster {
    pub(super) members: Vec<Member>,
    pub(super) own: u64,
    pub(super) bump: Bump,
}

/// The flags that give the same cluster, whatever is uploaded later.
pub(super) fn flags(timeline: Timeline, at: Point, bump: u64) -> String {
    format!(
        "--timeline {} --index {} --bump-revision {bump}",
        timeline.number, at.index
    )
}

impl NewCluster {
    pub(super) fn cluster_id(&self, timeline: Timeline, at: Point, bump: u64) -> u64 {
        let ids = self.members.iter().map(|member| member.id);
        timeline.restored_cluster_id(&ids.chain([at.index, bump]).collect::<Vec<_>>())
    }

    /// Refuses to guess if the other members have already started. Their timeline changes the
    /// newest point and the usual bump, so the same command would found a second cluster.
    pub(super) fn refuse_late(
        &self,
        inventory: &Inventory,
        timeline: Timeline,
        restored: &Restored,
    ) -> Result<(), String> {
        let Some((number, flags)) = self.earlier(inventory, timeline, restored) else {
            return Ok(());
        };
        let bump = self.bump.at(restored.at.revision);
        Err(format!(
            "a cluster of these members was already restored and has started timeline {number}. Choose one:\n  \
             to join it, if this member has never run in it, select the point with {flags}\n  \
             to replace it, restore all members with --bump-revision {bump}"
        ))
    }

    /// The newest timeline's number and restore flags, if the same command created it.
    fn earlier(
        &self,
        inventory: &Inventory,
        timeline: Timeline,
        restored: &Restored,
    ) -> Option<(u32, String)> {
        let (Bump::Beyond(_, step), [_, _, ..]) = (self.bump, &self.members[..]) else {
            return None;
        };
        let (newest, history) = inventory.timelines.last_key_value()?;
        let (origin, at) = if timeline == *newest {
            let view = restored.view();
            let has_run = !view
                .members()
                .members
                .get(&self.own)?
                .client_urls
                .is_empty();
            inventory.newest(..timeline).filter(|_| !has_run)?
        } else {
            (timeline, restored.at)
        };
        let ahead = history.tip()?.revision.checked_sub(at.revision)?;
        let bump = u64::try_from(ahead).ok()? / step * step;
        (self.cluster_id(origin, at, bump) == newest.cluster_id)
            .then(|| (newest.number, flags(origin, at, bump)))
    }
}
