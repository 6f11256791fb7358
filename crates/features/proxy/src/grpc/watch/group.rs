//! Finds a feed for each watcher that has none.
//!
//! The member decides about every watcher. For all that wait, the group opens one watch from now on.
//! Its first answer has the present revision, or the refusal. If an older feed serves the watchers as
//! well, the new watch is closed again.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::time::Duration;

use http::HeaderValue;
use prost::Message as _;
use proto::error::Code;
use proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use tokio::time::sleep;
use transport::grpc::metadata::Metadata;
use transport::grpc::status::Status;

use super::feed::Feed;
use super::outbox::Batch;
use super::upstream::{Failure, Kind, Watch};
use super::{NO_ID, State, Watcher};
use crate::grpc::shared::{Entry, Shared};
use crate::grpc::{Proxy, namespace};

/// Pause after a watch has failed.
const PAUSE: Duration = Duration::from_millis(250);

/// The token and the encoded request.
type Key = (Option<HeaderValue>, Vec<u8>);
pub(crate) type Groups = Shared<Key, Watchers>;
pub(crate) type Group = Entry<Key, Watchers>;

/// The watchers of the same events, for the same token.
pub(crate) struct Watchers {
    pub proxy: Rc<Proxy>,
    metadata: Metadata,
    request: WatchCreateRequest,
    /// Oldest first.
    feeds: RefCell<Vec<Weak<Feed>>>,
    waiting: RefCell<Vec<Weak<Watcher>>>,
    is_admitting: Cell<bool>,
    has_failed: Cell<bool>,
    /// Whether its watches get streams of their own.
    is_isolated: Cell<bool>,
}

/// The group for a client's request.
pub(crate) fn of(
    proxy: &Rc<Proxy>,
    token: Option<&HeaderValue>,
    request: &WatchCreateRequest,
) -> Rc<Group> {
    let mut request = WatchCreateRequest {
        start_revision: 0,
        watch_id: 0,
        progress_notify: true,
        fragment: false,
        ..request.clone()
    };
    namespace::add(
        proxy.options.namespace.as_bytes(),
        &mut request.key,
        &mut request.range_end,
    );
    let key = (token.cloned(), request.encode_to_vec());
    proxy.watches.groups.get(key, || {
        let mut metadata = Metadata::default();
        metadata.token = token.cloned();
        // A member that is cut off would be silent for ever.
        metadata.wants_leader = true;
        Watchers {
            proxy: proxy.clone(),
            metadata,
            request,
            feeds: RefCell::default(),
            waiting: RefCell::default(),
            is_admitting: Cell::new(false),
            has_failed: Cell::new(false),
            is_isolated: Cell::new(false),
        }
    })
}

/// Lets a watcher wait for a feed.
pub(crate) fn admit(watcher: &Rc<Watcher>) {
    let group = &watcher.group;
    group.waiting.borrow_mut().push(Rc::downgrade(watcher));
    if !group.is_admitting.replace(true) {
        tokio::task::spawn_local(admit_all(group.clone()));
    }
}

async fn admit_all(group: Rc<Group>) {
    loop {
        if group.has_failed.take() {
            sleep(PAUSE).await;
        }
        // Watchers that come later need a later revision.
        let waiting = group.waiting.take();
        if waiting.iter().all(|watcher| watcher.strong_count() == 0) {
            return group.is_admitting.set(false);
        }
        let opened = Box::pin(group.open(0)).await;
        let waiting = waiting.iter().filter_map(Weak::upgrade);
        match opened {
            Ok((_, refusal)) if refusal.canceled => refuse(waiting, refusal),
            Ok((call, created)) => place(&group, waiting, call, created),
            Err(why) => group.fail(waiting, &why, true),
        }
    }
}

fn place(
    group: &Rc<Group>,
    watchers: impl Iterator<Item = Rc<Watcher>>,
    call: Watch,
    created: WatchResponse,
) {
    let header = created.header.unwrap_or_default();
    group.proxy.watches.header.set(header);
    let created = Batch::new(created);
    let _newest = Feed::start(group, header.revision + 1, Some(call));
    let mut feeds = group.feeds();
    for watcher in watchers {
        if watcher.state.get() == State::Creating {
            watcher.set_state(State::Watching);
            watcher.outbox.push(watcher.id, &created);
        }
        if watcher.start.get() == 0 {
            watcher.start.set(header.revision + 1);
        }
        let start = watcher.start.get();
        let usable = || feeds.iter().filter(|feed| feed.next.get() <= start);
        let live = usable().find(|feed| feed.is_live.get());
        match live.or_else(|| usable().max_by_key(|feed| feed.next.get())) {
            Some(feed) => feed.add(&watcher),
            None => {
                let feed = Feed::start(group, start, None);
                feed.add(&watcher);
                feeds.push(feed);
            }
        }
    }
}

/// Passes on a member's refusal to create a watch.
pub(crate) fn refuse(watchers: impl Iterator<Item = Rc<Watcher>>, refusal: WatchResponse) {
    let why = format!("the watch can't be resumed: {}", refusal.cancel_reason);
    let refusal = Batch::new(refusal);
    for watcher in watchers {
        if watcher.state.get() == State::Creating {
            watcher.set_state(State::Refused);
            watcher.outbox.push(NO_ID, &refusal);
        } else {
            // Its token may have expired. After this status clients watch again, with a new one.
            watcher
                .outbox
                .fail(Status::new(Code::Unavailable, why.clone()));
        }
    }
}

impl Watchers {
    /// Opens a watch at a member, and waits for its first answer.
    pub(crate) async fn open(
        &self,
        start_revision: i64,
    ) -> Result<(Watch, WatchResponse), Failure> {
        let create = WatchCreateRequest {
            start_revision,
            ..self.request.clone()
        };
        let kind = match start_revision {
            _ if self.is_isolated.get() => Kind::Isolated,
            0 => Kind::Live,
            _ => Kind::History,
        };
        Watch::open(&self.proxy, &self.metadata, kind, create).await
    }

    /// Lets watchers try again after a failure, or ends their streams. `is_new`: the watch could not
    /// even be opened.
    pub(crate) fn fail(
        &self,
        watchers: impl Iterator<Item = Rc<Watcher>>,
        failure: &Failure,
        is_new: bool,
    ) {
        let why = &failure.status;
        tracing::debug!(error = %why.message, "an upstream watch failed");
        self.has_failed.set(true);
        if failure.is_shared && why.code == Code::ResourceExhausted {
            // An oversized response ends the whole stream. On separate streams only its watch fails.
            self.is_isolated.set(true);
            return watchers.for_each(|watcher| admit(&watcher));
        }
        // A member that stops cancels its calls.
        let may_pass = matches!(why.code, Code::Unavailable | Code::Canceled);
        for watcher in watchers {
            // A client that requires a leader must learn that none can be reached.
            if !may_pass || (is_new && watcher.outbox.wants_leader) {
                watcher.outbox.fail(why.clone());
            } else {
                admit(&watcher);
            }
        }
    }

    pub(crate) fn feeds(&self) -> Vec<Rc<Feed>> {
        self.feeds
            .borrow()
            .iter()
            .filter_map(Weak::upgrade)
            .collect()
    }

    pub(crate) fn add_feed(&self, feed: &Rc<Feed>) {
        let mut feeds = self.feeds.borrow_mut();
        feeds.retain(|feed| feed.strong_count() > 0);
        feeds.push(Rc::downgrade(feed));
    }
}
