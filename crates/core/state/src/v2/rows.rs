//! The tree as rows of the catalog's table `v2`, for checkpoints, restarts, and snapshots between
//! members. `docs/internals/formats/catalog.md` describes them.

use std::collections::BTreeMap;
use std::sync::Arc;

use prost::Message;
use storage::catalog::{Op, Table};
use storage::planted;

use super::history::History;
use super::renumber::Marked;
use super::store::Store;
use super::view::{Stored, View};
use super::{Action, Count, Counters, Event, Node, path};
use crate::mvcc::tree::{Builder, End};

/// First byte of the key of a node's row. Its key in the tree follows.
const NODE: u8 = b'n';
/// First byte of the key of an event's row. Its index follows, 8 bytes, big endian.
const EVENT: u8 = b'e';
/// Key of the row with the index and the counters.
const TOTALS: &[u8] = b"t";

#[derive(Clone, PartialEq, Message)]
struct NodeRow {
    #[prost(bytes = "vec", optional, tag = "1")]
    value: Option<Vec<u8>>,
    #[prost(sfixed64, optional, tag = "2")]
    expiration_ns: Option<i64>,
    #[prost(uint64, tag = "3")]
    modified: u64,
    #[prost(uint64, tag = "4")]
    created: u64,
    /// Only in events; the key of a node's row is its path.
    #[prost(bytes = "vec", tag = "5")]
    path: Vec<u8>,
    /// Only in events, where a file may have no value.
    #[prost(bool, tag = "6")]
    is_dir: bool,
}

#[derive(Clone, PartialEq, Message)]
struct EventRow {
    /// Position in [`Action::ALL`].
    #[prost(uint32, tag = "1")]
    action: u32,
    #[prost(message, required, tag = "2")]
    node: NodeRow,
    #[prost(message, optional, tag = "3")]
    prev_node: Option<NodeRow>,
    #[prost(sfixed64, optional, tag = "4")]
    time_ns: Option<i64>,
    #[prost(bool, tag = "5")]
    is_refresh: bool,
}

#[derive(Clone, PartialEq, Message)]
struct TotalsRow {
    #[prost(uint64, tag = "1")]
    index: u64,
    /// In the order of [`Counters::named`].
    #[prost(uint64, repeated, tag = "2")]
    counters: Vec<u64>,
    #[prost(bool, tag = "3")]
    is_unsettled: bool,
    /// The fields of [`Marked`].
    #[prost(uint64, tag = "4")]
    mark: u64,
    #[prost(uint64, tag = "5")]
    index_at_mark: u64,
}

/// Changes since the last checkpoint.
#[derive(Default)]
pub(super) struct Unsaved {
    /// Keys in the tree, in the order of their changes. A key may be here once for each change.
    slots: Vec<Vec<u8>>,
    /// Indexes of the first and the last event on disk.
    events: (u64, u64),
    /// Whether all events on disk have left the history, regardless of their indexes.
    is_history_cleared: bool,
    /// The store's index at the last checkpoint.
    saved: u64,
    is_any: bool,
    /// Estimated size of the changes, and of those that a checkpoint is writing.
    bytes: u64,
    taken_bytes: u64,
}

impl Unsaved {
    /// No unsaved changes: all of `view` is on disk.
    pub(crate) fn after(view: &View) -> Unsaved {
        Unsaved {
            events: view.history.ends(),
            saved: view.index,
            ..Unsaved::default()
        }
    }

    /// Records a change of the node in this slot, which was `old` before.
    pub(crate) fn node(&mut self, slot: Vec<u8>, old: Option<&Stored>) {
        // A node that was modified after the last checkpoint is already in the list.
        let is_noted = old.is_some_and(|old| old.modified > self.saved);
        if !is_noted {
            self.slots.push(slot);
        }
    }

    /// Records an event. Its row has both values, and the node's row has the new one.
    pub(crate) fn event(&mut self, event: &Event) {
        if !event.is_refresh {
            let old = event.prev_node.as_ref().map_or(0, |node| node.bytes());
            self.bytes += (2 * event.node.bytes() + old) as u64;
        }
    }

    /// Records that the index, the counters or the history have changed.
    pub(crate) fn totals(&mut self) {
        self.is_any = true;
    }

    /// Records that the history was cleared. It may restart at any index.
    pub(crate) fn history_cleared(&mut self) {
        self.is_history_cleared = true;
    }

