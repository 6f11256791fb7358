//! Tracks the leader's recent uploads, because an eventually consistent listing may omit them.

use std::collections::VecDeque;

use crate::{Inventory, Kind, Listed, Object, Scope, Store, StoreError, Unreadable};

/// The parts of a full backup of 16 GiB, in about 1 MiB of memory. Older uploads are forgotten.
const OBJECTS_MAX: usize = 8_192;

/// Uploads acknowledged by the store, oldest first.
#[derive(Clone, Default)]
pub(crate) struct RecentUploads(VecDeque<Object>);

/// A repository listing, plus the recent uploads that it omitted.
pub(crate) struct RepositoryScan {
    pub(crate) inventory: Inventory,
    unlisted: Vec<Object>,
}

impl RecentUploads {
    pub(crate) fn push(&mut self, object: Object) {
        if let Kind::Log(new) = object.kind {
            self.retain(|old| !matches!(old.kind, Kind::Log(old) if old.first >= new.first));
        }
        if self.0.len() == OBJECTS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(object);
    }

    pub(crate) fn retain(&mut self, keep: impl Fn(&Object) -> bool) {
        self.0.retain(keep);
    }

    /// Lists the store. An upload counts as lost only if it can't be read either.
    pub(crate) fn scan(
        mut self,
        store: &dyn Store,
        scope: Scope,
    ) -> Result<RepositoryScan, StoreError> {
        let (mut inventory, mut unlisted) = (store.list_scope(scope)?, Vec::new());
        self.retain(|object| {
            let history = inventory.timelines.get(&object.timeline);
            !history.is_some_and(|history| history.objects.contains_key(object))
                && !inventory.omitted.excludes(object)
        });
        for (object, read) in self.0.iter().zip(store.read(self.0.clone().into())) {
            match read {
                Ok(_) | Err(Unreadable::Locked) => unlisted.push(*object),
                Err(Unreadable::Missing | Unreadable::Corrupt(_)) => {}
                Err(Unreadable::Store(why)) => return Err(why),
            }
        }
        for object in &unlisted {
            let (size, written_ms) = (object.size, 0);
            let history = inventory.timelines.entry(object.timeline).or_default();
            history.objects.insert(*object, Listed { size, written_ms });
        }
        Ok(RepositoryScan {
            inventory,
            unlisted,
        })
    }
}

impl RepositoryScan {
    /// The listing as a restore sees it. Retention must not rely on anything else.
    pub(crate) fn into_listed(mut self) -> Inventory {
        for object in &self.unlisted {
            let history = self.inventory.timelines.get_mut(&object.timeline);
            history.expect("it was added").objects.remove(object);
        }
        self.inventory
    }
}
