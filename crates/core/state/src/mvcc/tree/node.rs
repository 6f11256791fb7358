//! Nodes of the tree: changing, splitting and joining them.
//!
//! Two rules limit the fill of nodes; [`check`](super::Tree::check) verifies them.
//!
//! - Too large: a leaf splits if it has more than [`Weight::LEAF_MAX`] entries, or more than
//!   [`LEAF_BYTES_MAX`] bytes of keys in more than one entry. An inner node splits if it has more
//!   than [`INNER_MAX`] children.
//! - Too small: two neighbouring leaves of one parent are joined if they fit into three quarters of
//!   a leaf, and an empty leaf is removed. An inner node below the root with fewer than
//!   [`INNER_MIN`] children takes some from a neighbour or is joined with it.
//!
//! Leaves have no lower limit of their own: their blocks and vectors have exact sizes, so a leaf
//! with few entries wastes almost nothing.

use std::sync::Arc;

use super::Weight;
use super::amendments::{Amendments, Seen};
use super::keys::{Keys, Parts};

pub(super) const LEAF_MAX: usize = 64;
/// Limit on the keys of a leaf, each counted in full, see [`Keys::full_size`].
pub(super) const LEAF_BYTES_MAX: usize = 16 << 10;
pub(super) const LEAF_BYTES_JOIN_MAX: usize = LEAF_BYTES_MAX / 4 * 3;
pub(super) const INNER_MAX: usize = 16;
pub(super) const INNER_MIN: usize = 4;
/// Spare capacity when a leaf's vector of values grows. Doubling it would waste more memory than
/// frequent growing costs.
const VALUES_SPARE: usize = 4;

const _: () = assert!(
    INNER_MIN * 2 <= INNER_MAX / 2 + 1,
    "the halves of an inner node must not be too small"
);

pub(super) enum Node<V> {
    Leaf(Arc<Leaf<V>>),
    Inner(Arc<Inner<V>>),
}

/// A subtree with its sums, as stored in its parent.
pub(super) struct Child<V> {
    pub node: Node<V>,
    pub len: u64,
    pub weight: u64,
    /// No entry has changed its weight after this time.
    pub stable_since: i64,
}

pub(super) struct Leaf<V> {
    pub keys: Keys,
    /// Some may be replaced by amendments of the same weight: read them with [`Leaf::value`].
    pub values: Vec<V>,
    pub amendments: Amendments<V>,
}

/// A change of a leaf, with the position of the entry.
pub(super) enum Edit<V> {
    Insert(usize, V),
    Replace(usize, V),
    Remove(usize),
}

/// `separators[i]` is above every key of `children[i]`, and at or below every key of `children[i +
/// 1]`.
pub(super) struct Inner<V> {
    pub separators: Keys,
    pub children: Vec<Child<V>>,
}

/// The effect of a change on the parent: the difference in the sums, and whether the parent must
/// rebalance.
pub(super) struct Effect<V> {
    pub delta: Delta,
    pub shape: Shape<V>,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Delta {
    pub len: i64,
    pub weight: i64,
    /// The [`Weight::changed_at`] of a stored value.
    pub time: i64,
}

pub(super) enum Shape<V> {
    Same,
    /// The number of children changed, or the number of entries fell: the node may be too small.
    Resized,
    /// The node was too large and was split. These siblings follow it, each with the separator in
    /// front of it. The node's counts in its parent still include them.
    Split(Vec<Sibling<V>>),
}

pub(super) struct Sibling<V> {
    pub separator: Vec<u8>,
    pub child: Child<V>,
}

impl<V> Clone for Node<V> {
    fn clone(&self) -> Self {
        match self {
            Node::Leaf(leaf) => Node::Leaf(Arc::clone(leaf)),
            Node::Inner(inner) => Node::Inner(Arc::clone(inner)),
        }
    }
}

impl<V> Clone for Child<V> {
    fn clone(&self) -> Self {
        Child {
            node: self.node.clone(),
            len: self.len,
            weight: self.weight,
            stable_since: self.stable_since,
        }
    }
}

impl<V> Clone for Inner<V> {
    fn clone(&self) -> Self {
        Inner {
            separators: self.separators.clone(),
            children: self.children.clone(),
        }
    }
}

impl<V: Clone + Weight> Node<V> {
    /// The leaf that contains `key`, or would contain it.
    pub(crate) fn leaf_for(&self, key: &[u8]) -> &Leaf<V> {
        let mut node = self;
        loop {
            match node {
                Node::Leaf(leaf) => return leaf,
                Node::Inner(inner) => node = &inner.children[inner.child_for(key)].node,
            }
        }
    }

