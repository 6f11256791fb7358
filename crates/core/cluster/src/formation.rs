//! Decides whether a member with automatic membership runs, joins a cluster or creates one
//! (decision 0021).

use std::collections::BTreeSet;

use crate::identity::{Process, Relation, is_foreign, relate};
use crate::state::{Cause, Reason};
use crate::{Applicant, PeerStatus, RemoteCluster, Survey, Voters};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Data {
    Empty,
    Member {
        cluster_id: u64,
    },
    /// The data of a pod that a scale-down or the operator has removed.
    Removed,
}

/// The source of the addresses that are surveyed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// `--initial-cluster`, which may have addresses that other clusters use by now.
    List,
    /// The pods of a StatefulSet. Clients reach all of them, so they must never run two clusters.
    StatefulSet,
    /// The last known peers of a member with managed certificates. `is_requested`: an operator has asked
    /// for the join, or an earlier process has begun it.
    Managed { is_requested: bool },
}

pub struct Facts<'a> {
    pub data: Data,
    pub me: &'a Applicant,
    pub survey: &'a Survey,
    /// The previous round, which ended before this one began.
    pub earlier: Option<&'a Survey>,
    /// The member that this machine is or was.
    pub former: Option<&'a Process>,
    pub mode: Mode,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Plan {
    Run,
    /// Apply to the members at these URLs, one of which may be the leader.
    Join(Vec<String>),
    /// Create the cluster, subject to the backup repository.
    Create,
    Wait(Wait),
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Wait {
    #[error(
        "this member's data is of cluster {own:x}, but cluster {other:x} runs at {url}. That \
         cluster may lack this data"
    )]
    OtherCluster { own: u64, other: u64, url: String },
    #[error("clusters {0:x} and {1:x} both respond; stop the members of the wrong one")]
    TwoClusters(u64, u64),
    #[error("the cluster has no quorum")]
    NoQuorum,
    #[error("{0} has old data or was contacted by an existing cluster, but no member responds")]
    EarlierCluster(String),
    #[error("the replica count is unknown or 0")]
    UnknownFounders,
    #[error("a new cluster needs all initial members, and {0} does not respond: {1}")]
    Silent(String, String),
    #[error("{0} has a different --initial-cluster or replica count; make them equal")]
    Disagreement(String),
    #[error("{0} has another --initial-cluster-token; restart the members with the same one")]
    TokenDisagreement(String),
    #[error("{0} has a --backup-url, which may hold a cluster's data; set it on all members")]
    UncheckedBackups(String),
    #[error("all initial members are empty; {0} creates the cluster")]
    FirstFounder(String),
    #[error(
        "the cluster at {0} has another --initial-cluster-token; correct the token or --initial-cluster"
    )]
    OtherToken(String),
    #[error("this member has lost its data, and no member of its cluster responds")]
    NoPeers,
    #[error("this member has lost its data, and the cluster does not list its address")]
    Unlisted,
}

impl From<&Wait> for Cause {
    fn from(wait: &Wait) -> Cause {
        let reason = match wait {
            Wait::OtherCluster { .. } => Reason::OtherCluster,
            Wait::TwoClusters(..) => Reason::TwoClusters,
            Wait::NoQuorum => Reason::NoQuorum,
            Wait::EarlierCluster(_) => Reason::EarlierCluster,
            Wait::UnknownFounders | Wait::Silent(..) | Wait::FirstFounder(_) => Reason::Founders,
            Wait::Disagreement(_)
            | Wait::TokenDisagreement(_)
            | Wait::UncheckedBackups(_)
            | Wait::OtherToken(_) => Reason::FounderOptions,
            Wait::NoPeers => Reason::NoPeers,
            Wait::Unlisted => Reason::Unlisted,
        };
        Cause::new(reason, wait.to_string())
    }
}

