//! Decides how a member reacts while one of its disks is stalled or full.
//!
//! It takes the mildest action that suffices: report, hand over leadership, reject writes, withdraw.
//! All but the report need evidence that the other members can do better. Times are counted in
//! ticks, so a pause of the process is no stall.

use crate::{Config, DiskHealth, Pressure, Room};

/// The default of [`Config::stall_timeout_us`]. It also times the report if withdrawal is disabled.
pub(crate) const TIMEOUT_US: u64 = 5_000_000;

/// Election timeouts for which a disk that was blocked is not relied on.
const SUSPECT_TIMEOUTS: u64 = 5;
/// Election timeouts after which a leader hands over, even if nothing waits for its disk. By then
/// the followers have reported a stall that they share.
const HANDOVER_TIMEOUTS: u64 = 3;
/// Election timeouts in which a recovered data disk reclaims the space of compacted history.
const RECLAIM_TIMEOUTS: u64 = 30;

/// One value for each directory. They may be on the same device.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Disks<T> {
    pub wal: T,
    pub data: T,
}

impl<T: PartialEq> Disks<T> {
    pub fn contains(&self, value: &T) -> bool {
        self.wal == *value || self.data == *value
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DiskState {
    /// Idle, or completing its operations.
    #[default]
    Working,
    /// An operation is pending, and none has completed.
    Stalled,
    Full,
}

/// What the operator and the server need to know about the disks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskReport {
    /// A stall appears here once it has lasted for the timeout.
    pub states: Disks<DiskState>,
    /// The state of a disk that new entries depend on. They depend on the data disk only once
    /// memory can no longer buffer them, or if they follow a snapshot for which it has no room.
    pub blocking: DiskState,
    /// The files may exceed the quota only because the disk could not reclaim space. The other
    /// members enforce it meanwhile.
    pub suspends_quota: bool,
    /// This member's writes wait without progress, for its own disk or those of the quorum.
    pub holds_writes: bool,
    /// Writes are held, and the WAL's syncs take an election timeout or more, even if they complete.
    pub is_wal_too_slow: bool,
    /// The shortage of space in the data directory.
    pub pressure: Pressure,
    /// See [`Room::needed_bytes`].
    pub needed_bytes: u64,
}

/// The state of the replica at a tick.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Observation {
    pub applied: u64,
    /// The last index that the other members are known to have committed.
    pub replicated: u64,
    /// The other members have not left an entry uncommitted for unusually long.
    pub others_keep_up: bool,
    /// Memory will soon be unable to buffer new entries for the data disk.
    pub needs_data_disk: bool,
    pub is_backlog_full: bool,
    /// The age of the oldest pending proposal, in ticks.
    pub longest_wait: Option<u64>,
    pub is_own_quorum: bool,
}

#[derive(Debug, Default)]
pub(crate) struct StallMonitor {
    election: u64,
    timeout: u64,
    request_timeout: u64,
    may_withdraw: bool,

    now: u64,
    states: Disks<DiskState>,
    room: Room,
    /// The index of the last snapshot that has found no room.
    refused_snapshot: u64,
    blocked_for: Disks<u64>,
    /// For how long a disk has been blocked while the other members worked.
    alone_for: u64,
    /// A committed index that this member has yet to apply, and for how long it has known that.
    goal: u64,
    behind_for: u64,
    /// The applied index, and for how long proposals have waited at it.
    applied: u64,
    held_for: u64,

    slow_wal_until: u64,
    suspect_until: u64,
    dispensable_until: u64,
    reclaiming_until: u64,
    should_hand_over: bool,
    health: DiskHealth,
    report: DiskReport,
}

impl StallMonitor {
    pub(crate) fn new(config: &Config) -> StallMonitor {
        let timeout_us = config.stall_timeout_us.unwrap_or(TIMEOUT_US);
        StallMonitor {
            election: config.election_ticks,
            timeout: timeout_us.div_ceil(config.tick_us).max(1),
            request_timeout: config.request_timeout_us / config.tick_us,
            may_withdraw: config.stall_timeout_us.is_some(),
            ..StallMonitor::default()
        }
    }

    pub(crate) fn set_states(&mut self, states: Disks<DiskState>) {
        self.states = states;
    }

    /// Reports `room` at once, so that no client sees a full disk as free before the first tick.
    pub(crate) fn start_with_room(&mut self, room: Room) {
        self.set_room(room);
        self.report.pressure = room.pressure;
        self.report.needed_bytes = room.needed_bytes;
    }

    pub(crate) fn set_room(&mut self, room: Room) {
        self.room = room;
    }

    pub(crate) fn lack_room_for_snapshot(&mut self, index: u64) {
        self.refused_snapshot = index;
    }

    /// Notes that a quorum of other members has working disks.
    pub(crate) fn set_dispensable(&mut self) {
        self.dispensable_until = self.now + self.election / 2;
    }

    /// Whether the cluster should not rely on this member's disks.
    pub(crate) fn is_suspect(&self) -> bool {
        self.now < self.suspect_until
    }

    pub(crate) fn should_hand_over(&self) -> bool {
        self.should_hand_over
    }

    /// Never [`DiskHealth::Slow`].
    pub(crate) fn health(&self) -> DiskHealth {
        self.health
    }

    pub(crate) fn report(&self) -> DiskReport {
        self.report
    }

