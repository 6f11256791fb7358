//! Gathers the batches of a merging hub, so that its streams get a few large messages.
//!
//! After a delivery the hub pauses, for longer the more messages it has sent. So a change after a quiet
//! time is sent at once, and a few streams never wait noticeably. The events wait in memory, where no
//! compaction can overtake them. To its watchers, the hub merely lags behind the published revision.

use std::sync::Arc;

use super::history::Event;

/// The pause for each stream that has received events, which is about a hundred times their cost.
const PAUSE_PER_STREAM_US: u64 = 2_500;
const PAUSE_MAX_US: u64 = 250_000;
/// Events beyond this size end the pause. They include those that no watcher wants.
const BYTES_MAX: usize = 2 << 20;

#[derive(Debug)]
pub(super) struct Merger<V> {
    /// The state after `events`. `None`: nothing waits.
    view: Option<V>,
    events: Vec<Event>,
    bytes: usize,
    pause_end_us: u64,
}

impl<V> Merger<V> {
    pub(super) fn new() -> Merger<V> {
        Merger {
            view: None,
            events: Vec::new(),
            bytes: 0,
            pause_end_us: 0,
        }
    }

    pub(super) fn is_paused(&self, now_us: u64) -> bool {
        now_us < self.pause_end_us
    }

    pub(super) fn add(&mut self, view: V, events: &[Event]) {
        let size = |event: &Event| size_of::<Event>() + event.kv.len();
        self.bytes += events.iter().map(size).sum::<usize>();
        self.events.extend_from_slice(events);
        self.view = Some(view);
    }

    /// The time at which the waiting batches are due.
    pub(super) fn due_us(&self) -> Option<u64> {
        self.view.as_ref().map(|_| self.pause_end_us)
    }

    /// The waiting batches as one, if they are due.
    pub(super) fn take_due(&mut self, now_us: u64) -> Option<(V, Arc<[Event]>)> {
        if self.is_paused(now_us) && self.bytes <= BYTES_MAX {
            return None;
        }
        self.bytes = 0;
        Some((self.view.take()?, std::mem::take(&mut self.events).into()))
    }

    /// Notes that so many streams have received events.
    pub(super) fn pause(&mut self, streams: usize, now_us: u64) {
        self.pause_end_us = now_us + (streams as u64 * PAUSE_PER_STREAM_US).min(PAUSE_MAX_US);
    }
}
