//! Queues of messages for each peer, between the threads that make them
//! and the one that sends them.
//!
//! A thread hands in a batch of messages. They are put into the queues of their peers
//! under one lock, and the streams' writers run after its release. No message is
//! encoded or written under the lock.
//!
//! A queue is bounded in messages and in bytes (queued entries share their memory with the raft
//! log). If it is full, the message is dropped and counted, and the peer is reported to raft as
//! unreachable. Raft then probes for the peer's last entry and sends again from there. So a slow
//! peer costs a bounded amount of memory, and blocks no thread.
//!
//! Log entries use the msgapp stream, and all others the message stream. While the msgapp stream is
//! closed, entries use the message stream, too. While that one is closed, its messages use the
//! pipeline. Source: upstream `server/etcdserver/api/rafthttp/peer.go`, `pick`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Waker;
use std::time::Instant;

use proto::raftpb::{Message, MessageType};
use state::membership::id_to_hex;
use tokio::sync::Notify;

use super::codec::{self, Kind};
use super::metrics::PeerMetrics;

/// Messages that may wait for one stream. Source: upstream `streamBufSize`.
const STREAM_MESSAGES_MAX: usize = 4_096;
/// Messages that may wait for the pipeline. Source: upstream `pipelineBufSize`.
const PIPELINE_MESSAGES_MAX: usize = 64;
/// Bytes that may wait in one queue.
const QUEUE_BYTES_MAX: usize = 64 << 20;
/// Maximum number of messages and of bytes that a writer takes at once.
const TAKE_MESSAGES: usize = 512;
const TAKE_BYTES: usize = 256 << 10;

/// Queues and connection state of all peers.
pub(crate) struct PeerQueues {
    local: u64,
    /// Limit on a queue for appends, which can keep entries alive after the log has dropped them.
    append_bytes_max: AtomicUsize,
    /// Locked to add, take or look up. No other lock is taken meanwhile.
    links: Mutex<BTreeMap<u64, Link>>,
    /// Notified when the membership may have changed.
    pub members_changed: Notify,
}

/// Queues and connection state of one peer.
struct Link {
    /// In the order of [`Kind::ALL`]: msgapp, message.
    streams: [Stream; 2],
    pipeline: Queue,
    /// Notified when the pipeline gets a message.
    pipeline_bell: Arc<Notify>,
    /// The snapshot to send next. A newer one replaces it.
    snapshot: Option<Box<Message>>,
    snapshot_bell: Arc<Notify>,
    /// Time of the connection; `None` while the peer is not connected.
    active_since: Option<Instant>,
    /// Whether the peer is Quorate, and not etcd. `None` until it has sent a request.
    is_quorate: Option<bool>,
    metrics: Arc<PeerMetrics>,
}

/// A stream to a peer. It is open while the peer reads it.
#[derive(Default)]
struct Stream {
    queue: Queue,
    /// Number of the newest connection, the only one that gets messages.
    generation: u64,
    is_open: bool,
    /// Runs the stream's writer, possibly on the waking thread. Set while it waits for messages.
    writer: Option<Waker>,
}

struct Queue {
    messages: VecDeque<Message>,
    bytes: usize,
    messages_max: usize,
}

impl Default for Queue {
    fn default() -> Self {
        Queue::new(STREAM_MESSAGES_MAX)
    }
}

impl Queue {
    fn new(messages_max: usize) -> Queue {
        Queue {
            messages: VecDeque::new(),
            bytes: 0,
            messages_max,
        }
    }

    /// Adds a message. Returns false if the queue is full; an empty queue accepts any size.
    fn push(&mut self, message: Message, bytes_max: usize) -> bool {
        let weight = codec::weight(&message);
        let is_full = self.messages.len() >= self.messages_max
            || (self.bytes + weight > bytes_max && !self.messages.is_empty());
        if !is_full {
            self.bytes += weight;
            self.messages.push_back(message);
        }
        !is_full
    }

    fn pop(&mut self) -> Option<Message> {
        let message = self.messages.pop_front()?;
        self.bytes -= codec::weight(&message);
        Some(message)
    }

    /// Drops all messages. Returns whether there were any.
    fn clear(&mut self) -> bool {
        let had_some = !self.messages.is_empty();
        self.messages.clear();
        self.bytes = 0;
        had_some
    }
}

/// Result of [`PeerQueues::take`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Taken {
    /// Messages were taken, in order.
    Some,
    /// The queue is empty. The next message wakes the writer.
    Nothing,
    /// A newer connection has replaced this one, or the peer was removed.
    Closed,
}

