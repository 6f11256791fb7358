//! Connects the watch streams of one connection thread with the hubs.
//!
//! Hubs run on their own threads and know a stream by its number. Every connection thread has a
//! [`Mailbox`], where hubs post deliveries in batches with one wake-up, and [`Streams`], the
//! streams of its connections. A stream uses the same hub until it ends, so its messages keep their
//! order.
//!
//! ```text
//! 63    56 55                          0
//! +-------+-----------------------------+
//! | shard | number of the stream        |
//! +-------+-----------------------------+
//! ```
//!
//! The hub limits the waiting messages: a stream gets no more than `Limits::stream_messages` and
//! `Limits::stream_bytes` until it returns credit. Larger messages get a [`CreditGuard`], and earn
//! their credit only once they have been sent. Credit is returned in batches, because waking a hub
//! for each message would cost more than the message. It is returned at once when a quarter of the
//! budget has accumulated, and otherwise soon after by [`Streams::return_credit`], because a hub
//! that is short of memory serves only streams with no outstanding credit.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use proto::error::{self, RpcError};
use proto::etcdserverpb::WatchCreateRequest;
use replica::watch::{self, AccessCheck, Input, Message, StreamId};
use tokio::sync::Notify;
use transport::Caller;

use super::hubs::{HubInput, Hubs};

/// Message from a hub to a stream.
#[derive(Debug)]
pub enum Delivery {
    Message(Message),
    /// The hub has ended the stream, because its client does not read.
    Overrun,
    /// The client does not read, and other streams need the memory of its messages. Its connection
    /// is closed.
    Stalled,
}

/// Messages for the watch streams of one connection thread.
pub type Mailbox = super::mailbox::Mailbox<(StreamId, Delivery)>;

/// Takes the effects of a watch hub.
pub type Sink = Arc<dyn Fn(Vec<watch::Effect>) + Send + Sync>;

/// Passes the effects of a watch hub to the threads that own the streams.
pub fn sink(mailboxes: Vec<Arc<Mailbox>>) -> Sink {
    Arc::new(move |effects| {
        let mut sorted: Vec<Vec<_>> = mailboxes.iter().map(|_| Vec::new()).collect();
        for effect in effects {
            match effect {
                watch::Effect::Deliver(stream, message) => {
                    sorted[shard_of(stream)].push((stream, Delivery::Message(message)));
                }
                watch::Effect::Overrun(stream) => {
                    sorted[shard_of(stream)].push((stream, Delivery::Overrun))
                }
                watch::Effect::Stalled(stream) => {
                    sorted[shard_of(stream)].push((stream, Delivery::Stalled));
                }
                watch::Effect::WantsTurn => {}
            }
        }

        for (deliveries, mailbox) in sorted.into_iter().zip(&mailboxes) {
            if !deliveries.is_empty() {
                mailbox.post(deliveries);
            }
        }
    })
}

/// Number of the thread that a stream belongs to.
pub fn shard_of(stream: StreamId) -> usize {
    (stream.0 >> SHARD_SHIFT) as usize
}

const SHARD_SHIFT: u32 = 56;
/// Credit is returned at once when this much has accumulated: a quarter of the hub's default
/// budget.
const OWED_MESSAGES_MAX: usize = 32;
const OWED_BYTES_MAX: usize = 1 << 20;
/// Credit is returned after this time at the latest.
const OWED_FOR: Duration = Duration::from_millis(20);

/// A stream's requests wait while more messages than these limits are queued, or are taken but
/// unsent. Even with a full inbox and the hub's current batch, the total then stays below
/// `Limits::stream_answers`.
const QUEUED_MAX: usize = 32;
const LENT_MAX: usize = 512;

/// Messages that total at least this size get a [`CreditGuard`]. Smaller ones count as sent at
/// once, unless the connection still has unsent bytes.
const GUARDED_BYTES_MIN: usize = 4 << 10;

type Repayments = super::mailbox::Mailbox<(StreamId, Owed)>;

