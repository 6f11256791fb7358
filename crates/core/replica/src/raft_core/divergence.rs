//! Detects members with different histories, as after a rollback of some members' disks.
//!
//! Raft assumes that a committed entry is never lost, so a follower acknowledges everything up to
//! its commit index without comparing it. These checks restore the invariant that a member follows,
//! and reads through, only a leader whose log contains its committed entries. None of them can stop
//! a member within one history. Decision 0010 lists the cases that they miss.

use std::collections::BTreeMap;

use proto::raftpb;
use raft::StateRole;
use raft::eraftpb::{Entry, Message, MessageType};
use storage::planted;

use super::RaftCore;
use super::translate::entry_out;
use crate::lost_log::BOOTSTRAP_TERM;

#[derive(Default)]
pub(super) struct Divergence {
    /// The commit index when this member last requested a read index.
    pub read_floor: u64,
    /// Term and index of each follower's acknowledgement beyond this leader's log. At most one for
    /// each member.
    followers: BTreeMap<u64, (u64, u64)>,
    /// A follower that the last message has added to `followers`.
    unreported: Option<u64>,
    /// Term and ID of the last known leader, and the ticks for which it still excludes a rival.
    leader: (u64, u64),
    leader_ticks: usize,
}

impl RaftCore {
    /// Whether the sender is a second leader of this term. A member stays with the leader that it
    /// knows, so the one without a majority steps down, and then finds its conflict as a follower.
    pub(crate) fn is_from_rival_leader(&self, message: &raftpb::Message) -> bool {
        use raftpb::MessageType as T;
        let raft = &self.node.raft;
        let (term, leader) = if self.has_leader() || self.divergence.leader_ticks == 0 {
            (raft.term, raft.leader_id)
        } else {
            self.divergence.leader
        };

        matches!(
            message.r#type(),
            T::MsgApp | T::MsgHeartbeat | T::MsgSnap | T::MsgTimeoutNow
        ) && message.term() == raft.term
            && term == raft.term
            && ![raft::INVALID_ID, message.from()].contains(&leader)
    }

    /// Remembers a lost leader until a rival without a majority must have stepped down. Otherwise
    /// one needless pre-vote would let that rival stop this member.
    pub(super) fn tick_known_leader(&mut self) {
        let raft = &self.node.raft;
        if raft.state == StateRole::Follower && self.has_leader() {
            self.divergence.leader = (raft.term, raft.leader_id);
            self.divergence.leader_ticks = 2 * self.election_ticks;
        } else {
            self.divergence.leader_ticks = self.divergence.leader_ticks.saturating_sub(1);
        }
    }