impl PeerQueues {
    /// Starts without peers.
    pub(crate) fn new(local: u64, memory_limit: u64) -> PeerQueues {
        PeerQueues {
            local,
            append_bytes_max: limits::Share::PeerQueue.usize_of(memory_limit).into(),
            links: Mutex::default(),
            members_changed: Notify::new(),
        }
    }

    /// Sizes the queues for another memory limit.
    pub(crate) fn resize(&self, memory_limit: u64) {
        let bytes = limits::Share::PeerQueue.usize_of(memory_limit);
        self.append_bytes_max.store(bytes, Ordering::Relaxed);
    }

    /// Queues messages for their receivers. Returns the peers whose queue was full, each once.
    #[must_use]
    pub(crate) fn send(&self, messages: impl IntoIterator<Item = Message>) -> Vec<u64> {
        let mut unreachable = Vec::new();
        let mut writers = Vec::new();
        let mut links = self.lock();
        for message in messages {
            let to = message.to();
            // Drop messages to unknown members. Raft retries.
            let Some(link) = links.get_mut(&to) else {
                continue;
            };
            let kind = codec::kind_of(&message);
            assert_ne!(
                kind,
                MessageType::MsgSnap,
                "snapshots go through send_snapshot"
            );

            let bytes_max = match kind {
                MessageType::MsgApp => self.append_bytes_max.load(Ordering::Relaxed),
                _ => QUEUE_BYTES_MAX,
            };
            let is_sent = match link.pick(kind) {
                Some(stream) => {
                    // Wake the writer, if it waits, after the lock is released.
                    writers.extend(stream.writer.take());
                    stream.queue.push(message, bytes_max)
                }
                None => {
                    link.pipeline_bell.notify_one();
                    link.pipeline.push(message, bytes_max)
                }
            };

            if !is_sent {
                link.metrics.sent_failures.inc();
                if !unreachable.contains(&to) {
                    unreachable.push(to);
                    link.log_queue_full(self.local, to, kind);
                }
            }
        }

        drop(links);
        writers.into_iter().for_each(Waker::wake);
        unreachable
    }

    /// Queues a snapshot. Returns false if a snapshot is lost: this one because the peer is
    /// unknown, or an older one that it replaces. The caller must report that, or raft sends
    /// nothing more to the peer.
    #[must_use]
    pub(crate) fn send_snapshot(&self, to: u64, message: Box<Message>) -> bool {
        let mut links = self.lock();
        let Some(link) = links.get_mut(&to) else {
            return false;
        };
        link.snapshot_bell.notify_one();
        link.snapshot.replace(message).is_none()
    }

    /// Asks the peer thread to start, update and stop peers to match the membership.
    pub(crate) fn members_changed(&self) {
        self.members_changed.notify_one();
    }

    /// The time at which the peer connected; `None` if it is not connected, or unknown.
    pub(crate) fn active_since(&self, id: u64) -> Option<Instant> {
        self.lock().get(&id).and_then(|link| link.active_since)
    }

    /// Ids of all peers.
    pub(crate) fn ids(&self) -> Vec<u64> {
        self.lock().keys().copied().collect()
    }

    /// Records whether a peer is Quorate.
    pub(crate) fn set_is_quorate(&self, id: u64, is_quorate: bool) {
        if let Some(link) = self.lock().get_mut(&id) {
            link.is_quorate = Some(is_quorate);
        }
    }

    /// Whether this peer is known to be Quorate.
    pub(crate) fn is_quorate(&self, id: u64) -> bool {
        self.lock()
            .get(&id)
            .is_some_and(|link| link.is_quorate == Some(true))
    }

    /// Whether all peers are Quorate. `None`: some are not known, and none is known to be etcd.
    pub(crate) fn are_all_quorate(&self) -> Option<bool> {
        let links = self.lock();
        let mut all = Some(true);
        for link in links.values() {
            match link.is_quorate {
                Some(true) => {}
                Some(false) => return Some(false),
                None => all = None,
            }
        }
        all
    }

    /// Id, connection state and metrics of each peer.
    pub(crate) fn counts(&self) -> Vec<(u64, bool, Arc<PeerMetrics>)> {
        let links = self.lock();
        links
            .iter()
            .map(|(id, link)| (*id, link.active_since.is_some(), link.metrics.clone()))
            .collect()
    }

    /// Adds a peer. Changes nothing if it exists.
    pub(crate) fn open(&self, id: u64) {
        self.lock().entry(id).or_insert_with(|| Link {
            streams: Default::default(),
            pipeline: Queue::new(PIPELINE_MESSAGES_MAX),
            pipeline_bell: Arc::default(),
            snapshot: None,
            snapshot_bell: Arc::default(),
            active_since: None,
            is_quorate: None,
            metrics: Arc::default(),
        });
    }

