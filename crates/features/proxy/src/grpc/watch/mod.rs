//! Serves watch streams. Watchers that ask for the same events with the same token form a [`group`],
//! and share a [`feed`]: one watch at a member. Feeds share the streams of [`upstream`].
//!
//! ```text
//! member ──> feed ──one encoded batch──> the outbox of each stream ──> client
//! ```
//!
//! A watcher always knows the first revision that it lacks. If its feed fails or its [`outbox`] is
//! full, it leaves the feed, and later joins one that has not passed that revision. So no event is
//! lost, and no client waits for another.
//!
//! A stream owns its watchers, and they own their feeds. Everything else has weak references.

mod feed;
mod group;
mod outbox;
mod upstream;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::stream;
use proto::error::{self, WATCH_REASON_DUPLICATE_ID};
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchRequest, WatchResponse};
use transport::grpc::body::Frames;
use transport::grpc::frame;
use transport::grpc::metadata::Metadata;
use transport::grpc::status::Status;
use transport::metrics::Counter;

use super::{Proxy, Requests};
use feed::Feed;
use group::{Group, Groups};
use outbox::{Batch, Outbox};

/// Watchers of all clients. More are refused.
const WATCHERS_MAX: u64 = 1 << 20;
/// Requests of a stream that are read before other streams have their turn.
const REQUESTS_AT_ONCE: usize = 64;
/// The id in an answer that is for no watcher, or for all.
const NO_ID: i64 = -1;

/// The watches of all clients.
#[derive(Default)]
pub(crate) struct Watches {
    groups: Groups,
    streams: upstream::Streams,
    /// The last header of a member, for answers of the proxy itself.
    header: Cell<ResponseHeader>,
    pub watchers: Cell<u64>,
    pub feeds: Cell<u64>,
    /// Messages that members did not have to send.
    pub coalesced: Counter,
    pub fell_behind: Counter,
}

struct Watcher {
    id: i64,
    group: Rc<Group>,
    outbox: Rc<Outbox>,
    /// `None` while it waits for one.
    feed: RefCell<Option<Rc<Feed>>>,
    /// It needs no event below this revision. 0: from now on, and not created yet.
    start: Cell<i64>,
    state: Cell<State>,
    progress: Cell<Progress>,
    progress_notify: bool,
    fragment: bool,
}

#[derive(Clone, Copy, PartialEq)]
enum State {
    Creating,
    Refused,
    Watching,
    /// By the member. The client keeps the id until it cancels, too.
    Canceled,
}

/// The state of a client's request for progress.
#[derive(Clone, Copy, PartialEq)]
enum Progress {
    None,
    Wanted,
    /// The feed has asked the member after the client did.
    Asked,
    /// As `Asked`, and the client has asked again since.
    WantedAgain,
}

impl Watcher {
    fn set_state(&self, state: State) {
        let was_watching = self.state.replace(state) == State::Watching;
        let count = &self.outbox.watchers;
        count.set(count.get() + usize::from(state == State::Watching) - usize::from(was_watching));
    }

    /// Leaves the feed, having got all events below `next`.
    fn leave(&self, next: i64) {
        self.start.set(self.start.get().max(next));
        self.feed.take();
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.set_state(State::Canceled);
        let count = &self.group.proxy.watches.watchers;
        count.set(count.get() - 1);
    }
}

/// Serves a watch stream.
pub(crate) fn serve(proxy: Rc<Proxy>, metadata: Metadata, requests: Requests) -> Frames {
    let mut watch = Stream {
        outbox: Rc::new(Outbox::new(
            metadata.wants_leader,
            proxy.options.send_bytes_max,
        )),
        proxy,
        token: metadata.token,
        requests: Some(requests),
        watchers: BTreeMap::new(),
        creating: None,
        next_id: 0,
    };
    Box::pin(stream::poll_fn(move |cx| watch.poll(cx).map(Some)))
}

