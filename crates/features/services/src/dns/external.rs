//! Caches the addresses of host names in other zones. `recursor` looks them up.

use std::collections::BTreeMap;
use std::net::IpAddr;

use hickory_proto::rr::RecordType;

/// When the cache is full, the entry that expires first is evicted.
const ENTRIES_MAX: usize = 1_024;
/// Longer than any lookup, so that a query that waits for several finds them all. Failures and
/// negative responses are kept this long.
const KEEP_MIN_MS: u64 = 5_000;

/// A host name, and A or AAAA.
pub(super) type Question = (String, RecordType);

/// A recursor's response. It has no addresses if the name has none or does not exist.
#[derive(Debug, PartialEq)]
pub(super) struct Addresses {
    pub ips: Vec<IpAddr>,
    pub ttl_s: u32,
}

pub(super) struct Lookup {
    /// `None`: no recursor responded.
    pub addresses: Option<Addresses>,
    at_ms: u64,
}

impl Lookup {
    fn ttl_ms(&self) -> u64 {
        self.addresses
            .as_ref()
            .map_or(0, |found| u64::from(found.ttl_s) * 1_000)
    }

    fn expires_ms(&self) -> u64 {
        self.at_ms + self.ttl_ms().max(KEEP_MIN_MS)
    }

    pub(super) fn remaining_s(&self, now_ms: u64) -> u32 {
        ((self.at_ms + self.ttl_ms()).saturating_sub(now_ms) / 1_000) as u32
    }
}

#[derive(Default)]
pub(super) struct Cache(BTreeMap<Question, Lookup>);

impl Cache {
    pub(super) fn get(&self, question: &Question, now_ms: u64) -> Option<&Lookup> {
        self.0
            .get(question)
            .filter(|lookup| now_ms < lookup.expires_ms())
    }

    pub(super) fn insert(&mut self, question: Question, addresses: Option<Addresses>, at_ms: u64) {
        if self.0.len() >= ENTRIES_MAX {
            // Recent entries go last, because queries are waiting for them.
            let rank = |lookup: &Lookup| (at_ms < lookup.at_ms + KEEP_MIN_MS, lookup.expires_ms());
            let first = self.0.iter().min_by_key(|(_, lookup)| rank(lookup));
            let first = first.expect("the cache is full").0.clone();
            self.0.remove(&first);
        }
        self.0.insert(question, Lookup { addresses, at_ms });
    }
}
