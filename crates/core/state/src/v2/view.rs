//! The tree at one moment, for readers.

use std::sync::Arc;

use proto::etcdserverpb::Request;

use super::history::History;
use super::listing::Descendants;
use super::renumber::Marked;
use super::{Action, Counters, Error, Event, KEYS, Node, error, path};
use crate::mvcc::tree::{End, Tree, Weight};

/// Memory of a node during startup, excluding its key and value.
const NODE_BYTES: u64 = 250;

/// Further copies of a key: in the list of expirations, or in the event and the checkpoint of its
/// deletion.
const KEY_COPIES: u64 = 2;

/// A node as stored in the tree, without its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Stored {
    /// `None` for directories. It is not `Bytes`, which would need a second allocation for its
    /// reference count.
    pub value: Option<Arc<[u8]>>,
    pub expiration_ns: Option<i64>,
    pub modified: u64,
    pub created: u64,
}

impl Weight for Stored {
    /// Leaves are small, because copying a value updates a reference count elsewhere in memory.
    const LEAF_MAX: usize = 20;

    /// Nodes with a TTL count, so that a view knows whether there are any.
    fn weight(&self) -> u64 {
        u64::from(self.expiration_ns.is_some())
    }

    fn is_large(&self) -> bool {
        self.value.as_ref().is_some_and(|value| value.len() > 512)
    }
}

impl Stored {
    /// The directories that always exist.
    const ROOT: Stored = Stored {
        value: None,
        expiration_ns: None,
        modified: 0,
        created: 0,
    };

    /// Length of its value and of its key in the tree.
    pub(crate) fn bytes(&self, slot: &[u8]) -> u64 {
        (slot.len() + self.value.as_deref().map_or(0, <[u8]>::len)) as u64
    }

    /// Whether this is a file below `/v2/keys`, and not a directory, user or role.
    pub(crate) fn is_key(&self, slot: &[u8]) -> bool {
        let below = slot.strip_prefix(KEYS.as_bytes());
        !self.is_dir() && below.is_some_and(|below| below.starts_with(b"/"))
    }

    pub(crate) fn is_dir(&self) -> bool {
        self.value.is_none()
    }

    pub(crate) fn to_node(&self, path: &[u8]) -> Node {
        Node {
            key: path.to_vec(),
            value: self.value.clone(),
            is_dir: self.is_dir(),
            expiration_ns: self.expiration_ns,
            modified: self.modified,
            created: self.created,
        }
    }
}

/// The v2 keys at one moment. A clone takes O(1) and never changes.
#[derive(Clone, Default)]
pub struct View {
    pub(super) nodes: Tree<Stored>,
    /// Sum of [`Stored::bytes`].
    pub(super) bytes: u64,
    /// The part of `bytes` that the keys take.
    pub(super) key_bytes: u64,
    /// Number of nodes for which [`Stored::is_key`] holds.
    pub(super) key_count: u64,
    pub(super) history: History,
    pub(super) index: u64,
    pub(super) counters: Counters,
    pub(super) is_unsettled: bool,
    pub(super) marked: Marked,
}

impl View {
    /// The store's index: the number of changes so far.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Counters of requests that went through the log.
    #[must_use]
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// Number of nodes with a TTL.
    #[must_use]
    pub fn expiring(&self) -> u64 {
        self.nodes.weight()
    }