    /// The changes of the table that lead to `view`, sorted by key.
    fn into_changes(mut self, view: &View) -> Vec<Op> {
        if !self.is_any {
            assert!(self.slots.is_empty(), "a changed node changes the index");
            return Vec::new();
        }

        let (first, last) = self.events;
        let (kept_from, new_from) = if self.is_history_cleared {
            (last + 1, 0)
        } else {
            (view.history.ends().0.min(last + 1), last + 1)
        };
        let dropped = (first..kept_from).filter(|index| *index > 0);
        let mut events: BTreeMap<_, _> = dropped.map(|index| (index, None)).collect();
        for event in view.history.events_from(new_from) {
            events.insert(event.node.modified, Some(event_row(&event).encode_to_vec()));
        }
        let events = events.into_iter();
        let events = events.map(|(index, row)| (Table::V2, event_key(index), row));
        let mut changes: Vec<Op> = events.collect();

        self.slots.sort_unstable();
        self.slots.dedup();
        for slot in self.slots {
            let row = view
                .nodes
                .get(&slot)
                .map(|node| node_row(node).encode_to_vec());
            changes.push((Table::V2, node_key(&slot), row));
        }

        changes.push((Table::V2, TOTALS.to_vec(), Some(totals_row(view))));
        assert!(
            changes.is_sorted_by(|a, b| a.1 < b.1),
            "each row changes once, in order"
        );
        changes
    }
}

impl Store {
    /// Takes the changes of the table since the last call. O(1): the returned function encodes
    /// them, which takes about a microsecond for each.
    pub(crate) fn take_changes(&mut self) -> impl FnOnce() -> Vec<Op> + Send + use<> {
        let view = self.view();
        let unsaved = std::mem::replace(&mut self.unsaved, Unsaved::after(&view));
        self.unsaved.taken_bytes = unsaved.bytes;
        move || unsaved.into_changes(&view)
    }

    /// Notes that the changes of [`Store::take_changes`] are on disk.
    pub(crate) fn saved(&mut self) {
        self.unsaved.taken_bytes = 0;
    }

    /// Estimated size of the changes that are not on disk.
    pub(crate) fn unsaved_bytes(&self) -> u64 {
        self.unsaved.bytes + self.unsaved.taken_bytes
    }

    /// Rebuilds the tree from its rows, which must be sorted by key.
    ///
    /// # Errors
    /// The key of a corrupt or unknown row, and the reason.
    pub(crate) fn restore(
        rows: impl Iterator<Item = (impl AsRef<[u8]>, impl AsRef<[u8]>)>,
    ) -> Result<Store, (Vec<u8>, String)> {
        let mut view = View::default();
        let mut nodes = Builder::new();
        let mut values = Values::default();
        for (key, value) in rows {
            restore_row(
                key.as_ref(),
                value.as_ref(),
                &mut view,
                &mut nodes,
                &mut values,
            )
            .map_err(|why| (key.as_ref().to_vec(), why))?;
        }

        let last = view.history.ends().1;
        if last > view.index {
            let why = format!("event {last} is newer than the index {}", view.index);
            return Err((TOTALS.to_vec(), why));
        }

        planted!(V2HistoryForgotten => view.history = History::default());
        view.nodes = nodes.finish();
        Ok(Store::of(view))
    }
}

impl View {
    /// All rows of the table, sorted by key, until `visit` returns false.
    pub(crate) fn rows(&self, visit: impl FnMut(&[u8], &[u8]) -> bool) -> bool {
        self.rows_from(&[], visit)
    }

