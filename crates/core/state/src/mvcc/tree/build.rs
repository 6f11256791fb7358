//! Builds a tree from sorted entries, bottom up.

use super::keys::{Keys, Parts};
use super::node::{
    Child, INNER_MAX, INNER_MIN, Inner, LEAF_BYTES_MAX, Leaf, Sibling, separator_of,
};
use super::{KEY_SIZE_MAX, Tree, Weight};

/// Leaves are filled to nine tenths, so that the first insertions after a restart do not split
/// every leaf.
const fn fill_entries<V: Weight>() -> usize {
    V::LEAF_MAX / 10 * 9
}
const FILL_BYTES: usize = LEAF_BYTES_MAX / 10 * 9;
const FILL_CHILDREN: usize = INNER_MAX - INNER_MAX / 10;

/// Takes entries in strictly ascending order of keys. Needs memory for one leaf besides the
/// finished nodes.
pub struct Builder<V> {
    /// Finished leaves, each with the separator in front of it. The first separator is empty.
    leaves: Vec<Sibling<V>>,
    separator: Vec<u8>,
    /// Keys of the current leaf, one after the other.
    bytes: Vec<u8>,
    ends: Vec<usize>,
    values: Vec<V>,
}

impl<V: Clone + Weight> Default for Builder<V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<V: Clone + Weight> Builder<V> {
    /// A builder without entries.
    #[must_use]
    pub fn new() -> Self {
        Builder {
            leaves: Vec::new(),
            separator: Vec::new(),
            bytes: Vec::new(),
            ends: Vec::new(),
            values: Vec::new(),
        }
    }

    /// Adds the next entry.
    ///
    /// # Panics
    /// If `key` is not above the previous one, or is longer than [`KEY_SIZE_MAX`].
    pub fn push(&mut self, key: &[u8], value: V) {
        assert!(
            key.len() <= KEY_SIZE_MAX,
            "key of {} bytes, at most {KEY_SIZE_MAX} fit",
            key.len()
        );
        if let Some(last) = self.last_key() {
            assert!(
                last < key,
                "keys out of order: {:?} after {:?}",
                key.escape_ascii().to_string(),
                last.escape_ascii().to_string()
            );
            if self.values.len() == fill_entries::<V>() || self.bytes.len() + key.len() > FILL_BYTES
            {
                let next = separator_of(Parts(last, &[]), Parts(key, &[]));
                self.close_leaf(next);
            }
        }
        if self.values.is_empty() {
            self.values.reserve_exact(fill_entries::<V>());
        }
        self.bytes.extend_from_slice(key);
        self.ends.push(self.bytes.len());
        self.values.push(value);
    }

    /// The tree with all entries.
    #[must_use]
    pub fn finish(mut self) -> Tree<V> {
        if self.values.is_empty() {
            return Tree::new();
        }
        self.close_leaf(Vec::new());
        let mut level = self.leaves;
        while level.len() > 1 {
            level = parents(level);
        }
        let root = level.pop().expect("a level has at least one node");
        assert!(
            root.separator.is_empty(),
            "the first separator rises to the root"
        );
        Tree::over(root.child)
    }

    fn last_key(&self) -> Option<&[u8]> {
        let end = *self.ends.last()?;
        let start = self
            .ends
            .len()
            .checked_sub(2)
            .map_or(0, |before| self.ends[before]);
        Some(&self.bytes[start..end])
    }

    fn close_leaf(&mut self, next_separator: Vec<u8>) {
        let starts = std::iter::once(0).chain(self.ends.iter().copied());
        let keys: Vec<Parts<'_>> = starts
            .zip(&self.ends)
            .map(|(start, end)| Parts(&self.bytes[start..*end], &[]))
            .collect();
        let keys = Keys::pack(&keys);
        let mut values = std::mem::take(&mut self.values);
        values.shrink_to_fit();
        let separator = std::mem::replace(&mut self.separator, next_separator);
        let leaf = Leaf::new(keys, values);
        assert!(!leaf.too_large());
        self.leaves.push(Sibling {
            separator,
            child: Child::leaf(leaf),
        });
        self.bytes.clear();
        self.ends.clear();
    }
}

/// Distributes the nodes of one level evenly over the smallest sufficient number of parents.
fn parents<V: Clone + Weight>(level: Vec<Sibling<V>>) -> Vec<Sibling<V>> {
    let count = level.len();
    let parent_count = if count <= INNER_MAX {
        1
    } else {
        count.div_ceil(FILL_CHILDREN)
    };
    let mut rest = level.into_iter();
    (0..parent_count)
        .map(|at| {
            let size = count * (at + 1) / parent_count - count * at / parent_count;
            assert!(
                size <= INNER_MAX && (size >= INNER_MIN || parent_count == 1),
                "an inner node of {size} children"
            );
            let (mut separators, children): (Vec<Vec<u8>>, Vec<Child<V>>) = rest
                .by_ref()
                .take(size)
                .map(|Sibling { separator, child }| (separator, child))
                .unzip();
            // The first separator belongs to the level above: it separates this parent from the
            // previous one.
            let separator = separators.remove(0);
            let parts: Vec<Parts<'_>> = separators.iter().map(|key| Parts(key, &[])).collect();
            Sibling {
                separator,
                child: Child::inner(Inner {
                    separators: Keys::pack(&parts),
                    children,
                }),
            }
        })
        .collect()
}
