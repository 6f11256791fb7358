//! Multiplexes the proxy's watches over a few streams to a member.
//!
//! A stream costs a member far more memory than a watch, and servers limit their number. Only watches
//! with the same token share one. The member assigns the ids and responds to creations in order.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use client::{Relay, Relayed, Sender};
use http::HeaderValue;
use prost::Message as _;
use proto::error::{self, Code};
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use proto::methods::Method;
use tokio::sync::{Notify, mpsc};
use tokio::task::{AbortHandle, spawn_local, yield_now};
use tokio::time::{Instant, timeout, timeout_at};
use transport::grpc::frame;
use transport::grpc::metadata::Metadata;
use transport::grpc::status::Status;

use super::NO_ID;
use crate::grpc::Proxy;
use crate::grpc::shared::{Entry, Shared};

/// Time for a member to create a watch.
const CREATE_TIMEOUT: Duration = Duration::from_secs(10);
/// A request for progress is repeated after this time. etcd drops those that it can't answer yet.
pub(crate) const PROGRESS_TIMEOUT: Duration = Duration::from_millis(500);
/// Request bytes after which new watches go to a new stream. By default nginx ends a stream at
/// 1 MiB. A request that is too large for a member thus never shares its stream.
const REQUEST_BYTES_MAX: usize = 256 << 10;
/// Upper bound for the framing of a create request, plus its cancel request.
const WATCH_OVERHEAD_BYTES: usize = 24;
/// After this many responses or bytes of a member, the clients' connections have their turn.
const RESPONSES_AT_ONCE: usize = 16;
const BYTES_AT_ONCE: usize = 128 << 10;

/// Watches of different kinds never share a stream.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// Starts at the current revision.
    Live,
    /// Starts in the past. A member reports no progress on a stream until all of it has caught up.
    History,
    /// Has a stream of its own.
    Isolated,
}

type Key = (Option<HeaderValue>, Kind);
/// The stream that takes new watches, for each token and kind.
pub(crate) type Streams = Shared<Key, RefCell<Weak<Stream>>>;
type Responses = mpsc::Sender<Box<WatchResponse>>;

/// A watch at a member. Dropping it cancels it.
pub(crate) struct Watch {
    stream: Rc<Stream>,
    /// [`NO_ID`] until the member has created it.
    id: Rc<Cell<i64>>,
    responses: mpsc::Receiver<Box<WatchResponse>>,
}

/// Why a watch has ended.
#[derive(Clone)]
pub(crate) struct Failure {
    pub status: Status,
    /// Whether another watch of the stream may be the cause.
    pub is_shared: bool,
}

impl Watch {
    /// Creates a watch, and waits for the member's first response.
    pub(crate) async fn open(
        proxy: &Proxy,
        metadata: &Metadata,
        kind: Kind,
        request: WatchCreateRequest,
    ) -> Result<(Watch, WatchResponse), Failure> {
        let bytes = request.encoded_len() + WATCH_OVERHEAD_BYTES;
        let stream = Stream::with_capacity(proxy, metadata, kind, bytes);
        // While it is full the stream is not read. Feeds never wait for clients, so that is brief.
        let (sender, responses) = mpsc::channel(RESPONSES_AT_ONCE);
        let id = Rc::new(Cell::new(NO_ID));
        let state = &stream.state;
        state.request_bytes.update(|sum| sum + bytes);
        state.creating.borrow_mut().push_back((id.clone(), sender));
        state.send(RequestUnion::CreateRequest(request));
        let mut watch = Watch {
            stream,
            id,
            responses,
        };
        let created = Box::pin(proxy.relay.observe(watch.next()));
        let Ok(first) = timeout(CREATE_TIMEOUT, created).await else {
            // The next attempt must not use a stream that hangs.
            watch.stream.state.request_bytes.set(REQUEST_BYTES_MAX);
            return Err(Failure {
                status: Status::from(&error::TIMEOUT),
                is_shared: false,
            });
        };
        Ok((watch, first?))
    }

