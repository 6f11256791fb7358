//! Waits for the server's HTTP/2 connection preface before a connection counts as established.
//!
//! Otherwise the first call to a server of another protocol would fail. The client could not retry
//! a write elsewhere, because it would not know that the request was never processed.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;
use transport::dial::DialError;

/// The type in a frame's header, which begins with three bytes of length.
const TYPE_AT: usize = 3;
const SETTINGS: u8 = 4;

/// Whether the server's first frame is valid HTTP/2, or the connection error that preceded it.
pub(crate) type PrefaceResult = Result<bool, DialError>;

/// Wraps a connection, and reports whether the server starts with an HTTP/2 preface.
pub(crate) struct PrefaceStream<S> {
    stream: S,
    received: usize,
    report: Option<oneshot::Sender<PrefaceResult>>,
}

impl<S> PrefaceStream<S> {
    /// The receiver gets an error if the connection ends without a frame.
    pub(crate) fn new(stream: S) -> (Self, oneshot::Receiver<PrefaceResult>) {
        let (report, reported) = oneshot::channel();
        let greeted = PrefaceStream {
            stream,
            received: 0,
            report: Some(report),
        };
        (greeted, reported)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for PrefaceStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        if let Err(why) = ready!(Pin::new(&mut self.stream).poll_read(cx, buf)) {
            // With TLS 1.3 the server rejects a certificate only now.
            if let Some(report) = self.report.take() {
                let _ = report.send(Err(DialError::from(&why)));
            }
            return Poll::Ready(Err(why));
        }
        if self.report.is_some() {
            let new = &buf.filled()[before..];
            if let Some(kind) = new.get(TYPE_AT - self.received) {
                let report = self.report.take().expect("checked above");
                // The connection may have been given up.
                let _ = report.send(Ok(*kind == SETTINGS));
            } else if new.is_empty() {
                self.report = None;
            }
            self.received += new.len();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for PrefaceStream<S> {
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
