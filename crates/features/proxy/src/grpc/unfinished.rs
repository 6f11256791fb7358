//! Charges the requests that have not arrived completely, as a member does.

use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use proto::error;
use transport::Caller;
use transport::grpc::frame::Messages;
use transport::grpc::status::Status;
use transport::unfinished::{Budget, Charge, Evicted};

/// Reads the requests of one call.
pub(super) struct Reader {
    budget: Arc<Budget>,
    caller: Rc<Caller>,
    charge: Charge,
}

impl Reader {
    pub(super) fn new(budget: &Arc<Budget>, caller: &Rc<Caller>) -> Reader {
        Reader {
            budget: budget.clone(),
            caller: caller.clone(),
            charge: Charge::default(),
        }
    }

    /// The request of a method that has only one.
    pub(super) async fn only(mut self, mut messages: Messages) -> Result<Bytes, Status> {
        let first = std::future::poll_fn(|cx| {
            let next = messages.poll_next(cx);
            self.charged(next, messages.buffered(), cx)
        });
        let first = first.await??;
        let bytes = first.as_ref().map_or(0, Bytes::len) + messages.buffered();
        self.during(bytes, messages.end_with(first)).await?
    }

    /// The next request of a stream, which is not charged between its messages.
    pub(super) fn poll_next(
        &mut self,
        messages: &mut Messages,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Bytes>, Status>> {
        match (messages.poll_next(cx), messages.buffered()) {
            (Poll::Pending, 0) => Poll::Pending,
            (next, bytes) => self.charged(next, bytes, cx).map(|next| next?),
        }
    }

    /// Charges `bytes` while `read` is pending.
    pub(super) async fn during<T>(
        &mut self,
        bytes: usize,
        read: impl Future<Output = T>,
    ) -> Result<T, Status> {
        let mut read = pin!(read);
        std::future::poll_fn(|cx| {
            let outcome = read.as_mut().poll(cx);
            self.charged(outcome, bytes, cx)
        })
        .await
    }

    fn charged<T>(
        &mut self,
        read: Poll<T>,
        bytes: usize,
        cx: &Context<'_>,
    ) -> Poll<Result<T, Status>> {
        if read.is_ready() {
            self.charge = Charge::default();
        } else {
            self.charge
                .set(&self.budget, &self.caller.remote, bytes, cx.waker())
                .map_err(|Evicted| Status::from(&error::REQUEST_TOO_MANY_REQUESTS))?;
        }
        read.map(Ok)
    }
}
