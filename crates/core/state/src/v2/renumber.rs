//! Gives the store the same index on all members again.
//!
//! etcd 3.6 and 3.7 keep no v2 store, so their snapshots don't contain its index. While such a
//! member belongs to the cluster, the index is *unsettled*: it may differ between members. There
//! are two ways to synchronize it, both by a [`V2RenumberRequest`] in the log:
//!
//! - [`View::settlement`]: all members jump to a new index, at the latest with the first write.
//!   Nodes keep their indexes.
//! - [`to_index_at_mark`]: a comparison has found members whose numbering has an offset. They shift
//!   their indexes by the difference. The others change nothing.
//!
//! `docs/internals/decisions/0015-the-v2-index-is-settled-by-the-log.md` has the reasons.

use std::collections::BTreeMap;

use proto::etcdserverpb::{Request, V2RenumberRequest};
use storage::planted;

use super::history::History;
use super::view::{Stored, View};
use super::{Action, Change, Event, Node, Store, path};
use crate::mvcc::tree::{End, Tree};

/// Key of the event that a renumbering leaves in the history. No client can watch it.
const KEY: &[u8] = b"/0/index";
/// A settled index is a multiple of this. It is also the margin for writes in flight.
const STEP: u64 = 10_000;
/// Number of digits in a name that `POST` derives from an index.
const NAME_DIGITS: usize = 20;

/// A position in the raft log at which members compared their data, and the store's index there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Marked {
    /// 0: there is none.
    pub mark: u64,
    pub index: u64,
}

/// The request that renumbers every member as if it had had `index` at `mark`. With
/// `moves_older_nodes`, the nodes from before the mark are shifted by the same difference.
#[must_use]
pub fn to_index_at_mark(mark: u64, index: u64, moves_older_nodes: bool) -> V2RenumberRequest {
    V2RenumberRequest {
        index,
        mark,
        moves_older_nodes,
    }
}

impl View {
    /// The request that settles the index; `None` if it is settled. `applied` is the raft index of
    /// this view. An entry moves the index by two at most, so no member is ahead of the new one.
    #[must_use]
    pub fn settlement(&self, applied: u64) -> Option<V2RenumberRequest> {
        planted!(V2IndexStaysUnsettled => return None);
        let above_all = self.index.saturating_add(applied.saturating_mul(2));
        self.is_unsettled.then(|| V2RenumberRequest {
            index: (above_all / STEP).saturating_add(2).saturating_mul(STEP),
            ..V2RenumberRequest::default()
        })
    }

    /// Whether the index may differ from that of other members.
    #[must_use]
    pub fn is_unsettled(&self) -> bool {
        self.is_unsettled
    }

    /// Hashes all nodes, with their indexes counted back from the newest. Returns the hash and that
    /// newest index. Stores that differ only by an offset in their numbering have the same hash.
    pub(crate) fn hash(&self) -> (u64, u64) {
        let mut newest = 0;
        self.for_each_node(|_, stored| newest = newest.max(stored.modified));
        let back = |index: u64| newest.wrapping_sub(index);

        // Use a sum, which ignores the order: another numbering can sort the names differently.
        let mut sum = 0_u64;
        self.for_each_node(|path, stored| {
            let (path, stored) = self.renumbered(path, stored, back);
            let numbers = [
                path.len() as u64,
                stored.created,
                stored.modified,
                stored.expiration_ns.map_or(0, i64::cast_unsigned),
                u64::from(stored.is_dir()),
            ];
            let mut crc = crc32c::crc32c(numbers.map(u64::to_be_bytes).as_flattened());
            crc = crc32c::crc32c_append(crc, &path);

            // Hash invalid UTF-8 as U+FFFD, which is how clients and etcd's snapshots have it.
            for chunk in stored.value.as_deref().unwrap_or_default().utf8_chunks() {
                crc = crc32c::crc32c_append(crc, chunk.valid().as_bytes());
                for _ in chunk.invalid() {
                    crc = crc32c::crc32c_append(crc, "\u{fffd}".as_bytes());
                }
            }
            sum = sum.wrapping_add(crc.into());
        });
        (sum, newest)
    }

    fn for_each_node(&self, mut visit: impl FnMut(&[u8], &Stored)) {
        let mut cursor = self.nodes.range(&[], End::Unbounded);
        while let Some((slot, stored)) = cursor.next() {
            let path = path::from_slot(slot).expect("the tree's keys are slots");
            visit(&path, stored);
        }
    }