    /// Removes a peer and drops its messages. Returns false if a snapshot was among them: the
    /// caller must report that to raft.
    #[must_use]
    pub(crate) fn close(&self, id: u64) -> bool {
        let Some(link) = self.lock().remove(&id) else {
            return true;
        };
        let writers = link.streams.into_iter();
        writers
            .filter_map(|stream| stream.writer)
            .for_each(Waker::wake);
        link.snapshot.is_none()
    }

    /// Metrics of a peer. For an unknown one: new counters that are shown nowhere.
    pub(crate) fn metrics(&self, id: u64) -> Arc<PeerMetrics> {
        let links = self.lock();
        links
            .get(&id)
            .map_or_else(Arc::default, |link| link.metrics.clone())
    }

    /// Opens a stream on a new connection, and ends the connection before it. Returns the number of
    /// the connection; `None` if the peer is unknown.
    pub(crate) fn attach(&self, id: u64, kind: Kind) -> Option<u64> {
        let (generation, writer) = {
            let mut links = self.lock();
            let stream = links.get_mut(&id)?.stream(kind);
            stream.generation += 1;
            stream.is_open = true;
            (stream.generation, stream.writer.take())
        };
        // The writer on the older connection then finds that it was replaced.
        writer.into_iter().for_each(Waker::wake);
        Some(generation)
    }

    /// Closes a stream whose connection has ended. Returns whether it was the newest connection,
    /// and whether messages were lost.
    pub(crate) fn detach(&self, id: u64, kind: Kind, generation: u64) -> (bool, bool) {
        let mut links = self.lock();
        let Some(link) = links.get_mut(&id) else {
            return (false, false);
        };
        let stream = link.stream(kind);
        if stream.generation != generation {
            return (false, false);
        }
        stream.is_open = false;
        stream.writer = None;
        (true, stream.queue.clear())
    }

    /// Moves messages of a stream into `taken`, at most as many as one write should have.
    pub(crate) fn take(
        &self,
        (id, kind, generation): (u64, Kind, u64),
        writer: &Waker,
        taken: &mut Vec<Message>,
    ) -> Taken {
        let mut links = self.lock();
        let Some(stream) = links.get_mut(&id).map(|link| link.stream(kind)) else {
            return Taken::Closed;
        };
        if stream.generation != generation {
            return Taken::Closed;
        }

        let before = stream.queue.bytes;
        while before - stream.queue.bytes < TAKE_BYTES
            && taken.len() < TAKE_MESSAGES
            && let Some(message) = stream.queue.pop()
        {
            taken.push(message);
        }
        if !taken.is_empty() {
            return Taken::Some;
        }

        match &stream.writer {
            Some(known) if known.will_wake(writer) => {}
            _ => stream.writer = Some(writer.clone()),
        }
        Taken::Nothing
    }

    /// Waits for a message for the pipeline. `None` when the peer was removed.
    pub(crate) async fn next_in_pipeline(&self, id: u64) -> Option<Message> {
        loop {
            let bell = {
                let mut links = self.lock();
                let link = links.get_mut(&id)?;
                if let Some(message) = link.pipeline.pop() {
                    // Several workers share this queue, so wake another one for the rest.
                    if !link.pipeline.messages.is_empty() {
                        link.pipeline_bell.notify_one();
                    }
                    return Some(message);
                }
                link.pipeline_bell.clone()
            };
            bell.notified().await;
        }
    }

    /// Waits for a snapshot to send. `None` when the peer was removed.
    pub(crate) async fn next_snapshot(&self, id: u64) -> Option<Box<Message>> {
        loop {
            let bell = {
                let mut links = self.lock();
                let link = links.get_mut(&id)?;
                if let Some(message) = link.snapshot.take() {
                    return Some(message);
                }
                link.snapshot_bell.clone()
            };
            bell.notified().await;
        }
    }

    /// Marks the peer as connected.
    pub(crate) fn activate(&self, id: u64) {
        let mut links = self.lock();
        let Some(link) = links.get_mut(&id) else {
            return;
        };
        if link.active_since.is_none() {
            link.active_since = Some(Instant::now());
            drop(links);
            tracing::info!("peer-id" = id_to_hex(id), "peer became active");
        }
    }

