//! Bounds the memory of the large answers that clients have not read yet.
//!
//! Such an answer holds a share ([`crate::calls::shares`]) until it is sent. Without one, its call
//! waits. So a client that asks for much at once, or reads nothing, waits for itself.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proto::error::{self, RpcError};

use super::call::{Call, Work};
use crate::calls::shares::{Share, Shares};

/// Smaller answers need no share. Each connection has a bound of its own for them.
const FREE_BYTES: usize = 64 << 10;
/// Memory of an answer that is read while it is sent: its first MiB, as JSON, and the next piece.
pub const STREAMED_BYTES: usize = 2 << 20;
/// Longest wait for a share.
const PATIENCE: Duration = Duration::from_secs(30);
/// Longest pause between two attempts. In a queue, a client that reads nothing would hold up those
/// behind it.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Makes the call's share at least this large. `false`: there is no room now.
pub fn take(call: &Call, bytes: usize) -> bool {
    if bytes <= FREE_BYTES {
        return true;
    }
    // A larger one could never be had.
    let bytes = bytes.min(share_max(call));
    match &mut *call.room.borrow_mut() {
        Some(share) => bytes <= share.size() || share.grow(bytes - share.size()),
        room => {
            *room = share_of(&call.member().answers, call, bytes).map(Box::new);
            room.is_some()
        }
    }
}

/// Bytes of the largest share.
pub fn share_max(call: &Call) -> usize {
    call.member().answers.size() / 4
}

/// Waits until [`take`] succeeds.
///
/// # Errors
/// That takes too long, or too many calls of this client wait already.
pub async fn wait(call: &Call, bytes: usize) -> Result<(), &'static RpcError> {
    let mut place = None;
    let (mut pause, mut waited) = (Duration::from_millis(1), Duration::ZERO);
    while !take(call, bytes) {
        place = place.or_else(|| share_of(&call.member().waiting_answers, call, 1));
        if place.is_none() || waited >= PATIENCE {
            call.work.set(Work::NoRoom);
            return Err(&error::REQUEST_TOO_MANY_REQUESTS);
        }
        tokio::time::sleep(pause).await;
        waited += pause;
        pause = PAUSE_MAX.min(pause * 2);
    }
    Ok(())
}

/// Without a user, each connection counts as one.
fn share_of(shares: &Arc<Shares>, call: &Call, size: usize) -> Option<Share> {
    let client = call.client();
    let user = client.user.unwrap_or_else(|| client.connection.to_string());
    shares.take(&call.caller.remote, &user, size)
}

/// Keeps the call's share until these bytes of its answer are sent.
pub fn keep_for(call: &Call, data: Bytes) -> Bytes {
    match call.room.take() {
        Some(share) => Bytes::from_owner(Counted {
            data,
            _share: share,
        }),
        None => data,
    }
}

struct Counted {
    data: Bytes,
    _share: Box<Share>,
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
    use crate::grpc::call::tests::call;

    #[tokio::test(start_paused = true)]
    async fn a_call_waits_until_an_earlier_answer_is_sent_but_not_for_ever() {
        let call = call(Method::Range, &[]);
        assert!(take(&call, usize::MAX));
        let unsent = keep_for(&call, "answer".into()).slice(3..);
        assert!(take(&call, FREE_BYTES));
        let refused = wait(&call, usize::MAX).await;
        assert_eq!(refused, Err(&error::REQUEST_TOO_MANY_REQUESTS));
        let sent = async {
            tokio::time::sleep(PATIENCE / 2).await;
            drop(unsent);
        };
        assert_eq!(tokio::join!(wait(&call, usize::MAX), sent).0, Ok(()));
    }
}
