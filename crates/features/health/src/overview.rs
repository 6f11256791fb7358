//! The state of a cluster, as members report it to each other and to clients.
//!
//! The JSON is exchanged between releases. Make new fields optional, and keep every name that the
//! last release reads or documents.

use std::collections::BTreeMap;
use std::fmt;

use cluster::identity;
use cluster::state::{Cause, MemberState};
use proto::etcdserverpb as pb;
use serde::{Deserialize, Deserializer, Serialize};

use crate::Installation;

/// A member or cluster ID. It is a hexadecimal string in JSON, whose numbers have only 53 bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Id(pub u64);

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

impl From<Id> for String {
    fn from(id: Id) -> String {
        id.to_string()
    }
}

impl TryFrom<String> for Id {
    type Error = std::num::ParseIntError;

    fn try_from(text: String) -> Result<Id, Self::Error> {
        u64::from_str_radix(&text, 16).map(Id)
    }
}

/// All members and alarms of a cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Overview {
    /// The member that collected the overview. `hour` and `slow` describe this member.
    #[serde(rename = "self", skip_serializing_if = "Option::is_none")]
    pub collector: Option<Id>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster: Option<Id>,
    /// See [`identity::Ancestry::encode`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ancestry: Option<String>,
    /// See [`identity::Lineage::encode`].
    #[serde(rename = "history", skip_serializing_if = "Option::is_none")]
    pub lineage: Option<String>,
    /// Other clusters that were found while collecting, in addition to those in the reports.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub neighbors: Vec<Neighbor>,
    pub members: Vec<Member>,
    pub alarms: Vec<Alarm>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hour: Option<Vec<Sample>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slow: Option<Vec<SlowRequest>>,
    /// Each with its share of the size. Only for root, and only with a quota finding.
    #[serde(
        default,
        rename = "largestPrefixes",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub largest_prefixes: Vec<String>,
}

/// An entry of the member list, with the member's state.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Member {
    pub id: Id,
    /// Empty until the member has started, like `client_urls`.
    pub name: String,
    #[serde(rename = "peerURLs")]
    pub peer_urls: Vec<String>,
    #[serde(rename = "clientURLs")]
    pub client_urls: Vec<String>,
    /// The addresses at which clients reach `client_urls`, which may contain `0.0.0.0`.
    #[serde(default, rename = "dialURLs", skip_serializing_if = "Vec::is_empty")]
    pub dial_urls: Vec<String>,
    pub is_learner: bool,
    /// `None` if the member is unreachable.
    pub report: Option<Report>,
    /// The error of a direct request. If there is a report too, it came through a peer or another URL.
    pub error: Option<String>,
    /// Whether the member served a linearizable read, if one was attempted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub serves_reads: Option<bool>,
    /// Whether the other members reach it at its listed peer URLs, if they have tried.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub serves_peers: Option<bool>,
    /// The reason that the process at its address has no report.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waiting: Option<String>,
    /// The state of a member that has no report, from its process or its files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<MemberState>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<Cause>,
    /// From the probes of `quorate status`, which may know more than the report.
    #[serde(skip)]
    pub installation: Option<Installation>,
}

impl Member {
    /// The name, or the ID of a member that has no name yet.
    pub fn label(&self) -> String {
        match self.name.as_str() {
            "" => self.id.to_string(),
            name => name.to_owned(),
        }
    }

    /// Whether the member has a report that satisfies `test`.
    pub fn reports(&self, test: fn(&Report) -> bool) -> bool {
        self.report.as_ref().is_some_and(test)
    }

    /// The member's view of the witness.
    pub fn witness(&self) -> Option<&Witness> {
        self.report.as_ref()?.witness.as_ref()
    }

    /// `None` for etcd, and for most unreachable members.
    pub fn state(&self) -> Option<MemberState> {
        self.report
            .as_ref()
            .map_or(self.state, |report| report.state)
    }

    /// The member's own reason for not serving.
    pub(crate) fn cause(&self) -> Option<Cause> {
        let cause = self
            .report
            .as_ref()
            .map_or(&self.cause, |report| &report.cause);
        cause
            .clone()
            .or_else(|| self.state()?.reason().map(Cause::from))
    }

    /// Index of the last applied log entry.
    pub fn applied(&self) -> Option<u64> {
        self.report.as_ref()?.applied
    }
}

