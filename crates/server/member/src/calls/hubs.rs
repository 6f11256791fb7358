//! Assigns watch streams to hubs, and passes their requests on.
//!
//! Every write wakes every hub that has a stream, so one hub is filled before the next is used. The last
//! hub merges events, and has only the streams that ask for that.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use replica::watch::Input;
use state::ReadView;

use super::inbox::Inbox;

/// A hub with this many streams or watchers gets new streams only if all hubs are full.
const FULL_STREAMS: usize = 512;
const FULL_WATCHERS: usize = 16_384;

/// Input of a hub.
pub type HubInput = Input<ReadView>;

// Part of what `limits::memory` reserves for each stream.
const _: () = assert!(size_of::<HubInput>() <= 64);

/// The hubs of the member, with one inbox each.
///
/// Nothing here waits for room. A hub with many watchers may need seconds for what it has, and all
/// clients of a connection thread would wait with it. Instead, streams keep their requests while an
/// inbox is full (`Stream::poll_capacity`). Everything else that they send follows from requests and
/// messages that passed before.
pub struct Hubs(Vec<HubHandle>);

/// The way to one hub.
pub(crate) struct HubHandle {
    pub inbox: Arc<Inbox<HubInput>>,
    /// Weak, so that the hub ends with its thread.
    running: OnceLock<Weak<dyn RunningHub>>,
    streams: AtomicUsize,
    watchers: AtomicUsize,
}

/// A hub whose thread has started.
pub(crate) trait RunningHub: Send + Sync {
    /// Handles the input on the calling thread if the hub is idle, and otherwise queues it.
    fn step_or_queue(&self, input: HubInput);
}

impl Hubs {
    /// `count` does not include the merging hub.
    pub(crate) fn new(count: usize, inbox_max: usize) -> Arc<Hubs> {
        let hub = |_| HubHandle {
            inbox: Arc::new(Inbox::new(inbox_max)),
            running: OnceLock::new(),
            streams: AtomicUsize::new(0),
            watchers: AtomicUsize::new(0),
        };
        Arc::new(Hubs((0..=count.max(1)).map(hub).collect()))
    }

    pub(crate) fn get(&self, number: usize) -> &HubHandle {
        &self.0[number]
    }

    pub(crate) fn inboxes(&self) -> Vec<Arc<Inbox<HubInput>>> {
        self.0.iter().map(|hub| hub.inbox.clone()).collect()
    }

    /// Number of hubs that have streams.
    pub(crate) fn in_use(&self) -> usize {
        self.0.iter().filter(|hub| hub.streams() > 0).count()
    }

    /// Number of the hub that merges events.
    pub(crate) fn merging(&self) -> usize {
        self.0.len() - 1
    }

    /// Chooses the hub for a new stream, which counts there until [`Hubs::release`].
    pub(crate) fn assign(&self, merges: bool) -> usize {
        let numbers = match merges {
            true => self.merging()..self.0.len(),
            false => 0..self.merging(),
        };
        // Hubs that are not full count as equal, and the first of them wins.
        let chosen = numbers.min_by_key(|number| self.0[*number].load().max(FULL_WATCHERS - 1));
        let number = chosen.expect("a member has a hub of each kind");
        self.0[number].streams.fetch_add(1, Ordering::Relaxed);
        number
    }

    pub(crate) fn release(&self, number: usize) {
        self.0[number].streams.fetch_sub(1, Ordering::Relaxed);
    }
}

impl HubHandle {
    pub(crate) fn set_running(&self, hub: Weak<dyn RunningHub>) {
        assert!(self.running.set(hub).is_ok(), "a hub starts once");
    }

    pub(crate) fn set_watchers(&self, count: usize) {
        self.watchers.store(count, Ordering::Relaxed);
    }

    /// Passes an input to the hub, after all earlier ones. Never waits.
    pub(crate) fn send(&self, input: HubInput) {
        // These concern one watcher and read no history, so they cost less than waking the hub.
        let is_cheap = matches!(
            input,
            Input::Open { .. } | Input::Create { .. } | Input::Cancel { .. }
        );
        if is_cheap && let Some(hub) = self.running.get().and_then(Weak::upgrade) {
            hub.step_or_queue(input);
        } else {
            self.inbox.push(input);
        }
    }

    pub(crate) fn streams(&self) -> usize {
        self.streams.load(Ordering::Relaxed)
    }

    /// The number of watchers, or the equivalent of the streams if that is more.
    fn load(&self) -> usize {
        let of_streams = self.streams() * (FULL_WATCHERS / FULL_STREAMS);
        of_streams.max(self.watchers.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_hub_is_filled_before_the_next_and_full_ones_take_turns() {
        let hubs = Hubs::new(2, 1);
        for number in 0..2 {
            assert_eq!(hubs.in_use(), number);
            assert!((0..FULL_STREAMS).all(|_| hubs.assign(false) == number));
        }
        assert_eq!([(); 4].map(|()| hubs.assign(false)), [0, 1, 0, 1]);

        hubs.release(1);
        assert_eq!([false, true].map(|merges| hubs.assign(merges)), [1, 2]);
    }

    #[test]
    fn one_stream_with_many_watchers_fills_a_hub() {
        let hubs = Hubs::new(3, 1);
        hubs.get(hubs.assign(false)).set_watchers(FULL_WATCHERS);
        assert_eq!(hubs.assign(false), 1);
    }
}
