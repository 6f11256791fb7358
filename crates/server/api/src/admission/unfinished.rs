//! Charges a request while it waits for its next bytes, in any protocol. Its sender is not
//! authenticated yet. `transport::unfinished` decides which requests lose their memory.

use std::pin::pin;
use std::task::{Context, Poll};

use member::{Error, Overload};
pub(crate) use transport::unfinished::Charge;
use transport::unfinished::{CALL_BYTES, Evicted};

use super::{Client, Cost, admit_now, refusals};

/// Charges the `bytes` that a request holds. Call it whenever its read is pending.
pub(crate) fn wait(
    charge: &mut Charge,
    client: &impl Client,
    bytes: usize,
    cx: &Context<'_>,
) -> Result<(), Overload> {
    let shard = client.shard();
    shard
        .limits
        .arrived(&shard.member.settings().memory, CALL_BYTES);
    drop(admit_now(client, Cost::Received(bytes))?);

    let budget = &shard.limits.budgets.unfinished;
    charge
        .set(budget, &client.caller().remote, bytes, cx.waker())
        .map_err(|Evicted| refusals::note(client, Overload::Bodies))
}

/// Like [`wait`], but ready when the request has lost its memory.
pub(crate) fn poll_wait(
    charge: &mut Charge,
    client: &impl Client,
    bytes: usize,
    cx: &Context<'_>,
) -> Poll<Error> {
    match wait(charge, client, bytes, cx) {
        Ok(()) => Poll::Pending,
        Err(why) => Poll::Ready(why.into()),
    }
}

/// Charges `bytes` while `read` is pending.
pub(crate) async fn during<T>(
    client: &impl Client,
    bytes: usize,
    read: impl Future<Output = T>,
) -> Result<T, Overload> {
    let (mut read, mut charge) = (pin!(read), Charge::default());
    std::future::poll_fn(|cx| {
        let outcome = read.as_mut().poll(cx);
        if outcome.is_pending() {
            wait(&mut charge, client, bytes, cx)?;
        }
        Poll::map(outcome, Ok)
    })
    .await
}
