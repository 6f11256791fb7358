//! The steps of a start, and every reason why a member does not serve.
//!
//! The names appear in metrics, reports and the file `stopped`, and must not change.

use serde::{Deserialize, Serialize};
use storage::fault::{Diagnosis, Fault, FaultKind};

/// Defines an enum from rows of variant, name and summary. One variant must be `Unknown`.
macro_rules! named {
    ($(#[$doc:meta])* $type:ident { $($variant:ident $name:literal $summary:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(from = "String", into = "String")]
        pub enum $type {
            $(#[doc = $summary] $variant,)*
        }

        impl $type {
            pub const ALL: [$type; [$($name),*].len()] = [$(Self::$variant),*];

            /// A stable identifier.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }

            /// A clause about the member that reveals no address or path.
            pub fn summary(self) -> &'static str {
                match self {
                    $(Self::$variant => $summary,)*
                }
            }

            /// Returns `Unknown` for a name of a later release.
            pub fn from_name(name: &str) -> Self {
                Self::ALL.into_iter().find(|known| known.name() == name).unwrap_or(Self::Unknown)
            }
        }

        impl From<String> for $type {
            fn from(name: String) -> Self {
                Self::from_name(&name)
            }
        }

        impl From<$type> for String {
            fn from(value: $type) -> String {
                value.name().to_owned()
            }
        }
    };
}

named! {
    /// The steps of a start, in order. A member skips those that do not apply to it.
    Step {
        OpeningData "opening-data" "it is opening its data",
        CheckingHistory "checking-history" "it is checking its history with the other members",
        CatchingUp "catching-up" "it is looking for a leader, or catching up with it",
        UpdatingAddress "updating-address" "it is updating its address in the member list",
        Forming "forming" "the new cluster is still forming",
        ComparingData "comparing-data" "it is comparing its data with the other members",
        EnablingAuth "enabling-auth" "it is enabling authentication",
        Unknown "unknown" "it is starting",
    }
}

named! {
    /// Why a member waits, withholds a service, or has stopped.
    Reason {
        // Waits of automatic membership.
        Founders "founders" "a new cluster needs all its initial members",
        FounderOptions "founder-options" "the initial members have different options",
        NoQuorum "no-quorum" "the cluster has no quorum",
        NoPeers "no-peers" "it has lost its data, and no member of its cluster responds",
        Unlisted "unlisted" "it has lost its data, and the cluster does not list its address",
        NotAdmitted "not-admitted" "the leader has not admitted it",
        EarlierCluster "earlier-cluster" "a cluster has existed, but none of its members responds",
        OtherCluster "other-cluster" "another cluster runs at the addresses of its peers",
        TwoClusters "two-clusters" "two clusters respond at the addresses of its peers",
        AsideLimit "aside-limit" "its volume holds too much data of former members",
        Restoring "restoring" "it is restoring the newest backup",
        RestoreFailed "restore-failed" "it cannot read or restore the backups",

        // Other waits.
        BesideRestore "beside-restore" "a restored copy of its cluster runs at a peer's address",
        OtherLineage "other-history" "its peers have another lineage",
        Moved "moved" "its peers list it at another address",
        Held "held" "a command in its pod has stopped it, and it starts when that command ends",

        // Conditions of a running member.
        Disputed "disputed" "its data differs from another member's, and no majority shows which is right",
        Inconsistent "inconsistent" "a comparison or a CORRUPT alarm shows that its data may be wrong",
        Quarantined "quarantined" "it is quarantined, because its data differs from that of a majority",
        DiskStalled "disk-stalled" "the disk is stalled or full, so it serves only stale reads",
        DiskReadOnly "disk-read-only" "the disk is stalled or full, so it serves only reads",
        WitnessOutage "witness-outage" "it has no leader, and cannot get the witness's vote",
        Learner "learner" "it is a learner",

        // Stops because of its membership or history.
        Removed "removed" "it was removed from its cluster",
        Left "left" "it has left its cluster",
        Replaced "replaced" "a recovery has replaced its cluster",
        Copy "copy" "it runs on a copy of another member's data",
        DataLost "data-lost" "it has started before, but its data is lost",
        RolledBack "rolled-back" "its data directory was emptied, replaced or rolled back",
        Diverged "diverged" "it has committed entries that its cluster lacks",
        RestoredAlone "restored-alone" "it was restored, but the other members were not",
        Fenced "fenced" "an earlier start has fenced it",
        NothingToForce "nothing-to-force" "--force-new-cluster is set, but it has no data",
        OnlyBackup "only-backup" "its data directory is a backup that belongs to no cluster",
        UnfinishedRecovery "unfinished-recovery" "a recovery of its data was interrupted",
        Bootstrap "bootstrap" "it cannot create or join a cluster",

        // Stops because of its data or its machine.
        Corrupt "corrupt" "its data is corrupt or incomplete",
        DataGone "data-gone" "its data directory was deleted, moved or replaced while it ran",
        SiblingDirectory "sibling-directory" "its data seems to be in another directory",
        DataUnusable "data-unusable" "it cannot use its data directory",
        Locked "locked" "another process uses its data directory",
        DiskFailed "disk-failed" "a disk operation has failed",
        DiskFull "disk-full" "its disk is full",
        OverQuota "over-quota" "the cluster's data exceeds its quota",
        OutOfMemory "out-of-memory" "its data needs more memory than it may use",
        Config "config" "an option, or a file that an option names, is invalid",
        Listen "listen" "it cannot listen on one of its addresses",
        System "system" "the operating system has refused a resource",
        Internal "internal" "an internal error has occurred",
        Restarting "restarting" "it is reopening its data",
        Requested "requested" "it was stopped on request",

        Unknown "unknown" "it reports a reason that this release does not know",
    }
}

/// A reason, with the facts of one occurrence. `health::remedy` adds the recovery commands.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{detail}")]
pub struct Cause {
    pub reason: Reason,
    /// The message for the operator. It may name addresses and paths.
    #[serde(default)]
    pub detail: String,
    /// Client URLs of the cluster that the member could join, if its options may not lead there.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub endpoints: Vec<String>,
}

impl Cause {
    pub fn new(reason: Reason, detail: impl Into<String>) -> Cause {
        Cause {
            reason,
            detail: detail.into(),
            endpoints: Vec::new(),
        }
    }

    #[must_use]
    pub fn with_endpoints(self, endpoints: Vec<String>) -> Cause {
        Cause { endpoints, ..self }
    }
}

impl From<Reason> for Cause {
    fn from(reason: Reason) -> Cause {
        Cause::new(reason, reason.summary())
    }
}

impl From<Fault> for Cause {
    fn from(fault: Fault) -> Cause {
        let reason = match fault.diagnosis() {
            Some(Diagnosis::Corrupt) => Reason::Corrupt,
            Some(Diagnosis::LogLost) => Reason::DataLost,
            Some(Diagnosis::RolledBack) => Reason::RolledBack,
            Some(Diagnosis::Diverged) => Reason::Diverged,
            Some(Diagnosis::RestoredAlone) => Reason::RestoredAlone,
            Some(Diagnosis::Removed) => Reason::Removed,
            Some(Diagnosis::OnlyBackup) => Reason::OnlyBackup,
            None => reason_of(fault.kind()),
        };
        Cause::new(reason, fault.facts())
    }
}

/// Without a diagnosis, nothing shows that replacing the data would be right.
fn reason_of(kind: FaultKind) -> Reason {
    match kind {
        FaultKind::SyncFailed | FaultKind::WriteFailed | FaultKind::ReadOnly => Reason::DiskFailed,
        FaultKind::NoSpace => Reason::DiskFull,
        FaultKind::ReadFailed
        | FaultKind::Corrupted
        | FaultKind::Gap
        | FaultKind::Format
        | FaultKind::Identity
        | FaultKind::Permission => Reason::DataUnusable,
        FaultKind::Locked => Reason::Locked,
        FaultKind::NoMemory => Reason::OutOfMemory,
        FaultKind::Reopen => Reason::Restarting,
        FaultKind::Panic => Reason::Internal,
    }
}
