//! The parts of the state that the hub reads: older events and versions.

use std::ops::RangeInclusive;

use bytes::Bytes;
use state::{ReadError, ReadView};
use storage::fault::{Fault, FaultKind};

pub(crate) use state::Revision;
pub use state::{Event, EventKind, EventPage};

/// An immutable view of the store with its history, cheap to hold. [`ReadView`] is the real one;
/// tests have their own.
pub trait History {
    /// The newest revision in the view.
    fn revision(&self) -> i64;

    /// The last compacted revision, 0 or less if there was none. Changes at it and above can be
    /// read, including deletes exactly at it (etcd #19179).
    fn compact_revision(&self) -> i64;

    /// Reads the changes from `from` to the end of revision `to`, in order, until they are
    /// `events_max` events or `bytes_max` bytes. The page ends inside a revision only if that is the
    /// revision of `from`. `from` must not be below the compaction, `to` not above the view.
    fn events(
        &self,
        from: Revision,
        to: i64,
        events_max: usize,
        bytes_max: usize,
    ) -> Result<EventPage, Fault>;

    /// Reads only the changes of some key ranges, as [`ReadView::events_in`] does. `None` asks for
    /// [`History::events`] instead, which is all that a history without an index can do.
    fn events_in(
        &self,
        _ranges: &[(&[u8], &[u8])],
        _revisions: RangeInclusive<i64>,
        _events_max: usize,
        _bytes_max: usize,
    ) -> Result<Option<EventPage>, Fault> {
        Ok(None)
    }

    /// The encoded `mvccpb.KeyValue` of `key` at revision `at`, which is not below the compaction.
    fn get(&self, key: &[u8], at: i64) -> Result<Option<Bytes>, Fault>;

    /// Length of the result of [`History::get`], without reading it.
    fn get_length(&self, key: &[u8], at: i64) -> Option<usize>;
}

impl History for ReadView {
    fn revision(&self) -> i64 {
        ReadView::revision(self)
    }

    fn compact_revision(&self) -> i64 {
        ReadView::compact_revision(self)
    }

    fn events(
        &self,
        from: Revision,
        to: i64,
        events_max: usize,
        bytes_max: usize,
    ) -> Result<EventPage, Fault> {
        match ReadView::events(self, from, to, events_max, bytes_max) {
            Ok(page) => Ok(page),
            Err(ReadError::Fault(fault)) => Err(fault),
            Err(ReadError::Rejected(rejected)) => Err(Fault::new(
                FaultKind::Gap,
                format!(
                    "watch history from revision {from} to {to}: the view compacted at {} refused \
                     it: {}; this member stops. Restart it, and report this bug.",
                    ReadView::compact_revision(self),
                    rejected.0
                ),
            )),
        }
    }

    fn events_in(
        &self,
        ranges: &[(&[u8], &[u8])],
        revisions: RangeInclusive<i64>,
        events_max: usize,
        bytes_max: usize,
    ) -> Result<Option<EventPage>, Fault> {
        ReadView::events_in(self, ranges, revisions, events_max, bytes_max)
    }

    fn get(&self, key: &[u8], at: i64) -> Result<Option<Bytes>, Fault> {
        ReadView::get(self, key, at)
    }

    fn get_length(&self, key: &[u8], at: i64) -> Option<usize> {
        ReadView::get_length(self, key, at)
    }
}

/// The revision at which to read the previous version of an event's key: `mod_revision - 1`, unless
/// that is compacted. A creation has none. Source: upstream `v3rpc/watch.go`, `IsCreateEvent`.
pub(super) fn previous_at(view: &impl History, event: &Event) -> Option<i64> {
    let at = event.revision.main - 1;
    (at > 0 && at >= view.compact_revision() && !event.is_creation).then_some(at)
}

/// Length of the previous version of an event's key.
pub(super) fn previous_length(view: &impl History, event: &Event) -> Option<usize> {
    view.get_length(&event.key, previous_at(view, event)?)
}
