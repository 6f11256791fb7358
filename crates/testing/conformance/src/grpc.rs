//! A small gRPC client that can be misused: any bytes as a message, any path, streams that stay
//! half open.
//!
//! It never retries, balances or repairs anything, so a test sees exactly what the server sent.
//! Start with [`Grpc::call`].

use bytes::{BufMut, Bytes, BytesMut};
use h2::client::SendRequest;
use h2::{RecvStream, SendStream};
use prost::Message;
use proto::etcdserverpb as pb;
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

/// Time limit of one call.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Paths of the services.
pub const PUT: &str = "/etcdserverpb.KV/Put";
pub const RANGE: &str = "/etcdserverpb.KV/Range";
pub const DELETE_RANGE: &str = "/etcdserverpb.KV/DeleteRange";
pub const TXN: &str = "/etcdserverpb.KV/Txn";
pub const COMPACT: &str = "/etcdserverpb.KV/Compact";
pub const WATCH: &str = "/etcdserverpb.Watch/Watch";
pub const LEASE_GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
pub const LEASE_REVOKE: &str = "/etcdserverpb.Lease/LeaseRevoke";
pub const LEASE_TIME_TO_LIVE: &str = "/etcdserverpb.Lease/LeaseTimeToLive";
pub const LEASE_KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
pub const MEMBER_ADD: &str = "/etcdserverpb.Cluster/MemberAdd";
pub const MEMBER_LIST: &str = "/etcdserverpb.Cluster/MemberList";
pub const MEMBER_PROMOTE: &str = "/etcdserverpb.Cluster/MemberPromote";
pub const MEMBER_REMOVE: &str = "/etcdserverpb.Cluster/MemberRemove";
pub const MEMBER_UPDATE: &str = "/etcdserverpb.Cluster/MemberUpdate";
pub const MOVE_LEADER: &str = "/etcdserverpb.Maintenance/MoveLeader";
pub const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";
pub const DOWNGRADE: &str = "/etcdserverpb.Maintenance/Downgrade";
pub const STATUS: &str = "/etcdserverpb.Maintenance/Status";
pub const ALARM: &str = "/etcdserverpb.Maintenance/Alarm";
pub const HASH_KV: &str = "/etcdserverpb.Maintenance/HashKV";
pub const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";

/// The gRPC status codes that the tests use.
pub mod code {
    pub const OK: i32 = 0;
    pub const UNKNOWN: i32 = 2;
    pub const INVALID_ARGUMENT: i32 = 3;
    pub const NOT_FOUND: i32 = 5;
    pub const RESOURCE_EXHAUSTED: i32 = 8;
    pub const OUT_OF_RANGE: i32 = 11;
    pub const UNIMPLEMENTED: i32 = 12;
    pub const INTERNAL: i32 = 13;
    pub const UNAVAILABLE: i32 = 14;
}

/// The reason why a call has no answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Failure {
    /// The server answered with this status.
    Status { code: i32, message: String },
    /// The connection failed, not the call.
    Transport(String),
}

impl Failure {
    /// The gRPC code; -1 if the transport failed.
    pub fn code(&self) -> i32 {
        match self {
            Failure::Status { code, .. } => *code,
            Failure::Transport(_) => -1,
        }
    }

    /// The text of the status, or of the failed transport.
    pub fn message(&self) -> &str {
        match self {
            Failure::Status { message, .. } => message,
            Failure::Transport(text) => text,
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Status { code, message } => write!(f, "code {code}: {message}"),
            Failure::Transport(text) => write!(f, "transport: {text}"),
        }
    }
}

impl From<h2::Error> for Failure {
    fn from(error: h2::Error) -> Self {
        Failure::Transport(error.to_string())
    }
}

/// A put without options.
pub fn put_request(key: impl Into<Bytes>, value: impl Into<Bytes>) -> pb::PutRequest {
    pb::PutRequest {
        key: key.into(),
        value: value.into(),
        ..Default::default()
    }
}

/// Runs `test` on a runtime of its own. The suites themselves are plain threads.
pub fn block_on<T>(test: impl Future<Output = T>) -> T {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder
        .worker_threads(1)
        .enable_all()
        .build()
        .expect("a runtime")
        .block_on(test)
}

/// One HTTP/2 connection.
#[derive(Clone)]
pub struct Grpc {
    requests: SendRequest<Bytes>,
    headers: BTreeMap<&'static str, String>,
}

