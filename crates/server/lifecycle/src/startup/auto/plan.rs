//! The startup decision for `--initial-cluster-state=auto`, as a pure function.

use std::collections::{BTreeMap, BTreeSet};

use member::peer::client::RemoteCluster;
use member::peer::client::auto::{Applicant, Probe};

/// The response at each peer URL of another member.
pub(super) type Probes = BTreeMap<String, Probe>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Data {
    Empty,
    Member {
        cluster_id: u64,
    },
    /// The data of a pod that a scale-down or the operator has removed.
    Removed,
}

pub(super) struct Facts<'a> {
    pub data: Data,
    pub me: &'a Applicant,
    pub probes: &'a Probes,
    /// The previous round, which ended before this one began.
    pub earlier: Option<&'a Probes>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Plan {
    Run,
    /// Apply to the members at these URLs, one of which may be the leader.
    Join(Vec<String>),
    /// Create the cluster, subject to the backup repository.
    Create,
    Wait(Wait),
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Wait {
    #[error(
        "this member's data is of cluster {own:x}, but cluster {other:x} runs at {url}. That \
         cluster may lack this data. To join it, keep a copy and start this member with an empty \
         data directory; otherwise stop that cluster, or correct --initial-cluster"
    )]
    OtherCluster { own: u64, other: u64, url: String },
    #[error("clusters {0:x} and {1:x} both respond; stop the members of the wrong one")]
    TwoClusters(u64, u64),
    #[error(
        "the cluster has no quorum. Start its other members, and its witness if it has one; if \
         their data is lost, run `quorate recover` on a surviving member"
    )]
    NoQuorum,
    #[error(
        "{0} has old data or was contacted by an existing cluster, but no member responds. Start \
         the members, and list them in --initial-cluster; if they are lost, run \
         `quorate recover`. For a new cluster, empty all data directories and restart"
    )]
    EarlierCluster(String),
    #[error("the replica count is unknown or 0")]
    UnknownFounders,
    #[error("a new cluster needs all initial members, and {0} does not respond: {1}")]
    Silent(String, String),
    #[error("{0} has a different --initial-cluster or replica count; make them equal")]
    Disagreement(String),
    #[error("{0} has a --backup-url, which may hold a cluster's data; set it on all members")]
    UncheckedBackups(String),
    #[error("all initial members are empty; {0} creates the cluster")]
    FirstFounder(String),
}

pub(super) fn decide(facts: &Facts<'_>) -> Plan {
    // etcd does not report whether it has a leader.
    let live = clusters(facts.probes).filter(|(_, c)| c.log.is_none_or(|log| log.has_leader));
    let live: Vec<_> = live
        .map(|(url, cluster)| (cluster.id, url.clone()))
        .collect();
    let ids: BTreeSet<_> = live.iter().map(|(id, _)| *id).collect();
    if let Data::Member { cluster_id: own } = facts.data {
        return match live.into_iter().next().filter(|_| !ids.contains(&own)) {
            Some((other, url)) => Plan::Wait(Wait::OtherCluster { own, other, url }),
            None => Plan::Run,
        };
    }
    match Vec::from_iter(ids)[..] {
        [one, other, ..] => Plan::Wait(Wait::TwoClusters(one, other)),
        [_] => Plan::Join(live.into_iter().map(|(_, url)| url).collect()),
        [] if clusters(facts.probes).next().is_some() => Plan::Wait(Wait::NoQuorum),
        [] => may_create(facts).map_or_else(Plan::Wait, |()| Plan::Create),
    }
}

fn may_create(facts: &Facts<'_>) -> Result<(), Wait> {
    let me = facts.me;
    if facts.data != Data::Empty || !me.is_pristine {
        return Err(Wait::EarlierCluster("this member".to_owned()));
    }
    let first = me.founders.first().ok_or(Wait::UnknownFounders)?;
    let ids = empty_founders(me, facts.probes)?;
    // The same processes were empty in both rounds, so all were empty at one moment between them.
    let is_stable = facts
        .earlier
        .is_some_and(|earlier| empty_founders(me, earlier) == Ok(ids));
    match *first == me.peer_urls && is_stable {
        true => Ok(()),
        false => Err(Wait::FirstFounder(first.join(","))),
    }
}

