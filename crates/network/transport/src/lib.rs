//! Serves connections: threads with one runtime each, and HTTP/1 and HTTP/2 on the same port.
//!
//! A connection stays on one thread for its whole life, so its state is neither shared nor locked.
//! The first bytes decide about its protocol, as in etcd: see `sniff`. Then `http1` or `http2`
//! serves it.
//!
//! Start with [`Transport::start`].

mod backlog;
mod caller;
pub mod client_id;
mod connections;
pub mod dial;
mod disconnect;
pub mod dns;
pub mod drain;
pub mod endpoint;
pub mod go_errors;
pub mod grpc;
pub mod gzip;
mod http1;
mod http2;
pub mod http_client;
pub mod http_message;
pub mod http_proxy;
pub mod http_stream;
mod idle;
mod incoming;
pub mod json;
pub mod listen;
pub mod metrics;
pub mod origins;
mod sniff;
pub mod streams;
mod targets;
pub mod timed;
pub mod tls;
pub mod unfinished;
pub mod url;

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use http::Response;
use http::request::Parts;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{mpsc, watch};

/// The future of a function that several crates await.
///
/// The body of an `async fn` is compiled again in every crate that awaits it, with all that it
/// awaits. A boxed one is compiled once, for one allocation per call.
pub use futures_util::future::BoxFuture;

use backlog::TotalBacklog;
pub use caller::Caller;
use connections::{Callers, ConnectionLimit, ConnectionPermit};
use grpc::body::Body;
pub use idle::Busy;
use idle::{Activity, IdleQueue};
pub use incoming::{Aborted, Incoming};
use listen::{Accepted, Listener, Remote, Stream};
use sniff::{Protocol, SniffedStream};

/// Protocols that a listener accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocols {
    /// gRPC and HTTP/1, recognized by the first bytes.
    Both,
    /// gRPC only. Plain HTTP has other URLs.
    Grpc,
    /// HTTP only. gRPC has other URLs.
    Http,
    /// Metrics and health only.
    Metrics,
}

/// Limits and keepalives of client connections.
#[derive(Clone, Debug)]
pub struct Options {
    pub threads: usize,
    /// Connections beyond this wait. etcd: the limit of open files, less 150.
    pub connections_max: usize,
    pub streams_max: u32,
    /// Bytes of requests that an HTTP/2 client may send before we have read them.
    pub receive_window: u32,
    /// Interval of our keepalive pings on an idle HTTP/2 connection. `None`: send none.
    pub keepalive_interval: Option<Duration>,
    pub keepalive_timeout: Duration,
    /// Shortest allowed interval between the pings of a client that has a call in progress.
    pub ping_gap_min: Duration,
    /// Time for a client to send enough bytes to recognize its protocol, and in HTTP/1 to send the
    /// headers of a request.
    pub header_timeout: Duration,
}

/// Answers requests of one connection thread.
pub trait Handler: 'static {
    /// `head` may be shared with other requests, because clients repeat theirs. The future is on the
    /// heap, because passing on a future copies all of it.
    fn handle(
        self: Rc<Self>,
        head: Rc<Parts>,
        body: Incoming,
        caller: Rc<Caller>,
    ) -> ResponseFuture;

    /// Called for each new connection, except on listeners for metrics. The result is dropped when
    /// the connection ends. `None` closes it at once.
    fn admit(&self, _from: Option<SocketAddr>) -> Option<Box<dyn std::any::Any>> {
        Some(Box::new(()))
    }

    /// Lowers the limits of a new HTTP/2 connection to what the memory allows.
    fn fit_to_memory(&self, _options: &mut Options) {}

    /// Whether connections with many streams must not open more.
    fn is_short_of_memory(&self) -> bool {
        false
    }

    /// Whether clients that read nothing must lose their connections.
    fn is_memory_tight(&self) -> bool {
        false
    }

    /// Whether a client that has passed the handshake must lose its connection. It is asked again
    /// at each [`tls::TlsIdentity::review`].
    fn is_denied(&self, _remote: &Remote) -> bool {
        false
    }

    /// Called for each client that is not denied. The result is dropped when its connection ends.
    fn connected(&self, _remote: &Remote) -> Option<Box<dyn std::any::Any>> {
        None
    }

    /// Serves a connection with [`tls::AGENT_PROTOCOL`]. The default closes it.
    fn serve_agent(self: Rc<Self>, _: Stream, _: Remote) -> Pin<Box<dyn Future<Output = ()>>> {
        Box::pin(std::future::ready(()))
    }

    /// Whether a connection beyond the limit closes the oldest idle one, instead of waiting. The
    /// handler must then hold [`Caller::busy`] during each request.
    fn closes_idle(&self) -> bool {
        false
    }

    /// Number of files that the store keeps open. Connections get the rest.
    fn store_files(&self) -> usize {
        0
    }
}

/// The pending response to an HTTP request.
pub type ResponseFuture = Pin<Box<dyn Future<Output = Response<Body>>>>;

