//! The border between the watch hub and the server, which owns the client streams: inputs arrive,
//! effects leave.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use proto::etcdserverpb::WatchCreateRequest;

use super::deferred_events::DeferredEvents;
use super::history::Event;

/// A client stream, numbered by the server. A number is not reused while messages of the earlier
/// stream may still be in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(pub u64);

/// Watch id of messages that concern no single watcher: manual progress and refused creations.
pub const NO_WATCH_ID: i64 = -1;

/// An input of the hub. The hub ignores inputs about a stream that is not open, because a stream
/// may close at any moment.
///
/// Large fields are boxed, because a queue can hold an input for every stream at once.
#[derive(Debug)]
pub enum Input<V> {
    /// Entries were applied. `view` is the state after them. `events` are their changes in order of
    /// revision, each revision complete. `view` may be further ahead than `events`, after the
    /// installation of a snapshot or a batch with very many events. Then all watchers fall behind
    /// and read the missing events from the view. Every hub gets all of these inputs, in order.
    Published { view: Box<V>, events: Arc<[Event]> },
    /// A client stream begins. `jitter` is any random number. It delays the stream's progress
    /// notifications by up to a tenth of the interval, so that streams opened together do not
    /// notify together.
    Open { stream: StreamId, jitter: u32 },
    /// A client requests a watcher. `revision` is the revision that this member had published when
    /// the server received the request. A watch from "now" begins after it. `refusal` is the result
    /// of the permission check: `None`, or the reason for the client (`RpcError::long_text`). It
    /// goes through the hub because clients match creations to answers by order.
    Create {
        stream: StreamId,
        request: Box<WatchCreateRequest>,
        revision: i64,
        refusal: Option<Cow<'static, str>>,
    },
    /// A client cancels one watcher. An id that is not in use is ignored, as in etcd.
    Cancel { stream: StreamId, watch_id: i64 },
    /// A client requests the progress of the whole stream. `revision` as in [`Input::Create`]: the
    /// answer is not below it.
    Progress { stream: StreamId, revision: i64 },
    /// `messages` messages have left the server. Their [`Message::size`]s add up
    /// to `bytes`. With no messages: the client is still reading a long one, and has not stalled.
    Credit {
        stream: StreamId,
        messages: usize,
        bytes: usize,
    },
    /// Permissions have changed: cancel the stream's watchers whose ranges may not be read any more.
    Review {
        stream: StreamId,
        access_check: AccessCheck,
    },
    /// The stream has ended, for any reason. Nothing is delivered to it afterwards.
    Close { stream: StreamId },
    /// Do the work that is due: progress notifications, and one bounded slice of catch-up. Send
    /// this soon after [`Effect::WantsTurn`], and at
    /// [`Hub::next_deadline`](super::Hub::next_deadline).
    Tick,
}

/// Checks read access to a watched key and range end, in etcd's convention. On denial it returns
/// the reason to send to the client, as in [`Input::Create`].
pub struct AccessCheck(pub Box<RangeCheck>);

/// See [`AccessCheck`].
pub(crate) type RangeCheck = dyn Fn(&[u8], &[u8]) -> Option<Cow<'static, str>> + Send;

impl std::fmt::Debug for AccessCheck {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Refuses")
    }
}

/// Work for the server.
#[derive(Debug)]
pub enum Effect {
    /// Append this message to the stream's queue. The messages of one stream leave in this order.
    Deliver(StreamId, Message),
    /// End the stream with `TOO_MANY_REQUESTS`: its client sends requests but does not read the
    /// answers. The hub has already removed the stream.
    Overrun(StreamId),
    /// Close the stream's connection: its client does not read, and others wait for the memory of its
    /// messages. The hub has already removed the stream.
    Stalled(StreamId),
    /// Watchers are behind and can read on: send [`Input::Tick`] once the inbox is empty. At most
    /// one per step.
    WantsTurn,
}

