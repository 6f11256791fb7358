//! Limits the probes of one agent: their rate, and their number for each port. Pure.

use std::collections::BTreeMap;

use crate::names::Address;

/// Probes at once, and the time that each takes to earn. That suffices for all examined instances.
const BURST: u64 = 1_024;
const COST_MS: u64 = 6;
/// MySQL blocks a client after 100 aborted handshakes in a row.
const PER_PORT: u32 = 90;
const PORT_PERIOD_MS: u64 = 3_600_000;
const PORTS_MAX: usize = 16_384;

#[derive(Debug, Default)]
pub(super) struct Allowance {
    /// The time at which all probes so far are earned.
    earned_ms: u64,
    /// The time of the last probe of each port, and the number since a pause of [`PORT_PERIOD_MS`].
    ports: BTreeMap<Address, (u64, u32)>,
    pruned_ms: u64,
}

impl Allowance {
    /// Whether a probe may be sent now. If so, it is counted.
    pub(super) fn spend(&mut self, address: &Address, now_ms: u64) -> bool {
        if now_ms >= self.pruned_ms + PORT_PERIOD_MS / 60 {
            self.pruned_ms = now_ms;
            (self.ports).retain(|_, (last_ms, _)| now_ms < *last_ms + PORT_PERIOD_MS);
        }
        let earned_ms = self.earned_ms.max(now_ms) + COST_MS;
        let count = self.ports.get(address).map(|(_, count)| *count);
        let has_room = count.map_or(self.ports.len() < PORTS_MAX, |count| count < PER_PORT);
        if !has_room || earned_ms > now_ms + BURST * COST_MS {
            return false;
        }
        self.earned_ms = earned_ms;
        (self.ports).insert(address.clone(), (now_ms, count.unwrap_or(0) + 1));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probes_are_limited_in_total_and_for_each_port() {
        let address = |port: u64| Address::parse(&format!("10.0.0.1:{}", port + 1)).unwrap();
        let mut allowance = Allowance::default();
        let mut count = |ports: u64, times: u64, now_ms| {
            let attempts = (0..times).filter(|it| allowance.spend(&address(it % ports), now_ms));
            attempts.count()
        };
        assert_eq!(count(2_000, 2_000, 1_000_000), 1_024);
        assert_eq!(count(2_000, 2_000, 1_000_600), 100);
        assert_eq!(count(1, 200, 2_000_000), 88);
        assert_eq!(count(1, 200, 5_000_000), 0);
        assert_eq!(count(1, 200, 5_700_000), 90);
    }
}
