//! Sorts the descriptions of records by key, in little more memory than the index of them needs.
//!
//! They are sorted in runs of a few MiB. A run is packed: each key keeps only what differs from the one
//! before. A [`Merge`] reads all runs side by side, and frees what it has passed.

use std::cmp::Ordering;
use std::collections::binary_heap::PeekMut;
use std::collections::{BinaryHeap, VecDeque};

use bytes::{Buf as _, Bytes};
use prost::encoding::{decode_varint, encode_varint};

use crate::mvcc::history::Stamp;

/// Bytes of the descriptions that are sorted at once.
const RUN_BYTES: usize = if cfg!(test) { 1 << 10 } else { 4 << 20 };
/// Bytes of a run that are freed at once.
const CHUNK_BYTES: usize = if cfg!(test) { 200 } else { 32 << 10 };
/// The same for long keys. The allocator frees a chunk of this size by itself; smaller ones share their
/// pages with neighbours that are passed much later.
const LARGE_CHUNK_BYTES: usize = if cfg!(test) { 400 } else { 1 << 20 };
/// Runs are merged while they are collected if their items have more than this on average. The index
/// has each key once, and each run would have it again.
const ITEM_BYTES_SHORT: u64 = 80;
/// Eight numbers.
const NUMBERS_BYTES_MAX: usize = 80;

/// A record, without its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Item {
    /// Its position among all records.
    pub ordinal: u64,
    pub stamp: Stamp,
    pub lease: i64,
}

/// Collects items.
#[derive(Clone, Default)]
pub(super) struct Runs {
    packed: Vec<VecDeque<Bytes>>,
    packed_bytes: u64,
    /// The same, after they were last merged into one.
    merged_bytes: u64,
    is_forgotten: bool,
    /// Bytes of the different keys of each packed run.
    packed_key_bytes: u64,
    /// The run that is not sorted yet: its keys, and each item with the place of its key.
    keys: Vec<u8>,
    items: Vec<(usize, usize, Item)>,
}

impl Runs {
    pub(super) fn push(&mut self, key: &[u8], item: Item) {
        let start = self.keys.len();
        self.keys.extend_from_slice(key);
        self.items.push((start, self.keys.len(), item));
        if self.keys.len() + size_of_val(&self.items[..]) >= RUN_BYTES {
            self.pack();
            let has_grown = self.packed_bytes > self.merged_bytes + self.merged_bytes / 16;
            if has_grown
                && !self.is_forgotten
                && self.packed_bytes > item.ordinal * ITEM_BYTES_SHORT
            {
                self.merge();
            }
        }
    }

    fn merge(&mut self) {
        let mut run = Packer::default();
        Merge::of(std::mem::take(&mut self.packed)).for_each(|key, item, _| run.push(key, item));
        (self.packed_bytes, self.packed_key_bytes) = (0, 0);
        self.add(run);
        self.merged_bytes = self.packed_bytes;
    }

    fn add(&mut self, mut run: Packer) {
        run.end_chunk(0);
        self.packed_bytes += run
            .chunks
            .iter()
            .map(|chunk| chunk.len() as u64)
            .sum::<u64>();
        self.packed_key_bytes += run.key_bytes;
        self.packed.push(run.chunks);
    }

    /// Bytes of all runs that were packed.
    pub(super) fn packed_bytes(&self) -> u64 {
        self.packed_bytes
    }

    /// A bound for [`Runs::key_bytes`] that costs nothing.
    pub(super) fn key_bytes_at_most(&self) -> u64 {
        self.packed_key_bytes + self.keys.len() as u64
    }

    /// Bytes of all different keys.
    pub(super) fn key_bytes(&self) -> u64 {
        let ([merge, _], mut bytes) = (self.clone().merged_twice(), 0);
        merge.for_each(|key, _, before| bytes += before.map_or(key.len() as u64, |_| 0));
        bytes
    }

    pub(super) fn forget_packed(&mut self) {
        self.packed.clear();
        self.is_forgotten = true;
    }

    /// Returns all items twice, sorted by key and then by ordinal. Memory is freed as the second merge
    /// passes it, so read the first one to its end before.
    pub(super) fn merged_twice(mut self) -> [Merge; 2] {
        self.pack();
        [self.packed.clone(), self.packed].map(Merge::of)
    }

