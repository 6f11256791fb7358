//! Keeps the entries after a snapshot in the WAL until its receiver has caught up, and sends them
//! from there.
//!
//! Otherwise they could be gone when the snapshot arrives, and the follower would need the next one,
//! and so on (etcd #5317). Raft decides what to send, as for entries in memory. This module only
//! loads the slice that a follower needs next. If entries are dropped or unreadable after all, Raft
//! sends another snapshot.

use std::collections::BTreeMap;

use proto::raftpb;
use raft::{ProgressState, StateRole};

use super::{LogLimits, RaftCore, entry_in};
use crate::MemberId;
use crate::raft_log::tail;
use crate::workers::{SLICE_BYTES_MAX, WalRead};

/// A follower counts as dead after this many election timeouts of silence. It does not respond
/// while it installs the snapshot, and may have to restart for that.
const SILENT_TIMEOUTS_MAX: usize = 30;
/// Unneeded entries released at a time. The log worker syncs the directory for each segment.
const RELEASE_BYTES: u64 = 8 << 20;

/// A follower that got a snapshot and has not caught up since.
#[derive(Debug)]
pub(super) struct Recovery {
    /// The follower needs the entries after this one.
    index: u64,
    silent_ticks: usize,
}

impl RaftCore {
    /// Notes that a snapshot at `index` is being sent.
    pub(crate) fn begin_recovery(&mut self, follower: u64, index: u64) {
        let recovery = Recovery {
            index,
            silent_ticks: 0,
        };
        self.recovering.insert(follower, recovery);
    }

    /// Ends the recoveries of the followers that have reached `index`.
    pub(super) fn end_recoveries(&mut self, index: u64) {
        let followers = self.node.raft.prs();
        self.recovering
            .retain(|id, _| followers.get(*id).is_some_and(|p| p.matched < index));
    }

    /// Follows the progress of the recoveries, and drops entries that none of them needs.
    pub(crate) fn tick_recoveries(&mut self, limits: &LogLimits) {
        let first = self.first_index();
        let silent_ticks_max = SILENT_TIMEOUTS_MAX * self.election_ticks;
        let raft = &self.node.raft;
        self.recovering.retain(|id, recovery| {
            let Some(progress) = raft.prs().get(*id) else {
                return false;
            };
            recovery.index = recovery.index.max(progress.matched);
            // A transfer has its own timeout.
            if progress.recent_active || progress.state == ProgressState::Snapshot {
                recovery.silent_ticks = 0;
            } else {
                recovery.silent_ticks += 1;
            }
            raft.state == StateRole::Leader
                && recovery.silent_ticks <= silent_ticks_max
                && recovery.index + 1 >= first
        });
        self.cut_or_spill(0, limits);
    }

    /// Drops the entries up to `index` from memory, and from the log unless a recovery needs them.
    pub(super) fn cut_or_spill(&mut self, index: u64, limits: &LogLimits) {
        let needed = self.recovering.values().map(|it| it.index).min();
        let log = self.node.mut_store();
        let bytes = log.spilled.bytes();
        if needed.is_none() && bytes == 0 {
            return log.cut(index);
        }

        log.spill(index, limits.lacked.min(SLICE_BYTES_MAX));
        let spilled = &mut log.spilled;
        let unneeded = spilled.boundary_before(needed.unwrap_or(u64::MAX));
        spilled.drop_through(unneeded, bytes.saturating_sub(RELEASE_BYTES));
        spilled.drop_through(u64::MAX, limits.recovering);
    }

    /// Drops all spilled entries at once.
    pub(crate) fn drop_spilled(&mut self) {
        self.node.mut_store().cut(0);
    }

    /// Returns the reads for the followers that wait for spilled entries, and frees the slices that
    /// were sent. Each follower has at most one read or one slice.
    pub(crate) fn take_wal_reads(&mut self) -> Vec<WalRead> {
        let log = self.node.store();
        if log.spilled.bytes() == 0 && log.loaded.is_empty() {
            return Vec::new();
        }

        let mut loaded = std::mem::take(&mut self.node.mut_store().loaded);
        let raft = &self.node.raft;
        let followers = raft.prs().iter();
        let mut kept = BTreeMap::new();
        let mut reads = Vec::new();
        for (id, progress) in followers.filter(|_| raft.state == StateRole::Leader) {
            let first = progress.next_idx;
            let Some(last) = raft.store().spilled.slice_end(first) else {
                continue;
            };
            if let Some(slice) = loaded.remove(id).filter(|it| tail(it, first).is_some()) {
                kept.insert(*id, slice);
            } else if !progress.is_paused()
                && Some(*id) != self.witness_id()
                && self.reading.insert(*id)
            {
                let follower = MemberId(*id);
                reads.push(WalRead {
                    follower,
                    first,
                    last,
                });
            }
        }
        self.node.mut_store().loaded = kept;

        // The library's order of the followers is that of a hash map.
        reads.sort_by_key(|read| read.follower);
        reads
    }

    /// Sends the entries that were read, as far as the follower's window allows.
    pub(crate) fn wal_read(&mut self, read: &WalRead, entries: Option<&[raftpb::Entry]>) {
        let follower = read.follower.0;
        self.reading.remove(&follower);
        let log = self.node.mut_store();
        let Some(entries) = entries else {
            return log.spilled.drop_through(read.last.0, 0);
        };
        log.loaded
            .insert(follower, entries.iter().map(entry_in).collect());

        // Each append advances the follower's next index, or pauses it.
        while self.awaits_loaded(follower) {
            self.node.raft.send_append(follower);
        }
    }

    fn awaits_loaded(&self, follower: u64) -> bool {
        let (raft, log) = (&self.node.raft, self.node.store());
        raft.state == StateRole::Leader
            && raft.prs().get(follower).is_some_and(|progress| {
                !progress.is_paused()
                    && log.spilled.slice_end(progress.next_idx).is_some()
                    && log.loaded_from(progress.next_idx).is_some()
            })
    }
}
