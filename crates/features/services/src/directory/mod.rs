//! The copy in memory: keys go in, and services, records and what was left out can be read.
//!
//! It asks no clock and opens nothing. Start with [`Directory::put`] and [`Directory::find`].

mod budget;
mod demand;
mod drains;
mod expiry;
mod lookup;
mod own_checks;
#[cfg(test)]
pub(crate) mod tests;
mod view;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;

use crate::layout::{Prefixes, SKYDNS, Span};
use crate::value::{Instance, SkyRecord};
use crate::{alias, marker};
use budget::Budget;
use demand::Demand;
pub use drains::AbsentInstance;
pub(crate) use expiry::{Expiry, Lifetime};
pub(crate) use lookup::Gap;
pub use lookup::Unknown;
use own_checks::EndedCheck;
pub(crate) use own_checks::OwnCheck;

/// Estimate of what a key takes beside its own bytes.
const KEY_OVERHEAD: usize = 512;
/// The same for each further table that it is the first in: those of its service and of its address.
const TABLE_OVERHEAD: usize = 512;
/// The same for its row in the table of hosts.
const HOST_OVERHEAD: usize = 192;
/// With more changed keys, [`Directory::take_changes`] no longer names them.
const CHANGES_MAX: usize = 10_000;

/// The API through which a key was written. Each has keys of its own.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Api {
    V3,
    V2,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    pub api: Api,
    pub bytes: Bytes,
}

impl Key {
    pub(crate) fn v3(bytes: Bytes) -> Key {
        Key {
            api: Api::V3,
            bytes,
        }
    }
}

/// An instance with its key.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub key: Key,
    /// In small letters.
    pub service: Rc<str>,
    /// The name of the service as the key spells it.
    pub spelling: Box<str>,
    pub id: Box<str>,
    pub instance: Instance,
    /// 0: none.
    pub lease: i64,
    /// For a v2 key with a TTL.
    pub expiry: Option<Rc<Expiry>>,
    /// The key of which this one is an [`alias`].
    pub original: Option<Bytes>,
    /// The directory's index and time at its last change.
    pub index: u64,
    pub changed_ms: u64,
}

/// A record of SkyDNS with its key.
#[derive(Debug)]
pub(crate) struct SkyEntry {
    /// The key behind `/skydns/`, in small letters.
    pub path: Box<[u8]>,
    pub record: SkyRecord,
    pub has_lease: bool,
}

/// The instances with one name. There is at least one.
#[derive(Debug, Default)]
struct Service {
    entries: BTreeMap<Key, Rc<Entry>>,
    index: u64,
}

impl Service {
    fn entries(&self) -> impl Iterator<Item = &Rc<Entry>> {
        let is_hidden = |entry: &Entry| {
            (entry.original.clone()).is_some_and(|key| self.entries.contains_key(&Key::v3(key)))
        };
        self.entries.values().filter(move |entry| !is_hidden(entry))
    }
}

#[derive(Debug)]
struct Stored {
    /// Empty if it is left out.
    value: Bytes,
    lifetime: Lifetime,
    content: Content,
    /// Estimate of its memory, and the name that is charged for it.
    bytes: usize,
    payer: Rc<str>,
}

#[derive(Debug)]
enum Content {
    Instance(Rc<Entry>),
    Sky,
    Drain,
    IgnoredKey(String),
}

#[derive(Debug)]
pub(crate) struct Directory {
    prefixes: Prefixes,
    keys: BTreeMap<Key, Stored>,
    services: BTreeMap<Rc<str>, Service>,
    /// The service names that have a dot, with their bytes reversed for searches by suffix.
    dotted: BTreeSet<Vec<u8>>,
    /// The passing instances at each address.
    addresses: BTreeMap<IpAddr, BTreeMap<Key, Rc<Entry>>>,
    /// The instances that name their host, by that name with its bytes reversed.
    by_host: BTreeMap<(Vec<u8>, Key), Rc<Entry>>,
    /// By path, a zero byte and the key, because keys may differ only in their case.
    sky: BTreeMap<Box<[u8]>, SkyEntry>,
    ignored: BTreeSet<Key>,
    /// The reason in each drain marker, by its key.
    drains: BTreeMap<Bytes, Arc<str>>,
    /// The keys that the cluster no longer has, with the end of their grace period.
    unconfirmed: BTreeMap<Key, u64>,
    own_checks: BTreeMap<Bytes, OwnCheck>,
    ended_checks: BTreeMap<Key, EndedCheck>,
    demand: Demand,
    /// See [`Directory::take_changes`].
    changes: Option<BTreeSet<Key>>,
    /// Grows with each change.
    index: u64,
    /// The index at which a service last lost its last instance.
    gone_index: u64,
    /// The index at which a name with a dot last appeared, or the doubt about names last changed.
    names_index: u64,
    /// Sorted, so the gravest comes first.
    gaps: Vec<Gap>,
    budget: Budget,
    /// Services are evicted beyond this.
    pub bytes_max: usize,
}

