//! Bounds the complete responses that wait for their clients, on all connection threads together.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;

/// The unsent responses of all connections.
#[derive(Default)]
pub(crate) struct TotalBacklog {
    bytes: AtomicUsize,
    next_id: AtomicU64,
    /// Connections that wait until `bytes` falls below the limit.
    paused: Mutex<BTreeMap<u64, Waker>>,
}

impl TotalBacklog {
    fn paused(&self) -> MutexGuard<'_, BTreeMap<u64, Waker>> {
        self.paused.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The unsent responses of one connection.
pub(crate) struct Backlog {
    total: Arc<TotalBacklog>,
    total_max: usize,
    id: u64,
    bytes: usize,
}

impl Backlog {
    /// All connections of `total` must have the same `total_max`.
    pub(crate) fn new(total: Arc<TotalBacklog>, total_max: usize) -> Backlog {
        Backlog {
            id: total.next_id.fetch_add(1, Ordering::Relaxed),
            total,
            total_max,
            bytes: 0,
        }
    }

    /// Returns whether the connection may add more. If not, `waker` is woken when the total falls.
    /// A connection whose client keeps up touches no shared memory.
    pub(crate) fn set(&mut self, bytes: usize, waker: &Waker) -> bool {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if bytes > before {
            self.total
                .bytes
                .fetch_add(bytes - before, Ordering::Relaxed);
        } else if bytes < before {
            self.release(before - bytes);
        }

        let has_room = || self.total.bytes.load(Ordering::Relaxed) < self.total_max;
        if bytes == 0 || has_room() {
            return true;
        }

        // Check again, because another thread may have made room before it could see the waker.
        self.total.paused().insert(self.id, waker.clone());
        has_room()
    }

    fn release(&self, bytes: usize) {
        let before = self.total.bytes.fetch_sub(bytes, Ordering::Relaxed);
        if before >= self.total_max && before - bytes < self.total_max {
            let paused = std::mem::take(&mut *self.total.paused());
            paused.into_values().for_each(Waker::wake);
        }
    }
}

impl Drop for Backlog {
    fn drop(&mut self) {
        self.total.paused().remove(&self.id);
        self.release(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct WakeCount(AtomicUsize);

    impl std::task::Wake for WakeCount {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn a_paused_connection_resumes_when_another_thread_makes_room() {
        let total = Arc::<TotalBacklog>::default();
        let [mut large, mut small, mut idle] = [(); 3].map(|()| Backlog::new(total.clone(), 100));
        let wakes = Arc::<WakeCount>::default();
        assert!(large.set(99, Waker::noop()));
        assert!(!small.set(10, &wakes.clone().into()));
        assert!(idle.set(0, Waker::noop()));

        assert!(!large.set(90, Waker::noop()));
        assert_eq!(wakes.0.load(Ordering::Relaxed), 0);

        std::thread::spawn(|| drop(large)).join().expect("no panic");
        assert_eq!(wakes.0.load(Ordering::Relaxed), 1);
        assert!(small.set(99, Waker::noop()));
    }
}
