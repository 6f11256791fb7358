//! Keeps blocks in memory that clients read often.
//!
//! A closed block leaves memory soon after it was written to its file. Readers then take single
//! records from the file. When they have taken twice as many bytes as the block has, the whole block
//! is read and stays here. So a client that lists everything once does not push out what others
//! read all the time.
//!
//! All blocks of a store share one limit. When it is reached, the block that came first leaves. A
//! block that was read in the meantime goes to the end of the line once more ("clock" algorithm).
//! The owner lowers the limit while the memory is needed for data ([`SegmentsView::fit_cache`]).

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock, Weak};

use bytes::Bytes;

use super::SegmentsView;

/// The blocks in the cache, and its limit.
#[derive(Debug)]
pub(super) struct Cache {
    bytes_max: u64,
    /// The limit for now: at most `bytes_max`.
    allowed: AtomicU64,
    line: Mutex<EvictionQueue>,
}

/// The cached blocks, in the order in which eviction considers them.
#[derive(Debug, Default)]
struct EvictionQueue {
    /// Sum of the sizes in `places`.
    bytes: u64,
    /// Each block with its size. A block of a segment that was replaced is gone.
    places: VecDeque<(Weak<BlockKey>, u64)>,
}

/// The record of one block in the cache.
#[derive(Debug, Default)]
pub(super) struct BlockKey {
    /// The checked records, if the block is in the cache.
    data: RwLock<Option<Bytes>>,
    /// Bytes that readers have taken from the file instead.
    taken: AtomicU64,
    /// Whether the block was read since its last turn.
    was_read: AtomicBool,
}

impl BlockKey {
    /// The records, if they are here.
    pub(super) fn get(&self) -> Option<Bytes> {
        // A panic while the lock is held can't leave half a value.
        let data = self.data.read().unwrap_or_else(PoisonError::into_inner);
        let data = data.clone()?;
        // The store would invalidate the line of memory in all other processors.
        if !self.was_read.load(Ordering::Relaxed) {
            self.was_read.store(true, Ordering::Relaxed);
        }
        Some(data)
    }

    fn set(&self, data: Option<Bytes>) {
        *self.data.write().unwrap_or_else(PoisonError::into_inner) = data;
    }
}

impl Cache {
    pub(super) fn new(bytes_max: u64) -> Cache {
        Cache {
            bytes_max,
            allowed: bytes_max.into(),
            line: Mutex::default(),
        }
    }

    /// Notes that a reader took `taken` bytes of a block from its file. Returns whether the whole
    /// block should now be passed to [`Cache::insert`].
    pub(super) fn wants(&self, place: &BlockKey, taken: usize, block_bytes: u32) -> bool {
        let taken = taken as u64;
        let sum = taken + place.taken.fetch_add(taken, Ordering::Relaxed);
        let fits = u64::from(block_bytes) <= self.allowed.load(Ordering::Relaxed);
        fits && sum >= 2 * u64::from(block_bytes)
    }

    /// Adds a block, whose records are checked, and removes others if there are too many.
    pub(super) fn insert(&self, place: &Arc<BlockKey>, data: Bytes) {
        let bytes = data.len() as u64;
        assert!(bytes <= self.bytes_max, "a block would empty the cache");
        let mut line = self.line.lock().unwrap_or_else(PoisonError::into_inner);
        place.taken.store(0, Ordering::Relaxed);
        if place.get().is_some() {
            // Another reader was faster.
            return;
        }
        place.set(Some(data));
        line.bytes += bytes;
        line.places.push_back((Arc::downgrade(place), bytes));
        self.evict(&mut line);
    }

    fn fit(&self, room: Option<u64>) {
        let mut line = self.line.lock().unwrap_or_else(PoisonError::into_inner);
        let allowed = room.map_or(0, |room| line.bytes.saturating_add(room));
        self.allowed
            .store(allowed.min(self.bytes_max), Ordering::Relaxed);
        self.evict(&mut line);
    }

    fn evict(&self, line: &mut EvictionQueue) {
        // Readers may go on marking blocks. So no block is spared twice.
        let mut spared_max = line.places.len();
        while line.bytes > self.allowed.load(Ordering::Relaxed) {
            let (place, bytes) = line
                .places
                .pop_front()
                .expect("the sum is that of the places");
            if let Some(place) = place.upgrade() {
                if spared_max > 0 && place.was_read.swap(false, Ordering::Relaxed) {
                    spared_max -= 1;
                    line.places.push_back((Arc::downgrade(&place), bytes));
                    continue;
                }
                place.set(None);
            }
            line.bytes -= bytes;
        }
        assert_eq!(line.bytes == 0, line.places.is_empty());
    }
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

    #[test]
    fn the_cache_takes_only_the_room_that_it_is_given() {
        let cache = Cache::new(1_000);
        let places: [Arc<BlockKey>; 4] = Default::default();
        let fill = || {
            for place in &places {
                cache.insert(place, vec![0; 100].into());
            }
            places.iter().filter(|place| place.get().is_some()).count()
        };
        cache.fit(Some(250));
        assert_eq!(fill(), 2);
        cache.fit(None);
        assert!(places.iter().all(|place| place.get().is_none()));
        assert!(!cache.wants(&places[0], 1_000, 100));
        cache.fit(Some(u64::MAX));
        assert_eq!(fill(), 4);
    }

    fn block(size: usize) -> Bytes {
        vec![7; size].into()
    }

    #[test]
    fn a_block_is_wanted_once_readers_have_taken_twice_its_bytes() {
        let (cache, place) = (Cache::new(100), BlockKey::default());
        assert!(!cache.wants(&place, 50, 50), "it was read once");
        assert!(!cache.wants(&place, 30, 50));
        assert!(cache.wants(&place, 20, 50));
        assert!(!cache.wants(&place, 200, 101), "larger than the cache");
    }

    #[test]
    fn the_oldest_block_leaves_unless_it_was_read() {
        let cache = Cache::new(100);
        let places: Vec<Arc<BlockKey>> = (0..4).map(|_| Arc::default()).collect();
        cache.insert(&places[0], block(50));
        cache.insert(&places[1], block(50));
        assert!(places[0].get().is_some());
        cache.insert(&places[2], block(50));
        let here = || {
            let data = places.iter().map(|place| place.data.read());
            let here = data.map(|data| data.expect("no panic").is_some());
            here.collect::<Vec<bool>>()
        };
        assert_eq!(here(), [true, false, true, false]);
        cache.insert(&places[3], block(50));
        assert_eq!(here(), [true, false, false, true], "it now waits behind");
        cache.insert(&places[1], block(50));
        assert_eq!(here(), [false, true, false, true], "it was not read again");
        assert_eq!(cache.line.lock().expect("no panic").bytes, 100);
    }

    #[test]
    fn blocks_that_are_gone_make_room() {
        let cache = Cache::new(100);
        let (gone, stays) = (Arc::default(), Arc::default());
        cache.insert(&gone, block(60));
        drop(gone);
        cache.insert(&stays, block(60));
        assert!(stays.get().is_some());
        assert_eq!(cache.line.lock().expect("no panic").bytes, 60);
    }
}
