//! Rejects membership changes that a cluster with a witness cannot complete.

use std::time::Instant;

use proto::error::{self, Code, RpcError};
use proto::raftpb::{ConfChange, ConfChangeType};
use state::membership::WITNESS_FORBIDS_THIRD;

use super::POLL;
use crate::Member;

const VOTER_NEEDED: RpcError = RpcError {
    code: Code::FailedPrecondition,
    text: "quorate: with a witness, a voting member can be removed only while it is down, through \
           the member that continues alone; stop it, or first run `quorate witness remove`",
};
const LEARNER_FIRST: RpcError = RpcError {
    code: Code::FailedPrecondition,
    text: "quorate: with a witness, add the member with --learner, then promote it",
};
pub(crate) const UNSUPPORTED: RpcError = RpcError {
    code: Code::FailedPrecondition,
    text: "quorate: the cluster has a witness, which etcd does not support; upgrade the member to \
           Quorate, or first run `quorate witness remove`",
};

/// Checks a change of an ordinary member, regardless of `--strict-reconfig-check`.
pub(crate) async fn check(member: &Member, change: &ConfChange) -> Result<(), &'static RpcError> {
    let id = change.node_id();
    let view = member.view.load_full();
    let members = view.members();
    let Some(witness) = members.witness() else {
        return Ok(());
    };

    let voters = members
        .members
        .values()
        .filter(|one| !one.is_learner)
        .count();
    let is_learner = members.get(id).map(|target| target.is_learner);
    let is_promotion = replica::members::is_promotion(change);

    match change.r#type() {
        _ if id == witness.id => Err(&error::MEMBER_NOT_FOUND),
        ConfChangeType::ConfChangeRemoveNode if is_learner == Some(false) => {
            drop(view);
            let is_allowed = id != member.member_id && continues_without(member, id).await;
            is_allowed.then_some(()).ok_or(&VOTER_NEEDED)
        }
        // The state rejects it with etcd's error.
        ConfChangeType::ConfChangeAddNode if is_promotion && is_learner != Some(true) => Ok(()),
        ConfChangeType::ConfChangeAddNode if voters >= 2 => Err(&WITNESS_FORBIDS_THIRD),
        // Whether a member supports the witness is unknown until it has started.
        ConfChangeType::ConfChangeAddNode if !is_promotion => Err(&LEARNER_FIRST),
        ConfChangeType::ConfChangeAddNode => match member.witness.is_supported_by(id) {
            Some(true) => Ok(()),
            Some(false) => Err(&UNSUPPORTED),
            None => Err(&error::LEARNER_NOT_READY),
        },
        _ => Ok(()),
    }
}

/// Waits for a failover that may be in progress. The remaining voter must hold the record, or it
/// might never get the witness's vote.
async fn continues_without(member: &Member, other: u64) -> bool {
    let begun = Instant::now();
    let election = member.settings().election_timeout;
    while !member.raft.leads_alone() {
        let limit = member
            .connected_for(other)
            .map_or(4 * election, |_| election / 2);
        if begun.elapsed() > limit {
            return false;
        }
        tokio::time::sleep(POLL).await;
    }
    true
}
