//! Keeps a restarted member out of Raft until a peer of its lineage has responded.

use state::membership::Member;

use super::{Guard, Observation, Probe, REPORT_EVERY, SHORT_INTERVAL};
use crate::conflict;
use crate::identity::Process;
use crate::startup::coverage::{self, Coverage, CoverageReply, Verdict};
use crate::startup::place::Place;
use crate::startup::{Effect, Fence, Notice, PAUSE, causes};
use crate::{PeerStatus, Survey, Voters};

impl Guard {
    /// The voters whose replies may let Raft open.
    pub(super) fn responders(&self) -> impl Iterator<Item = (&Member, &CoverageReply)> {
        self.stored.other_voters().filter_map(|voter| {
            let (_, reply) = self.replies.iter().find(|(id, _)| *id == voter.id)?;
            let is_silence = matches!(reply, CoverageReply::Silent(_) | CoverageReply::Foreign(_));
            (!is_silence).then_some((voter, reply))
        })
    }

    pub(super) fn compare(
        &mut self,
        me: &Process,
        seen: &Observation,
        survey: &Survey,
        place: &Place,
    ) -> Probe {
        // This process may be a copy whose original is still starting, and about to respond.
        let is_starting =
            |url: &String| survey.0.get(url) == Some(&PeerStatus::Starting(me.cluster_id));
        if *place != Place::Listed && self.address.newest.iter().any(is_starting) {
            return Probe::Pause(SHORT_INTERVAL);
        }

        // The witness votes only for a member that has every committed entry.
        if seen.leads_with_witness {
            return self.open();
        }

        for (_, reply) in &self.replies {
            if let CoverageReply::UnknownSender(why) | CoverageReply::Foreign(why) = reply {
                self.effects
                    .push(Effect::Report(Notice::UnknownToPeer(why.clone())));
            }
        }
        let Some(coverages) = self.coverages(me, survey) else {
            return self.without_response();
        };

        let voters = Voters::of(&self.stored.members, |_| true).members;
        match coverage::judge(&coverages, voters) {
            Verdict::Diverged => {
                let cause = causes::diverged(me.member_id, self.stored.committed.0);
                self.stop_fenced(Fence::new(me.member_id, cause))
            }
            Verdict::Doubtful if self.elapsed() < self.options.waits.election => {
                Probe::Pause(SHORT_INTERVAL)
            }
            Verdict::Doubtful | Verdict::Shared => self.open(),
        }
    }

    /// The replies of those voters whose member list the survey has checked. `None`: there are none.
    fn coverages(&self, me: &Process, survey: &Survey) -> Option<Vec<Coverage>> {
        let mut coverages: Option<Vec<Coverage>> = None;
        for (voter, reply) in self.responders() {
            let found = survey
                .of(voter)
                .flat_map(PeerStatus::member)
                .find(|found| me.shares_lineage_with(&found.process()));
            // A removed member is rejected, and learns the reason only through Raft.
            let is_rejected = survey
                .of(voter)
                .any(|status| matches!(status, PeerStatus::Rejected(_)));
            if found.is_none() && !is_rejected {
                continue;
            }

            // A newly bootstrapped cluster replies until it has a lineage ID, but must not fence
            // this member.
            let is_proven = found.is_some_and(|found| conflict::has_own_lineage(me, found));
            coverages.get_or_insert_default().extend(match reply {
                CoverageReply::Known(Coverage::Missing) if !is_proven => {
                    Some(Coverage::Unconfirmed)
                }
                CoverageReply::Known(coverage) => Some(*coverage),
                _ => None,
            });
        }
        coverages
    }

    fn without_response(&mut self) -> Probe {
        // The peer that sent a Raft request may have moved, and only Raft brings its new address.
        if self.was_called_before {
            return self.open();
        }

        self.since = None;
        if self.now >= self.report_at {
            self.report_at = self.now + REPORT_EVERY;
            let reasons = self.replies.iter().filter_map(|(_, reply)| match reply {
                CoverageReply::Silent(why) | CoverageReply::Foreign(why) => Some(why.as_str()),
                _ => None,
            });
            self.effects.push(Effect::Report(Notice::NoResponse(
                reasons.collect::<Vec<_>>().join("; "),
            )));
        }

        Probe::Pause(if self.neighbors.is_empty() {
            SHORT_INTERVAL
        } else {
            PAUSE
        })
    }
}