    /// Marks the peer as disconnected after a failed request, unless it reads a stream of this
    /// member. Such a request may have begun long ago, and a peer with working streams would
    /// not be marked as connected again. (Streams open and close on the calling thread, so
    /// none does so in between.)
    pub(crate) fn request_failed(&self, id: u64, source: &str, action: &str, why: &str) {
        let is_read = |link: &Link| link.streams.iter().any(|stream| stream.is_open);
        if !self.lock().get(&id).is_some_and(is_read) {
            self.deactivate(id, source, action, why);
        }
    }

    /// Marks the peer as disconnected: `action` failed on `source`.
    pub(crate) fn deactivate(&self, id: u64, source: &str, action: &str, why: &str) {
        let mut links = self.lock();
        let Some(link) = links.get_mut(&id) else {
            return;
        };
        let error = || format!("failed to {action} {} on {source} ({why})", id_to_hex(id));
        if link.active_since.take().is_some() {
            link.metrics.disconnected.inc();
            drop(links);
            tracing::warn!(
                "peer-id" = id_to_hex(id),
                error = error(),
                "peer became inactive (message send to peer failed)"
            );
        } else {
            drop(links);
            tracing::debug!(
                "peer-id" = id_to_hex(id),
                error = error(),
                "peer deactivated again"
            );
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Link>> {
        self.links
            .lock()
            .expect("no thread panics while it holds the links")
    }
}

impl Link {
    /// The stream for a message, or `None` for the pipeline.
    fn pick(&mut self, kind: MessageType) -> Option<&mut Stream> {
        let [app, message] = &mut self.streams;
        if kind == MessageType::MsgApp && app.is_open {
            return Some(app);
        }
        message.is_open.then_some(message)
    }

    fn stream(&mut self, kind: Kind) -> &mut Stream {
        let [app, message] = &mut self.streams;
        match kind {
            Kind::MsgApp => app,
            Kind::Message => message,
        }
    }

    /// Logs a full queue, once per batch. For a disconnected peer the level is debug, because its
    /// pipeline fills again and again.
    fn log_queue_full(&self, local: u64, to: u64, kind: MessageType) {
        let is_active = self.active_since.is_some();
        let text = "dropped internal Raft message since sending buffer is full";
        macro_rules! report {
            ($level:ident) => {
                tracing::$level!(
                    "message-type" = kind.as_str_name(),
                    "local-member-id" = id_to_hex(local),
                    "remote-peer-id" = id_to_hex(to),
                    "remote-peer-active" = is_active,
                    "{text}"
                )
            };
        }
        if is_active {
            report!(warn)
        } else {
            report!(debug)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use futures_util::FutureExt;
    use proto::raftpb::Entry;

    const PEER: u64 = 2;

    fn links() -> PeerQueues {
        let links = PeerQueues::new(1, u64::MAX);
        links.open(PEER);
        links
    }

    fn message(kind: MessageType, index: u64) -> Message {
        Message {
            r#type: Some(kind as i32),
            to: Some(PEER),
            from: Some(1),
            index: Some(index),
            ..Default::default()
        }
    }

    fn with_bytes(bytes: usize) -> Message {
        let entry = Entry {
            data: Some(Bytes::from(vec![0; bytes])),
            ..Default::default()
        };
        Message {
            entries: vec![entry],
            ..message(MessageType::MsgApp, 1)
        }
    }

    fn taken(links: &PeerQueues, kind: Kind, generation: u64) -> Option<Vec<u64>> {
        let mut taken = Vec::new();
        let found = links.take((PEER, kind, generation), Waker::noop(), &mut taken);
        (found != Taken::Closed).then(|| taken.iter().map(Message::index).collect())
    }

    fn piped(links: &PeerQueues) -> Vec<u64> {
        let next = || links.next_in_pipeline(PEER).now_or_never().flatten();
        std::iter::from_fn(next).map(|m| m.index()).collect()
    }

    #[test]
    fn entries_take_their_stream_and_what_has_none_takes_the_next() {
        let (app, vote) = (MessageType::MsgApp, MessageType::MsgVote);
        let links = links();
        let send = |index| {
            let both = [message(app, index), message(vote, index + 1)];
            assert!(links.send(both).is_empty());
        };
        send(10);
        assert_eq!(piped(&links), [10, 11]);
        let one = links.attach(PEER, Kind::Message).expect("known");
        send(20);
        assert_eq!(taken(&links, Kind::Message, one), Some(vec![20, 21]));
        let two = links.attach(PEER, Kind::MsgApp).expect("known");
        send(30);
        assert_eq!(taken(&links, Kind::MsgApp, two), Some(vec![30]));
        assert_eq!(taken(&links, Kind::Message, one), Some(vec![31]));
        links.detach(PEER, Kind::Message, one);
        send(40);
        assert_eq!(piped(&links), [41]);
    }

    #[test]
    fn a_new_connection_ends_the_one_before_and_inherits_what_waits() {
        let links = links();
        let old = links.attach(PEER, Kind::MsgApp).expect("known");
        assert!(links.send([message(MessageType::MsgApp, 1)]).is_empty());
        let new = links.attach(PEER, Kind::MsgApp).expect("known");
        assert_eq!(taken(&links, Kind::MsgApp, old), None);
        assert_eq!(links.detach(PEER, Kind::MsgApp, old), (false, false));
        assert_eq!(taken(&links, Kind::MsgApp, new), Some(vec![1]));
        assert_eq!(links.detach(PEER, Kind::MsgApp, new), (true, false));
        assert_eq!(links.attach(7, Kind::MsgApp), None, "nobody knows 7");
    }

    #[test]
    fn a_full_queue_drops_and_names_the_peer_once() {
        let links = links();
        let many = || (0..100).map(|index| message(MessageType::MsgVote, index));
        assert_eq!(links.send(many()), [PEER]);
        assert_eq!(piped(&links).len(), PIPELINE_MESSAGES_MAX);
        assert!(links.send(many().take(64)).is_empty(), "room again");
    }

    #[test]
    fn a_queue_is_bounded_in_bytes_but_takes_one_message_of_any_size() {
        let links = links();
        let generation = links.attach(PEER, Kind::MsgApp).expect("known");
        assert!(links.send([with_bytes(2 * QUEUE_BYTES_MAX)]).is_empty());
        assert_eq!(links.send([with_bytes(1)]), [PEER]);
        assert_eq!(taken(&links, Kind::MsgApp, generation), Some(vec![1]));
        assert_eq!(links.lock()[&PEER].streams[0].queue.bytes, 0);
        assert!(links.send([with_bytes(1)]).is_empty());
    }

    #[test]
    fn a_writer_that_waits_is_woken_and_one_without_a_peer_ends() {
        let links = links();
        let generation = links.attach(PEER, Kind::Message).expect("known");
        assert_eq!(taken(&links, Kind::Message, generation), Some(vec![]));
        assert!(links.lock()[&PEER].streams[1].writer.is_some());
        assert!(links.send([message(MessageType::MsgVote, 1)]).is_empty());
        assert!(links.lock()[&PEER].streams[1].writer.is_none());
        assert!(links.close(PEER));
        assert_eq!(taken(&links, Kind::Message, generation), None);
        assert_eq!(
            links.next_in_pipeline(PEER).now_or_never(),
            Some(None),
            "gone"
        );
    }

    #[test]
    fn a_snapshot_that_will_not_be_sent_is_told() {
        let links = links();
        let snapshot = || Box::new(message(MessageType::MsgSnap, 1));
        assert!(links.send_snapshot(PEER, snapshot()));
        assert!(!links.send_snapshot(PEER, snapshot()), "one of two is lost");
        assert!(links.next_snapshot(PEER).now_or_never().is_some());
        assert!(links.send_snapshot(PEER, snapshot()), "room again");
        assert!(!links.close(PEER), "it waited");
        assert!(!links.send_snapshot(PEER, snapshot()), "nobody knows it");
    }

    #[test]
    fn a_late_failure_says_nothing_of_a_peer_that_has_come_back() {
        let links = links();
        let generation = links.attach(PEER, Kind::MsgApp).expect("known");
        links.activate(PEER);
        links.request_failed(PEER, "pipeline", "write", "no answer in 10 s");
        assert!(links.active_since(PEER).is_some());
        links.detach(PEER, Kind::MsgApp, generation);
        links.request_failed(PEER, "pipeline", "write", "no answer in 10 s");
        assert!(links.active_since(PEER).is_none());
    }

    #[test]
    fn one_member_of_etcd_is_enough_to_know_that_not_all_are_quorate() {
        let links = links();
        links.open(PEER + 1);
        assert_eq!(links.are_all_quorate(), None);
        links.set_is_quorate(PEER, true);
        assert_eq!(links.are_all_quorate(), None);
        assert!(links.is_quorate(PEER) && !links.is_quorate(PEER + 1));
        links.set_is_quorate(PEER + 1, false);
        assert_eq!(links.are_all_quorate(), Some(false));
        assert!(links.close(PEER + 1));
        assert_eq!(links.are_all_quorate(), Some(true));
    }

    #[test]
    fn messages_to_strangers_are_dropped_in_silence() {
        let stranger = Message {
            to: Some(9),
            ..message(MessageType::MsgApp, 1)
        };
        assert!(links().send([stranger]).is_empty());
    }
}