impl Directory {
    /// An empty one whose index counts on from `index`.
    pub(crate) fn new(prefixes: Prefixes, index: u64, bytes_max: usize) -> Directory {
        Directory {
            prefixes,
            keys: BTreeMap::new(),
            services: BTreeMap::new(),
            dotted: BTreeSet::new(),
            addresses: BTreeMap::new(),
            by_host: BTreeMap::new(),
            sky: BTreeMap::new(),
            ignored: BTreeSet::new(),
            drains: BTreeMap::new(),
            unconfirmed: BTreeMap::new(),
            own_checks: BTreeMap::new(),
            ended_checks: BTreeMap::new(),
            demand: Demand::default(),
            changes: None,
            index,
            gone_index: index,
            names_index: index,
            gaps: Vec::new(),
            budget: Budget::default(),
            bytes_max,
        }
    }

    /// Stores a key. Returns the reason if it is invalid, unless it was so before.
    pub(crate) fn put(
        &mut self,
        api: Api,
        key: &[u8],
        value: &[u8],
        lifetime: Lifetime,
    ) -> Option<String> {
        self.store(api, key, Ok(value), lifetime)
    }

    /// Stores a key that an earlier process has found invalid.
    pub(crate) fn put_ignored(&mut self, key: &Key, reason: String) {
        self.store(key.api, &key.bytes, Err(reason), Lifetime::Lasting);
    }

    fn store(
        &mut self,
        api: Api,
        key: &[u8],
        value: Result<&[u8], String>,
        lifetime: Lifetime,
    ) -> Option<String> {
        // Copies, because a slice would keep its whole message in memory.
        let key = Key {
            api,
            bytes: Bytes::copy_from_slice(key),
        };
        let before = match self.keys.get(&key) {
            Some(Stored {
                content: Content::IgnoredKey(why),
                ..
            }) => Some(why.clone()),
            Some(known) if value == Ok(&known.value) && known.lifetime.is_like(lifetime) => {
                if let (Content::Instance(entry), Lifetime::Until { ms }) =
                    (&known.content, lifetime)
                    && let Some(expiry) = &entry.expiry
                {
                    expiry.ends_ms.set(ms);
                }
                if self.unconfirmed.remove(&key).is_some() {
                    self.note_change(&key);
                    self.touch(&key);
                }
                return None;
            }
            _ => None,
        };
        let payer = self.payer_of(&key)?;
        if self.budget.skip(&payer, 1) {
            return None;
        }
        let was_kept = self.budget.has_account(&payer);
        self.remove(&key);
        self.index += 1;
        self.note_change(&key);
        let added = value.and_then(|value| Ok((self.add(&key, &payer, value, lifetime)?, value)));
        let (content, value, news) = match added {
            Ok((content, value)) => (content, Bytes::copy_from_slice(value), None),
            Err(why) => {
                self.ignored.insert(key.clone());
                (Content::IgnoredKey(why.clone()), Bytes::new(), Some(why))
            }
        };
        let bytes = size_of_key(&key, &value, &content);
        self.budget.charge(&payer, key.clone(), bytes);
        let replaced = self.keys.insert(
            key,
            Stored {
                value,
                lifetime,
                content,
                bytes,
                payer: payer.clone(),
            },
        );
        assert!(replaced.is_none(), "the key was removed above");
        self.make_room(&payer, was_kept);
        news.filter(|why| Some(why) != before.as_ref())
    }

