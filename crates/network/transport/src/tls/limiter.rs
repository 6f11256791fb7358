//! Limits the concurrent handshakes of a listener, in total and for each address.
//!
//! A handshake costs memory and time before the client has proved its identity. So a listener
//! computes only [`Bounds::active`] of them at once, and only a share of these for one address.
//! Further connections wait. The addresses take turns, so that a flood from one does not delay the
//! others.
//!
//! If an address has too many pending connections, its next ones are closed at once. If the
//! listener has too many, new ones stay in the kernel's backlog. Each wait ends with the deadline
//! of the handshake, which counts from the moment that the connection is accepted.
//! (GHSA-6vch-q96h-7gc3)
//!
//! ```text
//! backlog ─> waiting (one queue per address) ─> active (has a permit) ─> served or closed
//! ```

use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::{Notify, oneshot};

use crate::client_id::Network;

/// Limits of a listener, in total and for each address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Bounds {
    /// Handshakes computed at once.
    active: usize,
    active_per_source: usize,
    /// Connections that have not finished their handshake, including waiting ones. Each holds an
    /// open file.
    pending: usize,
    pending_per_source: usize,
}

impl Bounds {
    /// Limits for a listener that may have `connections_max` connections. At most half of them may
    /// be unfinished, and at most a quarter may be unfinished and of one address, which leaves room
    /// for others.
    pub(crate) fn of(connections_max: usize) -> Self {
        let pending = (connections_max / 2).clamp(8, 8192);
        let active = pending.min(512);
        Bounds {
            active,
            active_per_source: active / 4,
            pending,
            pending_per_source: pending / 2,
        }
    }
}

/// The limiter of one listener.
#[derive(Debug)]
pub(crate) struct HandshakeLimiter {
    bounds: Bounds,
    /// Held for a few operations on a map and a queue, never across an await.
    state: Mutex<State>,
    /// Notified when a connection is no longer pending.
    room: Notify,
}

#[derive(Debug, Default)]
struct State {
    pending: usize,
    active: usize,
    sources: HashMap<Network, Share>,
    /// Sources with a waiting connection and room in their share, in the order of their turns.
    turns: VecDeque<Network>,
}

#[derive(Debug, Default)]
struct Share {
    pending: usize,
    active: usize,
    waiting: VecDeque<oneshot::Sender<Permit>>,
    has_turn: bool,
}

/// An accepted connection that has not finished its handshake.
#[derive(Debug)]
pub struct PendingHandshake {
    limiter: Arc<HandshakeLimiter>,
    source: Network,
}

/// Permission to compute a handshake. Drop it when the handshake is done.
#[derive(Debug)]
pub struct Permit {
    limiter: Option<Arc<HandshakeLimiter>>,
    source: Network,
}

impl HandshakeLimiter {
    pub(crate) fn new(bounds: Bounds) -> Arc<Self> {
        Arc::new(HandshakeLimiter {
            bounds,
            state: Mutex::default(),
            room: Notify::new(),
        })
    }

    /// Waits until the listener may accept one more connection.
    pub(crate) async fn room(&self) {
        loop {
            let freed = self.room.notified();
            if self.lock().pending < self.bounds.pending {
                return;
            }
            freed.await;
        }
    }