    pub(crate) fn tick(&mut self, seen: Observation) {
        self.now += 1;
        let count = |ticks: u64, goes_on: bool| if goes_on { ticks + 1 } else { 0 };
        let wal = count(self.blocked_for.wal, self.states.wal != DiskState::Working);
        let data = count(
            self.blocked_for.data,
            self.states.data != DiskState::Working,
        );
        self.blocked_for = Disks { wal, data };

        if self.states_after(self.election).wal == DiskState::Stalled {
            self.slow_wal_until = self.now + 2 * self.election;
        }
        let is_wal_slow = self.now < self.slow_wal_until;

        // If the remaining proposals are this old, the applied ones were too late for their clients.
        let is_late = is_wal_slow && seen.longest_wait >= Some(self.timeout * 4 / 5);
        let has_applied = std::mem::replace(&mut self.applied, seen.applied) != seen.applied;
        let is_held = seen.longest_wait.is_some() && (is_late || !has_applied);
        self.held_for = count(self.held_for, is_held);
        let has_caught_up = self.follow_commits(seen);

        // An etcd leader reports nothing about the other disks, so their commits count too.
        let is_left_behind = self.behind_for >= self.election / 2;
        let is_dispensable = self.now < self.dispensable_until;
        let others_work = is_dispensable || is_left_behind && seen.others_keep_up;
        // The disk is not full after a refusal, because the partial snapshot is removed.
        self.refused_snapshot = self.refused_snapshot.min(seen.replicated);
        let lacks_snapshot = seen.applied < self.refused_snapshot;
        let is_blocked = wal.max(data) > 0 || lacks_snapshot;
        self.alone_for = count(self.alone_for, others_work && is_blocked);

        let early = self.states_after(self.election / 2);
        if early != Disks::default() || lacks_snapshot {
            self.suspect_until = self.now + SUSPECT_TIMEOUTS * self.election;
        }
        let cannot_reclaim = early.data != DiskState::Working && !seen.is_own_quorum;
        let is_reclaiming = self.now < self.reclaiming_until;
        if cannot_reclaim && others_work || is_reclaiming && self.health == DiskHealth::Stalled {
            self.reclaiming_until = self.now + RECLAIM_TIMEOUTS * self.election;
        }

        // A leader's full backlog would hold the proposals of all members.
        let is_urgent = seen.needs_data_disk && data >= self.election;
        let is_overdue = wal.max(data) >= HANDOVER_TIMEOUTS * self.election;
        self.should_hand_over = is_dispensable && (is_urgent || is_overdue);

        // A member that is left behind may be downloading a snapshot.
        let waits_for_data_disk =
            seen.is_backlog_full || seen.needs_data_disk && others_work || is_left_behind;
        let states = self.states_after(self.timeout);
        let has_failed = states != Disks::default();
        let held_ticks_min = if has_failed {
            self.election
        } else {
            self.timeout
        };
        let holds_writes = self.held_for >= held_ticks_min;

        self.report = DiskReport {
            holds_writes,
            is_wal_too_slow: holds_writes && is_wal_slow,
            states,
            blocking: match states.wal {
                DiskState::Working if lacks_snapshot => DiskState::Full,
                DiskState::Working if waits_for_data_disk => states.data,
                state => state,
            },
            suspends_quota: cannot_reclaim || is_reclaiming,
            pressure: self.room.pressure,
            needed_bytes: self.room.needed_bytes,
        };
        self.health = self.next_health(is_left_behind, has_caught_up);
    }

    /// The states, without stalls that are shorter than `ticks`.
    fn states_after(&self, ticks: u64) -> Disks<DiskState> {
        let settled = |state, blocked_for| match state {
            DiskState::Stalled if blocked_for < ticks => DiskState::Working,
            state => state,
        };
        Disks {
            wal: settled(self.states.wal, self.blocked_for.wal),
            data: settled(self.states.data, self.blocked_for.data),
        }
    }

    /// Returns whether this member has just applied a commit soon enough to serve a request for it.
    fn follow_commits(&mut self, seen: Observation) -> bool {
        // To serve again, a member needs everything that was committed while its disk was blocked.
        if self.health == DiskHealth::Stalled && self.report.blocking != DiskState::Working {
            self.goal = seen.replicated;
            self.behind_for = self.behind_for.min(self.election);
        }

        self.goal = self.goal.min(seen.replicated);
        if seen.applied < self.goal {
            self.behind_for += 1;
            return false;
        }
        self.goal = seen.replicated;
        std::mem::take(&mut self.behind_for) <= self.request_timeout
    }

    fn next_health(&self, is_left_behind: bool, has_caught_up: bool) -> DiskHealth {
        let has_recovered = has_caught_up && self.report.blocking == DiskState::Working;
        if self.health == DiskHealth::Stalled && !has_recovered {
            return DiskHealth::Stalled;
        }

        let has_failed_alone = match self.report.blocking {
            DiskState::Working => false,
            // Disks that stall together rarely recover at the same moment.
            DiskState::Stalled => self.alone_for > self.timeout * 3 / 5,
            DiskState::Full => self.alone_for > 0,
        };
        if !(has_failed_alone && self.may_withdraw) {
            DiskHealth::Healthy
        } else if is_left_behind {
            DiskHealth::Stalled
        } else {
            DiskHealth::ReadOnly
        }
    }
}
