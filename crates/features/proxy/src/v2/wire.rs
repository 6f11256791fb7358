//! A connection and the bytes that have arrived on it.
//!
//! A connection that waits holds no buffer: bytes are read into the thread's stack and copied. A
//! proxy has thousands of waiting connections, two for each long poll.

use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_util::FutureExt as _;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf};

/// Read at once.
const READ_BYTES: usize = 16 << 10;
/// While the other side is slow, no more than this is read ahead.
const AHEAD_BYTES_MAX: usize = 64 << 10;

/// A connection to a client or to a member.
#[derive(Debug)]
pub(crate) struct Wire<S> {
    stream: S,
    /// Bytes that nobody has taken yet.
    data: Vec<u8>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Wire<S> {
    pub(crate) fn new(stream: S) -> Self {
        Wire {
            stream,
            data: Vec::new(),
        }
    }

    pub(crate) fn data(&self) -> &[u8] {
        &self.data
    }

    /// Takes away the first bytes of [`Wire::data`].
    pub(crate) fn skip(&mut self, count: usize) {
        if count == self.data.len() {
            self.data = Vec::new();
        } else {
            self.data.drain(..count);
        }
    }

    /// Waits for more data.
    ///
    /// # Errors
    /// The connection has ended.
    pub(crate) async fn more(&mut self) -> io::Result<()> {
        poll_fn(|cx| self.poll_more(cx)).await
    }

    /// Waits until the other side closes the connection. What it sends meanwhile is kept.
    pub(crate) async fn closed(&mut self) {
        while self.data.len() < AHEAD_BYTES_MAX {
            if self.more().await.is_err() {
                return;
            }
        }
        std::future::pending().await
    }

    /// Whether nothing has arrived since the last answer, not even the end.
    pub(crate) fn is_quiet(&mut self) -> bool {
        self.data.is_empty() && self.more().now_or_never().is_none()
    }

    pub(crate) async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes).await?;
        self.stream.flush().await
    }

    /// Tells the other side that nothing more will come.
    pub(crate) async fn end(&mut self) {
        // It may have gone already.
        let _ = self.stream.shutdown().await;
    }

    fn poll_more(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut space = [const { MaybeUninit::uninit() }; READ_BYTES];
        let mut read = ReadBuf::uninit(&mut space);
        ready!(Pin::new(&mut self.stream).poll_read(cx, &mut read))?;
        if read.filled().is_empty() {
            return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
        }
        self.data.extend_from_slice(read.filled());
        Poll::Ready(Ok(()))
    }
}
