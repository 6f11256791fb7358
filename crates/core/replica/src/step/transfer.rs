//! Hands the leadership to another member: on request, because this member's disk is full or hangs,
//! or because its data differs from that of a majority.
//!
//! A leader replicates while its own disk writes, so the others can commit without it. But it
//! applies, and answers clients, only when its own disk has the entries. With a full or hanging
//! disk its clients wait and leases are not renewed, while it still leads and revokes leases. An
//! etcd member exits on a full disk, and hangs with the disk otherwise (etcd #12528, #15247).
//!
//! Entries that the others have committed without this disk prove that a quorum works without this
//! member. Without such entries (a single member, or all disks full) an election would not help,
//! and the leader stays. With a witness, entries that only the partner has prove the same.
//!
//! The former leader can't be elected again before its disk works: requests for votes leave a
//! member only after all earlier writes to its disk ([`LogJob::messages`](crate::workers::LogJob)).

use proto::error;

use super::Replica;
use crate::{Effect, MemberId, Reply, Ticket};

/// Time during which the others committed entries that this disk lacks, while this disk completed
/// no write at all.
#[derive(Debug, Default)]
pub(super) struct DiskLag {
    ticks: u64,
    /// Value of `ticks` at which raft gives up the last attempt.
    gives_up_at: u64,
}

impl Replica {
    /// Begins a requested transfer of the leadership. The server has checked that the target is a
    /// voter. The answer follows in [`Replica::follow_leadership`], or at the deadline in
    /// [`Replica::expire`].
    pub(super) fn move_leader(
        &mut self,
        ticket: Ticket,
        target: MemberId,
        deadline_us: u64,
        effects: &mut Vec<Effect>,
    ) {
        if !self.raft_state.is_leader {
            effects.push(Effect::Reply(ticket, Err(&error::NOT_LEADER)));
        } else if target == self.config.member {
            effects.push(Effect::Reply(ticket, Ok(Reply::LeaderMoved)));
        } else if self.transfer.is_some() {
            effects.push(Effect::Reply(ticket, Err(&error::TOO_MANY_REQUESTS)));
        } else {
            self.core.transfer_leader(target.0);
            self.transfer = Some((ticket, target, deadline_us));
        }
    }

    /// Reports followers that have fallen silent, fallen behind or recovered.
    pub(super) fn watch_followers(&mut self, effects: &mut Vec<Effect>) {
        let (voters, committed) = (self.core.other_voters(), self.raft_state.committed);
        let changed = (self.followers).tick(voters, committed, self.config.election_ticks);
        effects.extend(changed.map(Effect::Followers));
    }

    /// Whether this follower's disk hangs while the others commit. Its clients should use another
    /// member; for reads, etcd's clients do so by themselves after `Unavailable`.
    pub(super) fn is_disk_hanging(&self) -> bool {
        !self.raft_state.is_leader && self.disk_lag.ticks > self.config.election_ticks
    }

    /// A quarantined leader would answer from wrong data, and reject its clients. Its log is that of
    /// the others, so it goes on voting.
    pub(super) fn leave_if_quarantined(&mut self) {
        if self.raft_state.is_leader
            && self.duties.is_quarantined()
            && !self.core.is_transferring()
            && let Some(successor) = self.core.successor()
        {
            self.core.transfer_leader(successor);
        }
    }

    /// Counts the ticks during which the disk holds up this member. After an election timeout a
    /// leader hands over.
    ///
    /// During the transfer no member accepts writes. If the other member doesn't take over within
    /// an election timeout, raft gives up, and this member leads on. It tries again after another
    /// election timeout.
    pub(super) fn watch_disk(&mut self, effects: &mut Vec<Effect>) {
        if !self.core.is_disk_behind_commits() && !self.core.is_disk_behind_partner() {
            self.disk_lag = DiskLag::default();
            return;
        }
        self.disk_lag.ticks += 1;
        let timeout = self.config.election_ticks;
        if self.raft_state.is_leader
            && self.disk_lag.ticks > self.disk_lag.gives_up_at + timeout
            && !self.core.is_transferring()
            && let Some(successor) = self.core.successor()
        {
            self.disk_lag.gives_up_at = self.disk_lag.ticks + timeout;
            self.core.transfer_leader(successor);
            effects.push(Effect::HandsOver(MemberId(successor)));
        }
    }
}