    /// Counts an accepted connection. `None` if its address has too many pending ones.
    pub(crate) fn admit(self: &Arc<Self>, from: Option<IpAddr>) -> Option<PendingHandshake> {
        let source = Network::of(from);
        let mut state = self.lock();
        let share = state.sources.entry(source).or_default();
        // A Unix socket has only local clients, so only the total limit applies to it.
        if share.pending >= self.bounds.pending_per_source && source != Network::Local {
            return None;
        }
        share.pending += 1;
        state.pending += 1;
        Some(PendingHandshake {
            limiter: self.clone(),
            source,
        })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    #[cfg(test)]
    pub(crate) fn counts(&self) -> (usize, usize, usize) {
        let state = self.lock();
        (state.pending, state.active, state.sources.len())
    }
}

impl PendingHandshake {
    /// Waits for permission to compute the handshake.
    pub async fn enter(&self) -> Permit {
        let receiver = {
            let mut state = self.limiter.lock();
            let (sender, receiver) = oneshot::channel();
            let share = state.share(self.source);
            share.waiting.push_back(sender);
            state.give_turn(self.source, &self.limiter.bounds);
            state.grant_permits(&self.limiter);
            receiver
        };
        receiver
            .await
            .expect("a sender in the queue is used or its receiver has gone")
    }
}

impl Drop for PendingHandshake {
    fn drop(&mut self) {
        let mut state = self.limiter.lock();
        state.pending -= 1;
        let share = state.share(self.source);
        share.pending -= 1;
        if share.pending == 0 {
            assert_eq!(
                share.active, 0,
                "a handshake goes on without its connection"
            );
            state.sources.remove(&self.source);
            state.turns.retain(|source| *source != self.source);
        }
        drop(state);
        self.limiter.room.notify_one();
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let Some(limiter) = self.limiter.take() else {
            return;
        };
        let mut state = limiter.lock();
        state.active -= 1;
        state.share(self.source).active -= 1;
        state.give_turn(self.source, &limiter.bounds);
        state.grant_permits(&limiter);
    }
}

impl State {
    fn share(&mut self, source: Network) -> &mut Share {
        let share = self.sources.get_mut(&source);
        share.expect("a source is known for as long as one of its connections is pending")
    }

    /// Gives a source a turn if it has a waiting connection and room in its share.
    fn give_turn(&mut self, source: Network, bounds: &Bounds) {
        let share = self.share(source);
        let has_capacity = source == Network::Local || share.active < bounds.active_per_source;
        if !share.has_turn && !share.waiting.is_empty() && has_capacity {
            share.has_turn = true;
            self.turns.push_back(source);
        }
    }

