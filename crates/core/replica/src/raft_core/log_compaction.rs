//! Compacts the in-memory Raft log, but retains the entries that lagging followers still need.

use raft::StateRole;

use super::RaftCore;

/// Limits on the retained log, in bytes. The first two concern memory.
#[derive(Clone, Copy, Debug)]
pub struct LogLimits {
    /// For entries that no follower is known to lack. After an election, another member may know
    /// followers that do.
    pub spare: u64,
    /// For entries that a follower lacks, if this member leads.
    pub lacked: u64,
    /// For older entries in the WAL, while a follower recovers from a snapshot.
    pub recovering: u64,
}

impl Default for LogLimits {
    fn default() -> Self {
        LogLimits {
            spare: 4 << 20,
            lacked: 64 << 20,
            recovering: 512 << 20,
        }
    }
}

impl RaftCore {
    /// Drops log entries up to `wanted`, and more, up to `bound`, if the rest exceeds the limits. A
    /// leader keeps entries that a known follower lacks. For a follower that got a snapshot and has
    /// not caught up, it keeps the dropped ones in the WAL ([`super::recovery`]).
    pub(crate) fn cut_log(&mut self, wanted: u64, bound: u64, limits: &LogLimits) {
        let spare = self.node.store().index_for_bytes(limits.spare).min(bound);
        let wanted = wanted.max(spare);

        let raft = &self.node.raft;
        let me = raft.id;
        let is_leader = raft.state == StateRole::Leader;
        let witness = self.witness_id();
        let slowest = raft
            .prs()
            .iter()
            .filter(|(id, _)| is_leader && **id != me && Some(**id) != witness)
            .map(|(_, p)| p.matched.max(p.pending_snapshot))
            .min();

        // Beyond the byte limit, entries are dropped even if a follower lacks them.
        let forced = self.node.store().index_for_bytes(limits.lacked).min(bound);
        let cut = slowest
            .map_or(wanted, |matched| matched.min(wanted))
            .max(forced);
        assert!(cut <= bound, "a cut at {cut} beyond the checkpoint {bound}");

        self.end_recoveries(wanted);
        self.cut_or_spill(cut, limits);
    }

    /// Index of the first retained entry, in memory or spilled.
    pub(crate) fn first_index(&self) -> u64 {
        raft::Storage::first_index(self.node.store())
            .expect("the log in memory always has a first index")
    }
}
