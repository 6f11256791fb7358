//! Bounds the open client connections. Further ones wait until one closes, as in etcd, unless the
//! handler lets them replace idle ones.
//!
//! Connections get the files that the member's store leaves. If it grows, the newest ones are closed.
//! While memory is tight, so are those of clients that read nothing.
//!
//! Source: upstream `client/pkg/transport/limit_listen.go`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::Notify;

use crate::idle::IdleQueue;
use crate::{Caller, Handler, Protocols};

/// Further connections for the listeners of metrics, so that a full member still answers probes.
/// They use files of the member's reserve.
const SPARE: usize = 16;
/// Files of the store that the member's reserve covers. The rest of it is for peers and growth.
const STORE_FILES_RESERVED: usize = 32;
/// Connections that clients keep however large the store is.
const CONNECTIONS_LEAST: usize = 8;
/// Shortest time between two warnings.
const WARNING_GAP: Duration = Duration::from_secs(10);
/// Time between two reviews of the open connections.
const REVIEW_EVERY: Duration = Duration::from_secs(1);
/// The same while memory is tight.
const REVIEW_EVERY_TIGHT: Duration = Duration::from_millis(250);
/// Time between two searches for an idle connection, while all are busy.
const IDLE_RETRY: Duration = Duration::from_millis(50);
/// A client has stalled if it reads nothing for this long.
const STALL: Duration = Duration::from_secs(5);
/// The same while memory is short.
const STALL_SHORT: Duration = Duration::from_secs(1);

/// Counts the connections of all threads.
pub(crate) struct ConnectionLimit {
    /// The limit while the store is small.
    connections_max: usize,
    state: Mutex<State>,
    freed: Notify,
    /// Notified when a connection waits.
    wanted: Notify,
}

#[derive(Default)]
struct State {
    open: usize,
    /// Those of them that are [`SPARE`] ones.
    spare: usize,
    /// The limit beside the store as it is now.
    limit: usize,
    last_warning: Option<Instant>,
    /// Whether [`ConnectionLimit::make_room`] runs.
    closes_idle: bool,
}

/// Held by each open connection.
pub(crate) struct ConnectionPermit {
    limit: Arc<ConnectionLimit>,
    is_spare: bool,
}

impl ConnectionLimit {
    pub(crate) fn new(connections_max: usize) -> Arc<Self> {
        let state = State {
            limit: connections_max,
            ..State::default()
        };
        Arc::new(ConnectionLimit {
            connections_max,
            state: Mutex::new(state),
            freed: Notify::new(),
            wanted: Notify::new(),
        })
    }

    /// Waits until one more connection may be open.
    pub(crate) async fn admit(self: &Arc<Self>, protocols: Protocols) -> ConnectionPermit {
        loop {
            let freed = self.freed.notified();
            if let Some(permit) = self.try_admit(protocols) {
                return permit;
            }
            self.wanted.notify_one();
            freed.await;
        }
    }

    /// Closes an idle connection for each one that waits. Never returns.
    pub(crate) async fn make_room(&self, idle: &IdleQueue) {
        self.state().closes_idle = true;
        loop {
            self.wanted.notified().await;
            while self.state().is_full() && !idle.close_oldest() {
                let message =
                    "new connections wait, because all open ones have requests in progress";
                self.state().warn(message);
                tokio::time::sleep(IDLE_RETRY).await;
            }
        }
    }

    fn try_admit(self: &Arc<Self>, protocols: Protocols) -> Option<ConnectionPermit> {
        let mut state = self.state();
        let is_spare = state.is_full();
        if is_spare {
            if !state.closes_idle {
                state.warn(
                    "new connections wait until others close; raise the hard limit on open files",
                );
            }
            if protocols != Protocols::Metrics || state.spare == SPARE {
                return None;
            }
        }
        state.open += 1;
        state.spare += usize::from(is_spare);
        let limit = self.clone();
        Some(ConnectionPermit { limit, is_spare })
    }

    /// Number of open connections.
    pub(crate) fn open(&self) -> usize {
        self.state().open
    }

    /// Leaves this many files to the store. Returns the number of connections that must close for it.
    fn reserve(&self, store_files: usize) -> usize {
        let taken = store_files.saturating_sub(STORE_FILES_RESERVED);
        let least = CONNECTIONS_LEAST.min(self.connections_max);
        let limit = self.connections_max.saturating_sub(taken).max(least);
        let mut state = self.state();
        if std::mem::replace(&mut state.limit, limit) < limit {
            self.freed.notify_waiters();
        }
        (state.open - state.spare).saturating_sub(limit)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn is_full(&self) -> bool {
        self.open - self.spare >= self.limit
    }

    fn warn(&mut self, message: &str) {
        if self
            .last_warning
            .is_none_or(|last| last.elapsed() > WARNING_GAP)
        {
            self.last_warning = Some(Instant::now());
            tracing::warn!(open = self.limit, "{message}");
        }
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut state = self.limit.state();
        state.open -= 1;
        state.spare -= usize::from(self.is_spare);
        self.limit.freed.notify_waiters();
    }
}

/// The connections of one thread, oldest first.
#[derive(Default)]
pub(crate) struct Callers(RefCell<BTreeMap<u64, Rc<Caller>>>);

/// Removes a connection from [`Callers`], also if its task is aborted.
struct Listed<'a>(&'a Callers, u64);

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        self.0.0.borrow_mut().remove(&self.1);
    }
}