    /// Sum of the weights of all entries with keys below `key`.
    pub(crate) fn weight_before(&self, key: &[u8]) -> u64 {
        let (mut node, mut sum) = (self, 0);
        loop {
            match node {
                Node::Leaf(leaf) => {
                    let at = leaf.keys.view().lower_bound(key);
                    return sum + leaf.values[..at].iter().map(V::weight).sum::<u64>();
                }
                Node::Inner(inner) => {
                    let at = inner.child_for(key);
                    sum += inner.children[..at]
                        .iter()
                        .map(|child| child.weight)
                        .sum::<u64>();
                    node = &inner.children[at].node;
                }
            }
        }
    }

    /// See [`super::Tree::find_weightless`].
    pub(crate) fn find_weightless(
        &self,
        from: &[u8],
        seen: Seen,
        stops: &mut impl FnMut(&V) -> bool,
    ) -> Option<(Vec<u8>, &V)> {
        match self {
            Node::Leaf(leaf) => {
                let keys = leaf.keys.view();
                let values =
                    (keys.lower_bound(from)..keys.len()).map(|at| (at, leaf.value(at, seen)));
                let mut weightless = values.filter(|(_, value)| value.weight() == 0);
                let (at, value) = weightless.find(|(_, value)| stops(value))?;
                Some((keys.part(at).to_vec(), value))
            }
            Node::Inner(inner) => inner.children[inner.child_for(from)..]
                .iter()
                .filter(|child| child.weight < child.len)
                .find_map(|child| child.node.find_weightless(from, seen, stops)),
        }
    }

    pub(crate) fn edit(&mut self, key: &[u8], edit: Edit<V>, seen: Seen) -> Effect<V> {
        match (self, edit) {
            (Node::Inner(inner), edit) => Arc::make_mut(inner).edit(key, edit, seen),
            (Node::Leaf(leaf), Edit::Insert(at, value)) => {
                Leaf::own(leaf, VALUES_SPARE, seen).insert(at, key, value)
            }
            (Node::Leaf(leaf), Edit::Replace(at, value)) => {
                Leaf::own(leaf, 0, seen).replace(at, value)
            }
            (Node::Leaf(leaf), Edit::Remove(at)) => Leaf::own(leaf, 0, seen).remove(at),
        }
    }
}

impl<V: Clone + Weight> Child<V> {
    pub(crate) fn leaf(leaf: Leaf<V>) -> Self {
        let len = leaf.values.len() as u64;
        let weight = leaf.values.iter().map(V::weight).sum();
        Child {
            stable_since: leaf.values.iter().map(V::changed_at).fold(0, i64::max),
            node: Node::Leaf(Arc::new(leaf)),
            len,
            weight,
        }
    }

    pub(crate) fn inner(inner: Inner<V>) -> Self {
        assert_eq!(inner.separators.len() + 1, inner.children.len());
        let len = inner.children.iter().map(|child| child.len).sum();
        let weight = inner.children.iter().map(|child| child.weight).sum();
        let times = inner.children.iter().map(|child| child.stable_since);
        Child {
            stable_since: times.fold(0, i64::max),
            node: Node::Inner(Arc::new(inner)),
            len,
            weight,
        }
    }

    pub(crate) fn add(&mut self, delta: Delta) {
        self.stable_since = self.stable_since.max(delta.time);
        self.len = self
            .len
            .checked_add_signed(delta.len)
            .expect("a subtree counts the entry it lost");
        self.weight = self
            .weight
            .checked_add_signed(delta.weight)
            .expect("a subtree weighs the entry it lost");
    }
}

impl<V: Clone + Weight> Leaf<V> {
    pub(crate) fn new(keys: Keys, values: Vec<V>) -> Self {
        assert_eq!(keys.len(), values.len());
        Leaf {
            keys,
            values,
            amendments: Amendments::default(),
        }
    }

