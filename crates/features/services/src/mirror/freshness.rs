//! The age of the mirror, and whether a missing key is evidence against its instance. Pure.
//!
//! A fault that cuts this host off may cut off the owners of keys too, whose leases then expire. They
//! return when this host does. So keys that vanish during such a fault, or just after it, get a grace
//! period.

use crate::follow::HEARTBEAT;

/// The mirror is stale once a heartbeat is a second late.
pub(super) const STALE_AFTER_MS: u64 = HEARTBEAT.as_millis() as u64 + 1_000;
/// The time for which a vanished instance is still served.
pub(super) const GRACE_MS: u64 = 15_000;
/// After a fault, leases keep expiring until their owners have reconnected too.
const SETTLE_MS: u64 = 3_000;

/// Times are in milliseconds since the start of the process.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Freshness {
    /// Negative for a cache from an earlier process. `None`: no keys were ever confirmed.
    confirmed_ms: Option<i64>,
    settled_ms: u64,
}

impl Freshness {
    /// For keys that were confirmed this long before the start.
    pub(super) fn restored(age_ms: u64) -> Freshness {
        Freshness {
            confirmed_ms: Some(0_i64.saturating_sub_unsigned(age_ms)),
            settled_ms: 0,
        }
    }

    /// The time since a member with a quorum confirmed the keys, or else since the start.
    pub(super) fn age_ms(self, now_ms: u64) -> u64 {
        now_ms.saturating_add_signed(self.confirmed_ms.unwrap_or(0).saturating_neg())
    }

    pub(super) fn is_stale(self, now_ms: u64) -> bool {
        self.confirmed_ms.is_none() || self.has_lapsed(now_ms)
    }

    /// Whether keys that were confirmed have become stale.
    pub(super) fn has_lapsed(self, now_ms: u64) -> bool {
        self.confirmed_ms.is_some() && self.age_ms(now_ms) > STALE_AFTER_MS
    }

    /// Notes that the keys were current at `at_ms`.
    pub(super) fn confirm(&mut self, at_ms: u64, now_ms: u64) {
        if self.has_lapsed(now_ms) {
            self.unsettle(now_ms);
        }
        self.confirmed_ms = self.confirmed_ms.max(Some(at_ms as i64));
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
        assert_eq!(freshness.age_ms(30_000), 19_900);
        freshness.confirm(30_000, 30_001);
        assert!(!freshness.is_stale(30_001));
        assert_eq!(freshness.grace_end_ms(33_000), Some(48_000));
        assert_eq!(freshness.grace_end_ms(33_001), None);
    }

    #[test]
    fn the_age_of_a_cache_counts() {
        assert_eq!(Freshness::restored(60_000).age_ms(5), 60_005);
        assert!(Freshness::restored(u64::MAX).is_stale(0));
        assert!(!Freshness::restored(1_000).is_stale(0));
    }
}
