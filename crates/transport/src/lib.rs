//! Serves connections: threads with one runtime each, and HTTP/1 and HTTP/2 on the same port.
//!
//! A connection stays on one thread for its whole life, so its state is neither shared nor locked.
//! The first bytes decide about its protocol, as in etcd: see `sniff`. Then `http1` or `http2`
//! serves it.
//!
//! Start with [`Transport::start`].

mod admission;
pub mod booleans;
pub mod counters;
pub mod dial;
mod disconnect;
pub mod dns;
pub mod durations;
pub mod go_errors;
pub mod grpc;
pub mod gzip;
mod http1;
mod http2;
mod incoming;
pub mod listen;
pub mod lists;
pub mod numbers;
pub mod open_files;
pub mod origins;
pub mod service_manager;
mod sniff;
pub mod streams;
mod targets;
pub mod timed;
pub mod tls;
pub mod unread;
pub mod url;

use std::cell::{Cell, OnceCell};
use std::error::Error;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use http::Response;
use http::request::Parts;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{OwnedSemaphorePermit, mpsc, watch};
use tokio::task::LocalSet;

use admission::Admission;
use grpc::body::Body;
pub use incoming::{Aborted, Incoming};
use listen::{Accepted, Remote, Stream};
use sniff::{Opening, Protocol};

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

/// The origin of a connection, the same for all of its requests.
#[derive(Clone, Debug)]
pub struct Caller {
    /// Protocols of the listener that accepted the connection.
    pub protocols: Protocols,
    /// The client's address, and the names in its certificate.
    pub remote: Remote,
    address: OnceCell<Box<str>>,
    is_behind: Cell<bool>,
    /// Set by the call that was polled last, see [`Caller::unpaused`].
    must_run: Cell<bool>,
    /// Set for the present request of HTTP/1, see [`Caller::cancel_on_half_close`].
    cancel_on_half_close: Cell<bool>,
}

impl Caller {
    pub fn new(protocols: Protocols, remote: Remote) -> Self {
        Caller {
            protocols,
            remote,
            address: OnceCell::new(),
            is_behind: Cell::new(false),
            must_run: Cell::new(false),
            cancel_on_half_close: Cell::new(false),
        }
    }

    /// Whether the client has left so many answers unread that its calls are paused. A paused call
    /// is not polled, perhaps for ever.
    pub fn is_behind(&self) -> bool {
        self.is_behind.get()
    }

    /// Runs a part of a call that is never paused. Use it wherever a call holds something that other
    /// clients wait for, or stands in a queue with them.
    pub fn unpaused<F: Future + Unpin>(&self, mut part: F) -> impl Future<Output = F::Output> {
        std::future::poll_fn(move |cx| {
            let outcome = Pin::new(&mut part).poll(cx);
            self.must_run.set(outcome.is_pending());
            outcome
        })
    }

    /// Ends the present request of HTTP/1 as soon as its client ends its side of the connection.
    /// Other requests go on for a moment, because the client may still read.
    pub fn cancel_on_half_close(&self) {
        self.cancel_on_half_close.set(true);
    }

    /// The client's address as etcd logs it: Go shows `@` for a client of a Unix socket.
    pub fn address(&self) -> &str {
        self.address.get_or_init(|| {
            let address = self.remote.address;
            address.map_or_else(|| "@".into(), |address| address.to_string().into())
        })
    }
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
    fn handle(self: Rc<Self>, head: Rc<Parts>, body: Incoming, caller: Rc<Caller>) -> Answering;

    /// Whether connections with many streams must not open more.
    fn is_short_of_memory(&self) -> bool {
        false
    }
}

/// The answer of a request.
pub type Answering = Pin<Box<dyn Future<Output = Response<Body>>>>;

/// Bytes in both directions.
pub trait Socket: AsyncRead + AsyncWrite + Unpin {}

impl<S: AsyncRead + AsyncWrite + Unpin> Socket for S {}

/// Speaks another protocol on a connection that began with HTTP/1.
pub type Tunnel = Box<dyn FnOnce(Box<dyn Socket>) -> Pin<Box<dyn Future<Output = ()>>>>;

/// The threads that serve connections.
pub struct Transport {
    threads: Vec<(mpsc::UnboundedSender<Connection>, JoinHandle<()>)>,
    next: AtomicUsize,
    admission: Admission,
    stop: watch::Sender<bool>,
}

struct Connection {
    accepted: Accepted,
    protocols: Protocols,
    open: OwnedSemaphorePermit,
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
        let mut threads = Vec::new();
        for shard in 0..options.threads {
            // The channel has no bound, but `connections_max` is checked before each send.
            let (sender, receiver) = mpsc::unbounded_channel();
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?;
            let (options, make, stopped) = (options.clone(), make.clone(), stopped.clone());
            let thread = std::thread::Builder::new()
                .name(format!("client-{shard}"))
                .spawn(move || {
                    let local = LocalSet::new();
                    let (handler, beside) = make(shard);
                    local.spawn_local(beside);
                    local.block_on(&runtime, accept_all(receiver, options, handler, stopped));
                })?;
            threads.push((sender, thread));
        }
        Ok(Transport {
            threads,
            next: AtomicUsize::new(0),
            admission: Admission::new(options.connections_max),
            stop,
        })
    }

    /// Passes an accepted connection to the next thread. Waits while too many are open, and later
    /// ones stay in the kernel's queue.
    pub async fn accept(&self, accepted: Accepted, protocols: Protocols) -> io::Result<()> {
        let open = self.admission.admit(protocols).await;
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

    /// Number of open connections.
    pub fn open(&self) -> usize {
        self.admission.open()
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
    options: Options,
    handler: Rc<H>,
    stopped: watch::Receiver<bool>,
) {
    while let Some(Connection {
        accepted,
        protocols,
        open,
    }) = connections.recv().await
    {
        let (options, handler, stopped) = (options.clone(), handler.clone(), stopped.clone());
        tokio::task::spawn_local(async move {
            // Ignore the error: the client has received it already, or is gone.
            let _ = serve(accepted, protocols, &options, handler, stopped).await;
            drop(open);
        });
    }
}

async fn serve<H: Handler>(
    accepted: Accepted,
    protocols: Protocols,
    options: &Options,
    handler: Rc<H>,
    mut stopped: watch::Receiver<bool>,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    // On the heap, so that an open connection does not keep the memory of its handshake.
    let opening = Box::pin(open(accepted, options.header_timeout));
    let opened = tokio::select! {
        opened = opening => opened?,
        _ = stopped.wait_for(|stop| *stop) => return Ok(()),
    };
    let Some((mut opening, remote)) = opened else {
        return Ok(());
    };
    let caller = Rc::new(Caller::new(protocols, remote));
    match opening.protocol() {
        Some(Protocol::Http1) => {
            Box::pin(http1::serve(opening, caller, options, handler, stopped)).await
        }
        Some(Protocol::Http2) => {
            Box::pin(http2::serve(opening, caller, options, handler, stopped)).await
        }
        None => {
            http2::linger(&mut opening).await;
            Ok(())
        }
    }
}

/// Waits for the handshake and for the first bytes. `None`: the client has gone or was too slow.
async fn open(
    accepted: Accepted,
    timeout: Duration,
) -> io::Result<Option<(Opening<Stream>, Remote)>> {
    let Some((stream, remote)) = accepted.open().await? else {
        return Ok(None);
    };
    match tokio::time::timeout(timeout, Opening::read(stream)).await {
        Ok(opening) => Ok(Some((opening?, remote))),
        Err(_) => Ok(None),
    }
}
