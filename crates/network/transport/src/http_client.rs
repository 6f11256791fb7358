//! The HTTP/1 client, for members, discovery and the tools. Errors have Go's texts.
//!
//! | to | use |
//! |---|---|
//! | send a request at most once, and get the whole answer | [`Client::fetch`] |
//! | the same on kept connections, if the request may arrive twice | [`Client::fetch_idempotent`] |
//! | stream a body in either direction, or dial in another way | [`Connection`] |
//!
//! The URI of a request is its path. TLS and Unix sockets are the [`Dialer`]'s.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Request, Response, header};
use http_body::Body;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, Limited};
pub use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use tokio::task::JoinHandle;

use crate::BoxFuture;
use crate::dial::{Dialer, Stream};
use crate::go_errors;
use crate::http_proxy::HttpProxy;
use crate::url::Url;

/// Idle connections kept per URL. More are closed after their answer.
const IDLE_MAX: usize = 16;
/// Interval at which a request that waits for a new connection looks for an idle one.
const IDLE_POLL: Duration = Duration::from_millis(200);
/// Most headers in a response to [`Connection::lenient`]. Go limits only their size.
const LENIENT_HEADERS_MAX: usize = 4_096;

/// The reason why a request has no answer.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// There is no connection, so nothing was sent.
    #[error("{}", go_errors::of_io(.0))]
    Dial(io::Error),
    /// No header can carry the server's name, so nothing was sent.
    #[error("{0}")]
    Host(#[from] header::InvalidHeaderValue),
    /// The connection broke, or the answer is not HTTP.
    #[error("{}", go_errors::of(.0))]
    Connection(#[from] hyper::Error),
    #[error("no answer within {0:?}")]
    Timeout(Duration),
    #[error("the response is larger than {0} bytes")]
    TooLarge(usize),
}

/// Limits of one request.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// From dialling to the end of the answer.
    pub timeout: Duration,
    /// Largest body of the answer.
    pub bytes_max: usize,
}

/// Sends requests and receives whole answers. Cheap to clone; clones share the idle connections.
#[derive(Clone, Debug)]
pub struct Client {
    dialer: Dialer,
    proxy: Option<Arc<HttpProxy>>,
    /// Locked only to add or take one.
    idle: Arc<Mutex<BTreeMap<Url, Vec<Connection>>>>,
}

impl Client {
    pub fn new(dialer: Dialer) -> Self {
        Client {
            dialer,
            proxy: None,
            idle: Arc::default(),
        }
    }

    /// A client whose connections with TLS are tunnels of this proxy.
    #[must_use]
    pub fn through(&self, proxy: HttpProxy) -> Self {
        Client {
            proxy: Some(Arc::new(proxy)),
            ..Client::new(self.dialer.clone())
        }
    }

    pub fn has_proxy(&self) -> bool {
        self.proxy.is_some()
    }

    /// Sends a request once, on a connection of its own.
    ///
    /// # Errors
    /// The connection failed, or the answer exceeds the limits.
    pub fn fetch<'a>(
        &'a self,
        url: &'a Url,
        request: Request<Bytes>,
        limits: Limits,
    ) -> BoxFuture<'a, Result<Response<Bytes>, Error>> {
        Box::pin(async move {
            let fetched = async {
                let mut connection = self.connect(url).await?;
                let response = connection.fetch(request, limits.bytes_max).await?;
                connection.close();
                Ok(response)
            };
            within(limits.timeout, fetched).await
        })
    }

    /// Sends a request on an idle connection, and keeps that for the next one. The server may just
    /// have closed it, so after a failure the request is sent again on a new one.
    ///
    /// # Errors
    /// As [`Client::fetch`].
    pub fn fetch_idempotent<'a>(
        &'a self,
        url: &'a Url,
        request: Request<Bytes>,
        limits: Limits,
    ) -> BoxFuture<'a, Result<Response<Bytes>, Error>> {
        Box::pin(async move {
            let fetched = async {
                // A lost SYN costs a second or more, and another connection may be free sooner.
                let mut dial = std::pin::pin!(self.connect(url));
                let mut connection = loop {
                    if let Some(mut idle) = self.take_idle(url)
                        && let Ok(response) = idle.fetch(request.clone(), limits.bytes_max).await
                    {
                        self.keep(url, idle);
                        return Ok(response);
                    }
                    if let Ok(dialed) = tokio::time::timeout(IDLE_POLL, dial.as_mut()).await {
                        break dialed?;
                    }
                };

                let response = connection.fetch(request, limits.bytes_max).await?;
                self.keep(url, connection);
                Ok(response)
            };
            within(limits.timeout, fetched).await
        })
    }

    /// Opens a connection of its own, for an answer that is read while it arrives.
    ///
    /// # Errors
    /// The server can't be reached.
    pub async fn connect(&self, url: &Url) -> Result<Connection, Error> {
        let stream = match self.proxy.as_ref().filter(|_| url.is_tls()) {
            Some(proxy) => {
                (Box::pin(proxy.dial(&self.dialer, url)).await).map_err(io::Error::other)
            }
            None => self.dialer.dial(url).await,
        };
        Connection::new(stream.map_err(Error::Dial)?, host_of(url)).await
    }

    fn take_idle(&self, url: &Url) -> Option<Connection> {
        let mut idle = self.idle();
        let kept = idle.get_mut(url)?;
        kept.retain(Connection::is_open);
        kept.pop()
    }

    fn keep(&self, url: &Url, connection: Connection) {
        let mut idle = self.idle();
        let kept = idle.entry(url.clone()).or_default();
        if kept.len() < IDLE_MAX && connection.is_open() {
            kept.push(connection);
        } else {
            connection.close();
        }
    }

    fn idle(&self) -> MutexGuard<'_, BTreeMap<Url, Vec<Connection>>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A connection for one request after the other. It sends nothing twice. Dropping it breaks it off,
