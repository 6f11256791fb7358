//! Proposals of clients, of this member's own duties, and those that other members forward.

use prost::Message as _;
use proto::error::{self, RpcError};
use proto::{etcdserverpb, raftpb};
use storage::planted;

use super::Replica;
use crate::workers::entry_bytes;
use crate::{Effect, Now, Ticket, duties, members};

/// Most pending proposals of this member. More are rejected with etcd's "too many requests".
const PENDING_MAX: usize = 20_000;
/// Most entries that are committed and not applied before proposals are rejected. Source: upstream
/// `maxGapBetweenApplyAndCommitIndex`.
const APPLY_GAP_MAX: u64 = 5_000;
/// Most forwarded messages that wait for a leader, or for room in the backlog.
const FORWARDED_MAX: usize = 16_384;
/// Forwarded messages up to this size may exceed the byte limit of their queue by the reserve.
const SMALL_BYTES_MAX: u64 = 64 << 10;
const SMALL_RESERVE_BYTES: u64 = 4 << 20;
/// Election timeouts for which proposals wait after a pause. On a slow link the check may never end.
const LEADER_CHECK_TIMEOUTS: u64 = 3;

#[derive(Debug)]
pub(super) struct Stalled {
    pub(super) id: u64,
    pub(super) data: Vec<u8>,
    kind: Proposal,
    pub(super) deadline_us: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Proposal {
    Normal,
    Change { checked_at: Option<u64> },
}

impl Replica {
    /// Rejects the promotion of a learner that lags: as a voter it could not help to commit. Only
    /// the leader knows its progress.
    pub(super) fn check_promotion(&self, learner: u64) -> Result<(), &'static RpcError> {
        if !self.raft_state.is_leader {
            return Err(match self.raft_state.leader {
                0 => &error::NO_LEADER,
                _ => &error::NOT_LEADER,
            });
        }
        let (matched, own) = self.core.matched(learner).ok_or(&error::MEMBER_NOT_FOUND)?;
        planted!(LaggingLearnerPromoted => return Ok(()));
        if members::is_ready(matched, own) {
            Ok(())
        } else {
            Err(&error::LEARNER_NOT_READY)
        }
    }

    pub(super) fn propose(
        &mut self,
        id: u64,
        data: Vec<u8>,
        kind: Proposal,
        ticket: Ticket,
        deadline_us: u64,
        effects: &mut Vec<Effect>,
    ) {
        let gap = self.raft_state.committed.saturating_sub(self.applied);
        let is_full = self.pending.len() >= PENDING_MAX
            || self.stalled_bytes + self.core.held_bytes() > self.config.held_bytes_max;
        if gap > APPLY_GAP_MAX || is_full {
            effects.push(Effect::Reply(ticket, Err(&error::TOO_MANY_REQUESTS)));
            return;
        }

        self.pending.insert(id, ticket, deadline_us);
        self.offer(Stalled {
            id,
            data,
            kind,
            deadline_us,
        });
    }

    /// Passes a proposal to raft, or queues it while there is no leader, the backlog is full, or
    /// others are queued.
    fn offer(&mut self, proposal: Stalled) {
        if self.installing.is_some() || self.must_queue() {
            self.stalled_bytes += proposal.data.len() as u64;
            self.stalled.push_back(proposal);
            return;
        }
        self.hand_to_raft(proposal);
    }

    /// False during a leadership transfer too, when raft would drop a proposal.
    fn can_propose(&self) -> bool {
        self.core.accepts_proposals()
            && !self.is_backlog_full()
            && !self.reads.is_checking_leader()
            && self.has_credit()
    }

    /// After a pause of the process, holds proposals until the leader is confirmed.
    ///
    /// Raft counts ticks, so it does not notice that another leader may have been elected, or that
    /// the peers have closed their connections. Either would lose the writes that arrived during
    /// the pause, and a lost proposal cannot be sent again safely.
    ///
    /// No renewal could arrive during the pause, so it also extends leases, within a bound.
    pub(super) fn detect_pause(&mut self, now: Now) {
        let election_us = self.config.election_ticks * self.config.tick_us;
        let previous_us = self.stepped_us.replace(now.monotonic_us);
        let pause_us = previous_us.map_or(0, |us| now.monotonic_us.saturating_sub(us));
        if pause_us <= election_us {
            return;
        }

        self.duties.paused(pause_us);
        if !self.raft_state.is_own_quorum {
            self.reads
                .check_leader(now.monotonic_us + LEADER_CHECK_TIMEOUTS * election_us);
        }
    }

