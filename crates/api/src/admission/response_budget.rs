//! Bounds the memory of the large answers that clients have not read yet.
//!
//! Such an answer holds a share ([`member::calls::shares`]) until it is sent. Without one, its call
//! waits. So a client that asks for much at once, or reads nothing, waits for itself.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use member::calls::fair_budget::{FairBudget, Reservation};
use proto::error::{self, RpcError};

use crate::call::Call;

/// Smaller answers need no share. `transport` has a bound for them.
const FREE_BYTES: usize = 64 << 10;
/// The same for a client that is past this bound. Its writes that are under way still get answers.
const FREE_BYTES_BEHIND: usize = 1 << 10;
/// Memory of an answer that is read while it is sent: its first MiB, as JSON, and the next piece.
pub const STREAMED_BYTES: usize = 2 << 20;
/// Memory of a call that waits, besides its request.
const CALL_BYTES: usize = 4 << 10;
/// Longest wait for a share.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Longest pause between two attempts. In a queue, a client that reads nothing would hold up those
/// behind it.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// The memory that one call has for its answer.
#[derive(Default)]
pub struct ResponseBudget {
    pub share: RefCell<Option<Box<Reservation>>>,
    /// See [`ResponseBudget::keeps`].
    kept_bytes: Cell<u32>,
    /// Whether the call has found no room at least once. For the log.
    pub was_lacking: Cell<bool>,
}

impl ResponseBudget {
    /// Notes the size of the request, or of other data that the call keeps while it waits.
    pub fn keeps(&self, bytes: usize) {
        self.kept_bytes.set(bytes.try_into().unwrap_or(u32::MAX));
    }
}

/// Gives the call a share of this size. `false`: there is no room now, and it has none. So no two
/// calls can wait for each other.
pub fn take(call: &Call, bytes: usize) -> bool {
    let before = call.response_budget.share.take();
    if bytes <= FREE_BYTES_BEHIND || (bytes <= FREE_BYTES && !call.caller.is_behind()) {
        return true;
    }
    // A larger one could hardly be had.
    let bytes = bytes.min(share_max(call));
    let share = before.filter(|share| share.size() >= bytes);
    let share = share.or_else(|| share_of(&call.member().answers, call, bytes).map(Box::new));
    let Some(mut share) = share else {
        call.response_budget.was_lacking.set(true);
        return false;
    };
    share.shrink_to(bytes);
    call.response_budget.share.replace(Some(share));
    true
}

/// Like [`take`], for an answer that is rarely large, so that its call does not wait.
pub fn need(call: &Call, bytes: usize) -> Result<(), &'static RpcError> {
    take(call, bytes)
        .then_some(())
        .ok_or(&error::REQUEST_TOO_MANY_REQUESTS)
}

/// Bytes of the largest share.
pub fn share_max(call: &Call) -> usize {
    call.member().answers.size() / 6
}

/// Waits until [`take`] succeeds.
///
/// # Errors
/// That takes too long, too many calls of this client wait already, or memory gets tight: a call that
/// waits keeps an old view, whose size nobody knows.
pub async fn wait(call: &Call, bytes: usize) -> Result<(), &'static RpcError> {
    let (member, mut place) = (call.member(), None);
    let own_bytes = CALL_BYTES + call.response_budget.kept_bytes.get() as usize;
    let (mut pause, mut waited) = (Duration::from_millis(1), Duration::ZERO);
    while !take(call, bytes) {
        place = place.or_else(|| share_of(&member.waiting_answers, call, own_bytes));
        if place.is_none() || waited >= TIMEOUT || member.settings().memory.is_tight() {
            return Err(&error::REQUEST_TOO_MANY_REQUESTS);
        }
        // A paused call would keep its view for ever.
        call.caller.unpaused(pin!(tokio::time::sleep(pause))).await;
        waited += pause;
        pause = PAUSE_MAX.min(pause * 2);
    }
    Ok(())
}

/// Without a user, each connection counts as one.
fn share_of(shares: &Arc<FairBudget>, call: &Call, size: usize) -> Option<Reservation> {
    let client = call.client();
    let user = client.user.unwrap_or_else(|| client.connection.to_string());
    shares.take(&call.caller.remote, &user, size)
}

/// Keeps the call's share until these bytes of its answer are sent.
pub fn keep_for(call: &Call, data: Bytes) -> Bytes {
    match call.response_budget.share.take() {
        Some(share) => Bytes::from_owner(Counted {
            data,
            _share: share,
        }),
        None => data,
    }
}

struct Counted {
    data: Bytes,
    _share: Box<Reservation>,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

#[cfg(test)]
mod tests {
    use proto::methods::Method;

    use super::*;
    use crate::call::tests::call;

    #[tokio::test(start_paused = true)]
    async fn a_call_waits_until_an_earlier_answer_is_sent_but_not_for_ever() {
        let call = call(Method::Range, &[]);
        assert!(take(&call, usize::MAX));
        let _other = keep_for(&call, "answer".into());
        assert!(take(&call, usize::MAX));
        let unsent = keep_for(&call, "answer".into()).slice(3..);
        assert!(take(&call, FREE_BYTES));
        let refused = wait(&call, usize::MAX).await;
        assert_eq!(refused, Err(&error::REQUEST_TOO_MANY_REQUESTS));
        let sent = async {
            tokio::time::sleep(TIMEOUT / 2).await;
            drop(unsent);
        };
        assert_eq!(tokio::join!(wait(&call, usize::MAX), sent).0, Ok(()));
    }
}
