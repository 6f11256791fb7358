//! A model of the cluster: keys with leases and a history, the keys of v2, and one backup.

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::mvccpb::event::EventType;
use proto::mvccpb::{Event, KeyValue};

use super::plan::{Instance, address};
use super::{START_MS, TTL_MS};
use crate::directory::Lifetime;
use crate::layout::Span;
use crate::marker::Marker;
use crate::register::reconcile::{Seen, Write};
use crate::update::V2Key;

/// The keys of `batch` during a flood, beside its lasting one.
pub(super) const FLOOD_KEYS: usize = 4;

/// The cluster's word on an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stored {
    Passing,
    /// It is failing or drained.
    Withdrawn,
    Absent,
}

pub(super) enum V2Event {
    Put(V2Key),
    Deleted(String),
    Expired(String),
}

/// All that a backup has.
#[derive(Clone, Default)]
struct Data {
    revision: i64,
    keys: BTreeMap<Bytes, KeyValue>,
    /// The end of each lease.
    leases: BTreeMap<i64, u64>,
    /// The end of the v2 key of each instance that has one.
    v2: BTreeMap<usize, u64>,
}

pub(super) struct Store {
    instances: Vec<Instance>,
    /// The key of each instance's drain marker.
    markers: Vec<Bytes>,
    data: Data,
    backup: Data,
    pub history: Vec<Event>,
    /// A watch can resume only from this index of `history`, or a later one.
    pub resumable_from: usize,
    pub v2_history: Vec<V2Event>,
    last_lease: i64,
    /// Leases that no agent renews have ended by this time.
    pub orphans_end_ms: u64,
    /// For each instance.
    pub stored: Vec<Stored>,
    drained: Vec<bool>,
}

impl Store {
    pub(super) fn new(instances: &[Instance]) -> Store {
        let marker = |(number, instance): (usize, &Instance)| {
            format!("{}@{}@drained", instance.key(number), address(number)).into()
        };
        let mut store = Store {
            instances: instances.to_vec(),
            markers: instances.iter().enumerate().map(marker).collect(),
            data: Data::default(),
            backup: Data::default(),
            history: Vec::new(),
            resumable_from: 0,
            v2_history: Vec::new(),
            last_lease: 0,
            orphans_end_ms: START_MS,
            stored: vec![Stored::Absent; instances.len()],
            drained: vec![false; instances.len()],
        };
        for key in ["services/batch/0", "services/secret/0"] {
            store.put_lasting(key.into());
        }
        store.back_up();
        store
    }

    fn put_lasting(&mut self, key: Bytes) {
        self.change(&[], Some((key, "10.1.0.1:80".into(), 0)));
    }

    pub(super) fn set_flood(&mut self, is_flooded: bool) {
        let bulk = Span::below(b"services/batch/bulk");
        let stored = Vec::from_iter(self.page(&bulk).into_iter().map(|kv| kv.key));
        if is_flooded && stored.is_empty() {
            for number in 0..FLOOD_KEYS {
                self.put_lasting(format!("services/batch/bulk{number:08000}").into());
            }
        } else if !is_flooded && !stored.is_empty() {
            self.change(&stored, None);
        }
    }

    pub(super) fn revision(&self) -> i64 {
        self.data.revision
    }

    pub(super) fn page(&self, span: &Span) -> Vec<KeyValue> {
        let keys = self.data.keys.range(span.start.clone()..span.end.clone());
        keys.map(|(_, kv)| kv.clone()).collect()
    }

    pub(super) fn v2_page(&self) -> Vec<V2Key> {
        self.data.v2.keys().map(|one| self.v2_key(*one)).collect()
    }

    pub(super) fn get(&self, key: &[u8]) -> Seen {
        Seen::of(self.data.keys.get(key))
    }

    pub(super) fn grant(&mut self, now_ms: u64) -> i64 {
        self.last_lease += 1;
        self.data.leases.insert(self.last_lease, now_ms + TTL_MS);
        self.last_lease
    }

    pub(super) fn has_lease(&self, id: i64) -> bool {
        self.data.leases.contains_key(&id)
    }

    pub(super) fn renew(&mut self, id: i64, now_ms: u64) {
        self.data.leases.insert(id, now_ms + TTL_MS);
    }

    /// A new leader gives each lease a full TTL. The TTLs of v2 keep running.
    pub(super) fn extend_leases(&mut self, now_ms: u64) {
        self.orphans_end_ms = now_ms + TTL_MS;
        self.data
            .leases
            .values_mut()
            .for_each(|end_ms| *end_ms = now_ms + TTL_MS);
    }