/// One `WatchResponse`, without the parts that only the server knows (cluster and member id, raft
/// term).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Message {
    /// `header.revision`. For events: the watcher has received everything up to it, unless
    /// `fragment` is set or the next message repeats it. For progress: every watcher concerned has
    /// received everything up to it. 0 if a compaction overtook the watcher.
    pub header_revision: i64,
    /// The watcher, or [`NO_WATCH_ID`].
    pub watch_id: i64,
    /// The answer to a creation. With `canceled` set too, the creation was refused.
    pub created: bool,
    /// The watcher is gone.
    pub canceled: bool,
    /// Above 0 if a compaction overtook the watcher: the oldest revision that a new one may start
    /// from.
    pub compact_revision: i64,
    /// Reason for a refused creation, or why the client may not watch any longer; empty otherwise.
    pub cancel_reason: Cow<'static, str>,
    /// More of the same response follows in the next message of this watcher.
    pub fragment: bool,
    /// `events` (field 11) as encoded in a `WatchResponse`, with tags and lengths. Shared between
    /// all watchers that get the same events.
    pub events: Bytes,
    /// Set instead of `events` if the server has to read them from history. In a box, because it is
    /// rare.
    pub unread: Option<Box<DeferredEvents>>,
    /// Number of events in `events` or `unread`.
    pub event_count: usize,
}

impl Message {
    /// Size of the message in the stream's budget of bytes. Return it with [`Input::Credit`].
    pub fn size(&self) -> usize {
        let unread = self
            .unread
            .as_deref()
            .map_or(0, DeferredEvents::memory_bytes);
        MESSAGE_OVERHEAD + self.events.len() + unread
    }
}

/// Most bytes of an encoded message besides its events: header, ids, flags and framing.
pub(super) const MESSAGE_OVERHEAD: usize = 64;

/// Limits of a hub. The defaults suit a member with some thousand streams.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Messages per stream between [`Effect::Deliver`] and [`Input::Credit`]. At this limit the
    /// stream's watchers fall behind and keep only a cursor. etcd's channel holds 128 as well.
    pub stream_messages: usize,
    /// The same limit in bytes. A single message may exceed it, because a revision is split only if
    /// the client allows that.
    pub stream_bytes: usize,
    /// Bytes of all streams of this hub together. Beyond this limit only idle streams get a
    /// message. Events shared by several streams count for each, so the memory in use is lower.
    pub total_bytes: usize,
    /// Beyond this many bytes of all streams, idle ones get only messages of up to `small_bytes`. For
    /// a larger one a stream *starves*: it waits until others return credit.
    pub hard_bytes: usize,
    pub small_bytes: usize,
    /// While a stream starves, those that have returned no credit for this long end with
    /// [`Effect::Stalled`]. In microseconds.
    pub stall_us: u64,
    /// Unread answers to requests per stream, in addition to `stream_messages`. Beyond this limit
    /// the hub ends the stream with [`Effect::Overrun`]. The server should stop reading requests
    /// long before.
    pub stream_answers: usize,
    /// Most watchers of this hub. Further creations are refused with etcd's "too many requests".
    pub watchers: usize,
    /// Clients that allow fragments get messages cut to this size. etcd: max-request-bytes + 512
    /// KiB. Several revisions share a message up to the smaller of this and [`SHARED_BYTES_MAX`].
    /// The bytes that the hub reads and encodes for one batch are limited to multiples of it.
    pub message_bytes: usize,
    /// Events read in one slice of catch-up. A revision that exceeds a slice is only measured.
    pub slice_events: usize,
    /// Bytes read in one slice of catch-up.
    pub slice_bytes: usize,
    /// Time between progress notifications of a quiet watcher, in microseconds, before jitter. 0:
    /// never.
    pub progress_interval_us: u64,
}

/// Size up to which several revisions share a message. gRPC clients reject messages above 4 MiB
/// unless configured otherwise, and the server does not know their limit.
pub(super) const SHARED_BYTES_MAX: usize = 1 << 20;

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            stream_messages: 128,
            stream_bytes: 4 << 20,
            total_bytes: 256 << 20,
            hard_bytes: usize::MAX,
            small_bytes: 16 << 10,
            stall_us: 5_000_000,
            stream_answers: 4096,
            watchers: 1 << 20,
            message_bytes: 2 << 20,
            slice_events: 2048,
            slice_bytes: 1 << 20,
            progress_interval_us: 600_000_000,
        }
    }
}

/// Counts for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Open streams (`etcd_debugging_mvcc_watch_stream_total`).
    pub streams: usize,
    /// Watchers that were created and not canceled (`etcd_debugging_mvcc_watcher_total`).
    pub watchers: usize,
    /// Watchers that are behind (`etcd_debugging_mvcc_slow_watcher_total`).
    pub behind: usize,
    /// Bytes of messages that were delivered and not yet returned by a credit.
    pub outstanding_bytes: usize,
    /// Events delivered since the start (`etcd_debugging_mvcc_events_total`).
    pub events: u64,
    /// Messages delivered since the start.
    pub messages: u64,
}
