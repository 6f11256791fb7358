//! The writer's side of the v2 tree: the effect of each request.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use proto::etcdserverpb::Request;
use storage::planted;

use super::rows::Unsaved;
use super::view::{Stored, View, is_fixed};
use super::{Action, Error, Event, Node, error, path};
use crate::mvcc::tree::End;

/// An expiration before the year 2000 means "never" when a node is created or set. etcd assumes
/// that such a time went through a client that confused the units.
const EXPIRATION_MIN_NS: i64 = 946_684_800_000_000_000;

/// A change of the tree, for watchers.
#[derive(Clone)]
pub struct Change {
    /// The event. Its index is `node.modified`.
    pub event: Arc<Event>,
    /// If the event removed a directory: the tree before that. Watchers of keys below it receive
    /// the event if their key existed.
    pub before: Option<View>,
}

impl fmt::Debug for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Change({:?})", self.event)
    }
}

/// The v2 keys, owned by the apply worker.
#[derive(Default)]
pub struct Store {
    pub(super) view: View,
    /// Expiration and path of each node that has one.
    pub(super) expirations: BTreeSet<(i64, Vec<u8>)>,
    pub(super) unsaved: Unsaved,
}

/// The condition of a compare-and-swap or compare-and-delete. Empty fields match everything.
struct Condition<'r> {
    value: &'r [u8],
    index: u64,
}

impl Store {
    /// The current tree. O(1).
    #[must_use]
    pub fn view(&self) -> View {
        self.view.clone()
    }

    /// The current tree, without a clone.
    #[must_use]
    pub fn as_view(&self) -> &View {
        &self.view
    }

    /// Applies the request of a log entry, and adds its events to `changes`. `SYNC` has no
    /// response, but one event for each node that it expires.
    ///
    /// # Errors
    /// A rejection, which is the same on every member. It changes nothing but the counters.
    pub fn apply(
        &mut self,
        request: &Request,
        changes: &mut Vec<Change>,
    ) -> Result<Option<Arc<Event>>, Error> {
        let condition = Condition {
            value: request.prev_value(),
            index: request.prev_index(),
        };
        let has_condition = condition.index > 0 || !condition.value.is_empty();

        self.unsaved.totals();
        let event = match request.method() {
            "POST" => self.create(request, true, changes),
            "PUT" => match request.prev_exist {
                Some(false) => self.create(request, false, changes),
                Some(true) if !has_condition => self.update(request, changes),
                None if !has_condition => self.set(request, changes),
                _ => self.compare_and_swap(request, &condition, changes),
            },
            "DELETE" if has_condition => self.compare_and_delete(request, &condition, changes),
            "DELETE" => self.delete(request, changes),
            "QGET" => {
                let result = self.view.get(request.path(), request.recursive());
                self.view.counters.gets.add(result.is_ok());
                result.map(Arc::new)
            }
            "SYNC" => {
                self.expire(request, changes);
                return Ok(None);
            }
            _ => return Ok(None),
        };

        // A write has used the index, so cancel any settlement: a jump would now hide how much the
        // members differ.
        if request.method() != "QGET" {
            self.view.is_unsettled = false;
        }
        event.map(Some)
    }

    /// Counts a change of the members or of the cluster's version. etcd keeps them in the same
    /// tree, so they advance its index. The index must be equal on all members, because `POST`
    /// derives names from it.
    pub(crate) fn count_member_change(&mut self, action: Action, path: String) {
        assert!(path.starts_with("/0/"), "clients would see {path}");
        let index = self.view.index + 1;
        let node = Node {
            key: path.into_bytes(),
            modified: index,
            created: index,
            ..Node::default()
        };

        let counters = &mut self.view.counters;
        match action {
            Action::Create => counters.creates.add(true),
            Action::Update => counters.updates.add(true),
            Action::Delete => counters.deletes.add(true),
            _ => counters.sets.add(true),
        }

        self.unsaved.totals();
        self.commit(
            action,
            node,
            None,
            &Request::default(),
            None,
            &mut Vec::new(),
        );
    }

    /// A store with this content, all of which is on disk.
    pub(crate) fn of(mut view: View) -> Store {
        let mut cursor = view.nodes.range(&[], End::Unbounded);
        let mut bytes = 0;
        let mut key_bytes = 0;
        let mut key_count = 0;
        while let Some((slot, stored)) = cursor.next() {
            bytes += stored.bytes(slot);
            key_bytes += slot.len() as u64;
            key_count += u64::from(stored.is_key(slot));
        }

        view.bytes = bytes;
        view.key_bytes = key_bytes;
        view.key_count = key_count;
        let expirations = expirations_of(&view);
        let unsaved = Unsaved::after(&view);
        Store {
            view,
            expirations,
            unsaved,
        }
    }