/// together with the body of its answer.
#[derive(Debug)]
pub struct Connection {
    requests: SendRequest<UnsyncBoxBody<Bytes, io::Error>>,
    host: HeaderValue,
    /// The task that reads and writes the socket.
    driver: Option<JoinHandle<()>>,
}

impl Connection {
    /// Speaks HTTP/1 on `stream`. `host` is the header `Host` of requests without one.
    ///
    /// # Errors
    /// No header can carry `host`.
    pub fn new(stream: Stream, host: &str) -> BoxFuture<'_, Result<Self, Error>> {
        Connection::with_rules(stream, host, http1::Builder::new())
    }

    /// For health checks of any server: it capitalizes the names of headers, and accepts the
    /// malformed ones that Go's client does. Never forward its responses.
    ///
    /// # Errors
    /// As [`Connection::new`].
    pub fn lenient(stream: Stream, host: &str) -> BoxFuture<'_, Result<Self, Error>> {
        let mut rules = http1::Builder::new();
        rules
            .title_case_headers(true)
            .allow_obsolete_multiline_headers_in_responses(true)
            .allow_spaces_after_header_name_in_responses(true)
            .ignore_invalid_headers_in_responses(true)
            .max_headers(LENIENT_HEADERS_MAX);
        Connection::with_rules(stream, host, rules)
    }

    fn with_rules(
        stream: Stream,
        host: &str,
        rules: http1::Builder,
    ) -> BoxFuture<'_, Result<Self, Error>> {
        Box::pin(async move {
            let host = HeaderValue::from_str(host)?;
            let (requests, connection) = rules.handshake(TokioIo::new(stream)).await?;
            // The request in flight returns the connection's error.
            let driver = tokio::spawn(async { _ = connection.await });
            Ok(Connection {
                requests,
                host,
                driver: Some(driver),
            })
        })
    }

    /// Whether it can take another request.
    pub fn is_open(&self) -> bool {
        !self.requests.is_closed()
    }

    /// Sends a request and waits for the head of its answer. Callers limit the time. An error in the
    /// request's body breaks the connection, so that the server cannot take a part for the whole.
    ///
    /// # Errors
    /// The connection broke.
    pub async fn send<B>(&mut self, mut request: Request<B>) -> Result<Response<Incoming>, Error>
    where
        B: Body<Data = Bytes, Error: std::error::Error + Send + Sync> + Send + 'static,
    {
        let headers = request.headers_mut();
        headers.entry(header::HOST).or_insert(self.host.clone());
        let request = request.map(|body| body.map_err(io::Error::other).boxed_unsync());
        self.requests.ready().await?;
        Ok(self.requests.send_request(request).await?)
    }

    /// Sends a whole request and receives the whole answer. Callers limit the time.
    ///
    /// # Errors
    /// The connection broke, or the answer's body has more than `bytes_max` bytes.
    pub fn fetch(
        &mut self,
        request: Request<Bytes>,
        bytes_max: usize,
    ) -> BoxFuture<'_, Result<Response<Bytes>, Error>> {
        Box::pin(async move {
            let (head, body) = self.send(request.map(Full::new)).await?.into_parts();
            let body = read_body(body, bytes_max).await?;
            Ok(Response::from_parts(head, body))
        })
    }

    /// Lets an idle connection end in order, with the last message of TLS.
    fn close(mut self) {
        self.driver = None;
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if let Some(driver) = &self.driver {
            driver.abort();
        }
    }
}

