//! A write transaction: all changes of one entry get the same main revision.
//!
//! The caller must have checked that no change can be rejected: after the first change there is no
//! way back. Source of the rules: upstream `server/storage/mvcc/kvstore_txn.go`.

use storage::segments::Revision;

use super::Store;
use super::history::{History, SUB_MAX, Stamp};
use super::operations::Tally;
use super::read::Keys;
use super::record::{self, Encoded, Put};
use super::tree::Change;
use crate::apply::Outputs;
use crate::lease;
use crate::outcome::{Event, EventKind};

/// Most events of an entry, and most bytes that they may keep besides those of its request. Beyond
/// that it has none: watchers read them from the history.
const EVENTS_MAX: u32 = 4_096;
const COPIED_BYTES_MAX: usize = 2 << 20;
/// Bytes of the keys that a deletion takes from the index at once.
const LISTED_BYTES: usize = 64 << 10;

/// A transaction in progress. [`Writer::finish`] makes its changes the store's newest revision.
pub(crate) struct Writer<'a> {
    pub store: &'a mut Store,
    leases: &'a mut lease::Table,
    events: &'a mut Vec<Event>,
    pub tally: &'a mut Tally,
    changes: &'a mut u32,
    /// Bytes of records that are not from the request.
    copied_bytes: usize,
}