impl Grpc {
    /// Connects. The connection lives until every clone and stream is dropped.
    pub async fn connect(server: SocketAddr) -> Result<Grpc, Failure> {
        let transport = |e: std::io::Error| Failure::Transport(e.to_string());
        let stream = TcpStream::connect(server).await.map_err(transport)?;
        stream.set_nodelay(true).map_err(transport)?;
        Grpc::over(stream).await
    }

    /// Starts HTTP/2 on an open connection, such as one with TLS.
    pub async fn over(
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) -> Result<Grpc, Failure> {
        let mut settings = h2::client::Builder::new();
        settings
            .initial_window_size(1 << 24)
            .initial_connection_window_size(1 << 26)
            .max_send_buffer_size(1 << 26);
        let (requests, connection) = settings.handshake(stream).await?;
        tokio::spawn(connection);
        Ok(Grpc {
            requests,
            headers: [("hasleader", "false".to_owned())].into(),
        })
    }

    /// The same connection with the header that asks for an error from a member without a leader.
    pub fn wanting_leader(self) -> Grpc {
        self.with_header("hasleader", "true")
    }

    /// The same connection with the token of a user.
    pub fn with_token(self, token: &str) -> Grpc {
        self.with_header("token", token)
    }

    /// The same connection with a header on each call.
    pub fn with_header(mut self, name: &'static str, value: &str) -> Grpc {
        self.headers.insert(name, value.to_owned());
        self
    }

    /// Puts a key.
    pub async fn put(
        &self,
        key: &str,
        value: impl AsRef<[u8]>,
    ) -> Result<pb::PutResponse, Failure> {
        let request = put_request(key.to_owned(), value.as_ref().to_vec());
        self.call(PUT, &request).await
    }

    /// A unary call.
    pub async fn call<Q: Message, R: Message + Default>(
        &self,
        path: &str,
        request: &Q,
    ) -> Result<R, Failure> {
        let bytes = self
            .call_bytes(path, request.encode_to_vec().into())
            .await?;
        R::decode(bytes)
            .map_err(|e| Failure::Transport(format!("{path}: the answer does not decode: {e}")))
    }

    /// A unary call with any bytes as its message.
    pub async fn call_bytes(&self, path: &str, message: Bytes) -> Result<Bytes, Failure> {
        let one = async {
            let mut stream = self.open(path).await?;
            stream.send_bytes(message).await?;
            stream.close_sending()?;
            let answer = stream.next_bytes().await?;
            // The status comes after the message; a status that is not OK wins.
            match stream.next_bytes().await? {
                None => answer
                    .ok_or_else(|| Failure::Transport(format!("{path}: OK without a message"))),
                Some(_) => Err(Failure::Transport(format!("{path}: two messages"))),
            }
        };
        tokio::time::timeout(TIMEOUT, one)
            .await
            .unwrap_or_else(|_| {
                Err(Failure::Transport(format!(
                    "{path}: no answer in {TIMEOUT:?}"
                )))
            })
    }

    /// Opens a call and sends only its headers.
    pub async fn open(&self, path: &str) -> Result<Call, Failure> {
        let mut request = http::Request::post(format!("http://quorate{path}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        for (name, value) in &self.headers {
            request = request.header(*name, value);
        }
        let request = request
            .body(())
            .map_err(|e| Failure::Transport(e.to_string()))?;
        let mut requests = self.requests.clone().ready().await?;
        let (response, sending) = requests.send_request(request, false)?;
        Ok(Call {
            path: path.into(),
            response: Some(response),
            receiving: None,
            sending,
            buffer: BytesMut::new(),
        })
    }
}

/// A call in progress, with both directions open.
pub struct Call {
    path: String,
    response: Option<h2::client::ResponseFuture>,
    receiving: Option<RecvStream>,
    sending: SendStream<Bytes>,
    buffer: BytesMut,
}

impl Call {
    /// Sends one message.
    pub async fn send<Q: Message>(&mut self, request: &Q) -> Result<(), Failure> {
        self.send_bytes(request.encode_to_vec().into()).await
    }

    /// Sends any bytes as one message.
    pub async fn send_bytes(&mut self, message: Bytes) -> Result<(), Failure> {
        let mut framed = BytesMut::with_capacity(message.len() + 5);
        framed.put_u8(0);
        framed.put_u32(message.len() as u32);
        framed.put(message);
        self.send_raw(framed.freeze()).await
    }

