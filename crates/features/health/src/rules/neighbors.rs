//! The health rules for other clusters, and for copies of members.

use std::collections::BTreeSet;

use super::Rules;
use crate::Kind::*;
use crate::Remedy::*;
use crate::Severity::{Advice, Critical, Warning};
use crate::{Member, Neighbor, Relation, Report};

impl<'a> Rules<'a> {
    fn all_neighbors(&self) -> impl Iterator<Item = &'a Neighbor> + use<'a> {
        let reported = self.reports().flat_map(|report| &report.neighbors);
        reported.chain(&self.overview.neighbors)
    }

    /// Whether another cluster runs at the member's address. Advice for that host would hit its data.
    pub(super) fn is_displaced(&self, member: &Member) -> bool {
        self.all_neighbors()
            .any(|other| other.listed == Some(member.id) && other.relation != Relation::Duplicate)
    }

    /// Adds one finding for each other cluster.
    pub(super) fn neighbors(&mut self) {
        let mut found = Vec::new();
        for other in self.all_neighbors() {
            let rule = match other.relation {
                Relation::Newer if other.listed.is_some() || other.is_endpoint => {
                    (Critical, NewerCluster, JoinNewer)
                }
                // A drill elsewhere does not affect its source.
                Relation::Newer => (Advice, NewerCluster, JoinNewer),
                Relation::Older => (Critical, OlderCluster, StopOlder),
                Relation::Twin if self.reports().any(Report::is_separate) => {
                    (Critical, RivalCluster, JoinOneCluster)
                }
                Relation::Rival | Relation::Twin => (Critical, RivalCluster, CompareClusters),
                Relation::Duplicate => (Warning, DuplicateMember, StopCopy),
                Relation::Unrelated if other.listed.is_some() => {
                    (Warning, AddressTaken, FreeAddress)
                }
                Relation::Unrelated if other.is_endpoint => {
                    (Warning, DifferentClusters, CheckEndpoints)
                }
                Relation::Unrelated => continue,
            };
            found.push((rule, other));
        }
        found.sort_by_key(|((severity, ..), other)| (*severity, other.listed.is_none()));
        let mut seen = BTreeSet::new();
        for (rule, other) in found {
            let twin = (other.relation == Relation::Twin).then_some(&other.url);
            if seen.insert((other.cluster, twin)) {
                self.add(rule, None, &[&other.url, &other.cluster]);
            }
        }
    }
}