    /// A node with `map` applied to its indexes, including those from which `POST` has derived
    /// names in its path.
    fn renumbered(&self, path: &[u8], old: &Stored, map: impl Fn(u64) -> u64) -> (Vec<u8>, Stored) {
        let name_of = |index: u64| format!("{index:0NAME_DIGITS$}").into_bytes();
        let mut new_path = Vec::with_capacity(path.len());
        for name in path.split(|byte| *byte == b'/').skip(1) {
            new_path.push(b'/');
            let node = (name.len() == NAME_DIGITS)
                .then(|| self.node(&path[..new_path.len() + NAME_DIGITS]))
                .flatten();
            match node.filter(|node| name == name_of(node.created)) {
                Some(node) => new_path.extend(name_of(map(node.created))),
                None => new_path.extend_from_slice(name),
            }
        }

        let stored = Stored {
            created: map(old.created),
            modified: map(old.modified),
            ..old.clone()
        };
        (new_path, stored)
    }
}

impl Event {
    /// Whether this event invalidates the indexes that this member has reported before. Watchers
    /// must then restart.
    #[must_use]
    pub fn voids_indexes(&self) -> bool {
        self.action == Action::Expire && self.node.key == KEY
    }
}

impl Store {
    /// Notes that a member without a v2 store belongs to the cluster.
    pub(crate) fn unsettle(&mut self) {
        self.view.is_unsettled = true;
        self.unsaved.totals();
    }

    /// Remembers the index at this position of the raft log, for [`to_index_at_mark`].
    pub(crate) fn mark(&mut self, mark: u64) {
        let index = self.view.index;
        self.view.marked = Marked { mark, index };
        self.unsaved.totals();
    }

    /// Applies a request of [`View::settlement`] or [`to_index_at_mark`]. A repeated or outdated
    /// one changes nothing.
    pub(crate) fn renumber(&mut self, request: &V2RenumberRequest, changes: &mut Vec<Change>) {
        let before = self.view.index;
        let marked = self.view.marked;
        let are_void = if request.mark == 0 {
            // An unsettled store without nodes may also move its index backwards.
            let is_free = self.view.is_unsettled && self.view.is_empty();
            if request.index <= before && !is_free {
                return;
            }
            self.restart_at(request.index.saturating_sub(1));
            request.index <= before
        } else if request.mark == marked.mark {
            let is_off = request.index != marked.index;
            if is_off {
                self.shift(request);
            }
            is_off
        } else {
            return;
        };

        self.view.is_unsettled = false;
        self.view.marked = Marked::default();
        self.unsaved.totals();

        let index = self.view.index + 1;
        let node = Node {
            key: KEY.to_vec(),
            modified: index,
            created: index,
            ..Node::default()
        };
        // `Event::voids_indexes` recognizes the action `Expire`.
        let action = if are_void {
            Action::Expire
        } else {
            Action::Set
        };
        self.commit(action, node, None, &Request::default(), None, changes);
    }

    /// Moves the indexes by the difference that this member had at the mark.
    fn shift(&mut self, request: &V2RenumberRequest) {
        let old = self.view();
        let at_mark = old.marked.index;
        let moved = |index: u64| index.saturating_add(request.index).saturating_sub(at_mark);
        let map = |index: u64| {
            if index > at_mark || request.moves_older_nodes {
                moved(index)
            } else {
                index
            }
        };

        let mut nodes = BTreeMap::new();
        old.for_each_node(|path, stored| {
            self.unsaved.node(path::to_slot(path), None);
            let (path, stored) = old.renumbered(path, stored, map);
            let slot = path::to_slot(&path);
            self.unsaved.node(slot.clone(), None);
            nodes.insert(slot, stored);
        });

        self.view.nodes = Tree::from_sorted(nodes);
        self.expirations = super::store::expirations_of(&self.view);
        self.restart_at(moved(old.index));
    }

    /// Sets the index and clears the history. A watcher that asks for an earlier event gets the
    /// error that the history has been cleared.
    fn restart_at(&mut self, index: u64) {
        self.view.index = index;
        self.view.history = History::default();
        self.unsaved.history_cleared();
    }
}