/// The watch streams of one connection thread.
pub struct Streams {
    shard: u64,
    hubs: Arc<Hubs>,
    mailbox: Arc<Mailbox>,
    state: RefCell<State>,
    /// Notified when a stream begins to owe credit.
    owing: Notify,
    /// Credit released by dropped [`CreditGuard`]s.
    repayments: Arc<Repayments>,
}

#[derive(Default)]
struct State {
    open: BTreeMap<StreamId, Queue>,
    /// Streams that owe credit. May contain a stream twice, or one that has ended.
    owing: Vec<StreamId>,
    /// Whether the member is stopping, in which case new streams end at once.
    is_closing: bool,
    /// Number of streams opened so far. Their numbers are never reused.
    count: u64,
}

struct Queue {
    caller: Rc<Caller>,
    messages: VecDeque<Message>,
    /// Error that ends the stream after its messages are taken.
    end: Option<&'static RpcError>,
    waker: Option<Waker>,
    hub: usize,
    owed: Owed,
    /// Messages whose [`CreditGuard`] has not returned their credit yet.
    lent: usize,
}

/// Credit that was not returned to the hub yet.
#[derive(Clone, Copy, Debug, Default)]
struct Owed {
    messages: usize,
    bytes: usize,
}

impl Queue {
    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

impl Streams {
    /// `shard` is the number of the thread and of its mailbox. It must be below 256.
    pub fn new(shard: usize, hubs: Arc<Hubs>, mailbox: Arc<Mailbox>) -> Rc<Self> {
        assert!(
            shard < 256,
            "a stream's number has eight bits for the thread"
        );
        Rc::new(Streams {
            shard: shard as u64,
            hubs,
            mailbox,
            state: RefCell::default(),
            owing: Notify::new(),
            repayments: Arc::default(),
        })
    }

    /// Opens a stream. `merges`: its client prefers few messages to prompt ones.
    pub fn open(self: &Rc<Self>, caller: Rc<Caller>, merges: bool) -> Stream {
        let (id, hub) = {
            let state = &mut *self.state.borrow_mut();
            state.count += 1;
            let id = StreamId(self.shard << SHARD_SHIFT | state.count);
            let hub = self.hubs.assign(merges);
            let queue = Queue {
                caller,
                messages: VecDeque::new(),
                end: state.is_closing.then_some(&error::STOPPED),
                waker: None,
                hub,
                owed: Owed::default(),
                lent: 0,
            };
            state.open.insert(id, queue);
            (id, hub)
        };
        Stream {
            streams: self.clone(),
            id,
            hub,
            is_known: Cell::new(false),
            has_sent: Cell::new(false),
            held_up: None,
        }
    }

    /// Delivers the messages that the hubs post. Runs beside the connections of the thread, and
    /// never returns.
    pub async fn receive(self: Rc<Self>) {
        loop {
            self.deliver(self.mailbox.take().await);
        }
    }

    /// Passes deliveries to their streams. Drops those for streams that have ended.
    fn deliver(&self, deliveries: Vec<(StreamId, Delivery)>) {
        let state = &mut *self.state.borrow_mut();
        for (id, delivery) in deliveries {
            let Some(queue) = state.open.get_mut(&id) else {
                continue;
            };
            match delivery {
                Delivery::Message(message) => {
                    // Allocate a single slot: most streams never have a second message waiting.
                    if queue.messages.capacity() == 0 {
                        queue.messages.reserve_exact(1);
                    }
                    queue.messages.push_back(message);
                }
                Delivery::Overrun => queue.end = Some(&error::TOO_MANY_REQUESTS),
                Delivery::Stalled => {
                    tracing::warn!(
                        remote = queue.caller.address(),
                        reason = "the client is not reading its watch, and other watches need the memory",
                        "closed a connection"
                    );
                    queue.caller.disconnect();
                }
            }
            queue.wake();
        }
    }

