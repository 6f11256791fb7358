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

impl Directory {
    /// Replaces the checks that override the stored health, by key. They never add an instance, because
    /// only the cluster decides who may register one.
    pub(crate) fn set_own_checks(&mut self, checks: BTreeMap<Bytes, OwnCheck>) {
        let old = std::mem::replace(&mut self.own_checks, checks);
        let all = old.keys().chain(self.own_checks.keys());
        let changed = all.filter(|key| old.get(*key) != self.own_checks.get(*key));
        let changed: Vec<Key> = changed.cloned().map(Key::v3).collect();
        for key in changed {
            self.reevaluate(&key);
        }
    }

    pub(super) fn apply_own_check(&self, entry: &mut Entry) {
        if let Some(own) = self.own_checks.get(&entry.key.bytes)
            && entry.key.api == Api::V3
            && own.address == entry.instance.address
        {
            entry.instance.failing.clone_from(&own.failing);
        }
    }
}
