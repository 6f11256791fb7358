//! A store in memory that fails, lags, repeats requests and loses answers.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use backup::{
    Contents, Inventory, Kind, Line, Listed, Object, Scope, Store, StoreError, Unreadable,
};
use bytes::Bytes;

use crate::dice::Dice;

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
    pub(super) requests: Cell<u64>,
    pub(super) listings: Cell<u64>,
    /// See [`Inventory::collect`].
    pub(super) objects_max: Cell<usize>,
    /// Writes that take effect at a later time.
    lingering: RefCell<Vec<(u64, Write)>>,
    dice: RefCell<Dice>,
}

impl FaultyStore {
    pub(super) fn new(dice: Dice) -> FaultyStore {
        FaultyStore {
            objects: RefCell::default(),
            now_ms: Cell::default(),
            faults_per_mille: Cell::default(),
            is_gone: Cell::default(),
            refuses_removals: Cell::default(),
            requests: Cell::default(),
            listings: Cell::default(),
            objects_max: Cell::new(usize::MAX),
            lingering: RefCell::default(),
            dice: dice.into(),
        }
    }

    pub(super) fn pass(&self, now_ms: u64) {
        self.now_ms.set(now_ms);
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
        );
        let result = call(self);
        self.faults_per_mille.set(before.0);
        self.is_gone.set(before.1);
        self.requests.set(before.2);
        result
    }

    fn perform(&self, (object, bytes): Write) {
        let mut objects = self.objects.borrow_mut();
        match bytes {
            Some(bytes) => objects.insert(object, (bytes, self.now_ms.get())),
            None => objects.remove(&object),
        };
    }

    fn goes_wrong(&self) -> bool {
        let per_mille = self.faults_per_mille.get();
        per_mille > 0 && self.dice.borrow_mut().chance(per_mille)
    }

    fn request(&self) -> Result<(), StoreError> {
        self.requests.set(self.requests.get() + 1);
        match self.is_gone.get() || self.goes_wrong() {
            true => Err(StoreError::other("the store fails")),
            false => Ok(()),
        }
    }

    fn write(&self, write: Write) -> Result<(), StoreError> {
        self.request()?;
        if self.goes_wrong() {
            let due = self.now_ms.get() + self.dice.borrow_mut().below(LINGER_MS);
            self.lingering.borrow_mut().push((due, write.clone()));
            if self.dice.borrow_mut().chance(500) {
                return Err(StoreError::other("the request lags"));
            }
        }
        self.perform(write);
        match self.goes_wrong() {
            true => Err(StoreError::other("the answer is lost")),
            false => Ok(()),
        }
    }
}

impl Store for FaultyStore {
    fn check_access(&self) -> Result<(), StoreError> {
        self.request()
    }

    fn list_scope(&self, scope: Scope) -> Result<Inventory, StoreError> {
        self.request()?;
        self.listings.set(self.listings.get() + 1);
        Inventory::collect(self.objects_max.get(), scope, |visit| {
            for (object, (bytes, written_ms)) in &*self.objects.borrow() {
                let (size, written_ms) = (bytes.len() as u64, *written_ms);
                visit(&object.to_string(), Listed { size, written_ms })?;
            }
            Ok(())
        })
    }

    fn read(&self, objects: Vec<Object>) -> Contents<'_> {
        Box::new(objects.into_iter().map(|object| {
            self.request().map_err(Unreadable::Store)?;
            let stored = self.objects.borrow().get(&object).cloned();
            let (bytes, _) = stored.ok_or(Unreadable::Missing)?;
            object.check(&bytes).map_err(Unreadable::Damaged)?;
            Ok(bytes)
        }))
    }

    fn put(&self, line: Line, kind: Kind, content: Bytes) -> Result<Object, StoreError> {
        let object = Object::of(line, kind, &content, false);
        self.write((object, Some(content))).map(|()| object)
    }

    fn remove(&self, object: &Object) -> Result<(), StoreError> {
        if self.refuses_removals.get() {
            return Err(StoreError::other("403 Forbidden"));
        }
        self.write((*object, None))
    }
}