    fn pack(&mut self) {
        let key = |(start, end, _): &(usize, usize, Item)| &self.keys[*start..*end];
        let order = |a: &_, b: &_| key(a).cmp(key(b));
        (self.items).sort_unstable_by(|a, b| order(a, b).then(a.2.ordinal.cmp(&b.2.ordinal)));
        let mut run = Packer::default();
        for place in &self.items {
            run.push(key(place), place.2);
        }
        self.add(run);
        self.keys.clear();
        self.items.clear();
    }
}

/// Writes sorted items as a run.
#[derive(Default)]
struct Packer {
    chunks: VecDeque<Bytes>,
    chunk: Vec<u8>,
    before: Vec<u8>,
    /// Bytes of the different keys.
    key_bytes: u64,
}

impl Packer {
    fn push(&mut self, key: &[u8], item: Item) {
        let shared = key
            .iter()
            .zip(&self.before)
            .take_while(|(a, b)| a == b)
            .count();
        let (suffix, stamp) = (&key[shared..], item.stamp);
        let room = NUMBERS_BYTES_MAX + suffix.len();
        if self.chunk.capacity() - self.chunk.len() < room {
            let is_long = room > CHUNK_BYTES / 4;
            self.end_chunk(room.max(if is_long {
                LARGE_CHUNK_BYTES
            } else {
                CHUNK_BYTES
            }));
        }
        let capacity = self.chunk.capacity();
        for number in [
            shared as u64,
            suffix.len() as u64,
            item.ordinal,
            stamp.main.cast_unsigned(),
            stamp.main.wrapping_sub(stamp.created).cast_unsigned(),
            stamp.version.cast_unsigned(),
            // The flags are the top bits.
            stamp.marks.rotate_left(2).into(),
            item.lease.cast_unsigned(),
        ] {
            encode_varint(number, &mut self.chunk);
        }
        self.chunk.extend_from_slice(suffix);
        assert_eq!(self.chunk.capacity(), capacity, "the item had room");
        if key != self.before {
            self.key_bytes += key.len() as u64;
            key.clone_into(&mut self.before);
        }
    }

    fn end_chunk(&mut self, next_bytes: usize) {
        let full = std::mem::replace(&mut self.chunk, Vec::with_capacity(next_bytes));
        self.chunks
            .extend((!full.is_empty()).then(|| Bytes::from(full)));
    }
}

/// The items of all runs, in order.
pub(super) struct Merge {
    cursors: BinaryHeap<Cursor>,
}

impl Merge {
    fn of(runs: Vec<VecDeque<Bytes>>) -> Merge {
        Merge {
            cursors: runs.into_iter().filter_map(Cursor::at_first).collect(),
        }
    }

    /// Passes on each item with its key, and the item before it if that has the same key.
    pub(super) fn for_each(mut self, mut visit: impl FnMut(&[u8], Item, Option<Item>)) {
        let (mut key, mut last) = (Vec::new(), None::<Item>);
        while let Some(mut cursor) = self.cursors.peek_mut() {
            let order = cursor.key.cmp(&key);
            let before = last.filter(|_| order.is_eq());
            assert!(
                order.is_ge() && before.is_none_or(|before| before.ordinal < cursor.item.ordinal),
                "runs are sorted"
            );
            key.clone_from(&cursor.key);
            last = Some(cursor.item);
            visit(&key, cursor.item, before);
            if !cursor.advance() {
                PeekMut::pop(cursor);
            }
        }
    }
}

/// The current item of a run, and the rest of the run.
struct Cursor {
    key: Vec<u8>,
    item: Item,
    chunk: Bytes,
    rest: VecDeque<Bytes>,
}

impl Cursor {
    fn at_first(run: VecDeque<Bytes>) -> Option<Cursor> {
        let mut cursor = Cursor {
            key: Vec::new(),
            item: Item {
                ordinal: 0,
                stamp: Stamp::tombstone(Default::default()),
                lease: 0,
            },
            chunk: Bytes::new(),
            rest: run,
        };
        cursor.advance().then_some(cursor)
    }

