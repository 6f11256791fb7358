//! The health rules for two members and a witness.

use super::{Rules, can_append, critical_if};
use crate::Kind::*;
use crate::Remedy::*;
use crate::Severity::Warning;
use crate::{Kind, Member, Remedy, Severity};

impl<'a> Rules<'a> {
    /// A lagging member may not know that the witness was added or removed.
    pub(super) fn has_witness(&self) -> bool {
        let latest = self
            .voters
            .iter()
            .max_by_key(|voter| (voter.applied(), voter.witness().is_some()));
        latest.is_some_and(|voter| voter.witness().is_some())
    }

    /// The leader, if it forms a quorum with the witness.
    pub(super) fn lone_leader(&self) -> Option<&'a Member> {
        let mut voters = self.voters.iter().copied();
        voters.find(|voter| voter.witness().is_some_and(|witness| witness.is_alone))
    }

    /// Whether a member can get the witness's vote.
    pub(super) fn can_witness_vote(&self) -> bool {
        let mut views = self.voters.iter().filter_map(|voter| voter.witness());
        views.any(|witness| witness.problem.is_none())
    }

    /// Whether `recover` has replaced this cluster, according to the witness.
    pub(super) fn is_witness_retired(&self) -> bool {
        let mut views = self.voters.iter().filter_map(|voter| voter.witness());
        views.any(|witness| witness.problem.as_deref() == Some("retired"))
    }

    /// Whether either of two members would continue without the other.
    pub(super) fn can_fail_over(&self) -> bool {
        let ready = self.count_voters(|report| {
            can_append(report) && report.witness.as_ref().is_some_and(|it| it.is_ready)
        });
        ready == 2 && self.voters.len() == 2
    }

    pub(super) fn witness(&mut self) {
        if !self.has_witness() {
            return;
        }
        let before = self.result.findings.len();
        if let Some(leader) = self.lone_leader() {
            let remedy = match self.voters.len() {
                1 => AddSecondVoter,
                _ => RestoreSecondCopy,
            };
            self.add((Warning, OnlyOneCopy, remedy), Some(leader), &[]);
        }
        let (has_quorum, mut members) = (self.has_quorum(), self.overview.members.iter());
        let survivor = self.survivor().map(Member::label).unwrap_or_default();
        for member in members.clone() {
            if let Some((rule, error)) = problem(member, has_quorum) {
                self.add(rule, Some(member), &[&error, &survivor]);
            }
        }
        let unready = members.find(|member| member.witness().is_some_and(|it| !it.is_ready));
        if has_quorum && unready.is_some() && self.result.findings.len() == before {
            self.add((Warning, WitnessNotReady, CheckLoad), unready, &[]);
        }
    }
}

/// Explains why the witness would not vote for a member. Also returns the store's error.
pub(crate) fn problem(
    member: &Member,
    has_quorum: bool,
) -> Option<((Severity, Kind, Remedy), &str)> {
    let witness = member.witness()?;
    let (kind, remedy) = match witness.problem.as_deref()? {
        "unreachable" => (WitnessUnreachable, CheckWitnessStore),
        "missing" => (WitnessMissing, StartPartnerThenReplace),
        "corrupt" => (WitnessCorrupt, StartPartnerThenReplace),
        "foreign" => (WitnessForeign, StartPartnerThenReplace),
        "record-rolled-back" => (WitnessRecordRolledBack, StartPartnerThenReplace),
        "retired" => (WitnessRetired, RejoinRecovered),
        "disk-rolled-back" => (WitnessDiskRolledBack, RestoreLatestDisk),
        // These end when the member has caught up with the leader.
        "out-of-sync" if !has_quorum => (WitnessOutOfSync, StartPartner),
        "cold-start" if !has_quorum => (WitnessColdStart, AllowColdStart),
        _ => return None,
    };
    let remedy = match kind {
        WitnessUnreachable => remedy,
        _ if !has_quorum => remedy,
        WitnessRetired => CheckForRecovery,
        _ => ReplaceWitness,
    };
    let error = witness.error.as_deref().unwrap_or("see the member's log");
    let rule = (critical_if(!has_quorum), kind, remedy);
    Some((rule, error))
}
