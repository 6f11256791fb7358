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

/// A failing check that has ended, while its key still has the value from before.
#[derive(Debug)]
pub(super) struct EndedCheck {
    reason: String,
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
            let stored = self.address_at(&key);
            let applies = |check: &&OwnCheck| stored == Some(&check.address);
            let before = old.get(&key.bytes).filter(applies);
            if self.own_checks.get(&key.bytes).filter(applies).is_some() {
                self.ended_checks.remove(&key);
            } else if let Some(reason) = before.and_then(|check| check.failing.clone()) {
                let ended_ms = self.now_ms();
                (self.ended_checks).insert(key.clone(), EndedCheck { reason, ended_ms });
            }
            self.reevaluate(&key);
        }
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
        if let Some(ended) = self.ended_checks.get(&entry.key) {
            entry.instance.failing = Some(ended.reason.clone());
        } else if let Some(own) = self.own_checks.get(&entry.key.bytes)
            && entry.key.api == Api::V3
            && own.address == entry.instance.address
        {
            entry.instance.failing.clone_from(&own.failing);
        }
    }
}