/// Bytes in both directions.
pub trait Socket: AsyncRead + AsyncWrite + Unpin {}

impl<S: AsyncRead + AsyncWrite + Unpin> Socket for S {}

/// Speaks another protocol on a connection that began with HTTP/1.
pub type Tunnel = Box<dyn FnOnce(Box<dyn Socket>) -> Pin<Box<dyn Future<Output = ()>>>>;

/// The threads that serve connections.
pub struct Transport {
    threads: Vec<(mpsc::UnboundedSender<Connection>, JoinHandle<()>)>,
    next: AtomicUsize,
    limit: Arc<ConnectionLimit>,
    stop: watch::Sender<bool>,
}

struct Connection {
    accepted: Accepted,
    protocols: Protocols,
    open: ConnectionPermit,
}

impl Transport {
    /// Starts the threads. Each one calls `make` to build its handler, and a task that runs beside
    /// its connections.
    pub fn start<H, M, F>(options: &Options, make: M) -> io::Result<Self>
    where
        H: Handler,
        M: Fn(usize) -> (Rc<H>, F) + Clone + Send + 'static,
        F: Future<Output = ()> + 'static,
    {
        let (stop, stopped) = watch::channel(false);
        let limit = ConnectionLimit::new(options.connections_max);
        let backlog = Arc::<TotalBacklog>::default();
        let mut threads = Vec::new();
        for shard in 0..options.threads {
            // The channel has no bound, but `connections_max` is checked before each send.
            let (sender, receiver) = mpsc::unbounded_channel();
            let (report, failure) = std::sync::mpsc::channel();
            let (options, make, stopped) = (options.clone(), make.clone(), stopped.clone());
            let limit = limit.clone();
            let backlog = backlog.clone();
            let thread = std::thread::Builder::new()
                .name(format!("client-{shard}"))
                .spawn(move || {
                    // A `LocalSet` would add a second scheduler to each wake-up.
                    let mut builder = tokio::runtime::Builder::new_current_thread();
                    let runtime = match builder.enable_all().build_local(Default::default()) {
                        Ok(runtime) => runtime,
                        Err(why) => return drop(report.send(why)),
                    };
                    drop(report);
                    let (handler, beside) = make(shard);
                    runtime.spawn_local(beside);
                    runtime.block_on(accept_all(
                        receiver, limit, backlog, options, handler, stopped,
                    ));
                })?;
            if let Ok(why) = failure.recv() {
                return Err(why);
            }
            threads.push((sender, thread));
        }
        Ok(Transport {
            threads,
            next: AtomicUsize::new(0),
            limit,
            stop,
        })
    }

    /// Passes an accepted connection to the next thread. Waits while too many are open, and later
    /// ones stay in the kernel's queue.
    pub async fn accept(&self, accepted: Accepted, protocols: Protocols) -> io::Result<()> {
        let open = self.limit.admit(protocols).await;
        let turn = self.next.fetch_add(1, Ordering::Relaxed) % self.threads.len();
        self.threads[turn]
            .0
            .send(Connection {
                accepted,
                protocols,
                open,
            })
            .map_err(|_| io::Error::other("the server is stopping"))
    }

    /// Passes on all connections of a listener.
    ///
    /// # Errors
    /// The threads have ended.
    pub async fn serve(&self, listener: &Listener, protocols: Protocols) -> Result<!, String> {
        loop {
            let passed = self.accept(listener.next().await, protocols).await;
            passed.map_err(|why| why.to_string())?;
        }
    }

    /// Number of open connections.
    pub fn open(&self) -> usize {
        self.limit.open()
    }

    /// Waits up to `timeout` for the calls in progress to finish, then ends the threads.
    pub fn stop(self, timeout: Duration) {
        let _ = self.stop.send(true);
        let deadline = std::time::Instant::now() + timeout;
        while self.open() > 0 && std::time::Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(5));
        }
        for (sender, thread) in self.threads {
            drop(sender);
            let _ = thread.join();
        }
    }
}

/// Serves connections until the transport is stopped, which closes the channel.
async fn accept_all<H: Handler>(
    mut connections: mpsc::UnboundedReceiver<Connection>,
    limit: Arc<ConnectionLimit>,
    backlog: Arc<TotalBacklog>,
    options: Options,
    handler: Rc<H>,
    stopped: watch::Receiver<bool>,
) {
    let thread = Rc::new(Thread {
        options,
        handler,
        callers: Callers::default(),
        backlog,
    });
    let idle = thread.handler.closes_idle().then(Rc::<IdleQueue>::default);
    if let Some(idle) = idle.clone() {
        let limit = limit.clone();
        tokio::task::spawn_local(async move { limit.make_room(&idle).await });
    }

    let reviewed = thread.clone();
    tokio::task::spawn_local(async move {
        let Thread {
            options,
            handler,
            callers,
            ..
        } = &*reviewed;
        callers.review(&limit, options.threads, &**handler).await;
    });
    for number in 0.. {
        let Some(connection) = connections.recv().await else {
            return;
        };
        let activity = idle.clone().map(Activity::new);
        let task = tokio::task::spawn_local(serve(
            thread.clone(),
            number,
            connection,
            activity.clone(),
            stopped.clone(),
        ));
        if let Some(activity) = activity {
            activity.begin(task.abort_handle());
        }
    }
}

