//! The process at each peer URL.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use state::membership::Member;

use crate::LogReport;
use crate::identity::{Ancestry, Lineage, Process};

/// The process at one peer URL. Each text is the error of the request.
#[derive(Clone, Debug, PartialEq)]
#[allow(
    clippy::large_enum_variant,
    reason = "a survey is short-lived, and most statuses are members"
)]
pub enum PeerStatus {
    Member(RemoteCluster),
    Applicant(Applicant),
    /// A member of this cluster that has not opened its data yet.
    Starting(u64),
    /// A member that stays out of Raft beside a restored copy of its cluster.
    Waiting(WaitingMember),
    /// A server runs there, but TLS or the request has failed. It may be part of a quorum.
    Rejected(String),
    /// The host has refused the connection, so no member runs there.
    Stopped(String),
    /// A member may run behind a network partition.
    Unreachable(String),
}

/// See [`PeerStatus::Waiting`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WaitingMember {
    #[serde(flatten)]
    pub process: Process,
    /// An upper bound of its revision, for reports only. The member has not replayed its log.
    pub revision_max: Option<i64>,
}

impl PeerStatus {
    /// The response of a running member, or the reason why there is none.
    pub fn member(&self) -> Result<&RemoteCluster, &str> {
        match self {
            PeerStatus::Member(cluster) => Ok(cluster),
            PeerStatus::Applicant(_) => Err("it has no usable data, and waits to join"),
            PeerStatus::Starting(_) => Err("it is starting"),
            PeerStatus::Waiting(_) => Err("it waits beside a restored copy of its cluster"),
            PeerStatus::Rejected(why) | PeerStatus::Stopped(why) | PeerStatus::Unreachable(why) => {
                Err(why)
            }
        }
    }
}

/// A cluster as one of its members describes it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RemoteCluster {
    pub id: u64,
    /// By ascending ID.
    pub members: Vec<Member>,
    /// `None` from etcd.
    pub log: Option<LogReport>,
    pub ancestry: Ancestry,
    pub lineage: Option<Lineage>,
    /// Whether it has removed the member that asked.
    pub has_removed: bool,
}

impl RemoteCluster {
    /// The identity of the responding process.
    pub fn process(&self) -> Process {
        let log = self.log.unwrap_or_default();
        Process {
            cluster_id: self.id,
            member_id: log.member_id,
            incarnation: log.incarnation,
            member_ids: self.members.iter().map(|member| member.id).collect(),
            ancestry: self.ancestry.clone(),
            lineage: self.lineage.clone(),
        }
    }

    /// Whether the responding member counts toward a quorum. True for etcd, which does not report
    /// its condition.
    ///
    /// This defines "available" for membership changes, leader placement and `quorate status`.
    pub fn can_acknowledge(&self) -> bool {
        self.log
            .is_none_or(|log| !log.is_log_blocked && !log.is_corrupt)
    }

    /// Whether the responding member follows a leader. True for etcd, which does not report that.
    pub fn may_have_leader(&self) -> bool {
        self.log.is_none_or(|log| log.has_leader)
    }

    /// Whether it is a new cluster that has never had a quorum, and so has no data.
    pub fn is_unformed(&self) -> bool {
        // Publishing client URLs needs a quorum. A replaying member may not have reached them yet.
        let is_current = self
            .log
            .is_some_and(|log| !log.is_replaying && !log.has_leader);
        let is_unstarted = |member: &Member| member.client_urls.is_empty();
        is_current && self.members.len() > 1 && self.members.iter().all(is_unstarted)
    }

    /// Whether `member add` has added a member at one of these peer URLs, which has not started.
    /// A founder has its name from the beginning.
    pub fn awaits_added(&self, urls: &[String]) -> bool {
        let is_added = |member: &Member| member.name.is_empty() && member.client_urls.is_empty();
        self.log.is_none_or(|log| !log.is_replaying) && self.member_at(urls).is_some_and(is_added)
    }

    /// Whether the responding member waits for a new cluster, and `other` was bootstrapped with it
    /// as a founder, but with another `--initial-cluster-token`.
    ///
    /// A founder's ID is a hash of its peer URLs and the token. The IDs are better evidence than
    /// the current options: etcd reports none, and a corrected token does not change stored IDs.
    pub fn awaits_with_other_token(&self, other: &RemoteCluster) -> bool {
        let own_id = self.log.map(|log| log.member_id);
        let Some(own) = self.members.iter().find(|it| Some(it.id) == own_id) else {
            return false;
        };
        let Some(listed) = other.member_at(own.peer_urls()) else {
            return false;
        };

        // `member add` derives an ID from the time. Such a member has no name until it has served.
        // A restored member beside one that has served is a conflict of lineages instead.
        let token = |cluster: &RemoteCluster| cluster.log?.token_hash;
        let tokens_differ = token(self).zip(token(other)).is_some_and(|(a, b)| a != b);
        let is_founder = if listed.client_urls.is_empty() {
            !listed.name.is_empty()
        } else {
            tokens_differ && self.ancestry.is_empty()
        };

        let has_same_source = self.ancestry.source_members == other.ancestry.source_members;
        let has_other_id = listed.peer_urls() == own.peer_urls() && listed.id != own.id;
        self.is_unformed() && is_founder && has_same_source && has_other_id
    }

