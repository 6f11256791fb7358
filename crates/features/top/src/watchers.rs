//! Counts open watchers by client and by prefix. Each count is the number of references to a token.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::client::StoredClient;
use crate::prefix::Node;
use crate::{Client, Counts, Keys, Traffic};

/// The watchers of further clients count only for their prefixes.
const CLIENTS_MAX: usize = 2_048;
/// Beyond this many nodes, a new key counts for its parent; beyond twice as many, a new parent counts
/// for its own parent, and so on.
const NODES_PER_LEVEL: usize = 256;
/// Unused tokens are removed after this many new watchers.
const PRUNE_EVERY: usize = 256;

/// Held for each open watcher.
pub struct WatcherGuard {
    _client: Option<Arc<()>>,
    _node: Arc<()>,
}

#[derive(Default)]
pub(crate) struct Watchers {
    clients: BTreeMap<StoredClient, Arc<()>>,
    nodes: BTreeMap<Node, Arc<()>>,
    added: usize,
}

impl Watchers {
    pub(crate) fn add(&mut self, client: &Client<'_>, keys: Keys<'_>) -> WatcherGuard {
        self.added += 1;
        if self.added.is_multiple_of(PRUNE_EVERY) {
            self.prune();
        }
        let client = StoredClient::new(client);
        let has_room = self.clients.len() < CLIENTS_MAX || self.clients.contains_key(&client);
        let (mut node, mut nodes_max) = (keys.node(), NODES_PER_LEVEL);
        while self.nodes.len() >= nodes_max
            && !self.nodes.contains_key(&node)
            && let Some(parent) = node.parent()
        {
            node = parent;
            nodes_max += NODES_PER_LEVEL;
        }
        WatcherGuard {
            _client: has_room.then(|| self.clients.entry(client).or_default().clone()),
            _node: self.nodes.entry(node).or_default().clone(),
        }
    }

    fn prune(&mut self) {
        self.clients.retain(|_, token| Arc::strong_count(token) > 1);
        self.nodes.retain(|_, token| Arc::strong_count(token) > 1);
    }

    pub(crate) fn census(&mut self) -> Census {
        fn count<Name: Clone>((name, token): (&Name, &Arc<()>)) -> (Name, Counts) {
            let watchers = Arc::strong_count(token) as u64 - 1;
            (
                name.clone(),
                Counts {
                    watchers,
                    ..Counts::default()
                },
            )
        }
        self.prune();
        Census {
            clients: self.clients.iter().map(count).collect(),
            nodes: self.nodes.iter().map(count).collect(),
        }
    }
}

/// A copy of the counts, to be converted without the lock.
pub(crate) struct Census {
    clients: Vec<(StoredClient, Counts)>,
    nodes: Vec<(Node, Counts)>,
}

impl Census {
    pub(crate) fn into_traffic(self) -> Traffic {
        let mut traffic = Traffic::default();
        for (client, counts) in self.clients {
            traffic.clients.push((client.name(), counts));
        }
        for (node, counts) in self.nodes {
            traffic.total.add(&counts);
            let nodes = std::iter::successors(Some(node), Node::parent);
            traffic.prefixes.extend(nodes.map(|node| (node, counts)));
        }
        traffic
    }
}
