//! Calls that a handler makes on behalf of its client, and the answers of streams as messages.
//!
//! They carry the client's credentials. Metrics count only the client's own call.

use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes, BytesMut};
use client::Error;
use client::concurrency::{Cluster, Events};
use futures_util::{Stream, StreamExt};
use member::auth::User;
use prost::Message;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use proto::methods::Method;
use transport::Caller;
use transport::grpc::body::Pieces;
use transport::grpc::frame::{self, Messages, PREFIX_BYTES};
use transport::grpc::metadata::Metadata;
use transport::grpc::status::Status;

use crate::call::Call;
use crate::route;
use crate::shard::Shard;

/// Makes calls for the client of another call.
#[derive(Clone)]
pub struct LocalClient {
    shard: Rc<Shard>,
    caller: Rc<Caller>,
    metadata: Metadata,
    /// The client's user. Its token may expire while it waits.
    user: Option<User>,
}

impl LocalClient {
    /// The deadline of `call` does not hold here: who runs the handler keeps it.
    pub fn of(call: &Call) -> Self {
        let mut metadata = call.metadata.clone();
        metadata.timeout = None;
        LocalClient {
            shard: call.shard.clone(),
            caller: call.caller.clone(),
            metadata,
            // The first call fails for the same reason, and tells it.
            user: call.user(&call.member().view.load()).unwrap_or(None),
        }
    }

    fn begin(&self, method: Method) -> Call {
        let (shard, caller) = (self.shard.clone(), self.caller.clone());
        Call {
            is_inner: true,
            user: self.user.clone(),
            ..Call::new(shard, caller, method, self.metadata.clone())
        }
    }

    /// Makes a call whose answer nobody waits for.
    pub fn leave_behind<Q: Message>(&self, method: Method, request: &Q) {
        let (mut call, message) = (self.begin(method), request.encode_to_vec());
        call.user = self.user.as_ref().map(User::lasting);
        // Not of the connection, so it gets its turn also if the client is behind.
        call.caller = Rc::new(Caller::new(
            self.caller.protocols,
            self.caller.remote.clone(),
        ));
        tokio::task::spawn_local(async move {
            // If it fails, the lease ends what was to be ended.
            let _ = route::unary(&call, message.into()).await;
        });
    }
}

impl Cluster for LocalClient {
    type Events = Watch;

    async fn call<Q: Message, R: Message + Default>(
        &self,
        method: Method,
        request: &Q,
    ) -> Result<R, Error> {
        let call = self.begin(method);
        // On the heap, so that who waits does not keep the memory of the largest call before.
        let answer = Box::pin(route::unary(&call, request.encode_to_vec().into())).await?;
        Ok(frame::decode(answer.whole().await?.slice(PREFIX_BYTES..))?)
    }

    fn watch(&self, request: WatchCreateRequest) -> Watch {
        let request = WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(request)),
        };
        let messages = Messages::one(&request.encode_to_vec());
        let call = Rc::new(self.begin(Method::Watch));
        Watch::Opening(Box::pin(route::stream(call, messages)))
    }
}

/// A watch of this member.
pub enum Watch {
    Opening(Pin<Box<dyn Future<Output = Result<Pieces, Status>>>>),
    Open(Answers),
    Failed,
}

impl Events for Watch {
    async fn next(&mut self) -> Result<WatchResponse, Error> {
        if let Watch::Opening(opening) = self {
            let opened = opening.await;
            // A future that is done must not be asked again.
            *self = Watch::Failed;
            *self = Watch::Open(Answers::new(opened?));
        }
        let ended = || Status::internal("the watch has ended");
        match self {
            Watch::Open(answers) => {
                let answer = answers.next().await.ok_or_else(ended)??;
                Ok(frame::decode(answer)?)
            }
            _ => Err(ended().into()),
        }
    }
}

/// The messages of a streaming answer, without their frames.
pub struct Answers {
    /// `None` after the stream has ended or failed.
    pieces: Option<Pieces>,
    /// Received, but not yet taken.
    buffer: BytesMut,
}

impl Answers {
    pub fn new(pieces: Pieces) -> Self {
        Answers {
            pieces: Some(pieces),
            buffer: BytesMut::new(),
        }
    }

    fn next_message(&mut self) -> Option<Bytes> {
        let prefix = self.buffer.first_chunk::<PREFIX_BYTES>()?;
        let length = u32::from_be_bytes([prefix[1], prefix[2], prefix[3], prefix[4]]) as usize;
        if self.buffer.len() < PREFIX_BYTES + length {
            return None;
        }
        self.buffer.advance(PREFIX_BYTES);
        let message = self.buffer.split_to(length).freeze();
        if self.buffer.is_empty() {
            // A stream may wait for days: it keeps no memory of its last message.
            self.buffer = BytesMut::new();
        }
        Some(message)
    }
}

impl Stream for Answers {
    type Item = Result<Bytes, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(message) = self.next_message() {
                return Poll::Ready(Some(Ok(message)));
            }
            let Some(pieces) = &mut self.pieces else {
                return Poll::Ready(None);
            };
            match ready!(pieces.as_mut().poll_next(cx)) {
                Some(Ok(piece)) => self.buffer.extend_from_slice(&piece.data),
                end => {
                    self.pieces = None;
                    return Poll::Ready(end.map(|end| end.map(|_| Bytes::new())));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use transport::grpc::body::Piece;

    #[tokio::test]
    async fn messages_are_put_together_from_any_pieces() {
        let whole = [
            &[0, 0, 0, 0, 2][..],
            b"ab",
            &[0, 0, 0, 0, 0],
            &[0, 0, 0, 0, 1],
            b"c",
        ]
        .concat();
        for size in 1..=whole.len() {
            let piece = |data: &[u8]| Ok(Piece::one(Bytes::copy_from_slice(data)));
            let pieces: Vec<_> = whole.chunks(size).map(piece).collect();
            let mut answers = Answers::new(Box::pin(futures_util::stream::iter(pieces)));
            for expected in ["ab", "", "c"] {
                let message = answers.next().await.expect("a message");
                assert_eq!(message, Ok(Bytes::from(expected)), "pieces of {size}");
            }
            assert!(answers.next().await.is_none());
        }
    }

    #[tokio::test]
    async fn an_error_is_the_end() {
        let failed = || Err(Status::internal("no more"));
        let pieces = futures_util::stream::repeat_with(failed);
        let mut answers = Answers::new(Box::pin(pieces));
        assert_eq!(
            answers.next().await,
            Some(failed().map(|_: Piece| Bytes::new()))
        );
        assert_eq!(answers.next().await, None);
    }
}
