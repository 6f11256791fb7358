//! Decides when the partner counts as late, and when to contact the store. Only availability
//! depends on this module.

use super::{Context, Position, Problem, Request, Response, Role, Status};

/// The interval of checks while both members are in sync. Reads and test writes alternate.
const READY_CHECK_US: u64 = 40_000_000;
/// The interval at which the holder checks the record and advances its index.
pub const REFRESH_US: u64 = 5_000_000;
/// Election timeouts after which a leader that cannot release the record hands over.
const RELEASE_TIMEOUTS: u64 = 5;

/// Tracks whether the store accepts this member's writes, which a healthy pair needs only to fail over.
#[derive(Debug, Default)]
pub(crate) struct WriteAccess {
    /// The outcome of the last write. `None` before the first one.
    is_granted: Option<bool>,
    was_last_a_read: bool,
    is_testing: bool,
}

impl WriteAccess {
    pub(crate) fn sent(&mut self, request: &Request) {
        self.was_last_a_read = *request == Request::Read;
    }

    /// Begins a test write if the last request was a read, so that the two alternate.
    pub(crate) fn begin_test(&mut self) -> Option<Request> {
        self.is_testing = self.was_last_a_read;
        self.is_testing.then_some(Request::TestWrite)
    }

    pub(crate) fn is_testing(&self) -> bool {
        self.is_testing
    }

    /// Returns the response if it is for the protocol.
    pub(crate) fn responded(&mut self, response: Response) -> Option<Response> {
        if !self.was_last_a_read {
            self.is_granted = Some(response != Response::Unavailable);
        }
        (!std::mem::take(&mut self.is_testing)).then_some(response)
    }

    /// Corrects the protocol's status, for which a successful read suffices.
    pub(crate) fn correct(&self, status: Status) -> Status {
        let refusal = (self.is_granted == Some(false)).then_some(Problem::Unreachable);
        Status {
            is_ready: status.is_ready && self.is_granted == Some(true),
            problem: status.problem.or(refusal),
            ..status
        }
    }
}

/// Counts ticks for one witness.
#[derive(Debug)]
pub(crate) struct Timers {
    election_ticks: u64,
    tick_us: u64,
    /// The term and role that the counters refer to.
    epoch: (u64, Role),
    /// The index that the partner must acknowledge next to count as current.
    awaited: u64,
    is_partner_heard: bool,
    /// Ticks since the partner was last current.
    lag: u64,
    /// Ticks for which the lag has stayed small.
    steady: u64,
    is_partner_late: bool,
    /// Ticks since the last round ended.
    idle: u64,
    /// Ticks before a round is retried.
    backoff: u64,
    /// Ticks for which a release has been failing.
    unreleased: u64,
    /// The record for which this member has last handed over.
    handed_over: Option<Position>,
}

impl Timers {
    pub(crate) fn new(election_ticks: u64, tick_us: u64) -> Timers {
        assert!(election_ticks > 0 && tick_us > 0);
        Timers {
            election_ticks,
            tick_us,
            epoch: Default::default(),
            awaited: 0,
            is_partner_heard: false,
            lag: 0,
            steady: 0,
            is_partner_late: false,
            idle: 0,
            backoff: 0,
            unreleased: 0,
            handed_over: None,
        }
    }

    /// Restarts the counters if the term or role has changed.
    pub(crate) fn enter(&mut self, term: u64, role: Role, is_partner_late: bool) {
        if self.epoch != (term, role) {
            *self = Timers {
                epoch: (term, role),
                is_partner_late,
                handed_over: self.handed_over,
                ..Timers::new(self.election_ticks, self.tick_us)
            };
        }
    }

    pub(crate) fn heard_partner(&mut self) {
        self.is_partner_heard = true;
    }

    pub(crate) fn is_partner_late(&self) -> bool {
        self.is_partner_late
    }

    /// Whether a leader whose claim is pending may stay in office.
    pub(crate) fn is_within_grace(&self) -> bool {
        self.lag < self.election_ticks * 3 / 2
    }

    pub(crate) fn tick(&mut self, context: &Context) {
        assert_eq!(self.epoch, (context.term, context.role));
        self.idle += 1;
        self.lag += 1;

        let matched = context.partner.map_or(0, |partner| partner.matched);
        let is_heard = std::mem::take(&mut self.is_partner_heard);
        if context.role == Role::Leader && is_heard && matched >= self.awaited {
            self.awaited = context.durable.0;
            self.lag = 0;
        }

        let short = (self.election_ticks * 3).div_ceil(10);
        let has_term = context.partner.is_some_and(|other| other.has_current_term);
        self.steady = if has_term && self.lag <= short {
            self.steady + 1
        } else {
            0
        };

        let is_late = match context.role {
            Role::Leader if self.is_partner_late => self.steady <= 2 * short,
            // Earlier than the partner's election timeout, so that a leader survives a cut link.
            // Not at once: a failing leader that still claims would lock out the survivor.
            Role::Leader => self.lag >= (self.election_ticks * 7).div_ceil(10),
            Role::Candidate => self.is_partner_late || self.lag >= short,
            Role::Follower | Role::PreCandidate => false,
        };
        if is_late != self.is_partner_late {
            self.is_partner_late = is_late;
            self.backoff = 0;
        }
    }

    /// Counts a tick, in which this leader may be failing to release the record at `position`. Returns
    /// whether to hand over now. That happens once for each record, as the partner may hand back.
    pub(crate) fn tick_release(&mut self, position: Option<Position>) -> bool {
        self.unreleased = position.map_or(0, |_| self.unreleased + 1);
        let is_due = self.unreleased >= RELEASE_TIMEOUTS * self.election_ticks
            && self.handed_over != position;
        if is_due {
            self.handed_over = position;
        }
        is_due
    }

    pub(crate) fn is_round_due(&self, is_needed: bool, status: Status) -> bool {
        let idle_us = self.idle.saturating_mul(self.tick_us);
        if !is_needed && status.is_ready {
            idle_us >= READY_CHECK_US
        } else if !is_needed && status.is_alone {
            // `recover` presumes that a holder is dead if it stops writing.
            let has_failed = status.problem == Some(Problem::Unreachable);
            idle_us >= REFRESH_US || (has_failed && self.idle >= self.backoff)
        } else {
            self.idle >= self.backoff
        }
    }

    pub(crate) fn round_ended(&mut self, status: Status) {
        self.idle = 0;
        let is_healthy = status.is_ready || (status.is_alone && status.problem.is_none());
        self.backoff = if is_healthy {
            0
        } else {
            (self.backoff + 1).min(2 * self.election_ticks)
        };
    }
}
