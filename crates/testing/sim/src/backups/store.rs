//! A store in memory that fails, lags, repeats requests and loses responses. It can also be
//! append-only, hold objects, list late, throttle listings, fill up and hang.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use backup::StoreErrorKind::{Denied, Full, Retryable};
use backup::{
    Contents, Inventory, Kind, Listed, Object, Scope, Store, StoreError, Timeline, Unreadable,
};
use bytes::Bytes;

use crate::rng::SeededRng;

/// Longest time that a request may linger in the network.
const LINGER_MS: u64 = 40_000;

/// A write: an object's bytes, or its removal.
type Write = (Object, Option<Bytes>);

pub(super) struct FaultyStore {
    pub(super) objects: RefCell<BTreeMap<Object, (Bytes, u64)>>,
    pub(super) now_ms: Cell<u64>,
    /// Share of the requests that go wrong.
    pub(super) faults_per_mille: Cell<u64>,
    pub(super) is_gone: Cell<bool>,
    pub(super) refuses_removals: Cell<bool>,
    /// Objects under a legal hold.
    pub(super) held: RefCell<BTreeSet<Object>>,
    /// A listing shows uploads and deletions only after this time.
    pub(super) listing_lag_ms: Cell<u64>,
    pub(super) throttles_listings: Cell<bool>,
    pub(super) capacity_bytes: Cell<Option<u64>>,
    /// No job makes progress.
    pub(super) hangs: Cell<bool>,
    /// Rows of a listing for each request.
    pub(super) page_rows: Cell<usize>,
    /// The most objects that an inventory has had.
    pub(super) inventory_peak: Cell<usize>,
    /// For listings: each object by name, with the time of its first upload.
    names: RefCell<BTreeMap<String, (Object, u64)>>,
    /// Times of the deletions that listings do not show yet.
    deleted: RefCell<BTreeMap<Object, u64>>,
    pub(super) requests: Cell<u64>,
    pub(super) listings: Cell<u64>,
    /// See [`Inventory::collect`].
    pub(super) objects_max: Cell<usize>,
    /// Writes that take effect at a later time.
    lingering: RefCell<Vec<(u64, Write)>>,
    rng: RefCell<SeededRng>,
}

impl FaultyStore {
    pub(super) fn new(rng: SeededRng) -> FaultyStore {
        FaultyStore {
            objects: RefCell::default(),
            now_ms: Cell::default(),
            faults_per_mille: Cell::default(),
            is_gone: Cell::default(),
            refuses_removals: Cell::default(),
            held: RefCell::default(),
            listing_lag_ms: Cell::default(),
            throttles_listings: Cell::default(),
            capacity_bytes: Cell::default(),
            hangs: Cell::default(),
            page_rows: Cell::new(1_000),
            inventory_peak: Cell::default(),
            names: RefCell::default(),
            deleted: RefCell::default(),
            requests: Cell::default(),
            listings: Cell::default(),
            objects_max: Cell::new(usize::MAX),
            lingering: RefCell::default(),
            rng: rng.into(),
        }
    }

    pub(super) fn pass(&self, now_ms: u64) {
        self.now_ms.set(now_ms);
        self.deleted.borrow_mut().retain(|object, at_ms| {
            let is_listed = now_ms < *at_ms + self.listing_lag_ms.get();
            if !is_listed {
                self.names.borrow_mut().remove(&object.to_string());
            }
            is_listed
        });
        let mut lingering = self.lingering.borrow_mut();
        for (_, write) in lingering.extract_if(.., |(due, _)| *due <= now_ms) {
            self.perform(write);
        }
    }

    /// Runs `call` without faults, and without counting its requests.
    pub(super) fn aside<T>(&self, call: impl FnOnce(&Self) -> T) -> T {
        let before = (
            self.faults_per_mille.take(),
            self.is_gone.take(),
            self.requests.get(),
            self.listing_lag_ms.take(),
            self.throttles_listings.take(),
        );
        let result = call(self);
        self.faults_per_mille.set(before.0);
        self.is_gone.set(before.1);
        self.requests.set(before.2);
        self.listing_lag_ms.set(before.3);
        self.throttles_listings.set(before.4);
        result
    }