    pub(crate) fn empty() -> Self {
        Leaf::new(Keys::empty(), Vec::new())
    }

    #[inline]
    pub(crate) fn value(&self, at: usize, seen: Seen) -> &V {
        self.amendments.get(at, seen).unwrap_or(&self.values[at])
    }

    /// Appends the values, amended, to `to`.
    fn copy_values(&self, seen: Seen, to: &mut Vec<V>) {
        let first = to.len();
        to.extend_from_slice(&self.values);
        for (at, value) in self.amendments.visible(seen) {
            assert_eq!(
                value.weight(),
                to[first + at].weight(),
                "an amendment is not in the sums"
            );
            to[first + at] = value.clone();
        }
    }

    /// Returns the leaf unshared and without amendments. A copy has room for `spare` more values.
    fn own(this: &mut Arc<Self>, spare: usize, seen: Seen) -> &mut Self {
        if Arc::get_mut(this).is_none_or(|leaf| !leaf.amendments.is_empty()) {
            let mut values = Vec::with_capacity(this.values.len() + spare);
            this.copy_values(seen, &mut values);
            *this = Arc::new(Leaf::new(this.keys.clone(), values));
        }
        Arc::get_mut(this).expect("the leaf was copied if it was shared")
    }

    fn replace(&mut self, at: usize, value: V) -> Effect<V> {
        assert!(
            self.amendments.is_empty(),
            "an amendment would hide the value"
        );
        let weight = signed(value.weight()) - signed(self.values[at].weight());
        let time = value.changed_at();
        self.values[at] = value;
        Effect {
            delta: Delta {
                len: 0,
                weight,
                time,
            },
            shape: Shape::Same,
        }
    }

    fn remove(&mut self, at: usize) -> Effect<V> {
        assert!(
            self.amendments.is_empty(),
            "amendments do not move with their entries"
        );
        self.keys = self.keys.without(at);
        let weight = -signed(self.values.remove(at).weight());
        if self.values.capacity() - self.values.len() > 2 * VALUES_SPARE {
            self.values.shrink_to_fit();
        }
        Effect {
            delta: Delta {
                len: -1,
                weight,
                time: 0,
            },
            shape: Shape::Resized,
        }
    }

    fn insert(&mut self, at: usize, key: &[u8], value: V) -> Effect<V> {
        assert!(
            self.amendments.is_empty(),
            "amendments do not move with their entries"
        );
        let (weight, time) = (signed(value.weight()), value.changed_at());
        self.keys = self.keys.with(at, key);
        if self.values.len() == self.values.capacity() {
            self.values.reserve_exact(VALUES_SPARE);
        }
        self.values.insert(at, value);
        let shape = if self.too_large() {
            Shape::Split(self.split(at + 1 == self.values.len()))
        } else {
            Shape::Same
        };
        Effect {
            delta: Delta {
                len: 1,
                weight,
                time,
            },
            shape,
        }
    }

    pub(crate) fn too_large(&self) -> bool {
        self.values.len() > V::LEAF_MAX
            || (self.values.len() > 1 && self.keys.full_size() > LEAF_BYTES_MAX)
    }

    /// Whether these two neighbours should be joined.
    pub(crate) fn should_join(&self, right: &Self) -> bool {
        let count = self.values.len() + right.values.len();
        let size = self.keys.full_size() + right.keys.full_size();
        self.values.is_empty()
            || right.values.is_empty()
            || (count <= V::LEAF_MAX / 4 * 3 && size <= LEAF_BYTES_JOIN_MAX)
    }