    fn must_queue(&self) -> bool {
        !(self.stalled.is_empty() && self.forwarded.is_empty() && self.can_propose())
    }

    /// Passes queued proposals to raft, oldest first, while the backlog has room.
    pub(super) fn release_proposals(&mut self) {
        while self.can_propose() {
            let forwarded_us = self
                .forwarded
                .front()
                .map_or(u64::MAX, |(_, deadline_us)| *deadline_us);
            let is_own_first = self
                .stalled
                .front()
                .is_some_and(|own| own.deadline_us <= forwarded_us);

            if is_own_first && let Some(proposal) = self.stalled.pop_front() {
                self.stalled_bytes -= proposal.data.len() as u64;
                self.hand_to_raft(proposal);
            } else if let Some((message, _)) = self.forwarded.pop_front() {
                let bytes = message_bytes(&message);
                self.forwarded_bytes -= bytes;
                self.spend_credit(bytes);
                let received = self.core.receive(&message);
                assert_eq!(received, Ok(()), "only a heartbeat reveals a lost log");
            } else {
                assert_eq!((self.stalled_bytes, self.forwarded_bytes), (0, 0));
                return;
            }
        }
    }

    /// Drops the queued proposals whose deadline has passed, and reports those that found no room.
    pub(super) fn expire_proposals(&mut self, now: Now, effects: &mut Vec<Effect>) {
        if let count @ 1.. = std::mem::take(&mut self.forwarded_dropped) {
            effects.push(Effect::ProposalsDropped(count));
        }
        self.stalled.retain(|p| p.deadline_us > now.monotonic_us);
        self.stalled_bytes = self.stalled.iter().map(|p| p.data.len() as u64).sum();
        self.forwarded
            .retain(|(_, deadline_us)| *deadline_us > now.monotonic_us);
        self.forwarded_bytes = self.forwarded.iter().map(|(m, _)| message_bytes(m)).sum();
    }

    fn hand_to_raft(&mut self, proposal: Stalled) {
        let Stalled { data, kind, .. } = proposal;
        self.spend_credit(data.len() as u64);
        // If raft drops the proposal because the leader has just gone, `orphans` answers the call.
        match kind {
            Proposal::Normal => self.core.propose(data),
            Proposal::Change { checked_at } => self.core.propose_change(data, checked_at),
        }
    }

    /// Proposes a request of a duty; no client waits for it. A request that only a leader may make
    /// is dropped unless this member leads now: it must not reach the next leader (etcd #12528,
    /// #15247).
    pub(super) fn propose_own(&mut self, proposal: duties::Proposal) {
        let leader_only = proposal.leader_only;
        planted!(OldLeaderRevokesLeases: leader_only = false);
        let may = if leader_only {
            self.raft_state.is_leader
        } else {
            self.raft_state.leader != 0
        };
        if !may {
            return;
        }

        let id = self.ids.next();
        let mut request = proposal.request;
        let header = request.header.take().unwrap_or_default();
        request.header = Some(etcdserverpb::RequestHeader { id, ..header });
        self.hand_to_raft(Stalled {
            id,
            data: request.encode_to_vec(),
            kind: Proposal::Normal,
            deadline_us: 0,
        });
        self.core.expedite_proposals();
    }

    /// Defers proposals while earlier entries are being written and replicated (group commit). The
    /// end of that round is an input, so no timer is needed.
    pub(super) fn gather_proposals(&mut self) {
        let is_replicating = self.raft_state.last > self.raft_state.committed;
        let is_writing = !self.persist_jobs.is_empty();
        self.core.defer_proposals(is_replicating && is_writing);
    }

    /// Whether this is a forwarded proposal that raft would drop, because this member has no leader
    /// or hands over its leadership. Its client would wait until the timeout. It also waits for
    /// room in the backlog.
    pub(super) fn must_wait(&self, message: &raftpb::Message) -> bool {
        message.r#type() == raftpb::MessageType::MsgProp && self.must_queue()
    }

