//! Charges each key's memory to its service, and evicts the largest service from a full directory.
//!
//! A service is kept whole or not at all, because a part of it would send all traffic to a few
//! instances. If no service is large, the one that grows is evicted, so that a flood of small ones
//! cannot displace those that are there.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::{Directory, Key, TABLE_OVERHEAD};

/// The names that are charged for SkyDNS records, and for keys without a valid name. No service's
/// name has a slash.
pub(super) const SKY: &str = "/skydns";
const NAMELESS: &str = "/invalid";
/// Stands for all evicted services beyond [`EVICTED_MAX`].
const OTHERS: &str = "/others";
const EVICTED_MAX: usize = 1_000;
/// A service is large from this fraction of the budget.
const LARGE: usize = 64;
/// Services that are kept may exceed the budget by this fraction.
const RESERVE: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Budget {
    kept: BTreeMap<Rc<str>, Account>,
    evicted: BTreeMap<Rc<str>, Evicted>,
    /// The bytes of all accounts.
    bytes: usize,
    /// No [`Budget::size_of`] is larger.
    size_bound: usize,
    /// Whether a key was deleted or an evicted one was changed, since the last load.
    may_have_shrunk: bool,
}

#[derive(Debug, Default)]
struct Account {
    keys: BTreeSet<Key>,
    bytes: usize,
}

#[derive(Debug)]
struct Evicted {
    keys: usize,
    /// The average size of its keys when it was evicted.
    key_size: usize,
    /// Whether a load is trying to keep it again.
    is_retried: bool,
}

impl Account {
    /// With a table for the address of each key, so that it is not underestimated.
    fn size(&self) -> usize {
        self.bytes + TABLE_OVERHEAD * self.keys.len()
    }
}

impl Evicted {
    fn size(&self) -> usize {
        self.keys.saturating_mul(self.key_size)
    }
}

impl Budget {
    pub(super) fn is_evicted(&self, name: &str) -> bool {
        self.evicted.contains_key(name)
    }

    /// Whether keys of one service, or of any, may be among the evicted ones.
    pub(super) fn may_lack(&self, name: Option<&str>) -> bool {
        match name {
            Some(name) => {
                self.is_evicted(name) || self.is_evicted(OTHERS) && !self.kept.contains_key(name)
            }
            None => (self.evicted.keys()).any(|name| ![SKY, NAMELESS].contains(&&**name)),
        }
    }

    pub(super) fn has_account(&self, name: &str) -> bool {
        self.kept.contains_key(name)
    }

    /// Whether the keys of a service are skipped. If so, it adds to their count.
    pub(super) fn skip(&mut self, name: &str, added_keys: isize) -> bool {
        let name = match self.is_evicted(name) || self.has_account(name) {
            true => name,
            false => OTHERS,
        };
        let evicted = self.evicted.get_mut(name).filter(|one| !one.is_retried);
        evicted
            .map(|one| one.keys = one.keys.saturating_add_signed(added_keys))
            .is_some()
    }

    pub(super) fn charge(&mut self, name: &Rc<str>, key: Key, bytes: usize) {
        let account = self.kept.entry(name.clone()).or_default();
        account.keys.insert(key);
        account.bytes += bytes;
        self.bytes += bytes;
        self.size_bound = self.size_bound.max(self.size_of(name, &self.kept[name]));
    }

    pub(super) fn refund(&mut self, name: &str, key: &Key, bytes: usize) {
        let account = self.kept.get_mut(name).expect("each key was charged");
        account.keys.remove(key);
        account.bytes -= bytes;
        self.bytes -= bytes;
        if account.keys.is_empty() {
            self.kept.remove(name);
        }
    }

    /// A service that is being loaded again counts with its whole size from its first key on.
    fn size_of(&self, name: &str, account: &Account) -> usize {
        let before = self.evicted.get(name).map_or(0, Evicted::size);
        account.size().max(before)
    }

    /// The largest service, if it has at least this size.
    fn largest(&mut self, size_min: usize) -> Option<Rc<str>> {
        if self.size_bound < size_min {
            return None;
        }
        let sizes = self.kept.iter();
        let sizes = sizes.map(|(name, account)| (self.size_of(name, account), name));
        let (size, name) = sizes.max()?;
        self.size_bound = size;
        (size >= size_min).then(|| name.clone())
    }
}

impl Directory {
    /// The name that is charged for a key. `None`: the key is below no prefix.
    pub(super) fn payer_of(&self, key: &Key) -> Option<Rc<str>> {
        match self.prefixes.split(&key.bytes) {
            Some(Ok((name, _))) => Some(name.to_ascii_lowercase().into()),
            Some(Err(_)) => Some(NAMELESS.into()),
            None => super::sky_place(key).map(|_| SKY.into()),
        }
    }

