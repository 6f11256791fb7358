//! Bodies of responses: a single message, or a stream of messages.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::Stream;
use http_body::{Body as HttpBody, Frame, SizeHint};

use super::compression::Compressor;
use super::status::{Status, ok_trailers};
use crate::Tunnel;

/// Part of a response: framed messages, or part of one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Piece {
    pub data: Bytes,
    /// Number of messages that end in this piece.
    pub messages: usize,
}

impl Piece {
    /// A whole message with its prefix.
    pub fn one(data: Bytes) -> Self {
        Piece { data, messages: 1 }
    }
}

/// Messages that are produced while the client reads.
pub type Pieces = Pin<Box<dyn Stream<Item = Result<Piece, Status>>>>;

/// Body of any response of this server.
pub enum Body {
    Empty,
    /// A complete HTTP response.
    Full(Option<Bytes>),
    /// One framed message of a gRPC call that succeeded.
    Unary(Bytes),
    /// Framed messages until the stream ends, then trailers.
    Stream(Box<Streaming>),
    /// Parts of an HTTP answer, until there are no more. The headers leave before the first part.
    /// An error breaks the answer off, so that no client takes it for complete.
    Parts(Pin<Box<dyn Stream<Item = Result<Bytes, Status>>>>),
    /// Nothing more in HTTP: the connection goes on with another protocol.
    Tunnel(Option<Tunnel>),
}

/// A streaming call.
pub struct Streaming {
    pieces: Pieces,
    compressor: Option<Compressor>,
    is_over: bool,
}

impl Streaming {
    pub fn new(pieces: Pieces, compressor: Option<Compressor>) -> Self {
        Streaming {
            pieces,
            compressor,
            is_over: false,
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Frame<Bytes>>> {
        if self.is_over {
            return Poll::Ready(None);
        }
        let trailers = match ready!(self.pieces.as_mut().poll_next(cx)) {
            Some(Ok(piece)) => {
                let Some(compressor) = &mut self.compressor else {
                    return Poll::Ready(Some(Frame::data(piece.data)));
                };
                let data = compressor.add(&piece.data);
                if data.is_empty() {
                    // Poll again at once: the rest of the message is in the next piece.
                    cx.waker().wake_by_ref();
                    return Poll::Pending;
                }
                return Poll::Ready(Some(Frame::data(data)));
            }
            Some(Err(status)) => status.trailers(),
            None => ok_trailers(),
        };
        self.is_over = true;
        Poll::Ready(Some(Frame::trailers(trailers)))
    }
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
            Body::Stream(stream) => ready!(stream.poll(cx)),
            Body::Parts(parts) => {
                let part = ready!(parts.as_mut().poll_next(cx)).transpose();
                let part = part.map_err(|status| io::Error::other(status.message))?;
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
            Body::Stream(stream) => stream.is_over,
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