    /// Queues a forwarded message, or drops it if too many wait: raft has no way to refuse one, so
    /// its clients time out. Small messages have a reserve, so that large ones cannot starve them.
    pub(super) fn keep_forwarded(&mut self, now: Now, message: Box<raftpb::Message>) {
        let bytes = message_bytes(&message);
        let reserve = if bytes <= SMALL_BYTES_MAX {
            SMALL_RESERVE_BYTES
        } else {
            0
        };
        if self.forwarded.len() < FORWARDED_MAX
            && self.forwarded_bytes <= 2 * self.config.held_bytes_max + reserve
        {
            self.forwarded_bytes += bytes;
            let deadline_us = now.monotonic_us + self.config.request_timeout_us;
            self.forwarded.push_back((message, deadline_us));
        } else {
            self.forwarded_dropped += message.entries.len();
        }
    }
}

fn message_bytes(message: &raftpb::Message) -> u64 {
    message.entries.iter().map(entry_bytes).sum()
}

/// The id that the proposer gave to an entry, read without decoding the whole request.
pub(super) fn request_id(entry: &raftpb::Entry) -> Option<u64> {
    let data = entry.data.as_ref()?;
    match entry.r#type() {
        raftpb::EntryType::EntryNormal => header_id(data),
        raftpb::EntryType::EntryConfChange => raftpb::ConfChange::decode(data.clone()).ok()?.id,
        raftpb::EntryType::EntryConfChangeV2 => None,
    }
}

/// The lease that an entry revokes, read without decoding other requests.
pub(super) fn revoked_lease(entry: &raftpb::Entry) -> Option<i64> {
    const LEASE_REVOKE: u32 = 9;
    if entry.r#type() != raftpb::EntryType::EntryNormal {
        return None;
    }
    let revoke = field(entry.data.as_ref()?, LEASE_REVOKE)?;
    let revoke = etcdserverpb::LeaseRevokeRequest::decode(revoke).ok()?;
    Some(revoke.id)
}

/// `InternalRaftRequest.header.ID`.
fn header_id(data: &[u8]) -> Option<u64> {
    const HEADER: u32 = 100;
    let header = etcdserverpb::RequestHeader::decode(field(data, HEADER)?).ok()?;
    Some(header.id)
}

/// The first field with this number that holds a message.
fn field(mut data: &[u8], wanted: u32) -> Option<&[u8]> {
    use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
    while !data.is_empty() {
        let (tag, wire_type) = decode_key(&mut data).ok()?;
        if tag == wanted && wire_type == WireType::LengthDelimited {
            let length = usize::try_from(decode_varint(&mut data).ok()?).ok()?;
            return data.get(..length);
        }
        skip_field(wire_type, tag, &mut data, DecodeContext::default()).ok()?;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_id_is_found_without_decoding_the_request() {
        let request = etcdserverpb::InternalRaftRequest {
            header: Some(etcdserverpb::RequestHeader {
                id: 77,
                ..Default::default()
            }),
            put: Some(etcdserverpb::PutRequest {
                key: "k".into(),
                ..Default::default()
            }),
            ..Default::default()
        };
        let entry = raftpb::Entry {
            data: Some(request.encode_to_vec().into()),
            ..Default::default()
        };
        assert_eq!(request_id(&entry), Some(77));
        assert_eq!(revoked_lease(&entry), None);
    }

    #[test]
    fn the_lease_that_an_entry_revokes_is_found() {
        let request = etcdserverpb::InternalRaftRequest {
            lease_revoke: Some(etcdserverpb::LeaseRevokeRequest { id: -7 }),
            ..Default::default()
        };
        let entry = raftpb::Entry {
            data: Some(request.encode_to_vec().into()),
            ..Default::default()
        };
        assert_eq!(revoked_lease(&entry), Some(-7));
    }

    #[test]
    fn bytes_that_are_no_request_have_no_id() {
        for bytes in [&b"\xff\xff\xff"[..], b"\xa2\x06\x7f", b""] {
            assert_eq!(header_id(bytes), None);
        }
    }
}