impl From<&pb::Member> for Member {
    fn from(member: &pb::Member) -> Member {
        Member {
            id: Id(member.id),
            name: member.name.clone(),
            peer_urls: member.peer_ur_ls.clone(),
            client_urls: member.client_ur_ls.clone(),
            is_learner: member.is_learner,
            ..Member::default()
        }
    }
}

/// The state of one member. Sizes are in bytes. etcd provides only some of the fields.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Report {
    /// Name and version, such as `etcd 3.6.0`.
    pub program: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<MemberState>,
    /// The facts behind the reason in `state`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<Cause>,
    /// The random ID of its lineage, once it has one.
    #[serde(rename = "history", skip_serializing_if = "Option::is_none")]
    pub lineage: Option<Id>,
    /// Term and index of the last log entry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_entry: Option<(u64, u64)>,
    /// Zero if the member has no leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leader: Option<Id>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub applied: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keys: Option<u64>,
    /// Keys of the v2 API, if there are any. `keys` counts only those of v3.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub v2_keys: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quota: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory_limit: Option<u64>,
    /// The part of the limit that other processes and files on tmpfs hold.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory_of_others: Option<u64>,
    /// Usage beyond what the data needs, if that is a large part of the limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory_freed_by_restart: Option<u64>,
    pub is_memory_short: bool,
    pub is_disk_full: bool,
    /// A WAL write or sync has been pending for several election timeouts.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_disk_stalled: bool,
    /// See [`cluster::RemoteCluster::can_acknowledge`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub can_acknowledge: Option<bool>,
    /// The member has not begun to serve clients.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_starting: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_read_replica: bool,
    /// Other hosts can use the member without a password or a certificate.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_open: bool,
    pub is_quarantined: bool,
    /// The member's data differs from a peer's, and no majority has decided which is correct.
    pub is_disputed: bool,
    /// Mean over the last minute, like `round_trip_seconds`.
    pub sync_seconds: Option<f64>,
    pub round_trip_seconds: Option<f64>,
    /// Counted since the member started, like `repaired_files`.
    pub corrupt_files: u64,
    pub repaired_files: u64,
    /// `None` (absent in JSON): unknown. `Some(None)` (`null`): backups are disabled.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    pub backups: Option<Option<Backups>>,
    /// Unix time at which the first of the member's certificates expires.
    pub certificate_expiry: Option<i64>,
    /// In seconds, if the member renews its certificates itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate_lifetime: Option<u64>,
    /// User and expiry of the issued client certificates that expire first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub client_certificates: Vec<(String, i64)>,
    /// Those of them that were renewed, but that clients may still use.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub undeployed_certificates: Vec<(String, i64)>,
    /// The first expiry among clients that are connected with a member's own files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub borrowed_certificate_expiry: Option<i64>,
    /// The expiry of the certificate with which the member connects to the witness.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub witness_certificate_expiry: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rotation: Option<Rotation>,
    /// `None` without a witness, and on a learner.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub witness: Option<Witness>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub installation: Option<Installation>,
    /// Empty unless they differ from the listed ones.
    #[serde(rename = "advertisedPeerURLs", skip_serializing_if = "Vec::is_empty")]
    pub advertised_peer_urls: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub neighbors: Vec<Neighbor>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notices: Vec<Notice>,
    /// The file that an operator can create to confirm that the member is new, while it waits for
    /// unreachable members to do so.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub confirmation_file: Option<String>,
    /// The options that should be equal on all members, by variable. Empty if unknown.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<String, String>,
}

/// Stands for a value in [`Report::settings`] that is set, but secret or unknown.
pub const HIDDEN: &str = "<not shown>";

fn present<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Option<Backups>>, D::Error> {
    Option::deserialize(from).map(Some)
}

impl Report {
    /// Whether an open peer connection is the only sign of the member. It may be hanging.
    pub fn is_empty(&self) -> bool {
        self.program.is_empty() && self.leader.is_none()
    }

    pub(crate) fn is_separate(&self) -> bool {
        self.notices.iter().any(|it| it.topic == Notice::SEPARATE)
    }

    /// Whether the member is known to have no leader.
    pub fn is_leaderless(&self) -> bool {
        self.leader == Some(Id(0))
    }
}