    /// Number of files and directories, without those that always exist.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.nodes.len()
    }

    /// Number of the clients' keys, including hidden ones. Directories do not count.
    #[must_use]
    pub fn key_count(&self) -> u64 {
        self.key_count
    }

    /// Length of all keys and values.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Estimated memory of the store. The allocator rounds each value up.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        let nodes = NODE_BYTES * self.len() + KEY_COPIES * self.key_bytes;
        self.bytes + self.bytes / 4 + nodes + self.history.memory_bytes()
    }

    /// Size of the directories that a write of `path` (clean, with its prefix) would create. Each
    /// of them stores its whole path.
    #[must_use]
    pub fn missing_parents_bytes(&self, path: &[u8]) -> u64 {
        let slashes = (1..path.len()).rev().filter(|at| path[*at] == b'/');
        let missing = slashes.take_while(|end| !self.contains(&path[..*end]));
        missing.map(|end| NODE_BYTES + end as u64).sum()
    }

    /// The path of one of the nodes, with its prefix. A hidden one counts too.
    #[must_use]
    pub fn any_path(&self) -> Option<Vec<u8>> {
        let mut cursor = self.nodes.range(&[], End::Unbounded);
        path::from_slot(cursor.next()?.0)
    }

    /// Whether no request has created anything that still exists.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Whether `path` (clean, with its prefix) exists.
    #[must_use]
    pub fn contains(&self, path: &[u8]) -> bool {
        self.node(path).is_some()
    }

    /// Whether the request updates a directory. etcd 3.5 fails at that and changes nothing.
    #[must_use]
    pub fn updates_dir(&self, request: &Request) -> bool {
        let is_update = request.method() == "PUT"
            && request.prev_exist == Some(true)
            && request.prev_index() == 0
            && request.prev_value().is_empty();
        let node = || self.node(&path::cleaned(request.path()));
        is_update && request.val().is_empty() && node().is_some_and(Stored::is_dir)
    }

    /// The value of a file at `path` (clean, with its prefix).
    #[must_use]
    pub fn value(&self, path: &[u8]) -> Option<&[u8]> {
        self.node(path)?.value.as_deref()
    }

    /// Reads a node. For a directory, also reads its children, or with `recursive` all descendants.
    /// Hidden nodes (`_name`) are left out unless `path` names one. The result is always sorted.
    ///
    /// # Errors
    /// [`error::KEY_NOT_FOUND`], or [`error::NOT_DIR`] if an ancestor is a file.
    pub fn get(&self, path: &[u8], recursive: bool) -> Result<Event, Error> {
        let (mut event, below) = self.list(path, recursive)?;
        event.below.extend(below.into_iter().flatten());
        Ok(event)
    }

    /// As [`View::get`], but the nodes below a directory are not in the event: they are read on
    /// demand.
    ///
    /// # Errors
    /// As [`View::get`].
    pub fn list(
        &self,
        path: &[u8],
        recursive: bool,
    ) -> Result<(Event, Option<Descendants>), Error> {
        let path = path::cleaned(path);
        let stored = self.find(&path)?;
        let event = Event {
            action: Action::Get,
            node: stored.to_node(&path),
            below: Vec::new(),
            prev_node: None,
            index: self.index,
            time_ns: None,
            is_refresh: false,
        };
        let below = || Descendants::new(self.nodes.clone(), &path, recursive);
        Ok((event, stored.is_dir().then(below)))
    }

    /// The first event at or after index `from` that concerns `path`, for a watcher that starts in
    /// the past. `None`: there is none yet, so the watcher waits. With `from` 0 it waits for the
    /// next event.
    ///
    /// The event's own index is older; `X-Etcd-Index` of the response is [`View::index`].
    ///
    /// # Errors
    /// [`error::EVENT_INDEX_CLEARED`] if the history no longer has events since `from`.
    pub fn scan(
        &self,
        path: &[u8],
        recursive: bool,
        from: u64,
    ) -> Result<Option<Arc<Event>>, Error> {
        let from = if from == 0 { self.index + 1 } else { from };
        self.history
            .scan(&path::clean(path), recursive, from, self.index)
    }

    /// Visits the path of each node below `dir`, and the bytes that it adds to [`View::bytes`].
    /// The paths in a directory are consecutive. A directory's own path has no final slash.
    pub fn node_sizes(&self, dir: &[u8], mut visit: impl FnMut(&[u8], u64)) {
        let start = [dir, b"/"].concat();
        let mut cursor = self.nodes.range(&start, End::Unbounded);
        while let Some((slot, node)) = cursor.next().filter(|(slot, _)| slot.starts_with(&start)) {
            if let Some(path) = path::from_slot(slot) {
                visit(&path[dir.len()..], node.bytes(slot));
            }
        }
    }

    /// The last events, oldest first.
    #[must_use]
    pub fn events(&self) -> Vec<Arc<Event>> {
        self.history.events_from(0)
    }

    /// The node at a clean path.
    pub(super) fn node(&self, path: &[u8]) -> Option<&Stored> {
        if is_fixed(path) {
            return Some(&Stored::ROOT);
        }
        self.nodes.get(&path::to_slot(path))
    }

    /// As [`View::node`], with the reason if there is none.
    pub(super) fn find(&self, path: &[u8]) -> Result<&Stored, Error> {
        self.node(path).ok_or_else(|| self.why_missing(path))
    }

    /// The children of a directory, in order.
    pub(super) fn children(&self, dir: &[u8]) -> Vec<(Vec<u8>, Stored)> {
        let (from, to) = path::children(dir);
        let mut cursor = self.nodes.range(&from, End::Key(&to));
        let mut children = Vec::new();
        while let Some((slot, stored)) = cursor.next() {
            let path = path::from_slot(slot).expect("the tree's keys are slots");
            children.push((path, stored.clone()));
        }
        children
    }

    pub(super) fn has_children(&self, dir: &[u8]) -> bool {
        let (from, to) = path::children(dir);
        self.nodes
            .range(&from, End::Key(&to))
            .next_value()
            .is_some()
    }

    /// The error for a missing node. It names the first part of the path that is missing, or the
    /// ancestor that is a file.
    fn why_missing(&self, path: &[u8]) -> Error {
        let ends = path.iter().enumerate().skip(1);
        let ends = ends.filter(|(_, byte)| **byte == b'/').map(|(at, _)| at);
        for end in ends {
            match self.node(&path[..end]) {
                None => return Error::new(error::KEY_NOT_FOUND, &path[..end], self.index),
                Some(stored) if !stored.is_dir() => {
                    return Error::new(error::NOT_DIR, &path[..end], self.index);
                }
                Some(_) => {}
            }
        }
        Error::new(error::KEY_NOT_FOUND, path, self.index)
    }
}

/// Whether a directory always exists and cannot be changed.
pub(super) fn is_fixed(path: &[u8]) -> bool {
    matches!(path, b"/" | b"/0" | b"/1")
}