/// What the connections of a thread share.
struct Thread<H> {
    options: Options,
    handler: Rc<H>,
    callers: Callers,
    backlog: Arc<TotalBacklog>,
}

/// Serves a connection. Errors are ignored: the client has received them already, or is gone.
async fn serve<H: Handler>(
    thread: Rc<Thread<H>>,
    number: u64,
    connection: Connection,
    activity: Option<Rc<Activity>>,
    mut stopped: watch::Receiver<bool>,
) {
    let (options, handler, _open) = (&thread.options, thread.handler.clone(), connection.open);
    let _admitted = match connection.protocols {
        Protocols::Metrics => None,
        _ => match handler.admit(connection.accepted.from) {
            None => return,
            admitted => admitted,
        },
    };

    // On the heap, so that an open connection does not keep the memory of its handshake.
    let agents = (connection.protocols != Protocols::Metrics).then(|| handler.clone());
    let opening = Box::pin(open(connection.accepted, options.header_timeout, agents));
    let opened = tokio::select! {
        opened = opening => opened,
        _ = stopped.wait_for(|stop| *stop) => return,
    };
    let Ok(Some((mut opening, remote))) = opened else {
        return;
    };
    if handler.is_denied(&remote) {
        return;
    }
    let _connected = handler.connected(&remote);
    let mut caller = Caller::new(connection.protocols, remote);
    caller.activity = activity;
    let caller = Rc::new(caller);
    let reviewing = caller.remote.review.as_ref().map(|review| {
        let (drain, draining) = watch::channel(false);
        let stopped = std::mem::replace(&mut stopped, draining);
        Box::pin(drain_when_rejected(
            review,
            &caller,
            &*thread.handler,
            stopped,
            drain,
        ))
    });
    let serving: Pin<Box<dyn Future<Output = _>>> = match opening.protocol() {
        Some(Protocol::Http1) => Box::pin(http1::serve(
            opening,
            caller.clone(),
            options,
            handler,
            stopped,
        )),
        Some(Protocol::Http2) => Box::pin(http2::serve(
            opening,
            caller.clone(),
            options,
            thread.backlog.clone(),
            handler,
            stopped,
        )),
        None => return http2::linger(&mut opening).await,
    };
    let running = thread.callers.run(number, caller.clone(), serving);
    match reviewing {
        None => running.await,
        Some(reviewing) => {
            // This polls the review only when it is woken, and not with each request.
            let mut reviewing = FuturesUnordered::from_iter([reviewing]);
            tokio::select! {
                biased;
                () = running => {}
                _ = reviewing.next() => {}
            }
        }
    }
}

/// Stops a connection's new requests when the server stops, or when the client is no longer
/// trusted. In the second case, it also closes the connection after [`tls::GRACE`]. Never returns.
async fn drain_when_rejected(
    review: &tls::Review,
    caller: &Caller,
    handler: &impl Handler,
    mut stopped: watch::Receiver<bool>,
    drain: watch::Sender<bool>,
) {
    let rejection = tokio::select! {
        reason = review.until_rejected(|| handler.is_denied(&caller.remote)) => Some(reason),
        _ = stopped.wait_for(|stop| *stop) => None,
    };
    drain.send_replace(true);
    if let Some(reason) = rejection {
        let user = caller
            .remote
            .certificate
            .as_ref()
            .map(|names| &*names.common_name);
        tracing::warn!(
            remote = caller.address(),
            user,
            reason,
            "closing a client connection"
        );
        tokio::time::sleep(tls::GRACE).await;
        caller.disconnect();
    }
    std::future::pending().await
}

/// Waits for the handshake and for the first bytes. `None`: the client has gone or was too slow, or it
/// was an agent, which `agents` has served.
async fn open(
    accepted: Accepted,
    timeout: Duration,
    agents: Option<Rc<impl Handler>>,
) -> io::Result<Option<(SniffedStream<Stream>, Remote)>> {
    let Some((stream, remote)) = accepted.open_any().await? else {
        return Ok(None);
    };
    if stream.is_agent() {
        if let Some(handler) = agents {
            handler.serve_agent(stream, remote).await;
        }
        return Ok(None);
    }
    match tokio::time::timeout(timeout, SniffedStream::read(stream)).await {
        Ok(opening) => Ok(Some((opening?, remote))),
        Err(_) => Ok(None),
    }
}

/// Creates a single-threaded event loop with I/O and timers.
pub fn runtime() -> Result<tokio::runtime::Runtime, String> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().build();
    runtime.map_err(|why| format!("cannot start the event loop: {why}"))
}
