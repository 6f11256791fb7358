//! The relation between two processes (decision 0027).

use serde::{Deserialize, Serialize};
pub use state::lineage::{Ancestry, Event, Fork, Lineage, Tag};
use state::membership;

use crate::{PeerStatus, RemoteCluster, Survey};

/// Bits 8 to 31 of a recovered cluster's ID.
pub const RECOVERED: u64 = 0x72_6563;
/// Stands for the revision of a fork that is not known. Revisions begin at 1.
pub(crate) const UNKNOWN_FORK: i64 = 0;

/// The identity of a running or stored member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    pub cluster_id: u64,
    /// 0 for etcd, which does not report it.
    pub member_id: u64,
    /// Random at each start.
    #[serde(skip)]
    pub incarnation: u64,
    /// All members of its cluster.
    pub member_ids: Vec<u64>,
    pub ancestry: Ancestry,
    /// `None` for etcd, until a migrated or old cluster has adopted one, and while the member is
    /// joining.
    #[serde(rename = "history", default, skip_serializing_if = "Option::is_none")]
    pub lineage: Option<Lineage>,
}

/// The relation of another process to this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    Same,
    /// A second process of this member.
    Duplicate,
    /// A recovery has replaced this cluster by the other one.
    Successor,
    Predecessor,
    /// The other cluster was restored or forced from this one's data, as a replacement or as a drill.
    Restored,
    /// This cluster was restored from the other one's data.
    Source,
    /// They share a cluster ID, an ancestor or members, but neither is known to descend from the other.
    Rival,
    Unrelated,
}

impl Relation {
    /// Whether the other cluster was made from this one's data.
    pub fn is_newer(self) -> bool {
        matches!(self, Relation::Successor | Relation::Restored)
    }

    /// Whether this cluster was made from the other one's data.
    pub fn is_older(self) -> bool {
        matches!(self, Relation::Predecessor | Relation::Source)
    }
}

pub fn relate(me: &Process, other: &Process) -> Relation {
    if me.shares_lineage_with(other) {
        let is_duplicate = me.member_id == other.member_id && me.incarnation != other.incarnation;
        return if is_duplicate {
            Relation::Duplicate
        } else {
            Relation::Same
        };
    }

    if other.replaces(me) {
        Relation::Successor
    } else if me.replaces(other) {
        Relation::Predecessor
    } else if other.fork_from(me).is_some() {
        Relation::Restored
    } else if me.fork_from(other).is_some() {
        Relation::Source
    } else if me.resembles(other) {
        Relation::Rival
    } else {
        Relation::Unrelated
    }
}

/// The lineage that the member `own`, which has none, should propose.
///
/// A follower adopts its leader's lineage. Only the leader generates a new ID, and only if all
/// members support lineage IDs, have applied the index `settled`, and have no lineage either. Two
/// IDs would split the cluster.
pub fn lineage_to_adopt(
    own: &RemoteCluster,
    survey: &Survey,
    leader: u64,
    settled: u64,
    random: u64,
    without_v2: bool,
) -> Option<Lineage> {
    let own_log = own.log?;
    let is_leader = own_log.member_id == leader;

    // The leader needs a response from every member, and a follower only from the leader.
    let mut responses = Vec::new();
    for member in own
        .members
        .iter()
        .filter(|member| is_leader || member.id == leader)
    {
        let is_current = |found: &&RemoteCluster| {
            found.id == own.id
                && found
                    .log
                    .is_some_and(|log| log.member_id == member.id && log.applied >= settled)
        };
        responses.push(
            survey
                .of(member)
                .flat_map(PeerStatus::member)
                .find(is_current)?,
        );
    }

    if let Some(existing) = responses.iter().find_map(|found| found.lineage.as_ref()) {
        return (!existing.is_pending()).then(|| existing.clone());
    }

    let ancestry = responses
        .iter()
        .map(|found| &found.ancestry)
        .find(|ancestry| !ancestry.is_empty());
    is_leader.then(|| Lineage {
        id: random.max(1),
        event: Event::Upgrade,
        start_revision: own_log.revision.unwrap_or(0),
        parents: Vec::new(),
        ancestry: ancestry.cloned().unwrap_or_default(),
        without_v2,
    })
}

