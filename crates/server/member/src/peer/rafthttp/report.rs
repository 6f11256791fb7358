//! Reports from the tasks of a peer to the replica.

use replica::{Input, MemberId};

use crate::Member;

/// Messages to this peer were lost. Dropped if the replica's queue is full: the
/// next loss is reported again.
pub(crate) fn unreachable(member: &Member, peer: u64) {
    let _ = member.send(Input::PeerUnreachable(MemberId(peer)));
}

/// The peer's process has ended: it was connected before, and now its port refuses connections.
pub(crate) fn gone(member: &Member, peer: u64) {
    let _ = member.send(Input::PeerGone(MemberId(peer)));
}

/// The transfer of a snapshot to this peer has ended. Until this report,
/// raft sends it nothing else.
pub(crate) fn snapshot_sent(member: &Member, peer: u64, is_sent: bool) {
    let to = MemberId(peer);
    member.report(Input::SnapshotSent { to, is_sent });
}

/// Passes received messages to the replica. Returns how many were dropped
/// because its queue is full.
pub(crate) fn received(member: &Member, messages: Vec<Input>) -> usize {
    member.deliver(messages)
}
