//! The messages for a peer that has connected to read them, as the body of an endless response.
//!
//! [`super::stream_writer`] writes it to the socket. Source: upstream
//! `server/etcdserver/api/rafthttp/stream.go`, `streamWriter`.

use std::sync::Arc;
use std::task::Waker;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use proto::raftpb::Message;
use state::lineage::Tag;
use state::membership::id_to_hex;

use super::report;
use crate::Member;
use crate::peer::codec::{self, Encoder, Kind};
use crate::peer::metrics::PeerMetrics;
use crate::peer::queues::{PeerQueues, Taken};

/// One connection on which a peer reads.
pub(crate) struct StreamBody {
    member: Arc<Member>,
    peer: u64,
    /// The peer's lineage when it connected.
    lineage: Tag,
    kind: Kind,
    generation: u64,
    encoder: Encoder,
    metrics: Arc<PeerMetrics>,
    /// The peer closes a connection that is silent for this long.
    pub(super) read_timeout: Duration,
    taken: Vec<Message>,
}

impl StreamBody {
    /// Begins a stream to the peer. `None` if the peer is unknown or was removed.
    pub(super) fn attach(
        member: Arc<Member>,
        peer: u64,
        lineage: Tag,
        kind: Kind,
        read_timeout: Duration,
    ) -> Option<StreamBody> {
        let links = &member.links;
        let generation = links.attach(peer, kind)?;
        links.activate(peer);
        let (local, remote) = (id_to_hex(member.member_id), id_to_hex(peer));
        tracing::info!(
            from = local,
            to = remote,
            "stream-type" = kind.name(),
            "set message encoder"
        );
        tracing::info!(
            "stream-writer-type" = kind.name(),
            "local-member-id" = local,
            "remote-peer-id" = remote,
            "established TCP streaming connection with remote peer"
        );

        let metrics = links.metrics(peer);
        Some(StreamBody {
            member,
            peer,
            lineage,
            kind,
            generation,
            encoder: Encoder::new(kind),
            metrics,
            read_timeout,
            taken: Vec::new(),
        })
    }

    fn links(&self) -> &PeerQueues {
        &self.member.links
    }

    /// Takes messages from the queue, unless some are taken already. If there are none, the next one
    /// wakes `writer`.
    pub(super) fn take(&mut self, writer: &Waker) -> Taken {
        // This member may have received its lineage ID since the peer connected.
        if !self.member.lineage_tag().accepts(self.lineage) {
            return Taken::Closed;
        }
        if !self.taken.is_empty() {
            return Taken::Some;
        }
        let place = (self.peer, self.kind, self.generation);
        self.member.links.take(place, writer, &mut self.taken)
    }

    /// The approximate size of the taken messages.
    pub(super) fn taken_bytes(&self) -> usize {
        self.taken.iter().map(codec::weight).sum()
    }

    /// Appends the frames of the taken messages, or a keepalive if there are none.
    pub(super) fn encode(&mut self, out: &mut BytesMut) {
        let count = self.taken.len();
        let start = out.len();
        let begun = Instant::now();

        for message in self.taken.drain(..) {
            self.encoder.message(&message, out);
        }
        if count == 0 {
            self.encoder.alive(out);
        } else if self.kind == Kind::MsgApp {
            self.metrics.appends_sent.add(count, out.len() - start);
            self.metrics.appends_sent.took(begun.elapsed());
        }
        self.metrics.sent_bytes.add((out.len() - start) as u64);
    }
}

impl Drop for StreamBody {
    fn drop(&mut self) {
        let (was_current, has_lost) = self.links().detach(self.peer, self.kind, self.generation);
        let (local, remote) = (id_to_hex(self.member.member_id), id_to_hex(self.peer));
        let text = if was_current {
            "lost TCP streaming connection with remote peer"
        } else {
            "closed TCP streaming connection with remote peer"
        };
        tracing::warn!(
            "stream-writer-type" = self.kind.name(),
            "local-member-id" = local,
            "remote-peer-id" = remote,
            "{text}"
        );

        if was_current {
            self.links().deactivate(
                self.peer,
                self.kind.name(),
                "write",
                "the connection was closed",
            );
        }
        if has_lost || !self.taken.is_empty() {
            self.metrics.sent_failures.inc();
            report::unreachable(&self.member, self.peer);
        }
    }
}
