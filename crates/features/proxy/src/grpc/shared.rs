//! Values that the users of one key share. A value ends with its last user.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Deref;
use std::rc::{Rc, Weak};

/// The values that are in use.
pub(crate) struct Shared<K: Ord, V>(Rc<RefCell<Entries<K, V>>>);

type Entries<K, V> = BTreeMap<K, Weak<Entry<K, V>>>;

/// A value of [`Shared`].
pub(crate) struct Entry<K: Ord, V> {
    key: K,
    value: V,
    all: Shared<K, V>,
}

impl<K: Ord, V> Default for Shared<K, V> {
    fn default() -> Self {
        Shared(Rc::default())
    }
}

impl<K: Ord + Clone, V> Shared<K, V> {
    /// The value of a key. `make` is called if nobody uses one.
    pub(crate) fn get(&self, key: K, make: impl FnOnce() -> V) -> Rc<Entry<K, V>> {
        if let Some(entry) = self.0.borrow().get(&key).and_then(Weak::upgrade) {
            return entry;
        }
        let entry = Rc::new(Entry {
            key: key.clone(),
            value: make(),
            all: Shared(self.0.clone()),
        });
        self.0.borrow_mut().insert(key, Rc::downgrade(&entry));
        entry
    }
}

impl<K: Ord, V> Deref for Entry<K, V> {
    type Target = V;

    fn deref(&self) -> &V {
        &self.value
    }
}

impl<K: Ord, V> Drop for Entry<K, V> {
    fn drop(&mut self) {
        self.all.0.borrow_mut().remove(&self.key);
    }
}
