//! Chooses the depth at which each part of the key space is shown.
//!
//! A prefix is one row while its load is spread evenly, and is split when a subfolder or a key
//! stands out. Rows never overlap, so they add up to the total.

use std::collections::BTreeMap;

use crate::prefix::{Label, Node, Scope, escape};

/// A child with this percentage of its folder stands out, and splits the folder.
const SPLIT_PERCENT: f64 = 30.0;
/// So do this many children if they exceed all others by this factor.
const OUTLIERS_MAX: usize = 3;
const OUTLIER_FACTOR: f64 = 4.0;
/// No child stands out below this percentage of the total.
const NOTABLE_PERCENT: f64 = 5.0;
/// After a split, each subfolder above this percentage of the remainder gets a row.
const ROW_PERCENT: f64 = 10.0;

pub(crate) fn add<const N: usize>(sum: &mut [u64; N], counts: &[u64; N]) {
    for (sum, count) in sum.iter_mut().zip(counts) {
        *sum = sum.saturating_add(*count);
    }
}

/// The largest percentage that `part` has of `whole` in any column.
fn percent(part: &[u64], whole: &[u64]) -> f64 {
    let shares = part.iter().zip(whole);
    shares
        .map(|(part, whole)| 100.0 * *part as f64 / (*whole).max(1) as f64)
        .fold(0.0, f64::max)
}

struct Tree<const N: usize> {
    children: BTreeMap<Node, Vec<(Node, [u64; N])>>,
    /// The totals of the columns that decide.
    total: Vec<u64>,
    rows: Vec<(Label, [u64; N])>,
}

/// Turns nodes, whose counts include their descendants, into rows. The first `ranked` columns decide.
pub(crate) fn select<const N: usize>(
    mut nodes: BTreeMap<Node, [u64; N]>,
    ranked: usize,
) -> Vec<(Label, [u64; N])> {
    let mut children: BTreeMap<Node, Vec<_>> = BTreeMap::new();
    let (mut roots, mut total) = (Vec::new(), [0; N]);
    // Ancestors sort before their descendants.
    while let Some((node, counts)) = nodes.pop_last() {
        match std::iter::successors(node.parent(), Node::parent).find(|it| nodes.contains_key(it)) {
            Some(parent) => children.entry(parent).or_default().push((node, counts)),
            None => {
                add(&mut total, &counts);
                roots.push((node, counts));
            }
        }
    }
    let mut tree = Tree {
        children,
        total: total[..ranked].to_vec(),
        rows: Vec::new(),
    };
    for (root, counts) in roots {
        tree.visit(&root, counts);
    }
    tree.rows
}

impl<const N: usize> Tree<N> {
    fn visit(&mut self, node: &Node, counts: [u64; N]) {
        let mut children = self.children.remove(node).unwrap_or_default();
        let share = |counts: &[u64; N]| percent(counts, &self.total);
        children.sort_by(|a, b| share(&b.1).total_cmp(&share(&a.1)));
        let ranked = self.total.len();
        // These say nothing about the application that owns a key.
        let is_container = node.name.is_empty() || node.holds_resources();
        let thresholds = self.thresholds(&counts, &children);
        let stands_out = |child: &[u64; N]| {
            child
                .iter()
                .zip(&thresholds)
                .any(|(count, least)| *count as f64 >= *least)
        };
        let is_split = is_container
            || !node.is_folder()
            || children.iter().any(|(_, child)| stands_out(child));
        let mut scope = if node.is_key {
            Scope::Key
        } else {
            Scope::Prefix
        };
        let mut rest = counts;
        for (child, of_child) in children.iter().filter(|_| is_split) {
            let has_row = if child.is_key {
                *of_child == counts
            } else {
                is_container || percent(of_child, &rest[..ranked]) > ROW_PERCENT
            };
            if has_row || stands_out(of_child) {
                for (rest, count) in rest.iter_mut().zip(of_child) {
                    *rest = rest.saturating_sub(*count);
                }
                scope = Scope::Rest;
                self.visit(child, *of_child);
            }
        }
        if rest != [0; N] {
            let (prefix, api) = (escape(&node.name), node.api);
            self.rows.push((Label { prefix, scope, api }, rest));
        }
    }

    /// For each column, the count from which a child stands out.
    fn thresholds(&self, parent: &[u64; N], children: &[(Node, [u64; N])]) -> Vec<f64> {
        let threshold = |(column, total): (usize, &u64)| {
            let mut counts: Vec<_> = children.iter().map(|(_, child)| child[column]).collect();
            counts.sort_unstable();
            let ordinary = counts.into_iter().nth_back(OUTLIERS_MAX).unwrap_or(0);
            let dominant = parent[column] as f64 * SPLIT_PERCENT / 100.0;
            let notable = *total as f64 * NOTABLE_PERCENT / 100.0;
            dominant
                .min(ordinary as f64 * OUTLIER_FACTOR)
                .max(notable)
                .max(1.0)
        };
        self.total.iter().enumerate().map(threshold).collect()
    }
}