/// Whether a member was created as a cluster of one, although its options list several members.
///
/// The options apply only to an empty data directory, so this follows a start before they were
/// edited, or a snapshot restore without them. They are also outdated after a removal or a recovery,
/// but those are deliberate.
pub fn is_separate(stored: &Process, has_removed_members: bool, configured_members: usize) -> bool {
    let was_recovered = is_recovered(stored.cluster_id) || !stored.ancestry.replaced.is_empty();
    stored.member_ids == [stored.member_id]
        && configured_members > 1
        && !has_removed_members
        && !was_recovered
}

impl Process {
    /// `None` while the lineage is unknown or pending.
    pub fn lineage_id(&self) -> Option<u64> {
        self.lineage
            .as_ref()
            .map(|lineage| lineage.id)
            .filter(|id| *id != 0)
    }

    /// Whether the two exchange Raft traffic.
    pub fn shares_lineage_with(&self, other: &Process) -> bool {
        self.cluster_id == other.cluster_id
            && Tag::of(self.lineage.as_ref()).accepts(Tag::of(other.lineage.as_ref()))
    }

    /// The last revision that two different lineages provably have in common.
    pub fn shared_revision(&self, other: &Process) -> Option<i64> {
        let by_recovery = |new: &Process, old: &Process| {
            // A recovery can replace one lineage with the backups or a snapshot of another.
            let may_be_source =
                old.predates_ids() || new.lineage.is_none() || new.fork_from(old).is_some();
            let fork = new.ancestry.fork_from(old.cluster_id)?;
            (may_be_source && new.replaces(old)).then_some(fork.revision)
        };
        let by_common_parent = || {
            let theirs = other.exact_lineage()?;
            let mut parents = self.exact_lineage()?.parents.into_iter();
            parents.find_map(|parent| Some(theirs.fork_from(parent.id)?.min(parent.revision)))
        };

        let forks = [
            self.fork_from(other),
            other.fork_from(self),
            by_common_parent(),
            by_recovery(self, other),
            by_recovery(other, self),
        ];
        forks
            .into_iter()
            .flatten()
            .find(|revision| *revision != UNKNOWN_FORK)
    }

    /// Whether its cluster has run without a lineage ID.
    pub(crate) fn predates_ids(&self) -> bool {
        self.lineage
            .as_ref()
            .is_none_or(|lineage| lineage.event == Event::Upgrade)
    }

    /// The lineage, with forks that hold even while it is pending.
    fn exact_lineage(&self) -> Option<Lineage> {
        Some(self.lineage.clone()?.with_exact_fork(&self.ancestry))
    }

    fn fork_from(&self, parent: &Process) -> Option<i64> {
        self.exact_lineage()?.fork_from(parent.lineage_id()?)
    }

    /// Whether a recovery has named `other` as replaced.
    fn replaces(&self, other: &Process) -> bool {
        let named = &self.ancestry.replaced_lineages;
        // A cluster ID repeats after a wipe or restore, so it counts only for a cluster that may have
        // had no lineage ID at the recovery.
        other.lineage_id().is_some_and(|id| named.contains(&id))
            || other.predates_ids() && self.ancestry.fork_from(other.cluster_id).is_some()
    }

    /// Whether the two clusters seem related. The evidence is IDs that can repeat, so it justifies
    /// only a report.
    fn resembles(&self, other: &Process) -> bool {
        let cluster_ids = |process: &Process| -> Vec<u64> {
            let replaced = process.ancestry.replaced.iter().map(|fork| fork.cluster_id);
            replaced.chain([process.cluster_id]).collect()
        };
        let overlap = |one: &[u64], other: &[u64]| one.iter().any(|id| other.contains(id));
        let own_source = &self.ancestry.source_members;
        let their_source = &other.ancestry.source_members;

        self.shared_revision(other).is_some()
            || overlap(&cluster_ids(self), &cluster_ids(other))
            || overlap(own_source, their_source)
            || overlap(own_source, &other.member_ids)
            || overlap(their_source, &self.member_ids)
    }
}