/// Chooses what the member does after one round of the survey.
pub fn decide(facts: &Facts<'_>) -> Plan {
    if let Data::Member { cluster_id } = facts.data {
        return may_run(facts, cluster_id).map_or_else(Plan::Wait, |()| Plan::Run);
    }

    let candidates = candidates(facts);
    let live: Vec<_> = candidates
        .iter()
        .filter(|(_, cluster)| cluster.may_have_leader())
        .collect();
    let ids: BTreeSet<_> = live.iter().map(|(_, cluster)| cluster.id).collect();
    let is_expected = live
        .iter()
        .any(|(_, cluster)| facts.is_listed_by(cluster) || facts.relation_to(cluster).is_newer());

    let live_ids = Vec::from_iter(ids);
    match (&live_ids[..], facts.mode) {
        (&[one, other, ..], _) => Plan::Wait(Wait::TwoClusters(one, other)),
        (
            [_],
            Mode::Managed {
                is_requested: false,
            },
        ) if !is_expected => Plan::Wait(Wait::Unlisted),
        ([_], _) => Plan::Join(live.iter().map(|(url, _)| (*url).clone()).collect()),
        ([], _) if !candidates.is_empty() => Plan::Wait(Wait::NoQuorum),
        ([], Mode::Managed { .. }) => Plan::Wait(Wait::NoPeers),
        ([], _) => may_create(facts).map_or_else(Plan::Wait, |()| Plan::Create),
    }
}

impl Facts<'_> {
    fn relation_to(&self, cluster: &RemoteCluster) -> Relation {
        self.former.map_or(Relation::Unrelated, |former| {
            relate(former, &cluster.process())
        })
    }

    fn is_listed_by(&self, cluster: &RemoteCluster) -> bool {
        cluster.member_at(&self.me.peer_urls).is_some()
    }
}

/// Lets a member with data run, unless its cluster `own` has no leader and another cluster has
/// taken its place.
fn may_run(facts: &Facts<'_>, own: u64) -> Result<(), Wait> {
    if facts
        .survey
        .members_of(own)
        .any(RemoteCluster::may_have_leader)
    {
        return Ok(());
    }

    let replacement = facts.survey.clusters().find(|(_, cluster)| {
        // A replaced cluster stops when it finds this member, unless it runs etcd.
        let will_stop = facts.relation_to(cluster) == Relation::Predecessor
            && facts.is_listed_by(cluster)
            && cluster.log.is_some();
        let shares_clients = facts.mode == Mode::StatefulSet && !will_stop;
        cluster.may_have_leader()
            && (shares_clients || facts.relation_to(cluster) == Relation::Successor)
    });
    replacement.map_or(Ok(()), |(url, cluster)| {
        Err(Wait::OtherCluster {
            own,
            other: cluster.id,
            url: url.clone(),
        })
    })
}

/// The responses of the clusters that an empty member may join, with their URLs.
pub fn candidates<'a>(facts: &Facts<'a>) -> Vec<(&'a String, &'a RemoteCluster)> {
    let mut found: Vec<_> = facts.survey.clusters().collect();
    found.retain(|(_, cluster)| match facts.mode {
        Mode::List => !is_foreign(
            facts.me.token_hash,
            cluster.log.and_then(|log| log.token_hash),
            facts.is_listed_by(cluster),
        ),
        Mode::StatefulSet | Mode::Managed { is_requested: true } => true,
        Mode::Managed {
            is_requested: false,
        } => !facts.relation_to(cluster).is_older(),
    });

    // If a cluster lists this member, only that cluster and its relatives remain candidates.
    let listing = found
        .iter()
        .filter(|(_, cluster)| facts.is_listed_by(cluster));
    let own: Vec<_> = listing.map(|(_, cluster)| cluster.process()).collect();
    if facts.mode == Mode::List && !own.is_empty() {
        found.retain(|(_, cluster)| {
            own.iter()
                .any(|own| relate(own, &cluster.process()) != Relation::Unrelated)
        });
    }

    // Never join a cluster whose successor has responded.
    let all: Vec<_> = facts
        .survey
        .clusters()
        .map(|(_, cluster)| cluster.process())
        .collect();
    found.retain(|(_, cluster)| {
        all.iter()
            .all(|other| relate(&cluster.process(), other) != Relation::Successor)
    });
    found
}

