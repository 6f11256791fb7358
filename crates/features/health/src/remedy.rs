//! The remedy for each reason why a member does not serve. Logs, exit messages, `quorate status` and
//! the console all take their recovery commands from here.

use std::fmt;

use cluster::state::{Cause, Reason};
use serde::Serialize;

use crate::{Installation, Remedy};

/// A remedy, with its text and commands for one installation.
#[derive(Clone, Debug, Serialize)]
pub struct Advice {
    pub remedy: Remedy,
    #[serde(rename = "advice")]
    pub text: String,
    /// Shell commands, in order.
    pub commands: Vec<String>,
    /// The other choice, if only the operator can know which one is right.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alternative: Option<Box<Advice>>,
}

/// One line, for logs.
impl fmt::Display for Advice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)?;
        if !self.commands.is_empty() {
            write!(f, " Run `{}`.", self.commands.join("`, then `"))?;
        }
        match &self.alternative {
            Some(other) => write!(f, " {other}"),
            None => Ok(()),
        }
    }
}

/// The actions that return a member to service.
pub fn remedy(cause: &Cause, installation: &Installation) -> Advice {
    let values = std::slice::from_ref(&installation.name);
    let advise = |remedy| installation.advise(remedy, values, &cause.endpoints);
    let (first, second) = choices(cause.reason);
    let mut alternative = second.map(advise);
    if let Some(discard) = &mut alternative
        && is_conflict(cause.reason)
        && !needs_consent(cause.reason)
    {
        discard.commands = installation.checked_rejoin(&cause.endpoints);
    }
    Advice {
        alternative: alternative.map(Box::new),
        ..advise(first)
    }
}

/// The message for a log or an exit: the facts, then the remedy.
pub fn explain(cause: &Cause, installation: &Installation) -> String {
    use Remedy::{AwaitStart, FixAndRestart, RepairDisk, StartAgain, StartFounders};

    // These details already say what to do, and some must end as etcd's messages do.
    let advice = remedy(cause, installation);
    if matches!(
        advice.remedy,
        AwaitStart | FixAndRestart | RepairDisk | StartAgain | StartFounders
    ) || cause.reason == Reason::Removed
    {
        return cause.detail.clone();
    }
    format!("{}. {advice}", cause.detail.trim_end_matches('.'))
}

/// The remedy and its alternative. Between two histories, the first keeps the member's data.
pub(crate) fn choices(reason: Reason) -> (Remedy, Option<Remedy>) {
    use Reason::*;
    use Remedy::*;

    match reason {
        Founders => (StartFounders, None),
        NoQuorum => (AwaitQuorum, None),
        NoPeers => (StartPeersOrRecover, None),
        EarlierCluster => (StartPeersOrRecover, Some(StartAnew)),
        AsideLimit => (DeleteOldData, None),
        RestoreFailed => (RecoverManually, None),
        FounderOptions | NotAdmitted | TwoClusters | Restoring | Held | WitnessOutage
        | Restarting => (AwaitStart, None),

        BesideRestore => (OverrideRestore, Some(DiscardMemberData)),
        OtherLineage | OtherCluster | Diverged => (KeepMemberData, Some(DiscardMemberData)),
        RestoredAlone => (RestoreAll, Some(DiscardMemberData)),
        Moved | Copy => (RetireCopy, None),

        Disputed => (ResolveDispute, None),
        Inconsistent => (CompareThenRejoin, None),
        Quarantined | Unlisted => (Rejoin, None),
        DiskStalled | DiskReadOnly => (RepairDisk, None),
        Learner => (Promote, None),

        Removed | Left => (AddAgain, None),
        Replaced | DataLost | RolledBack | Fenced => (Rejoin, Some(RemoveFence)),
        Corrupt => (Rejoin, Some(RestoreData)),
        DataGone => (PutDataBack, Some(Rejoin)),
        UnfinishedRecovery => (FinishRecovery, None),

        NothingToForce | OnlyBackup | Bootstrap | SiblingDirectory | DataUnusable | Locked
        | DiskFailed | DiskFull | OverQuota | OutOfMemory | Config | Listen | System | Internal => {
            (FixAndRestart, None)
        }
        Requested => (StartAgain, None),
        Unknown => (SeeLog, None),
    }
}

/// Whether the member holds one of two histories, between which the operator must choose.
pub(crate) fn is_conflict(reason: Reason) -> bool {
    choices(reason).1 == Some(Remedy::DiscardMemberData)
}

/// Whether a rejoin after this conflict needs `--discard-writes`. In the other conflicts, the member
/// has no writes of its own, or a restore has already given them up.
fn needs_consent(reason: Reason) -> bool {
    matches!(reason, Reason::OtherLineage | Reason::Diverged)
}
