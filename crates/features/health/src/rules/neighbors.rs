//! The health rules for other clusters, and for copies of members.

use std::collections::BTreeSet;

use super::Rules;
use crate::Kind::*;
use crate::Remedy::*;
use crate::Severity::{Advice, Critical, Warning};
use crate::{Finding, Kind, Member, Neighbor, Relation, Remedy, Report, Severity};

impl<'a> Rules<'a> {
    fn all_neighbors(&self) -> impl Iterator<Item = &'a Neighbor> + use<'a> {
        let reported = self.reports().flat_map(|report| &report.neighbors);
        self.overview.neighbors.iter().chain(reported)
    }

    /// Whether another cluster runs at the member's address. Advice for that host would hit its data.
    pub(super) fn is_displaced(&self, member: &Member) -> bool {
        self.all_neighbors()
            .any(|other| other.listed == Some(member.id) && other.relation != Relation::Duplicate)
    }

    /// Adds one finding for each other cluster.
    pub(super) fn neighbors(&mut self) {
        let mut found: Vec<_> = self
            .all_neighbors()
            .filter_map(|other| Some((self.rule_for(other)?, other)))
            .collect();
        found.sort_by_key(|((severity, ..), other)| {
            (*severity, other.lineage.is_none(), other.listed.is_none())
        });

        let mut clusters = BTreeSet::new();
        let mut lineages = BTreeSet::new();
        for (rule, other) in found {
            // A sighting without a lineage ID may be of any lineage of that cluster.
            let twin = (other.relation == Relation::Twin).then_some(&other.url);
            let is_new_cluster = clusters.insert((other.cluster, twin));
            if other
                .lineage
                .map_or(is_new_cluster, |id| lineages.insert(id))
            {
                self.add_neighbor(rule, other);
            }
        }
    }

    /// Whether a cluster without data runs at the address of an added member that has not started.
    fn is_added_as_new(&self, other: &Neighbor) -> bool {
        let is_added = |member: &Member| member.name.is_empty() && member.client_urls.is_empty();
        let mut members = self.overview.members.iter();
        other.is_unformed
            && members.any(|member| other.listed == Some(member.id) && is_added(member))
    }

    fn rule_for(&self, other: &Neighbor) -> Option<(Severity, Kind, Remedy)> {
        let is_listed = other.listed.is_some();
        Some(match other.relation {
            Relation::Unrelated | Relation::Rival if other.token_differs_from.is_some() => {
                (Warning, TokenDiffers, AlignToken)
            }
            Relation::Newer if is_listed || other.is_endpoint => {
                (Critical, NewerCluster, CompareClusters)
            }
            // A drill elsewhere does not affect its source.
            Relation::Newer => (Advice, NewerCluster, JoinNewer),
            Relation::Older => (Critical, OlderCluster, CompareClusters),
            Relation::Rival | Relation::Twin if self.reports().any(Report::is_separate) => {
                (Critical, RivalCluster, JoinOneCluster)
            }
            Relation::Rival | Relation::Twin => (Critical, RivalCluster, CompareClusters),
            Relation::Untrusted if is_listed => (Warning, UntrustedMember, ReplaceKeys),
            Relation::Untrusted => (Critical, UntrustedCluster, ReplaceKeys),
            Relation::Distrusting => (Critical, CaRetired, ReplaceKeys),
            Relation::Duplicate => (Warning, DuplicateMember, StopCopy),
            Relation::Unrelated if self.is_added_as_new(other) => {
                (Warning, AddedAsNew, StartAsExisting)
            }
            Relation::Unrelated if is_listed => (Warning, AddressTaken, FreeAddress),
            Relation::Unrelated if other.is_endpoint => {
                (Warning, DifferentClusters, CheckEndpoints)
            }
            Relation::Unrelated => return None,
        })
    }

    fn add_neighbor(&mut self, rule: (Severity, Kind, Remedy), other: &Neighbor) {
        if let (TokenDiffers, Some(own_url)) = (rule.1, &other.token_differs_from) {
            return self.result.add(Finding::token_differs(&other.url, own_url));
        }

        // The commands are for several hosts, so they cannot name one directory or pod.
        let hosts = self.installation(None).of_peer();
        let rule = (rule.0, rule.1, hosts.adapt(rule.2));

        let bound = other.revision_max.as_ref().map(|max| format!("≤{max}"));
        let theirs = other
            .revision
            .as_deref()
            .or(bound.as_deref())
            .unwrap_or("?");
        let ours = self.revision().map_or("?".to_owned(), |it| it.to_string());
        let mut finding = Finding::new(rule, None, &[&other.url, &other.cluster, &theirs, &ours]);

        finding.commands = hosts.commands(finding.remedy, &self.endpoints());
        if finding.remedy == CompareClusters {
            let mut advice = hosts.advise(KeepOtherCluster, &finding.values, &other.endpoints);
            match other.relation {
                _ if !other.is_loss_accepted => {}
                Relation::Older => finding.commands = hosts.checked_rejoin(&self.endpoints()),
                Relation::Newer => advice.commands = hosts.checked_rejoin(&other.endpoints),
                _ => {}
            }
            finding.alternative = Some(Box::new(advice));
        }
        self.result.add(finding);
    }
}
