//! Bounds the memory of messages that have begun to arrive, and have not ended.
//!
//! A message may take any time, and one client may use the whole budget. Only when the budget is
//! exceeded are messages evicted: from the network that holds the most, the one that has been
//! silent longest. So stalled messages make room for those that progress, even from their own
//! address, and a flood evicts its own messages first.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Waker;

use crate::client_id::Network;
use crate::listen::Remote;

/// Memory of a call that waits for its message, or of an open stream.
pub const CALL_BYTES: usize = 3 << 10;

/// The budget of all connection threads. A message that arrives in one piece never touches it.
#[derive(Debug)]
pub struct Budget(Mutex<State>);

/// A network, and a number that grows with each progress of any message.
type Key = (Network, u64);

#[derive(Debug, Default)]
struct State {
    size: usize,
    taken: usize,
    newest: u64,
    /// The bytes of each message, and the task to wake if it is evicted.
    messages: BTreeMap<Key, (usize, Waker)>,
    by_network: BTreeMap<Network, usize>,
    /// `by_network` in the order of its values.
    ranking: BTreeSet<(usize, Network)>,
}

/// The message has lost its memory, and its call must fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Evicted;

/// The part of a budget that one message holds. The default holds nothing, and dropping it releases
/// the part. It is on the heap, because most messages need none.
#[derive(Debug, Default)]
pub struct Charge(Option<Box<(Arc<Budget>, Key)>>);

impl Budget {
    pub fn new(size: usize) -> Arc<Budget> {
        Arc::new(Budget(Mutex::new(State {
            size,
            ..State::default()
        })))
    }

    /// Changes the size, and evicts the messages that no longer fit.
    pub fn resize(&self, size: usize) {
        let mut state = self.state();
        state.size = size;
        evict(state);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0
            .lock()
            .expect("no thread panics while it holds a budget")
    }
}

/// Evicts messages until the rest fit. A single message always fits.
fn evict(mut state: MutexGuard<'_, State>) {
    let mut evicted = Vec::new();
    while state.taken > state.size && state.messages.len() > 1 {
        let (_, network) = *state.ranking.last().expect("a network holds them");
        let (&key, _) = state
            .messages
            .range((network, 0)..)
            .next()
            .expect("its message");
        evicted.extend(state.remove(key));
    }
    drop(state);
    for (_, waker) in evicted {
        waker.wake();
    }
}

impl State {
    fn insert(&mut self, key: Key, bytes: usize, waker: Waker) {
        self.messages.insert(key, (bytes, waker));
        self.taken += bytes;
        self.update(key.0, |sum| sum + bytes);
    }

    fn remove(&mut self, key: Key) -> Option<(usize, Waker)> {
        let (bytes, waker) = self.messages.remove(&key)?;
        self.taken -= bytes;
        self.update(key.0, |sum| sum - bytes);
        Some((bytes, waker))
    }

    fn update(&mut self, network: Network, change: impl FnOnce(usize) -> usize) {
        let before = self.by_network.remove(&network).unwrap_or(0);
        self.ranking.remove(&(before, network));
        let sum = change(before);
        if sum > 0 {
            self.by_network.insert(network, sum);
            self.ranking.insert((sum, network));
        }
    }
}

impl Charge {
    /// Records that a call holds `bytes` of its message, and waits for more. Call it whenever the
    /// read is pending.
    ///
    /// # Errors
    /// The message was evicted since the last call. `waker` is woken when that happens.
    pub fn set(
        &mut self,
        budget: &Arc<Budget>,
        remote: &Remote,
        bytes: usize,
        waker: &Waker,
    ) -> Result<(), Evicted> {
        let bytes = bytes + CALL_BYTES;
        let mut state = budget.state();
        state.newest += 1;
        let newest = (Network::of_remote(remote), state.newest);

        let key = match self.0.as_deref_mut() {
            None => self.0.insert(Box::new((budget.clone(), newest))).1,
            Some((_, key)) => {
                let (before, _) = state.remove(*key).ok_or(Evicted)?;
                if before != bytes {
                    *key = newest;
                }
                *key
            }
        };
        state.insert(key, bytes, waker.clone());
        evict(state);
        Ok(())
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        if let Some((budget, key)) = self.0.as_deref() {
            budget.state().remove(*key);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    /// The charge of a message of 1,000 bytes.
    const ONE: usize = 1_000 + CALL_BYTES;

    #[derive(Default)]
    struct Woken(AtomicBool);

    impl std::task::Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    struct Message {
        budget: Arc<Budget>,
        remote: Remote,
        charge: Charge,
        woken: Arc<Woken>,
    }

    impl Message {
        fn begin(budget: &Arc<Budget>, host: u8) -> Message {
            let mut message = Message {
                budget: budget.clone(),
                remote: Remote {
                    address: Some(([10, 0, 0, host], 1).into()),
                    ..Remote::default()
                },
                charge: Charge::default(),
                woken: Arc::default(),
            };
            assert_eq!(message.set(1_000), Ok(()));
            message
        }

        fn set(&mut self, bytes: usize) -> Result<(), Evicted> {
            let waker = self.woken.clone().into();
            self.charge.set(&self.budget, &self.remote, bytes, &waker)
        }

        fn is_evicted(&self) -> bool {
            self.woken.0.load(Ordering::Relaxed)
        }
    }

    #[test]
    fn the_longest_silent_message_of_the_largest_network_makes_room() {
        let budget = Budget::new(4 * ONE + 1);
        let mut held = [2, 1, 1, 1].map(|host| Message::begin(&budget, host));
        // One progresses, and one is only polled again.
        assert_eq!([held[1].set(1_001), held[2].set(1_000)], [Ok(()); 2]);
        assert!(!held.iter().any(Message::is_evicted));

        let newcomer = Message::begin(&budget, 1);
        assert_eq!(
            held.each_ref().map(Message::is_evicted),
            [false, false, true, false]
        );
        assert_eq!(held[2].set(1_001), Err(Evicted));
        assert!(!newcomer.is_evicted());

        drop((held, newcomer));
        let state = budget.state();
        assert_eq!(
            (state.taken, state.by_network.len(), state.ranking.len()),
            (0, 0, 0)
        );
    }

    #[test]
    fn a_budget_that_shrinks_evicts_all_but_one_message() {
        let budget = Budget::new(3 * ONE);
        let mut held = [1; 3].map(|host| Message::begin(&budget, host));
        budget.resize(0);
        assert_eq!(
            held.each_ref().map(Message::is_evicted),
            [true, true, false]
        );
        assert_eq!(held[2].set(1 << 20), Ok(()));
    }
}
