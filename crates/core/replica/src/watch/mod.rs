//! Delivers changes to the watchers of clients.
//!
//! A [`Hub`] owns the watchers of some client streams and receives every applied batch. It compares
//! start revisions with the last batch that *it* has handled, never with a revision that another
//! thread has published meanwhile. So no event can get lost between "read the revision" and
//! "register" (etcd #17529, #15271).
//!
//! It promises each watcher, whatever the client, the compactor and the leader do:
//!
//! - *ordered, unique, reliable*: every matching event from its start revision on, once, in order
//!   of revision;
//! - *atomic*: a revision is split over several messages only if the client allows fragments;
//! - *resumable*: a new watcher that starts after the last received event continues exactly there,
//!   or is canceled because the revision is compacted;
//! - *bookmarkable*: after a progress message with revision r, no event at or below r follows.
//!
//! **Delivery.** A *synced* watcher gets the events of a batch as bytes, encoded once for all
//! watchers with the same events. A stream may have a limited number of messages and bytes in
//! flight. Without credit its watchers are *blocked* and keep only the revision that they are due
//! next. Watchers that are *behind* read history from the published view, a bounded slice per turn,
//! and share what they read. Synced watchers never wait for them.
//!
//! **Merging.** [`Hub::merging`] makes a hub for thousands of streams that watch the same keys. It
//! joins consecutive batches, and follows each stream's events with a progress message.
//!
//! **Large revisions.** The hub never holds more than a slice of history, or a batch with a bounded
//! part of its previous versions. It only *measures* events beyond that, and delivers a message
//! with a [`DeferredEvents`] part. The server reads that part in chunks while the client reads.
//!
//! **Memory.** Messages in flight are limited per stream and in total ([`Limits`]). At a limit,
//! watchers fall behind, and the hub drops no event. It ends the stream of a client that keeps
//! sending requests without reading the answers ([`Effect::Overrun`]), or that reads nothing while
//! others wait for its memory ([`Effect::Stalled`]). It refuses creations beyond
//! [`Limits::watchers`]. The server must not read requests of a stream while the stream's own queue
//! holds more than a few messages.
//!
//! The hub starts no thread, reads no clock, opens no socket and takes no lock. It does not check
//! permissions. The server does, and passes the result along with the request, so that answers keep
//! their order. When permissions change, the server sends [`Input::Review`].
//!
//! **Use.** Send [`Input`]s to [`Hub::step`] and carry out the [`Effect`]s. After
//! [`Effect::WantsTurn`], send [`Input::Tick`] once the inbox is empty. Several hubs may share the
//! streams of a member; each gets every batch.
//!
//! Start with [`Hub::step`]; then read `registry` for the states of a watcher. Source of the rules:
//! upstream `server/storage/mvcc/watchable_store.go`, `watcher.go`,
//! `server/etcdserver/api/v3rpc/watch.go`.

mod api;
mod catch_up;
mod check;
mod deferred_events;
mod encode;
mod history;
mod hub;
mod index;
mod measure;
mod merge;
mod progress;
mod registry;
mod slots;
mod starvation;
#[cfg(test)]
mod tests;

pub use api::{AccessCheck, Effect, Input, Limits, Message, NO_WATCH_ID, Stats, StreamId};
pub use deferred_events::{DeferredEvents, EventChunk};
pub use history::{Event, EventKind, EventPage, History};
pub use hub::Hub;