    fn perform(&self, (object, bytes): Write) {
        let mut objects = self.objects.borrow_mut();
        let now_ms = self.now_ms.get();
        if let Some(bytes) = bytes {
            objects.insert(object, (bytes, now_ms));
            self.deleted.borrow_mut().remove(&object);
            self.names
                .borrow_mut()
                .entry(object.to_string())
                .or_insert((object, now_ms));
        } else if objects.remove(&object).is_some() {
            self.deleted.borrow_mut().insert(object, now_ms);
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.objects.borrow().keys().map(|object| object.size).sum()
    }

    /// The object's row in a listing, if it has one now.
    fn row(&self, &(object, created_ms): &(Object, u64)) -> Option<Listed> {
        let is_visible = |at_ms: u64| at_ms + self.listing_lag_ms.get() <= self.now_ms.get();
        let (size, written_ms) = match self.objects.borrow().get(&object) {
            Some((bytes, written_ms)) => (bytes.len() as u64, *written_ms),
            None if is_visible(*self.deleted.borrow().get(&object)?) => return None,
            None => (object.size, created_ms),
        };
        is_visible(created_ms).then_some(Listed { size, written_ms })
    }

    /// Lists in name order and in pages, as a bucket does.
    fn pages(&self, visit: backup::Visit<'_>) -> Result<(), StoreError> {
        let (names, mut after) = (self.names.borrow(), String::new());
        loop {
            self.request()?;
            if self.throttles_listings.get() {
                return Err(StoreError::new(Retryable, "503 SlowDown"));
            }
            let rest = names.range((Bound::Excluded(after.clone()), Bound::Unbounded));
            let mut rows = rest.filter_map(|(name, entry)| Some((name, self.row(entry)?)));
            for (name, listed) in rows.by_ref().take(self.page_rows.get()) {
                after = visit(name, listed)?.unwrap_or_else(|| name.clone());
            }
            if rows.next().is_none() {
                return Ok(());
            }
        }
    }

    fn goes_wrong(&self) -> bool {
        let per_mille = self.faults_per_mille.get();
        per_mille > 0 && self.rng.borrow_mut().chance(per_mille)
    }

    fn request(&self) -> Result<(), StoreError> {
        self.requests.set(self.requests.get() + 1);
        match self.is_gone.get() || self.goes_wrong() {
            true => Err(StoreError::new(Retryable, "the store fails")),
            false => Ok(()),
        }
    }

    fn write(&self, write: Write) -> Result<(), StoreError> {
        self.request()?;
        if self.goes_wrong() {
            let due = self.now_ms.get() + self.rng.borrow_mut().below(LINGER_MS);
            self.lingering.borrow_mut().push((due, write.clone()));
            if self.rng.borrow_mut().chance(500) {
                return Err(StoreError::new(Retryable, "the request lags"));
            }
        }
        self.perform(write);
        match self.goes_wrong() {
            true => Err(StoreError::new(Retryable, "the answer is lost")),
            false => Ok(()),
        }
    }
}

impl Store for FaultyStore {
    fn check_access(&self) -> Result<(), StoreError> {
        self.request()
    }

    fn list_scope(&self, scope: Scope) -> Result<Inventory, StoreError> {
        self.listings.set(self.listings.get() + 1);
        let inventory =
            Inventory::collect(self.objects_max.get(), scope, |visit| self.pages(visit))?;
        let kept = inventory.timelines.values().map(|h| h.objects.len()).sum();
        self.inventory_peak.set(self.inventory_peak.get().max(kept));
        Ok(inventory)
    }

    fn read(&self, objects: Vec<Object>) -> Contents<'_> {
        Box::new(objects.into_iter().map(|object| {
            self.request().map_err(Unreadable::Store)?;
            let stored = self.objects.borrow().get(&object).cloned();
            let (bytes, _) = stored.ok_or(Unreadable::Missing)?;
            object.check(&bytes).map_err(Unreadable::Corrupt)?;
            Ok(bytes)
        }))
    }

    fn put(&self, timeline: Timeline, kind: Kind, content: Bytes) -> Result<Object, StoreError> {
        let object = Object::of(timeline, kind, &content, false);
        if self
            .capacity_bytes
            .get()
            .is_some_and(|capacity| self.bytes() + object.size > capacity)
        {
            self.request()?;
            return Err(StoreError::new(Full, "no space left on device"));
        }
        self.write((object, Some(content))).map(|()| object)
    }

    fn remove(&self, object: &Object) -> Result<(), StoreError> {
        if self.refuses_removals.get() || self.held.borrow().contains(object) {
            self.request()?;
            return Err(StoreError::new(Denied, "403 Forbidden"));
        }
        self.write((*object, None))
    }
}
