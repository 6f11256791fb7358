//! Notices that an HTTP/1 client has left while its answer waits, for a lock or for an event.
//!
//! The HTTP library does so only while it holds no unread bytes. One byte behind the request, such
//! as a newline, would let a lock go to a client that is gone. And it would give no answer to
//! `echo 'GET /health …' | nc`, which ends its side and then reads. The library flushes before each
//! wait, so a flush reads ahead to find the end of the connection.

use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

use super::Caller;

/// Most bytes that are read ahead. Further ones stay in the socket, and hide its end.
const AHEAD_MAX: usize = 1 << 10;
/// A client that has ended its side may still read. It gets the answers that follow each other
/// within this time.
const GRACE: Duration = Duration::from_secs(1);

/// A connection whose flush fails when the client has left.
pub(crate) struct DisconnectDetector<S> {
    stream: S,
    caller: Rc<Caller>,
    ahead: Vec<u8>,
    /// Runs from the client's end, or from the last write after that.
    grace: Option<Pin<Box<Sleep>>>,
}

impl<S: AsyncRead + Unpin> DisconnectDetector<S> {
    pub(crate) fn new(stream: S, caller: Rc<Caller>) -> Self {
        DisconnectDetector {
            stream,
            caller,
            ahead: Vec::new(),
            grace: None,
        }
    }

    fn note<T>(&mut self, written: Poll<T>) -> Poll<T> {
        self.grace = None;
        self.caller
            .note_write(written.is_ready(), written.is_pending());
        written
    }

    /// Ready when the client has left.
    fn poll_left(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        while self.grace.is_none() && self.ahead.len() < AHEAD_MAX {
            let mut room = [0; AHEAD_MAX];
            let mut read = ReadBuf::new(&mut room[self.ahead.len()..]);
            match ready!(Pin::new(&mut self.stream).poll_read(cx, &mut read)) {
                Ok(()) if !read.filled().is_empty() => self.ahead.extend_from_slice(read.filled()),
                Err(why) if why.kind() != io::ErrorKind::UnexpectedEof => return Poll::Ready(why),
                // TLS reports an end without its last message as an error.
                Ok(()) | Err(_) => self.grace = Some(Box::pin(sleep(GRACE))),
            }
            // The library may wait for these very bytes.
            cx.waker().wake_by_ref();
        }
        let Some(grace) = &mut self.grace else {
            return Poll::Pending;
        };
        if !self.caller.cancel_on_half_close.get() {
            ready!(grace.as_mut().poll(cx));
        }
        Poll::Ready(io::ErrorKind::ConnectionAborted.into())
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for DisconnectDetector<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.ahead.is_empty() {
            return Pin::new(&mut self.stream).poll_read(cx, buf);
        }
        let count = self.ahead.len().min(buf.remaining());
        buf.put_slice(&self.ahead[..count]);
        self.ahead = self.ahead.split_off(count);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for DisconnectDetector<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, data);
        self.note(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, parts);
        self.note(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        Poll::Ready(match self.poll_left(cx) {
            Poll::Ready(why) => Err(why),
            Poll::Pending => Ok(()),
        })
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;
    use crate::Protocols;
    use crate::listen::Remote;

    fn caller() -> Rc<Caller> {
        Rc::new(Caller::new(Protocols::Both, Remote::default()))
    }

    #[tokio::test]
    async fn a_client_that_must_stay_is_given_up_at_once() {
        let (mut client, server) = duplex(64);
        let mut server = DisconnectDetector::new(server, caller());
        server.caller.cancel_on_half_close();
        server.flush().await.expect("it is there");
        client.shutdown().await.expect("ended");
        server.flush().await.expect_err("it has left");
    }

    #[tokio::test]
    async fn bytes_that_are_read_ahead_are_bounded_and_none_is_lost() {
        let (mut client, server) = duplex(8 << 10);
        let sent: Vec<u8> = (0..=250).cycle().take(3 * AHEAD_MAX).collect();
        client.write_all(&sent).await.expect("sent");
        let mut server = DisconnectDetector::new(server, caller());
        for part in sent.chunks(100) {
            server.flush().await.expect("the client is there");
            assert!((1..=AHEAD_MAX).contains(&server.ahead.len()));
            let mut read = vec![0; part.len()];
            server.read_exact(&mut read).await.expect("read");
            assert_eq!(read, part);
        }
    }

    #[tokio::test]
    async fn a_client_that_has_ended_its_side_is_given_up_unless_it_gets_answers() {
        let (mut client, server) = duplex(64);
        client.write_all(b"\n").await.expect("sent");
        client.shutdown().await.expect("ended");
        let mut server = DisconnectDetector::new(server, caller());
        server.flush().await.expect("it may still read");
        sleep(GRACE).await;
        server.write_all(b"answer").await.expect("written");
        server.flush().await.expect("it may read more");
        sleep(GRACE * 2).await;
        server.flush().await.expect_err("it has left");
    }
}
