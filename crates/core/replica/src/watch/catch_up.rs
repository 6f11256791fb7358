//! Reads history for watchers that are behind: one bounded slice per turn, shared by all watchers
//! in it.
//!
//! Cursors are sorted. A turn starts at the next cursor above the end of the last slice, or at the
//! lowest if there is none above. Every watcher whose cursor lies in the slice takes part and moves
//! to its end. So watchers that are far apart take turns. Watchers that meet stay together and
//! share each read from then on. A revision that exceeds a slice takes several turns (`measure`).
//!
//! If the watchers have few keys, a slice comes from the key index and has only their events.

use std::collections::BTreeSet;

use storage::fault::Fault;

use super::api::Effect;
use super::encode::Batch;
use super::history::{Event, EventPage, History, Revision};
use super::hub::Hub;
use super::index::Span;
use super::registry::Registry;
use super::slots::Slot;

/// Most cancellations because of a compaction in one turn.
const CANCELS_MAX: usize = 1024;

/// With up to this many interests in a slice, each event is compared with each of them; with more,
/// the index is used.
const COMPARED_MAX: usize = 8;

/// Watchers up to this many slices ahead of others wait for them. At an equal pace they would never
/// meet, and each group would read the whole history.
const JOIN_SLICES_MAX: i64 = 8;

/// Limits of one slice from the key index.
const INDEXED_INTERESTS_MAX: usize = 1024;
const INDEXED_REVISIONS_MAX: i64 = 1 << 17;

/// A watcher that takes part in a slice. Sorted, watchers with the same events are neighbours.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Participant {
    interest: Slot,
    next: i64,
    watcher: Slot,
}

impl<V: History> Hub<V> {
    /// Reads and delivers one slice.
    pub(super) fn catch_up(&mut self, effects: &mut Vec<Effect>) -> Result<(), Fault> {
        let registry = &mut self.registry;
        let compacted = self.view.compact_revision();
        registry.cancel_all_overtaken(compacted, effects);
        registry.drop_stale_measurements(compacted);
        let Some(from) = registry.next_cursor() else {
            return Ok(());
        };
        if from < compacted {
            return Ok(());
        }
        let (start, to) = match registry.measuring.get(&from) {
            Some(measuring) => (measuring.next, from),
            None => (Revision { main: from, sub: 0 }, registry.revision),
        };
        let (page, watchers_max) = match registry.read_indexed(&self.view, from)? {
            Some(indexed) => indexed,
            None => {
                let (events_max, bytes_max) = registry.slice_limits();
                let page = self.view.events(start, to, events_max, bytes_max)?;
                (page, usize::MAX)
            }
        };

        let next = page.next.main;
        assert!(
            start < page.next && next <= to + 1,
            "a slice from {start} ends before {}, beyond {to}",
            page.next
        );
        if start.sub > 0 || next == from {
            registry.measure_slice(&self.view, from, &page, effects);
            return Ok(());
        }
        assert_eq!(page.next.sub, 0, "a slice has whole revisions");
        let mut batch = registry.batch(&page.events, &self.view);
        let participants = registry.take_participants(from, next, watchers_max);
        registry.swept = from..next;
        registry.deliver_slice(&mut batch, &participants, next, effects)?;
        Ok(())
    }
}

impl Registry {
    /// The most events and bytes in a slice.
    fn slice_limits(&self) -> (usize, usize) {
        (self.limits.slice_events.max(1), self.slice_bytes().max(1))
    }

    /// Reads a slice for the first watchers at or after `from`, if the key index can find their
    /// events. Returns it with the number of those watchers. No other watcher may take part.
    fn read_indexed(
        &self,
        view: &impl History,
        from: i64,
    ) -> Result<Option<(EventPage, usize)>, Fault> {
        if self.measuring.contains_key(&from) {
            return Ok(None);
        }

        // The index visits a key's versions from the end of the span backwards. So the span stays
        // close to what fits into a slice, and doubles while the slices are not full.
        let (events_max, bytes_max) = self.slice_limits();
        let doubled = (self.swept.end - self.swept.start).saturating_mul(2);
        let span = doubled.max(events_max as i64).min(INDEXED_REVISIONS_MAX);
        let to = self.revision.min(from.saturating_add(span));

        let (mut interests, mut watchers) = (BTreeSet::new(), 0);
        for &(next, watcher) in self.behind.range((from, 0)..) {
            if next > to || interests.len() == INDEXED_INTERESTS_MAX {
                break;
            }
            interests.insert(self.watchers.get(watcher).interest);
            watchers += 1;
        }

        let range_of = |slot| self.interests.get(slot).key.span.as_range();
        let ranges: Vec<_> = interests.into_iter().map(range_of).collect();
        let page = view.events_in(&ranges, from..=to, events_max, bytes_max)?;
        Ok(page.map(|page| (page, watchers)))
    }

