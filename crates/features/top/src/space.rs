//! Space by prefix, including history and deleted keys: one pass over the key index.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use state::{KeySize, ReadView};

use crate::prefix::{Api, Label, Levels, NAME_BYTES_MAX, Node};
use crate::rows::{self, add};

/// The pass drops all but this many of the largest nodes whenever it has twice as many.
const NODES_KEPT: usize = 2_048;
const ROWS_MAX: usize = 100;

/// The use of one member's quota.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Space {
    /// The size that the quota limits. It includes compacted records that are not yet reclaimed.
    pub size_bytes: u64,
    pub live_bytes: u64,
    pub history_bytes: u64,
    /// The largest first.
    pub prefixes: Vec<SpaceRow>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SpaceRow {
    #[serde(flatten)]
    pub label: Label,
    /// The sum of live and history bytes.
    pub bytes: u64,
    pub live_bytes: u64,
    /// Earlier versions, and everything that remains of deleted keys.
    pub history_bytes: u64,
    pub keys: u64,
    pub deleted_keys: u64,
    pub versions: u64,
}

impl Space {
    /// A row's share of the size.
    #[must_use]
    pub fn percent(&self, row: &SpaceRow) -> f64 {
        100.0 * row.bytes as f64 / self.size_bytes.max(1) as f64
    }
}

/// Measures a view. Reads no file, but visits every version: do not call it on a request thread.
#[must_use]
pub fn space(view: &ReadView) -> Space {
    let mut pass = Pass::new();
    view.key_sizes(b"", |key, size| pass.add(Api::V3, key, size));
    view.v2()
        .node_sizes(state::v2::KEYS.as_bytes(), |path, live_bytes| {
            let size = KeySize {
                live_bytes,
                history_bytes: 0,
                versions: 1,
            };
            pass.add(Api::V2, path, size);
        });
    pass.finish(view.file_bytes())
}

/// All bytes, live bytes, live keys, deleted keys and versions.
type Counts = [u64; 5];

/// Sums up keys that arrive in order. A prefix is complete when a key without it arrives.
pub(crate) struct Pass {
    last: Node,
    /// The sums for the prefixes of the last key, by their length.
    open: [Counts; NAME_BYTES_MAX + 1],
    complete: Vec<(Node, Counts)>,
    /// Nodes up to this size are dropped. They still count in their ancestors.
    floor_bytes: u64,
}

impl Pass {
    pub(crate) fn new() -> Pass {
        Pass {
            last: Node::default(),
            open: [[0; _]; _],
            complete: Vec::new(),
            floor_bytes: 0,
        }
    }

    pub(crate) fn add(&mut self, api: Api, key: &[u8], size: KeySize) {
        let name = &key[..key.len().min(NAME_BYTES_MAX)];
        let pairs = name.iter().zip(&self.last.name);
        let shared = pairs.take_while(|(a, b)| a == b).count();
        self.close_from(if api == self.last.api { shared + 1 } else { 0 });
        self.last.api = api;
        name.clone_into(&mut self.last.name);

        let is_live = u64::from(size.live_bytes > 0);
        let bytes = size.live_bytes + size.history_bytes;
        let counts = [bytes, size.live_bytes, is_live, 1 - is_live, size.versions];
        for end in Levels::of(name).ends() {
            add(&mut self.open[end], &counts);
        }
        if key.len() > NAME_BYTES_MAX {
            add(&mut self.open[NAME_BYTES_MAX], &counts);
        } else {
            self.keep(key.len(), true, counts);
        }
    }

    fn close_from(&mut self, length: usize) {
        for end in length..=self.last.name.len() {
            let counts = std::mem::take(&mut self.open[end]);
            self.keep(end, false, counts);
        }
    }

    fn keep(&mut self, end: usize, is_key: bool, counts: Counts) {
        // The roots carry the totals.
        if counts[0] <= if end == 0 { 0 } else { self.floor_bytes } {
            return;
        }
        let node = Node::prefix(self.last.api, &self.last.name[..end]);
        self.complete.push((Node { is_key, ..node }, counts));
        if self.complete.len() == 2 * NODES_KEPT {
            self.complete
                .sort_by_key(|(node, counts)| (!node.name.is_empty(), Reverse(counts[0])));
            let floor_bytes = self.complete[NODES_KEPT].1[0];
            self.complete
                .retain(|(node, counts)| node.name.is_empty() || counts[0] > floor_bytes);
            self.floor_bytes = floor_bytes;
        }
    }

    pub(crate) fn finish(mut self, size_bytes: u64) -> Space {
        self.close_from(0);
        let mut nodes = BTreeMap::new();
        // The order of v2 paths can complete a stem twice.
        for (node, counts) in self.complete {
            add(nodes.entry(node).or_default(), &counts);
        }
        let mut space = Space {
            size_bytes,
            ..Space::default()
        };
        for (label, [bytes, live_bytes, keys, deleted_keys, versions]) in rows::select(nodes, 1) {
            let history_bytes = bytes.saturating_sub(live_bytes);
            space.live_bytes += live_bytes;
            space.history_bytes += history_bytes;
            space.prefixes.push(SpaceRow {
                label,
                bytes,
                live_bytes,
                history_bytes,
                keys,
                deleted_keys,
                versions,
            });
        }
        space.prefixes.sort_by_key(|row| Reverse(row.bytes));
        space.prefixes.truncate(ROWS_MAX);
        space
    }
}
