//! Counts in a form that can be merged across threads, intervals and members.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::counts::COLUMNS;
use crate::prefix::Node;
use crate::{ClientName, Counts};

const CLIENTS_KEPT: usize = 128;
const NODES_KEPT: usize = 256;

/// Members of different releases exchange its JSON, so new fields must be optional.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Traffic {
    pub(crate) seconds: u64,
    pub(crate) total: Counts,
    pub(crate) clients: Vec<(ClientName, Counts)>,
    /// The counts of a node include those of its descendants.
    pub(crate) prefixes: Vec<(Node, Counts)>,
}

impl Traffic {
    /// Adds up the parts, and keeps the busiest names.
    pub fn merge(parts: impl IntoIterator<Item = Traffic>) -> Traffic {
        let mut sum = Traffic::default();
        let (mut clients, mut prefixes) = (BTreeMap::new(), BTreeMap::new());
        for part in parts {
            sum.seconds = sum.seconds.max(part.seconds);
            sum.total.saturating_add(&part.total);
            add_all(&mut clients, part.clients);
            add_all(&mut prefixes, part.prefixes);
        }
        sum.clients = busiest(clients, CLIENTS_KEPT);
        sum.prefixes = busiest(prefixes, NODES_KEPT);
        sum
    }
}

fn add_all<Name: Ord>(sums: &mut BTreeMap<Name, Counts>, entries: Vec<(Name, Counts)>) {
    for (name, counts) in entries {
        sums.entry(name).or_default().saturating_add(&counts);
    }
}

/// The `count` entries with the most load, in that order, and at most as many again that lead in
/// a single column.
pub(crate) fn busiest<Name>(
    entries: impl IntoIterator<Item = (Name, Counts)>,
    count: usize,
) -> Vec<(Name, Counts)> {
    let mut entries = Vec::from_iter(entries);
    entries.sort_by_key(|(_, counts)| Reverse(counts.load()));
    let mut is_kept: Vec<_> = (0..entries.len()).map(|at| at < count).collect();
    for column in 0..COLUMNS {
        let mut order: Vec<_> = (0..entries.len()).collect();
        order.sort_by_key(|at| Reverse(entries[*at].1.columns()[column]));
        for at in order.into_iter().take(count / COLUMNS) {
            is_kept[at] = true;
        }
    }
    let mut is_kept = is_kept.into_iter();
    entries.retain(|_| is_kept.next() == Some(true));
    entries.shrink_to_fit();
    entries
}