    /// Forgets all keys. The index goes on growing.
    pub(crate) fn clear(&mut self) {
        *self = Directory {
            own_checks: std::mem::take(&mut self.own_checks),
            ..Directory::new(self.prefixes.clone(), self.index + 1, self.bytes_max)
        };
    }

    /// The keys whose value or grace period has changed since the last call. `None`: treat all as changed.
    pub(crate) fn take_changes(&mut self) -> Option<BTreeSet<Key>> {
        self.changes.replace(BTreeSet::new())
    }

    fn note_change(&mut self, key: &Key) {
        if let Some(changes) = &mut self.changes {
            changes.insert(key.clone());
        }
        self.changes.take_if(|changes| changes.len() > CHANGES_MAX);
    }

    pub(crate) fn entry(&self, key: &Key) -> Option<&Rc<Entry>> {
        match &self.keys.get(key)?.content {
            Content::Instance(entry) => Some(entry),
            _ => None,
        }
    }

    /// Advances the indexes, because the listing of a key has changed.
    fn touch(&mut self, key: &Key) {
        self.index += 1;
        let name = self.entry(key).map(|entry| entry.service.clone());
        if let Some(service) = name.and_then(|name| self.services.get_mut(&name)) {
            service.index = self.index;
        }
    }

    /// Derives an instance from its value again, after a drain or an own check has changed.
    fn reevaluate(&mut self, key: &Key) {
        let Some(old) = self.entry(key).cloned() else {
            return;
        };
        let instance = Instance::parse(&self.keys[key].value);
        self.index += 1;
        self.remove_instance(&old);
        let content = self.add_instance(Entry {
            instance: instance.expect("it was parsed before"),
            index: self.index,
            changed_ms: self.now_ms(),
            ..Entry::clone(&old)
        });
        self.keys.get_mut(key).expect("it was found above").content = content;
    }

    /// Enters a key into the tables.
    fn add(
        &mut self,
        key: &Key,
        payer: &Rc<str>,
        value: &[u8],
        lifetime: Lifetime,
    ) -> Result<Content, String> {
        let Some(parts) = self.prefixes.split(&key.bytes) else {
            let entry = SkyEntry {
                path: key.bytes[SKYDNS.len()..].to_ascii_lowercase().into(),
                record: SkyRecord::parse(value)?,
                has_lease: lifetime != Lifetime::Lasting,
            };
            self.sky
                .insert(sky_place(key).expect("it has a payer"), entry);
            return Ok(Content::Sky);
        };
        parts.and_then(|(name, id)| {
            if key.api == Api::V3
                && id.ends_with(marker::SUFFIX)
                && let Some(marker) = marker::Marker::parse(value)
            {
                self.set_drain(&key.bytes, Some(marker.reason));
                return Ok(Content::Drain);
            }

            let instance = Instance::parse(value)?;
            let (original, name, id) = match alias::original(&key.bytes, name, id) {
                Some((original, name, id)) if key.api == Api::V3 => (Some(original), name, id),
                _ => (None, name, id),
            };
            let entry = Entry {
                original,
                key: key.clone(),
                service: payer.clone(),
                spelling: name.into(),
                id: id.into(),
                instance,
                index: self.index,
                changed_ms: self.now_ms(),
                lease: match lifetime {
                    Lifetime::Lease(id) => id,
                    _ => 0,
                },
                expiry: match lifetime {
                    Lifetime::Until { ms } => Some(Rc::new(Expiry {
                        ends_ms: Cell::new(ms),
                    })),
                    _ => None,
                },
            };
            Ok(self.add_instance(entry))
        })
    }

    fn add_instance(&mut self, mut entry: Entry) -> Content {
        if let Some(reason) = self.drain_of(&entry) {
            entry.instance.drained = Some(reason);
        }
        self.apply_own_check(&mut entry);
        let entry = Rc::new(entry);

        if entry.service.contains('.') && self.dotted.insert(reversed(&entry.service)) {
            self.names_index = self.index;
        }
        let service = self
            .services
            .entry(entry.service.clone())
            .or_insert_with(|| {
                self.demand.admit(&entry.service);
                Service::default()
            });
        service.entries.insert(entry.key.clone(), entry.clone());
        service.index = self.index;
        if let Some(ip) = passing_ip(&entry) {
            let there = self.addresses.entry(ip).or_default();
            there.insert(entry.key.clone(), entry.clone());
        }
        if let Some(place) = host_place(&entry) {
            self.by_host.insert(place, entry.clone());
        }
        Content::Instance(entry)
    }

