//! The checks that fence a member without data, and that lift a fence whose cause has ended.

use state::membership::Member;
use storage::planted;

use super::{Check, Request, Startup};
use crate::PeerStatus;
use crate::conflict::{self, Neighbor};
use crate::startup::prior::{self, PriorMembership, prior_membership};
use crate::startup::{Effect, Fence, Mark, Notice, causes};
use crate::state::Cause;

impl Startup {
    pub(super) fn check_prior(&mut self) -> Request {
        let me = self.identity();
        let prior = prior_membership(me, &self.stored.members, &self.survey);
        // A member that was added again shares its address with its former ID.
        let is_listed_elsewhere = !self.options.joins
            && self
                .survey
                .clusters()
                .any(|(_, found)| prior::former_self(&self.options, me, found).is_some());
        if prior == PriorMembership::Started || is_listed_elsewhere {
            return self.stop_fenced(Fence::new(
                me.member_id,
                causes::data_lost(&self.options, me.member_id),
            ));
        }

        if let Some(cause) = self.added_to_other_cluster() {
            return Request::Stop(cause);
        }

        if let Some(fence) = self.fence() {
            // An empty peer proves only that its own data is gone. Any silent peer may still have
            // the cluster's data.
            let (cleared, silent): (Vec<&Member>, Vec<&Member>) = self
                .stored
                .other_voters()
                .partition(|voter| prior::has_no_record_of(me, voter, &self.survey));
            let is_data_gone = !cleared.is_empty() && silent.is_empty();
            planted!(FenceNeverEnds: is_data_gone = false);
            if prior != PriorMembership::Nothing && !is_data_gone {
                return self.linger(&fence);
            }
            self.lift_fence();
        }

        self.effects.push(Effect::Wait(None));
        match self.circumstances {
            Some(_) => self.begin(Check::Neighbors),
            None => Request::Open(prior),
        }
    }

    /// Keeps a member that a running cluster has added from storing a new cluster, which could never
    /// join that one.
    fn added_to_other_cluster(&self) -> Option<Cause> {
        let options = &self.options;
        let is_founding = !options.joins && !options.is_automatic && self.circumstances.is_none();
        let (url, found) = self.survey.clusters().find(|(_, found)| {
            found.id != self.identity().cluster_id && found.awaits_added(&options.own_urls)
        })?;
        is_founding.then(|| causes::added(url, found.id))
    }

    pub(super) fn check_fence(&mut self) -> Request {
        let Some(fence) = self.fence() else {
            return self.begin(Check::Neighbors);
        };

        let me = &self.stored.process;
        let is_evidence = |found: &&Neighbor| {
            found.is_successor() || found.is_successor_at(&fence.successor_urls)
        };
        if let Some(successor) = self.neighbors().iter().find(is_evidence) {
            // Update the fence, because the successor's members may have changed. Keep the original
            // message, which has this member's revision.
            let mut current = causes::replaced(me, None, successor, self.options.endpoints);
            current.cause.detail.clone_from(&fence.cause.detail);
            let refusal = current.refusal();
            self.effects
                .extend((current != fence).then_some(Effect::Mark(Mark::Fence(current))));
            return Request::Stop(refusal);
        }

        // A successor has another cluster ID, so a starting process with this one is not part of it.
        for url in &fence.successor_urls {
            let is_reclaimed = match self.survey.0.get(url) {
                Some(PeerStatus::Member(found)) => conflict::has_own_lineage(me, found),
                Some(PeerStatus::Starting(cluster_id)) => *cluster_id == me.cluster_id,
                Some(PeerStatus::Waiting(found)) => me.shares_lineage_with(&found.process),
                _ => self.options.own_urls.contains(url),
            };
            planted!(SilenceLiftsFence: is_reclaimed = true);
            if is_reclaimed && !self.reclaimed.contains(url) {
                self.reclaimed.push(url.clone());
            }
        }

        // The recovery is undone only once this lineage runs at all of the successor's addresses.
        let is_undone = fence
            .successor_urls
            .iter()
            .all(|url| self.reclaimed.contains(url));
        if !is_undone {
            return self.linger(&fence);
        }
        self.lift_fence();
        self.begin(Check::Neighbors)
    }

    /// Delays the exit of a fenced member. Its peers may be fenced too, and they can confirm each
    /// other only while their restarts overlap.
    fn linger(&mut self, fence: &Fence) -> Request {
        if self.is_silence_over() {
            return Request::Stop(fence.refusal());
        }
        self.wait(fence.refusal())
    }

    fn lift_fence(&mut self) {
        self.effects.extend([
            Effect::Mark(Mark::Unfence),
            Effect::Report(Notice::FenceLifted),
        ]);
    }
}