    /// The cursor at which the next slice starts.
    fn next_cursor(&self) -> Option<i64> {
        let at_or_above = |revision| Some(self.behind.range((revision, 0)..).next()?.0);
        let lowest = self.behind.first()?.0;
        let Some(above) = at_or_above(self.swept.end.saturating_add(1)) else {
            return Some(lowest);
        };
        // The watchers of the last slice go on at once if they will soon pass the next ones, which
        // then join them.
        let distance = (self.swept.end - self.swept.start).saturating_mul(JOIN_SLICES_MAX);
        let reach = self.swept.end.saturating_add(distance);
        if above < reach {
            return at_or_above(self.swept.end);
        }
        Some(above)
    }

    /// Cancels watchers that need a revision below the compaction. A watcher that starts exactly at
    /// it can read everything, deletes included (etcd #19179).
    fn cancel_all_overtaken(&mut self, compacted: i64, effects: &mut Vec<Effect>) {
        for _ in 0..CANCELS_MAX {
            let Some(&(next, slot)) = self.behind.first() else {
                return;
            };
            if next >= compacted {
                return;
            }
            let stream = self.watchers.get(slot).stream;
            if self.has_credit(self.streams.get(stream)) {
                self.cancel_overtaken(slot, compacted, effects);
            } else {
                self.unsettle(slot);
                self.block(slot, next);
            }
        }
    }

    /// Takes the first watchers with cursors from `from` to before `to` out of the set, sorted by
    /// interest.
    fn take_participants(&mut self, from: i64, to: i64, count_max: usize) -> Vec<Participant> {
        let due = self.behind.range((from, 0)..(to, 0));
        let taken: Vec<(i64, Slot)> = due.take(count_max).copied().collect();
        let mut participants = Vec::with_capacity(taken.len());
        for (next, watcher) in taken {
            self.unsettle(watcher);
            participants.push(Participant {
                interest: self.watchers.get(watcher).interest,
                next,
                watcher,
            });
        }
        participants.sort_unstable();
        participants
    }

    /// Delivers the events of a slice that ends before `next`, and moves every participant to its
    /// new cursor.
    fn deliver_slice<V: History>(
        &mut self,
        batch: &mut Batch<V>,
        participants: &[Participant],
        next: i64,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Fault> {
        let mut interests: Vec<Slot> = participants.iter().map(|p| p.interest).collect();
        interests.dedup();
        self.find_hits(batch.events(), &interests);
        for group in participants.chunk_by(|a, b| (a.interest, a.next) == (b.interest, b.next)) {
            let first = group[0];
            let interest = self.interests.get(first.interest);
            let due = interest
                .hits
                .partition_point(|&hit| batch.revision(hit) < first.next);
            let chunks = batch.encode(&interest.hits[due..], interest.key.prev_kv)?;
            for participant in group {
                let header = Some(self.revision);
                match self.deliver_chunks(participant.watcher, &chunks, header, effects) {
                    None => self.settle(participant.watcher, next),
                    Some(blocked_at) => self.block(participant.watcher, blocked_at),
                }
            }
        }
        for participant in participants {
            self.interests.get_mut(participant.interest).hits.clear();
            let stream = self.watchers.get(participant.watcher).stream;
            self.unblock(stream);
            self.answer_progress(stream, effects);
        }
        Ok(())
    }

    /// Collects the matching events for each of these interests. The caller clears the hits.
    pub(super) fn find_hits(&mut self, events: &[Event], interests: &[Slot]) {
        for &slot in interests {
            self.interests.get_mut(slot).marked = true;
        }
        // The spans are copied (two handles each), so that the interests can be changed meanwhile.
        let few: Vec<(Slot, Span)> = interests
            .iter()
            .take(COMPARED_MAX)
            .map(|&slot| (slot, self.interests.get(slot).key.span.clone()))
            .collect();
        for (n, event) in (0u32..).zip(events) {
            let all = &mut self.interests;
            let mut hit = |slot: Slot| {
                let interest = all.get_mut(slot);
                if interest.marked && interest.key.accepts(event.kind) {
                    interest.hits.push(n);
                }
            };
            if interests.len() > COMPARED_MAX {
                self.index.stab(&event.key, hit);
            } else {
                for (slot, span) in &few {
                    if span.holds(&event.key) {
                        hit(*slot);
                    }
                }
            }
        }
        for &slot in interests {
            self.interests.get_mut(slot).marked = false;
        }
    }
}
