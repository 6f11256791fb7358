//! Classifies the other clusters that a survey has found. [`crate::startup`] acts on them.
//!
//! Only a response at a peer URL in this member's own list or options is evidence. A restore drill
//! at other addresses therefore stops no member, and neither does silence.

use state::membership::Member;

use crate::identity::{Event, Process, Relation, relate};
use crate::{LogReport, PeerStatus, RemoteCluster, Survey};

/// A process that is not an ordinary member of this cluster.
#[derive(Clone, Debug, PartialEq)]
pub struct Neighbor {
    pub url: String,
    pub relation: Relation,
    pub cluster: RemoteCluster,
    /// The member of this cluster that should run at the URL.
    pub listed: Option<u64>,
    /// See [`crate::WaitingMember`].
    pub revision_max: Option<i64>,
}

impl Neighbor {
    /// Whether a recovery has replaced this cluster. No other cluster stops a working quorum.
    pub fn is_successor(&self) -> bool {
        self.relation == Relation::Successor && self.listed.is_some()
    }

    /// Like [`Neighbor::is_successor`], but for `urls` instead of the addresses in the member list.
    pub fn is_successor_at(&self, urls: &[String]) -> bool {
        self.relation == Relation::Successor && urls.contains(&self.url)
    }

    /// Whether this neighbor has removed this member with `--force-new-cluster`.
    pub(crate) fn has_forced_us_out(&self) -> bool {
        let lineage = self.cluster.lineage.as_ref();
        self.cluster.has_removed && lineage.is_some_and(|lineage| lineage.event == Event::Force)
    }
}

pub fn neighbors(me: &Process, members: &[Member], survey: &Survey) -> Vec<Neighbor> {
    let all = survey.0.iter().filter_map(|(url, status)| {
        let (cluster, revision_max) = match status {
            PeerStatus::Member(cluster) => (cluster.clone(), None),
            PeerStatus::Waiting(found) => (without_leader(&found.process), found.revision_max),
            _ => return None,
        };
        Some(Neighbor {
            url: url.clone(),
            relation: relate(me, &cluster.process()),
            cluster,
            revision_max,
            listed: members
                .iter()
                .find(|member| member.peer_urls().contains(url))
                .map(|member| member.id),
        })
    });
    all.filter(|neighbor| neighbor.relation != Relation::Same)
        .collect()
}

fn without_leader(process: &Process) -> RemoteCluster {
    RemoteCluster {
        id: process.cluster_id,
        log: Some(LogReport {
            member_id: process.member_id,
            ..LogReport::default()
        }),
        ancestry: process.ancestry.clone(),
        lineage: process.lineage.clone(),
        ..RemoteCluster::default()
    }
}

/// The restored copies at listed or `configured` addresses that are not `accepted`, with their
/// lineage IDs.
pub(crate) fn new_restores<'a>(
    neighbors: &'a [Neighbor],
    configured: &[String],
    accepted: &[u64],
) -> impl Iterator<Item = (u64, &'a Neighbor)> {
    neighbors.iter().filter_map(move |found| {
        let id = found.cluster.process().lineage_id()?;
        let is_near = found.listed.is_some() || configured.contains(&found.url);
        (found.relation == Relation::Restored && is_near && !accepted.contains(&id))
            .then_some((id, found))
    })
}

/// Whether another voter of this lineage has passed its own startup checks, so that the cluster
/// may be working.
pub(crate) fn has_running_voter(me: &Process, members: &[Member], survey: &Survey) -> bool {
    any_running_voter(me, members, survey, |_| true)
}

/// Like [`has_running_voter`], but the voter must also report a leader.
pub(crate) fn has_voter_with_leader(me: &Process, members: &[Member], survey: &Survey) -> bool {
    any_running_voter(me, members, survey, RemoteCluster::may_have_leader)
}

fn any_running_voter(
    me: &Process,
    members: &[Member],
    survey: &Survey,
    holds: fn(&RemoteCluster) -> bool,
) -> bool {
    let voters = members
        .iter()
        .filter(|member| !member.is_learner && member.id != me.member_id);
    voters
        .flat_map(|voter| survey.of(voter))
        .flat_map(PeerStatus::member)
        .any(|found| has_own_lineage(me, found) && holds(found))
}

/// Whether `other` is an established member of this lineage. That excludes a member that only
/// started from the same origin, and one that is still joining.
pub(crate) fn has_own_lineage(me: &Process, other: &RemoteCluster) -> bool {
    let process = other.process();
    let is_settled = match &other.lineage {
        Some(lineage) => !lineage.is_pending(),
        None => other.log.is_none() || process.member_ids.contains(&process.member_id),
    };
    is_settled && me.shares_lineage_with(&process)
}

/// Like [`has_own_lineage`], but also excludes etcd, unless this member has no lineage either.
pub(crate) fn has_same_lineage_id(me: &Process, other: &RemoteCluster) -> bool {
    has_own_lineage(me, other)
        && (me.lineage.is_none() || me.lineage_id() == other.process().lineage_id())
}

#[cfg(test)]
mod tests {
    use super::Relation::*;
    use super::*;
    use crate::identity::Lineage;

    #[test]
    fn only_a_successor_or_a_new_restore_at_a_known_address_counts() {
        let lineage = Some(Lineage {
            id: 7,
            ..Lineage::default()
        });
        for relation in [
            Duplicate,
            Successor,
            Predecessor,
            Restored,
            Source,
            Rival,
            Unrelated,
        ] {
            for listed in [None, Some(2)] {
                let urls = ["http://a:1".to_owned()];
                let found = [Neighbor {
                    url: urls[0].clone(),
                    relation,
                    cluster: RemoteCluster {
                        lineage: lineage.clone(),
                        ..RemoteCluster::default()
                    },
                    listed,
                    revision_max: None,
                }];
                let is_restore = |urls: &[String], accepted: &[u64]| {
                    new_restores(&found, urls, accepted).count() > 0
                };

                assert_eq!(
                    found[0].is_successor(),
                    relation == Successor && listed.is_some()
                );
                assert_eq!(
                    is_restore(&[], &[]),
                    relation == Restored && listed.is_some()
                );
                assert_eq!(is_restore(&urls, &[8]), relation == Restored);
                assert!(!is_restore(&urls, &[7]));
            }
        }
    }
}
