//! The keys that the directory has beyond the cluster's: vanished instances in their grace period.

use bytes::Bytes;

use super::{Api, Content, Directory, Entry, Key, Lifetime};
use crate::names::Address;

impl Directory {
    /// Removes a key that the cluster no longer has. With `grace_end_ms`, an instance or record that
    /// may merely have expired stays until then, unless it is in a grace period already, or the
    /// cluster has it under its other key.
    pub(crate) fn vanish(&mut self, key: &Key, grace_end_ms: Option<u64>) {
        let may_return = self.keys.get(key).is_some_and(|stored| {
            stored.lifetime != Lifetime::Lasting
                && matches!(stored.content, Content::Instance(_) | Content::Sky)
        });
        match grace_end_ms {
            _ if self.is_unconfirmed(key) => {}
            Some(end_ms) if may_return && !self.has_moved(key) => self.hold(key, end_ms),
            _ => self.remove(key),
        }
    }

    /// A restarted agent can take `ID`, and leave its predecessor's `ID@ADDRESS` to expire.
    fn has_moved(&self, key: &Key) -> bool {
        self.twin(key).is_some_and(|it| !self.is_unconfirmed(&it))
    }

    /// The other key of the instance at `key`, if it is under both.
    fn twin(&self, key: &Key) -> Option<Key> {
        let address = self.address_at(key)?;
        let twin = other_key(key, address);
        (self.address_at(&twin) == Some(address)).then_some(twin)
    }

    /// Begins the grace period of a key, or moves its end.
    pub(crate) fn hold(&mut self, key: &Key, end_ms: u64) {
        match self.unconfirmed.insert(key.clone(), end_ms) {
            Some(old_ms) if old_ms == end_ms => return,
            Some(_) => {}
            None => self.touch(key),
        }
        self.note_change(key);
    }

    /// Serves a removed instance again until `end_ms`, under its other key if its own is taken.
    pub(crate) fn revive(&mut self, entry: &Entry, value: &[u8], end_ms: u64) {
        let keys = [
            entry.key.clone(),
            other_key(&entry.key, &entry.instance.address),
        ];
        if let Some(key) = keys.iter().find(|key| !self.keys.contains_key(key)) {
            self.put(Api::V3, &key.bytes, value, Lifetime::Lease(entry.lease));
            self.vanish(key, Some(end_ms));
        }
    }

    /// Like [`Directory::put`] for v3, where instances that share an ID swap `ID` and `ID@ADDRESS`. One
    /// that loses its key to another has vanished too, and one that returns under its other key is
    /// no longer missing.
    pub(crate) fn replace(
        &mut self,
        key: &[u8],
        value: &[u8],
        lifetime: Lifetime,
        grace_end_ms: Option<u64>,
    ) -> Option<String> {
        if grace_end_ms.is_none() && self.unconfirmed.is_empty() {
            return self.put(Api::V3, key, value, lifetime);
        }
        let key = Key::v3(Bytes::copy_from_slice(key));
        let grace_end_ms = self.unconfirmed.get(&key).copied().or(grace_end_ms);
        let old = self
            .entry(&key)
            .filter(|entry| entry.original.is_none())
            .map(|entry| {
                let stored = &self.keys[&key];
                (
                    entry.instance.address.clone(),
                    stored.value.clone(),
                    stored.lifetime,
                )
            });
        let left_out = self.put(Api::V3, &key.bytes, value, lifetime);
        let Some(address) = self.address_at(&key).cloned() else {
            return left_out;
        };

        if let Some(twin) = self.twin(&key).filter(|it| self.is_unconfirmed(it)) {
            self.remove(&twin);
        }
        if let Some((old_address, old_value, old_lifetime)) = old
            && old_address != address
            && old_lifetime != lifetime
            && grace_end_ms.is_some()
        {
            let refuge = other_key(&key, &old_address);
            if !self.keys.contains_key(&refuge) {
                self.put(Api::V3, &refuge.bytes, &old_value, old_lifetime);
                self.vanish(&refuge, grace_end_ms);
            }
        }
        left_out
    }

    pub(crate) fn is_unconfirmed(&self, key: &Key) -> bool {
        self.unconfirmed.contains_key(key)
    }

    /// The end of a key's grace period, if it is in one.
    pub(crate) fn grace_end_ms(&self, key: &Key) -> Option<u64> {
        self.unconfirmed.get(key).copied()
    }

    pub(crate) fn unconfirmed(&self) -> impl ExactSizeIterator<Item = &Key> {
        self.unconfirmed.keys()
    }

    pub(crate) fn next_grace_end_ms(&self) -> Option<u64> {
        self.unconfirmed.values().copied().min()
    }

    /// Extends each grace period by `pause_ms`, but to `latest_ms` at most. So a key that vanished
    /// during the pause gains only the rest of it.
    pub(crate) fn postpone_grace(&mut self, pause_ms: u64, latest_ms: u64) {
        let mut unconfirmed = std::mem::take(&mut self.unconfirmed);
        for (key, end_ms) in unconfirmed
            .iter_mut()
            .filter(|(_, end_ms)| **end_ms < latest_ms)
        {
            *end_ms = latest_ms.min(*end_ms + pause_ms);
            self.note_change(key);
        }
        self.unconfirmed = unconfirmed;
    }

    /// The keys whose grace period had ended at `confirmed_ms`.
    pub(crate) fn out_of_grace(&self, confirmed_ms: u64) -> Vec<Key> {
        let ended = self.unconfirmed.iter();
        let ended = ended.filter(|(_, end_ms)| **end_ms <= confirmed_ms);
        ended.map(|(key, _)| key.clone()).collect()
    }

    /// Removes those keys.
    pub(crate) fn end_grace(&mut self, confirmed_ms: u64) {
        for key in self.out_of_grace(confirmed_ms) {
            self.remove(&key);
        }
    }

    pub(super) fn address_at(&self, key: &Key) -> Option<&Address> {
        Some(&self.entry(key)?.instance.address)
    }
}

/// `ID@ADDRESS` for `ID`, and the reverse.
fn other_key(key: &Key, address: &Address) -> Key {
    let suffix = format!("@{address}");
    Key::v3(match key.bytes.strip_suffix(suffix.as_bytes()) {
        Some(id) => Bytes::copy_from_slice(id),
        None => [&key.bytes, suffix.as_bytes()].concat().into(),
    })
}
