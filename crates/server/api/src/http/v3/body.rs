//! Reads the JSON values of a request's body while they arrive, as messages of a method.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use futures_util::Stream;
use http_body::{Body as _, Frame};
use member::Error;
use proto::error::Code;
use proto::schema::{self, Message};
use protojson::read;
use protojson::scan::Scanner;
use tokio::sync::mpsc;
use transport::{Aborted, Incoming};

use super::websocket::Part;
use crate::admission::unfinished::{self, Charge};
use crate::admission::{Anonymous, body_limit};
use crate::call::Call;

/// The text of a request.
pub(crate) enum Source {
    Http(Incoming),
    Websocket(mpsc::Receiver<Part>),
}

impl Source {
    /// The next part. `None`: it has ended.
    fn poll_part(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Part, Aborted>>> {
        match self {
            Source::Http(body) => {
                let frame = ready!(Pin::new(body).poll_frame(cx));
                let part = |frame: Frame<Bytes>| Part {
                    data: frame.into_data().unwrap_or_default(),
                    is_continued: false,
                };
                Poll::Ready(frame.map(|frame| frame.map(part)))
            }
            Source::Websocket(parts) => parts.poll_recv(cx).map(|part| part.map(Ok)),
        }
    }
}

/// Messages of one request.
pub(crate) struct Values {
    client: Anonymous,
    /// The memory of the value that is currently arriving.
    charge: Charge,
    /// `None` when it has ended.
    source: Option<Source>,
    /// Received, but not converted yet.
    buffer: BytesMut,
    /// Bytes of `buffer` that the scanner has seen.
    scanned: usize,
    scanner: Scanner,
    /// Whether the buffer ends inside a websocket message. Its values are parsed only once the
    /// message is complete.
    is_continued: bool,
    schema: &'static Message,
    /// Largest message.
    bytes_max: usize,
    is_over: bool,
}

impl Values {
    pub(crate) fn new(source: Option<Source>, call: &Call) -> Self {
        Values {
            bytes_max: call.member().limits.message_bytes_max(),
            client: Anonymous::of(call),
            charge: Charge::default(),
            source,
            buffer: BytesMut::new(),
            scanned: 0,
            scanner: Scanner::default(),
            is_continued: false,
            schema: schema::of(call.method).0,
            is_over: false,
        }
    }

    /// Returns the first message once the body has ended. An empty body stands for a message with
    /// default values.
    ///
    /// # Errors
    /// The body is incomplete, is not JSON, or does not match the message's schema.
    pub(crate) async fn first(&mut self) -> Result<Bytes, Error> {
        // A websocket may stay idle before its first message. An HTTP body starts with the
        // request's head, so it is charged at once.
        let has_begun = matches!(self.source, Some(Source::Http(_)));
        let first = std::future::poll_fn(|cx| match self.poll(cx) {
            Poll::Pending if has_begun && self.is_between_values() => {
                unfinished::poll_wait(&mut self.charge, &self.client, 0, cx).map(Err)
            }
            outcome => outcome,
        });
        let message = first.await?.unwrap_or_default();

        if let Some(Source::Http(body)) = &mut self.source {
            self.charge = Charge::default();
            body_limit::skip(body, &self.client, message.len() + self.buffer.len()).await?;
        }
        Ok(message)
    }

    /// Returns the unread part of the request.
    pub(crate) fn into_rest(self) -> Option<Source> {
        self.source
    }