    /// The index of an entry of this member that the sender, a current leader, provably lacks.
    pub(crate) fn conflict_with(&self, message: &raftpb::Message) -> Option<u64> {
        let raft = &self.node.raft;
        if message.to() != raft.id || message.term() < raft.term {
            return None;
        }
        match message.r#type() {
            raftpb::MessageType::MsgApp => {
                let entries = &message.entries[..];
                planted!(AppendedEntriesNotCompared: entries = &entries[..0]);
                let last = raft.raft_log.last_index();
                let mut overlap = entries.iter().take_while(|entry| entry.index() <= last);
                self.conflict_at(message.index(), message.log_term())
                    .or_else(|| overlap.find_map(|entry| self.conflict_with_entry(entry)))
            }
            raftpb::MessageType::MsgSnap => {
                let (index, term) = crate::snapshots::position(message);
                self.conflict_at(index, term)
            }
            _ => None,
        }
    }

    /// The index of a committed entry that no log with `term` at `index` can contain.
    fn conflict_at(&self, index: u64, term: u64) -> Option<u64> {
        let (committed, committed_term) = self.committed();
        if term == 0 || committed_term == 0 {
            return None;
        }

        // Terms never decrease along a log, so the commit term also decides for entries that are
        // compacted or not received yet.
        if index > committed {
            return (term < committed_term).then_some(committed);
        }
        match self.node.raft.raft_log.term(index) {
            Ok(own) if own != 0 => (own != term).then_some(index),
            _ => (term > committed_term).then_some(index),
        }
    }

    /// Rolled-back members can use a term twice, so equal positions need not mean equal entries.
    /// Bootstrap entries are exempt, because each member encodes its own.
    fn conflict_with_entry(&self, entry: &raftpb::Entry) -> Option<u64> {
        let index = entry.index();
        let differs =
            |own: &Entry| own.term == entry.term() && entry_out(own).data() != entry.data();
        let is_replaced = entry.term() > BOOTSTRAP_TERM
            && self.has_entry(index.saturating_sub(1), index, differs);
        self.conflict_at(index, entry.term())
            .or(is_replaced.then_some(index))
    }

    /// Whether Raft must not see this message, because its sender may have another history.
    pub(super) fn rejects_as_diverged(&mut self, message: &Message) -> bool {
        match message.get_msg_type() {
            MessageType::MsgAppendResponse => self.rejects_acknowledgement(message),
            MessageType::MsgReadIndex => self.false_acknowledgement(message.from).is_some(),
            MessageType::MsgReadIndexResp => {
                planted!(ReadIndexNotCompared => { return false; });
                // A read index names an entry of the leader's term. A sole voter of etcd breaks
                // that rule just after its election, so a mismatch only causes a retry.
                message.index < self.divergence.read_floor
                    || self.conflict_at(message.index, message.term).is_some()
            }
            _ => false,
        }
    }

    /// An acknowledgement beyond the leader's log is for other entries. It stays false when the log
    /// reaches its index. Any other response shows that the follower's data was replaced.
    fn rejects_acknowledgement(&mut self, response: &Message) -> bool {
        let raft = &self.node.raft;
        let follower = response.from;
        let is_beyond = !response.reject && response.index > raft.raft_log.last_index();
        if raft.state != StateRole::Leader || response.term != raft.term {
            return is_beyond;
        }
        if !response.reject && self.false_acknowledgement(follower) == Some(response.index) {
            return true;
        }

        let followers = &mut self.divergence.followers;
        followers.remove(&follower);
        if is_beyond && raft.prs().get(follower).is_some() {
            followers.retain(|id, _| raft.prs().get(*id).is_some());
            followers.insert(follower, (raft.term, response.index));
            self.divergence.unreported = Some(follower);
        }
        is_beyond
    }

    fn false_acknowledgement(&self, follower: u64) -> Option<u64> {
        let (term, index) = self.divergence.followers.get(&follower)?;
        (*term == self.node.raft.term).then_some(*index)
    }

    /// A follower that the last message has shown to have another history.
    pub(crate) fn take_diverged_follower(&mut self) -> Option<u64> {
        self.divergence.unreported.take()
    }
}

#[cfg(test)]
mod tests {
    use raftpb::MessageType as T;

    use super::super::tests::{core_of, core_with_learners};
    use super::*;

    fn message(kind: T, term: u64, index: u64) -> raftpb::Message {
        raftpb::Message {
            r#type: Some(kind as i32),
            from: Some(2),
            to: Some(1),
            term: Some(term),
            index: Some(index),
            ..Default::default()
        }
    }

