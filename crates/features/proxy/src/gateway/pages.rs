//! Keeps web pages from using an agent's gateway, which has the same address on every host.
//!
//! Browsers speak only HTTP/1 without TLS, so anything else passes unread. The bytes of a request
//! pass as they arrive, except for the end of a refused head, without which no server acts. Nothing
//! is buffered, and no request is too large or too malformed to be judged.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use transport::http_message::{Chunks, Framing, Headers};
use transport::origins::{Lists, Sender, Target};

/// The rest of a longer line is ignored.
const LINE_BYTES_MAX: usize = 512;
/// The first value of each of these is kept.
const HEADERS: [&str; 11] = [
    "accept-language",
    "content-length",
    "host",
    "origin",
    "referer",
    "sec-fetch-mode",
    "sec-fetch-site",
    "sec-purpose",
    "sec-websocket-key",
    "transfer-encoding",
    "user-agent",
];
/// Time for a refused client to finish its request, so that it can read the refusal.
const LINGER: Duration = Duration::from_secs(1);
const REFUSAL: &str = "web pages cannot use the agent's gateway; connect to a member\n";

/// A client's connection, whose reads fail at the first request of a web page.
pub(super) struct Guarded<S> {
    stream: S,
    position: Position,
}

/// The meaning of a client's next byte.
enum Position {
    Head(Head),
    Body(Framing),
    /// TLS, HTTP/2, or a WebSocket that was allowed.
    OtherProtocol,
    Refused,
}

#[derive(Default)]
struct Head {
    /// `None` until the request line is complete.
    method: Option<String>,
    line: Vec<u8>,
    headers: Headers,
}

impl Position {
    fn follow(&mut self, mut data: &[u8]) {
        while !data.is_empty() {
            let (count, next) = match self {
                Position::Head(head) => head.follow(data),
                Position::Body(framing) => match framing.follow(data, |_| {}) {
                    Ok(count) => (count, framing.is_end().then(Position::start)),
                    // No page chooses the framing, and the server ends the connection.
                    Err(_) => (0, Some(Position::OtherProtocol)),
                },
                Position::OtherProtocol | Position::Refused => return,
            };
            data = &data[count..];
            if let Some(next) = next {
                *self = next;
            }
        }
    }

    fn start() -> Position {
        Position::Head(Head::default())
    }
}

impl Head {
    /// Reads up to the end of a line. Returns the number of bytes, and the position after the head.
    fn follow(&mut self, data: &[u8]) -> (usize, Option<Position>) {
        let end = data.iter().position(|byte| *byte == b'\n');
        let count = end.map_or(data.len(), |end| end + 1);
        let room = LINE_BYTES_MAX - self.line.len();
        self.line.extend_from_slice(&data[..count.min(room)]);

        let is_text = |byte: &u8| byte.is_ascii_graphic() || b"\r\n".contains(byte);
        let is_other = !self.line.first().is_some_and(is_text) || self.line.starts_with(b"PRI *");
        if self.method.is_none() && is_other {
            return (count, Some(Position::OtherProtocol));
        }
        let next = end.and_then(|_| self.end_line());
        (count, next)
    }

    fn end_line(&mut self) -> Option<Position> {
        let line = String::from_utf8_lossy(self.line.trim_ascii());
        match (&self.method, line.split_once(':')) {
            (None, _) => self.method = line.split_whitespace().next().map(str::to_owned),
            (Some(method), _) if line.is_empty() => return Some(self.next(method)),
            (Some(_), Some((name, value))) => {
                let is_kept = HEADERS.iter().any(|kept| kept.eq_ignore_ascii_case(name));
                if is_kept && self.headers.first(name).is_none() {
                    self.headers.add(name, value.trim());
                }
            }
            (Some(_), None) => {}
        }
        self.line.clear();
        None
    }

    fn next(&self, method: &str) -> Position {
        if self.is_from_page(method) {
            return Position::Refused;
        }
        if self.headers.has_word("transfer-encoding", "chunked") {
            return Position::Body(Framing::Chunked(Chunks::default()));
        }
        let length = self.headers.words("content-length").next();
        match length.and_then(|digits| digits.parse().ok()) {
            None | Some(0) => Position::start(),
            Some(length) => Position::Body(Framing::Length(length)),
        }
    }

