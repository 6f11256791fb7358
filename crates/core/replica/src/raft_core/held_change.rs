//! Holds a membership change that the leader cannot append yet.
//!
//! Raft drops a change until the leader has applied the previous one, or the whole log of its
//! predecessor. A follower may apply a change first, so even a client that waits for each response
//! could time out. Holding the change is equivalent to a network delay.
//!
//! A change that arrives while another is uncommitted is still dropped, because it was checked
//! against a membership that is about to be replaced.
//!
//! A conditional change carries the log index at which its proposer checked it, in the entry's own
//! index, which every Raft leader overwrites. This leader drops it if its log has a later change. The
//! proposer learns that when it applies the later change, so no message is needed.

use raft::eraftpb::Entry;
use raft::{GetEntriesContext, StateRole};

use super::{RaftCore, is_change};

/// Election timeouts after which a held change is dropped.
const HOLD_TIMEOUTS: usize = 4;

pub(super) struct HeldChange {
    entry: Entry,
    ticks_left: usize,
}

impl RaftCore {
    /// Returns the entry if it may be proposed now. Otherwise drops it, or holds it in place of an
    /// earlier one.
    pub(super) fn hold_change(&mut self, entry: Entry) -> Option<Entry> {
        if is_change(&entry) && self.is_overtaken(&entry) {
            return None;
        }
        if !is_change(&entry) || !self.must_hold(&entry) {
            return Some(entry);
        }
        let ticks_left = HOLD_TIMEOUTS * self.election_ticks;
        self.held_change = Some(HeldChange { entry, ticks_left });
        None
    }

    pub(super) fn tick_held_change(&mut self) {
        self.retry_held_change();
        self.held_change.take_if(|held| {
            held.ticks_left -= 1;
            held.ticks_left == 0
        });
    }

    pub(super) fn retry_held_change(&mut self) {
        let Some(held) = self.held_change.take() else {
            return;
        };
        if self.must_hold(&held.entry) {
            self.held_change = Some(held);
        } else {
            self.add_proposal(held.entry);
            self.propose_all();
        }
    }

    /// An upper bound for the index of the last committed change. It is exact for changes since the
    /// start or the last snapshot.
    pub(crate) fn last_change(&self) -> u64 {
        self.last_change
    }

    /// Whether `change` is conditional, and this leader's log has another change after its check.
    fn is_overtaken(&self, change: &Entry) -> bool {
        let raft = &self.node.raft;
        let checked_at = change.index;
        let applied = checked_at.max(raft.raft_log.applied);
        raft.state == StateRole::Leader
            && checked_at != 0
            && (checked_at < self.last_change
                || self.has_entry(applied, raft.pending_conf_index, is_change))
    }

    fn must_hold(&self, change: &Entry) -> bool {
        let raft = &self.node.raft;
        let awaits_apply = raft.state == StateRole::Leader
            && raft.has_pending_conf()
            && !self.has_entry(raft.raft_log.committed, raft.pending_conf_index, is_change);
        awaits_apply || self.is_unsafe_removal(change)
    }

    /// Whether the log has a matching entry with an index above `after` and up to `last`.
    pub(super) fn has_entry(
        &self,
        after: u64,
        last: u64,
        matches: impl Fn(&Entry) -> bool,
    ) -> bool {
        let log = &self.node.raft.raft_log;
        let last = last.min(log.last_index());
        let context = GetEntriesContext::empty(false);
        last > after
            && (log.slice(after + 1, last + 1, None, context))
                .is_ok_and(|entries| entries.iter().any(matches))
    }
}