    /// Creates a node that must not exist. With `in_order`, the path names the directory, and the
    /// new index is the name.
    fn create(
        &mut self,
        request: &Request,
        in_order: bool,
        changes: &mut Vec<Change>,
    ) -> Result<Arc<Event>, Error> {
        let mut path = request.path().to_vec();
        if in_order {
            path.extend(format!("/{:020}", self.view.index + 1).into_bytes());
        }
        let path = path::clean(&path);

        let result = self.check_parents(&path).and_then(|()| {
            if self.view.node(&path).is_some() {
                return Err(self.error(error::NODE_EXIST, &*path));
            }
            Ok(())
        });
        self.view.counters.creates.add(result.is_ok());
        result?;

        let value = (!request.dir()).then(|| request.val().into());
        self.create_dirs(&path);
        let node = self.write_new(&path, value, created_expiration(request));
        Ok(self.commit(Action::Create, node, None, request, None, changes))
    }

    /// Creates or replaces a file, or creates a directory.
    fn set(&mut self, request: &Request, changes: &mut Vec<Change>) -> Result<Arc<Event>, Error> {
        let path = path::cleaned(request.path());
        let result = self.check_set(&path, request.refresh());
        self.view.counters.sets.add(result.is_ok());
        let previous = result?;

        let value = match &previous {
            _ if request.dir() => None,
            Some(previous) if request.refresh() => previous.value.clone(),
            _ => Some(request.val().into()),
        };

        if previous.is_none() {
            self.create_dirs(&path);
        }
        let node = self.write_new(&path, value, created_expiration(request));
        let previous = previous.map(|previous| previous.to_node(&path));
        Ok(self.commit(Action::Set, node, previous, request, None, changes))
    }

    /// The node that a `set` replaces.
    fn check_set(&mut self, path: &[u8], is_refresh: bool) -> Result<Option<Stored>, Error> {
        let previous = match self.view.find(path) {
            Ok(stored) => Some(stored.clone()),
            Err(error) if error.code == error::KEY_NOT_FOUND && !is_refresh => None,
            Err(error) => return Err(error),
        };
        // The directories above an existing node need no check.
        if previous.is_none() || is_fixed(path) {
            self.check_parents(path)?;
        }
        if previous.as_ref().is_some_and(Stored::is_dir) {
            return Err(self.error(error::NOT_FILE, path));
        }
        Ok(previous)
    }

    /// Changes value and TTL of a file, or the TTL of a directory.
    fn update(
        &mut self,
        request: &Request,
        changes: &mut Vec<Change>,
    ) -> Result<Arc<Event>, Error> {
        let path = path::cleaned(request.path());
        let found = if is_fixed(&path) {
            // The flag says whether etcd counts the rejection as a success.
            Err((true, self.error(error::ROOT_READ_ONLY, "/")))
        } else {
            match self.view.find(&path) {
                Err(error) => Err((false, error)),
                Ok(stored) if stored.is_dir() && !request.val().is_empty() => {
                    Err((true, self.error(error::NOT_FILE, &*path)))
                }
                Ok(stored) => Ok(stored.clone()),
            }
        };
        let counts_as_success = found.as_ref().map_or_else(|(counts, _)| *counts, |_| true);
        self.view.counters.updates.add(counts_as_success);
        let previous = found.map_err(|(_, error)| error)?;

        let node = self.rewrite(&path, &previous, request);
        let previous = previous.to_node(&path);
        Ok(self.commit(Action::Update, node, Some(previous), request, None, changes))
    }

    fn compare_and_swap(
        &mut self,
        request: &Request,
        condition: &Condition<'_>,
        changes: &mut Vec<Change>,
    ) -> Result<Arc<Event>, Error> {
        let path = path::cleaned(request.path());
        if is_fixed(&path) {
            self.view.counters.compare_and_swaps.add(true);
            return Err(self.error(error::ROOT_READ_ONLY, "/"));
        }

        let found = self.view.find(&path).cloned();
        let result = found.and_then(|stored| self.compare(&path, stored, condition));
        self.view.counters.compare_and_swaps.add(result.is_ok());
        let previous = result?;

        let node = self.rewrite(&path, &previous, request);
        let previous = previous.to_node(&path);
        Ok(self.commit(
            Action::CompareAndSwap,
            node,
            Some(previous),
            request,
            None,
            changes,
        ))
    }

    fn compare_and_delete(
        &mut self,
        request: &Request,
        condition: &Condition<'_>,
        changes: &mut Vec<Change>,
    ) -> Result<Arc<Event>, Error> {
        let path = path::cleaned(request.path());
        let found = self.view.find(&path).cloned();
        // etcd counts a failed comparison as a success.
        self.view.counters.compare_and_deletes.add(found.is_ok());
        let previous = self.compare(&path, found?, condition)?;
        Ok(self.take_away(Action::CompareAndDelete, &path, &previous, request, changes))
    }