    pub(crate) fn remove(&mut self, key: &Key) {
        let Some(stored) = self.keys.remove(key) else {
            return;
        };
        self.index += 1;
        self.budget.refund(&stored.payer, key, stored.bytes);
        self.unconfirmed.remove(key);
        self.ended_checks.remove(key);
        self.note_change(key);
        match stored.content {
            Content::IgnoredKey(_) => _ = self.ignored.remove(key),
            Content::Drain => self.set_drain(&key.bytes, None),
            Content::Sky => {
                let removed = sky_place(key).and_then(|place| self.sky.remove(&place));
                assert!(removed.is_some(), "each record is in the table");
            }
            Content::Instance(entry) => self.remove_instance(&entry),
        }
    }

    fn remove_instance(&mut self, entry: &Entry) {
        let service = self.services.get_mut(&entry.service);
        let service = service.expect("each instance has its service");
        service.entries.remove(&entry.key);
        service.index = self.index;
        if service.entries.is_empty() {
            self.services.remove(&entry.service);
            self.dotted.remove(&reversed(&entry.service));
            self.gone_index = self.index;
        }
        if let Some(ip) = passing_ip(entry) {
            let there = self
                .addresses
                .get_mut(&ip)
                .expect("each address is in the table");
            there.remove(&entry.key);
            if there.is_empty() {
                self.addresses.remove(&ip);
            }
        }
        if let Some(place) = host_place(entry) {
            self.by_host.remove(&place);
        }
    }

    /// Removes the keys of an API, or of a span of it, that the user may not read. They get no grace
    /// period, and must not stay in a journal of changes either.
    pub(crate) fn retain(
        &mut self,
        api: Api,
        span: Option<&Span>,
        is_kept: impl Fn(&[u8]) -> bool,
    ) {
        for key in self.keys_except(api, span, is_kept) {
            self.changes = None;
            self.remove(&key);
        }
    }

    /// The keys of an API, or of a span of it, that `is_kept` does not name.
    pub(crate) fn keys_except(
        &self,
        api: Api,
        span: Option<&Span>,
        is_kept: impl Fn(&[u8]) -> bool,
    ) -> Vec<Key> {
        let bytes = span.map(|span| span.start.clone()).unwrap_or_default();
        let keys = self.keys.range(Key { api, bytes }..).map(|(key, _)| key);
        let keys = keys
            .take_while(|key| key.api == api && span.is_none_or(|span| span.contains(&key.bytes)));
        keys.filter(|key| !is_kept(&key.bytes)).cloned().collect()
    }

    pub(crate) fn prefixes(&self) -> &Prefixes {
        &self.prefixes
    }

    /// The index of the last change.
    pub(crate) fn index(&self) -> u64 {
        self.index
    }

    /// An index that grows with each change of one service, also with its end.
    pub(crate) fn index_of(&self, service: &str) -> u64 {
        (self.services.get(service)).map_or(self.gone_index, |service| service.index)
    }

    /// An index that grows whenever another service may have taken over a name in DNS.
    pub(crate) fn names_index(&self) -> u64 {
        self.names_index
    }

    pub(crate) fn has_service(&self, name: &str) -> bool {
        self.services.contains_key(name)
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.services.keys().map(|name| &**name)
    }

    pub(crate) fn shared_names(&self) -> impl Iterator<Item = &Rc<str>> {
        self.services.keys()
    }

    /// Whether the name of a service ends with a dot and `suffix`.
    pub(crate) fn has_service_below(&self, suffix: &str) -> bool {
        let start = Vec::from_iter(suffix.bytes().rev().chain(*b"."));
        let next = self.dotted.range::<Vec<u8>, _>(&start..).next();
        next.is_some_and(|name| name.starts_with(&start))
    }

