//! A call in progress.

use std::sync::Arc;

use bytes::Bytes;
use http::Response;
use hyper::body::Incoming;
use prost::Message;
use proto::error::Code;
use tokio::sync::mpsc;
use transport::grpc::compression::Encoding;
use transport::grpc::frame::{self, Messages};
use transport::grpc::status::Status;

use crate::connection::broken;
use crate::error::Error;
use crate::link::Link;

/// Messages of the server, and a way to send more.
pub struct Stream {
    messages: Messages<Incoming>,
    sender: mpsc::Sender<Bytes>,
    /// Set for a resumable stream, which ends when its member is replaced.
    pub(crate) link: Option<Arc<Link>>,
}

/// Sends messages on an open stream.
#[derive(Clone, Debug)]
pub struct Sender(mpsc::Sender<Bytes>);

impl Stream {
    pub(crate) fn new(
        answer: Response<Incoming>,
        bytes_max: usize,
        sender: mpsc::Sender<Bytes>,
    ) -> Self {
        let messages = Messages::answers(answer.into_body(), bytes_max, Encoding::Identity, broken);
        Stream {
            messages,
            sender,
            link: None,
        }
    }

    /// Ends a resumable stream that has failed, and directs new calls to another member.
    pub(crate) fn leave(self) {
        if let Some(link) = self.link {
            link.leave();
        }
    }

    /// Like [`Stream::next`], for a message that the member owes now.
    pub(crate) async fn response<R: Message + Default>(&mut self) -> Result<Option<R>, Error> {
        match self.link.clone() {
            Some(link) => link.observe(self.next()).await,
            None => self.next().await,
        }
    }

    /// A way to send while waiting for messages. The server sees the end of the client's messages
    /// when the stream and all senders are dropped.
    pub fn sender(&self) -> Sender {
        Sender(self.sender.clone())
    }

    /// The next message; `None` when the call has ended without an error.
    ///
    /// # Errors
    /// The call has failed.
    pub async fn next<R: Message + Default>(&mut self) -> Result<Option<R>, Error> {
        let message = self.next_bytes().await?;
        Ok(message.map(frame::decode).transpose()?)
    }

    /// Reads the response of a unary call, and the status that follows it.
    pub(crate) async fn only_message(&mut self) -> Result<Bytes, Error> {
        match (self.next_bytes().await?, self.next_bytes().await?) {
            (Some(message), None) => Ok(message),
            _ => Err(Status::internal("cardinality violation: expected one message").into()),
        }
    }

    /// Like [`Stream::next`], without decoding the message.
    pub async fn next_bytes(&mut self) -> Result<Option<Bytes>, Error> {
        let next = match &self.link {
            Some(link) => tokio::select! {
                biased;
                next = self.messages.next() => next,
                moved = link.replaced() => Err(moved),
            },
            None => self.messages.next().await,
        };
        if let Some(message) = next? {
            return Ok(Some(message));
        }
        match self.messages.trailers().and_then(Status::read) {
            Some(outcome) => Ok(outcome.map(|()| None)?),
            None => {
                let why = "server closed the stream without sending trailers";
                Err(Status::new(Code::Internal, why).into())
            }
        }
    }
}

impl Sender {
    /// Sends one message. If the call has ended, the message is lost, and [`Stream::next`] says why.
    pub async fn send<Q: Message>(&self, message: &Q) {
        let _ = self.0.send(frame::encode(message)).await;
    }
}
