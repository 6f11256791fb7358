//! The refusals and failures of the commands that change this machine's membership.

use std::path::PathBuf;

use cli::CommandError;
use cluster::admission;
use cluster::loss::Loss;

const SET_ASIDE: &str = "run this again with --set-aside, which keeps the data";

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("these options start a proxy or have --force-new-cluster; correct them first")]
    NotAMember,
    #[error("--initial-advertise-peer-urls has URLs of two members, {0:x} and {1:x}; correct it")]
    AmbiguousUrls(u64, u64),
    #[error(
        "--initial-advertise-peer-urls has only addresses that other machines cannot reach; pass \
         the member's options to this command"
    )]
    LoopbackUrls,
    #[error(
        "member {id:x} has the name {name}, but other peer URLs ({urls}). If it is the lost one, \
         run `etcdctl member remove {id:x}` first; if not, correct --name"
    )]
    NameTaken { id: u64, name: String, urls: String },
    #[error(
        "the cluster lists this member's name with other peer URLs; correct --data-dir or \
         --initial-advertise-peer-urls"
    )]
    ListedElsewhere,
    #[error("the member would not start: {}", .0.join("; "))]
    WouldNotStart(Vec<String>),

    #[error("{0} holds {1}")]
    Directory(PathBuf, Content),
    #[error("another process uses {0}; stop it first")]
    InUse(PathBuf),
    #[error("another process has changed the data directory; run this again")]
    DirectoryChanged,
    #[error("the member is alive: it responds at {0}. To replace it anyway, stop it first")]
    Alive(String),
    #[error(
        "member {0:x} is running at {1}, which is not its address. Stop that process, and move its data directory here"
    )]
    Elsewhere(u64, String),
    #[error("member {0:x} is running, but not from {1}; run this on its machine, with its options")]
    Copy(u64, PathBuf),
    #[error("etcd.service is running or about to restart; run `systemctl stop etcd` first")]
    ServiceActive,

    #[error(
        "{0}. Specify the client URLs of the other members with --endpoints. If none is left, run \
         `quorate recover`"
    )]
    NoEndpoints(String),
    #[error(
        "the other members run as separate clusters. Stop all but the one to join, or name it \
         with --endpoints"
    )]
    SeparateClusters,
    #[error(
        "no other member responds; check this member's options, or give the client URLs of the \
         others with --endpoints"
    )]
    NoOtherMember,
    #[error(
        "no member is reachable at its client URL ({0}); check --endpoints, --cacert, --cert and \
         --key"
    )]
    Unreachable(String),
    #[error(
        "no other member responds at its peer URL ({}). If a member's address has changed, run \
         `etcdctl member update ID --peer-urls=URL` for it; otherwise check the network, and the \
         peer certificates",
        .0.join("; ")
    )]
    PeersUnreachable(Vec<String>),
    #[error(
        "the other members have no quorum ({0}). Start the members that are down, and run this \
         again. If a majority is permanently lost, as with one of two members and no witness, run \
         `quorate recover` on a surviving member"
    )]
    NoQuorum(String),
    #[error("the cluster denied access ({0}); specify a user with the root role with --user")]
    Denied(String),
    #[error(
        "the endpoints belong to cluster {0:x}, but a member of --initial-cluster to cluster \
         {1:x}; correct one of them, or stop all members of a replaced cluster"
    )]
    TwoClusters(u64, u64),
    #[error(
        "nothing was changed, because {0}. To keep those writes, stop the other cluster's members. \
         Then start this member, or run `quorate recover` here if it has no quorum, and rejoin the \
         others. To lose the writes, add --set-aside --discard-writes"
    )]
    LosesWrites(Loss),
    #[error(
        "the members at {0} and {1} have one cluster ID, but different lineages. Stop the one \
         that you give up, and run this again"
    )]
    TwoLineages(String, String),
    #[error(
        "the member at {url} is etcd {version}, and its cluster does not support learners; replace \
         this member with that release of etcd"
    )]
    OldEtcd { url: String, version: String },

    #[error(transparent)]
    Admission(#[from] admission::Refusal),
    #[error(
        "this member is the last voter, so it cannot leave. Add another member first, or just stop \
         this one to shut the cluster down"
    )]
    LastVoter,
    #[error(
        "the remaining member would depend on the witness; first run `quorate witness remove` \
         while both members are running. If this one cannot run, first run `etcdctl member remove \
         {0:x}` on the other"
    )]
    HasWitness(u64),
    #[error(
        "the remaining members would have no quorum: {running} of {voters} voters running with a \
         working disk. Start, repair or remove the others first"
    )]
    NeededForQuorum { running: usize, voters: usize },

    #[error("cannot transfer the leadership ({0}); run `etcdctl move-leader`, and then this again")]
    NotTransferred(String),
    #[error("member {0:x} was not removed: {1}")]
    NotRemoved(u64, String),
    #[error(
        "the member was not added: {0}. Start or remove the members that are down, and run this \
         again"
    )]
    NotAdded(String),
    #[error(
        "the member at {0} has not applied the membership change; repair or stop it, and run this \
         again"
    )]
    NotApplied(String),
    /// A step on this machine has failed: on its files, its service or its learner.
    #[error("{0}")]
    Local(String),
}

/// Unexpected data in the member's directory.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Content {
    #[error(
        "member {0:x}, which has other peer URLs ({1}); correct --data-dir and --wal-dir, or \
         --initial-advertise-peer-urls"
    )]
    OtherUrls(u64, String),
    #[error(
        "member {0:x}, but the peer URLs are those of member {1:x}; correct --data-dir or \
         --initial-advertise-peer-urls"
    )]
    OtherMember(u64, u64),
    #[error(
        "member {0:x}, which belongs to the cluster; start it as usual. If its data is corrupt, \
         {SET_ASIDE}"
    )]
    Valid(u64),
    #[error("member {0:x}, which was removed; {SET_ASIDE}")]
    Removed(u64),
    #[error("a member of cluster {0:x}, not of {1:x}. If it is the right directory, {SET_ASIDE}")]
    OtherCluster(u64, u64),
    #[error("another lineage than the cluster's. If it is the right directory, {SET_ASIDE}")]
    OtherLineage,
    #[error("a member of cluster {0:x}, but the endpoints belong to cluster {1:x}")]
    OtherEndpoints(u64, u64),
    #[error(
        "data without a log that can be read. If --data-dir and --wal-dir are right, {SET_ASIDE}"
    )]
    Unreadable,
}

impl From<String> for Error {
    fn from(why: String) -> Error {
        Error::Local(why)
    }
}

impl From<Error> for CommandError {
    fn from(why: Error) -> CommandError {
        why.to_string().into()
    }
}