    /// A browser passes only if it shows that the user typed this address, or that the request is
    /// from a page at this address, such as the console.
    fn is_from_page(&self, method: &str) -> bool {
        let header = |name: &str| self.headers.first(name);
        let sender = Sender {
            method,
            host: header("host").unwrap_or_default(),
            is_tls: false,
            header,
        };
        // The member would answer a preflight by its own `--cors`.
        let is_preflight = method == "OPTIONS" && sender.may_be_page();
        let access = Lists::default().check(&sender);
        is_preflight || access.refusal(Target::WritesOnGet).is_some()
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Guarded<S> {
    pub(super) fn new(stream: S) -> Self {
        Guarded {
            stream,
            position: Position::start(),
        }
    }

    /// Responds to the refused request, if there is one.
    pub(super) async fn finish(mut self) {
        if !matches!(self.position, Position::Refused) {
            return;
        }
        let response = format!(
            "HTTP/1.1 403 Forbidden\r\nContent-Type: text/plain; charset=utf-8\r\n\
             X-Content-Type-Options: nosniff\r\nConnection: close\r\nContent-Length: {}\r\n\r\n\
             {REFUSAL}",
            REFUSAL.len()
        );
        let respond = async {
            self.stream.write_all(response.as_bytes()).await?;
            self.stream.shutdown().await?;
            tokio::io::copy(&mut self.stream, &mut tokio::io::sink()).await
        };
        let _ = tokio::time::timeout(LINGER, respond).await;
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Guarded<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        self.position.follow(&buffer.filled()[start..]);
        if matches!(self.position, Position::Refused) {
            buffer.set_filled(start);
            return Poll::Ready(Err(io::ErrorKind::PermissionDenied.into()));
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Guarded<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, data)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = "POST /v3/kv/put HTTP/1.1\nHost: 127.0.0.1:1\nOrigin: http://other\n\n";

    /// Also checks that the division into packets does not matter.
    fn is_refused(text: &str) -> bool {
        let bytes = text.replace('\n', "\r\n").into_bytes();
        let outcomes = [1, 2, 7, bytes.len()].map(|size| {
            let mut position = Position::start();
            bytes.chunks(size).for_each(|part| position.follow(part));
            matches!(position, Position::Refused)
        });
        assert_eq!(outcomes, [outcomes[0]; 4], "{text}");
        outcomes[0]
    }

    #[test]
    fn pages_are_refused_but_programs_and_the_address_bar_are_not() {
        for (host, headers, expected) in [
            ("localhost", "User-Agent: curl/8", false),
            ("gateway.example", "User-Agent: curl/8", false),
            ("db", "accept-language: *\nsec-fetch-mode: cors", false),
            ("db", "User-Agent: Mozilla/5.0 PowerShell/7.4", false),
            ("db", "Origin: http://db:1\nSec-WebSocket-Key: a", false),
            ("[::1]", "Sec-Fetch-Site: none", false),
            ("localhost", "Sec-Fetch-Site: same-origin", false),
            ("127.0.0.1", "Origin: http://127.0.0.1:1", false),
            ("127.0.0.1", "Origin: http://127.0.0.1:2", true),
            ("127.0.0.1", "Origin: null\nUpgrade: websocket", true),
            ("127.0.0.1", "Sec-Fetch-Site: cross-site", true),
            ("0.0.0.0", "User-Agent: Mozilla/5.0", true),
            ("rebound", "Origin: http://rebound:1", true),
            ("rebound", "User-Agent: curl/8\nAccept-Language: *", true),
        ] {
            let request = format!("GET /v2/keys HTTP/1.1\nHost: {host}:1\n{headers}\n\n");
            assert_eq!(is_refused(&request), expected, "{request}");
        }
        assert!(is_refused(&PAGE.replace("POST", "OPTIONS")));
        assert!(is_refused(&PAGE.replace("POST", "PRI")));
    }

    #[test]
    fn no_size_and_no_earlier_request_hides_a_page() {
        let padding = "X-Padding: a\n".repeat(200) + "Cookie: " + &"a".repeat(100_000);
        let padded = PAGE.replace("Host", &format!("{padding}\nHost"));
        assert!(is_refused(&padded));
        assert!(is_refused(&PAGE.replace("put", &"{\u{7f}".repeat(9_000))));
        for earlier in [
            "GET / HTTP/1.1\nUpgrade: h2c\n\n\n",
            "PUT / HTTP/1.1\nContent-Length: 3\n\n\0bc",
            "PUT / HTTP/1.1\nTransfer-Encoding: chunked\n\n1\n\0\n0\n\n",
        ] {
            assert!(is_refused(&format!("{earlier}{PAGE}")), "{earlier}");
        }
    }

    #[test]
    fn bodies_and_other_protocols_are_not_judged() {
        for start in [
            "PUT / HTTP/1.1\nContent-Length: 999\n\n",
            "PRI * HTTP/2.0\n\nSM\n\n",
            "\x16\x03\x01",
            "GET /v3/watch HTTP/1.1\nUpgrade: websocket\n\n\x02",
        ] {
            assert!(!is_refused(&format!("{start}{PAGE}")), "{start}");
        }
    }
}
