//! The most recent events, for watchers that start at a past index.

use std::collections::VecDeque;
use std::sync::Arc;

use super::{Action, Error, Event, Node, error};

/// Events kept. Clients know this number from etcd's documentation.
pub const HISTORY_MAX: u64 = 1000;
/// Events in a full block. Adding an event copies the last block if a clone shares it.
const BLOCK_MAX: usize = 32;

/// The history drops the values of a refresh event whose node is larger than this. No watcher
/// receives a refresh, and a checkpoint would write the value twice for each of these small
/// requests.
pub(crate) const REFRESH_BYTES_MAX: usize = 1 << 10;

type Block = Vec<Arc<Event>>;

/// The last [`HISTORY_MAX`] events by their index. A clone takes O(1).
#[derive(Clone, Default)]
pub(super) struct History {
    /// The events in order. All blocks but the last are full.
    blocks: Arc<VecDeque<Arc<Block>>>,
    /// Events at the beginning of the first block that are no longer kept.
    dropped: usize,
    /// Index of the last event; 0 if there is none.
    last: u64,
    /// Sum of [`memory_of`] for the events that are kept.
    memory_bytes: u64,
}

impl History {
    /// Adds an event. Each has its own index, above the previous one.
    pub(crate) fn push(&mut self, mut event: Arc<Event>) {
        if event.is_refresh && event.node.bytes() > REFRESH_BYTES_MAX {
            let Event {
                node, prev_node, ..
            } = Arc::make_mut(&mut event);
            for node in prev_node.iter_mut().chain([node]) {
                node.value = node.value.as_ref().map(|_| Arc::default());
            }
        }

        let index = event.node.modified;
        assert!(
            index > self.last,
            "event {index} follows event {}",
            self.last
        );
        self.last = index;
        self.memory_bytes += memory_of(&event);

        let blocks = Arc::make_mut(&mut self.blocks);
        match blocks.back_mut().filter(|block| block.len() < BLOCK_MAX) {
            None => blocks.push_back(Arc::new(vec![event])),
            Some(block) => {
                if Arc::get_mut(block).is_none() {
                    let mut copy = Vec::with_capacity(BLOCK_MAX);
                    copy.extend_from_slice(block);
                    *block = Arc::new(copy);
                }
                let block = Arc::get_mut(block).expect("the block was copied if it was shared");
                block.push(event);
            }
        }

        let newest = blocks.back().map_or(0, |block| block.len());
        let kept = (blocks.len() - 1) * BLOCK_MAX + newest - self.dropped;
        assert!(kept as u64 <= HISTORY_MAX + 1, "{kept} events are kept");
        if kept as u64 > HISTORY_MAX {
            self.memory_bytes -= memory_of(&blocks[0][self.dropped]);
            self.dropped += 1;
        }
        if self.dropped == BLOCK_MAX {
            blocks.pop_front();
            self.dropped = 0;
        }
    }

    /// Estimated memory of the events, besides the values that the tree has too.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    /// Indexes of the first and the last event; 0 if there is none.
    pub(crate) fn ends(&self) -> (u64, u64) {
        let first = self.events().next();
        (first.map_or(0, |event| event.node.modified), self.last)
    }

    /// All events, oldest first.
    fn events(&self) -> impl Iterator<Item = &Arc<Event>> {
        let blocks = self.blocks.iter();
        blocks.flat_map(|block| block.iter()).skip(self.dropped)
    }

    /// The events at or after index `from`, oldest first.
    pub(crate) fn events_from(&self, from: u64) -> Vec<Arc<Event>> {
        let events = self.events();
        let late = events.skip_while(|event| event.node.modified < from);
        late.cloned().collect()
    }

    /// The first event at or after `from` that concerns `path`. `index` is the store's, for the
    /// error.
    ///
    /// Hidden keys are not skipped here, and deleting `/a` also concerns `/ab`, both as in etcd.
    pub(crate) fn scan(
        &self,
        path: &[u8],
        recursive: bool,
        from: u64,
        index: u64,
    ) -> Result<Option<Arc<Event>>, Error> {
        let (first, _) = self.ends();
        if from < first {
            let cause = format!("the requested history has been cleared [{first}/{from}]");
            return Err(Error::new(error::EVENT_INDEX_CLEARED, cause, index));
        }

        let mut late = self.events().filter(|event| event.node.modified >= from);
        let found = late.find(|event| !event.is_refresh && concerns(event, path, recursive));
        Ok(found.cloned())
    }
}

/// Estimated memory of an event. A checkpoint copies both nodes, and the previous value counts
/// twice because it is no longer in the tree.
fn memory_of(event: &Event) -> u64 {
    (event.node.bytes() + 2 * event.prev_node.as_ref().map_or(0, Node::bytes)) as u64
}

fn concerns(event: &Event, path: &[u8], recursive: bool) -> bool {
    let key = &event.node.key;
    let is_below = || {
        let rest = key.strip_prefix(path);
        path == b"/" || rest.is_some_and(|rest| rest.starts_with(b"/"))
    };
    let removed_dir = event
        .prev_node
        .as_ref()
        .filter(|node| node.is_dir && matches!(event.action, Action::Delete | Action::Expire));
    key == path
        || (recursive && is_below())
        || removed_dir.is_some_and(|dir| path.starts_with(&dir.key))
}