    /// Returns collected credit to the hubs. Runs beside the connections of the thread, and never
    /// returns.
    pub async fn return_credit(&self) {
        let in_batches = async {
            loop {
                self.owing.notified().await;
                tokio::time::sleep(OWED_FOR).await;
                self.return_owed();
            }
        };
        let of_guards = async {
            loop {
                for (stream, owed) in self.repayments.take().await {
                    self.repay(stream, owed);
                }
            }
        };
        tokio::join!(in_batches, of_guards);
    }

    fn repay(&self, stream: StreamId, credit_guard: Owed) {
        let state = &mut *self.state.borrow_mut();
        if let Some(queue) = state.open.get_mut(&stream) {
            // The stream's requests may be waiting for this; see `Stream::is_behind`.
            if queue.lent > LENT_MAX {
                queue.wake();
            }
            queue.lent -= credit_guard.messages;
        }
        self.owe(state, stream, credit_guard);
    }

    /// Accumulates the credit for messages that have been sent.
    fn owe(&self, state: &mut State, stream: StreamId, sent: Owed) {
        let Some(queue) = state.open.get_mut(&stream) else {
            return;
        };
        if queue.owed.messages == 0 {
            state.owing.push(stream);
            self.owing.notify_one();
        }

        queue.owed.messages += sent.messages;
        queue.owed.bytes += sent.bytes;
        if queue.owed.messages >= OWED_MESSAGES_MAX || queue.owed.bytes >= OWED_BYTES_MAX {
            self.give_back(stream, queue.hub, std::mem::take(&mut queue.owed));
        }
    }

    fn return_owed(&self) {
        let state = &mut *self.state.borrow_mut();
        for stream in std::mem::take(&mut state.owing) {
            if let Some(queue) = state.open.get_mut(&stream) {
                let owed = std::mem::take(&mut queue.owed);
                self.give_back(stream, queue.hub, owed);
            }
        }
    }

    fn give_back(&self, stream: StreamId, hub: usize, owed: Owed) {
        let Owed { messages, bytes } = owed;
        if messages > 0 {
            self.hubs.get(hub).send(Input::Credit {
                stream,
                messages,
                bytes,
            });
        }
    }

    /// Wakes every stream, because permissions have changed.
    pub fn wake_all(&self) {
        for queue in self.state.borrow_mut().open.values_mut() {
            queue.wake();
        }
    }

    /// Ends every current and future stream, because the member is stopping.
    pub fn fail_all(&self) {
        self.state.borrow_mut().is_closing = true;
        for queue in self.state.borrow_mut().open.values_mut() {
            queue.end.get_or_insert(&error::STOPPED);
            queue.wake();
        }
    }

    /// Number of open streams.
    pub fn count(&self) -> usize {
        self.state.borrow().open.len()
    }
}

/// An open stream. Dropping it closes it at its hub.
pub struct Stream {
    streams: Rc<Streams>,
    id: StreamId,
    hub: usize,
    /// Whether the stream is open at its hub, which happens with its first request.
    is_known: Cell<bool>,
    /// Whether it has sent a request since the last [`Stream::poll_take`].
    has_sent: Cell<bool>,
    /// Ready when the hub's full inbox has room again.
    held_up: Option<Pin<Box<dyn Future<Output = ()>>>>,
}

/// Withholds flow-control credit for watch messages from their hub. Drop it once they have been
/// sent.
pub struct CreditGuard {
    repayments: Arc<Repayments>,
    stream: StreamId,
    owed: Owed,
}

impl Drop for CreditGuard {
    fn drop(&mut self) {
        self.repayments.post([(self.stream, self.owed)]);
    }
}

impl Stream {
    /// Ready when the hub's inbox has room for a request. Poll it before each request.
    pub fn poll_capacity(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let inbox = &self.streams.hubs.get(self.hub).inbox;
        if !inbox.has_capacity() {
            let held_up = self.held_up.get_or_insert_with(|| {
                let inbox = inbox.clone();
                Box::pin(async move { inbox.until_capacity().await })
            });
            ready!(held_up.as_mut().poll(cx));
        }
        self.held_up = None;
        Poll::Ready(())
    }