impl<'a> Writer<'a> {
    pub(crate) fn new(
        store: &'a mut Store,
        leases: &'a mut lease::Table,
        outputs: &'a mut Outputs,
    ) -> Writer<'a> {
        let Outputs {
            events,
            tally,
            changes,
            ..
        } = outputs;
        assert_eq!(*changes, 0, "an entry has one transaction");
        Writer {
            store,
            leases,
            events,
            tally,
            changes,
            copied_bytes: 0,
        }
    }

    /// The newest revision visible inside this transaction: the store's current one, or once the
    /// transaction has changed something, the revision of its changes.
    pub(crate) fn revision(&self) -> i64 {
        self.store.revision + i64::from(*self.changes > 0)
    }

    pub(crate) fn has_lease(&self, id: i64) -> bool {
        self.leases.get(id).is_some()
    }

    /// Stores a value. `lease` must exist; 0 detaches the key from its lease.
    pub(crate) fn put(&mut self, key: &[u8], value: &[u8], lease: i64) {
        self.tally.puts += 1;
        self.tally.put_bytes += (key.len() + value.len()) as u64;
        let revision = self.next();
        let (mut created, mut version, mut was_leased) = (revision.main, 1, false);
        let mut live_keys = self.store.index.weight() + 1;
        let Store {
            index,
            key_bytes,
            old_versions,
            ..
        } = &mut *self.store;
        index.alter(key, |found| {
            if let Some(stamp) = found.as_ref().and_then(|history| history.live()) {
                live_keys -= 1;
                (created, version, was_leased) =
                    (stamp.created, stamp.next_version(), stamp.is_leased());
            }
            let stamp = Stamp::put(revision, created, version, lease != 0);
            match found {
                Some(history) => {
                    history.push(old_versions, stamp);
                    Change::Keep
                }
                None => {
                    *key_bytes += key.len() as u64;
                    Change::Put(History::new(stamp))
                }
            }
        });
        assert_eq!(index.weight(), live_keys, "only a new key is counted");
        if was_leased || lease != 0 {
            self.leases.move_key(key, lease);
        }
        let Encoded { kv, key } = record::encode_put(&Put {
            key,
            value,
            created,
            modified: revision.main,
            version,
            lease,
        });
        self.store.segments.append(revision, false, kv.clone());
        self.add_event(Event {
            revision,
            kind: EventKind::Put,
            is_creation: created == revision.main,
            key,
            kv,
        });
    }

    /// Deletes all existing keys in `keys` and returns their number.
    pub(crate) fn delete(&mut self, keys: Keys<'_>) -> i64 {
        self.tally.deletes += 1;
        match keys {
            Keys::One(key) => {
                let live = self
                    .store
                    .index
                    .get(key)
                    .is_some_and(|history| history.live().is_some());
                if live {
                    self.delete_one(key);
                }
                i64::from(live)
            }
            Keys::Range(from, end) => {
                let before = self.store.index.weight();
                let (mut from, mut deleted) = (from.to_vec(), 0);
                loop {
                    let mut cursor = self.store.index.range(&from, end);
                    let live = listed(|| {
                        loop {
                            if cursor.next_value()?.live().is_some() {
                                return Some(cursor.key().to_vec());
                            }
                        }
                    });
                    let Some(last) = live.last() else { break };
                    last.clone_into(&mut from);
                    live.iter().for_each(|key| self.delete_one(key));
                    deleted += live.len() as u64;
                }
                assert_eq!(
                    before - self.store.index.weight(),
                    deleted,
                    "deleted keys are not counted"
                );
                deleted as i64
            }
        }
    }

    /// Deletes the keys of a lease, in their order.
    pub(crate) fn delete_attached(&mut self, id: i64) {
        loop {
            let mut attached = self.leases.as_view().attached(id);
            let keys = listed(|| attached.next());
            drop(attached);
            if keys.is_empty() {
                return;
            }
            for key in &keys {
                let deleted = self.delete(Keys::One(key));
                assert_eq!(
                    deleted, 1,
                    "a key attached to lease {id:016x} does not exist"
                );
            }
        }
    }

    /// Notes a record that has this many bytes from the store instead of the request. A small request
    /// can make any amount of them.
    pub(crate) fn copied(&mut self, bytes: usize) {
        self.copied_bytes += bytes;
        self.store.segments.spill(bytes);
    }

    fn add_event(&mut self, event: Event) {
        if *self.changes <= EVENTS_MAX && self.copied_bytes <= COPIED_BYTES_MAX {
            self.events.push(event);
        } else {
            *self.events = Vec::new();
        }
    }

    /// Ends the transaction. Returns the store's revision, which is new if anything changed.
    pub(crate) fn finish(self) -> i64 {
        assert!(
            self.events.is_empty() || self.events.len() == *self.changes as usize,
            "each change has an event, or none has"
        );
        if let Some(event) = self.events.last() {
            assert_eq!(
                self.store.segments.last(),
                Some(event.revision),
                "the last change has a record"
            );
        }
        self.store.revision = self.revision();
        self.store.revision
    }

    fn delete_one(&mut self, key: &[u8]) {
        let revision = self.next();
        let mut was_leased = false;
        let Store {
            index,
            old_versions,
            deletions,
            ..
        } = &mut *self.store;
        index.alter(key, |found| {
            let history = found.expect("a key that is deleted has an entry in the index");
            was_leased = history
                .live()
                .expect("only a live key is deleted")
                .is_leased();
            history.push(old_versions, Stamp::tombstone(revision));
            Change::Keep
        });
        deletions.push(revision);
        if was_leased {
            self.leases.move_key(key, 0);
        }
        let (stored, Encoded { kv, key }) = record::encode_tombstone(key, revision.main);
        self.store.segments.append(revision, true, stored);
        self.copied(key.len());
        self.add_event(Event {
            revision,
            kind: EventKind::Delete,
            is_creation: false,
            key,
            kv,
        });
    }

    fn next(&mut self) -> Revision {
        assert!(
            *self.changes < SUB_MAX,
            "a transaction has at most {SUB_MAX} changes"
        );
        let revision = Revision {
            main: self.store.revision + 1,
            sub: i64::from(*self.changes),
        };
        *self.changes += 1;
        revision
    }
}

/// The first of some keys, about [`LISTED_BYTES`].
fn listed(mut next: impl FnMut() -> Option<Vec<u8>>) -> Vec<Vec<u8>> {
    let (mut keys, mut bytes) = (Vec::new(), 0);
    while bytes < LISTED_BYTES
        && let Some(key) = next()
    {
        bytes += size_of_val(&key) + key.len();
        keys.push(key);
    }
    keys
}
