//! Keeps the records that clients read often in memory, decompressed and verified.
//!
//! A record enters on its third read within a *window*: the time in which readers take half the
//! cache's capacity from the files. A list that is too large for the cache therefore evicts nothing,
//! however often it is repeated.
//!
//! The oldest record leaves first, unless it was read since its last turn (the clock algorithm).
//! The owner lowers the limit while the memory is needed for data ([`SegmentsView::fit_cache`]).

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};

use bytes::Bytes;

use super::SegmentsView;

/// Records that share a lock and a set of bitmaps.
const GROUP_RECORDS: usize = u64::BITS as usize;
/// Memory of a cached record besides its payload: its handle, reference count and queue entry.
const OVERHEAD_BYTES: u64 = 112;

/// The limit and the eviction order of a store's cached records.
#[derive(Debug)]
pub(super) struct Cache {
    bytes_max: AtomicU64,
    /// The current limit: at most `bytes_max`.
    allowed: AtomicU64,
    /// The cost of all records that were read from files. It measures the windows.
    missed: AtomicU64,
    /// Taken before the lock of a group.
    queue: Mutex<EvictionQueue>,
}

#[derive(Debug, Default)]
struct EvictionQueue {
    /// The cost of all entries.
    bytes: u64,
    entries: VecDeque<Entry>,
}

#[derive(Debug)]
struct Entry {
    /// Gone once its segment has been replaced.
    block: Weak<CachedRecords>,
    at: u32,
    cost: u32,
}

/// The cached records of one block. From its first read on, it takes about a byte per record.
#[derive(Debug)]
pub(super) struct CachedRecords {
    records: usize,
    groups: OnceLock<Box<[Mutex<Group>]>>,
}

/// Neighboring records. The bitmaps have one bit for each.
#[derive(Debug, Default)]
struct Group {
    /// The payloads of the records in `present`, in order.
    payloads: Vec<Bytes>,
    present: u64,
    referenced: u64,
    missed_once: u64,
    missed_twice: u64,
    /// The value of [`Cache::missed`] at which the misses above are forgotten.
    window_end: u64,
}

impl Group {
    fn position(&self, bit: u64) -> usize {
        (self.present & (bit - 1)).count_ones() as usize
    }

    /// Counts a read from the file. Returns whether it is the third in this window.
    fn count_miss(&mut self, bit: u64, now: u64, window: u64) -> bool {
        if now > self.window_end {
            (self.missed_once, self.missed_twice) = (0, 0);
            self.window_end = now + window;
        }
        let is_frequent = self.missed_twice & bit != 0;
        self.missed_twice |= self.missed_once & bit;
        self.missed_once |= bit;
        is_frequent
    }

    fn remove(&mut self, bit: u64) {
        assert!(self.present & bit != 0, "a queued record is cached");
        self.payloads.remove(self.position(bit));
        self.payloads.shrink_to(2 * self.payloads.len());
        self.present &= !bit;
    }
}

impl CachedRecords {
    pub(super) fn new(records: usize) -> Arc<CachedRecords> {
        let groups = OnceLock::new();
        Arc::new(CachedRecords { records, groups })
    }

    /// The payload of the block's record number `at`, if it is cached.
    pub(super) fn get(&self, at: usize) -> Option<Bytes> {
        let (mut group, bit) = self.group(at);
        if group.present & bit == 0 {
            return None;
        }
        group.referenced |= bit;
        Some(group.payloads[group.position(bit)].clone())
    }

    /// A record's group, and its bit there.
    fn group(&self, at: usize) -> (MutexGuard<'_, Group>, u64) {
        let groups = self.groups.get_or_init(|| {
            let count = self.records.div_ceil(GROUP_RECORDS);
            (0..count).map(|_| Mutex::default()).collect()
        });
        (lock(&groups[at / GROUP_RECORDS]), 1 << (at % GROUP_RECORDS))
    }
}

impl Cache {
    pub(super) fn new(bytes_max: u64) -> Cache {
        Cache {
            bytes_max: bytes_max.into(),
            allowed: bytes_max.into(),
            missed: AtomicU64::new(0),
            queue: Mutex::default(),
        }
    }

    /// Takes effect with the next [`SegmentsView::fit_cache`].
    pub(super) fn resize(&self, bytes_max: u64) {
        self.bytes_max.store(bytes_max, Ordering::Relaxed);
    }

    /// Notes that a verified record was read from its file, and keeps it if that happens often.
    pub(super) fn offer(&self, block: &Arc<CachedRecords>, at: usize, payload: &[u8]) {
        let cost = cost_of(payload);
        let now = cost + self.missed.fetch_add(cost, Ordering::Relaxed);
        let window = self.allowed.load(Ordering::Relaxed) / 2;

        let (mut group, bit) = block.group(at);
        let is_frequent = group.count_miss(bit, now, window);
        drop(group);

        if is_frequent {
            // A slice would keep the neighbors from the same read in memory.
            self.insert(block, at, Bytes::copy_from_slice(payload));
        }
    }

