//! The answers that wait for the client of a watch stream. Their bytes are shared with other streams.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll, Waker};

use bytes::{Bytes, BytesMut};
use prost::Message as _;
use prost::encoding::message;
use proto::etcdserverpb::WatchResponse;
use transport::grpc::frame;
use transport::grpc::status::Status;

use super::{Watcher, group};

/// With this many bytes an outbox is full: watchers leave their feeds instead of adding events, and
/// the stream's requests are not read.
const BYTES_MAX: usize = 1 << 20;
/// Bytes that are taken at once.
const TAKEN_BYTES: usize = 64 << 10;
/// Larger events are not copied for each watcher.
const SHARED_BYTES: usize = 16 << 10;
/// The number of the field `WatchResponse::events`.
const EVENTS: u32 = 11;

/// An answer for any number of watchers.
pub(crate) struct Batch {
    /// Without id and events.
    head: WatchResponse,
    /// The last field of the message, encoded.
    events: Bytes,
    /// The revision of each event, and its offset.
    index: Vec<(i64, usize)>,
}

impl Batch {
    pub(crate) fn new(mut head: WatchResponse) -> Rc<Batch> {
        let events = std::mem::take(&mut head.events);
        let mut encoded = Vec::with_capacity(message::encoded_len_repeated(EVENTS, &events));
        let mut index = Vec::with_capacity(events.len());
        for event in events {
            index.push((
                event.kv.as_ref().map_or(0, |pair| pair.mod_revision),
                encoded.len(),
            ));
            message::encode(EVENTS, &event, &mut encoded);
        }
        Rc::new(Batch {
            head,
            events: encoded.into(),
            index,
        })
    }

    /// Bytes of memory, roughly.
    pub(crate) fn len(&self) -> usize {
        size_of::<Batch>() + self.events.len() + size_of_val(&self.index[..])
    }

    /// The revisions of the first and the last event.
    pub(crate) fn revisions(&self) -> Option<(i64, i64)> {
        Some((self.index.first()?.0, self.index.last()?.0))
    }

    /// The end of a fragment that begins at `from`. It has at least one event.
    fn fragment_end(&self, from: usize, bytes_max: usize) -> usize {
        let first = self.index.partition_point(|(_, offset)| *offset <= from);
        let fitting = self
            .index
            .partition_point(|(_, offset)| *offset <= from + bytes_max);
        match self.index.get(first.max(fitting.saturating_sub(1))) {
            Some((_, end)) if self.events.len() - from > bytes_max => *end,
            _ => self.events.len(),
        }
    }
}

pub(crate) struct Outbox {
    /// Whether the client wants an error if there is no leader.
    pub wants_leader: bool,
    /// Number of the stream's watchers that are watching.
    pub watchers: Cell<usize>,
    fragment_bytes: usize,
    queue: RefCell<Queue>,
}

#[derive(Default)]
struct Queue {
    items: VecDeque<Item>,
    bytes: usize,
    /// The shared end of the message that was taken last.
    rest: Bytes,
    /// Watchers that have left their feeds. They go on when the outbox is empty.
    behind: Vec<Weak<Watcher>>,
    failure: Option<Box<Status>>,
    waker: Option<Waker>,
}

struct Item {
    id: i64,
    batch: Rc<Batch>,
    /// Offset of the first event to send.
    from: usize,
    /// Its part of [`Queue::bytes`].
    bytes: usize,
    may_fragment: bool,
}

impl Queue {
    fn push(&mut self, id: i64, batch: &Rc<Batch>, from: usize, may_fragment: bool) {
        // Watchers of one stream and one feed have the same batch.
        let is_counted = self
            .items
            .back()
            .is_some_and(|last| Rc::ptr_eq(&last.batch, batch));
        let bytes = size_of::<Item>() + if is_counted { 0 } else { batch.len() };
        self.bytes += bytes;
        let batch = batch.clone();
        self.items.push_back(Item {
            id,
            batch,
            from,
            bytes,
            may_fragment,
        });
        self.wake();
    }

    fn wake(&mut self) {
        self.waker.take().into_iter().for_each(Waker::wake);
    }
}

impl Outbox {
    pub(crate) fn new(wants_leader: bool, fragment_bytes: usize) -> Outbox {
        Outbox {
            wants_leader,
            watchers: Cell::new(0),
            fragment_bytes,
            queue: RefCell::default(),
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.queue.borrow().bytes >= BYTES_MAX
    }

    /// Adds an answer without events, even if the outbox is full. A request causes at most one for
    /// each watcher.
    pub(crate) fn push(&self, id: i64, batch: &Rc<Batch>) {
        self.queue.borrow_mut().push(id, batch, 0, false);
    }

    /// Adds the events that a watcher needs. `false`: there is no room, and it must leave its feed.
    pub(crate) fn push_events(&self, watcher: &Rc<Watcher>, batch: &Rc<Batch>) -> bool {
        let first = batch
            .index
            .partition_point(|(revision, _)| *revision < watcher.start.get());
        let Some(&(_, from)) = batch.index.get(first) else {
            return true;
        };
        let mut queue = self.queue.borrow_mut();
        // A batch that one watcher has got costs the others next to nothing.
        let is_there = queue
            .items
            .back()
            .is_some_and(|last| Rc::ptr_eq(&last.batch, batch));
        let has_room = is_there || queue.bytes < BYTES_MAX;
        if has_room {
            queue.push(watcher.id, batch, from, watcher.fragment);
        } else {
            queue.behind.push(Rc::downgrade(watcher));
        }
        has_room
    }

    /// Ends the stream after the answers that wait.
    pub(crate) fn fail(&self, why: Status) {
        let mut queue = self.queue.borrow_mut();
        queue.failure.get_or_insert_with(|| Box::new(why));
        queue.wake();
    }

    /// The next part of the stream's framed messages.
    pub(crate) fn poll_take(&self, cx: &mut Context<'_>) -> Poll<Result<Bytes, Status>> {
        let queue = &mut *self.queue.borrow_mut();
        let mut taken = BytesMut::new();
        while taken.len() < TAKEN_BYTES
            && queue.rest.is_empty()
            && let Some(item) = queue.items.front_mut()
        {
            let batch = &item.batch;
            let end = match item.may_fragment {
                true => batch.fragment_end(item.from, self.fragment_bytes),
                false => batch.events.len(),
            };
            let head = WatchResponse {
                watch_id: item.id,
                fragment: end < batch.events.len(),
                ..batch.head.clone()
            };
            let (events, head_bytes) = (&batch.events[item.from..end], head.encoded_len());
            let copied = if events.len() > SHARED_BYTES {
                queue.rest = batch.events.slice_ref(events);
                &[]
            } else {
                events
            };
            taken.reserve(frame::PREFIX_BYTES + head_bytes + copied.len());
            frame::put_prefix(&mut taken, head_bytes + events.len());
            head.encode(&mut taken).expect("the buffer grows as needed");
            taken.extend_from_slice(copied);
            item.from = end;
            if !head.fragment {
                queue.bytes -= item.bytes;
                queue.items.pop_front();
            }
        }
        if !taken.is_empty() {
            return Poll::Ready(Ok(taken.freeze()));
        }
        if !queue.rest.is_empty() {
            return Poll::Ready(Ok(std::mem::take(&mut queue.rest)));
        }
        if let Some(why) = queue.failure.take() {
            return Poll::Ready(Err(*why));
        }
        for watcher in std::mem::take(&mut queue.behind) {
            watcher.upgrade().inspect(group::admit);
        }
        // Most streams are idle most of the time.
        queue.items.shrink_to(4);
        queue.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}