/// Reads the whole body of an answer.
///
/// # Errors
/// The connection broke, or the body has more than `bytes_max` bytes.
pub fn read_body(body: Incoming, bytes_max: usize) -> BoxFuture<'static, Result<Bytes, Error>> {
    Box::pin(async move {
        if body.size_hint().lower() > bytes_max as u64 {
            return Err(Error::TooLarge(bytes_max));
        }
        match Limited::new(body, bytes_max).collect().await {
            Ok(whole) => Ok(whole.to_bytes()),
            Err(why) => Err(match why.downcast() {
                Ok(why) => Error::Connection(*why),
                Err(_) => Error::TooLarge(bytes_max),
            }),
        }
    })
}

/// The header `Host` for a server at `url`.
pub fn host_of(url: &Url) -> &str {
    if url.is_socket() {
        "localhost"
    } else {
        url.host_port()
    }
}

async fn within<T>(
    timeout: Duration,
    outcome: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let outcome = tokio::time::timeout(timeout, outcome).await;
    outcome.unwrap_or(Err(Error::Timeout(timeout)))
}

#[cfg(test)]
mod tests {
    use http_body::Frame;
    use http_body_util::StreamBody;
    use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, UnixListener};

    use super::*;
    use crate::tls::{Connector, ToolOptions};

    const OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nhi";
    const LIMITS: Limits = Limits {
        timeout: Duration::from_secs(20),
        bytes_max: 2,
    };

    fn client() -> Client {
        let connector = Connector::for_tool(&ToolOptions::default()).expect("no files");
        Client::new(Dialer::new(LIMITS.timeout, None, connector))
    }

    fn get(path: &str) -> Request<Bytes> {
        Request::get(path).body(Bytes::new()).expect("a path")
    }

    async fn read_until(stream: &mut (impl AsyncRead + Unpin), end: &str) -> String {
        let mut text = String::new();
        while !text.ends_with(end) {
            text.push(stream.read_u8().await.expect("a request").into());
        }
        text
    }

    /// A server with a list of answers for each connection, after which it closes it. Its task
    /// returns the number of the connection and the path of each request.
    async fn server(connections: &'static [&[&str]]) -> (Url, JoinHandle<Vec<String>>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        let seen = tokio::spawn(async move {
            let mut seen = Vec::new();
            for (number, answers) in connections.iter().enumerate() {
                let (mut stream, _) = listener.accept().await.expect("a connection");
                for answer in *answers {
                    let head = read_until(&mut stream, "\r\n\r\n").await;
                    let path = head.split(' ').nth(1).expect("a path");
                    seen.push(format!("{number} {path}"));
                    stream.write_all(answer.as_bytes()).await.expect("sent");
                }
            }
            seen
        });
        (Url::parse(&url).expect("a URL"), seen)
    }

    #[tokio::test]
    async fn a_request_whose_dial_hangs_takes_a_connection_that_becomes_idle() {
        let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
        socket.bind(([127, 0, 0, 1], 0).into()).expect("a port");
        let address = socket.local_addr().expect("an address");
        let url = Url::parse(&format!("http://{address}")).expect("a URL");
        let listener = socket.listen(0).expect("it listens");

        let client = client();
        let busy = client.connect(&url).await.expect("connected");
        let (mut served, _) = listener.accept().await.expect("accepted");
        // The kernel answers no further client while its queue is full.
        let _queued = client.connect(&url).await.expect("connected");

        let mut fetch = client.fetch_idempotent(&url, get("/"), LIMITS);
        assert!(tokio::time::timeout(IDLE_POLL, &mut fetch).await.is_err());
        client.keep(&url, busy);
        tokio::spawn(async move {
            read_until(&mut served, "\r\n\r\n").await;
            served.write_all(OK.as_bytes()).await.expect("written");
        });
        assert_eq!(fetch.await.expect("a response").status(), 200);
    }

    #[tokio::test]
    async fn an_idempotent_request_uses_a_kept_connection_and_is_repeated_if_that_breaks() {
        let (url, seen) = server(&[&[OK, OK, ""], &[OK]]).await;
        let client = client();
        for path in ["/a", "/b", "/c"] {
            let response = client.fetch_idempotent(&url, get(path), LIMITS).await;
            assert_eq!(response.expect("an answer").body(), "hi");
        }
        assert_eq!(
            seen.await.expect("served"),
            ["0 /a", "0 /b", "0 /c", "1 /c"]
        );
    }

    #[tokio::test]
    async fn another_request_has_a_connection_of_its_own_and_is_not_repeated() {
        let (url, seen) = server(&[&[""], &[OK]]).await;
        let client = client();
        let why = client.fetch(&url, get("/a"), LIMITS).await;
        assert_eq!(why.expect_err("closed").to_string(), "EOF");
        let response = client.fetch(&url, get("/b"), LIMITS).await;
        assert_eq!(response.expect("an answer").body(), "hi");
        assert!(client.idle().is_empty());
        assert_eq!(seen.await.expect("served"), ["0 /a", "1 /b"]);
    }

    #[tokio::test]
    async fn a_body_may_not_exceed_its_limit_whether_it_names_its_length_or_not() {
        let (url, _) = server(&[
            &["HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\n"],
            &["HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n1\r\n!\r\n"],
        ])
        .await;
        for _ in 0..2 {
            let outcome = client().fetch(&url, get("/"), LIMITS).await;
            assert!(matches!(outcome, Err(Error::TooLarge(2))), "{outcome:?}");
        }
    }

    #[tokio::test]
    async fn only_a_lenient_connection_accepts_malformed_headers() {
        let many = "A: b\r\n".repeat(120);
        for headers in ["A: b\r\n c\r\n", "A : b\r\n", "A b: c\r\n", &many] {
            for is_lenient in [false, true] {
                let (ours, mut theirs) = tokio::io::duplex(4096);
                let connection = if is_lenient {
                    Connection::lenient(Box::new(ours), "a")
                } else {
                    Connection::new(Box::new(ours), "a")
                };
                let mut connection = connection.await.expect("a host");
                let serve = async {
                    read_until(&mut theirs, "\r\n\r\n").await;
                    let response = format!("HTTP/1.1 204 OK\r\n{headers}\r\n");
                    theirs.write_all(response.as_bytes()).await.expect("sent");
                };
                let (outcome, ()) = tokio::join!(connection.fetch(get("/"), 0), serve);
                assert_eq!(outcome.is_ok(), is_lenient, "{headers}");
            }
        }
    }

    #[tokio::test]
    async fn a_request_that_is_given_up_ends_its_connection() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("socket");
        let listener = UnixListener::bind(&path).expect("a socket");
        let url = Url::parse(&format!("unix://{}", path.display())).expect("a URL");
        let limits = Limits {
            timeout: Duration::from_millis(500),
            ..LIMITS
        };
        let outcome = client().fetch(&url, get("/a"), limits).await;
        assert!(matches!(outcome, Err(Error::Timeout(_))), "{outcome:?}");
        let (mut stream, _) = listener.accept().await.expect("a connection");
        let mut sent = String::new();
        stream.read_to_string(&mut sent).await.expect("its end");
        assert_eq!(sent, "GET /a HTTP/1.1\r\nhost: localhost\r\n\r\n");
    }

    #[tokio::test]
    async fn a_body_leaves_in_pieces_and_its_failure_breaks_the_connection() {
        let (ours, mut theirs) = tokio::io::duplex(1024);
        let mut connection = Connection::new(Box::new(ours), "a:1")
            .await
            .expect("a host");
        let (pieces, mut body) = tokio::sync::mpsc::channel(1);
        let body = StreamBody::new(futures_util::stream::poll_fn(move |cx| body.poll_recv(cx)));
        let received = async {
            let piece = Frame::data(Bytes::from("part"));
            pieces.send(Ok(piece)).await.expect("sent");
            read_until(&mut theirs, "4\r\npart\r\n").await;
            let failure = io::Error::other("no more");
            pieces.send(Err(failure)).await.expect("sent");
            theirs.read_u8().await
        };
        let request = Request::post("/").body(body).expect("a path");
        let (outcome, rest) = tokio::join!(connection.send(request), received);
        assert_eq!(outcome.expect_err("broken").to_string(), "no more");
        assert!(rest.is_err(), "{rest:?}");
    }
}