    fn delete(
        &mut self,
        request: &Request,
        changes: &mut Vec<Change>,
    ) -> Result<Arc<Event>, Error> {
        let path = path::cleaned(request.path());
        if is_fixed(&path) {
            self.view.counters.deletes.add(true);
            return Err(self.error(error::ROOT_READ_ONLY, "/"));
        }

        let result = self.view.find(&path).cloned().and_then(|stored| {
            if stored.is_dir() && !request.dir() && !request.recursive() {
                return Err(self.error(error::NOT_FILE, &*path));
            }
            if stored.is_dir() && !request.recursive() && self.view.has_children(&path) {
                return Err(self.error(error::DIR_NOT_EMPTY, &*path));
            }
            Ok(stored)
        });
        self.view.counters.deletes.add(result.is_ok());
        let previous = result?;
        Ok(self.take_away(Action::Delete, &path, &previous, request, changes))
    }

    /// Removes every node whose TTL ended at or before `time_ns`, the earliest first. Each gets an
    /// index of its own; the nodes below an expired directory go with it.
    fn expire(&mut self, request: &Request, changes: &mut Vec<Change>) {
        while let Some((expiration, path)) = self.expirations.first()
            && *expiration <= request.time()
        {
            let path = path.clone();
            let stored = self.view.node(&path).cloned();
            let stored = stored.expect("an expiration belongs to a node");
            self.take_away(Action::Expire, &path, &stored, request, changes);
            self.view.counters.expirations += 1;
        }
    }