    /// Takes the next value out of the buffer, if it is complete.
    fn take(&mut self) -> Result<Option<Bytes>, String> {
        if self.is_continued {
            return Ok(None);
        }

        let end = self.scanner.read(&self.buffer[self.scanned..])?;
        let end = match end {
            Some(end) => self.scanned + end,
            None if self.source.is_none() && self.scanner.may_end() => self.buffer.len(),
            None => {
                self.scanned = self.buffer.len();
                return Ok(None);
            }
        };

        let text = self.buffer.split_to(end);
        self.scanned = 0;
        self.scanner = Scanner::default();
        self.charge = Charge::default();

        let message = read::message(text.trim_ascii_start(), self.schema)?;
        Ok(Some(message.into()))
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Error>> {
        let refused = |why| Error::new(Code::InvalidArgument, why);
        loop {
            if let Some(message) = self.take().map_err(refused)? {
                self.check(message.len())?;
                return Poll::Ready(Ok(Some(message)));
            }

            // The JSON may be twice as large as the message: Base64 needs four characters for three
            // bytes, and the rest allows for whitespace and field names.
            if self.buffer.len() > self.bytes_max.saturating_mul(2) {
                self.check(self.buffer.len())?;
            }

            let Some(source) = &mut self.source else {
                if self.is_between_values() {
                    return Poll::Ready(Ok(None));
                }
                return Poll::Ready(Err(refused("unexpected EOF".to_owned())));
            };
            let Poll::Ready(part) = source.poll_part(cx) else {
                // A stream may wait for ever between its values.
                if self.is_between_values() {
                    // Only whitespace is left, which would stay uncharged.
                    (self.buffer, self.scanned) = (BytesMut::new(), 0);
                    return Poll::Pending;
                }
                let bytes = self.buffer.len();
                return unfinished::poll_wait(&mut self.charge, &self.client, bytes, cx).map(Err);
            };

            match part {
                None => self.source = None,
                Some(Ok(part)) => {
                    self.buffer.extend_from_slice(&part.data);
                    self.is_continued = part.is_continued;
                }
                Some(Err(_)) => {
                    self.source = None;
                    return Poll::Ready(Err(refused("unexpected EOF".to_owned())));
                }
            }
        }
    }

    fn is_between_values(&self) -> bool {
        self.scanner.is_blank() && !self.is_continued
    }

    fn check(&self, size: usize) -> Result<(), Error> {
        if size <= self.bytes_max {
            return Ok(());
        }
        let max = self.bytes_max;
        let why = format!("grpc: received message larger than max ({size} vs. {max})");
        Err(Error::new(Code::ResourceExhausted, why))
    }
}

impl Stream for Values {
    type Item = Result<Bytes, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.is_over {
            return Poll::Ready(None);
        }
        let next = ready!(self.poll(cx));
        self.is_over = !matches!(next, Ok(Some(_)));
        Poll::Ready(next.transpose())
    }
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt as _;
    use proto::methods::Method;

    use super::*;
    use crate::call::tests::call;

    /// The values of a request that has sent these parts, and not its end.
    fn open(parts: &[&[u8]]) -> (mpsc::Sender<Part>, Values) {
        let (sender, receiver) = mpsc::channel(parts.len().max(1));
        for part in parts {
            let part = Part {
                data: Bytes::copy_from_slice(part),
                is_continued: false,
            };
            sender.try_send(part).expect("room for all parts");
        }
        let source = Some(Source::Websocket(receiver));
        (sender, Values::new(source, &call(Method::Range, &[])))
    }

    #[tokio::test]
    async fn a_stream_may_pause_within_a_value_and_between_values() {
        let (sender, mut values) = open(&[b"{} {\"limit\":"]);
        assert_eq!(values.next().await, Some(Ok(Bytes::new())));
        assert!(futures_util::poll!(values.next()).is_pending());

        let rest = Part {
            data: Bytes::from_static(b"0}\n"),
            is_continued: false,
        };
        sender.try_send(rest).expect("room for a part");
        values.next().await.expect("a value").expect("a message");
        assert!(futures_util::poll!(values.next()).is_pending());
        drop(sender);
        assert!(values.next().await.is_none());
    }

    #[tokio::test]
    async fn values_that_have_not_ended_share_a_bounded_memory() {
        let half = [&b"{\"key\":\""[..], &vec![b'a'; 1 << 20]].concat();
        let mut held = [(); 4].map(|()| open(&[&half]));
        let client = held[0].1.client.clone();
        client.shard.limits.budgets.unfinished.resize(7 << 19);
        for (_, values) in &mut held {
            values.client = client.clone();
            assert!(futures_util::poll!(values.next()).is_pending());
        }

        let [(_, oldest), others @ ..] = &mut held;
        let refused = oldest
            .next()
            .await
            .expect("an answer")
            .expect_err("no room");
        assert_eq!(refused.message(), "etcdserver: too many requests");
        for (_, values) in others {
            assert!(futures_util::poll!(values.next()).is_pending());
        }
    }
}
