//! Serves HTTP/2 connections. The protocol itself is in the crate `http2`: here are the socket, the
//! timers and the calls.
//!
//! All calls of a connection run in its task. So the requests of one read are answered with one
//! write, and a connection without calls keeps no buffer: see [`Memory`].

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::error::Error;
use std::future::Future;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use ::http2::{Connection, End, Event, Limits, Start};
use bytes::{Bytes, BytesMut};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use http::request::Parts;
use http::{HeaderValue, Method, Response, header};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadBuf};
use tokio::sync::watch;
use tokio::time::Sleep;

use super::backlog::{Backlog, TotalBacklog};
use super::grpc::body::Body;
use super::grpc::status::GRPC_STATUS;
use super::incoming::{Aborted, Incoming};
use super::{Caller, Handler, Options, ResponseFuture, Socket};

/// Time for a client to close its connection after GOAWAY.
const LINGER: Duration = Duration::from_secs(1);
/// Bytes read at once.
const READ_BYTES: usize = 64 << 10;
/// Parts that one system call writes.
const SLICES_MAX: usize = 64;
/// With more unsent bytes nothing is read. So a client that does not read can't make us collect
/// answers to its pings.
const UNSENT_MAX: usize = 1 << 20;
/// With more bytes of answers that wait for the client's windows, its calls are paused. A client that
/// asks for much and reads nothing could otherwise fill the memory. Streams have a limit of their own.
const ANSWERS_MAX: usize = 16 << 20;
/// When all connections together have this many times as much in complete answers, a connection's
/// calls are paused until its own are sent. Open streams don't count: a client may leave a watch unread
/// while it waits for a call.
const FULL_CONNECTIONS_MAX: usize = 8;
/// Streams of one connection while memory is short. Clients may repeat a call that is refused.
const STREAMS_SHORT_MAX: u32 = 256;
/// Reads of one connection before it is the turn of others.
const READS_MAX: usize = 4;

thread_local! {
    static MEMORY: RefCell<Memory> = RefCell::new(Memory {
        read: vec![0; READ_BYTES],
        write: Vec::new(),
    });
}

/// Buffers that the connections of a thread use in turn.
struct Memory {
    read: Vec<u8>,
    write: Vec<u8>,
}

/// The state that a connection shares with its calls.
struct Shared {
    connection: RefCell<Connection<Slot>>,
    /// Wakes the connection when something outside of its task has produced output.
    task: Cell<Option<Waker>>,
    is_running: Cell<bool>,
    caller: Rc<Caller>,
}

/// The state that a stream keeps for its call.
#[derive(Default)]
struct Slot {
    call: Option<Waker>,
    /// Waits for the body.
    reader: Option<Waker>,
    /// Bytes of the request that were not read yet.
    data: BytesMut,
    is_whole: bool,
}

impl Slot {
    fn wake(&mut self) {
        for waker in [self.call.take(), self.reader.take()].into_iter().flatten() {
            waker.wake();
        }
    }
}

