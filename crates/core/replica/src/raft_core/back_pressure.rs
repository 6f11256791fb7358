//! Counts the bytes that wait for this member's disk, or for a quorum, and limits those in flight.

use raft::StateRole;

use super::{INFLIGHT_MAX, RaftCore};

/// Largest value of [`crate::Config::held_bytes_max`].
pub(crate) const HELD_BYTES_MAX: u64 = 256 << 20;

/// A log of this size fits into a peer's queue, so the window need not limit its bytes.
const SHORT_LOG_BYTES: u64 = 32 << 20;
const WIDE_INFLIGHT_MAX: usize = 512;
/// The window for spilled entries, which occupy memory only while they are in flight: 8 MiB.
const SPILLED_INFLIGHT_MAX: usize = 16;

impl RaftCore {
    /// Widens the window of in-flight messages while the log is short. Raft's window counts
    /// messages. Small ones would fill it during one slow sync of a follower, and the entries after
    /// them would miss its next sync.
    pub(super) fn adjust_windows(&mut self) {
        if self.node.raft.state != StateRole::Leader {
            return;
        }

        let is_short = self.node.store().bytes() <= SHORT_LOG_BYTES;
        let window = if is_short {
            WIDE_INFLIGHT_MAX
        } else {
            INFLIGHT_MAX
        };
        let spilled_to = self.node.store().spilled.boundary_before(u64::MAX);
        let has_spilled = self.node.store().spilled.bytes() > 0;
        for (_, progress) in self.node.raft.mut_prs().iter_mut() {
            progress
                .ins
                .set_cap(if has_spilled && progress.matched < spilled_to {
                    SPILLED_INFLIGHT_MAX
                } else {
                    window
                });
        }
    }

    /// Bytes of entries that wait for this member's disk, or for a quorum if it leads.
    ///
    /// A follower must not count its uncommitted entries: a new leader can commit them only by
    /// appending another one.
    pub(crate) fn held_bytes(&self) -> u64 {
        let raft = &self.node.raft;
        if raft.state == StateRole::Leader {
            self.proposed_bytes + self.unwritten_bytes.max(raft.uncommitted_size() as u64)
        } else {
            self.unwritten_bytes + raft.raft_log.unstable.entries_size as u64
        }
    }

    /// Whether entries wait for this member's disk.
    pub(crate) fn has_unwritten_entries(&self) -> bool {
        self.unwritten_bytes > 0
    }

    pub(crate) fn durable_index(&self) -> u64 {
        self.node.raft.raft_log.persisted
    }

    /// The last index that the other members no longer need this disk for.
    pub(crate) fn replicated(&self) -> u64 {
        let raft = &self.node.raft;
        // This leader was elected without us, and sends no commit index until we store its term.
        if raft.state == StateRole::Follower && self.has_leader() && self.term_from.1 > self.written
        {
            return u64::MAX;
        }
        raft.raft_log
            .committed
            .max(self.partner_index().unwrap_or(0))
    }

    /// Whether entries are committed that this member's disk does not have. A quorum works without
    /// it then.
    pub(crate) fn is_disk_behind_commits(&self) -> bool {
        let log = &self.node.raft.raft_log;
        log.committed > log.persisted
    }
}
