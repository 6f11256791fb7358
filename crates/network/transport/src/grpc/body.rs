//! Bodies of responses: a single message, or a stream of messages.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::Stream;
use http_body::{Body as HttpBody, Frame, SizeHint};

use super::status::{Status, ok_trailers};
use crate::Tunnel;

/// Framed messages, cut anywhere. They are produced while the client reads.
pub type Frames = Pin<Box<dyn Stream<Item = Result<Bytes, Status>>>>;

/// Body of any response of this server.
pub enum Body {
    Empty,
    /// A complete HTTP response.
    Full(Option<Bytes>),
    /// One framed message of a gRPC call that succeeded.
    Unary(Bytes),
    /// Framed messages until the stream ends, then trailers. `None` after those.
    Stream(Option<Frames>),
    /// Parts of an HTTP answer, until there are no more. The headers leave before the first part.
    /// An error breaks the answer off, so that no client takes it for complete.
    Parts(Pin<Box<dyn Stream<Item = io::Result<Bytes>>>>),
    /// Nothing more in HTTP: the connection goes on with another protocol.
    Tunnel(Option<Tunnel>),
}

fn poll_frames(frames: &mut Option<Frames>, cx: &mut Context<'_>) -> Poll<Option<Frame<Bytes>>> {
    let Some(open) = frames else {
        return Poll::Ready(None);
    };
    let trailers = match ready!(open.as_mut().poll_next(cx)) {
        Some(Ok(data)) => return Poll::Ready(Some(Frame::data(data))),
        Some(Err(status)) => status.trailers(),
        None => ok_trailers(),
    };
    *frames = None;
    Poll::Ready(Some(Frame::trailers(trailers)))
}

impl HttpBody for Body {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let frame = match &mut *self {
            Body::Empty | Body::Tunnel(_) => None,
            Body::Full(data) => data.take().map(Frame::data),
            Body::Unary(_) => unreachable!("gRPC needs HTTP/2, which sends the message itself"),
            Body::Stream(frames) => ready!(poll_frames(frames, cx)),
            Body::Parts(parts) => {
                let part = ready!(parts.as_mut().poll_next(cx)).transpose()?;
                part.map(Frame::data)
            }
        };
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Body::Empty | Body::Tunnel(_) => true,
            Body::Full(data) => data.is_none(),
            Body::Unary(_) => false,
            Body::Stream(frames) => frames.is_none(),
            Body::Parts(_) => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Body::Empty | Body::Tunnel(_) => SizeHint::with_exact(0),
            Body::Full(data) => SizeHint::with_exact(data.as_ref().map_or(0, |d| d.len() as u64)),
            _ => SizeHint::default(),
        }
    }
}
