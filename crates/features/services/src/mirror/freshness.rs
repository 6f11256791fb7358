//! The age of the mirror, and whether a missing key is evidence against its instance. Pure.
//!
//! A fault that cuts this host off may cut off the owners of keys too, whose leases then expire. They
//! return when this host does. So keys that vanish during such a fault, or just after it, get a grace
//! period. It runs only while the mirror is in sync, because only then can an owner be seen to return.

use serde::{Deserialize, Serialize};

use crate::update::HEARTBEAT;

/// The mirror is stale once a heartbeat is a second late.
pub(crate) const STALE_AFTER_MS: u64 = HEARTBEAT.as_millis() as u64 + 1_000;
/// The time for which a vanished instance is still served.
pub(super) const GRACE_MS: u64 = 15_000;
/// After a fault, leases keep expiring until their owners have reconnected too.
pub(super) const SETTLE_MS: u64 = 3_000;
/// The part of a lapse that counts towards a grace period. Without it, a host that is stale before
/// each confirmation would serve a dead instance for ever.
const LAPSE_COST_MS: u64 = 1_000;

/// Marks instances that no member with a quorum has confirmed recently.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Staleness {
    /// The time since the last confirmation. etcd does not reveal it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub age_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Freshness {
    /// `None`: no keys were ever confirmed.
    confirmed_ms: Option<u64>,
    /// The time at which that confirmation arrived.
    arrived_ms: u64,
    settled_ms: u64,
}

impl Freshness {
    /// For keys that an earlier process has confirmed.
    pub(super) fn restored(confirmed_ms: u64) -> Freshness {
        Freshness {
            confirmed_ms: Some(confirmed_ms),
            arrived_ms: confirmed_ms,
            settled_ms: 0,
        }
    }

    /// The time at which a member with a quorum last confirmed the keys.
    pub(super) fn confirmed_ms(self) -> Option<u64> {
        self.confirmed_ms
    }

    pub(super) fn is_stale(self, now_ms: u64) -> bool {
        self.confirmed_ms.is_none() || self.has_lapsed(now_ms)
    }

    /// Whether keys that were confirmed have become stale.
    pub(super) fn has_lapsed(self, now_ms: u64) -> bool {
        (self.confirmed_ms).is_some_and(|at_ms| now_ms > at_ms + STALE_AFTER_MS)
    }

    /// The time for which the grace periods have stood still, if a confirmation arrives now. The
    /// arrivals decide, because a request can wait through an outage and still succeed.
    pub(super) fn pause_ms(self, now_ms: u64) -> Option<u64> {
        self.confirmed_ms?;
        let gap_ms = now_ms - self.arrived_ms;
        (gap_ms > STALE_AFTER_MS).then(|| gap_ms - LAPSE_COST_MS)
    }

    /// Notes that the keys were current at `at_ms`.
    pub(super) fn confirm(&mut self, at_ms: u64, now_ms: u64) {
        if self.has_lapsed(now_ms) {
            self.unsettle(now_ms);
        }
        self.confirmed_ms = self.confirmed_ms.max(Some(at_ms));
        self.arrived_ms = now_ms;
    }

    /// Notes that changes were missed until now.
    pub(super) fn unsettle(&mut self, now_ms: u64) {
        self.settled_ms = now_ms + SETTLE_MS;
    }

    /// The end of the grace period of a key that vanishes now. `None`: it gets none.
    pub(super) fn grace_end_ms(self, now_ms: u64) -> Option<u64> {
        (self.has_lapsed(now_ms) || now_ms < self.settled_ms).then_some(now_ms + GRACE_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_late_heartbeat_casts_doubt_on_deletions() {
        let mut freshness = Freshness::default();
        assert!(freshness.is_stale(0));
        for at_ms in [100, 5_100, 10_100] {
            assert_eq!(freshness.grace_end_ms(at_ms + 900), None);
            freshness.confirm(at_ms, at_ms + 900);
            assert!(!freshness.is_stale(at_ms + 900));
        }

        assert_eq!(freshness.grace_end_ms(30_000), Some(45_000));
        assert_eq!(freshness.confirmed_ms(), Some(10_100));
        freshness.confirm(30_000, 30_001);
        assert!(!freshness.is_stale(30_001));
        assert_eq!(freshness.grace_end_ms(33_000), Some(48_000));
        assert_eq!(freshness.grace_end_ms(33_001), None);
    }

    #[test]
    fn the_age_of_a_cache_counts() {
        assert!(Freshness::restored(0).is_stale(60_000));
        assert!(!Freshness::restored(59_000).is_stale(60_000));
    }
}