    /// Whether the name of an instance's host ends with a dot and `suffix`.
    pub(crate) fn has_host_below(&self, suffix: &str) -> bool {
        let start = Vec::from_iter(suffix.bytes().rev().chain(*b"."));
        let next = self.hosts_from(start.clone()).next();
        next.is_some_and(|(name, _)| name.starts_with(&start))
    }

    /// The instances with the reversed names of their hosts, from this one on.
    fn hosts_from(&self, start: Vec<u8>) -> impl Iterator<Item = (&[u8], &Entry)> {
        let found = self.by_host.range((start, Key::v3(Bytes::new()))..);
        found.map(|((name, _), entry)| (&name[..], &**entry))
    }

    /// Whether a passing instance has one of these addresses.
    pub(crate) fn has_address_in(&self, range: RangeInclusive<IpAddr>) -> bool {
        self.addresses.range(range).next().is_some()
    }

    /// The passing instances at an address.
    pub(crate) fn at(&self, ip: IpAddr) -> impl Iterator<Item = &Entry> {
        let there = self.addresses.get(&ip).into_iter();
        there.flat_map(BTreeMap::values).map(Rc::as_ref)
    }

    /// The records whose paths begin with `start`. With a zero byte at its end: those with this path.
    pub(crate) fn sky(&self, start: Vec<u8>) -> impl Iterator<Item = &SkyEntry> {
        let found = self.sky.range(Box::from(&*start)..);
        let found = found.take_while(move |(place, _)| place.starts_with(&start));
        found.map(|(_, entry)| entry)
    }

    pub(crate) fn left_out(&self) -> impl Iterator<Item = (&Key, &str)> {
        (self.ignored.iter()).filter_map(|key| Some((key, self.why_ignored(key)?)))
    }

    /// The reason why a key is left out, if it is.
    pub(crate) fn why_ignored(&self, key: &Key) -> Option<&str> {
        match &self.keys.get(key)?.content {
            Content::IgnoredKey(why) => Some(why),
            _ => None,
        }
    }

    /// Estimate of the memory of a key.
    pub(crate) fn size_of(&self, key: &Key) -> usize {
        self.keys.get(key).map_or(0, |stored| stored.bytes)
    }

    /// A key that is served, as it was put.
    pub(crate) fn get(&self, key: &Key) -> Option<(&Bytes, Lifetime)> {
        let stored = self.keys.get(key)?;
        (!stored.value.is_empty()).then_some((&stored.value, stored.lifetime))
    }

    /// All that is served, as it was put.
    pub(crate) fn stored(&self) -> impl Iterator<Item = (Key, Bytes, Lifetime)> {
        let served = self
            .keys
            .iter()
            .filter(|(_, stored)| !stored.value.is_empty());
        served.map(|(key, stored)| (key.clone(), stored.value.clone(), stored.lifetime))
    }
}

fn size_of_key(key: &Key, value: &[u8], content: &Content) -> usize {
    let parsed = match content {
        Content::Instance(entry) => {
            let original = entry.original.as_ref().map_or(0, Bytes::len);
            let host = usize::from(entry.instance.host.is_some()) * HOST_OVERHEAD;
            let names = key.bytes.len() + original + 2 * entry.service.len();
            names + host + entry.instance.heap_bytes()
        }
        Content::Drain => value.len(),
        Content::Sky => 3 * key.bytes.len() + value.len(),
        Content::IgnoredKey(why) => why.len(),
    };
    KEY_OVERHEAD + key.bytes.len() + value.len() + parsed
}

fn reversed(name: &str) -> Vec<u8> {
    name.bytes().rev().collect()
}

fn host_place(entry: &Entry) -> Option<(Vec<u8>, Key)> {
    let host = entry.instance.host.as_ref()?;
    Some((reversed(host.name()), entry.key.clone()))
}

fn passing_ip(entry: &Entry) -> Option<IpAddr> {
    let instance = &entry.instance;
    instance.address.host.ip().filter(|_| instance.is_passing())
}

fn sky_place(key: &Key) -> Option<Box<[u8]>> {
    let path = key
        .bytes
        .strip_prefix(SKYDNS)
        .filter(|_| key.api == Api::V3)?;
    Some([&path.to_ascii_lowercase()[..], &[0], path].concat().into())
}
