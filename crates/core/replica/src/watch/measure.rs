//! Measures a revision that exceeds a slice of catch-up, one slice per turn.
//!
//! The watchers that are due the revision stay behind meanwhile. For each of their interests the hub
//! adds up the matching events, and keeps none of them. It takes previous versions by their length.
//! After the last slice, a watcher with a match gets one message with a
//! [`DeferredEvents`](super::DeferredEvents) part. The others get nothing.
//!
//! The result stays with the interest. So a watcher whose stream had no credit does not cause a
//! second scan.

use std::collections::BTreeMap;

use super::api::Effect;
use super::deferred_events::Extent;
use super::encode::{Chunk, encoded_size};
use super::history::{Event, EventPage, History, Revision, previous_length};
use super::registry::Registry;
use super::slots::Slot;

/// A revision that is being measured.
#[derive(Debug)]
pub(super) struct Measuring {
    /// Start of the next slice.
    pub next: Revision,
    /// Whether the revision was the compacted one at the start. Its events then have no previous
    /// versions.
    is_compacted: bool,
    /// The events so far, for each interest that took part from the start; `None` before the first.
    pub extents: BTreeMap<Slot, Option<Extent>>,
}

/// The events of one interest in a large revision.
#[derive(Debug)]
pub(super) struct Measured {
    revision: i64,
    /// As in [`Measuring`].
    is_compacted: bool,
    /// `None` if no event matches.
    extent: Option<Extent>,
}

impl Registry {
    /// Drops the measurements that no watcher waits for, or that a compaction has made wrong.
    pub(crate) fn drop_stale_measurements(&mut self, compacted: i64) {
        self.measuring.retain(|&revision, measuring| {
            let mut waiting = self.behind.range((revision, 0)..(revision + 1, 0));
            waiting.next().is_some() && measuring.is_compacted == (revision <= compacted)
        });
    }

    /// Adds a slice of a large revision to its measurement. After the last slice, delivers the
    /// revision to the watchers that are due it.
    pub(crate) fn measure_slice(
        &mut self,
        view: &impl History,
        revision: i64,
        page: &EventPage,
        effects: &mut Vec<Effect>,
    ) {
        let is_compacted = revision <= view.compact_revision();
        let begun = self.measuring.remove(&revision);
        let mut measuring = begun.unwrap_or_else(|| self.begin_measuring(revision, is_compacted));
        assert!(measuring.next < page.next, "a slice is measured twice");
        self.add_events(view, &page.events, &mut measuring.extents);

        if page.next.main == revision && !measuring.extents.is_empty() {
            measuring.next = page.next;
            self.measuring.insert(revision, measuring);
            // Watchers at other revisions have the next turn.
            self.swept = revision..revision;
            return;
        }

        for (interest, extent) in measuring.extents {
            self.interests.get_mut(interest).measured = Some(Box::new(Measured {
                revision,
                is_compacted,
                extent,
            }));
        }
        self.swept = revision..revision + 1;
        self.deliver_measured(revision, is_compacted, effects);
    }

    fn begin_measuring(&self, revision: i64, is_compacted: bool) -> Measuring {
        let due = self.behind.range((revision, 0)..(revision + 1, 0));
        let interests = due.map(|&(_, watcher)| self.watchers.get(watcher).interest);
        let unknown =
            interests.filter(|&slot| self.measured(slot, revision, is_compacted).is_none());
        Measuring {
            next: Revision {
                main: revision,
                sub: 0,
            },
            is_compacted,
            extents: unknown.map(|slot| (slot, None)).collect(),
        }
    }

    fn measured(&self, interest: Slot, revision: i64, is_compacted: bool) -> Option<&Measured> {
        let measured = self.interests.get(interest).measured.as_deref();
        measured.filter(|known| (known.revision, known.is_compacted) == (revision, is_compacted))
    }

    fn add_events(
        &mut self,
        view: &impl History,
        events: &[Event],
        extents: &mut BTreeMap<Slot, Option<Extent>>,
    ) {
        self.find_hits(events, &extents.keys().copied().collect::<Vec<_>>());

        // Caches the length of each event's previous version. The outer `None`: not looked up yet.
        let mut lengths = vec![None; events.len()];
        for (&slot, extent) in extents {
            let interest = self.interests.get_mut(slot);
            for hit in std::mem::take(&mut interest.hits) {
                let event = &events[hit as usize];
                let length = &mut lengths[hit as usize];
                let previous = if interest.key.prev_kv {
                    *length.get_or_insert_with(|| previous_length(view, event))
                } else {
                    None
                };

                let extent = extent.get_or_insert(Extent {
                    first: event.revision,
                    last: event.revision,
                    count: 0,
                    bytes: 0,
                    compacted: view.compact_revision(),
                });
                assert_eq!(event.revision.main, extent.first.main, "one revision");
                extent.last = event.revision;
                extent.count += 1;
                extent.bytes += encoded_size(event, previous);
            }
        }
    }

    /// Moves the watchers past a large revision. Those whose interest arrived too late to be
    /// measured stay, and start the next measurement.
    fn deliver_measured(&mut self, revision: i64, is_compacted: bool, effects: &mut Vec<Effect>) {
        let due = self.behind.range((revision, 0)..(revision + 1, 0));
        let mut streams = Vec::new();
        for (_, slot) in due.copied().collect::<Vec<_>>() {
            let watcher = self.watchers.get(slot);
            let Some(measured) = self.measured(watcher.interest, revision, is_compacted) else {
                continue;
            };
            streams.push(watcher.stream);
            let chunk = measured.extent.map(|extent| Chunk {
                extent,
                events: None,
            });
            self.unsettle(slot);
            match self.deliver_chunks(slot, chunk.as_slice(), Some(self.revision), effects) {
                None => self.settle(slot, revision + 1),
                Some(blocked_at) => self.block(slot, blocked_at),
            }
        }

        for stream in streams {
            self.unblock(stream);
            self.answer_progress(stream, effects);
        }
    }
}
