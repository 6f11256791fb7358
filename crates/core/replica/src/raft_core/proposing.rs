//! Gathers proposals, so that they travel in few messages.

use raft::{StateRole, eraftpb};

use super::translate::wrap_change;
use super::{MESSAGE_BYTES_MAX, RaftCore};

/// Most bytes of entries proposed at once. They must fit into one message.
const PROPOSED_BYTES_MAX: u64 = MESSAGE_BYTES_MAX / 8 * 7;
/// More bytes than this gain nothing from waiting for further proposals.
const DEFERRED_BYTES_MAX: u64 = PROPOSED_BYTES_MAX * 3 / 4;

impl RaftCore {
    /// Proposes an entry, together with the others of this step. It is lost without a leader, or
    /// while the leader hands over.
    pub(crate) fn propose(&mut self, data: Vec<u8>) {
        self.add_proposal(eraftpb::Entry {
            data: data.into(),
            ..Default::default()
        });
    }

    /// Proposes a membership change in etcd's encoding. `checked_at` makes it conditional.
    pub(crate) fn propose_change(&mut self, data: Vec<u8>, checked_at: Option<u64>) {
        let mut entry = eraftpb::Entry::default();
        entry.set_entry_type(eraftpb::EntryType::EntryConfChange);
        entry.data = wrap_change(data.into());
        entry.index = checked_at.unwrap_or(0);
        self.add_proposal(entry);
    }

    /// Whether the gathered proposals wait for a later step. Only those of a leader may, so that no
    /// proposal waits twice.
    pub(super) fn holds_proposals(&self) -> bool {
        self.are_proposals_deferred
            && !self.are_proposals_urgent
            && self.node.raft.state == StateRole::Leader
    }

    /// Sets whether [`RaftCore::ready`] leaves out the deferrable proposals.
    pub(crate) fn defer_proposals(&mut self, are_deferred: bool) {
        self.are_proposals_deferred = are_deferred;
    }

    /// Puts the gathered proposals into the next ready in any case.
    pub(crate) fn expedite_proposals(&mut self) {
        assert!(!self.proposed.is_empty(), "nothing was proposed");
        self.are_proposals_urgent = true;
    }

    pub(super) fn add_proposal(&mut self, entry: eraftpb::Entry) {
        let Some(entry) = self.hold_change(entry) else {
            return;
        };

        let bytes = entry.data.len() as u64 + 64;
        if self.proposed_bytes + bytes > PROPOSED_BYTES_MAX {
            self.propose_all();
        }
        self.proposed_bytes += bytes;
        self.are_proposals_urgent |=
            super::is_change(&entry) || self.proposed_bytes > DEFERRED_BYTES_MAX;
        self.proposed.push(entry);
    }

    /// Hands the gathered proposals to raft. Call it before anything that may change the leader:
    /// some are for this leader only and must not reach the next one.
    pub(super) fn propose_all(&mut self) {
        if self.proposed.is_empty() {
            return;
        }
        assert!(
            self.proposed_bytes <= PROPOSED_BYTES_MAX || self.proposed.len() == 1,
            "proposals fit into one message"
        );
        self.proposed_bytes = 0;
        self.are_proposals_urgent = false;

        let mut message = eraftpb::Message::default();
        message.set_msg_type(eraftpb::MessageType::MsgPropose);
        message.from = self.node.raft.id;
        message.entries = std::mem::take(&mut self.proposed).into();
        let _ = self.node.raft.step(message);
    }
}
