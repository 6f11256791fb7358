//! Metrics with one line for each peer.

use std::sync::Arc;

use member::Member;
use member::peer::metrics::{PeerMetrics, Transfers};
use state::membership::id_to_hex;

use super::{Lines, Now, Row, row};

/// Values of one peer.
pub(crate) struct Peer {
    id: String,
    is_active: bool,
    metrics: Arc<PeerMetrics>,
}

/// Reads the values of all peers.
pub(super) fn all(member: &Member) -> Vec<Peer> {
    let counts = member.peer_traffic().into_iter();
    counts
        .map(|(id, is_active, metrics)| Peer {
            id: id_to_hex(id),
            is_active,
            metrics,
        })
        .collect()
}

#[rustfmt::skip]
pub(super) const TABLE: &[Row] = &[
    row("etcd_network_active_peers", "gauge", "The current number of active peer connections.", |lines, now| pairs(lines, now, |peer| peer.is_active.into())),
    row("etcd_network_disconnected_peers_total", "counter", "The total number of disconnected peers.", |lines, now| pairs(lines, now, |peer| peer.metrics.disconnected.get())),
    row("etcd_network_peer_received_bytes_total", "counter", "The total number of bytes received from peers.", |lines, now| each(lines, now, "From", |peer| peer.received_bytes.get())),
    row("etcd_network_peer_received_failures_total", "counter", "The total number of receive failures from peers.", |lines, now| each(lines, now, "From", |peer| peer.received_failures.get())),
    row("etcd_network_peer_round_trip_time_seconds", "histogram", "Round-Trip-Time histogram between peers",
        |lines, now| for peer in &now.peers {
            lines.every_bucket(&[("To", &peer.id)], &peer.metrics.round_trip);
        }),
    row("etcd_network_peer_sent_bytes_total", "counter", "The total number of bytes sent to peers.", |lines, now| each(lines, now, "To", |peer| peer.sent_bytes.get())),
    row("etcd_network_peer_sent_failures_total", "counter", "The total number of send failures from peers.", |lines, now| each(lines, now, "To", |peer| peer.sent_failures.get())),
    row("etcd_network_snapshot_receive_failures", "counter", "Total number of snapshot receive failures", |lines, now| each(lines, now, "From", |peer| peer.snapshots_received.failed.get())),
    row("etcd_network_snapshot_receive_inflights_total", "gauge", "Total number of inflight snapshot receives", |lines, now| each(lines, now, "From", |peer| peer.snapshots_received.in_flight())),
    row("etcd_network_snapshot_receive_success", "counter", "Total number of successful snapshot receives", |lines, now| each(lines, now, "From", |peer| peer.snapshots_received.succeeded.get())),
    row("etcd_network_snapshot_receive_total_duration_seconds", "histogram", "Total latency distributions of v3 snapshot receives", |lines, now| transfers(lines, now, "From", |peer| &peer.snapshots_received)),
    row("etcd_network_snapshot_send_failures", "counter", "Total number of snapshot send failures", |lines, now| each(lines, now, "To", |peer| peer.snapshots_sent.failed.get())),
    row("etcd_network_snapshot_send_inflights_total", "gauge", "Total number of inflight snapshot sends", |lines, now| each(lines, now, "To", |peer| peer.snapshots_sent.in_flight())),
    row("etcd_network_snapshot_send_success", "counter", "Total number of successful snapshot sends", |lines, now| each(lines, now, "To", |peer| peer.snapshots_sent.succeeded.get())),
    row("etcd_network_snapshot_send_total_duration_seconds", "histogram", "Total latency distributions of v3 snapshot sends", |lines, now| transfers(lines, now, "To", |peer| &peer.snapshots_sent)),
];

/// Writes lines with the labels `Local` and `Remote`.
fn pairs(lines: &mut Lines, now: &Now, value: fn(&Peer) -> u64) {
    let local = id_to_hex(now.member.member_id);
    for peer in &now.peers {
        lines.put(&[("Local", &local), ("Remote", &peer.id)], value(peer));
    }
}

/// Writes lines with one label for the peer: `direction` is `From` or `To`.
fn each(lines: &mut Lines, now: &Now, direction: &str, value: fn(&PeerMetrics) -> u64) {
    for peer in &now.peers {
        lines.put(&[(direction, &peer.id)], value(&peer.metrics));
    }
}

fn transfers(lines: &mut Lines, now: &Now, direction: &str, of: fn(&PeerMetrics) -> &Transfers) {
    for peer in &now.peers {
        lines.every_bucket(&[(direction, &peer.id)], &of(&peer.metrics).took);
    }
}