    /// Returns false at the end of the run.
    fn advance(&mut self) -> bool {
        if self.chunk.is_empty() {
            match self.rest.pop_front() {
                Some(chunk) => self.chunk = chunk,
                None => return false,
            }
        }
        let mut bytes = &self.chunk[..];
        let [shared, suffix, ordinal, main, age, version, marks, lease] =
            std::array::from_fn(|_| decode_varint(&mut bytes).expect("a run has whole items"));
        assert!(
            shared as usize <= self.key.len(),
            "a key shares what is there"
        );
        let (suffix, rest) = bytes.split_at(suffix as usize);
        self.key.truncate(shared as usize);
        self.key.extend_from_slice(suffix);
        self.chunk.advance(self.chunk.len() - rest.len());
        self.item = Item {
            ordinal,
            stamp: Stamp {
                main: main.cast_signed(),
                created: main.wrapping_sub(age).cast_signed(),
                version: version.cast_signed(),
                marks: (marks as u32).rotate_right(2),
            },
            lease: lease.cast_signed(),
        };
        true
    }
}

/// The least item is the greatest cursor, because a heap yields that first.
impl Ord for Cursor {
    fn cmp(&self, other: &Cursor) -> Ordering {
        (&other.key, other.item.ordinal).cmp(&(&self.key, self.item.ordinal))
    }
}

impl PartialOrd for Cursor {
    fn partial_cmp(&self, other: &Cursor) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Cursor {
    fn eq(&self, other: &Cursor) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Cursor {}

#[cfg(test)]
mod tests {
    use storage::disk::enumerate::Rng;
    use storage::segments::Revision;

    use super::*;

    #[test]
    fn versions_of_a_long_key_share_it() {
        let mut runs = Runs::default();
        for ordinal in 0..1_000 {
            let key = format!("{:.<900}", ordinal % 100);
            let stamp = Stamp::tombstone(Default::default());
            runs.push(
                key.as_bytes(),
                Item {
                    ordinal,
                    stamp,
                    lease: 0,
                },
            );
            assert!(runs.packed_bytes() < 110_000, "at {ordinal}");
        }
        assert_eq!(runs.key_bytes(), 90_000);
        let ([merge, _], mut items) = (runs.merged_twice(), 0);
        merge.for_each(|_, _, _| items += 1);
        assert_eq!(items, 1_000);
    }

    #[test]
    fn many_runs_merge_as_one_sort_would() {
        assert!(runs_that_merge_in_order(60) > 100);
    }

    #[test]
    fn so_do_runs_of_long_keys_that_were_merged_on_the_way() {
        assert!(runs_that_merge_in_order(300) < 30);
    }

    /// Returns the number of runs at the end. A fifth of the keys has `long` bytes.
    fn runs_that_merge_in_order(long: usize) -> usize {
        let (mut dice, mut runs, mut expected) = (Rng(26), Runs::default(), Vec::new());
        for ordinal in 0..3000 {
            let length = [0, 1, 2, 3, long][dice.below(5) as usize];
            let key: Vec<u8> = (0..length).map(|_| dice.below(3) as u8 * 127).collect();
            let mut number = || (dice.draw() >> dice.below(64)).cast_signed();
            let revision = Revision {
                main: number(),
                sub: number() & 0x3fff_ffff,
            };
            let (created, version, lease) = (number(), number(), number());
            let stamp = match ordinal % 3 {
                0 => Stamp::tombstone(revision),
                kind => Stamp::put(revision, created, version, kind == 1),
            };
            let item = Item {
                ordinal,
                stamp,
                lease,
            };
            runs.push(&key, item);
            expected.push((key, item));
        }
        let count = runs.packed.len();
        expected.sort_by(|a, b| a.0.cmp(&b.0));
        for merge in runs.merged_twice() {
            let mut merged: Vec<(Vec<u8>, Item)> = Vec::new();
            merge.for_each(|key, item, before| {
                let last = merged.last().filter(|(last, _)| last == key);
                assert_eq!(before, last.map(|(_, item)| *item));
                merged.push((key.to_vec(), item));
            });
            assert!(merged == expected);
        }
        count
    }
}