    pub(crate) fn used(&self) -> usize {
        let tables = self.services.len() + self.addresses.len() + self.budget.kept.len();
        self.budget.bytes + TABLE_OVERHEAD * tables
    }

    /// Evicts services until the keys fit, after `grower` has got one. `was_kept`: it had keys before.
    pub(super) fn make_room(&mut self, grower: &Rc<str>, was_kept: bool) {
        let reserve = usize::from(was_kept) * (self.bytes_max / RESERVE);
        while self.used() > self.bytes_max && self.budget.has_account(grower) {
            match self.budget.largest(self.bytes_max / LARGE) {
                Some(largest) => self.evict(largest),
                None if self.used() - self.bytes_max > reserve => self.evict(grower.clone()),
                None => return,
            }
        }
    }

    fn evict(&mut self, name: Rc<str>) {
        let account = &self.budget.kept[&name];
        let (keys, size) = (account.keys.clone(), account.size());
        keys.iter().for_each(|key| self.remove(key));

        let has_room = self.budget.evicted.len() < EVICTED_MAX || self.budget.is_evicted(&name);
        let evicted = Evicted {
            keys: keys.len(),
            key_size: size / keys.len(),
            is_retried: false,
        };
        let name = if has_room { name } else { OTHERS.into() };
        self.budget.evicted.insert(name, evicted);
        self.note_new_doubt();
    }

    /// Marks services that an earlier process has evicted.
    pub(crate) fn restore_evicted(&mut self, names: Vec<String>) {
        for name in names {
            let evicted = Evicted {
                keys: 1,
                key_size: self.bytes_max,
                is_retried: false,
            };
            self.budget.evicted.insert(name.into(), evicted);
        }
    }

    /// The names of the evicted services. Those that begin with a slash stand for other keys.
    pub(crate) fn evicted(&self) -> impl Iterator<Item = &str> {
        self.budget.evicted.keys().map(|name| &**name)
    }

    pub(crate) fn is_evicted(&self, name: &str) -> bool {
        self.budget.is_evicted(name)
    }

    pub(crate) fn skipped_keys(&self) -> usize {
        self.budget.evicted.values().map(|one| one.keys).sum()
    }

    /// Describes the eviction, if there is one.
    pub(crate) fn no_room(&self) -> Option<String> {
        const NAMED_MAX: usize = 5;
        self.evicted().next()?;
        let mut names = Vec::from_iter(self.evicted().take(NAMED_MAX));
        names.extend(self.evicted().nth(NAMED_MAX).map(|_| "..."));
        Some(format!(
            "those of {} exceed the memory budget of {} KiB",
            names.join(", "),
            self.bytes_max >> 10
        ))
    }

    /// Notes that the cluster has deleted or replaced a key, which may be an evicted one.
    pub(crate) fn discount(&mut self, key: &Key, is_deleted: bool) {
        if !self.budget.evicted.is_empty()
            && let Some(name) = self.payer_of(key)
        {
            self.budget.may_have_shrunk |= self.budget.skip(&name, -1) || is_deleted;
        }
    }

    /// Whether the estimates say that a load would keep an evicted service, if only instead of a
    /// larger one.
    pub(crate) fn has_room_for_evicted(&self) -> bool {
        let waiting = self.budget.evicted.values().filter(|one| !one.is_retried);
        let Some(size) = waiting.map(Evicted::size).min() else {
            return false;
        };
        let largest = self.budget.kept.values().map(Account::size).max();
        let is_rival = |other: &usize| other / 9 * 8 > size && *other >= self.bytes_max / LARGE;
        let others = (self.used()).saturating_sub(largest.filter(is_rival).unwrap_or(0));
        others.saturating_add(size) < self.bytes_max / 10 * 9
    }

    /// Whether an evicted service may fit although the estimates say otherwise.
    pub(crate) fn may_have_shrunk(&self) -> bool {
        self.budget.may_have_shrunk
    }

    /// Accepts the keys of the evicted services again. They stay unknown until [`Directory::end_retry`].
    pub(crate) fn begin_retry(&mut self) {
        self.budget.may_have_shrunk = false;
        (self.budget.evicted.values_mut()).for_each(|one| one.is_retried = true);
    }

    pub(crate) fn end_retry(&mut self) {
        let before = self.budget.evicted.len();
        self.budget.evicted.retain(|_, one| !one.is_retried);
        if self.budget.evicted.len() < before {
            self.note_new_doubt();
            (self.services.values_mut()).for_each(|service| service.index = self.index);
        }
    }
}