    /// Keeps the first part of the entries and returns the rest as new siblings: one, or two if a
    /// long key needs a leaf of its own.
    fn split(&mut self, appended: bool) -> Vec<Sibling<V>> {
        let mut siblings = Vec::new();
        let cut = if appended {
            self.cut_after_append()
        } else {
            self.cut_in_the_middle()
        };
        let mut right = self.cut(cut);
        if self.too_large() {
            siblings = self.split(false);
        }
        let rest = if right.too_large() {
            right.split(false)
        } else {
            Vec::new()
        };
        let last = match siblings.last() {
            Some(Sibling {
                child:
                    Child {
                        node: Node::Leaf(leaf),
                        ..
                    },
                ..
            }) => leaf,
            _ => &*self,
        };
        siblings.push(Sibling {
            separator: separator(last, &right),
            child: Child::leaf(right),
        });
        siblings.extend(rest);
        assert!(!self.too_large());
        siblings
    }

    /// Position of a split after an append. Keys that arrive in order fill one leaf after the
    /// other, so the left leaf should stay nearly full.
    fn cut_after_append(&self) -> usize {
        let count = self.values.len();
        (count - count / 8).clamp(1, count - 1)
    }

    /// Position of any other split: in the middle, measured by the limits of a leaf (entries and
    /// bytes).
    fn cut_in_the_middle(&self) -> usize {
        let per_entry = LEAF_BYTES_MAX / V::LEAF_MAX;
        let count = self.values.len();
        let total = self.keys.full_size() + count * per_entry;
        let mut before = 0;
        let cut = self.keys.view().parts().position(|key| {
            before += key.len() + per_entry;
            before * 2 >= total
        });
        cut.map_or(count / 2, |at| at + 1).clamp(1, count - 1)
    }

    fn cut(&mut self, cut: usize) -> Self {
        assert!(
            0 < cut && cut < self.values.len(),
            "a split leaves an empty leaf"
        );
        let values = self.values.split_off(cut);
        self.values.shrink_to_fit();
        let (left, right) = self.keys.cut(cut);
        self.keys = left;
        Leaf::new(right, values)
    }

    fn joined(&self, right: &Self, seen: Seen) -> Self {
        let mut values = Vec::with_capacity(self.values.len() + right.values.len());
        self.copy_values(seen, &mut values);
        right.copy_values(seen, &mut values);
        let joined = Leaf::new(self.keys.joined(None, &right.keys), values);
        assert!(!joined.too_large());
        joined
    }
}

impl<V: Clone + Weight> Inner<V> {
    /// A new root above a node that was split.
    pub(crate) fn over(first: Child<V>, siblings: Vec<Sibling<V>>) -> Self {
        let mut inner = Inner {
            separators: Keys::empty(),
            children: vec![first],
        };
        inner.adopt(0, siblings);
        inner
    }

    #[inline]
    pub(crate) fn child_for(&self, key: &[u8]) -> usize {
        match self.separators.view().search(key) {
            Ok(at) => at + 1,
            Err(at) => at,
        }
    }

    fn edit(&mut self, key: &[u8], edit: Edit<V>, seen: Seen) -> Effect<V> {
        let at = self.child_for(key);
        let child = &mut self.children[at];
        let Effect { delta, shape } = child.node.edit(key, edit, seen);
        child.add(delta);
        let last = match shape {
            Shape::Same => {
                return Effect {
                    delta,
                    shape: Shape::Same,
                };
            }
            Shape::Resized => at + 1,
            Shape::Split(siblings) => {
                let last = at + siblings.len() + 1;
                self.adopt(at, siblings);
                last
            }
        };
        self.rebalance(at.saturating_sub(1), last, seen);
        assert_eq!(self.separators.len() + 1, self.children.len());
        let shape = if self.children.len() > INNER_MAX {
            Shape::Split(vec![self.split()])
        } else {
            Shape::Resized
        };
        Effect { delta, shape }
    }

    /// Inserts the siblings that the child at `at` has split off.
    fn adopt(&mut self, at: usize, siblings: Vec<Sibling<V>>) {
        for (place, Sibling { separator, child }) in (at..).zip(siblings) {
            let split = &mut self.children[at];
            assert!(
                split.len > child.len && split.weight >= child.weight,
                "the sums of a split node include its siblings"
            );
            split.len -= child.len;
            split.weight -= child.weight;
            self.separators = self.separators.with(place, &separator);
            self.children.insert(place + 1, child);
        }
    }