    /// Gives permits to the next waiting connections, up to the limit.
    fn grant_permits(&mut self, limiter: &Arc<HandshakeLimiter>) {
        while self.active < limiter.bounds.active {
            let Some(source) = self.turns.pop_front() else {
                return;
            };
            let share = self.share(source);
            share.has_turn = false;
            if let Some(sender) = share.waiting.pop_front() {
                let permit = Permit {
                    limiter: Some(limiter.clone()),
                    source,
                };
                match sender.send(permit) {
                    Ok(()) => {
                        share.active += 1;
                        self.active += 1;
                    }
                    // The connection no longer waits. Its permit was never counted. Clear it, since
                    // dropping it would lock the state again.
                    Err(mut permit) => permit.limiter = None,
                }
            }
            self.give_turn(source, &limiter.bounds);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;

    const BOUNDS: Bounds = Bounds {
        active: 8,
        active_per_source: 2,
        pending: 40,
        pending_per_source: 20,
    };

    fn limiter() -> Arc<HandshakeLimiter> {
        HandshakeLimiter::new(BOUNDS)
    }

    fn address(last: u8) -> Option<IpAddr> {
        Some(IpAddr::from([192, 0, 2, last]))
    }

    /// Admits `count` connections of an address. Each must get its permit at once.
    fn fill(
        limiter: &Arc<HandshakeLimiter>,
        from: Option<IpAddr>,
        count: usize,
    ) -> Vec<(Permit, PendingHandshake)> {
        let one = || {
            let pending = limiter.admit(from).expect("room");
            let permit = pending.enter().now_or_never().expect("at once");
            (permit, pending)
        };
        std::iter::repeat_with(one).take(count).collect()
    }

    #[test]
    fn an_address_has_its_share_and_no_more() {
        let limiter = limiter();
        let mut inside = fill(&limiter, address(1), BOUNDS.active_per_source);
        let pending = limiter.admit(address(1)).expect("may wait");
        let mut waits = Box::pin(pending.enter());
        assert!((&mut waits).now_or_never().is_none());
        fill(&limiter, address(2), 1);
        inside.pop();
        assert!(waits.now_or_never().is_some());
    }

    #[test]
    fn addresses_take_turns_when_all_is_taken() {
        let limiter = limiter();
        let mut inside: Vec<_> = (1..=4)
            .flat_map(|last| fill(&limiter, address(last), BOUNDS.active_per_source))
            .collect();
        assert_eq!(limiter.counts().1, BOUNDS.active);
        let wait = |last| limiter.admit(address(last)).expect("may wait");
        let (flood, single): (Vec<_>, _) = ((0..10).map(|_| wait(9)).collect(), wait(10));
        let mut floods: Vec<_> = flood
            .iter()
            .map(|pending| Box::pin(pending.enter()))
            .collect();
        for waits in &mut floods {
            assert!(waits.now_or_never().is_none());
        }
        let mut waits = Box::pin(single.enter());
        assert!((&mut waits).now_or_never().is_none());
        inside.pop();
        assert!(
            (&mut waits).now_or_never().is_none(),
            "the flood came first"
        );
        let first = (&mut floods[0]).now_or_never();
        assert!(first.is_some());
        inside.pop();
        assert!(waits.now_or_never().is_some(), "the second turn");
    }

    #[test]
    fn who_gives_up_leaves_nothing_behind() {
        let limiter = limiter();
        let mut inside = fill(&limiter, address(1), BOUNDS.active_per_source);
        let all_pending: Vec<_> = (0..3)
            .map(|_| limiter.admit(address(1)).expect("room"))
            .collect();
        let mut waits: Vec<_> = all_pending
            .iter()
            .map(|pending| Box::pin(pending.enter()))
            .collect();
        for waits in &mut waits {
            assert!(waits.now_or_never().is_none());
        }
        drop(waits.remove(0));
        // The first waiting connection is gone, so the second receives the permit. It is dropped
        // without using the permit, so the third one gets it.
        inside.pop();
        drop(waits.remove(0));
        assert!(waits.remove(0).now_or_never().is_some());
        drop(waits);
        drop((inside, all_pending));
        assert_eq!(limiter.counts(), (0, 0, 0));
    }

    #[test]
    fn an_address_with_too_many_is_refused_and_the_room_is_bounded() {
        let limiter = limiter();
        let admit = |last| limiter.admit(address(last));
        let mut pending: Vec<_> = (0..BOUNDS.pending_per_source)
            .filter_map(|_| admit(1))
            .collect();
        assert_eq!(pending.len(), BOUNDS.pending_per_source);
        assert!(admit(1).is_none());
        pending.extend((0..BOUNDS.pending_per_source).filter_map(|_| admit(2)));
        assert!(limiter.room().now_or_never().is_none());
        let mut room = Box::pin(limiter.room());
        assert!((&mut room).now_or_never().is_none());
        pending.pop();
        assert!(room.now_or_never().is_some());
    }

    #[test]
    fn bounds_leave_room_for_others_on_any_machine() {
        for connections_max in [1, 100, 874, 19_850, usize::MAX] {
            let bounds = Bounds::of(connections_max);
            assert!(0 < bounds.active_per_source && bounds.active_per_source < bounds.active);
            assert!(bounds.active <= bounds.pending && bounds.pending_per_source < bounds.pending);
        }
        assert_eq!(Bounds::of(874).pending, 437);
        assert_eq!(Bounds::of(19_850).active_per_source, 128);
    }

    #[test]
    fn a_network_of_ipv6_is_one_address() {
        let of = |text: &str| Network::of(Some(text.parse().expect("an address")));
        assert_eq!(of("2001:db8::1"), of("2001:db8::ffff:1"));
        assert_ne!(of("2001:db8::1"), of("2001:db8:0:1::1"));
        assert_eq!(of("::ffff:192.0.2.1"), of("192.0.2.1"));
    }
}
