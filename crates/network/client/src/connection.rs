//! One HTTP/2 connection to a gRPC server, used by both `channel` and `relay`.

use std::error::Error as _;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use http::request::Builder;
use http::{HeaderValue, Request, StatusCode};
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use proto::error::Code;
use tokio::sync::mpsc;
use transport::dial::DialError;
use transport::grpc::status::Status;

use crate::body::Body;
use crate::preface::PrefaceStream;
use crate::{Connections, Endpoint, Options, Stream};

/// Delay before the next endpoint is tried in parallel.
pub(crate) const HEAD_START: Duration = Duration::from_millis(100);
/// Time for the answer to a ping, if none is given. Source: grpc-go, `defaults.go`.
const PING_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for the server's first frame. Source: grpc-go, `minConnectTimeout`.
const GREETING_MAX: Duration = Duration::from_secs(20);
/// grpc-go's clients never ask more often whether the server is there; servers close connections
/// that do.
const PING_EVERY_MIN: Duration = Duration::from_secs(10);
/// Messages of a stream that wait for the connection. Senders wait when it is full.
const WAITING_MAX: usize = 16;
/// The API that we speak, which servers count their clients by.
const API_VERSION: HeaderValue = HeaderValue::from_static("3.7");

#[derive(Clone, Debug)]
pub(crate) struct Connected {
    requests: SendRequest<Body>,
    /// `http://host:port`.
    base: String,
    response_bytes_max: usize,
    /// Owned by the task that drives it.
    connection: Weak<std::sync::Mutex<Connection>>,
}

type Connection =
    http2::Connection<TokioIo<PrefaceStream<transport::dial::Stream>>, Body, TokioExecutor>;

/// A failure to open a response stream.
pub(crate) struct SendError {
    pub(crate) status: Status,
    /// The server has certainly not processed the request (RFC 9113, section 8.7).
    pub(crate) is_unprocessed: bool,
}

impl From<Status> for SendError {
    fn from(status: Status) -> Self {
        SendError {
            status,
            is_unprocessed: false,
        }
    }
}

impl Connected {
    /// The server's current limit on concurrent streams; 0 after the connection has closed.
    pub(crate) fn streams_max(&self) -> usize {
        self.connection
            .upgrade()
            .map_or(0, |connection| lock(&connection).current_max_send_streams())
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.requests.is_closed()
    }

    /// A call with the headers that all have.
    pub(crate) fn request(&self, path: &str) -> Builder {
        Request::post(format!("{}{path}", self.base))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .header("user-agent", "quorate-client")
            .header("client-api-version", API_VERSION)
    }

    /// Starts a call and waits for the response headers. `stays_open`: more messages may follow.
    pub(crate) async fn send(
        &self,
        request: Builder,
        first: Bytes,
        stays_open: bool,
    ) -> Result<Stream, SendError> {
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        let body = if stays_open {
            sender.try_send(first).expect("a new queue is empty");
            Body::Messages(receiver)
        } else {
            Body::Whole(Some(first))
        };
        let request = request
            .body(body)
            .map_err(|why| Status::internal(why.to_string()))?;
        let answer = self.requests.clone().try_send_request(request).await;
        let answer = answer.map_err(|mut why| {
            let is_unsent = why.take_message().is_some();
            let why = why.into_error();
            SendError {
                status: broken(&why),
                is_unprocessed: is_unsent || is_refused(&why),
            }
        })?;
        if let Some(outcome) = Status::read(answer.headers()) {
            outcome?;
        }
        match answer.status() {
            StatusCode::OK => Ok(Stream::new(answer, self.response_bytes_max, sender)),
            status => Err(not_grpc(status).into()),
        }
    }
}

/// [`open`], compiled here with all of hyper's client and not in each crate that awaits a call.
#[inline(never)]
pub(crate) fn dial(
    connections: &Connections,
    endpoint: Endpoint,
    options: &Options,
    pings_when_idle: bool,
) -> Pin<Box<dyn Future<Output = Result<Connected, DialError>> + Send>> {
    let (keepalive, bytes_max) = (options.keepalive, options.message_bytes_max.1);
    let connections = connections.clone();
    let sizes = (bytes_max, options.stream_window);
    let open = open(connections, endpoint, keepalive, sizes, pings_when_idle);
    Box::pin(open)
}

