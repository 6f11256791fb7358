//! The merged permissions of a user's roles: the key ranges that the user may read, and those that
//! the user may write.
//!
//! etcd stores the intervals of all permissions in a tree and checks whether they cover the range
//! of a request. For a normal range, this is the same as checking whether one of the joined
//! intervals contains it, and this module does that. Ranges that end before they begin are left to
//! [`super::odd`].

use std::cmp::Ordering;

use proto::authpb::{self, permission::Type};

use super::interval_tree;

/// Kind of access that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    Write,
}

/// Keys from `begin` (inclusive) to `end` (exclusive), compared with [`affine`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Interval {
    pub begin: Vec<u8>,
    pub end: Vec<u8>,
}

/// The permissions of one user, merged.
#[derive(Clone, Default)]
pub(super) struct Granted {
    read: Ranges,
    write: Ranges,
}

#[derive(Clone, Default)]
struct Ranges {
    /// In the order of the roles' lists, in which etcd builds its tree.
    listed: Vec<Interval>,
    /// The same intervals, joined and ascending. `None` if one of them ends before it begins, which
    /// etcd 3.5.1 allowed to be granted.
    joined: Option<Vec<Interval>>,
}

impl Interval {
    /// The interval of a request or permission: a single key, a range, or everything from a key on.
    pub(super) fn new(key: &[u8], range_end: &[u8]) -> Interval {
        let end = match range_end {
            [] => [key, &[0]].concat(),
            [0] => Vec::new(),
            end => end.to_vec(),
        };
        Interval {
            begin: key.to_vec(),
            end,
        }
    }

    pub(super) fn is_proper(&self) -> bool {
        affine(&self.begin, &self.end).is_lt()
    }
}

/// Compares two bounds. An empty one means the end of all keys. Source: upstream `pkg/adt`,
/// `BytesAffineComparable`.
pub(super) fn affine(a: &[u8], b: &[u8]) -> Ordering {
    match (a, b) {
        ([], []) => Ordering::Equal,
        ([], _) => Ordering::Greater,
        (_, []) => Ordering::Less,
        (a, b) => a.cmp(b),
    }
}

impl Granted {
    /// Merges these permissions, given role by role in the order of the user's roles.
    pub(super) fn of<'a>(permissions: impl Iterator<Item = &'a authpb::Permission>) -> Granted {
        let (mut read, mut write) = (Vec::new(), Vec::new());
        for permission in permissions {
            let interval = Interval::new(&permission.key, &permission.range_end);
            match Type::try_from(permission.perm_type) {
                Ok(Type::Readwrite) => {
                    read.push(interval.clone());
                    write.push(interval);
                }
                Ok(Type::Read) => read.push(interval),
                Ok(Type::Write) => write.push(interval),
                // An unknown type (from a later version) permits nothing, as in etcd.
                Err(_) => {}
            }
        }
        Granted {
            read: Ranges::of(read),
            write: Ranges::of(write),
        }
    }

    /// Whether all keys from `key` to `range_end` (in etcd's convention) may be accessed. `is_3_7`
    /// matters only for ranges that end before they begin.
    pub(super) fn covers(
        &self,
        access: Access,
        key: &[u8],
        range_end: &[u8],
        is_3_7: bool,
    ) -> bool {
        let ranges = match access {
            Access::Read => &self.read,
            Access::Write => &self.write,
        };
        // Most requests are for a single key, and need no interval made for them.
        if let (Some(joined), [_, ..], []) = (&ranges.joined, key, range_end) {
            return find(joined, key).is_some_and(|interval| affine(key, &interval.end).is_lt());
        }
        let asked = Interval::new(key, range_end);
        match &ranges.joined {
            Some(joined) if asked.is_proper() => find(joined, &asked.begin)
                .is_some_and(|interval| affine(&asked.end, &interval.end).is_le()),
            _ => {
                let tree = interval_tree::Tree::of(&ranges.listed, is_3_7);
                if range_end.is_empty() {
                    tree.intersects(&asked)
                } else {
                    tree.contains(&asked)
                }
            }
        }
    }
}

impl Ranges {
    fn of(listed: Vec<Interval>) -> Ranges {
        let joined = listed
            .iter()
            .all(Interval::is_proper)
            .then(|| join(&listed));
        Ranges { listed, joined }
    }
}

/// Joins overlapping and adjacent intervals. The result is ascending.
fn join(listed: &[Interval]) -> Vec<Interval> {
    let mut sorted = listed.to_vec();
    sorted.sort_by(|a, b| affine(&a.begin, &b.begin));
    let mut joined: Vec<Interval> = Vec::new();
    for interval in sorted {
        match joined.last_mut() {
            Some(last) if affine(&interval.begin, &last.end).is_le() => {
                if affine(&interval.end, &last.end).is_gt() {
                    last.end = interval.end;
                }
            }
            _ => joined.push(interval),
        }
    }
    assert!(
        joined.is_sorted_by(|a, b| affine(&a.end, &b.begin).is_lt()),
        "joined intervals have gaps between them"
    );
    joined
}

/// The last interval that begins at or before `begin`.
fn find<'a>(joined: &'a [Interval], begin: &[u8]) -> Option<&'a Interval> {
    let after = joined.partition_point(|interval| affine(&interval.begin, begin).is_le());
    joined[..after].last()
}
