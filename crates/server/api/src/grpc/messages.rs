//! Reads requests from gRPC frames, and writes responses as gRPC frames.

use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use member::Error;
use transport::grpc::body::Body;
use transport::grpc::compression::{self, Encoding};
use transport::grpc::frame::{self, Messages};

use super::{error, status};
use crate::admission::unfinished::{self, Charge};
use crate::admission::{Anonymous, Client};
use crate::call::Call;
use crate::message::{Encoded, Requests, Response, Responses};

/// The stream of gRPC messages received from a client.
pub(crate) struct IncomingMessages {
    messages: Messages,
    /// For the message that has arrived in part.
    charge: Charge,
}

impl IncomingMessages {
    pub(crate) fn new(messages: Messages) -> IncomingMessages {
        IncomingMessages {
            messages,
            charge: Charge::default(),
        }
    }

    /// The request of a method that has only one.
    pub(crate) async fn only(&mut self, client: &impl Client) -> Result<Bytes, Error> {
        let first = std::future::poll_fn(|cx| self.poll_next(client, true, cx)).await?;
        match first {
            Some(message) if self.messages.is_complete() => Ok(message),
            first => Box::pin(self.end_with(client, first)).await,
        }
    }

    /// Waits for the further bytes that the stream declares. Until they arrive, the message has the
    /// limits of a partial one.
    async fn end_with(
        &mut self,
        client: &impl Client,
        first: Option<Bytes>,
    ) -> Result<Bytes, Error> {
        let received = first.as_ref().map_or(0, Bytes::len) + self.messages.buffered();
        let message = unfinished::during(client, received, self.messages.end_with(first));
        message.await?.map_err(error)
    }

    /// The requests of a method that streams.
    pub(crate) fn into_requests(mut self, call: &Call) -> Requests {
        let client = Anonymous::of(call);
        if call.method.info().kind.client_streams() {
            Box::pin(stream::poll_fn(move |cx| {
                self.poll_next(&client, false, cx).map(Result::transpose)
            }))
        } else {
            Box::pin(stream::once(async move { self.only(&client).await }))
        }
    }

    /// `is_due`: the call cannot begin without this message, so it is charged before its first byte.
    /// A stream may instead wait for ever between its messages.
    fn poll_next(
        &mut self,
        client: &impl Client,
        is_due: bool,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Bytes>, Error>> {
        if let Poll::Ready(next) = self.messages.poll_next(cx) {
            self.charge = Charge::default();
            return Poll::Ready(next.map_err(error));
        }

        let bytes = self.messages.buffered();
        if is_due || bytes > 0 {
            unfinished::wait(&mut self.charge, client, bytes, cx)?;
        }
        Poll::Pending
    }
}

/// The body for the response of a unary method.
pub(crate) fn unary(response: Response, encoding: Encoding) -> Body {
    match response {
        Response::Whole(encoded) => {
            let [frame, _] = frames(encoded, encoding);
            Body::Unary(frame)
        }
        // Too large to be compressed.
        Response::Large(length, pieces) => {
            let mut prefix = BytesMut::new();
            frame::put_prefix(&mut prefix, length);
            let frame = stream::iter([Ok(prefix.freeze())]).chain(pieces.map_err(status));
            Body::Stream(Some(Box::pin(frame)))
        }
    }
}

/// The body for the responses of a method that streams.
pub(crate) fn streamed(mut responses: Responses, encoding: Encoding) -> Body {
    let mut rest = Bytes::new();
    Body::Stream(Some(Box::pin(stream::poll_fn(move |cx| {
        if !rest.is_empty() {
            return Poll::Ready(Some(Ok(std::mem::take(&mut rest))));
        }
        responses
            .poll_next_unpin(cx)
            .map_err(status)
            .map_ok(|encoded| {
                let first;
                [first, rest] = frames(encoded, encoding);
                first
            })
    }))))
}

/// The frames of messages, in two parts. The second may be empty.
fn frames(encoded: Encoded, encoding: Encoding) -> [Bytes; 2] {
    // A message in parts is too large to be compressed.
    let encoding = if encoded.is_part() {
        Encoding::Identity
    } else {
        encoding
    };

    let ([own, shared], hold) = encoded.into_frames();
    match encoding {
        Encoding::Identity if shared.is_empty() => [hold.attach(own), shared],
        Encoding::Identity => [own, hold.attach(shared)],
        Encoding::Gzip => [
            hold.attach(compression::compress(&[own, shared].concat())),
            Bytes::new(),
        ],
    }
}