    /// An append in `term`, after an index and term, of entries given by term and data.
    fn append(term: u64, after: (u64, u64), entries: &[(u64, &'static str)]) -> raftpb::Message {
        let entry = |(index, &(term, data)): (u64, &(u64, &'static str))| raftpb::Entry {
            index: Some(index),
            term: Some(term),
            data: Some(data.into()),
            ..Default::default()
        };
        raftpb::Message {
            log_term: Some(after.1),
            entries: (after.0 + 1..).zip(entries).map(entry).collect(),
            ..message(T::MsgApp, term, after.0)
        }
    }

    fn read(kind: T, term: u64, index: u64) -> raftpb::Message {
        raftpb::Message {
            entries: vec![raftpb::Entry::default()],
            ..message(kind, term, index)
        }
    }

    /// Delivers a message. Returns the number of read indexes that the member obtains or sends.
    fn deliver(core: &mut RaftCore, message: &raftpb::Message) -> usize {
        assert_eq!(core.receive(message), Ok(()));
        let mut reads = 0;
        while let Some(ready) = core.ready() {
            core.persisted(ready.number);
            let kinds = ready.messages.iter().map(raftpb::Message::r#type);
            reads += ready.reads.len() + kinds.filter(|kind| *kind == T::MsgReadIndexResp).count();
        }
        reads
    }

    /// Has six entries of term 3. Five are committed, and three are compacted.
    fn follower() -> RaftCore {
        let mut core = core_of(&[1, 2, 3], 1);
        let mut entries = append(3, (0, 0), &[(3, "x"); 6]);
        entries.commit = Some(5);
        deliver(&mut core, &entries);
        core.applied(5, 3);
        core.node.mut_store().cut(3);
        core
    }

    #[test]
    fn only_a_current_leader_with_another_history_conflicts() {
        let snapshot = |index, term| raftpb::Message {
            snapshot: Some(raftpb::Snapshot {
                metadata: Some(raftpb::SnapshotMetadata {
                    index: Some(index),
                    term: Some(term),
                    ..Default::default()
                }),
                ..Default::default()
            }),
            ..message(T::MsgSnap, 4, 0)
        };
        for (case, message, expected) in [
            ("repeated", append(4, (1, 3), &[(3, "x"); 6]), None),
            ("uncommitted", append(4, (5, 3), &[(4, "")]), None),
            ("deposed", append(2, (4, 2), &[(2, "")]), None),
            ("late snapshot", snapshot(2, 3), None),
            ("preceding", append(4, (5, 4), &[]), Some(5)),
            ("appended", append(4, (4, 3), &[(4, "")]), Some(5)),
            ("compacted", append(4, (1, 3), &[(4, "")]), Some(2)),
            ("older term", append(4, (9, 2), &[(4, "")]), Some(5)),
            ("reused term", append(3, (3, 3), &[(3, "y")]), Some(4)),
            ("snapshot", snapshot(2, 4), Some(2)),
        ] {
            assert_eq!(follower().conflict_with(&message), expected, "{case}");
        }
    }

    #[test]
    fn a_rival_is_ignored_for_two_election_timeouts_after_the_leader_is_lost() {
        let mut core = follower();
        let own = message(T::MsgHeartbeat, 3, 0);
        let rival = raftpb::Message {
            from: Some(3),
            ..own.clone()
        };
        while core.has_leader() {
            core.tick();
        }
        for _ in 0..2 * core.election_ticks {
            assert!(core.is_from_rival_leader(&rival) && !core.is_from_rival_leader(&own));
            core.tick();
        }
        assert!(!core.is_from_rival_leader(&rival));
    }

    #[test]
    fn a_repeated_membership_change_is_no_conflict() {
        let mut core = follower();
        let mut change = append(3, (6, 3), &[(3, "change")]);
        change.entries[0].set_type(raftpb::EntryType::EntryConfChange);
        deliver(&mut core, &change);
        assert_eq!(core.raft_state().last, 7);
        assert_eq!(core.conflict_with(&change), None);
    }

    #[test]
    fn a_read_index_must_cover_the_committed_entries() {
        for (term, index, confirmed) in [(3, 5, 1), (4, 6, 1), (3, 4, 0), (4, 5, 0)] {
            let mut core = follower();
            core.read_index(Vec::new());
            let response = read(T::MsgReadIndexResp, term, index);
            assert_eq!(deliver(&mut core, &response), confirmed, "{term}/{index}");
        }
    }

    #[test]
    fn a_follower_beyond_the_log_is_ignored_until_its_data_is_replaced() {
        let mut core = core_with_learners(&[1], &[2], 1);
        core.campaign();
        let request = read(T::MsgReadIndex, 0, 0);
        let beyond = message(T::MsgAppResp, 1, 2);
        deliver(&mut core, &beyond);
        assert_eq!(core.take_diverged_follower(), Some(2));

        core.propose(b"x".to_vec());
        assert_eq!(deliver(&mut core, &request), 0);
        deliver(&mut core, &beyond);
        assert_eq!(core.matched(2), Some((0, 2)));
        assert_eq!(core.take_diverged_follower(), None);

        deliver(&mut core, &message(T::MsgAppResp, 1, 1));
        assert_eq!(core.matched(2), Some((1, 2)));
        assert_eq!(deliver(&mut core, &request), 1);
    }
}
