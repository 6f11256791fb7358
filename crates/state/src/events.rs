//! Reads the history as events, and the previous versions that go with them, for watchers.

use std::ops::ControlFlow;

use bytes::Bytes;
use proto::error;
use proto::mvccpb::KeyValue;
use storage::fault::Fault;
use storage::segments::{Record, Revision};

use crate::mvcc::record;
use crate::outcome::{Event, EventKind, ReadError, reject};
use crate::view::ReadView;

/// A part of the history, for a watcher that is behind.
#[derive(Clone, Debug)]
pub struct EventPage {
    /// Events in order. All events of a revision are on the same page.
    pub events: Vec<Event>,
    /// The revision at which to continue. All events below it have been returned.
    pub next_revision: i64,
}

impl ReadView {
    /// Events with `from <= revision <= to`. The page ends at the first revision after about
    /// `events_max` events or `bytes_max` bytes. It has at least one whole revision, if there is
    /// one.
    ///
    /// # Errors
    /// Compacted if `from` is below the compacted revision; or a fault.
    pub fn events(
        &self,
        from: i64,
        to: i64,
        events_max: usize,
        bytes_max: usize,
    ) -> Result<EventPage, ReadError> {
        if from < self.compacted {
            return reject(&error::COMPACTED);
        }
        let to = to.min(self.revision);
        let mut page = EventPage {
            events: Vec::new(),
            next_revision: to.saturating_add(1).max(from),
        };
        let mut bytes = 0;
        let mut last_main = 0;
        let end = Revision {
            main: to.saturating_add(1),
            sub: 0,
        };
        let mut fault = None;
        self.segments
            .scan(Revision { main: from, sub: 0 }, end, |record| {
                let full = page.events.len() >= events_max || bytes >= bytes_max;
                if full && record.revision.main != last_main && !page.events.is_empty() {
                    page.next_revision = record.revision.main;
                    return ControlFlow::Break(());
                }
                last_main = record.revision.main;
                bytes += record.kv.len();
                match event_of(record) {
                    Ok(event) => page.events.push(event),
                    Err(error) => {
                        fault = Some(error);
                        return ControlFlow::Break(());
                    }
                }
                ControlFlow::Continue(())
            })?;
        assert!(
            page.events
                .last()
                .is_none_or(|last| last.revision.main < page.next_revision),
            "the next page repeats events"
        );
        match fault {
            Some(fault) => Err(fault.into()),
            None => Ok(page),
        }
    }

    /// The encoded `mvccpb.KeyValue` of `key` at revision `at`, for prev_kv. `None` if the key did
    /// not exist or the revision is compacted.
    ///
    /// # Errors
    /// A fault if the record cannot be read.
    pub fn get(&self, key: &[u8], at: i64) -> Result<Option<Bytes>, Fault> {
        if at < self.compacted {
            return Ok(None);
        }
        self.reader().get(key, at)
    }
}

/// Converts a stored record to the form for watchers: a tombstone gets its revision.
fn event_of(record: Record) -> Result<Event, Fault> {
    let Record {
        revision,
        tombstone,
        kv,
    } = record;
    let KeyValue {
        key,
        create_revision,
        ..
    } = record::decode(revision, kv.clone())?;
    if !tombstone {
        return Ok(Event {
            revision,
            kind: EventKind::Put,
            is_creation: create_revision == revision.main,
            key,
            kv,
        });
    }
    let (_, record::Encoded { kv, key }) = record::encode_tombstone(&key, revision.main);
    Ok(Event {
        revision,
        kind: EventKind::Delete,
        is_creation: false,
        key,
        kv,
    })
}