impl Callers {
    /// Runs a connection until it ends or is disconnected. `number` grows with each one.
    pub(crate) async fn run(&self, number: u64, caller: Rc<Caller>, serving: impl Future + Unpin) {
        self.0.borrow_mut().insert(number, caller.clone());
        let _listed = Listed(self, number);
        tokio::select! {
            biased;
            _ = serving => {}
            () = caller.disconnected() => {}
        }
    }

    /// Runs beside the connections of one of `threads` threads, and never returns.
    pub(crate) async fn review(
        &self,
        limit: &ConnectionLimit,
        threads: usize,
        handler: &impl Handler,
    ) {
        let mut due = Instant::now();
        loop {
            let excess = limit.reserve(handler.store_files()).div_ceil(threads);
            let reason = "the store needs file descriptors; raise the hard limit on open files";
            disconnect(self.0.borrow().values().rev().take(excess), reason);

            let mut pause = REVIEW_EVERY;
            if handler.is_memory_tight() {
                let stall = if handler.is_short_of_memory() {
                    STALL_SHORT
                } else {
                    STALL
                };
                // While this thread waited for memory or a CPU, it wrote to no client, however fast.
                let own_delay = due.elapsed();
                let callers = self.0.borrow();
                let stalled = callers
                    .values()
                    .filter(|caller| caller.stalled_for() >= stall + own_delay);
                disconnect(stalled, "memory is low, and their clients are not reading");
                pause = REVIEW_EVERY_TIGHT;
            }

            due = Instant::now() + pause;
            tokio::time::sleep(pause).await;
        }
    }
}

fn disconnect<'a>(callers: impl Iterator<Item = &'a Rc<Caller>>, reason: &str) {
    let mut callers = callers.inspect(|caller| caller.disconnect());
    if let Some(first) = callers.next() {
        let (remote, connections) = (first.address(), 1 + callers.count());
        tracing::warn!(remote, connections, reason, "closed connections");
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use crate::listen::Remote;
    use crate::{Incoming, ResponseFuture};

    struct ShortOfMemory;

    impl Handler for ShortOfMemory {
        fn handle(
            self: Rc<Self>,
            _: Rc<http::request::Parts>,
            _: Incoming,
            _: Rc<Caller>,
        ) -> ResponseFuture {
            unreachable!("the test sends no request")
        }

        fn is_memory_tight(&self) -> bool {
            true
        }

        fn is_short_of_memory(&self) -> bool {
            true
        }
    }

    #[tokio::test]
    async fn a_pause_of_the_connection_thread_does_not_count_as_a_stall_of_its_client() {
        let caller = Rc::new(Caller::new(Protocols::Both, Remote::default()));
        let callers = Callers::default();
        callers.0.borrow_mut().insert(0, caller.clone());
        let limit = ConnectionLimit::new(1);
        let mut review = std::pin::pin!(callers.review(&limit, 1, &ShortOfMemory));

        assert!(review.as_mut().now_or_never().is_none());
        caller.note_write(true, true);
        std::thread::sleep(STALL_SHORT);
        // Lets the runtime fire the review's timer.
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert!(review.as_mut().now_or_never().is_none());
        assert!(caller.disconnected().now_or_never().is_none());

        // The thread runs again, and the client still reads nothing.
        tokio::select! {
            () = review => {}
            () = caller.disconnected() => {}
            () = tokio::time::sleep(30 * STALL_SHORT) => panic!("the client is still connected"),
        }
    }

    #[test]
    fn connections_get_the_files_that_the_store_leaves_and_probes_get_spare_ones() {
        let limit = ConnectionLimit::new(100);
        let fill =
            |protocols| -> Vec<_> { std::iter::from_fn(|| limit.try_admit(protocols)).collect() };
        assert_eq!(limit.reserve(STORE_FILES_RESERVED), 0);
        let (mut clients, probes) = (fill(Protocols::Both), fill(Protocols::Metrics));
        assert_eq!((clients.len(), probes.len()), (100, SPARE));
        assert_eq!(limit.reserve(STORE_FILES_RESERVED + 30), 30);
        clients.truncate(60);
        assert_eq!(fill(Protocols::Both).len(), 10);
        assert_eq!(limit.reserve(10_000), 60 - CONNECTIONS_LEAST);
        drop((clients, probes));
        assert_eq!(limit.open(), 0);
    }
}
