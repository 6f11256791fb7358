//! The stored state of the few keys that decide a host's registrations.
//!
//! A key is read once, and then kept current by the watch. After any gap in the watch, all are read again.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proto::mvccpb::KeyValue;
use proto::mvccpb::event::EventType;
use tokio::sync::Notify;

use super::reconcile::Seen;
use crate::follow::Subscriber;
use crate::update::Update;

#[derive(Default)]
pub(super) struct Observed {
    /// With the revision as of which each is known. `None` during the first read.
    keys: RefCell<BTreeMap<Bytes, (Option<Seen>, i64)>>,
    pub changed: Notify,
}

impl Seen {
    pub(crate) fn of(kv: Option<&KeyValue>) -> Seen {
        kv.map_or(Seen::Missing, |kv| Seen::Stored {
            // A slice would keep its whole message in memory.
            value: Bytes::copy_from_slice(&kv.value),
            lease: kv.lease,
            mod_revision: kv.mod_revision,
        })
    }
}

impl Observed {
    pub(super) fn get(&self, key: &[u8]) -> Option<Seen> {
        self.keys.borrow().get(key)?.0.clone()
    }

    /// Starts to record the events of a key. This must precede its read.
    pub(super) fn expect(&self, key: &Bytes) {
        self.keys.borrow_mut().entry(key.clone()).or_default();
    }

    /// Ignores a key that is not expected, and a state that is older than the known one.
    pub(super) fn note(&self, key: &[u8], revision: i64, seen: impl FnOnce() -> Seen) -> bool {
        match self.keys.borrow_mut().get_mut(key) {
            Some(known) if known.1 <= revision => {
                *known = (Some(seen()), revision);
                true
            }
            _ => false,
        }
    }

    pub(super) fn forget(&self, key: &[u8]) {
        self.keys.borrow_mut().remove(key);
    }

    pub(super) fn keep_only(&self, keys: &BTreeSet<Bytes>) {
        self.keys.borrow_mut().retain(|key, _| keys.contains(key));
    }
}

impl Subscriber for Observed {
    fn take(&self, update: Update<'_>) {
        match update {
            Update::Events(events) => {
                for event in events {
                    let Some(kv) = &event.kv else { continue };
                    let stored = (event.r#type() == EventType::Put).then_some(kv);
                    if self.note(&kv.key, kv.mod_revision, || Seen::of(stored)) {
                        self.changed.notify_one();
                    }
                }
            }
            Update::Watching { .. } | Update::Refused(_) => {
                self.keys.take();
                self.changed.notify_one();
            }
            _ => {}
        }
    }
}
