//! Queue for a thread that takes all waiting items at once.
//!
//! An ordinary channel passes one item at a time, and spins before it sleeps. That is expensive if
//! most waits are for a disk or a client. Here, taking all items needs one lock, waiting uses no
//! CPU time, and a sender makes a system call only if the owner sleeps. Waiting and taking are
//! separate, so that the owner can wait first, then acquire its locks, and only then take the
//! items.

use std::collections::VecDeque;
use std::sync::{Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use machine::allocator_trim;
use tokio::sync::Notify;

/// Queue of items for one owner.
pub(crate) struct Inbox<T> {
    /// Locked only to add, take or inspect items. The holder takes no other lock.
    state: Mutex<State<T>>,
    arrived: Condvar,
    /// Notified when a full inbox has room again.
    drained: Notify,
    bound: usize,
}

struct State<T> {
    items: VecDeque<T>,
    is_closed: bool,
    /// The current or next wait ends at once.
    is_interrupted: bool,
    /// The lowest urgency that wakes the owner. `None`: the owner is awake.
    wakes_for: Option<Urgency>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    Low,
    Usual,
}

/// Reason why an item was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OfferError {
    /// The queue has reached its bound.
    Full,
    /// The owner is gone.
    Closed,
}

impl<T> Inbox<T> {
    /// Makes a queue for at most `bound` items. Only [`Inbox::push`] may exceed it.
    pub(crate) fn new(bound: usize) -> Self {
        assert!(bound > 0, "an inbox that holds nothing");
        Inbox {
            state: Mutex::new(State {
                items: VecDeque::new(),
                is_closed: false,
                is_interrupted: false,
                wakes_for: None,
            }),
            arrived: Condvar::new(),
            drained: Notify::new(),
            bound,
        }
    }

    /// Adds an item if there is room.
    ///
    /// # Errors
    /// The queue is full, or the owner is gone. The item is dropped.
    pub(crate) fn offer(&self, item: T) -> Result<(), OfferError> {
        self.offer_with(item, Urgency::Usual)
    }

    /// Like [`Inbox::offer`], but does not end an [`Inbox::doze`].
    ///
    /// # Errors
    /// As [`Inbox::offer`].
    pub(crate) fn offer_quietly(&self, item: T) -> Result<(), OfferError> {
        self.offer_with(item, Urgency::Low)
    }

    fn offer_with(&self, item: T, urgency: Urgency) -> Result<(), OfferError> {
        let state = self.lock();
        if state.items.len() >= self.bound && !state.is_closed {
            return Err(OfferError::Full);
        }
        self.add(state, item, urgency)
    }

    /// Adds an item even if the queue is full. For completions, whose number is bounded by the
    /// running jobs. If the owner is gone, the item is dropped.
    pub(crate) fn push(&self, item: T) {
        let _ = self.add(self.lock(), item, Urgency::Usual);
    }

    fn add(
        &self,
        mut state: MutexGuard<'_, State<T>>,
        item: T,
        urgency: Urgency,
    ) -> Result<(), OfferError> {
        if state.is_closed {
            return Err(OfferError::Closed);
        }

        state.items.push_back(item);
        let wake = state.wakes_for.take_if(|least| urgency >= *least).is_some();
        drop(state);
        if wake {
            self.arrived.notify_one();
        }
        Ok(())
    }

    /// Ends an [`Inbox::doze`] if items wait.
    pub(crate) fn wake(&self) {
        let mut state = self.lock();
        if !state.items.is_empty() && state.wakes_for.take().is_some() {
            drop(state);
            self.arrived.notify_one();
        }
    }

    /// Ends the owner's current or next wait, so that it can choose an earlier deadline.
    pub(crate) fn interrupt(&self) {
        self.lock().is_interrupted = true;
        self.arrived.notify_one();
    }

    /// Whether items wait while the owner dozes.
    pub(crate) fn has_unnoticed(&self) -> bool {
        let state = self.lock();
        !state.items.is_empty() && state.wakes_for.is_some()
    }

    /// Waits for an item, until the time `until`, or until the inbox is closed. Only the owner may
    /// call this.
    pub(crate) fn wait(&self, until: Option<Instant>) {
        self.sleep(until, Urgency::Low);
    }

    /// Like [`Inbox::wait`], but items that are offered quietly meanwhile wait until `until`.
    pub(crate) fn doze(&self, until: Instant) {
        self.sleep(Some(until), Urgency::Usual);
    }

    fn sleep(&self, until: Option<Instant>, wakes_for: Urgency) {
        let mut state = self.lock();
        while state.items.is_empty() && !state.is_closed && !state.is_interrupted {
            if allocator_trim::is_asked() {
                drop(state);
                allocator_trim::give();
                state = self.lock();
                continue;
            }

            let left = until.map(|until| until.saturating_duration_since(Instant::now()));
            if left.is_some_and(|left| left.is_zero()) {
                break;
            }

            state.wakes_for = Some(wakes_for);
            let sleep = left.unwrap_or(Duration::MAX).min(allocator_trim::SLEEP_MAX);
            state = self.arrived.wait_timeout(state, sleep).expect(NO_PANIC).0;
        }

        state.wakes_for = None;
        state.is_interrupted = false;
    }

