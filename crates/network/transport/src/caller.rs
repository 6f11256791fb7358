//! A client's connection, as its calls see it.

use std::cell::{Cell, OnceCell};
use std::pin::Pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::sync::Notify;

use crate::Protocols;
use crate::idle::{Activity, Busy};
use crate::listen::Remote;

/// The origin of a connection, the same for all of its requests.
#[derive(Debug)]
pub struct Caller {
    /// Protocols of the listener that accepted the connection.
    pub protocols: Protocols,
    /// The client's address, and the names in its certificate.
    pub remote: Remote,
    /// Requests of this connection that wait for the member. The handler counts them.
    pub requests: Cell<u32>,
    /// Held until the connection ends, so that the handler can count connections by references.
    pub counted: OnceCell<std::sync::Arc<()>>,
    address: OnceCell<Box<str>>,
    is_behind: Cell<bool>,
    is_disconnected: Cell<bool>,
    /// Notified when the client has caught up, or is disconnected.
    changed: Notify,
    /// Since when bytes wait for the client without any of them leaving.
    stalled_since: Cell<Option<Instant>>,
    /// Set by the call that was polled last, see [`Caller::unpaused`].
    pub(crate) must_run: Cell<bool>,
    /// Set for the present request of HTTP/1, see [`Caller::cancel_on_half_close`].
    pub(crate) cancel_on_half_close: Cell<bool>,
    /// `None`: the listener closes no idle connections.
    pub(crate) activity: Option<Rc<Activity>>,
}

impl Caller {
    pub fn new(protocols: Protocols, remote: Remote) -> Self {
        Caller {
            protocols,
            remote,
            requests: Cell::new(0),
            counted: OnceCell::new(),
            address: OnceCell::new(),
            is_behind: Cell::new(false),
            is_disconnected: Cell::new(false),
            changed: Notify::new(),
            stalled_since: Cell::new(None),
            must_run: Cell::new(false),
            cancel_on_half_close: Cell::new(false),
            activity: None,
        }
    }

    /// Keeps the connection from being closed as idle, until the result is dropped.
    pub fn busy(&self) -> Option<Busy> {
        self.activity.as_ref().map(Activity::busy)
    }

    /// Whether the client has left so many answers unread that its calls are paused. A paused call
    /// is not polled, perhaps for ever.
    pub fn is_behind(&self) -> bool {
        self.is_behind.get()
    }

    pub(crate) fn set_behind(&self, is_behind: bool) {
        if self.is_behind.replace(is_behind) && !is_behind {
            self.changed.notify_waiters();
        }
    }

    /// Waits until the client is not behind.
    pub async fn caught_up(&self) {
        while self.is_behind() {
            self.changed.notified().await;
        }
    }

    /// Runs a part of a call that is never paused. Use it wherever a call holds something that other
    /// clients wait for, or stands in a queue with them.
    pub fn unpaused<F: Future + Unpin>(&self, mut part: F) -> impl Future<Output = F::Output> {
        std::future::poll_fn(move |cx| {
            let outcome = Pin::new(&mut part).poll(cx);
            self.must_run.set(outcome.is_pending());
            outcome
        })
    }

    /// Ends the present request of HTTP/1 as soon as its client ends its side of the connection.
    /// Other requests go on for a moment, because the client may still read.
    pub fn cancel_on_half_close(&self) {
        self.cancel_on_half_close.set(true);
    }

    /// Closes the connection, and drops its calls and all that is unsent.
    pub fn disconnect(&self) {
        self.is_disconnected.set(true);
        self.changed.notify_waiters();
    }

    pub(crate) async fn disconnected(&self) {
        while !self.is_disconnected.get() {
            self.changed.notified().await;
        }
    }

    /// Notes an attempt to write: whether any bytes left, and whether some still wait.
    pub(crate) fn note_write(&self, has_moved: bool, has_unsent: bool) {
        if !has_unsent {
            self.stalled_since.set(None);
        } else if has_moved || self.stalled_since.get().is_none() {
            self.stalled_since.set(Some(Instant::now()));
        }
    }

    /// Whether earlier bytes still wait for the client.
    pub fn has_unsent(&self) -> bool {
        self.stalled_since.get().is_some()
    }

    /// For how long the client has read nothing of what waits for it.
    pub(crate) fn stalled_for(&self) -> Duration {
        let since = self.stalled_since.get();
        since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// The client's address as etcd logs it: Go shows `@` for a client of a Unix socket.
    pub fn address(&self) -> &str {
        self.address.get_or_init(|| {
            let address = self.remote.address;
            address.map_or_else(|| "@".into(), |address| address.to_string().into())
        })
    }
}
