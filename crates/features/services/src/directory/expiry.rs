//! Keeps the known ends of keys, so that no TTL outlasts a lease.
//!
//! No watch reports a renewal. So an answer that meets a lease near its known end makes it *wanted*,
//! and the follower asks the cluster. Until then the answer has a shorter TTL, at worst 0.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use bytes::Bytes;

use super::Key;

/// More are not asked about; a later answer wants them again.
const WANTED_MAX: usize = 256;
/// Least time between two questions about one lease.
const ASK_EVERY_MS: u64 = 1_000;

/// Determines when a key expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lifetime {
    Lasting,
    Lease(i64),
    /// A key of the v2 API with a TTL, which lives at least until this time.
    Until {
        ms: u64,
    },
}

impl Lifetime {
    pub(crate) fn of_lease(id: i64) -> Lifetime {
        if id == 0 {
            Lifetime::Lasting
        } else {
            Lifetime::Lease(id)
        }
    }

    pub(super) fn is_like(self, other: Lifetime) -> bool {
        self == other
            || matches!(
                (self, other),
                (Lifetime::Until { .. }, Lifetime::Until { .. })
            )
    }

    fn holder(self, key: &Key) -> Option<Holder> {
        match self {
            Lifetime::Lasting => None,
            Lifetime::Lease(id) => Some(Holder::Lease(id)),
            Lifetime::Until { .. } => Some(Holder::V2Key(key.bytes.clone())),
        }
    }
}

/// The subject of a question to the cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Holder {
    Lease(i64),
    V2Key(Bytes),
}

#[derive(Debug)]
pub(crate) struct Expiry {
    pub holder: Holder,
    /// It does not expire before this time.
    pub ends_ms: Cell<u64>,
    /// It is not wanted again before this time.
    quiet_until_ms: Cell<u64>,
}

#[derive(Debug, Default)]
pub(crate) struct Expiries {
    /// Each with the number of its keys.
    held: BTreeMap<Holder, (Rc<Expiry>, usize)>,
    wanted: RefCell<VecDeque<Rc<Expiry>>>,
}

impl Expiries {
    pub(super) fn hold(&mut self, key: &Key, lifetime: Lifetime) -> Option<Rc<Expiry>> {
        let holder = lifetime.holder(key)?;
        let (expiry, keys) = self.held.entry(holder.clone()).or_insert_with(|| {
            let (ends_ms, quiet_until_ms) = Default::default();
            (
                Rc::new(Expiry {
                    holder,
                    ends_ms,
                    quiet_until_ms,
                }),
                0,
            )
        });
        *keys += 1;
        let (expiry, is_new) = (expiry.clone(), *keys == 1);
        match lifetime {
            Lifetime::Until { ms } => expiry.ends_ms.set(ms),
            _ if is_new => self.want(&expiry),
            _ => {}
        }
        Some(expiry)
    }

    /// Takes the new end of a key that was put again with the same value.
    pub(super) fn learn(&self, key: &Key, lifetime: Lifetime) {
        if let (Lifetime::Until { ms }, Some(holder)) = (lifetime, lifetime.holder(key)) {
            self.held[&holder].0.ends_ms.set(ms);
        }
    }

    pub(super) fn release(&mut self, key: &Key, lifetime: Lifetime) {
        let Some(holder) = lifetime.holder(key) else {
            return;
        };
        let (_, keys) = self.held.get_mut(&holder).expect("the key held it");
        *keys -= 1;
        if *keys == 0 {
            self.held.remove(&holder);
        }
    }

    /// Whole seconds that a key surely lives. If they are fewer than `ttl_s`, it becomes wanted.
    pub(crate) fn left_s(&self, expiry: &Rc<Expiry>, ttl_s: u32, now_ms: u64) -> u32 {
        let left_s = expiry.ends_ms.get().saturating_sub(now_ms) / 1_000;
        let left_s = u32::try_from(left_s).unwrap_or(u32::MAX);
        if left_s < ttl_s && expiry.quiet_until_ms.get() <= now_ms {
            // A long lease is asked about less often.
            let quiet_ms = ASK_EVERY_MS.max(u64::from(left_s) * 1_000 / 4);
            expiry.quiet_until_ms.set(now_ms + quiet_ms);
            self.want(expiry);
        }
        left_s
    }

    fn want(&self, expiry: &Rc<Expiry>) {
        let mut wanted = self.wanted.borrow_mut();
        if wanted.len() < WANTED_MAX {
            wanted.push_back(expiry.clone());
        }
    }

    pub(crate) fn has_wanted(&self) -> bool {
        !self.wanted.borrow().is_empty()
    }

    pub(crate) fn next_wanted(&self) -> Option<Rc<Expiry>> {
        self.wanted.borrow_mut().pop_front()
    }

    #[cfg(test)]
    pub(super) fn count(&self) -> usize {
        self.held.len()
    }
}