impl Shared {
    /// Runs part of a call. `None`: its stream is over, so the rest is not needed.
    fn poll<F: Future + ?Sized>(
        &self,
        stream: u32,
        part: Pin<&mut F>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<F::Output>> {
        if self.connection.borrow_mut().stream(stream).is_none() {
            return Poll::Ready(None);
        }
        let outcome = part.poll(cx);
        if outcome.is_pending()
            && let Some(slot) = self.connection.borrow_mut().stream(stream)
        {
            // The body of an answer has another waker than the call that has returned it.
            match &mut slot.call {
                Some(known) => known.clone_from(cx.waker()),
                unknown => *unknown = Some(cx.waker().clone()),
            }
        }
        outcome.map(Some)
    }

    /// Sends what a call has just produced. Calls run within the task of the connection, which does
    /// it anyway.
    fn wake(&self) {
        if !self.is_running.get()
            && let Some(task) = self.task.take()
        {
            task.wake();
        }
    }
}

/// An HTTP/2 request body that is still being received.
pub struct StreamingBody {
    shared: Rc<Shared>,
    stream: u32,
    /// The length that the head declares.
    pub length: Option<u64>,
}

impl StreamingBody {
    pub fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Aborted>>> {
        let mut connection = self.shared.connection.borrow_mut();
        let Some(slot) = connection.stream(self.stream) else {
            return Poll::Ready(Some(Err(Aborted::Http2)));
        };
        if slot.data.is_empty() {
            if slot.is_whole {
                return Poll::Ready(None);
            }
            slot.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let data = std::mem::take(&mut slot.data).freeze();
        connection.read(self.stream, data.len());
        drop(connection);
        self.shared.wake();
        Poll::Ready(Some(Ok(data)))
    }

    pub fn is_over(&self) -> bool {
        let mut connection = self.shared.connection.borrow_mut();
        let slot = connection.stream(self.stream);
        slot.is_none_or(|slot| slot.is_whole && slot.data.is_empty())
    }
}

/// Serves a connection until it ends.
pub(crate) async fn serve<S: Socket, H: Handler>(
    stream: S,
    caller: Rc<Caller>,
    options: &Options,
    backlog: Arc<TotalBacklog>,
    handler: Rc<H>,
    mut stopped: watch::Receiver<bool>,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let mut options = options.clone();
    handler.fit_to_memory(&mut options);
    let options = &options;
    let shared = Rc::new(Shared {
        connection: RefCell::new(Connection::new(limits(options))),
        task: Cell::new(None),
        is_running: Cell::new(false),
        caller: caller.clone(),
    });
    let begin = |stream, head: Rc<Parts>, body| Call {
        shared: shared.clone(),
        stream,
        is_head: head.method == Method::HEAD,
        must_run: false,
        response: handler.clone().handle(head, body, caller.clone()),
    };
    // The limit on what arrives depends on the memory, too.
    let answers_max = ANSWERS_MAX.min(options.receive_window as usize);
    let mut serving = Serving {
        stream,
        shared: shared.clone(),
        calls: FuturesUnordered::new(),
        paused: BTreeMap::new(),
        bodies: FuturesUnordered::new(),
        begin,
        must_flush: false,
        begun: std::time::Instant::now(),
        keepalive: Keepalive::new(options),
        answers_max,
        backlog: Backlog::new(backlog, FULL_CONNECTIONS_MAX * answers_max),
    };
    let mut stop = pin!(stopped.wait_for(|stop| *stop));
    let mut is_stopping = false;
    let outcome = std::future::poll_fn(|cx| {
        if !is_stopping && stop.as_mut().poll(cx).is_ready() {
            is_stopping = true;
            shared.connection.borrow_mut().shut_down();
        }
        let mut streams_max = options.streams_max;
        if handler.is_short_of_memory() {
            streams_max = streams_max.min(STREAMS_SHORT_MAX);
        }
        shared.connection.borrow_mut().limit_streams(streams_max);
        serving.poll(cx)
    })
    .await;
    // They may hold something that other clients wait for.
    serving.calls.clear();
    serving.paused.clear();
    serving.bodies.clear();
    // If we closed the connection while the client still sends, it would be reset, and the client
    // could not read why it ends.
    linger(&mut serving.stream).await;
    Ok(outcome?)
}

fn limits(options: &Options) -> Limits {
    Limits {
        streams_max: options.streams_max,
        stream_window: options.receive_window.min(1 << 20),
        connection_window: options.receive_window,
        header_bytes_max: 16 << 10,
        ping_gap_min: options.ping_gap_min,
    }
}

/// Closes our direction, and waits a while until the client has closed its own.
pub(crate) async fn linger(stream: &mut impl Socket) {
    let read = async {
        stream.shutdown().await?;
        while stream.read(&mut [0; 1024]).await? > 0 {}
        io::Result::Ok(())
    };
    // On the heap, because it would make every connection larger.
    let _ = Box::pin(tokio::time::timeout(LINGER, read)).await;
}

/// A request that is not answered yet.
struct Call {
    shared: Rc<Shared>,
    stream: u32,
    is_head: bool,
    /// Whether it waits within [`Caller::unpaused`].
    must_run: bool,
    response: ResponseFuture,
}

/// The work that is left of a [`Call`].
enum Rest {
    Nothing,
    Body(u32, Body),
    Paused(Call),
}

impl Future for Call {
    type Output = Rest;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Rest> {
        let call = &mut *self;
        let caller = &call.shared.caller;
        let is_wanted = || {
            call.shared
                .connection
                .borrow_mut()
                .stream(call.stream)
                .is_some()
        };
        if caller.is_behind() && !call.must_run && is_wanted() {
            return Poll::Ready(Rest::Paused(Call {
                shared: call.shared.clone(),
                response: std::mem::replace(&mut call.response, Box::pin(std::future::pending())),
                ..*call
            }));
        }
        caller.must_run.set(false);
        let response = call.shared.poll(call.stream, call.response.as_mut(), cx);
        call.must_run = caller.must_run.get();
        let body = ready!(response)
            .and_then(|response| start(&call.shared, call.stream, call.is_head, response));
        Poll::Ready(body.map_or(Rest::Nothing, |body| Rest::Body(call.stream, body)))
    }
}

/// Sends the head of an answer, and its body if that is complete. Returns other bodies.
fn start(shared: &Shared, stream: u32, is_head: bool, response: Response<Body>) -> Option<Body> {
    let (mut head, body) = response.into_parts();
    let mut connection = shared.connection.borrow_mut();
    let start = match &body {
        Body::Unary(_) | Body::Stream(_) if head.headers.is_empty() => Start::Grpc,
        Body::Unary(_) | Body::Stream(_) => Start::Http(head.status, &head.headers),
        _ => {
            if let Some(length) = body.size_hint().exact()
                && !head.headers.contains_key(GRPC_STATUS)
            {
                let length = || HeaderValue::from(length);
                let entry = head.headers.entry(header::CONTENT_LENGTH);
                entry.or_insert_with(length);
            }
            Start::Http(head.status, &head.headers)
        }
    };
    let is_over = is_head || body.is_end_stream();
    connection.start(stream, start, is_over);
    match body {
        _ if is_over => None,
        Body::Unary(message) => {
            connection.end(stream, message, End::Success);
            None
        }
        Body::Full(Some(data)) => {
            connection.end(stream, data, End::Plain);
            None
        }
        body => Some(body),
    }
}

/// Sends a body as fast as it is made and the client reads.
async fn send(shared: Rc<Shared>, stream: u32, mut body: Body) {
    let connection = || shared.connection.borrow_mut();
    loop {
        let mut frame = body.frame();
        let frame = std::future::poll_fn(|cx| shared.poll(stream, Pin::new(&mut frame), cx)).await;
        let frame = match frame.flatten() {
            Some(Ok(frame)) => frame,
            Some(Err(_)) => return connection().break_off(stream),
            None => return connection().end(stream, Bytes::new(), End::Plain),
        };
        match frame.into_data() {
            Ok(data) if body.is_end_stream() => {
                connection().end(stream, data, End::Plain);
                return;
            }
            Ok(data) => connection().send(stream, data),
            Err(frame) => {
                let trailers = frame.into_trailers().unwrap_or_default();
                connection().end(stream, Bytes::new(), End::Trailers(trailers));
                return;
            }
        }
        let mut room = std::future::poll_fn(|_| match connection().has_capacity(stream) {
            true => Poll::Ready(()),
            false => Poll::Pending,
        });
        std::future::poll_fn(|cx| shared.poll(stream, Pin::new(&mut room), cx)).await;
    }
}

/// A connection with its calls.
struct Serving<S, B> {
    stream: S,
    shared: Rc<Shared>,
    calls: FuturesUnordered<Call>,
    /// Calls that go on when the client has read enough. The limit on streams bounds their number.
    paused: BTreeMap<u32, Call>,
    /// Answers that are being sent. They are not part of their calls, because streams last, and
    /// need less memory than the calls that have opened them.
    bodies: FuturesUnordered<Pin<Box<dyn Future<Output = ()>>>>,
    /// Makes a call of a request.
    begin: B,
    /// TLS may hold encrypted bytes after a write.
    must_flush: bool,
    begun: std::time::Instant,
    keepalive: Keepalive,
    answers_max: usize,
    backlog: Backlog,
}

impl<S, B> Serving<S, B>
where
    S: Socket,
    B: Fn(u32, Rc<Parts>, Incoming) -> Call,
{
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.keepalive.poll(cx, &self.shared) {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        MEMORY.with_borrow_mut(|memory| {
            let shared = self.shared.clone();
            shared
                .connection
                .borrow_mut()
                .output()
                .lend(&mut memory.write);
            shared.is_running.set(true);
            let outcome = self.run(cx, &mut memory.read);
            shared.is_running.set(false);
            shared
                .connection
                .borrow_mut()
                .output()
                .give_back(&mut memory.write);
            if outcome.is_pending() {
                shared.task.set(Some(cx.waker().clone()));
            }
            outcome
        })
    }

    fn run(&mut self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<()>> {
        for _ in 0..READS_MAX {
            self.run_calls(cx);
            while let Poll::Ready(Some(())) = self.bodies.poll_next_unpin(cx) {}
            self.write(cx)?;
            if self.has_capacity(cx) && !self.paused.is_empty() {
                continue;
            }
            {
                let mut connection = self.shared.connection.borrow_mut();
                if connection.is_done() {
                    return Poll::Ready(Ok(()));
                }
                if connection.output().len() > UNSENT_MAX {
                    return Poll::Pending;
                }
            }
            let mut buf = ReadBuf::new(buffer);
            ready!(Pin::new(&mut self.stream).poll_read(cx, &mut buf))?;
            if buf.filled().is_empty() {
                return Poll::Ready(Ok(()));
            }
            self.receive(buf.filled());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Polls the calls that can go on, and the paused ones as far as there is room for answers.
    fn run_calls(&mut self, cx: &mut Context<'_>) {
        loop {
            let has_capacity = self.has_capacity(cx);
            match self.calls.poll_next_unpin(cx) {
                Poll::Ready(Some(Rest::Nothing)) => {}
                Poll::Ready(Some(Rest::Body(stream, body))) => {
                    let body = send(self.shared.clone(), stream, body);
                    self.bodies.push(Box::pin(body));
                }
                Poll::Ready(Some(Rest::Paused(call))) => _ = self.paused.insert(call.stream, call),
                _ if !has_capacity => return,
                _ => match self.paused.pop_first() {
                    Some((_, call)) => self.calls.push(call),
                    // An empty map may keep memory.
                    None => return self.paused.clear(),
                },
            }
        }
    }

    /// Whether the client has read enough of the last answers to get more. Lets the calls know.
    fn has_capacity(&mut self, cx: &Context<'_>) -> bool {
        let connection = self.shared.connection.borrow();
        let has_capacity = self.backlog.set(connection.unsent_complete(), cx.waker())
            && connection.unsent() < self.answers_max;
        self.shared.caller.set_behind(!has_capacity);
        has_capacity
    }

    /// Writes until everything is sent or the socket is full.
    fn write(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let mut connection = self.shared.connection.borrow_mut();
        let mut has_moved = false;
        while !connection.output().is_empty() {
            let mut slices = [IoSlice::new(&[]); SLICES_MAX];
            let used = connection.output().slices(&mut slices);
            let stream = Pin::new(&mut self.stream);
            let written = match &slices[..used] {
                [only] => stream.poll_write(cx, only),
                slices => stream.poll_write_vectored(cx, slices),
            };
            let Poll::Ready(count) = written? else {
                break;
            };
            if count == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            (self.must_flush, has_moved) = (true, true);
            connection.output().advance(count);
            connection.resume();
        }
        let has_unsent = connection.unsent() > 0 || !connection.output().is_empty();
        self.shared.caller.note_write(has_moved, has_unsent);
        while let Some(roomy) = connection.next_roomy() {
            if let Some(slot) = connection.stream(roomy) {
                slot.wake();
            }
        }
        if self.must_flush {
            self.must_flush = Pin::new(&mut self.stream).poll_flush(cx)?.is_pending();
        }
        Ok(())
    }

    /// Begins the calls that the received bytes contain, and passes on bodies.
    fn receive(&mut self, mut input: &[u8]) {
        let now = std::time::Instant::now();
        self.keepalive.received(now);
        // A request whose body may be next.
        let mut opened = None;
        loop {
            let mut connection = self.shared.connection.borrow_mut();
            // After an error the connection is done as soon as its reason is sent.
            let event = connection
                .next(&mut input, now - self.begun)
                .unwrap_or(None);
            if let Some((stream, head)) = opened.take() {
                if let Some(Event::Data {
                    stream: id,
                    data,
                    is_last: true,
                }) = &event
                    && *id == stream
                    // The body of a call that will be paused stays within the client's window.
                    && !self.shared.caller.is_behind()
                {
                    let body = Incoming::Whole(Bytes::copy_from_slice(data));
                    connection.read(stream, data.len());
                    drop(connection);
                    self.calls.push((self.begin)(stream, head, body));
                    continue;
                }
                // The handler may look at the body at once.
                drop(connection);
                let body = Incoming::Http2(StreamingBody {
                    shared: self.shared.clone(),
                    stream,
                    length: declared_length(&head),
                });
                self.calls.push((self.begin)(stream, head, body));
                connection = self.shared.connection.borrow_mut();
            }
            match event {
                None => return,
                Some(Event::Request {
                    stream,
                    head,
                    is_whole: false,
                }) => {
                    opened = Some((stream, head));
                }
                Some(Event::Request { stream, head, .. }) => {
                    drop(connection);
                    let body = Incoming::Whole(Bytes::new());
                    self.calls.push((self.begin)(stream, head, body));
                }
                Some(Event::Data {
                    stream,
                    data,
                    is_last,
                }) => {
                    if let Some(slot) = connection.stream(stream) {
                        slot.data.extend_from_slice(data);
                        slot.is_whole = is_last;
                        slot.wake();
                    }
                }
                Some(Event::Gone { stream, mut own }) => {
                    drop(connection);
                    own.wake();
                    self.paused.remove(&stream);
                }
            }
        }
    }
}

fn declared_length(head: &Parts) -> Option<u64> {
    let length = head.headers.get(header::CONTENT_LENGTH)?;
    length.to_str().ok()?.parse().ok()
}

/// Pings a client that is silent, and notices when it is gone.
struct Keepalive {
    interval: Duration,
    timeout: Duration,
    /// `None`: no pings.
    timer: Option<Pin<Box<Sleep>>>,
    last_read: std::time::Instant,
    is_waiting: bool,
}

impl Keepalive {
    fn new(options: &Options) -> Self {
        let timer = options.keepalive_interval.map(tokio::time::sleep);
        Keepalive {
            interval: options.keepalive_interval.unwrap_or_default(),
            timeout: options.keepalive_timeout,
            timer: timer.map(Box::pin),
            last_read: std::time::Instant::now(),
            is_waiting: false,
        }
    }

    fn received(&mut self, now: std::time::Instant) {
        self.last_read = now;
        self.is_waiting = false;
    }

    /// Returns whether the client has been silent for too long after a ping.
    fn poll(&mut self, cx: &mut Context<'_>, shared: &Shared) -> bool {
        let Some(timer) = &mut self.timer else {
            return false;
        };
        while timer.as_mut().poll(cx).is_ready() {
            if self.is_waiting {
                return true;
            }
            let mut next = self.last_read + self.interval;
            let now = std::time::Instant::now();
            if next <= now {
                shared.connection.borrow_mut().ping();
                self.is_waiting = true;
                next = now + self.timeout;
            }
            timer.as_mut().reset(next.into());
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Protocols;
    use crate::listen::Remote;

    const PART_BYTES: usize = 50_000;
    const PARTS: usize = 100;

    /// Answers after another turn of the thread, with a body of many parts.
    struct Slow;

    impl Handler for Slow {
        fn handle(self: Rc<Self>, _: Rc<Parts>, body: Incoming, _: Rc<Caller>) -> ResponseFuture {
            assert!(!body.is_end_stream());
            Box::pin(async {
                tokio::task::yield_now().await;
                let parts = (0..PARTS).map(|_| Ok(Bytes::from(vec![0; PART_BYTES])));
                Response::new(Body::Parts(Box::pin(futures_util::stream::iter(parts))))
            })
        }
    }

    #[tokio::test]
    async fn a_large_answer_goes_on_when_there_is_room_though_its_call_had_to_wait() {
        let options = Options {
            threads: 1,
            connections_max: 1,
            streams_max: 1,
            receive_window: 16 << 20,
            keepalive_interval: None,
            keepalive_timeout: Duration::ZERO,
            ping_gap_min: Duration::ZERO,
            header_timeout: Duration::ZERO,
        };
        let caller = Rc::new(Caller::new(Protocols::Both, Remote::default()));
        let (mut client, server) = tokio::io::duplex(1 << 16);
        let (_stop, stopped) = watch::channel(false);
        let serving = serve(
            server,
            caller,
            &options,
            Arc::default(),
            Rc::new(Slow),
            stopped,
        );
        let reading = async {
            // Both windows have a gigabyte. The request is POST /, with a body in two parts.
            let frames = [
                ::http2::PREFACE,
                b"\0\0\x06\x04\0\0\0\0\0\0\x04\x40\0\0\0",
                b"\0\0\x04\x08\0\0\0\0\0\x40\0\0\0",
                b"\0\0\x03\x01\x04\0\0\0\x01\x83\x86\x84",
                b"\0\0\x01\0\0\0\0\0\x01a",
                b"\0\0\x01\0\x01\0\0\0\x01b",
            ];
            client.write_all(&frames.concat()).await.expect("sent");
            let mut count = 0;
            loop {
                let mut head = [0; 9];
                client.read_exact(&mut head).await.expect("a frame");
                let [l0, l1, l2, kind, flags, ..] = head;
                let length = u32::from_be_bytes([0, l0, l1, l2]) as usize;
                let mut payload = vec![0; length];
                client.read_exact(&mut payload).await.expect("all of it");
                // DATA, and its last frame.
                if kind == 0 {
                    count += length;
                    if flags & 1 != 0 {
                        return count;
                    }
                }
            }
        };
        let count = tokio::select! {
            count = reading => count,
            _ = serving => panic!("the connection has ended"),
            () = tokio::time::sleep(Duration::from_secs(10)) => panic!("the answer has stopped"),
        };
        assert_eq!(count, PARTS * PART_BYTES);
    }
}
