//! Prevents the removal of the only in-sync member, after which no leader could be elected.
//!
//! A check before the proposal is not enough, because the record may change before the commit. So a
//! leader appends a removal only while the remaining member is in sync, and a member whose log has
//! its own removal does not become the holder. If it became the holder before it got that entry, the
//! removal commits in a later term, which makes the remaining member electable (decision 0023).

use prost::Message as _;
use proto::raftpb::{ConfChange, ConfChangeType};
use raft::StateRole;
use raft::eraftpb::{Entry, EntryType};

use crate::raft_core::RaftCore;
use crate::raft_core::translate::entry_out;

impl RaftCore {
    pub(in crate::raft_core) fn is_unsafe_removal(&self, entry: &Entry) -> bool {
        let raft = &self.node.raft;
        let (Some(id), Some(state)) = (removed_by(entry), &self.witnessing) else {
            return false;
        };
        let context = self.witness_context(state);
        let status = state.protocol.status(&context);
        // Without a partner, the state rejects the removal of the last voter.
        raft.state == StateRole::Leader
            && !status.is_ready
            && (context.partner)
                .is_some_and(|partner| id == raft.id || (id == partner.id && !status.is_alone))
    }

    /// Whether an unapplied entry removes this leader or candidate.
    pub(super) fn is_own_removal_pending(&self) -> bool {
        let (raft, log) = (&self.node.raft, &self.node.raft.raft_log);
        let last = match raft.state {
            StateRole::Leader => raft.pending_conf_index,
            StateRole::Candidate => log.last_index(),
            StateRole::Follower | StateRole::PreCandidate => return false,
        };
        self.has_entry(log.applied, last, |entry| {
            removed_by(entry) == Some(raft.id)
        })
    }
}

fn removed_by(entry: &Entry) -> Option<u64> {
    if entry.get_entry_type() != EntryType::EntryConfChange {
        return None;
    }
    let change = ConfChange::decode(entry_out(entry).data?).ok()?;
    (change.r#type() == ConfChangeType::ConfChangeRemoveNode).then(|| change.node_id())
}