    /// The next response. Cancel safe.
    pub(crate) async fn next(&mut self) -> Result<WatchResponse, Failure> {
        match self.responses.recv().await {
            Some(response) => Ok(*response),
            None => Err(Failure {
                status: self
                    .stream
                    .state
                    .failure
                    .borrow()
                    .clone()
                    .unwrap_or_else(ended),
                is_shared: self.stream.is_shared.get(),
            }),
        }
    }

    /// Asks for a response with [`NO_ID`]. The member may never send it.
    pub(crate) fn request_progress(&self) {
        let state = &self.stream.state;
        state.progress.borrow_mut().wanted.insert(self.id.get());
        state.wake_writer.notify_one();
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        // Also after a compaction: etcd keeps such a watch, and reports no progress beside it.
        self.stream.state.cancel(self.id.get());
    }
}

/// A watch stream to a member. It ends with its last watch.
pub(crate) struct Stream {
    state: Rc<State>,
    is_shared: Cell<bool>,
    task: AbortHandle,
    _entry: Rc<Entry<Key, RefCell<Weak<Stream>>>>,
}

impl Stream {
    /// A stream that can take a watch whose requests have `bytes`.
    fn with_capacity(proxy: &Proxy, metadata: &Metadata, kind: Kind, bytes: usize) -> Rc<Stream> {
        let key = (metadata.token.clone(), kind);
        let entry = proxy.watches.streams.get(key, RefCell::default);
        let current = entry.borrow().upgrade();
        if let Some(stream) = current.filter(|stream| stream.state.accepts(kind, bytes)) {
            stream.is_shared.set(true);
            return stream;
        }
        let state = Rc::<State>::default();
        let task = spawn_local(state.clone().run(proxy.relay.clone(), metadata.clone()));
        let stream = Rc::new(Stream {
            state,
            is_shared: Cell::new(false),
            task: task.abort_handle(),
            _entry: entry.clone(),
        });
        entry.replace(Rc::downgrade(&stream));
        stream
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The part of a stream that its watches share with its task.
#[derive(Default)]
struct State {
    /// Unsent creations and cancellations, bounded by [`REQUEST_BYTES_MAX`].
    requests: RefCell<VecDeque<RequestUnion>>,
    request_bytes: Cell<usize>,
    wake_writer: Notify,
    /// Watches that wait for their id, in the order of their requests.
    creating: RefCell<VecDeque<(Rc<Cell<i64>>, Responses)>>,
    watches: RefCell<BTreeMap<i64, Responses>>,
    progress: RefCell<Progress>,
    failure: RefCell<Option<Status>>,
}

/// Progress requests. One is in flight at a time, so that no watch gets a revision from before it asked.
#[derive(Default)]
struct Progress {
    /// Watches that wait for the next request.
    wanted: BTreeSet<i64>,
    /// Watches that get the next response.
    asked: BTreeSet<i64>,
    /// When the request in flight is given up.
    deadline: Option<Instant>,
    unanswered: usize,
}

impl Progress {
    /// Returns a request if one is due.
    fn begin(&mut self, now: Instant) -> Option<RequestUnion> {
        self.deadline.take_if(|deadline| *deadline <= now);
        if self.deadline.is_some() || self.wanted.is_empty() {
            return None;
        }
        self.asked.append(&mut self.wanted);
        self.deadline = Some(now + PROGRESS_TIMEOUT);
        self.unanswered += 1;
        Some(RequestUnion::ProgressRequest(WatchProgressRequest {}))
    }

    /// Returns the watches that a response is for.
    fn finish(&mut self) -> BTreeSet<i64> {
        self.deadline = None;
        self.unanswered = self.unanswered.saturating_sub(1);
        std::mem::take(&mut self.asked)
    }
}

impl State {
    fn accepts(&self, kind: Kind, bytes: usize) -> bool {
        let may_share = match kind {
            Kind::Live => true,
            // A late progress response would overtake the history of the new watch.
            Kind::History => self.progress.borrow().unanswered == 0,
            Kind::Isolated => false,
        };
        may_share
            && self.failure.borrow().is_none()
            && self.request_bytes.get() + bytes <= REQUEST_BYTES_MAX
    }

    fn send(&self, request: RequestUnion) {
        self.requests.borrow_mut().push_back(request);
        self.wake_writer.notify_one();
    }

    fn cancel(&self, watch_id: i64) {
        if self.watches.borrow_mut().remove(&watch_id).is_some() {
            self.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
        }
    }

    async fn run(self: Rc<Self>, relay: Arc<Relay>, metadata: Metadata) {
        let request_union = self.requests.borrow_mut().pop_front();
        let first = WatchRequest { request_union }.encode_to_vec();
        let Err(status) = match Box::pin(relay.stream(Method::Watch, &metadata, &first)).await {
            Ok(call) => {
                let sender = call.sender();
                tokio::select! {
                    failed = self.read(call) => failed,
                    never = self.write(sender) => never,
                }
            }
            Err(status) => Err(status),
        };
        self.failure.replace(Some(status));
        self.creating.take();
        self.watches.take();
    }

    async fn write(&self, sender: Sender) -> ! {
        loop {
            let queued = self.requests.borrow_mut().pop_front();
            let request_union = queued.or_else(|| self.progress.borrow_mut().begin(Instant::now()));
            let deadline = self.progress.borrow().deadline;
            if request_union.is_some() {
                sender.send(&WatchRequest { request_union }).await;
            } else if let Some(deadline) = deadline {
                let _ = timeout_at(deadline, self.wake_writer.notified()).await;
            } else {
                self.wake_writer.notified().await;
            }
        }
    }

    async fn read(&self, mut call: Relayed) -> Result<!, Status> {
        let (mut responses, mut bytes) = (0, 0);
        loop {
            let message = call.next().await?.ok_or_else(ended)?;
            (responses, bytes) = (responses + 1, bytes + message.len());
            let response: Box<WatchResponse> = Box::new(frame::decode(message)?);
            if response.created {
                self.created(response)?;
            } else if response.watch_id == NO_ID {
                let asked = self.progress.borrow_mut().finish();
                self.wake_writer.notify_one();
                for id in asked {
                    self.deliver(id, response.clone()).await;
                }
            } else {
                self.deliver(response.watch_id, response).await;
            }
            if responses >= RESPONSES_AT_ONCE || bytes >= BYTES_AT_ONCE {
                (responses, bytes) = (0, 0);
                yield_now().await;
            }
        }
    }

    fn created(&self, response: Box<WatchResponse>) -> Result<(), Status> {
        let Some((id, sender)) = self.creating.borrow_mut().pop_front() else {
            return Err(Status::internal(
                "the member created a watch that was not requested",
            ));
        };
        if !response.canceled {
            id.set(response.watch_id);
            self.watches.borrow_mut().insert(id.get(), sender.clone());
        }
        // The queue is empty, so this fails only if the watch was dropped meanwhile.
        if sender.try_send(response).is_err() {
            self.cancel(id.get());
        }
        Ok(())
    }

    /// Discards the response if its watch was dropped.
    async fn deliver(&self, id: i64, response: Box<WatchResponse>) {
        let sender = self.watches.borrow().get(&id).cloned();
        if let Some(sender) = sender {
            let _ = sender.send(response).await;
        }
    }
}

fn ended() -> Status {
    Status::new(Code::Unavailable, "the member closed the watch")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_progress_response_is_only_for_watches_that_asked_before_its_request() {
        let (mut progress, now) = (Progress::default(), Instant::now());
        progress.wanted.extend([1, 2]);
        assert!(progress.begin(now).is_some());
        progress.wanted.insert(3);
        assert!(progress.begin(now).is_none());
        assert_eq!(progress.finish(), BTreeSet::from([1, 2]));
        assert!(progress.begin(now).is_some());
        assert_eq!(progress.finish(), BTreeSet::from([3]));
        assert!(progress.begin(now).is_none());
    }

    #[test]
    fn history_is_not_requested_while_a_progress_response_may_still_arrive() {
        let (state, now) = (State::default(), Instant::now());
        for at in [now, now + PROGRESS_TIMEOUT] {
            state.progress.borrow_mut().wanted.insert(1);
            assert!(state.progress.borrow_mut().begin(at).is_some());
        }
        for is_accepted in [false, true] {
            state.progress.borrow_mut().finish();
            assert_eq!(state.accepts(Kind::History, 1), is_accepted);
            assert!(state.accepts(Kind::Live, 1));
        }
    }
}
