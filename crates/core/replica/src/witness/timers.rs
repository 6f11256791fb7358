//! Decides when the partner counts as late, and when to contact the store. Only availability
//! depends on this module.

use super::{Context, Role, Status};

/// The interval of checks while both members are in sync.
const READY_CHECK_US: u64 = 40_000_000;
/// The interval at which the holder checks the record and advances its index.
const ALONE_CHECK_US: u64 = 5_000_000;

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
}

impl Timers {
    pub fn new(election_ticks: u64, tick_us: u64) -> Timers {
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
        }
    }

    /// Restarts the counters if the term or role has changed.
    pub fn enter(&mut self, term: u64, role: Role, is_partner_late: bool) {
        if self.epoch != (term, role) {
            *self = Timers {
                epoch: (term, role),
                is_partner_late,
                ..Timers::new(self.election_ticks, self.tick_us)
            };
        }
    }

    pub fn heard_partner(&mut self) {
        self.is_partner_heard = true;
    }

    pub fn is_partner_late(&self) -> bool {
        self.is_partner_late
    }

    /// Whether a leader whose claim is pending may stay in office.
    pub fn is_within_grace(&self) -> bool {
        self.lag < self.election_ticks * 3 / 2
    }

    pub fn tick(&mut self, context: &Context) {
        assert_eq!(self.epoch, (context.term, context.role));
        (self.idle, self.lag) = (self.idle + 1, self.lag + 1);
        let matched = context.partner.map_or(0, |partner| partner.matched);
        let is_heard = std::mem::take(&mut self.is_partner_heard);
        if context.role == Role::Leader && is_heard && matched >= self.awaited {
            (self.awaited, self.lag) = (context.durable.0, 0);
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
            (self.is_partner_late, self.backoff) = (is_late, 0);
        }
    }

    pub fn is_round_due(&self, is_needed: bool, status: Status) -> bool {
        let idle_us = self.idle.saturating_mul(self.tick_us);
        if !is_needed && status.is_ready {
            idle_us >= READY_CHECK_US
        } else if !is_needed && status.is_alone {
            idle_us >= ALONE_CHECK_US
        } else {
            self.idle >= self.backoff
        }
    }

    pub fn round_ended(&mut self, status: Status) {
        self.idle = 0;
        self.backoff = match status.is_ready {
            true => 0,
            false => (self.backoff + 1).min(2 * self.election_ticks),
        };
    }
}