    /// Fails unless a node may be created at `path`: it is not one of the fixed directories, and
    /// none of its ancestors is a file.
    fn check_parents(&mut self, path: &[u8]) -> Result<(), Error> {
        if is_fixed(path) {
            return Err(self.error(error::ROOT_READ_ONLY, "/"));
        }
        let (dir, _) = path::split(path);
        match self.view.find(if dir.is_empty() { b"/" } else { dir }) {
            Ok(stored) if !stored.is_dir() => {
                self.view.counters.sets.add(false);
                Err(self.error(error::NOT_DIR, dir))
            }
            Err(error) if error.code == error::NOT_DIR => {
                // etcd counts this as a failed set, whatever the request was.
                self.view.counters.sets.add(false);
                Err(error)
            }
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Returns the node if it is a file that matches the condition.
    fn compare(
        &self,
        path: &[u8],
        stored: Stored,
        condition: &Condition<'_>,
    ) -> Result<Stored, Error> {
        let Some(value) = stored.value.as_deref() else {
            return Err(self.error(error::NOT_FILE, path));
        };

        let value_matches = condition.value.is_empty() || condition.value == value;
        let index_matches = condition.index == 0 || condition.index == stored.modified;
        let values = [b"[", condition.value, b" != ", value, b"]"].concat();
        let indexes = format!("[{} != {}]", condition.index, stored.modified).into_bytes();
        let cause = match (value_matches, index_matches) {
            (true, true) => return Ok(stored),
            (true, false) => indexes,
            (false, true) => values,
            (false, false) => [&*values, b" ", &*indexes].concat(),
        };
        Err(self.error(error::TEST_FAILED, cause))
    }

    /// Creates the directories above `path` that are missing.
    fn create_dirs(&mut self, path: &[u8]) {
        let index = self.view.index + 1;
        let mut dir = path::split(path).0;
        while !dir.is_empty() && self.view.node(dir).is_none() {
            let stored = Stored {
                value: None,
                expiration_ns: None,
                modified: index,
                created: index,
            };
            self.put(dir, stored);
            dir = path::split(dir).0;
        }
    }

    /// Stores a node with a new creation index.
    fn write_new(
        &mut self,
        path: &[u8],
        value: Option<Arc<[u8]>>,
        expiration_ns: Option<i64>,
    ) -> Node {
        let index = self.view.index + 1;
        let stored = Stored {
            value,
            expiration_ns,
            modified: index,
            created: index,
        };
        let node = stored.to_node(path);
        self.put(path, stored);
        node
    }

    /// Changes value and TTL of an existing node.
    fn rewrite(&mut self, path: &[u8], previous: &Stored, request: &Request) -> Node {
        let index = self.view.index + 1;
        let value = match &previous.value {
            Some(_) if !request.refresh() => Some(request.val().into()),
            kept => kept.clone(),
        };
        let stored = Stored {
            // etcd leaves the index of a directory as it was, although the event has the new one.
            modified: if previous.is_dir() {
                previous.modified
            } else {
                index
            },
            value,
            expiration_ns: Some(request.expiration()).filter(|expiration| *expiration != 0),
            created: previous.created,
        };
        let node = Node {
            modified: index,
            ..stored.to_node(path)
        };
        self.put(path, stored);
        node
    }

    /// Removes a node and everything below it.
    fn take_away(
        &mut self,
        action: Action,
        path: &[u8],
        previous: &Stored,
        request: &Request,
        changes: &mut Vec<Change>,
    ) -> Arc<Event> {
        let before = previous.is_dir().then(|| self.view.clone());
        self.remove(path);
        let mut dirs = vec![path.to_vec()];
        while let Some(dir) = dirs.pop() {
            for (path, stored) in self.view.children(&dir) {
                self.remove(&path);
                if stored.is_dir() {
                    dirs.push(path);
                }
            }
        }

        let node = Node {
            key: path.to_vec(),
            value: None,
            is_dir: previous.is_dir(),
            expiration_ns: None,
            modified: self.view.index + 1,
            created: previous.created,
        };
        let previous = previous.to_node(path);
        self.commit(action, node, Some(previous), request, before, changes)
    }

    /// Counts a change and records its event.
    pub(super) fn commit(
        &mut self,
        action: Action,
        node: Node,
        prev_node: Option<Node>,
        request: &Request,
        before: Option<View>,
        changes: &mut Vec<Change>,
    ) -> Arc<Event> {
        self.view.index += 1;

        let changes_ttl = matches!(
            action,
            Action::Set | Action::Update | Action::CompareAndSwap
        );
        let event = Arc::new(Event {
            action,
            node,
            below: Vec::new(),
            prev_node,
            index: self.view.index,
            time_ns: request.time.filter(|time| *time != 0),
            is_refresh: request.refresh() && changes_ttl,
        });
        assert_eq!(
            event.node.modified, self.view.index,
            "an event has the index of its change"
        );

        self.unsaved.event(&event);
        self.view.history.push(Arc::clone(&event));
        changes.push(Change {
            event: Arc::clone(&event),
            before,
        });
        event
    }

    fn put(&mut self, path: &[u8], stored: Stored) {
        assert!(!is_fixed(path), "a fixed directory is not stored");
        let expiration = stored.expiration_ns;

        let slot = path::to_slot(path);
        self.view.bytes += stored.bytes(&slot);
        self.view.key_count += u64::from(stored.is_key(&slot));
        let old = self.view.nodes.insert(&slot, stored);
        self.view.key_count -= u64::from(old.as_ref().is_some_and(|old| old.is_key(&slot)));
        match &old {
            Some(old) => self.view.bytes -= old.bytes(&slot),
            None => self.view.key_bytes += slot.len() as u64,
        }

        self.unsaved.node(slot, old.as_ref());
        self.forget_expiration(path, old.as_ref());
        if let Some(expiration) = expiration {
            self.expirations.insert((expiration, path.to_vec()));
        }
    }

    fn remove(&mut self, path: &[u8]) {
        let slot = path::to_slot(path);
        let old = self.view.nodes.remove(&slot);
        let bytes = old.as_ref().map_or(0, |old| old.bytes(&slot));
        assert!(bytes <= self.view.bytes, "the quota has not counted a node");
        self.view.bytes -= bytes;
        self.view.key_bytes -= slot.len() as u64;
        self.view.key_count -= u64::from(old.as_ref().is_some_and(|old| old.is_key(&slot)));
        self.unsaved.node(slot, old.as_ref());
        assert!(old.is_some(), "only a node that exists is removed");
        self.forget_expiration(path, old.as_ref());
    }

    fn forget_expiration(&mut self, path: &[u8], old: Option<&Stored>) {
        if let Some(expiration) = old.and_then(|old| old.expiration_ns) {
            let removed = self.expirations.remove(&(expiration, path.to_vec()));
            assert!(removed, "a node with a TTL is in the list of expirations");
        }
    }

    fn error(&self, code: error::Code, cause: impl Into<Vec<u8>>) -> Error {
        Error::new(code, cause, self.view.index)
    }
}

/// Expiration and path of each node that has one.
pub(super) fn expirations_of(view: &View) -> BTreeSet<(i64, Vec<u8>)> {
    let mut expirations = BTreeSet::new();
    let mut cursor = view.nodes.range(&[], End::Unbounded);
    while let Some((slot, stored)) = cursor.next() {
        if let Some(expiration) = stored.expiration_ns {
            let path = path::from_slot(slot).expect("the tree's keys are slots");
            expirations.insert((expiration, path));
        }
    }
    planted!(V2KeysNeverExpire => expirations.clear());
    expirations
}

/// The expiration of a node that is created or set.
fn created_expiration(request: &Request) -> Option<i64> {
    Some(request.expiration()).filter(|expiration| *expiration >= EXPIRATION_MIN_NS)
}
