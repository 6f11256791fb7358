//! Applies drain markers to the instances of a directory, in whichever order the keys arrive.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Api, Content, Directory, Entry, Key};
use crate::marker::{self, MarkerKeys};

/// A drained instance that is not registered now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbsentInstance {
    pub service: String,
    pub id: String,
    pub reason: String,
    /// The key that records the drain.
    pub key: String,
}

impl Entry {
    pub(crate) fn marker_keys(&self) -> MarkerKeys {
        MarkerKeys::of(&self.key.bytes, &self.instance.address, self.lease)
    }
}

impl Directory {
    /// The reason in the marker with this key.
    pub(crate) fn drain(&self, marker: &[u8]) -> Option<&Arc<str>> {
        self.drains.get(marker)
    }

    pub(crate) fn drain_keys(&self) -> impl Iterator<Item = &Bytes> {
        self.drains.keys()
    }

    /// The drains whose instance is not registered now.
    pub(crate) fn absent(&self) -> Vec<AbsentInstance> {
        let unused = (self.drains.iter()).filter(|(key, _)| self.named_by(key).is_empty());
        let absent = unused.filter_map(|(key, reason)| {
            let (name, id) = self.prefixes.split(key)?.ok()?;
            Some(AbsentInstance {
                service: name.to_ascii_lowercase(),
                id: id.strip_suffix(marker::SUFFIX)?.to_owned(),
                reason: reason.to_string(),
                key: String::from_utf8_lossy(key).into_owned(),
            })
        });
        absent.collect()
    }

    /// The reason in the marker that drains `entry`.
    pub(super) fn drain_of(&self, entry: &Entry) -> Option<Arc<str>> {
        if self.drains.is_empty() || entry.key.api != Api::V3 {
            return None;
        }
        let keys = entry.marker_keys().both();
        keys.iter().find_map(|key| self.drain(key)).cloned()
    }

    /// Adds or removes a marker, and updates the instances that it names.
    pub(super) fn set_drain(&mut self, marker: &Bytes, reason: Option<Arc<str>>) {
        match reason {
            Some(reason) => self.drains.insert(marker.clone(), reason),
            None => self.drains.remove(marker),
        };

        for entry in self.named_by(marker) {
            self.reevaluate(&entry.key);
        }
    }

    fn named_by(&self, marker: &Bytes) -> Vec<Rc<Entry>> {
        // Their keys begin like the marker, without its suffix and its address.
        let stem = &marker[..marker.len() - marker::SUFFIX.len()];
        let length = stem
            .iter()
            .rposition(|byte| *byte == b'@')
            .unwrap_or(stem.len());
        let first = Key::v3(marker.slice(..length));

        let near = self
            .keys
            .range(first..)
            .take_while(|(key, _)| key.api == Api::V3 && key.bytes.starts_with(&stem[..length]));
        let named = near.filter_map(|(_, stored)| match &stored.content {
            Content::Instance(entry) if entry.marker_keys().both().contains(marker) => {
                Some(entry.clone())
            }
            _ => None,
        });
        named.collect()
    }
}
