//! Encodes events once: all watchers that get the same events share one buffer.
//!
//! The result is the repeated field `events` (11) of a `WatchResponse`. The server adds the other
//! fields in front.
//!
//! The events of a batch are in memory already, but their previous versions may be far larger, and
//! overlapping ranges each need a buffer. So both have a budget per batch. Events beyond it are
//! only measured, and the server reads them later ([`super::DeferredEvents`]).

use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::{BufMut, Bytes, BytesMut};
use prost::encoding::encode_varint;
use prost::{decode_length_delimiter, length_delimiter_len};
use storage::fault::Fault;

use super::deferred_events::Extent;
use super::history::{Event, EventKind, History, previous_at, previous_length};

/// Field 11 of `WatchResponse`, length-delimited.
const TAG_EVENT: u8 = 11 << 3 | 2;
/// Fields 1 (enum), 2 and 3 (messages) of `mvccpb.Event`.
const TAG_TYPE: u8 = 1 << 3;
const TAG_KV: u8 = 2 << 3 | 2;
const TAG_PREV_KV: u8 = 3 << 3 | 2;
/// `mvccpb.Event.EventType.DELETE`; PUT is 0 and not written.
const TYPE_DELETE: u8 = 1;

/// Budgets of one batch, in multiples of [`Limits::message_bytes`](super::Limits::message_bytes):
/// for previous versions, and for encoded events.
const PREVIOUS_MESSAGES: usize = 2;
const ENCODED_MESSAGES: usize = 8;

/// Events of whole revisions, for one message.
#[derive(Clone, Debug)]
pub(super) struct Chunk {
    pub extent: Extent,
    /// `None` if they were only measured.
    pub events: Option<Bytes>,
}

/// The version of a key before an event.
#[derive(Clone, Debug)]
enum Previous {
    /// No watcher has needed it yet.
    Unknown,
    Absent,
    Read(Bytes),
    /// Only its length, because the budget is spent.
    Measured(usize),
}

/// Events that a watcher gets from a batch: whether with previous versions, and which positions.
type Selection = (bool, Box<[u32]>);

/// Events that are about to be delivered, with everything already encoded of them.
pub(super) struct Batch<'a, V> {
    events: &'a [Event],
    view: &'a V,
    bytes_max: usize,
    /// For each event.
    previous: Vec<Previous>,
    /// The rest of the budgets.
    previous_bytes_left: usize,
    encoded_bytes_left: usize,
    made: BTreeMap<Selection, Rc<[Chunk]>>,
}

