//! Decides whether the other voters have a restarted member's last committed entry.

use serde::{Deserialize, Serialize};

use super::Stored;
use crate::Voters;

/// Whether another member has an entry that this one has committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Coverage {
    /// It has applied an entry of at least this index and term.
    Reached,
    /// It has not, although a quorum has confirmed that it is up to date.
    Missing,
    /// It has not, but it may be behind.
    Unconfirmed,
}

/// One voter's reply. Each text is its address and the error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CoverageReply {
    Known(Coverage),
    /// It runs etcd, or cannot call this member back.
    Declined,
    /// It does not list this member. It may be behind, so that is no evidence.
    UnknownSender(String),
    /// It has another cluster ID or lineage, so its reply is no more evidence than silence.
    Foreign(String),
    Silent(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The replies do not show that the cluster lacks the entry.
    Shared,
    /// A majority lacks it, but has no leader yet.
    Doubtful,
    /// A member that a quorum has confirmed lacks it.
    Diverged,
}

/// Whether further replies cannot change the verdict. Each reply comes with the ID of its member.
pub fn is_confirmed(stored: &Stored, replies: &[(u64, CoverageReply)]) -> bool {
    let reached = replies
        .iter()
        .filter(|(_, reply)| *reply == CoverageReply::Known(Coverage::Reached));
    is_majority_with_self(
        reached.count(),
        Voters::of(&stored.members, |_| true).members,
    )
}

fn is_majority_with_self(others: usize, voters: usize) -> bool {
    others > 0 && Voters::new(voters, others + 1).has_data_majority()
}

/// A majority outweighs a member that lacks the entry, because that member may have diverged itself.
pub(super) fn judge(coverages: &[Coverage], voters: usize) -> Verdict {
    let count = |wanted| coverages.iter().filter(|found| **found == wanted).count();
    if is_majority_with_self(count(Coverage::Reached), voters) {
        Verdict::Shared
    } else if coverages.contains(&Coverage::Missing) {
        Verdict::Diverged
    } else if Voters::new(voters, count(Coverage::Unconfirmed)).has_data_majority() {
        Verdict::Doubtful
    } else {
        Verdict::Shared
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_member_cannot_fence_another_against_a_majority() {
        use Coverage::{Missing, Reached, Unconfirmed};
        for (coverages, voters, expected) in [
            (&[Missing, Reached][..], 3, Verdict::Shared),
            (&[Missing, Reached, Reached], 5, Verdict::Shared),
            (&[Missing], 3, Verdict::Diverged),
            (&[Reached, Missing, Missing, Missing], 5, Verdict::Diverged),
            (&[Unconfirmed, Unconfirmed], 3, Verdict::Doubtful),
            (&[Unconfirmed], 3, Verdict::Shared),
        ] {
            assert_eq!(judge(coverages, voters), expected, "{coverages:?}");
        }
    }
}
