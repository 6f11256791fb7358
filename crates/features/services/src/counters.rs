//! The numbers that DNS, the checks and registration count for the metrics.

use transport::metrics::{Counter, Gauge};

/// The DNS response codes that have their own counter, by their number. All others count as the last.
pub(crate) const RCODES: [&str; 7] = [
    "NOERROR", "FORMERR", "SERVFAIL", "NXDOMAIN", "NOTIMP", "REFUSED", "other",
];

/// The numbers that the threads of an agent share.
#[derive(Debug, Default)]
pub struct Counters {
    pub(crate) responses: [Counter; RCODES.len()],
    pub(crate) checks_passed: Counter,
    pub(crate) checks_failed: Counter,
    pub(crate) renewals: Counter,
    pub(crate) leases_lost: Counter,
    pub(crate) registered: Gauge,
    pub(crate) unregistered: Gauge,
}

impl Counters {
    pub(crate) fn count_dns(&self, response: &[u8]) {
        if let Some(flags) = response.get(3) {
            self.responses[usize::from(flags & 0xf).min(RCODES.len() - 1)].inc();
        }
    }
}