    /// The member that has one of these peer URLs.
    pub fn member_at(&self, urls: &[String]) -> Option<&Member> {
        self.members
            .iter()
            .find(|member| member.peer_urls().iter().any(|url| urls.contains(url)))
    }
}

/// A process that wants to become a member. It responds to `GET /members` with status 404 and this
/// body, and posts the same body to the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applicant {
    /// Its future member ID, which is random at each start.
    pub id: u64,
    pub peer_urls: Vec<String>,
    /// The peer URLs of the declared members; empty while they are unknown.
    pub founders: Vec<Vec<String>>,
    /// Whether it has no evidence of an existing cluster.
    pub is_pristine: bool,
    /// Whether it will stay a learner.
    pub is_read_replica: bool,
    /// Whether it has a backup repository.
    pub has_repository: bool,
    /// See [`crate::identity::token_hash`].
    pub token_hash: Option<u64>,
    /// Whether its TLS options admit clients that have no certificate.
    pub accepts_any_client: bool,
    /// Whether its TLS options admit peers that have no certificate.
    pub accepts_any_peer: bool,
    pub plaintext: crate::admission::Plaintext,
}

/// The status at each peer URL that was asked.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Survey(pub BTreeMap<String, PeerStatus>);

impl Survey {
    /// This survey without the processes that have `me`'s cluster ID, but another lineage. The
    /// methods that select by cluster ID would count them as its members.
    #[must_use]
    pub fn within_lineage(&self, me: &Process) -> Survey {
        let is_foreign = |found: &RemoteCluster| {
            found.id == me.cluster_id && !me.shares_lineage_with(&found.process())
        };
        let mut survey = self.clone();
        for status in survey.0.values_mut() {
            if status.member().is_ok_and(is_foreign) {
                *status =
                    PeerStatus::Stopped("a member with another lineage runs there".to_owned());
            }
        }
        survey
    }

    /// The responses of running members, with their URLs.
    pub fn clusters(&self) -> impl Iterator<Item = (&String, &RemoteCluster)> + Clone {
        self.0
            .iter()
            .filter_map(|(url, status)| Some((url, status.member().ok()?)))
    }

    /// The responses of one cluster's members.
    pub fn members_of(&self, cluster_id: u64) -> impl Iterator<Item = &RemoteCluster> + Clone {
        self.clusters()
            .map(|(_, cluster)| cluster)
            .filter(move |cluster| cluster.id == cluster_id)
    }

    /// The processes that run with this member ID, at any address and in any cluster.
    pub fn running_as(&self, member_id: u64) -> impl Iterator<Item = (&String, &RemoteCluster)> {
        self.clusters()
            .filter(move |(_, found)| found.log.is_some_and(|log| log.member_id == member_id))
    }

    /// The statuses at the listed peer URLs of `member`.
    pub fn of<'a>(&'a self, member: &'a Member) -> impl Iterator<Item = &'a PeerStatus> {
        member.peer_urls().iter().filter_map(|url| self.0.get(url))
    }

    /// Whether a member of the cluster has responded at one of `urls`.
    pub fn responds(&self, cluster_id: u64, urls: &[String]) -> bool {
        self.clusters()
            .any(|(url, cluster)| cluster.id == cluster_id && urls.contains(url))
    }

    /// Whether `member` runs at its listed address, and counts toward a quorum.
    pub fn can_acknowledge(&self, cluster_id: u64, member: &Member) -> bool {
        self.of(member).flat_map(PeerStatus::member).any(|found| {
            found.id == cluster_id
                && found.log.is_none_or(|log| log.member_id == member.id)
                && found.can_acknowledge()
        })
    }

    /// Whether a member of the cluster can use the witness. `None`: no member reports one.
    pub fn witness(&self, cluster_id: u64) -> Option<bool> {
        self.members_of(cluster_id)
            .filter_map(|cluster| cluster.log?.witness)
            .max()
    }

    /// Each URL without a running member, and the reason.
    pub fn failures(&self) -> Vec<String> {
        self.0
            .iter()
            .filter_map(|(url, status)| Some(format!("{url}: {}", status.member().err()?)))
            .collect()
    }
}