    /// Joins or rebalances neighbours from child `first` to child `last` if one of them is too
    /// small.
    fn rebalance(&mut self, first: usize, mut last: usize, seen: Seen) {
        let mut at = first;
        while at < last && at + 1 < self.children.len() {
            if self.rebalance_pair(at, seen) {
                last -= 1;
            } else {
                at += 1;
            }
        }
    }

    /// Joins or rebalances the children at `at` and `at + 1`. Returns true if they were joined.
    fn rebalance_pair(&mut self, at: usize, seen: Seen) -> bool {
        let (joined, sibling) = match (&self.children[at].node, &self.children[at + 1].node) {
            (Node::Leaf(left), Node::Leaf(right)) if left.should_join(right) => {
                (Child::leaf(left.joined(right, seen)), None)
            }
            (Node::Inner(left), Node::Inner(right)) if left.too_small() || right.too_small() => {
                let mut joined =
                    left.joined(&self.separators.view().part(at).to_vec(), right, seen);
                let sibling = (joined.children.len() > INNER_MAX).then(|| joined.split());
                (Child::inner(joined), sibling)
            }
            (Node::Leaf(_), Node::Inner(_)) | (Node::Inner(_), Node::Leaf(_)) => {
                unreachable!("all leaves lie at one depth")
            }
            _ => return false,
        };
        let sums = |(len, weight), child: &Child<V>| (len + child.len, weight + child.weight);
        assert_eq!(
            sibling
                .iter()
                .map(|sibling| &sibling.child)
                .fold((joined.len, joined.weight), sums),
            self.children[at..at + 2].iter().fold((0, 0), sums),
            "rebalancing keeps all entries"
        );
        self.children[at] = joined;
        self.separators = self.separators.without(at);
        match sibling {
            Some(Sibling { separator, child }) => {
                self.separators = self.separators.with(at, &separator);
                self.children[at + 1] = child;
                false
            }
            None => {
                self.children.remove(at + 1);
                true
            }
        }
    }

    fn too_small(&self) -> bool {
        self.children.len() < INNER_MIN
    }

    /// Joins two inner nodes. Leaves that become neighbours under one parent by this are joined too
    /// if the rule requires it.
    fn joined(&self, separator: &[u8], right: &Self, seen: Seen) -> Self {
        let mut children = Vec::with_capacity(self.children.len() + right.children.len());
        children.extend_from_slice(&self.children);
        children.extend_from_slice(&right.children);
        let mut joined = Inner {
            separators: self.separators.joined(Some(separator), &right.separators),
            children,
        };
        let seam = self.children.len() - 1;
        joined.rebalance(seam, seam + 1, seen);
        joined
    }

    /// Keeps the first half of the children and returns the rest as a new sibling.
    fn split(&mut self) -> Sibling<V> {
        let cut = self.children.len() / 2;
        let children = self.children.split_off(cut);
        assert!(
            cut >= INNER_MIN && children.len() <= INNER_MAX,
            "halves of {cut} and {} children",
            children.len()
        );
        self.children.shrink_to_fit();
        let separator = self.separators.view().part(cut - 1).to_vec();
        let (left, right) = self.separators.cut(cut);
        self.separators = left.without(cut - 1);
        Sibling {
            separator,
            child: Child::inner(Inner {
                separators: right,
                children,
            }),
        }
    }
}

/// The shortest key that is above everything in `left` and not above anything in `right`.
pub(super) fn separator<V>(left: &Leaf<V>, right: &Leaf<V>) -> Vec<u8> {
    let (left, right) = (left.keys.view(), right.keys.view());
    separator_of(left.part(left.len() - 1), right.part(0))
}

pub(super) fn separator_of(below: Parts<'_>, above: Parts<'_>) -> Vec<u8> {
    let size = below.common(above) + 1;
    assert!(
        size <= above.len(),
        "keys out of order: a separator needs a key above the one before it"
    );
    above.bytes().take(size).collect()
}

fn signed(weight: u64) -> i64 {
    i64::try_from(weight).expect("weights stay far below 2^63")
}
