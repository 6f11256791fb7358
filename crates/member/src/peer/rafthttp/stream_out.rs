//! Writes messages to a peer that has connected to read them: an answer without an end.
//!
//! All waiting messages become one piece, and so one write. Source: upstream
//! `server/etcdserver/api/rafthttp/stream.go`, `streamWriter`.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use proto::raftpb::Message;
use state::membership::id_to_hex;
use tokio::time::{Interval, MissedTickBehavior};

use super::report;
use crate::Member;
use crate::peer::codec::{Encoder, Kind};
use crate::peer::metrics::PeerMetrics;
use crate::peer::queues::{PeerQueues, Taken};

/// One connection on which a peer reads.
pub(crate) struct StreamBody {
    member: Arc<Member>,
    peer: u64,
    kind: Kind,
    generation: u64,
    encoder: Encoder,
    metrics: Arc<PeerMetrics>,
    /// Ticks three times per read timeout. The peer closes a connection that
    /// is silent for that timeout.
    alive: Interval,
    /// Whether messages were sent since the last tick.
    is_fresh: bool,
    taken: Vec<Message>,
    /// Buffer for the next piece, reused after each write.
    out: BytesMut,
}

impl StreamBody {
    /// Begins a stream to the peer. `None` if the peer is unknown or was removed.
    pub(super) fn attach(
        member: Arc<Member>,
        peer: u64,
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
        let mut alive = tokio::time::interval(read_timeout / 3);
        alive.set_missed_tick_behavior(MissedTickBehavior::Delay);
        alive.reset();
        let metrics = links.metrics(peer);
        Some(StreamBody {
            member,
            peer,
            kind,
            generation,
            encoder: Encoder::new(kind),
            metrics,
            alive,
            is_fresh: false,
            taken: Vec::new(),
            out: BytesMut::new(),
        })
    }

    fn links(&self) -> &PeerQueues {
        &self.member.links
    }

    /// The next piece to write; `None` when the stream has ended.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let mut taken = std::mem::take(&mut self.taken);
        let place = (self.peer, self.kind, self.generation);
        let found = self.links().take(place, cx.waker(), &mut taken);
        let mut out = std::mem::take(&mut self.out);
        let (count, begun) = (taken.len(), Instant::now());
        for message in taken.drain(..) {
            self.encoder.message(&message, &mut out);
        }
        if self.kind == Kind::MsgApp && count > 0 {
            self.metrics.appends_sent.add(count, out.len());
            self.metrics.appends_sent.took(begun.elapsed());
        }
        self.taken = taken;
        match found {
            Taken::Some => self.is_fresh = true,
            Taken::Closed => return Poll::Ready(None),
            Taken::Nothing => {
                while self.alive.poll_tick(cx).is_ready() {
                    if !std::mem::take(&mut self.is_fresh) && out.is_empty() {
                        self.encoder.alive(&mut out);
                    }
                }
                if out.is_empty() {
                    self.out = out;
                    return Poll::Pending;
                }
            }
        }
        self.metrics.sent_bytes.add(out.len() as u64);
        let piece = out.split().freeze();
        self.out = out;
        Poll::Ready(Some(piece))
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
        if has_lost {
            self.metrics.sent_failures.inc();
            report::unreachable(&self.member, self.peer);
        }
    }
}