    /// Requests a watcher; see [`Input::Create`].
    pub fn create(
        &self,
        request: WatchCreateRequest,
        revision: i64,
        refusal: Option<Cow<'static, str>>,
    ) {
        self.send(Input::Create {
            stream: self.id,
            request: request.into(),
            revision,
            refusal,
        });
    }

    /// Lets the hub cancel watchers; see [`Input::Review`].
    pub fn review(&self, access_check: AccessCheck) {
        self.send(Input::Review {
            stream: self.id,
            access_check,
        });
    }

    /// Ends a watcher.
    pub fn cancel(&self, watch_id: i64) {
        self.send(Input::Cancel {
            stream: self.id,
            watch_id,
        });
    }

    /// Requests a progress message; see [`Input::Progress`].
    pub fn progress(&self, revision: i64) {
        self.send(Input::Progress {
            stream: self.id,
            revision,
        });
    }

    /// Informs the hub that the client is still reading a long message, which earns its credit only
    /// at its end. Otherwise the hub would consider the client stalled.
    pub fn report_reading(&self) {
        self.send(Input::Credit {
            stream: self.id,
            messages: 0,
            bytes: 0,
        });
    }

    /// The error that ends the stream once its messages are taken.
    pub fn end(&self) -> Option<&'static RpcError> {
        self.streams.state.borrow().open.get(&self.id)?.end
    }

    /// Whether so many messages wait for the client that its requests must wait too. When the
    /// backlog clears, the task that waits in [`Stream::poll_take`] is woken.
    pub fn is_behind(&self) -> bool {
        let state = self.streams.state.borrow();
        let queue = state.open.get(&self.id);
        queue.is_some_and(|queue| queue.messages.len() > QUEUED_MAX || queue.lent > LENT_MAX)
    }

    /// Takes messages for the transport: at least one, and more until they reach `bytes_max`
    /// together. Waits for the first one. `taken` must be empty.
    ///
    /// # Errors
    /// The reason why the stream has ended, after all earlier messages are taken.
    pub fn poll_take(
        &self,
        cx: &mut Context<'_>,
        bytes_max: usize,
        taken: &mut Vec<Message>,
    ) -> Poll<Result<Option<CreditGuard>, &'static RpcError>> {
        if self.has_sent.take() {
            self.receive_now();
        }

        let state = &mut *self.streams.state.borrow_mut();
        let queue = state
            .open
            .get_mut(&self.id)
            .expect("a stream is in the table until it is dropped");

        let mut bytes = 0;
        while bytes < bytes_max
            && let Some(message) = queue.messages.pop_front()
        {
            bytes += message.size();
            // Allocate a single slot, as in `Streams::deliver`.
            if taken.capacity() == 0 {
                taken.reserve_exact(1);
            }
            taken.push(message);
        }

        if taken.is_empty() {
            return match queue.end {
                Some(why) => Poll::Ready(Err(why)),
                None => {
                    queue.waker = Some(cx.waker().clone());
                    Poll::Pending
                }
            };
        }

        let messages = taken.len();
        let owed = Owed { messages, bytes };
        if bytes < GUARDED_BYTES_MIN && !queue.caller.has_unsent() {
            self.streams.owe(state, self.id, owed);
            return Poll::Ready(Ok(None));
        }