/// Distinguishes unrelated clusters for a member that has no data: a hash of `--initial-cluster-token`.
pub fn token_hash(token: &str) -> u64 {
    membership::member_id(&[], token, None)
}

/// Whether an applicant's token hash excludes it from a cluster. etcd needs no token for a member that is
/// already listed, so the default passes there.
pub fn is_foreign(applicant: Option<u64>, cluster: Option<u64>, is_listed: bool) -> bool {
    let (Some(applicant), Some(cluster)) = (applicant, cluster) else {
        return false;
    };
    applicant != cluster && !(is_listed && applicant == token_hash("etcd-cluster"))
}

/// The upper half of the ID of every cluster that is made from this backup timeline.
pub fn id_prefix(timeline: u32, cluster_id: u64) -> u32 {
    crc32c::crc32c(format!("v1-line{timeline:04}-{cluster_id:016x}").as_bytes())
}

/// Whether `quorate recover` has chosen this cluster ID.
pub fn is_recovered(cluster_id: u64) -> bool {
    cluster_id >> 8 & 0xff_ffff == RECOVERED
}

#[cfg(test)]
mod tests {
    use super::Relation::*;
    use super::*;

    /// All of these have the same options, and so the same cluster and member IDs.
    fn founded(id: u64) -> Process {
        Process {
            cluster_id: 100,
            member_ids: vec![1],
            lineage: Some(Lineage {
                id,
                start_revision: 1,
                ..Lineage::default()
            }),
            ..Process::default()
        }
    }

    fn restored(old: &Process, id: u64) -> Process {
        let mut new = founded(id);
        let parents = &mut new.lineage.as_mut().unwrap().parents;
        parents.extend(
            old.lineage_id()
                .map(|id| state::lineage::Parent { id, revision: 5 }),
        );
        parents.extend(old.lineage.iter().flat_map(|lineage| &lineage.parents));
        new.ancestry = Ancestry::after_restore(old.member_ids.clone());
        new
    }

    fn recovered(old: &Process, id: u64) -> Process {
        let fork = Fork {
            cluster_id: old.cluster_id,
            revision: 5,
        };
        let mut ancestry = old.ancestry.clone().after_recovery(fork, Vec::new());
        ancestry.replaced_lineages.extend(old.lineage_id());
        Process {
            cluster_id: 100 + id,
            ancestry,
            ..restored(old, id)
        }
    }

    #[test]
    fn only_a_member_that_was_created_alone_is_separate() {
        let mut own = Process {
            member_id: 1,
            member_ids: vec![1],
            ..Process::default()
        };
        assert!(is_separate(&own, false, 2));
        assert!(!is_separate(&own, false, 1));
        assert!(!is_separate(&own, true, 2));
        let grown = Process {
            member_ids: vec![1, 2],
            ..own.clone()
        };
        assert!(!is_separate(&grown, false, 3));

        own.ancestry = Ancestry::after_restore(vec![7, 8]);
        assert!(is_separate(&own, false, 2));
        own.ancestry.replaced.push(Fork {
            cluster_id: 5,
            revision: 1,
        });
        assert!(!is_separate(&own, false, 2));
    }