    fn insert(&self, block: &Arc<CachedRecords>, at: usize, payload: Bytes) {
        let cost = cost_of(&payload);
        let mut queue = lock(&self.queue);
        let (mut group, bit) = block.group(at);
        if group.present & bit != 0 {
            // Another reader was faster.
            return;
        }

        let position = group.position(bit);
        group.payloads.insert(position, payload);
        group.present |= bit;
        drop(group);

        queue.bytes += cost;
        queue.entries.push_back(Entry {
            block: Arc::downgrade(block),
            at: at as u32,
            cost: u32::try_from(cost).expect("a record has at most 1 GiB"),
        });
        self.evict(&mut queue);
    }

    fn fit(&self, room: Option<u64>) {
        let mut queue = lock(&self.queue);
        let allowed = room.map_or(0, |room| queue.bytes.saturating_add(room));
        let bytes_max = self.bytes_max.load(Ordering::Relaxed);
        self.allowed
            .store(allowed.min(bytes_max), Ordering::Relaxed);
        self.evict(&mut queue);
        if queue.entries.is_empty() {
            queue.entries.shrink_to_fit();
        }
    }

    fn evict(&self, queue: &mut EvictionQueue) {
        // If all records are in use, a full round would stall the reader for milliseconds.
        let mut chances = GROUP_RECORDS;
        while queue.bytes > self.allowed.load(Ordering::Relaxed) {
            let entry = queue.entries.pop_front().expect("entries have the bytes");
            if let Some(block) = entry.block.upgrade() {
                let (mut group, bit) = block.group(entry.at as usize);
                let was_read = group.referenced & bit != 0;
                group.referenced &= !bit;
                if was_read && chances > 0 {
                    chances -= 1;
                    queue.entries.push_back(entry);
                    continue;
                }
                group.remove(bit);
            }
            queue.bytes -= u64::from(entry.cost);
        }
        assert_eq!(queue.bytes == 0, queue.entries.is_empty());
    }
}

/// The memory of a cached record. The allocator rounds sizes up by an eighth on average.
fn cost_of(payload: &[u8]) -> u64 {
    (payload.len() + payload.len() / 8) as u64 + OVERHEAD_BYTES
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl SegmentsView {
    /// Lets the cache grow by at most `room` bytes until the next call. `None` empties it.
    pub fn fit_cache(&self, room: Option<u64>) {
        self.frozen[0].shared.cache.fit(room);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn payload(at: usize) -> Bytes {
        format!("{at:0100}").into()
    }

    fn room_for(records: u64) -> u64 {
        records * cost_of(&payload(0))
    }

    fn read(cache: &Cache, block: &Arc<CachedRecords>, at: usize) {
        match block.get(at) {
            Some(found) => assert_eq!(found, payload(at)),
            None => cache.offer(block, at, &payload(at)),
        }
    }

    fn cached(block: &CachedRecords) -> Vec<usize> {
        let is_present = |at: &usize| {
            let (group, bit) = block.group(*at);
            group.present & bit != 0
        };
        (0..block.records).filter(is_present).collect()
    }

    #[test]
    fn only_the_records_that_are_read_often_enter() {
        let (cache, block) = (Cache::new(room_for(100)), CachedRecords::new(200));
        for at in [[199, 63, 64, 5].repeat(4), vec![6, 6]].concat() {
            read(&cache, &block, at);
        }
        assert_eq!(cached(&block), [5, 63, 64, 199]);
    }

    #[test]
    fn a_repeated_list_beyond_the_capacity_evicts_nothing() {
        let (cache, block) = (Cache::new(room_for(100)), CachedRecords::new(200));
        cache.insert(&block, 0, payload(0));
        for at in (1..200).cycle().take(2_000) {
            read(&cache, &block, at);
        }
        assert_eq!(cached(&block), [0]);
    }

    #[test]
    fn the_cache_takes_only_the_room_that_it_is_given() {
        let (cache, block) = (Cache::new(room_for(10)), CachedRecords::new(20));
        let fill = || {
            (0..20).for_each(|at| cache.insert(&block, at, payload(at)));
            cached(&block).len()
        };
        cache.fit(Some(room_for(2)));
        assert_eq!(fill(), 2);

        cache.fit(None);
        (0..5).for_each(|_| read(&cache, &block, 0));
        assert!(cached(&block).is_empty());

        cache.fit(Some(u64::MAX));
        assert_eq!(fill(), 10);
    }

    #[test]
    fn the_oldest_record_leaves_unless_it_was_read() {
        let (cache, block) = (Cache::new(room_for(2)), CachedRecords::new(4));
        let insert = |at| {
            cache.insert(&block, at, payload(at));
            cached(&block)
        };
        insert(0);
        insert(1);
        read(&cache, &block, 0);
        assert_eq!(insert(2), [0, 2]);
        assert_eq!(insert(3), [0, 3], "it has moved to the back");
        assert_eq!(insert(1), [1, 3], "it was not read again");
    }

    #[test]
    fn records_of_replaced_segments_make_room() {
        let (cache, block) = (Cache::new(room_for(1)), CachedRecords::new(1));
        cache.insert(&CachedRecords::new(1), 0, payload(0));
        cache.insert(&block, 0, payload(0));
        assert_eq!(cached(&block), [0]);
        assert_eq!(lock(&cache.queue).bytes, room_for(1));
    }
}
