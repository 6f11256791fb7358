//! Iterates over a range of the tree, forward.

use super::Weight;
use super::amendments::{Amendments, Seen};
use super::keys::View;
use super::node::{Inner, Leaf, Node};

/// The end of a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End<'a> {
    /// Ends before this key.
    Key(&'a [u8]),
    /// Ends after the last key.
    Unbounded,
}

/// A position between two entries of a tree, made by [`Tree::range`](super::Tree::range).
///
/// It is not an `Iterator` because it lends keys instead of allocating them: `while let Some((key,
/// value)) = cursor.next() { .. }`. If you don't need the key, use [`Cursor::next_value`], which
/// does not assemble it.
pub struct Cursor<'t, V> {
    root: &'t Node<V>,
    seen: Seen,
    end: End<'t>,
    /// Inner nodes above the leaf, each with the index of the cursor's child.
    path: Vec<(&'t Inner<V>, usize)>,
    keys: View<'t>,
    values: &'t [V],
    amendments: Option<&'t Amendments<V>>,
    /// Index of the next entry in the leaf, and of the first entry beyond the range.
    at: usize,
    stop: usize,
    /// Buffer for assembling a key.
    key: Vec<u8>,
}

impl<'t, V: Clone + Weight> Cursor<'t, V> {
    pub(super) fn new(root: &'t Node<V>, seen: Seen, from: &[u8], end: End<'t>) -> Self {
        let mut cursor = Cursor {
            root,
            seen,
            end,
            path: Vec::with_capacity(8),
            keys: View::default(),
            values: &[],
            amendments: None,
            at: 0,
            stop: 0,
            key: Vec::new(),
        };
        cursor.seek(from);
        cursor
    }

    /// Moves to the position before the first entry at or after `key`, forward or back. The end of
    /// the range stays the same.
    pub fn seek(&mut self, key: &[u8]) {
        self.path.clear();
        let mut node = self.root;
        loop {
            match node {
                Node::Leaf(leaf) => {
                    self.enter(leaf);
                    self.at = self.keys.lower_bound(key);
                    return;
                }
                Node::Inner(inner) => {
                    let at = inner.child_for(key);
                    self.path.push((inner, at));
                    node = &inner.children[at].node;
                }
            }
        }
    }

    /// Returns the next entry.
    #[expect(clippy::should_implement_trait, reason = "an Iterator cannot lend")]
    pub fn next(&mut self) -> Option<(&[u8], &'t V)> {
        let value = self.next_value()?;
        Some((self.key(), value))
    }

    /// Returns the value of the next entry. [`Cursor::key`] then returns its key.
    #[inline]
    pub fn next_value(&mut self) -> Option<&'t V> {
        while self.at >= self.stop {
            // If the range ends before the end of this leaf, it has no further leaves.
            if self.stop < self.values.len() || !self.next_leaf() {
                return None;
            }
        }
        let at = self.at;
        self.at += 1;
        let amended = self.amendments.and_then(|all| all.get(at, self.seen));
        Some(amended.unwrap_or(&self.values[at]))
    }

    /// The key of the entry that [`Cursor::next_value`] has just returned. Undefined after `None`
    /// or [`Cursor::seek`].
    ///
    /// # Panics
    /// May panic in the undefined cases.
    pub fn key(&mut self) -> &[u8] {
        let current = self
            .at
            .checked_sub(1)
            .expect("the cursor has returned an entry");
        assert!(current < self.stop, "the key is outside of the range");
        self.key.clear();
        self.key.extend_from_slice(self.keys.prefix);
        self.key.extend_from_slice(self.keys.suffix(current));
        &self.key
    }

    fn next_leaf(&mut self) -> bool {
        while let Some((inner, at)) = self.path.pop() {
            let Some(child) = inner.children.get(at + 1) else {
                continue;
            };
            self.path.push((inner, at + 1));
            let mut node = &child.node;
            loop {
                match node {
                    Node::Leaf(leaf) => {
                        assert!(!leaf.values.is_empty(), "only the root may be empty");
                        self.enter(leaf);
                        return true;
                    }
                    Node::Inner(inner) => {
                        self.path.push((inner, 0));
                        node = &inner.children[0].node;
                    }
                }
            }
        }
        false
    }

    fn enter(&mut self, leaf: &'t Leaf<V>) {
        self.keys = leaf.keys.view();
        self.values = &leaf.values;
        self.amendments = Some(&leaf.amendments);
        self.at = 0;
        self.stop = match self.end {
            End::Key(end) => self.keys.lower_bound(end),
            End::Unbounded => leaf.values.len(),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::super::Tree;
    use super::*;

    #[derive(Clone, Debug, PartialEq)]
    struct Value(u32);

    impl Weight for Value {
        fn weight(&self) -> u64 {
            1
        }
    }

    /// Regression: every leaf after the end looks empty to the cursor, so without a stop it would
    /// visit all of them.
    #[test]
    fn a_cursor_stops_in_the_leaf_that_holds_its_end() {
        let tree =
            Tree::from_sorted((0..10_000).map(|number| (format!("{number:05}"), Value(number))));
        let mut cursor = tree.range(b"", End::Key(b"00010"));
        while cursor.next_value().is_some() {}
        assert_eq!(cursor.values.first(), Some(&Value(0)));
    }
}