const NOT_GRPC: &str = "this port does not serve gRPC. If it is a v2 proxy (ETCD_PROXY), pass a \
    member's URL in --endpoints, or run etcdctl with ETCDCTL_API=2";

/// Connects to a server, and waits until it speaks. One that hangs accepts connections all the same.
async fn open(
    connections: Connections,
    endpoint: Endpoint,
    (every, timeout): (Duration, Duration),
    (response_bytes_max, stream_window): (usize, u32),
    pings_when_idle: bool,
) -> Result<Connected, DialError> {
    let stream = connections.connect(&endpoint).await;
    let stream = stream.map_err(|why| DialError::from(&why))?;
    let mut settings = http2::Builder::new(TokioExecutor::new());
    settings
        .timer(TokioTimer::new())
        .keep_alive_interval((!every.is_zero()).then(|| every.max(PING_EVERY_MIN)))
        .keep_alive_timeout(if timeout.is_zero() {
            PING_TIMEOUT
        } else {
            timeout
        })
        .keep_alive_while_idle(pings_when_idle)
        // Answers that are on their way when a call is cancelled would count as errors.
        .max_local_error_reset_streams(None)
        .initial_stream_window_size(stream_window)
        .initial_connection_window_size(16 << 20);
    let (stream, greeting) = PrefaceStream::new(stream);
    let opened = settings.handshake(TokioIo::new(stream)).await;
    let (requests, connection) = opened.map_err(|why| format!("{endpoint}: {why}"))?;
    let driven = Arc::new(std::sync::Mutex::new(connection));
    let connection = Arc::downgrade(&driven);
    // It ends when the last request and its sender are gone; a failure reaches the calls.
    tokio::spawn(std::future::poll_fn(move |cx| {
        Pin::new(&mut *lock(&driven)).poll(cx)
    }));
    let why = match tokio::time::timeout(GREETING_MAX, greeting).await {
        Ok(Ok(Ok(true))) => None,
        Ok(Ok(Ok(false))) => Some(NOT_GRPC.to_owned().into()),
        Ok(Ok(Err(why))) => Some(DialError {
            text: format!("error reading server preface: {why}"),
            ..why
        }),
        _ => Some(
            "connection closed before server preface received"
                .to_owned()
                .into(),
        ),
    };
    if let Some(why) = why {
        return Err(DialError {
            text: format!("{endpoint}: {why}"),
            ..why
        });
    }
    let scheme = if connections.is_secure(&endpoint) {
        "https"
    } else {
        "http"
    };
    let base = format!("{scheme}://{}", endpoint.authority());
    Ok(Connected {
        requests,
        base,
        response_bytes_max,
        connection,
    })
}

/// Whether the server refused the stream, or excluded it when it closed the connection gracefully.
fn is_refused(why: &hyper::Error) -> bool {
    let cause = why.source().and_then(|why| why.downcast_ref::<h2::Error>());
    cause
        .filter(|why| why.is_remote())
        .is_some_and(|why| match why.reason() {
            Some(h2::Reason::NO_ERROR) => why.is_go_away(),
            Some(h2::Reason::REFUSED_STREAM) => why.is_reset(),
            _ => false,
        })
}

pub(crate) fn lock<T>(value: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    value
        .lock()
        .unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// A connection that broke, in grpc-go's words.
pub(crate) fn broken(why: &hyper::Error) -> Status {
    let why = transport::go_errors::of(why);
    Status::new(
        Code::Unavailable,
        format!("error reading from server: {why}"),
    )
}

/// An answer of a server that does not speak gRPC. Source: grpc-go, `http_util.go`.
pub(crate) fn not_grpc(status: StatusCode) -> Status {
    let code = match status.as_u16() {
        400 => Code::Internal,
        401 => Code::Unauthenticated,
        403 => Code::PermissionDenied,
        404 => Code::Unimplemented,
        429 | 502..=504 => Code::Unavailable,
        _ => Code::Unknown,
    };
    let reason = status.canonical_reason().unwrap_or_default();
    let number = status.as_u16();
    let text = format!("unexpected HTTP status code received from server: {number} ({reason})");
    Status::new(code, text)
}
