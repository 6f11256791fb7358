//! Recognizes the protocol of a connection by its first bytes: the HTTP/2 preface, or anything else
//! for HTTP/1. These bytes can then be read once more.

use std::cell::Cell;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};

use ::http2::PREFACE;

use super::targets::RequestLineState;

/// Protocol that a client speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Http1,
    Http2,
}

/// A connection that replays the bytes consumed by protocol detection.
#[derive(Debug)]
pub(crate) struct SniffedStream<S> {
    stream: S,
    /// Empty when all of it has been read again.
    begin: Vec<u8>,
    /// Bytes of `begin` that have been read again.
    passed: usize,
    /// What the next bytes from a client of HTTP/1 belong to. URLs are escaped.
    pub next: Rc<Cell<RequestLineState>>,
}

impl<S: AsyncRead + Unpin> SniffedStream<S> {
    /// Reads until the protocol is clear.
    pub(crate) async fn read(stream: S) -> io::Result<Self> {
        let mut opening = SniffedStream {
            stream,
            begin: Vec::with_capacity(PREFACE.len()),
            passed: 0,
            next: Rc::default(),
        };
        while opening.begin.len() < PREFACE.len() && PREFACE.starts_with(&opening.begin) {
            let room = PREFACE.len() - opening.begin.len();
            let mut stream = (&mut opening.stream).take(room as u64);
            if stream.read_buf(&mut opening.begin).await? == 0 {
                break;
            }
        }
        Ok(opening)
    }
}

impl<S> SniffedStream<S> {
    /// Puts a layer between this and the connection.
    pub(crate) fn wrap<T>(self, layer: impl FnOnce(S) -> T) -> SniffedStream<T> {
        SniffedStream {
            stream: layer(self.stream),
            begin: self.begin,
            passed: self.passed,
            next: self.next,
        }
    }

    /// Takes the first bytes for the beginning of a request line.
    pub(crate) fn begin_http1(&mut self) {
        let mut state = RequestLineState::Method;
        if let Some(escaped) = state.escape(&self.begin) {
            self.begin = escaped;
        }
        self.next.set(state);
    }

    /// `None`: neither. etcd closes such a connection without an answer.
    pub(crate) fn protocol(&self) -> Option<Protocol> {
        if self.begin == PREFACE {
            return Some(Protocol::Http2);
        }
        // Behind the method of a request there is a path, a URL, or an asterisk. Only CONNECT has
        // the name of a host.
        let mut words = self.begin.split(|byte| *byte == b' ');
        let (method, target) = (words.next(), words.next().and_then(|word| word.first()));
        let is_request = match target {
            None | Some(b'/' | b'*' | b'h' | b'H') => true,
            Some(_) => method == Some(b"CONNECT"),
        };
        is_request.then_some(Protocol::Http1)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for SniffedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.begin.is_empty() {
            let before = buf.filled().len();
            ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
            let new = &buf.filled()[before..];
            let mut place = self.next.get();
            let escaped = place.escape(new);
            self.next.set(place);
            let Some(escaped) = escaped else {
                return Poll::Ready(Ok(()));
            };
            buf.set_filled(before);
            self.begin = escaped;
        }
        let rest = &self.begin[self.passed..];
        let count = rest.len().min(buf.remaining());
        buf.put_slice(&rest[..count]);
        self.passed += count;
        if self.passed == self.begin.len() {
            (self.begin, self.passed) = (Vec::new(), 0);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for SniffedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, data)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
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
    use tokio::io::AsyncWriteExt as _;

    #[tokio::test]
    async fn the_first_bytes_decide_however_they_arrive_and_none_is_lost() {
        let http2 = [PREFACE, b"frames"].concat();
        for (sent, expected) in [
            (&http2[..], Some(Protocol::Http2)),
            (b"GET / HTTP/1.1\r\n\r\n", Some(Protocol::Http1)),
            (b"PROPFIND / HTTP/1.1\r\n\r\n", Some(Protocol::Http1)),
            (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r", Some(Protocol::Http1)),
            (b"P", Some(Protocol::Http1)),
            (b"", Some(Protocol::Http1)),
        ] {
            for piece in 1..=sent.len().max(1) {
                let (mut client, server) = tokio::io::duplex(piece);
                let write = async move {
                    client.write_all(sent).await.expect("sent");
                    drop(client);
                };
                let read = async {
                    let mut opening = SniffedStream::read(server).await.expect("an opening");
                    assert_eq!(opening.protocol(), expected);
                    let mut got = Vec::new();
                    opening.read_to_end(&mut got).await.expect("read");
                    assert_eq!(got, sent);
                };
                tokio::join!(write, read);
            }
        }
    }

    #[tokio::test]
    async fn what_is_no_request_has_no_protocol() {
        for (sent, expected) in [
            (&b"INVALID CONNECTION PREFACE\r\n\r\n"[..], None),
            (b"SSH 2", None),
            (b"CONNECT host:1 HTTP/1.1", Some(Protocol::Http1)),
            (b"GET http://a/ HTTP/1.1", Some(Protocol::Http1)),
        ] {
            let opening = SniffedStream::read(sent).await.expect("an opening");
            assert_eq!(opening.protocol(), expected);
        }
    }

    #[tokio::test]
    async fn escapes_that_have_no_room_are_read_later() {
        let (mut client, server) = tokio::io::duplex(1 << 10);
        let request = b"GET /<<<< HTTP/1.1\r\n\r\n";
        client.write_all(request).await.expect("sent");
        let mut server = SniffedStream::read(server).await.expect("an opening");
        let mut read = vec![0; request.len()];
        server.read_exact(&mut read).await.expect("the same");
        assert_eq!(read, request);

        server.next.set(RequestLineState::Method);
        client.write_all(request).await.expect("sent");
        read.resize(request.len() + 8, 0);
        // Smaller than the request.
        server.read_exact(&mut read[..20]).await.expect("a part");
        server.read_exact(&mut read[20..]).await.expect("the rest");
        assert_eq!(read, b"GET /%3C%3C%3C%3C HTTP/1.1\r\n\r\n");
        // What follows is a body.
        assert_eq!(server.next.get(), RequestLineState::Other);
        client.write_all(request).await.expect("sent");
        read.truncate(request.len());
        server.read_exact(&mut read).await.expect("the same");
        assert_eq!(read, request);
    }

    #[tokio::test]
    async fn one_byte_is_enough_for_http1() {
        let (mut client, server) = tokio::io::duplex(64);
        client.write_all(b"G").await.expect("sent");
        let opening = SniffedStream::read(server).await.expect("an opening");
        assert_eq!(opening.protocol(), Some(Protocol::Http1));
    }
}
