//! The published status of the replica.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Instant, SystemTime};

use arc_swap::{ArcSwap, ArcSwapOption};
use replica::{DiskHealth, DiskReport, Status};
use tokio::sync::watch;
use transport::metrics::Counter;

/// The replica's status, readable without a lock. Its fields may come from two consecutive updates,
/// so don't rely on their combination.
///
/// Stores release and loads acquire, so a view loaded after a field is at least as new. For example,
/// a reader that sees the quarantine end also sees the repaired data.
#[derive(Default)]
pub struct RaftStatus {
    pub(super) term: AtomicU64,
    pub(super) leader: AtomicU64,
    is_leader: AtomicBool,
    is_candidate: AtomicBool,
    is_learner: AtomicBool,
    committed: AtomicU64,
    applied: AtomicU64,
    last_term: AtomicU64,
    last_index: AtomicU64,
    slow_read_indexes: AtomicU64,
    read_indexes_failed: AtomicU64,
    leases_expired: AtomicU64,
    reads_are_local: AtomicBool,
    is_quarantined: AtomicBool,
    is_disk_slow: AtomicBool,
    is_withdrawn: AtomicBool,
    rejects_writes: AtomicBool,
    disks: ArcSwap<DiskReport>,
    witness: ArcSwapOption<replica::witness::Status>,
    leaders_seen: Counter,
    /// Time at which this member last became leader. Locked only to read or write it.
    led_since: Mutex<Option<Instant>>,
    /// The last leader, and when this member learned of it. Locked only to read or write it.
    last_leader: Mutex<(u64, Option<SystemTime>)>,
    /// Time at which the last leader was lost. `None` if there is a leader, or never was one.
    /// Locked only to read or write it.
    leaderless_since: Mutex<Option<Instant>>,
    /// Term and leader, for tasks that wait for a change.
    leaders: watch::Sender<(u64, u64)>,
}

impl RaftStatus {
    pub(crate) fn set(&self, status: Status) {
        let leader_before = self.leader.load(Ordering::Acquire);
        let before = (self.term.load(Ordering::Acquire), leader_before);
        let now = (status.term, status.leader);

        if status.leader != 0 && status.leader != leader_before {
            self.leaders_seen.inc();
            let mut last = self.last_leader();
            if last.0 != status.leader {
                *last = (status.leader, Some(SystemTime::now()));
            }
        }
        if status.is_leader && !self.is_leader.load(Ordering::Acquire) {
            *lock(&self.led_since) = Some(Instant::now());
        }
        match (leader_before, status.leader) {
            (before, 0) if before != 0 => *lock(&self.leaderless_since) = Some(Instant::now()),
            (0, leader) if leader != 0 => *lock(&self.leaderless_since) = None,
            _ => {}
        }

        self.last_term.store(status.last.0, Ordering::Release);
        self.last_index.store(status.last.1, Ordering::Release);
        self.term.store(status.term, Ordering::Release);
        self.leader.store(status.leader, Ordering::Release);
        self.is_leader.store(status.is_leader, Ordering::Release);
        self.is_candidate
            .store(status.is_candidate, Ordering::Release);
        self.is_learner.store(status.is_learner, Ordering::Release);
        self.committed.store(status.committed, Ordering::Release);
        self.applied.store(status.applied, Ordering::Release);
        self.slow_read_indexes
            .store(status.slow_read_indexes, Ordering::Release);
        self.read_indexes_failed
            .store(status.read_indexes_failed, Ordering::Release);
        self.leases_expired
            .store(status.leases_expired, Ordering::Release);
        self.reads_are_local
            .store(status.reads_are_local, Ordering::Release);

        if (status.is_quarantined, status.disk) != (self.is_quarantined(), self.disk()) {
            self.is_quarantined
                .store(status.is_quarantined, Ordering::Release);
            self.is_disk_slow
                .store(status.disk == DiskHealth::Slow, Ordering::Release);
            self.rejects_writes.store(
                matches!(status.disk, DiskHealth::ReadOnly | DiskHealth::Stalled),
                Ordering::Release,
            );
            self.is_withdrawn
                .store(status.disk == DiskHealth::Stalled, Ordering::Release);
        }
        if self.witness.load().as_deref() != status.witness.as_ref() {
            self.witness.store(status.witness.map(Arc::new));
        }

        // Most updates change only an index, and no task waits for those.
        if before != now {
            self.leaders.send_replace(now);
        }
    }