impl From<&pb::StatusResponse> for Report {
    fn from(status: &pb::StatusResponse) -> Report {
        Report {
            program: format!("etcd {}", status.version),
            leader: Some(Id(status.leader)),
            applied: Some(status.raft_applied_index),
            revision: status.header.map(|header| header.revision.to_string()),
            size: u64::try_from(status.db_size).ok(),
            quota: u64::try_from(status.db_size_quota).ok(),
            ..Report::default()
        }
    }
}

/// An unfinished rotation of the managed CAs.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Rotation {
    /// A former member may have the new CAs' keys.
    pub is_exposed: bool,
    /// Users with a certificate of an old CA that was not renewed.
    pub to_renew: Vec<String>,
    /// Users whose clients may still use a certificate of an old CA, although it was renewed.
    pub to_deploy: Vec<String>,
}

/// The state of a member's continuous backups.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Backups {
    /// Empty if unknown.
    pub url: String,
    pub is_encrypted: bool,
    pub is_uploading: bool,
    /// The latest restorable revision.
    pub revision: Option<String>,
    pub behind_seconds: f64,
    /// The delay that the configuration allows, if known.
    pub upload_interval_seconds: Option<f64>,
    /// Time since the last successful restore test.
    pub verified_seconds: Option<f64>,
    pub error: Option<String>,
    /// The kind of `error`, if retrying cannot end it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<BackupObstacle>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost: Option<LostData>,
    pub corruption: Option<String>,
    /// The repository has a timeline with data that this cluster lacks.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_conflicts: bool,
    /// The log index after which uploads continue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub position: Option<u64>,
    /// Start and end of the newest range that cannot be restored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gap: Option<(String, String)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub policy: Option<BackupPolicy>,
}

/// The reason that a leader does not try to upload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BackupObstacle {
    /// The repository is another cluster's.
    Foreign,
    /// The encryption options do not match the repository.
    Paused,
    #[serde(other)]
    Unknown,
}

/// The end of the backup timeline that a cluster left when it started over with less data.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LostData {
    pub timeline: u32,
    pub revision: String,
    pub index: u64,
}

/// The options by which a leader decides whether a change of keys or retention is deliberate.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BackupPolicy {
    /// Checksum of the public keys, or 0 without any.
    pub recipients: u32,
    /// Milliseconds of log, days and weeks.
    pub retention: [u64; 3],
    /// Whether the operator has set each of these.
    pub explicit_retention: [bool; 3],
}

/// A member's view of the witness, as of its last request to the store.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Witness {
    /// Empty if unknown.
    pub url: String,
    /// The member commits without the other one.
    pub is_alone: bool,
    /// The member would continue if the other one failed.
    pub is_ready: bool,
    /// The reason that the witness would not vote for the member, such as `out-of-sync`.
    pub problem: Option<String>,
    /// The store's last error.
    pub error: Option<String>,
}

/// A process that is not an ordinary member of this cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Neighbor {
    pub url: String,
    /// Zero if TLS has failed.
    pub cluster: Id,
    #[serde(rename = "history", skip_serializing_if = "Option::is_none")]
    pub lineage: Option<Id>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<String>,
    /// An upper bound in place of `revision`, from a member that waits before it replays its log.
    #[serde(rename = "revisionMax", skip_serializing_if = "Option::is_none")]
    pub revision_max: Option<String>,
    /// The client URLs of its cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub endpoints: Vec<String>,
    pub relation: Relation,
    /// The older of the two clusters can rejoin the newer one without `--discard-writes`.
    #[serde(
        default,
        rename = "isLossAccepted",
        skip_serializing_if = "std::ops::Not::not"
    )]
    pub is_loss_accepted: bool,
    /// The member that should run at the URL.
    pub listed: Option<Id>,
    /// Its cluster is new, and has never had a quorum.
    #[serde(
        default,
        rename = "isUnformed",
        skip_serializing_if = "std::ops::Not::not"
    )]
    pub is_unformed: bool,
    /// The peer URL of the reporting member, if the process waits with another cluster token.
    #[serde(rename = "tokenDiffersFrom", skip_serializing_if = "Option::is_none")]
    pub token_differs_from: Option<String>,
    /// The user has named it as an endpoint of this cluster.
    #[serde(skip)]
    pub is_endpoint: bool,
}

impl Neighbor {
    /// The value of [`Neighbor::is_loss_accepted`] for these two processes.
    pub fn accepts_loss(one: &identity::Process, other: &identity::Process) -> bool {
        cluster::loss::is_accepted(one, other) || cluster::loss::is_accepted(other, one)
    }
}

