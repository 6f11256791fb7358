//! The results of this host's own checks, which override the stored health of its instances.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Api, Directory, Entry, Key};
use crate::names::Address;

/// The current result of a check on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OwnCheck {
    /// A key with another address belongs to another instance.
    pub address: Address,
    pub failing: Option<String>,
}

/// The last result of a check whose instance was removed or moved, or whose agent has restarted. It
/// applies until the key changes, because the cluster may still have the old value.
#[derive(Debug)]
pub(super) struct EndedCheck {
    failing: Option<String>,
    ended_ms: u64,
}

impl Directory {
    /// Replaces the checks that override the stored health, by key. They never add an instance, because
    /// only the cluster decides who may register one.
    pub(crate) fn set_own_checks(&mut self, checks: BTreeMap<Bytes, OwnCheck>) {
        let old = std::mem::replace(&mut self.own_checks, checks);
        let all = old.keys().chain(self.own_checks.keys());
        let changed = all.filter(|key| old.get(*key) != self.own_checks.get(*key));
        let changed: Vec<Key> = changed.cloned().map(Key::v3).collect();
        for key in changed {
            let stored = self.address_at(&key).cloned();
            let applies = |check: &&OwnCheck| stored.as_ref() == Some(&check.address);
            if let Some(before) = old.get(&key.bytes).filter(applies) {
                self.end_check(&key, before.failing.clone());
            }
            if let Some(check) = self.own_checks.get(&key.bytes) {
                if applies(&check) {
                    self.ended_checks.remove(&key);
                } else if let Some(ended) = self.ended_checks.get_mut(&key) {
                    // An instance that fails at its new address is withdrawn at the old one.
                    ended.failing = ended.failing.take().or_else(|| check.failing.clone());
                }
            }
            self.reevaluate(&key);
        }
    }

    /// Withdraws the keys that still have the address at which an earlier process withdrew them.
    pub(crate) fn restore_withdrawals(&mut self, keys: Vec<(Key, Address)>) {
        for (key, address) in keys {
            if self.address_at(&key) == Some(&address) {
                let reason = "it was withdrawn before its agent restarted";
                self.end_check(&key, Some(reason.to_owned()));
                self.reevaluate(&key);
            }
        }
    }

    fn end_check(&mut self, key: &Key, failing: Option<String>) {
        let ended_ms = self.now_ms();
        (self.ended_checks).insert(key.clone(), EndedCheck { failing, ended_ms });
    }

    /// The keys that only an ended check keeps out of service.
    pub(crate) fn withdrawn(&self) -> impl Iterator<Item = (&Key, &Address)> {
        let ended = self.ended_checks.iter();
        let failed = ended.filter(|(_, check)| check.failing.is_some());
        failed.filter_map(|(key, _)| Some((key, self.address_at(key)?)))
    }

    /// Trusts the stored health again where a key has outlasted its check in the cluster, and so
    /// belongs to another registrar.
    pub(crate) fn forget_ended_checks(&mut self, confirmed_ms: u64) {
        let is_outlasted = |key: &Key, ended: &mut EndedCheck| {
            ended.ended_ms < confirmed_ms && !self.unconfirmed.contains_key(key)
        };
        let outlasted = Vec::from_iter(self.ended_checks.extract_if(.., is_outlasted));
        for (key, _) in outlasted {
            self.reevaluate(&key);
        }
    }

    pub(super) fn apply_own_check(&self, entry: &mut Entry) {
        let ended = self.ended_checks.get(&entry.key);
        if let Some(reason) = ended.and_then(|check| check.failing.clone()) {
            entry.instance.failing = Some(reason);
        } else if let Some(own) = self.own_checks.get(&entry.key.bytes)
            && entry.key.api == Api::V3
            && own.address == entry.instance.address
        {
            entry.instance.failing.clone_from(&own.failing);
        }
    }
}