    pub(super) fn expire(&mut self, now_ms: u64) {
        let leases = self.data.leases.len();
        self.data.leases.retain(|_, end_ms| now_ms < *end_ms);
        if self.data.leases.len() < leases {
            let keys = self.data.keys.values();
            let ended = keys.filter(|kv| kv.lease != 0 && !self.has_lease(kv.lease));
            let ended: Vec<_> = ended.map(|kv| kv.key.clone()).collect();
            self.change(&ended, None);
        }

        while let Some((&ended, _)) = self.data.v2.iter().find(|(_, end_ms)| **end_ms <= now_ms) {
            self.remove_v2(ended, V2Event::Expired);
        }
    }

    /// Runs a transaction that was decided on the present keys, so its guards hold.
    pub(super) fn commit(&mut self, write: &Write) {
        for (key, revision) in &write.guards {
            let stored = self.data.keys.get(key);
            assert_eq!(stored.map_or(0, |kv| kv.mod_revision), *revision);
        }
        let put = write.put.clone().map(|put| (put.key, put.value, put.lease));
        self.change(&write.deletes, put);
    }

    pub(super) fn set_drain(&mut self, instance: usize, is_drained: bool) {
        if self.drained[instance] == is_drained {
            return;
        }
        let key = self.markers[instance].clone();
        if is_drained {
            self.change(&[], Some((key, Marker::new("repair").to_value(), 0)));
        } else {
            self.change(&[key], None);
        }
    }

    /// Refreshes or deletes a key of v2. A refresh is no event.
    pub(super) fn set_v2(&mut self, instance: usize, is_wanted: bool, now_ms: u64) {
        if is_wanted {
            if self.data.v2.insert(instance, now_ms + TTL_MS).is_none() {
                self.v2_history.push(V2Event::Put(self.v2_key(instance)));
                self.classify();
            }
        } else if self.data.v2.contains_key(&instance) {
            self.remove_v2(instance, V2Event::Deleted);
        }
    }

    pub(super) fn back_up(&mut self) {
        self.backup = self.data.clone();
    }

    pub(super) fn compact(&mut self) {
        self.resumable_from = self.history.len();
    }

    pub(super) fn restore(&mut self) {
        self.data = self.backup.clone();
        // An entry that no watch has seen, so that none resumes.
        self.history.push(Event::default());
        self.compact();
        self.classify();
    }

    fn v2_key(&self, instance: usize) -> V2Key {
        V2Key {
            key: self.instances[instance].key(instance),
            value: address(instance),
            lifetime: Lifetime::Until { ms: 0 },
        }
    }

    fn remove_v2(&mut self, instance: usize, event: fn(String) -> V2Event) {
        self.data.v2.remove(&instance);
        self.v2_history.push(event(self.v2_key(instance).key));
        self.classify();
    }

    /// Makes one revision.
    fn change(&mut self, deletes: &[Bytes], put: Option<(Bytes, Bytes, i64)>) {
        self.data.revision += 1;
        let mod_revision = self.data.revision;
        let deletes = deletes
            .iter()
            .map(|key| (EventType::Delete, (key.clone(), Bytes::new(), 0)));
        for (kind, (key, value, lease)) in deletes.chain(put.map(|put| (EventType::Put, put))) {
            let kv = KeyValue {
                key: key.clone(),
                value,
                lease,
                mod_revision,
                ..KeyValue::default()
            };
            match kind {
                EventType::Put => self.data.keys.insert(key, kv.clone()),
                EventType::Delete => self.data.keys.remove(&key),
            };
            self.history.push(Event {
                r#type: kind.into(),
                kv: Some(kv),
                prev_kv: None,
            });
        }
        self.classify();
    }

    /// Derives `stored` from the keys, without the parser under test.
    fn classify(&mut self) {
        self.stored.fill(Stored::Absent);
        for kv in self.data.keys.values().filter(|kv| kv.lease != 0) {
            let value = str::from_utf8(&kv.value).expect("JSON");
            let (_, rest) = value.split_once("10.0.0.").expect("an address");
            let stored = &mut self.stored[usize::from(rest.as_bytes()[0] - b'0')];
            if !value.contains("Failing") {
                *stored = Stored::Passing;
            } else if *stored == Stored::Absent {
                *stored = Stored::Withdrawn;
            }
        }

        for (number, marker) in self.markers.iter().enumerate() {
            self.drained[number] = self.data.keys.contains_key(marker);
            if self.drained[number] {
                self.stored[number] = Stored::Withdrawn;
            } else if self.data.v2.contains_key(&number) {
                self.stored[number] = Stored::Passing;
            }
        }
    }
}