    #[inline]
    pub fn get(&self) -> Status {
        Status {
            term: self.term.load(Ordering::Acquire),
            leader: self.leader.load(Ordering::Acquire),
            is_leader: self.is_leader.load(Ordering::Acquire),
            is_candidate: self.is_candidate.load(Ordering::Acquire),
            is_learner: self.is_learner.load(Ordering::Acquire),
            committed: self.committed.load(Ordering::Acquire),
            applied: self.applied.load(Ordering::Acquire),
            last: (
                self.last_term.load(Ordering::Acquire),
                self.last_index.load(Ordering::Acquire),
            ),
            slow_read_indexes: self.slow_read_indexes.load(Ordering::Acquire),
            read_indexes_failed: self.read_indexes_failed.load(Ordering::Acquire),
            leases_expired: self.leases_expired.load(Ordering::Acquire),
            reads_are_local: self.reads_are_local.load(Ordering::Acquire),
            is_quarantined: self.is_quarantined(),
            disk: self.disk(),
            witness: self.witness.load().as_deref().copied(),
        }
    }

    /// Whether this member must not serve clients, because its data differs from that of a majority.
    pub fn is_quarantined(&self) -> bool {
        self.is_quarantined.load(Ordering::Acquire)
    }

    /// Whether this member sends its clients to the others, because only its disk is stalled.
    pub(crate) fn is_withdrawn(&self) -> bool {
        self.is_withdrawn.load(Ordering::Acquire)
    }

    /// Whether this member sends writes to the others because of its disk. It may still serve reads.
    pub(crate) fn rejects_writes(&self) -> bool {
        self.rejects_writes.load(Ordering::Acquire)
    }

    pub fn disks(&self) -> DiskReport {
        **self.disks.load()
    }

    pub(crate) fn set_disks(&self, report: DiskReport) {
        self.disks.store(Arc::new(report));
    }

    pub fn disk(&self) -> DiskHealth {
        if self.is_withdrawn() {
            DiskHealth::Stalled
        } else if self.rejects_writes() {
            DiskHealth::ReadOnly
        } else if self.is_disk_slow.load(Ordering::Acquire) {
            DiskHealth::Slow
        } else {
            DiskHealth::Healthy
        }
    }

    /// Notifies the receiver of each change of term or leader.
    pub fn leaders(&self) -> watch::Receiver<(u64, u64)> {
        self.leaders.subscribe()
    }

    /// Time at which this member last became leader.
    pub fn led_since(&self) -> Option<Instant> {
        *lock(&self.led_since)
    }

    /// The last known leader (0: none yet), and when this member learned of it.
    pub fn leader_since(&self) -> (u64, Option<SystemTime>) {
        *self.last_leader()
    }

    fn last_leader(&self) -> std::sync::MutexGuard<'_, (u64, Option<SystemTime>)> {
        let last = self.last_leader.lock();
        last.expect("no thread panics while it holds the last leader")
    }

    /// Whether there has been no leader since `then`.
    pub fn is_leaderless_since(&self, then: Instant) -> bool {
        !self.has_leader() && lock(&self.leaderless_since).is_none_or(|since| since <= then)
    }

    /// The time at which the last leader was lost. `None` if there is a leader, or never was one.
    pub fn leader_lost_at(&self) -> Option<Instant> {
        *lock(&self.leaderless_since)
    }

    /// Number of changes to another leader.
    pub fn leaders_seen(&self) -> u64 {
        self.leaders_seen.get()
    }

    /// Whether this member is a learner, which has no vote.
    pub fn is_learner(&self) -> bool {
        self.is_learner.load(Ordering::Acquire)
    }

    /// Whether this member leads with the witness, and commits without the other voter.
    pub fn leads_alone(&self) -> bool {
        self.witness.load().as_ref().is_some_and(|it| it.is_alone)
    }

    /// Whether this member has no leader, and cannot get the witness's vote.
    pub(crate) fn has_witness_outage(&self) -> bool {
        !self.has_leader()
            && self
                .witness
                .load()
                .as_ref()
                .is_some_and(|it| it.problem.is_some())
    }

    /// Whether there is a leader.
    pub fn has_leader(&self) -> bool {
        self.leader.load(Ordering::Acquire) != 0
    }

    /// Whether the published view is linearizable now; see [`Status::reads_are_local`].
    pub fn reads_are_local(&self) -> bool {
        self.reads_are_local.load(Ordering::Acquire)
    }
}

fn lock(time: &Mutex<Option<Instant>>) -> std::sync::MutexGuard<'_, Option<Instant>> {
    time.lock().expect("no thread panics while it holds a time")
}