    /// Sends bytes as they are, without gRPC's five-byte prefix.
    pub async fn send_raw(&mut self, mut bytes: Bytes) -> Result<(), Failure> {
        while !bytes.is_empty() {
            self.sending.reserve_capacity(bytes.len());
            let room = std::future::poll_fn(|cx| self.sending.poll_capacity(cx)).await;
            let sent = match room {
                Some(Ok(0)) => continue,
                Some(Ok(room)) => {
                    let piece = bytes.split_to(room.min(bytes.len()));
                    self.sending.send_data(piece, false).is_ok()
                }
                Some(Err(_)) | None => false,
            };
            // The server has answered and closed its side. `next` reads that answer.
            if !sent {
                break;
            }
        }
        Ok(())
    }

    /// Ends the sending side of the stream.
    pub fn close_sending(&mut self) -> Result<(), Failure> {
        // An error means that the server has already finished the stream. Its answer says more.
        let _ = self.sending.send_data(Bytes::new(), true);
        Ok(())
    }

    /// The next message; `None` at the end with status OK.
    pub async fn next<R: Message + Default>(&mut self) -> Result<Option<R>, Failure> {
        match tokio::time::timeout(TIMEOUT, self.next_bytes()).await {
            Err(_) => Err(Failure::Transport(format!(
                "{}: nothing in {TIMEOUT:?}",
                self.path
            ))),
            Ok(Err(failure)) => Err(failure),
            Ok(Ok(None)) => Ok(None),
            Ok(Ok(Some(bytes))) => R::decode(bytes)
                .map(Some)
                .map_err(|e| Failure::Transport(e.to_string())),
        }
    }

    /// The next message, not decoded.
    pub async fn next_bytes(&mut self) -> Result<Option<Bytes>, Failure> {
        // A caller may stop waiting for a message and ask for it again later. So remove nothing
        // from `self` before it has arrived.
        if let Some(response) = self.response.as_mut() {
            let answered = response.await;
            self.response = None;
            let (head, body) = answered?.into_parts();
            status_of(&head.headers)?;
            if head.status != 200 {
                return Err(Failure::Transport(format!(
                    "{}: HTTP status {}",
                    self.path, head.status
                )));
            }
            self.receiving = Some(body);
        }
        let Some(receiving) = self.receiving.as_mut() else {
            return Ok(None);
        };
        loop {
            if let Some(message) = split_message(&mut self.buffer) {
                return Ok(Some(message));
            }
            match receiving.data().await {
                Some(Ok(chunk)) => {
                    receiving.flow_control().release_capacity(chunk.len())?;
                    self.buffer.extend_from_slice(&chunk);
                }
                Some(Err(error)) => return Err(error.into()),
                None => break,
            }
        }
        if let Some(trailers) = receiving.trailers().await? {
            status_of(&trailers)?;
        }
        Ok(None)
    }
}

fn split_message(buffer: &mut BytesMut) -> Option<Bytes> {
    let header: [u8; 4] = buffer.get(1..5)?.try_into().ok()?;
    let size = u32::from_be_bytes(header) as usize;
    if buffer.len() < 5 + size {
        return None;
    }
    let _ = buffer.split_to(5);
    Some(buffer.split_to(size).freeze())
}

fn status_of(headers: &http::HeaderMap) -> Result<(), Failure> {
    let Some(code) = headers.get("grpc-status") else {
        return Ok(());
    };
    let code: i32 = code
        .to_str()
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(code::UNKNOWN);
    if code == code::OK {
        return Ok(());
    }
    let message = headers
        .get("grpc-message")
        .map_or_else(String::new, |text| percent_decoded(text.as_bytes()));
    Err(Failure::Status { code, message })
}

fn percent_decoded(text: &[u8]) -> String {
    let mut plain = Vec::new();
    let mut rest = text;
    while let [first, tail @ ..] = rest {
        let digits = tail
            .get(..2)
            .and_then(|d| std::str::from_utf8(d).ok())
            .and_then(|d| u8::from_str_radix(d, 16).ok());
        match (first, digits) {
            (b'%', Some(byte)) => {
                plain.push(byte);
                rest = &tail[2..];
            }
            _ => {
                plain.push(*first);
                rest = tail;
            }
        }
    }
    String::from_utf8_lossy(&plain).into_owned()
}
