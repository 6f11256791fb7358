//! The body of a request.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};

use super::drain::DrainOnDrop;
use super::http2::StreamingBody;

/// A body that arrives, or has arrived.
pub enum Incoming {
    Http1(DrainOnDrop),
    /// On a stream of HTTP/2.
    Http2(StreamingBody),
    /// It came together with the head.
    Whole(Bytes),
}

/// Reason for a body without an end.
#[derive(Debug)]
pub enum Aborted {
    Http1(hyper::Error),
    /// The client gave the request up.
    Http2,
}

impl fmt::Display for Aborted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Aborted::Http1(why) => why.fmt(f),
            Aborted::Http2 => f.write_str("the client has reset the stream"),
        }
    }
}

impl std::error::Error for Aborted {}

impl Body for Incoming {
    type Data = Bytes;
    type Error = Aborted;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Aborted>>> {
        let part = match &mut *self {
            Incoming::Http1(body) => {
                let frame = ready!(Pin::new(body.body_mut()).poll_frame(cx));
                return Poll::Ready(frame.map(|frame| frame.map_err(Aborted::Http1)));
            }
            Incoming::Http2(body) => ready!(body.poll_data(cx)),
            Incoming::Whole(data) if data.is_empty() => None,
            Incoming::Whole(data) => Some(Ok(std::mem::take(data))),
        };
        Poll::Ready(part.map(|part| part.map(Frame::data)))
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Incoming::Http1(body) => body.body().is_end_stream(),
            Incoming::Http2(body) => body.is_over(),
            Incoming::Whole(data) => data.is_empty(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Incoming::Http1(body) => body.body().size_hint(),
            Incoming::Http2(body) => {
                let mut hint = SizeHint::default();
                if let Some(length) = body.length {
                    hint.set_upper(length);
                }
                hint
            }
            Incoming::Whole(data) => SizeHint::with_exact(data.len() as u64),
        }
    }
}
