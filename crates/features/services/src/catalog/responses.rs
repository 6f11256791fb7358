//! Shares the catalog's responses between requests, and bounds their memory.
//!
//! A response is written once for each change. A large one is written and sent in slices, between which
//! waiting DNS queries are answered.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::stream;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};
use tokio::task::{JoinSet, spawn_local, yield_now};
use tokio::time::{sleep, timeout};
use transport::grpc::body::Body;

use super::cache::Cache;
use super::document::{self, Document, Written};
use super::{Refusal, served, unavailable};
use crate::shared_mirror::SharedMirror;

/// Time for which a request waits for the memory of responses that their clients have not read yet.
const BUSY_MAX: Duration = Duration::from_secs(5);
/// A response is dropped if no request has used it for this long.
const KEPT_FOR: Duration = Duration::from_secs(1);
/// The cache takes this share of the directory's memory, but at least these bytes. One response may
/// exceed that.
const KEPT_SHARE: usize = 32;
const KEPT_BYTES_MIN: usize = 256 << 10;
/// The bytes that are sent at once.
pub(super) const PART_BYTES: usize = 128 << 10;
/// Work on responses is interrupted for DNS at most this often.
const URGENT_GAP: Duration = Duration::from_micros(40);

pub(super) struct Responses {
    mirror: Rc<SharedMirror>,
    /// Does the work that must not wait for the catalog.
    urgent: Box<dyn Fn()>,
    urgent_at: Cell<Instant>,
    cache: RefCell<Cache>,
    is_sweeping: Cell<bool>,
    /// One large response of single services is written at a time, and one of all.
    lanes: [Mutex<()>; 2],
    unsent: Arc<Semaphore>,
    /// All permits of `unsent`, including those in use.
    unsent_max: Cell<usize>,
}

impl Responses {
    pub(super) fn new(mirror: Rc<SharedMirror>, urgent: Box<dyn Fn()>) -> Rc<Responses> {
        Rc::new(Responses {
            mirror,
            urgent,
            urgent_at: Instant::now().into(),
            cache: RefCell::default(),
            is_sweeping: Cell::new(false),
            lanes: Default::default(),
            unsent: Arc::new(Semaphore::new(0)),
            unsent_max: Cell::new(0),
        })
    }

    pub(super) fn is_memory_tight(&self) -> bool {
        self.unsent.available_permits() + self.cache.borrow().bytes() < self.unsent_max.get() / 2
    }

    pub(super) fn do_urgent_work(&self) {
        if self.urgent_at.get().elapsed() >= URGENT_GAP {
            (self.urgent)();
            self.urgent_at.set(Instant::now());
        }
    }

    pub(super) async fn pause(&self) {
        self.do_urgent_work();
        yield_now().await;
    }

    /// The response to `request`, as of `version` of the directory or later.
    pub(super) async fn get(
        self: &Rc<Self>,
        request: String,
        version: u64,
        mut document: Box<dyn Document>,
    ) -> Result<Written, Refusal> {
        if let Some(written) = self.cached(&request, version) {
            return Ok(written);
        }
        if document::is_small(&*document, &*served(&self.mirror)?) {
            return self.write(request, &mut *document).await;
        }

        // In a task, because a connection can pause its request, which would then block the lane.
        let (responses, mut task) = (self.clone(), JoinSet::new());
        task.spawn_local(async move {
            let _lane = responses.lanes[usize::from(document.services().is_none())]
                .lock()
                .await;
            match responses.cached(&request, version) {
                Some(written) => Ok(written),
                None => responses.write(request, &mut *document).await,
            }
        });
        let outcome = timeout(BUSY_MAX, task.join_next())
            .await
            .map_err(|_| busy())?;
        let outcome = outcome.expect("it has one task");
        outcome.unwrap_or_else(|why| Err(unavailable(&why.to_string())))
    }

    fn cached(&self, request: &str, version: u64) -> Option<Written> {
        self.cache.borrow_mut().get(request, version)
    }

    async fn write(
        self: &Rc<Self>,
        request: String,
        document: &mut dyn Document,
    ) -> Result<Written, Refusal> {
        self.cache.borrow_mut().remove(&request);
        self.wait_for_room().await?;
        let written = document::write(
            document,
            || served(&self.mirror),
            async || self.pause().await,
        );
        let mut written = written.await?;
        written.body = self.count(written.body).await?;
        self.keep(request, written.clone());
        Ok(written)
    }

    fn keep(self: &Rc<Self>, request: String, written: Written) {
        let used = self.mirror.state().directory().used();
        let bytes_max = (used / KEPT_SHARE).max(KEPT_BYTES_MIN);
        self.cache.borrow_mut().insert(request, written, bytes_max);

        if !self.is_sweeping.replace(true) {
            let responses = self.clone();
            spawn_local(async move {
                while responses.cache.borrow().bytes() > 0 {
                    sleep(KEPT_FOR).await;
                    responses.cache.borrow_mut().sweep();
                }
                responses.is_sweeping.set(false);
            });
        }
    }

    /// Call it before a response is written, so that few wait in [`Responses::count`].
    pub(super) async fn wait_for_room(&self) -> Result<(), Refusal> {
        self.reserve(1).await.map(drop)
    }

    /// Returns a body that counts against the memory for responses until its last user drops it.
    pub(super) async fn count(&self, body: Bytes) -> Result<Bytes, Refusal> {
        let _permit = self.reserve(body.len()).await?;
        Ok(Bytes::from_owner(Unsent { body, _permit }))
    }

    async fn reserve(&self, bytes: usize) -> Result<OwnedSemaphorePermit, Refusal> {
        let bytes = u32::try_from(bytes.min(self.resize_unsent())).unwrap_or(u32::MAX);
        if let Ok(permit) = self.unsent.clone().try_acquire_many_owned(bytes) {
            return Ok(permit);
        }
        self.cache.take();
        let permit = timeout(BUSY_MAX, self.unsent.clone().acquire_many_owned(bytes)).await;
        permit.ok().and_then(Result::ok).ok_or_else(busy)
    }

    /// Moves the memory for responses toward the current limit, and returns it. Only free permits
    /// can be removed.
    fn resize_unsent(&self) -> usize {
        let (size, wanted) = (self.unsent_max.get(), self.mirror.limits.get().unsent_bytes);
        let added = wanted.saturating_sub(size);
        self.unsent.add_permits(added);
        let removed = self.unsent.forget_permits(size.saturating_sub(wanted));
        self.unsent_max.set(size + added - removed);
        wanted
    }

    /// Sends a large body in parts.
    pub(super) fn body(self: &Rc<Self>, whole: Bytes) -> Body {
        if whole.len() <= PART_BYTES {
            return Body::Full(Some(whole));
        }
        let parts = stream::unfold((self.clone(), whole), async |(responses, mut rest)| {
            if rest.is_empty() {
                return None;
            }
            responses.pause().await;
            let part = rest.split_to(rest.len().min(PART_BYTES));
            Some((Ok(part), (responses, rest)))
        });
        Body::Parts(Box::pin(parts))
    }
}

fn busy() -> Refusal {
    unavailable("too many unread responses are pending")
}

struct Unsent {
    body: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}
