//! The resources that an admitted request holds.

use std::pin::pin;
use std::rc::Rc;

use limits::fair_budget::Reservation;
use limits::memory::Opened;
use member::Error;
use transport::Caller;

use super::gate::GatePermit;
use super::{Client, refusals};
use crate::message::MemoryGuard;

/// Permission for one [`super::Cost`]. Dropping it releases the resource to other calls.
#[must_use]
pub(crate) struct Permit(pub(super) Held);

pub(super) enum Held {
    Nothing,
    Request(Request),
    QueuePermit(#[expect(dead_code, reason = "only dropped")] GatePermit),
    Memory(Reservation),
    Open(#[expect(dead_code, reason = "only dropped")] Opened),
}

/// Counted in [`Caller::requests`].
pub(super) struct Request {
    caller: Rc<Caller>,
    is_long: bool,
}

impl Held {
    pub(crate) fn request(caller: &Rc<Caller>, is_long: bool) -> Held {
        caller.requests.update(|count| count + 1);
        let caller = caller.clone();
        Held::Request(Request { caller, is_long })
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        self.caller.requests.update(|count| count - 1);
    }
}

impl Permit {
    /// Runs the admitted work, and releases the permit. If other clients may be waiting for the
    /// permit, the connection does not pause the call meanwhile.
    pub(crate) async fn run<T, E: Into<Error>>(
        self,
        client: &impl Client,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, Error> {
        let work = pin!(work);
        let outcome = match self.0 {
            Held::QueuePermit(_) | Held::Request(Request { is_long: true, .. }) => {
                client.caller().unpaused(work).await
            }
            _ => work.await,
        };
        drop(self);

        outcome.map_err(|why| match why.into() {
            Error::Overload(why) => refusals::note(client, why).into(),
            why => why,
        })
    }

    /// Whether it holds a part of a budget.
    pub(crate) fn has_memory(&self) -> bool {
        matches!(self.0, Held::Memory(_))
    }

    /// Keeps the memory of a response counted until it is sent.
    pub(crate) fn into_hold(self) -> MemoryGuard {
        match self.0 {
            Held::Memory(part) => MemoryGuard::of(Some(part)),
            _ => MemoryGuard::default(),
        }
    }

    /// Shrinks the reservation to `bytes`. `None`: the permit covers less than that.
    pub(super) fn shrunk_to(self, bytes: usize) -> Option<Permit> {
        match self.0 {
            Held::Memory(mut part) if part.size() >= bytes => {
                part.shrink_to(bytes);
                Some(Permit(Held::Memory(part)))
            }
            _ => None,
        }
    }
}