/// The IDs of the other founders, if each confirms that it is empty and has the same list.
fn empty_founders(me: &Applicant, probes: &Probes) -> Result<Vec<u64>, Wait> {
    let confirmed = |urls: &Vec<String>| {
        let (name, mut reason) = (urls.join(","), "another member has its address");
        for probe in urls.iter().filter_map(|url| probes.get(url)) {
            match probe {
                Probe::Applicant(other) if other.peer_urls == *urls => {
                    return match (other.is_pristine, other.founders == me.founders) {
                        (false, _) => Err(Wait::EarlierCluster(name)),
                        (_, false) => Err(Wait::Disagreement(name)),
                        _ if other.has_repository && !me.has_repository => {
                            Err(Wait::UncheckedBackups(name))
                        }
                        _ => Ok(other.id),
                    };
                }
                Probe::Silent(why) => reason = why,
                _ => {}
            }
        }
        Err(Wait::Silent(name, reason.to_owned()))
    };
    let others = me.founders.iter().filter(|urls| **urls != me.peer_urls);
    others.map(confirmed).collect()
}

/// The responses of running members, with their URLs.
pub(super) fn clusters(probes: &Probes) -> impl Iterator<Item = (&String, &RemoteCluster)> {
    probes.iter().filter_map(|(url, probe)| match probe {
        Probe::Member { cluster, .. } => Some((url, cluster)),
        _ => None,
    })
}

/// Whether a member of the cluster knows that the stored member was removed. A removal is final,
/// so an outdated member's response counts too.
pub(super) fn is_removed(probes: &Probes, cluster_id: u64) -> bool {
    probes.values().any(|probe| {
        matches!(probe, Probe::Member { cluster, has_removed: true } if cluster.id == cluster_id)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn founder(url: &str, id: u64) -> Applicant {
        Applicant {
            id,
            peer_urls: vec![url.to_owned()],
            founders: vec![vec!["a".to_owned()], vec!["b".to_owned()]],
            is_pristine: true,
            ..Applicant::default()
        }
    }

    fn plan(probes: &Probes, earlier: Option<&Probes>) -> Plan {
        decide(&Facts {
            data: Data::Empty,
            me: &founder("a", 1),
            probes,
            earlier,
        })
    }

    #[test]
    fn a_bootstrap_needs_the_same_process_at_each_address_in_two_rounds() {
        let at_b = |url, id| Probes::from([("b".to_owned(), Probe::Applicant(founder(url, id)))]);
        let (first, restarted, misrouted) = (at_b("b", 2), at_b("b", 3), at_b("a", 1));
        assert_eq!(plan(&first, Some(&first)), Plan::Create);
        assert_ne!(plan(&first, None), Plan::Create);
        assert_ne!(plan(&restarted, Some(&first)), Plan::Create);
        assert_ne!(plan(&misrouted, Some(&misrouted)), Plan::Create);
    }

    #[test]
    fn a_founder_without_the_backup_repository_of_another_does_not_bootstrap() {
        let other = Applicant {
            has_repository: true,
            ..founder("b", 2)
        };
        let probes = Probes::from([("b".to_owned(), Probe::Applicant(other))]);
        assert_eq!(
            plan(&probes, Some(&probes)),
            Plan::Wait(Wait::UncheckedBackups("b".to_owned()))
        );
    }

    #[test]
    fn an_empty_member_does_not_choose_between_two_clusters() {
        let member = |id: u64| {
            let cluster = RemoteCluster {
                id,
                members: Vec::new(),
                log: None,
            };
            (
                id.to_string(),
                Probe::Member {
                    cluster,
                    has_removed: false,
                },
            )
        };
        assert_eq!(
            plan(&[7, 8].map(member).into(), None),
            Plan::Wait(Wait::TwoClusters(7, 8))
        );
    }
}