    /// Like [`View::rows`], starting at the first row whose key is not below `from`.
    pub(crate) fn rows_from(
        &self,
        from: &[u8],
        mut visit: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> bool {
        let is_unused = self.index == 0 && self.counters == Counters::default();
        if (is_unused && !self.is_unsettled) || from > TOTALS {
            return true;
        }

        let first_slot = from.strip_prefix(&[NODE]);
        assert!(
            first_slot.is_some() || from.first().is_none_or(|kind| *kind == EVENT),
            "a walk goes on behind one of its rows"
        );
        if first_slot.is_none() {
            for event in self.history.events_from(0) {
                let key = event_key(event.node.modified);
                if &key[..] >= from && !visit(&key, &event_row(&event).encode_to_vec()) {
                    return false;
                }
            }
        }

        let mut cursor = self
            .nodes
            .range(first_slot.unwrap_or_default(), End::Unbounded);
        while let Some((slot, node)) = cursor.next() {
            if !visit(&node_key(slot), &node_row(node).encode_to_vec()) {
                return false;
            }
        }

        visit(TOTALS, &totals_row(self))
    }
}

impl History {
    pub(super) fn restore(&mut self, event: Event) -> Result<(), String> {
        if event.node.modified <= self.ends().1 {
            return Err("the events are not in order".to_owned());
        }
        self.push(Arc::new(event));
        Ok(())
    }
}

/// The values of restored events, by the index of their change.
#[derive(Default)]
struct Values(BTreeMap<u64, Option<Arc<[u8]>>>);

impl Values {
    /// Replaces `value` with a reference to an equal value of a restored event. So a start needs no
    /// more memory than the running member did.
    fn share(&self, modified: u64, value: &mut Option<Arc<[u8]>>) {
        if let Some(twin) = self.0.get(&modified).filter(|twin| *twin == value) {
            value.clone_from(twin);
        }
    }
}

fn restore_row(
    key: &[u8],
    value: &[u8],
    view: &mut View,
    nodes: &mut Builder<Stored>,
    values: &mut Values,
) -> Result<(), String> {
    let text = |error: prost::DecodeError| error.to_string();
    match key {
        TOTALS => {
            let row = TotalsRow::decode(value).map_err(text)?;
            if i64::try_from(row.index).is_err() {
                return Err(format!("index {} is out of range", row.index));
            }
            view.index = row.index;
            view.counters = counters_of(&row.counters)?;
            view.is_unsettled = row.is_unsettled;
            view.marked = Marked {
                mark: row.mark,
                index: row.index_at_mark,
            };
        }
        [EVENT, index @ ..] => {
            let mut event = event_of(EventRow::decode(value).map_err(text)?)?;
            for node in event.prev_node.iter_mut().chain([&mut event.node]) {
                values.share(node.modified, &mut node.value);
                values.0.insert(node.modified, node.value.clone());
            }

            if index != event.node.modified.to_be_bytes() {
                return Err("event index mismatch".to_owned());
            }
            view.history.restore(event)?;
        }
        [NODE, slot @ ..] => {
            path::from_slot(slot).ok_or("the key is not a path")?;
            let row = NodeRow::decode(value).map_err(text)?;
            let mut value = row.value.map(Arc::from);
            values.share(row.modified, &mut value);
            let stored = Stored {
                value,
                expiration_ns: row.expiration_ns,
                modified: row.modified,
                created: row.created,
            };
            planted!(V2KeysExpireAtRestart => {
                let last = view.history.ends().1;
                let newest = view.history.events_from(last).first().and_then(|event| event.time_ns);
                if stored.expiration_ns.is_some_and(|at| Some(at) <= newest) {
                    return Ok(());
                }
            });
            nodes.push(slot, stored);
        }
        _ => return Err("unknown row type".to_owned()),
    }
    Ok(())
}

fn event_key(index: u64) -> Vec<u8> {
    [&[EVENT][..], &index.to_be_bytes()].concat()
}

fn node_key(slot: &[u8]) -> Vec<u8> {
    [&[NODE][..], slot].concat()
}

fn totals_row(view: &View) -> Vec<u8> {
    let row = TotalsRow {
        index: view.index,
        counters: view.counters.named().map(|(_, count)| count).to_vec(),
        is_unsettled: view.is_unsettled,
        mark: view.marked.mark,
        index_at_mark: view.marked.index,
    };
    row.encode_to_vec()
}

fn node_row(stored: &Stored) -> NodeRow {
    NodeRow {
        value: stored.value.as_deref().map(Vec::from),
        expiration_ns: stored.expiration_ns,
        modified: stored.modified,
        created: stored.created,
        ..NodeRow::default()
    }
}

fn event_row(event: &Event) -> EventRow {
    let node = |node: &Node| NodeRow {
        value: node.value.as_deref().map(Vec::from),
        expiration_ns: node.expiration_ns,
        modified: node.modified,
        created: node.created,
        path: node.key.clone(),
        is_dir: node.is_dir,
    };
    let action = Action::ALL.iter().position(|other| *other == event.action);
    let action = action.expect("all actions are listed");
    EventRow {
        action: u32::try_from(action).expect("there are few actions"),
        node: node(&event.node),
        prev_node: event.prev_node.as_ref().map(node),
        time_ns: event.time_ns,
        is_refresh: event.is_refresh,
    }
}

fn event_of(row: EventRow) -> Result<Event, String> {
    let node = |row: NodeRow| Node {
        key: row.path,
        value: row.value.map(Arc::from),
        is_dir: row.is_dir,
        expiration_ns: row.expiration_ns,
        modified: row.modified,
        created: row.created,
    };
    let action = usize::try_from(row.action).ok();
    let action = action.and_then(|action| Action::ALL.get(action));
    Ok(Event {
        action: *action.ok_or("unknown event type")?,
        index: row.node.modified,
        node: node(row.node),
        below: Vec::new(),
        prev_node: row.prev_node.map(node),
        time_ns: row.time_ns,
        is_refresh: row.is_refresh,
    })
}

/// The counters from the numbers of [`Counters::named`].
pub(super) fn counters_of(numbers: &[u64]) -> Result<Counters, String> {
    let (pairs, rest) = numbers.as_chunks();
    let ([gets, sets, deletes, updates, creates, swaps, compared], [expirations]) = (pairs, rest)
    else {
        return Err(format!("{} counters instead of 15", numbers.len()));
    };
    let count = |[succeeded, failed]: &[u64; 2]| Count {
        succeeded: *succeeded,
        failed: *failed,
    };
    Ok(Counters {
        gets: count(gets),
        sets: count(sets),
        deletes: count(deletes),
        updates: count(updates),
        creates: count(creates),
        compare_and_swaps: count(swaps),
        compare_and_deletes: count(compared),
        expirations: *expirations,
    })
}