    /// Moves up to `most` items to the end of `taken`, in the order of their arrival.
    pub(crate) fn take(&self, most: usize, taken: &mut Vec<T>) {
        let mut state = self.lock();
        let count = state.items.len().min(most);
        let was_full = state.items.len() >= self.bound;
        taken.extend(state.items.drain(..count));
        drop(state);
        if was_full {
            self.drained.notify_waiters();
        }
    }

    /// Whether the queue is below its bound.
    pub(crate) fn has_capacity(&self) -> bool {
        self.lock().items.len() < self.bound
    }

    /// Waits until the queue is below its bound.
    pub(crate) async fn until_capacity(&self) {
        loop {
            let drained = self.drained.notified();
            if self.has_capacity() {
                return;
            }
            drained.await;
        }
    }

    /// Whether no item waits.
    pub(crate) fn is_empty(&self) -> bool {
        self.lock().items.is_empty()
    }

    /// Closes the inbox. Drops all waiting items and all later ones.
    pub(crate) fn close(&self) {
        let mut state = self.lock();
        state.is_closed = true;
        let left = std::mem::take(&mut state.items);
        drop(state);
        self.arrived.notify_all();
        // Drop the items without the lock: this may wake a thread that waits for an answer.
        drop(left);
    }

    fn lock(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock().expect(NO_PANIC)
    }
}

const NO_PANIC: &str = "no thread panics while it holds an inbox";

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    #[test]
    fn items_come_out_in_the_order_in_which_they_came_and_no_more_than_asked_for() {
        let inbox = Inbox::new(8);
        for item in 0..5 {
            inbox.offer(item).expect("room");
        }
        let mut taken = Vec::new();
        inbox.take(3, &mut taken);
        assert_eq!(taken, [0, 1, 2]);
        inbox.take(usize::MAX, &mut taken);
        assert_eq!(taken, [0, 1, 2, 3, 4]);
        assert!(inbox.is_empty());
    }

    #[test]
    fn a_full_inbox_refuses_offers_and_takes_completions() {
        let inbox = Inbox::new(1);
        assert_eq!(inbox.offer('a'), Ok(()));
        assert!(!inbox.has_capacity());
        assert_eq!(inbox.offer('b'), Err(OfferError::Full));
        inbox.push('c');
        let mut taken = Vec::new();
        inbox.take(9, &mut taken);
        assert_eq!(taken, ['a', 'c']);
    }

    #[test]
    fn a_closed_inbox_drops_what_it_has_and_what_comes() {
        let (reported, items) = (Arc::new(()), Inbox::new(4));
        items.push(reported.clone());
        items.close();
        assert_eq!(Arc::strong_count(&reported), 1);
        assert_eq!(items.offer(reported.clone()), Err(OfferError::Closed));
        items.push(reported.clone());
        assert_eq!(Arc::strong_count(&reported), 1);
    }

    #[test]
    fn waiting_ends_when_the_time_has_come() {
        let inbox = Inbox::<u8>::new(1);
        inbox.wait(Some(Instant::now() + Duration::from_millis(1)));
        assert!(inbox.is_empty());
    }

    #[test]
    fn an_owner_that_sleeps_is_woken() {
        let inbox = Arc::new(Inbox::new(2));
        let sender = {
            let inbox = inbox.clone();
            std::thread::spawn(move || (0..1_000).for_each(|item| inbox.push(item)))
        };
        let mut taken = Vec::new();
        while taken.len() < 1_000 {
            inbox.wait(None);
            inbox.take(1, &mut taken);
        }
        sender.join().expect("no panic");
        assert!(taken.is_sorted());
    }

    #[test]
    fn a_quiet_offer_ends_a_wait_but_not_a_doze() {
        for dozes in [false, true] {
            let inbox = Inbox::new(2);
            let until = Instant::now() + Duration::from_secs(60);
            let is_asleep = || inbox.lock().wakes_for.is_some();
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    if dozes {
                        inbox.doze(until)
                    } else {
                        inbox.wait(Some(until))
                    }
                });
                while !is_asleep() {
                    std::thread::yield_now();
                }
                inbox.offer_quietly(1).expect("room");
                assert_eq!(inbox.has_unnoticed(), dozes);
                inbox.offer(2).expect("room");
            });
            assert!(Instant::now() < until, "an offer wakes the owner");
        }
    }

    #[test]
    fn closing_wakes_the_owner() {
        let inbox = Arc::new(Inbox::<u8>::new(1));
        let owner = {
            let inbox = inbox.clone();
            std::thread::spawn(move || inbox.wait(None))
        };
        while inbox.lock().wakes_for.is_none() {
            std::thread::yield_now();
        }
        inbox.close();
        owner.join().expect("the wait is over");
    }
}
