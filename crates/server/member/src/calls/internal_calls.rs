//! Passes requests of the server itself to the replica, from any thread: for other members, for
//! duties of this one, and for the shutdown.
//!
//! Calls of clients have slots on their own threads ([`crate::calls`]), because there are many of
//! them. Internal calls are few, so the thread that has an answer delivers it directly.

use std::sync::Mutex;

use proto::error;
use replica::Ticket;
use slab::Slab;
use tokio::sync::oneshot;

use super::Outcome;

/// The shard number in the tickets of internal calls, where other tickets name a connection thread.
pub(crate) const SHARD: usize = 255;
/// Internal calls that may wait at once. Further ones are refused with "too many requests".
const WAITING_MAX: usize = 10_000;

/// Internal calls that wait for an answer.
#[derive(Default)]
pub(crate) struct InternalCalls {
    /// Locked only to add or remove a call.
    waiting: Mutex<Waiting>,
}

#[derive(Default)]
struct Waiting {
    slots: Slab<(Ticket, oneshot::Sender<Outcome>)>,
    uses: u64,
}

/// A waiting request. Dropping it frees its slot.
pub(crate) struct InternalCall<'a> {
    internal_calls: &'a InternalCalls,
    ticket: Ticket,
    answer: oneshot::Receiver<Outcome>,
}

impl InternalCalls {
    /// Opens a slot. The caller sends the ticket with its request and then awaits the answer.
    ///
    /// # Errors
    /// Too many calls wait.
    pub(crate) fn open(&self) -> Result<InternalCall<'_>, &'static error::RpcError> {
        let mut waiting = self.lock();
        if waiting.slots.len() >= WAITING_MAX {
            return Err(&error::TOO_MANY_REQUESTS);
        }

        let (sender, answer) = oneshot::channel();
        waiting.uses += 1;
        let uses = waiting.uses & 0xff_ffff;
        let entry = waiting.slots.vacant_entry();
        // Shard (8 bits), use counter (24 bits), slot (32 bits). The counter keeps a late answer
        // from reaching the next call in the same slot.
        let ticket = Ticket((SHARD as u64) << 56 | uses << 32 | entry.key() as u64);
        entry.insert((ticket, sender));
        Ok(InternalCall {
            internal_calls: self,
            ticket,
            answer,
        })
    }

    /// Delivers an answer. Drops it if its caller has given up.
    pub(crate) fn deliver(&self, ticket: Ticket, answer: Outcome) {
        if let Some(sender) = self.take(ticket) {
            let _ = sender.send(answer);
        }
    }

    fn take(&self, ticket: Ticket) -> Option<oneshot::Sender<Outcome>> {
        let mut waiting = self.lock();
        let slot = (ticket.0 & 0xffff_ffff) as usize;
        let is_same_call = waiting.slots.get(slot).is_some_and(|s| s.0 == ticket);
        is_same_call.then(|| waiting.slots.remove(slot).1)
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Waiting> {
        self.waiting
            .lock()
            .expect("no thread panics while it holds the questions")
    }
}

impl InternalCall<'_> {
    pub(crate) fn ticket(&self) -> Ticket {
        self.ticket
    }

    /// Waits for the answer. It comes within the request timeout, or fails because the member has
    /// stopped.
    pub(crate) async fn answer(mut self) -> Outcome {
        let answer = (&mut self.answer).await;
        answer.unwrap_or(Err(&error::STOPPED))
    }
}

impl Drop for InternalCall<'_> {
    fn drop(&mut self) {
        drop(self.internal_calls.take(self.ticket));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use replica::Reply;

    #[tokio::test]
    async fn an_answer_reaches_its_question_and_no_later_one() {
        let questions = InternalCalls::default();
        let gone = questions.open().expect("a place");
        let late = gone.ticket();
        drop(gone);
        let next = questions.open().expect("a place");
        questions.deliver(late, Ok(Reply::ReadReady));
        questions.deliver(next.ticket(), Err(&error::NO_LEADER));
        assert!(matches!(next.answer().await, Err(why) if *why == error::NO_LEADER));
        assert!(questions.lock().slots.is_empty());
    }
}
