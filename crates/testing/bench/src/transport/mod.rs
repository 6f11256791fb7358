//! Small clients: gRPC over HTTP/2, and HTTP/1.1 for the v2 API. Bytes in, bytes out.
//!
//! The generator shares its cores with the server. So it must cost little per request, or it
//! measures itself. General clients spend 10-20 us per call; these about one. The client for HTTP/2
//! implements what gRPC needs (RFC 9113 framing, both directions of flow control, full HPACK
//! decoding, PING and SETTINGS acknowledgements), but no server push or priorities.
//!
//! [`http2::Conn`] and [`http1::Conn`] are the protocols without a socket, [`hpack`] the header
//! compression of HTTP/2, [`pb`] the encoding of gRPC's messages. [`tls`] can wrap both protocols.

pub mod hpack;
pub mod http1;
pub mod http2;
pub mod pb;
pub mod tls;

/// A client connection as a state machine without socket and clock.
pub trait Protocol: Sized + Send {
    /// Its name in the handshake of TLS.
    const ALPN: &str;

    /// A connection to `authority` (host:port), for the user with this token. [`Protocol::out`]
    /// already has its first bytes, if there are any.
    fn new(authority: &str, token: Option<&str>) -> Self;

    /// Whether the server has said what it allows, so that requests may begin.
    fn ready(&self) -> bool;

    /// Bytes to write to the socket.
    fn out(&self) -> &[u8];

    /// Forgets these bytes, when all are written.
    fn clear_out(&mut self);

    /// Processes bytes from the socket and returns how many were used. The rest is the beginning of
    /// a frame or an answer: pass it again when more bytes have arrived.
    fn feed(&mut self, bytes: &[u8], events: &mut impl Events<Self>) -> Result<usize, Broken>;

    /// Ends every open call, because the connection is lost.
    fn lose(&mut self, events: &mut impl Events<Self>);
}

/// Receives the answers of a connection.
pub trait Events<C = http2::Conn> {
    /// One whole message of the call that was started with `token`.
    fn message(&mut self, conn: &mut C, token: u32, message: &[u8]);
    /// The call is over. No more messages follow.
    fn end(&mut self, conn: &mut C, token: u32, outcome: Outcome);
}

/// End of a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// gRPC status 0, or an HTTP/1.1 status that means success.
    Ok {
        /// Bytes of the answer's body.
        bytes: u64,
    },
    /// Another gRPC status, with its message.
    Status(u32, String),
    /// The stream was reset with this HTTP/2 error code.
    Reset(u32),
    /// The answer was not gRPC: an HTTP status other than 200, or no status at all.
    NotGrpc(u32),
    /// An HTTP/1.1 status that means failure, with the body.
    Http(u32, String),
    /// The connection ended before the call did.
    Lost,
}

/// The connection can no longer be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Broken {
    /// The peer broke the protocol.
    Protocol(&'static str),
    /// The peer sent GOAWAY with this error code.
    GoAway(u32),
    /// The peer sent an alert of TLS, or a record that cannot be opened.
    Tls,
}

impl std::fmt::Display for Broken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Broken::Protocol(what) => write!(f, "HTTP protocol error: {what}"),
            Broken::Tls => f.write_str("TLS has failed"),
            Broken::GoAway(code) => write!(
                f,
                "the server closed the connection (GOAWAY, error code {code})"
            ),
        }
    }
}

impl std::error::Error for Broken {}
