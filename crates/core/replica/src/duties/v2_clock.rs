//! The clock of the v2 keys.
//!
//! While some of these keys have a TTL, the leader writes the current time into the log twice a
//! second. Applying that entry expires the keys that are due. So a key expires at the same place of
//! the log on every member, whatever their own clocks say.
//!
//! Source: upstream 3.5 `server/etcdserver/server.go`, `sync`.

use proto::etcdserverpb::{InternalRaftRequest, Request};
use state::v2;

use crate::Now;

const INTERVAL_US: u64 = 500_000;

#[derive(Debug, Default)]
pub(super) struct V2Clock {
    /// Whether any key has a TTL.
    pub is_needed: bool,
    /// Whether the cluster may have a member that would stop at a v2 entry (decision 0011).
    pub is_stopped: bool,
    due_us: u64,
}

impl V2Clock {
    /// The entry with the current time, if one is due. For the leader only.
    pub(crate) fn tick(&mut self, now: Now) -> Option<InternalRaftRequest> {
        if !self.is_needed || self.is_stopped || now.monotonic_us < self.due_us {
            return None;
        }
        self.due_us = now.monotonic_us + INTERVAL_US;
        Some(v2::propose(Request {
            method: Some("SYNC".to_owned()),
            time: Some(now.unix_ns),
            ..Request::default()
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_is_written_twice_a_second_and_only_while_a_key_can_expire() {
        let mut clock = V2Clock::default();
        let mut times = |is_needed, is_stopped| {
            (clock.is_needed, clock.is_stopped) = (is_needed, is_stopped);
            let ticks = (0..12).map(|tick| Now {
                monotonic_us: tick * 100_000,
                unix_ns: tick as i64,
            });
            let due = ticks.filter_map(|now| clock.tick(now));
            let times = due.map(|request| request.v2.expect("a v2 request").time());
            times.collect::<Vec<_>>()
        };
        assert_eq!(times(false, false), [0; 0]);
        assert_eq!(times(true, true), [0; 0]);
        assert_eq!(times(true, false), [0, 5, 10]);
    }
}