impl<'a, V: History> Batch<'a, V> {
    /// `view` provides previous versions. A message holds up to `bytes_max` bytes of events, or one
    /// revision. `message_bytes` is the unit of the budgets.
    pub(crate) fn new(
        events: &'a [Event],
        view: &'a V,
        bytes_max: usize,
        message_bytes: usize,
    ) -> Batch<'a, V> {
        assert!(
            events.is_sorted_by(|a, b| a.revision < b.revision),
            "events are in order of revision"
        );
        Batch {
            events,
            view,
            bytes_max,
            previous: vec![Previous::Unknown; events.len()],
            previous_bytes_left: message_bytes.saturating_mul(PREVIOUS_MESSAGES),
            encoded_bytes_left: message_bytes.saturating_mul(ENCODED_MESSAGES),
            made: BTreeMap::new(),
        }
    }

    pub(crate) fn events(&self) -> &'a [Event] {
        self.events
    }

    /// The main revision of an event of the batch.
    pub(crate) fn revision(&self, hit: u32) -> i64 {
        self.events[hit as usize].revision.main
    }

    /// Encodes the events at the positions `hits` (ascending), with previous versions if asked.
    pub(crate) fn encode(&mut self, hits: &[u32], prev_kv: bool) -> Result<Rc<[Chunk]>, Fault> {
        let key = (prev_kv, Box::from(hits));
        if let Some(chunks) = self.made.get(&key) {
            return Ok(chunks.clone());
        }
        if prev_kv {
            self.look_up_previous(hits)?;
        }
        let mut chunks = Vec::new();
        let mut rest = hits;
        while !rest.is_empty() {
            let (count, bytes) = self.measure(rest, prev_kv);
            chunks.push(self.chunk(&rest[..count], bytes, prev_kv));
            rest = &rest[count..];
        }
        let chunks: Rc<[Chunk]> = chunks.into();
        self.made.insert(key, chunks.clone());
        Ok(chunks)
    }

    /// Reads previous versions while the budget lasts, and then only their lengths.
    fn look_up_previous(&mut self, hits: &[u32]) -> Result<(), Fault> {
        for &hit in hits {
            let place = &mut self.previous[hit as usize];
            if !matches!(place, Previous::Unknown) {
                continue;
            }
            let event = &self.events[hit as usize];
            let previous = if self.previous_bytes_left == 0 {
                previous_length(self.view, event).map(Previous::Measured)
            } else if let Some(at) = previous_at(self.view, event)
                && let Some(kv) = self.view.get(&event.key, at)?
            {
                self.previous_bytes_left = self.previous_bytes_left.saturating_sub(kv.len());
                Some(Previous::Read(kv))
            } else {
                None
            };
            *place = previous.unwrap_or(Previous::Absent);
        }
        Ok(())
    }

    /// Number of `hits` that fit into one message, and their encoded size. Revisions stay whole,
    /// and one always fits.
    fn measure(&self, hits: &[u32], prev_kv: bool) -> (usize, usize) {
        let mut taken = (0, 0);
        let mut bytes = 0;
        for (n, &hit) in hits.iter().enumerate() {
            let begins_revision = n > 0 && self.revision(hit) != self.revision(hits[n - 1]);
            if begins_revision {
                taken = (n, bytes);
            }
            let previous = match self.previous(hit, prev_kv) {
                Previous::Read(kv) => Some(kv.len()),
                Previous::Measured(length) => Some(*length),
                Previous::Unknown | Previous::Absent => None,
            };
            bytes += encoded_size(&self.events[hit as usize], previous);
            if bytes > self.bytes_max && taken.0 > 0 {
                return taken;
            }
        }
        (hits.len(), bytes)
    }

    /// Makes the chunk for events that have `bytes` when encoded.
    fn chunk(&mut self, hits: &[u32], bytes: usize, prev_kv: bool) -> Chunk {
        let extent = Extent {
            first: self.events[hits[0] as usize].revision,
            last: self.events[hits[hits.len() - 1] as usize].revision,
            count: hits.len(),
            bytes,
            compacted: self.view.compact_revision(),
        };
        let is_measured = |&hit| matches!(self.previous(hit, true), Previous::Measured(_));
        if bytes > self.encoded_bytes_left || (prev_kv && hits.iter().any(is_measured)) {
            return Chunk {
                extent,
                events: None,
            };
        }
        self.encoded_bytes_left -= bytes;
        let mut out = BytesMut::with_capacity(bytes);
        for &hit in hits {
            let previous = match self.previous(hit, prev_kv) {
                Previous::Read(kv) => Some(kv),
                _ => None,
            };
            put_event(&mut out, &self.events[hit as usize], previous);
        }
        assert_eq!(out.len(), bytes, "events are as long as measured");
        Chunk {
            extent,
            events: Some(out.freeze()),
        }
    }

    fn previous(&self, hit: u32, prev_kv: bool) -> &Previous {
        match prev_kv {
            true => &self.previous[hit as usize],
            false => &Previous::Absent,
        }
    }
}

/// Bytes that [`put_event`] appends, with a previous version of this length.
pub(super) fn encoded_size(event: &Event, previous: Option<usize>) -> usize {
    field_size(body_size(event, previous))
}

/// Appends an event as a field of `WatchResponse`.
pub(super) fn put_event(out: &mut BytesMut, event: &Event, previous: Option<&Bytes>) {
    out.put_u8(TAG_EVENT);
    encode_varint(body_size(event, previous.map(Bytes::len)) as u64, out);
    if event.kind == EventKind::Delete {
        out.put_u8(TAG_TYPE);
        out.put_u8(TYPE_DELETE);
    }
    put_message(out, TAG_KV, &event.kv);
    if let Some(previous) = previous {
        put_message(out, TAG_PREV_KV, previous);
    }
}

fn body_size(event: &Event, previous: Option<usize>) -> usize {
    let kind = match event.kind {
        EventKind::Put => 0,
        EventKind::Delete => 2,
    };
    kind + field_size(event.kv.len()) + previous.map_or(0, field_size)
}

/// Cuts the encoded events of one message into parts of less than `bytes_max`, at least one event
/// each. The parts share the buffer.
pub(super) fn fragments(events: &Bytes, bytes_max: usize) -> Vec<(Bytes, usize)> {
    let mut parts = Vec::new();
    let (mut start, mut end, mut count) = (0, 0, 0);
    while end < events.len() {
        let next = end + event_size(&events[end..]);
        if count > 0 && next - start >= bytes_max {
            parts.push((events.slice(start..end), count));
            (start, count) = (end, 0);
        }
        end = next;
        count += 1;
    }
    parts.push((events.slice(start..end), count));
    parts
}

/// The length of the encoded event at the front, tag and length included.
fn event_size(bytes: &[u8]) -> usize {
    assert_eq!(bytes[0], TAG_EVENT, "what is cut here was encoded here");
    let mut body = &bytes[1..];
    let size = decode_length_delimiter(&mut body).expect("what is cut here has a complete length");
    bytes.len() - body.len() + size
}

fn field_size(length: usize) -> usize {
    1 + length_delimiter_len(length) + length
}

fn put_message(out: &mut BytesMut, tag: u8, body: &Bytes) {
    out.put_u8(tag);
    encode_varint(body.len() as u64, out);
    out.put_slice(body);
}