/// The cases of [`identity::Relation`] that need different advice.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Relation {
    Newer,
    Older,
    Rival,
    Duplicate,
    /// A separate cluster with the same cluster ID and member ID.
    Twin,
    /// This cluster does not trust its CA.
    Untrusted,
    /// Its CA is trusted, but it no longer trusts this cluster's.
    Distrusting,
    #[default]
    #[serde(other)]
    Unrelated,
}

impl From<identity::Relation> for Relation {
    fn from(relation: identity::Relation) -> Relation {
        use identity::Relation::*;
        match relation {
            Successor | Restored => Relation::Newer,
            Predecessor | Source => Relation::Older,
            // A separate cluster with the same ID.
            Rival | Same => Relation::Rival,
            Duplicate => Relation::Duplicate,
            Unrelated => Relation::Unrelated,
        }
    }
}

/// A logged problem that needs an operator.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Notice {
    pub topic: String,
    pub text: String,
    /// It does not degrade the cluster.
    pub is_advice: bool,
}

impl Notice {
    /// The topic of a stalled or full data directory.
    pub const DATA_DISK: &str = "data-disk";
    /// The topic of a file system that refuses writes for another reason than its free bytes.
    pub const DISK_LIMIT: &str = "disk-limit";
    /// The topic for [`identity::is_separate`], which has its own kind of finding.
    pub const SEPARATE: &str = "separate-cluster";
    /// The topic for [`crate::Kind::AddedAsNew`], which the rules find by themselves.
    pub const ADDED_AS_NEW: &str = "added-as-new";
    /// The topic for [`crate::Kind::ReleaseTooOld`].
    pub const OLD_RELEASE: &str = "old-release";
}

/// The body of status 503, from a process that cannot provide an overview yet.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Waiting {
    pub waiting: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<MemberState>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<Cause>,
    /// Only for a trusted client.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub installation: Option<Installation>,
    /// The cluster has never had a quorum, so there is nothing to recover.
    #[serde(
        default,
        rename = "isNewCluster",
        skip_serializing_if = "std::ops::Not::not"
    )]
    pub is_new_cluster: bool,
    /// A running cluster has added this member, which has bootstrapped a new one instead.
    #[serde(
        default,
        rename = "isAdded",
        skip_serializing_if = "std::ops::Not::not"
    )]
    pub is_added: bool,
    /// The peer URLs of this member and of a founder that has another cluster token.
    #[serde(rename = "tokenDiffers", skip_serializing_if = "Option::is_none")]
    pub token_differs: Option<(String, String)>,
}

impl From<String> for Waiting {
    fn from(waiting: String) -> Waiting {
        Waiting {
            waiting,
            ..Waiting::default()
        }
    }
}

/// An active alarm.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Alarm {
    pub member: Id,
    /// `NOSPACE` or `CORRUPT`.
    pub kind: String,
    /// The alarm is known to stop only its member, and not the cluster.
    #[serde(rename = "isQuarantine")]
    pub is_quarantine: bool,
}

impl Alarm {
    /// Parses the errors of the form `memberID:1 alarm:NOSPACE`. Unlike the `Alarm` RPC, `Status`
    /// needs no quorum and writes no log entry.
    pub fn in_status(status: &pb::StatusResponse) -> Vec<Alarm> {
        let parse = |text: &String| {
            let field = |name| text.split(' ').find_map(|word| word.strip_prefix(name));
            Some(Alarm {
                member: Id(field("memberID:").map_or(Some(0), |id| id.parse().ok())?),
                kind: field("alarm:")?.to_owned(),
                is_quarantine: false,
            })
        };
        status.errors.iter().filter_map(parse).collect()
    }
}

/// Counters and gauges at one point in time. Rates are differences between two samples.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Sample {
    /// Unix time.
    pub time: f64,
    pub reads: u64,
    pub writes: u64,
    /// Number of log syncs, and their total duration in seconds.
    pub syncs: (u64, f64),
    /// The same for round trips to peers.
    pub round_trips: (u64, f64),
    pub size: u64,
    pub memory: u64,
}

/// A request that exceeded the warning threshold.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SlowRequest {
    /// Unix time.
    pub time: f64,
    pub method: String,
    pub seconds: f64,
    pub cause: Option<String>,
}
