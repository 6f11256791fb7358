//! Decides whether a member must stop because of another cluster, or of its own duplicate.
//!
//! Only a response at a peer URL in this member's own list is evidence. A drill elsewhere therefore
//! stops nothing, and neither does silence.

use state::membership::Member;

use crate::identity::{Process, Relation, relate};
use crate::{RemoteCluster, Survey};

/// A process that is not an ordinary member of this cluster.
#[derive(Clone, Debug, PartialEq)]
pub struct Neighbor {
    pub url: String,
    pub relation: Relation,
    pub cluster: RemoteCluster,
    /// The member of this cluster that should run at the URL.
    pub listed: Option<u64>,
}

#[derive(Debug, PartialEq)]
pub enum Stop<'a> {
    /// The cluster was replaced. The member stays stopped until an operator acts.
    Replaced(&'a Neighbor),
    /// This process runs on a copy, and the original responds.
    Copy(&'a Neighbor),
}

pub fn neighbors(me: &Process, members: &[Member], survey: &Survey) -> Vec<Neighbor> {
    let all = survey.clusters().map(|(url, cluster)| Neighbor {
        url: url.clone(),
        relation: relate(me, &cluster.process()),
        cluster: cluster.clone(),
        listed: members
            .iter()
            .find(|member| member.peer_urls().contains(url))
            .map(|member| member.id),
    });
    all.filter(|neighbor| neighbor.relation != Relation::Same)
        .collect()
}

/// `may_be_working`: this cluster has served beside the neighbors, or may be about to. An offline restore
/// does not check that its source is down, so it only keeps a stopped cluster from resuming.
pub fn must_stop(member_id: u64, neighbors: &[Neighbor], may_be_working: bool) -> Option<Stop<'_>> {
    neighbors.iter().find_map(|neighbor| {
        let is_own_address = neighbor.listed? == member_id;
        match neighbor.relation {
            Relation::Duplicate if is_own_address => Some(Stop::Copy(neighbor)),
            Relation::Successor => Some(Stop::Replaced(neighbor)),
            Relation::Restored if !may_be_working && neighbor.cluster.may_have_leader() => {
                Some(Stop::Replaced(neighbor))
            }
            _ => None,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::Relation::*;
    use super::*;

    #[test]
    fn only_a_replacement_or_the_original_at_a_listed_address_stops_a_member() {
        for (relation, listed, is_working, stops) in [
            (Successor, Some(2), true, true),
            (Successor, None, false, false),
            (Restored, Some(2), false, true),
            (Restored, Some(2), true, false),
            (Restored, None, false, false),
            (Duplicate, Some(1), true, true),
            (Duplicate, Some(2), false, false),
            (Duplicate, None, false, false),
            (Predecessor, Some(2), false, false),
            (Source, Some(2), false, false),
            (Rival, Some(2), false, false),
            (Unrelated, Some(2), false, false),
        ] {
            let found = [Neighbor {
                url: String::new(),
                relation,
                cluster: RemoteCluster::default(),
                listed,
            }];
            assert_eq!(
                must_stop(1, &found, is_working).is_some(),
                stops,
                "{found:?}"
            );
        }
    }
}
