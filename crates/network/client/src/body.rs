//! The messages of a call on their way to the server.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use tokio::sync::mpsc;

/// Body of a request: framed messages.
#[derive(Debug)]
pub(crate) enum Body {
    /// All of them.
    Whole(Option<Bytes>),
    /// They come one by one, until all senders are dropped.
    Messages(mpsc::Receiver<Bytes>),
}

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        let data = match self.get_mut() {
            Body::Whole(data) => Poll::Ready(data.take()),
            Body::Messages(messages) => messages.poll_recv(cx),
        };
        data.map(|data| data.map(|data| Ok(Frame::data(data))))
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Body::Whole(None))
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Body::Whole(data) => {
                SizeHint::with_exact(data.as_ref().map_or(0, |data| data.len() as u64))
            }
            Body::Messages(_) => SizeHint::default(),
        }
    }
}