        queue.lent += messages;
        Poll::Ready(Ok(Some(CreditGuard {
            repayments: self.streams.repayments.clone(),
            stream: self.id,
            owed,
        })))
    }

    /// Empties the thread's mailbox now, because an idle hub responds at once. That saves a system
    /// call: the response is written together with the acknowledgement of the ping that gRPC
    /// clients send with a request.
    fn receive_now(&self) {
        if let Some(queue) = self.streams.state.borrow_mut().open.get_mut(&self.id) {
            // This stream's task is already running, and needs no wake-up.
            queue.waker = None;
        }
        self.streams.deliver(self.streams.mailbox.take_now());
    }

    fn send(&self, input: HubInput) {
        let hub = self.streams.hubs.get(self.hub);
        if !self.is_known.replace(true) {
            // Multiply by 2^32 divided by the golden ratio, so that consecutive numbers get very
            // different jitters.
            let jitter = (self.id.0 as u32).wrapping_mul(0x9e37_79b9);
            hub.send(Input::Open {
                stream: self.id,
                jitter,
            });
        }

        hub.send(input);
        self.has_sent.set(true);
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.streams.state.borrow_mut().open.remove(&self.id);
        if self.is_known.get() {
            self.send(Input::Close { stream: self.id });
        }
        self.streams.hubs.release(self.hub);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::calls::inbox::Inbox;

    fn caller() -> Rc<Caller> {
        Rc::new(Caller::new(transport::Protocols::Both, Default::default()))
    }

    fn streams() -> (Rc<Streams>, Arc<Inbox<HubInput>>) {
        let hubs = Hubs::new(1, 100);
        let hub = hubs.get(0).inbox.clone();
        (Streams::new(5, hubs, Arc::default()), hub)
    }

    fn reported(hub: &Inbox<HubInput>) -> Vec<HubInput> {
        let mut reported = Vec::new();
        hub.take(usize::MAX, &mut reported);
        reported
    }

    fn message(watch_id: i64) -> Message {
        Message {
            watch_id,
            ..Message::default()
        }
    }

    fn take(stream: &Stream, bytes_max: usize) -> Poll<Result<Vec<i64>, &'static RpcError>> {
        let mut taken = Vec::new();
        let mut cx = Context::from_waker(Waker::noop());
        let outcome = stream.poll_take(&mut cx, bytes_max, &mut taken);
        outcome.map_ok(|_| taken.iter().map(|message| message.watch_id).collect())
    }

    #[test]
    fn messages_are_taken_in_order_and_their_credit_goes_back_together() {
        let (streams, hub) = streams();
        let stream = streams.open(caller(), false);
        assert_eq!(shard_of(stream.id), 5);
        stream.cancel(0);
        assert!(matches!(
            reported(&hub)[..],
            [Input::Open { .. }, Input::Cancel { .. }]
        ));
        assert!(take(&stream, 1000).is_pending());
        let deliver = |n| (stream.id, Delivery::Message(message(n)));
        streams.deliver((1..=3).map(deliver).collect());
        let two = message(1).size() + 1;
        assert_eq!(take(&stream, two), Poll::Ready(Ok(vec![1, 2])));
        assert_eq!(take(&stream, two), Poll::Ready(Ok(vec![3])));
        assert!(hub.is_empty(), "credit is gathered");
        streams.return_owed();
        assert_eq!(credit(&hub), (3, 3 * message(1).size()));
    }

    #[test]
    fn an_immediate_response_is_taken_without_another_turn_of_the_thread() {
        let (streams, _hub) = streams();
        let stream = streams.open(caller(), false);
        stream.cancel(1);
        streams
            .mailbox
            .post([(stream.id, Delivery::Message(message(1)))]);
        assert_eq!(take(&stream, 1000), Poll::Ready(Ok(vec![1])));
    }

    #[test]
    fn much_credit_goes_back_at_once() {
        let (streams, hub) = streams();
        let stream = streams.open(caller(), false);
        let deliver = |n| (stream.id, Delivery::Message(message(n)));
        streams.deliver((0..OWED_MESSAGES_MAX as i64).map(deliver).collect());
        assert!(take(&stream, usize::MAX).is_ready());
        assert_eq!(credit(&hub).0, OWED_MESSAGES_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_message_earns_credit_only_when_it_has_left() {
        let (streams, hub) = streams();
        let stream = streams.open(caller(), false);
        let large = Message {
            events: vec![0; GUARDED_BYTES_MIN].into(),
            ..message(1)
        };
        let size = large.size();
        streams.deliver(vec![(stream.id, Delivery::Message(large))]);
        let credit_guard =
            stream.poll_take(&mut Context::from_waker(Waker::noop()), 1, &mut Vec::new());
        let a_while = || tokio::time::timeout(10 * OWED_FOR, streams.return_credit());
        assert!(a_while().await.is_err() && hub.is_empty());
        drop(credit_guard);
        assert!(a_while().await.is_err());
        assert_eq!(credit(&hub), (1, size));
    }

    #[tokio::test(start_paused = true)]
    async fn requests_wait_until_the_answers_to_earlier_ones_have_left() {
        let (streams, _hub) = streams();
        let stream = streams.open(caller(), false);
        let deliver = |n| (stream.id, Delivery::Message(message(n)));
        streams.deliver((0..=LENT_MAX as i64).map(deliver).collect());
        assert!(stream.is_behind());
        let mut cx = Context::from_waker(Waker::noop());
        let credit_guard = stream.poll_take(&mut cx, usize::MAX, &mut Vec::new());
        assert!(
            stream.is_behind(),
            "they are only in the connection's buffer"
        );
        let goes_on = std::future::poll_fn(|cx| {
            assert!(stream.poll_take(cx, 1, &mut Vec::new()).is_pending());
            match stream.is_behind() {
                true => Poll::Pending,
                false => Poll::Ready(()),
            }
        });
        drop(credit_guard);
        let begun = tokio::time::Instant::now();
        tokio::select! {
            biased;
            () = goes_on => assert!(begun.elapsed().is_zero(), "the repayment wakes it"),
            () = streams.return_credit() => {}
        }
    }

    fn credit(hub: &Inbox<HubInput>) -> (usize, usize) {
        match reported(hub)[..] {
            [
                Input::Credit {
                    messages, bytes, ..
                },
            ] => (messages, bytes),
            _ => panic!("something other than credit"),
        }
    }

    /// A hub with 60,000 watchers needed 25 s for a few batches. All clients of the connection thread
    /// waited with the one that had a request for it, and lost their leases.
    #[tokio::test]
    async fn a_stream_waits_for_a_busy_hub_and_nobody_else_does() {
        let (streams, hub) = streams();
        let mut stream = streams.open(caller(), false);
        while hub.has_capacity() {
            stream.cancel(0);
        }
        let room = std::future::poll_fn(|cx| stream.poll_capacity(cx));
        tokio::select! {
            () = room => panic!("the inbox is full"),
            () = tokio::time::sleep(2 * OWED_FOR) => {}
        }
        // Whatever is not a request passes.
        drop(streams.open(caller(), false));
        let hub_goes_on = async {
            tokio::time::sleep(OWED_FOR / 2).await;
            reported(&hub);
            std::future::pending().await
        };
        tokio::select! {
            () = std::future::poll_fn(|cx| stream.poll_capacity(cx)) => {}
            () = hub_goes_on => {}
        }
    }

    #[test]
    fn an_overrun_ends_the_stream_after_what_came_before_it() {
        let (streams, _hub) = streams();
        let stream = streams.open(caller(), false);
        streams.deliver(vec![
            (stream.id, Delivery::Message(message(1))),
            (stream.id, Delivery::Overrun),
        ]);
        assert_eq!(take(&stream, 1000), Poll::Ready(Ok(vec![1])));
        assert_eq!(
            take(&stream, 1000),
            Poll::Ready(Err(&error::TOO_MANY_REQUESTS))
        );
    }

    #[test]
    fn a_dropped_stream_is_closed_at_its_hub_and_late_messages_find_nobody() {
        let (streams, hub) = streams();
        drop(streams.open(caller(), false));
        assert!(hub.is_empty(), "the hub never knew it");
        let stream = streams.open(caller(), false);
        let id = stream.id;
        stream.cancel(0);
        drop(stream);
        streams.deliver(vec![(id, Delivery::Message(message(1)))]);
        assert_eq!(streams.count(), 0);
        let reported = reported(&hub);
        assert!(matches!(reported.last(), Some(Input::Close { stream }) if *stream == id));
    }
}