/// The declared members, except those whose address an unrelated cluster uses.
fn founders<'a>(me: &'a Applicant, survey: &Survey) -> Result<Vec<&'a Vec<String>>, Wait> {
    let is_free = |urls: &&Vec<String>| survey.clusters().all(|(url, _)| !urls.contains(url));
    let free: Vec<_> = me.founders.iter().filter(is_free).collect();
    let is_majority = Voters::new(me.founders.len(), free.len()).has_quorum();

    // Another cluster may use a minority of the addresses, if it lists none of the remaining
    // founders. Otherwise it is more likely that this member has the wrong token.
    let conflict = survey.clusters().find(|(_, cluster)| {
        !is_majority || free.iter().any(|urls| cluster.member_at(urls).is_some())
    });
    conflict.map_or(Ok(free), |(url, _)| Err(Wait::OtherToken(url.clone())))
}

fn may_create(facts: &Facts<'_>) -> Result<(), Wait> {
    let me = facts.me;
    let founders = founders(me, facts.survey)?;
    if facts.data != Data::Empty || !me.is_pristine {
        return Err(Wait::EarlierCluster("this member".to_owned()));
    }

    let first = *founders.first().ok_or(Wait::UnknownFounders)?;
    let ids = empty_founders(me, facts.survey)?;

    // The same processes were empty in both rounds, so all were empty at one moment between them.
    let is_stable = facts
        .earlier
        .is_some_and(|earlier| empty_founders(me, earlier) == Ok(ids));
    if *first == me.peer_urls && is_stable {
        Ok(())
    } else {
        Err(Wait::FirstFounder(first.join(",")))
    }
}

/// The IDs of the other founders, if each confirms that it is empty and has the same list.
fn empty_founders(me: &Applicant, survey: &Survey) -> Result<Vec<u64>, Wait> {
    let confirmed = |urls: &Vec<String>| {
        let name = urls.join(",");
        let mut reason = "another member has its address";
        for probe in urls.iter().filter_map(|url| survey.0.get(url)) {
            match probe {
                PeerStatus::Applicant(other) if other.peer_urls == *urls => {
                    return if !other.is_pristine {
                        Err(Wait::EarlierCluster(name))
                    } else if other.founders != me.founders {
                        Err(Wait::Disagreement(name))
                    } else if is_foreign(me.token_hash, other.token_hash, false) {
                        Err(Wait::TokenDisagreement(name))
                    } else if other.has_repository && !me.has_repository {
                        Err(Wait::UncheckedBackups(name))
                    } else {
                        Ok(other.id)
                    };
                }
                PeerStatus::Applicant(_) => {}
                other => reason = other.member().err().unwrap_or(reason),
            }
        }
        Err(Wait::Silent(name, reason.to_owned()))
    };

    let others = founders(me, survey)?
        .into_iter()
        .filter(|urls| **urls != me.peer_urls);
    others.map(confirmed).collect()
}

/// Whether a member of the cluster knows that the stored member was removed. A removal is final,
/// so an outdated member's response counts too.
pub fn is_removed(survey: &Survey, cluster_id: u64) -> bool {
    survey
        .members_of(cluster_id)
        .any(|cluster| cluster.has_removed)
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

    fn plan(survey: &Survey, earlier: Option<&Survey>) -> Plan {
        decide(&Facts {
            data: Data::Empty,
            me: &founder("a", 1),
            survey,
            earlier,
            former: None,
            mode: Mode::List,
        })
    }

    #[test]
    fn a_bootstrap_needs_the_same_process_at_each_address_in_two_rounds() {
        let at_b =
            |url, id| Survey([("b".to_owned(), PeerStatus::Applicant(founder(url, id)))].into());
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
        let survey = Survey([("b".to_owned(), PeerStatus::Applicant(other))].into());
        assert_eq!(
            plan(&survey, Some(&survey)),
            Plan::Wait(Wait::UncheckedBackups("b".to_owned()))
        );
    }

    #[test]
    fn an_empty_member_does_not_choose_between_two_clusters() {
        let member = |id: u64| {
            let cluster = RemoteCluster {
                id,
                ..RemoteCluster::default()
            };
            (id.to_string(), PeerStatus::Member(cluster))
        };
        assert_eq!(
            plan(&Survey([7, 8].map(member).into()), None),
            Plan::Wait(Wait::TwoClusters(7, 8))
        );
    }
}
