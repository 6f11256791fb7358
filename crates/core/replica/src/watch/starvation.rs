//! Keeps the messages of all streams below [`Limits::hard_bytes`](super::Limits::hard_bytes).
//!
//! Above half of the limit, revisions share only small messages. At the limit, small messages still
//! pass, one at a time for each stream. A stream whose next revision is larger is *starved*, and
//! waits in a queue. While any stream is starved, clients that read nothing lose their streams.

use super::api::{Effect, SHARED_BYTES_MAX};
use super::registry::Registry;
use super::slots::Slot;

/// Number of searches for stalled streams per [`Limits::stall_us`](super::Limits::stall_us).
const SEARCHES: u64 = 5;

impl Registry {
    fn is_full(&self) -> bool {
        self.outstanding_bytes >= self.limits.hard_bytes
    }

    fn is_half_full(&self) -> bool {
        self.outstanding_bytes >= self.limits.hard_bytes / 2
    }

    /// Whether a message with this many bytes of events fits.
    pub(crate) fn fits(&self, bytes: usize) -> bool {
        bytes <= self.limits.small_bytes || !self.is_full()
    }

    /// Size up to which several revisions share a message.
    pub(crate) fn shared_bytes(&self) -> usize {
        let usual = self.limits.message_bytes.min(SHARED_BYTES_MAX);
        if self.is_half_full() {
            usual.min(self.limits.small_bytes)
        } else {
            usual
        }
    }

    /// Bytes of history to read at once. With small messages, most of a usual slice would be wasted.
    pub(crate) fn slice_bytes(&self) -> usize {
        if self.is_half_full() {
            self.limits.slice_bytes.min(4 * self.limits.small_bytes)
        } else {
            self.limits.slice_bytes
        }
    }

    /// Queues a stream that has a blocked watcher although it has no outstanding messages.
    pub(crate) fn starve(&mut self, slot: Slot) {
        assert!(self.is_full(), "a stream that owes nothing has credit");
        if !std::mem::replace(&mut self.streams.get_mut(slot).is_starved, true) {
            self.starved.push_back(slot);
        }
    }

    /// Ends stalled streams if others are starved, and resumes a starved one if there is room.
    pub(crate) fn feed_starved(&mut self, effects: &mut Vec<Effect>) {
        if self.search_due_us().is_some_and(|due| due <= self.now_us) {
            self.searched_us = self.now_us;
            self.end_stalled(effects);
        }

        // Resuming one stream is enough: its watchers request another step, which resumes the next.
        while !self.is_full()
            && let Some(slot) = self.starved.pop_front()
        {
            self.streams.get_mut(slot).is_starved = false;
            self.unblock(slot);
            if !self.behind.is_empty() {
                return;
            }
        }
    }

    /// Time of the next search for stalled streams.
    pub(crate) fn search_due_us(&self) -> Option<u64> {
        let is_needed = !self.starved.is_empty() && self.is_full();
        is_needed.then(|| self.searched_us + self.limits.stall_us / SEARCHES)
    }

    fn end_stalled(&mut self, effects: &mut Vec<Effect>) {
        let stalled = self.streams.iter().filter(|(_, stream)| {
            stream.out_messages > 0 && self.now_us - stream.moved_us >= self.limits.stall_us
        });
        let stalled: Vec<_> = stalled.map(|(slot, stream)| (slot, stream.id)).collect();
        for (slot, id) in stalled {
            self.remove_stream(slot);
            effects.push(Effect::Stalled(id));
        }
    }
}