    #[test]
    fn both_sides_agree_on_their_relation() {
        let first = &founded(1);
        let second = &recovered(first, 2);
        let etcd = &Process {
            lineage: None,
            ..founded(1)
        };
        let mut over_refounded = recovered(first, 2);
        over_refounded.ancestry.replaced_lineages.push(7);
        let with_token = |process| Process {
            cluster_id: 9,
            ..process
        };
        for (me, other, expected, shared) in [
            (first, founded(1), (Same, Same), None),
            (first, founded(0), (Same, Same), None),
            (etcd, founded(1), (Same, Same), None),
            (
                first,
                Process {
                    incarnation: 1,
                    ..founded(1)
                },
                (Duplicate, Duplicate),
                None,
            ),
            (first, second.clone(), (Successor, Predecessor), Some(5)),
            (
                first,
                recovered(second, 3),
                (Successor, Predecessor),
                Some(5),
            ),
            (etcd, recovered(etcd, 2), (Successor, Predecessor), Some(5)),
            (first, restored(first, 0), (Restored, Source), Some(5)),
            (second, restored(second, 3), (Restored, Source), Some(5)),
            (second, restored(first, 3), (Rival, Rival), Some(5)),
            (second, recovered(first, 3), (Rival, Rival), Some(5)),
            // The recovery has replaced a refounded cluster with the data of the first one.
            (&founded(7), over_refounded, (Successor, Predecessor), None),
            // A founding after the recovery is not its predecessor.
            (second, founded(3), (Rival, Rival), None),
            (first, founded(3), (Rival, Rival), None),
            (etcd, with_token(restored(etcd, 2)), (Rival, Rival), None),
            (first, with_token(founded(3)), (Unrelated, Unrelated), None),
        ] {
            assert_eq!(
                (relate(me, &other), relate(&other, me)),
                expected,
                "{me:?} {other:?}"
            );
            assert_eq!(
                [me.shared_revision(&other), other.shared_revision(me)],
                [shared; 2]
            );
        }
    }

    #[test]
    fn a_bump_hides_no_lost_write_while_the_lineage_is_pending() {
        let first = &founded(1);
        let bumped = |mut new: Process| {
            new.lineage.as_mut().expect("a lineage").parents[0].revision = 1_000_000_005;
            new.ancestry.source_revision = Some(5);
            new
        };
        let mut sibling = restored(first, 3);
        sibling.lineage.as_mut().expect("a lineage").parents[0].revision = 8;
        for pending in [recovered(first, 0), restored(first, 0)].map(bumped) {
            for other in [first, &sibling] {
                assert_eq!(other.shared_revision(&pending), Some(5));
                assert_eq!(pending.shared_revision(other), Some(5));
            }
        }
    }

    #[test]
    fn json_keeps_the_released_names_of_the_lineage() {
        let mut process = founded(7);
        process.ancestry.replaced_lineages.push(5);
        let json = serde_json::json!(process);
        assert_eq!(json["history"]["id"], 7);
        assert_eq!(json["ancestry"]["replaced_histories"][0], 5);
    }

    #[test]
    fn a_new_id_is_drawn_only_if_no_member_can_have_one() {
        let members = [1, 2].map(|id| membership::Member {
            id,
            peer_urls: Some(vec![id.to_string()]),
            ..Default::default()
        });
        let response = |member_id, applied: Option<u64>, id: Option<u64>| RemoteCluster {
            members: members.to_vec(),
            log: applied.map(|applied| crate::LogReport {
                member_id,
                applied,
                ..Default::default()
            }),
            lineage: id.and_then(|id| founded(id).lineage),
            ..RemoteCluster::default()
        };
        let own = response(1, Some(10), None);

        // The leader; the other member's applied index and ID; the result.
        for (leader, applied, id, expected) in [
            (1, Some(10), None, Some(99)),
            (1, Some(10), Some(7), Some(7)),
            (1, Some(9), None, None),
            (1, None, None, None),
            (2, Some(10), None, None),
            (2, Some(10), Some(7), Some(7)),
        ] {
            let all = [("1", own.clone()), ("2", response(2, applied, id))];
            let survey = Survey(
                all.map(|(url, found)| (url.to_owned(), PeerStatus::Member(found)))
                    .into(),
            );
            let adopted = lineage_to_adopt(&own, &survey, leader, 10, 99, false);
            assert_eq!(adopted.map(|lineage| lineage.id), expected);
        }
        assert_eq!(
            lineage_to_adopt(&own, &Survey::default(), 1, 10, 99, false),
            None
        );
    }
}