struct Stream {
    proxy: Rc<Proxy>,
    token: Option<http::HeaderValue>,
    /// `None` after the client has closed its direction. This does not end its watchers.
    requests: Option<Requests>,
    outbox: Rc<Outbox>,
    watchers: BTreeMap<i64, Rc<Watcher>>,
    /// Later requests wait for it, because clients match answers by their order.
    creating: Option<Rc<Watcher>>,
    next_id: i64,
}

impl Stream {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Bytes, Status>> {
        if let Err(why) = self.poll_requests(cx) {
            return Poll::Ready(Err(why));
        }
        self.outbox.poll_take(cx)
    }

    fn poll_requests(&mut self, cx: &mut Context<'_>) -> Result<(), Status> {
        if let Some(watcher) = self
            .creating
            .take_if(|watcher| watcher.state.get() != State::Creating)
            && watcher.state.get() != State::Refused
        {
            self.next_id += i64::from(watcher.id == self.next_id);
            self.watchers.insert(watcher.id, watcher);
        }
        for _ in 0..REQUESTS_AT_ONCE {
            let is_ready = self.creating.is_none() && !self.outbox.is_full();
            let Some(requests) = self.requests.as_mut().filter(|_| is_ready) else {
                return Ok(());
            };
            match requests.as_mut().poll_next(cx)? {
                Poll::Pending => return Ok(()),
                Poll::Ready(None) => self.requests = None,
                Poll::Ready(Some(request)) => self.handle(frame::decode(request)?),
            }
        }
        cx.waker().wake_by_ref();
        Ok(())
    }

    fn handle(&mut self, request: WatchRequest) {
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => {
                if let Err(reason) = self.create(create) {
                    let refusal = WatchResponse {
                        created: true,
                        cancel_reason: reason.to_owned(),
                        ..self.canceled()
                    };
                    self.outbox.push(NO_ID, &Batch::new(refusal));
                }
            }
            Some(RequestUnion::CancelRequest(cancel)) => self.cancel(cancel.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => {
                for watcher in self.watchers.values() {
                    watcher.progress.update(|progress| match progress {
                        Progress::None | Progress::Wanted => Progress::Wanted,
                        Progress::Asked | Progress::WantedAgain => Progress::WantedAgain,
                    });
                    watcher
                        .feed
                        .borrow()
                        .iter()
                        .for_each(|feed| feed.ask_for_progress());
                }
            }
            None => {}
        }
    }

    fn cancel(&mut self, id: i64) {
        if self.watchers.remove(&id).is_some() {
            self.outbox.push(id, &Batch::new(self.canceled()));
        }
    }

    fn canceled(&self) -> WatchResponse {
        WatchResponse {
            header: Some(self.proxy.watches.header.get()),
            canceled: true,
            ..Default::default()
        }
    }

    fn create(&mut self, request: WatchCreateRequest) -> Result<(), &'static str> {
        let count = &self.proxy.watches.watchers;
        if request.start_revision < 0 {
            return Err(error::COMPACTED.text);
        }
        if request.watch_id != 0 && self.watchers.contains_key(&request.watch_id) {
            return Err(WATCH_REASON_DUPLICATE_ID);
        }
        if count.get() >= WATCHERS_MAX {
            return Err(error::TOO_MANY_REQUESTS.text);
        }
        count.set(count.get() + 1);
        while self.watchers.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        let watcher = Rc::new(Watcher {
            id: if request.watch_id == 0 {
                self.next_id
            } else {
                request.watch_id
            },
            group: group::of(&self.proxy, self.token.as_ref(), &request),
            outbox: self.outbox.clone(),
            feed: RefCell::new(None),
            start: Cell::new(request.start_revision),
            state: Cell::new(State::Creating),
            progress: Cell::new(Progress::None),
            progress_notify: request.progress_notify,
            fragment: request.fragment,
        });
        group::admit(&watcher);
        self.creating = Some(watcher);
        Ok(())
    }
}
