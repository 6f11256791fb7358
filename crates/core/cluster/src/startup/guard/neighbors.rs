//! What a running member does about the other clusters that it finds.

use std::collections::BTreeSet;

use state::membership::Member;
use storage::planted;
use storage::wal::Identity;

use super::{GRACE_TIMEOUTS, Guard, Observation, Phase, Probe};
use crate::conflict::{self, Neighbor};
use crate::identity::Process;
use crate::startup::force::Presence;
use crate::startup::{Effect, Fence, Mark, Notice, causes, other_urls, prior};
use crate::state::Cause;
use crate::{Survey, Voters};

impl Guard {
    /// Returns a fence if the survey shows that the cluster was replaced, or that this member has
    /// lost its data.
    pub(super) fn find_fence(
        &mut self,
        me: &Process,
        seen: &Observation,
        survey: &Survey,
    ) -> Option<Fence> {
        if let Some(successor) = self.neighbors.iter().find(|found| found.is_successor()) {
            // During the replay, the revision is not the last one yet.
            let revision = seen
                .revision()
                .filter(|_| seen.applied() >= self.stored.committed.0);
            return Some(causes::replaced(
                me,
                revision,
                successor,
                self.options.endpoints,
            ));
        }

        // A cluster that was silent at the start may list this founder as started.
        let is_founding = self.stored.is_blank()
            && !self.has_had_leader
            && !self.options.joins
            && me
                .lineage
                .as_ref()
                .is_some_and(|lineage| lineage.is_pending());
        let lists_us = |found: &Neighbor| {
            found.listed.is_some()
                && prior::former_self(&self.options, self.stored.identity(), &found.cluster)
                    .is_some()
        };
        let cause = if is_founding && self.neighbors.iter().any(lists_us) {
            causes::data_lost(&self.options, me.member_id)
        } else {
            self.lost_cluster(me, seen, survey)?
        };
        Some(Fence::new(me.member_id, cause))
    }

    /// Finds out whether this sole member belongs to the stranger's cluster. A member with peers may
    /// just be behind.
    fn lost_cluster(&mut self, me: &Process, seen: &Observation, survey: &Survey) -> Option<Cause> {
        let (_, theirs) = survey
            .clusters()
            .find(|(url, _)| seen.is_sole_leader && self.stranger.contains(url))?;
        let former = Identity {
            cluster_id: theirs.id,
            member_id: prior::former_self(&self.options, self.stored.identity(), theirs)?.id,
        };

        let mut others = theirs.members.clone();
        others.retain(|other| other.id != former.member_id);
        if others
            .iter()
            .all(|other| other.id == me.member_id || seen.removed.contains(&other.id))
        {
            return None;
        }

        // A member that has data stops only for a quorum of its own lineage. One that is empty, or
        // was so recently, stops for any cluster (decision 0010).
        let has_nothing_to_lose = seen.is_unused() || self.now < self.young_until;
        let has_same_lineage = conflict::has_same_lineage_id(me, theirs);
        let is_outdated = has_same_lineage
            && Presence::of(&theirs.members, former, &survey.within_lineage(me)).is_quorum_with(0);
        planted!(OldQuorumFencesRestore: is_outdated = true);
        if has_nothing_to_lose || is_outdated {
            return Some(causes::started_alone(&self.options, me.member_id, &others));
        }

        self.effects.push(Effect::Report(Notice::EarlierCluster {
            peer_urls: other_urls(&others, 0),
            has_same_lineage,
        }));
        None
    }

    /// Records that the cluster works beside a restored copy, or gives way if it does not.
    pub(super) fn yield_to_restore(
        &mut self,
        me: &Process,
        seen: &Observation,
        survey: &Survey,
    ) -> Option<Probe> {
        let since = self
            .leaderless_beside_restore_since
            .take()
            .unwrap_or(self.now);
        let found: Vec<_> = conflict::new_restores(
            &self.neighbors,
            &self.options.configured_urls,
            &self.markers.restores.accepted,
        )
        .collect();
        if seen.own.may_have_leader() && !found.is_empty() {
            for id in found.iter().map(|(id, _)| *id).collect::<BTreeSet<_>>() {
                self.markers.restores.accept(id);
            }
            self.effects
                .push(Effect::Mark(Mark::Restores(self.markers.restores.clone())));
            return None;
        }

        let (_, restore) = found
            .into_iter()
            .find(|(_, found)| found.cluster.may_have_leader())?;
        let members = self.members(seen);
        let is_connected =
            |member: &Member| !member.is_learner && seen.connected.contains(&member.id);
        if members.iter().any(is_connected) || conflict::has_running_voter(me, members, survey) {
            return None;
        }
        if restore.has_forced_us_out() {
            return Some(Probe::Stop(causes::removed_by_force(restore)));
        }

        self.leaderless_beside_restore_since = Some(since);
        let grace = GRACE_TIMEOUTS * self.options.waits.election_timeout;
        let is_due = self.phase == Phase::Comparing || self.now >= since + grace;
        is_due.then(|| Probe::Restart(causes::beside_restore(&self.options, me, restore)))
    }

    /// The cause of a start that cannot finish, because other lineages run at too many addresses.
    pub(super) fn outnumbered(&self, me: &Process, seen: &Observation) -> Option<Cause> {
        let at = |member: &Member| {
            self.neighbors
                .iter()
                .find(|found| found.listed == Some(member.id))
        };
        let members = self.members(seen);
        let other = members.iter().find_map(at)?;

        let is_starting = !self.has_had_leader && seen.applied() <= self.stored.committed.0;
        let possible = Voters::of(members, |voter| at(voter).is_none())
            .with_witness(self.stored.has_witness.then_some(true));
        // Different options among founders have their own report.
        (is_starting && !self.stored.is_blank() && !possible.has_quorum())
            .then(|| causes::other_lineage(&self.options, me, seen.revision(), other))
    }
}
