//! Wraps raft-rs: the library inside, etcd's own raft types outside.
//!
//! This module works around three properties of the library:
//!
//! - Its election timeouts come from a thread-local random generator, which no seed can replay.
//!   Each timeout is replaced by one that is derived from our seed.
//! - Its numbers for configuration changes differ from etcd's: `AddLearnerNode` is 2 in raft-rs and
//!   3 in etcd, and raft-rs has no `UpdateNode`. So changes pass through it as opaque bytes, and
//!   are translated when applied.
//! - It has added fields to messages (priority, snapshot requests). They are never set, because
//!   etcd uses their numbers for other fields.
//!
//! Only this module and `raft_log` name the library, so another one can replace it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use proto::raftpb;
use raft::eraftpb;
use raft::{ProgressState, RawNode, ReadOnlyOption, SnapshotStatus, StateRole};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use storage::planted;

use crate::raft_log::RaftLog;

mod back_pressure;
mod divergence;
mod held_change;
mod joining;
mod log_compaction;
mod proposing;
mod recovery;
mod translate;
mod witnessing;

pub(crate) use back_pressure::HELD_BYTES_MAX;
use divergence::Divergence;
use held_change::HeldChange;
use joining::joined;
pub use log_compaction::LogLimits;
use recovery::Recovery;
use translate::{change_in, conf_state_out, entry_out, hard_state_out, message_in};
pub(crate) use translate::{conf_state_in, entry_in, hard_state_in};
pub(crate) use witnessing::WitnessSetup;
use witnessing::Witnessing;

/// A message whose term is further ahead than this is invalid: reaching that term would take
/// centuries of elections. A member that adopted such a term could never return to a lower one.
const TERM_AHEAD_MAX: u64 = 1 << 40;

/// Settings that never change while the member runs.
#[derive(Clone, Debug)]
pub(crate) struct CoreConfig {
    pub id: u64,
    pub election_ticks: usize,
    pub heartbeat_ticks: usize,
    pub pre_vote: bool,
    /// Index and term of the last entry applied before this start.
    pub applied: (u64, u64),
    pub seed: u64,
    pub witness: WitnessSetup,
}

/// One bundle of work from raft. Its parts belong together.
#[derive(Debug, Default)]
pub(crate) struct Ready {
    pub number: u64,
    /// Whether the log must be written and synced.
    pub must_sync: bool,
    pub entries: Vec<raftpb::Entry>,
    pub hard_state: Option<raftpb::HardState>,
    pub committed: Vec<raftpb::Entry>,
    /// Messages to send at once. A leader replicates while its own disk writes (raft thesis
    /// 10.2.1), and a follower's requests depend on no write.
    pub messages: Vec<raftpb::Message>,
    /// Messages to send when everything up to `number` is durable.
    pub messages_durable: Vec<raftpb::Message>,
    /// Confirmed read rounds: context, and the index to wait for.
    pub reads: Vec<(Bytes, u64)>,
    /// Index, term and configuration of an accepted snapshot, after which the log restarts. Such a
    /// ready has no entries, new or committed.
    pub snapshot: Option<(u64, u64, raftpb::ConfState)>,
}

/// A heartbeat names an entry that this member once acknowledged and does not have. Its disk lost
/// data, or was replaced by another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogLost {
    /// Last entry that this member has acknowledged, as the leader knows.
    pub promised: u64,
    /// Last entry that it has now.
    pub last: u64,
}

/// State of raft, for status and duties.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RaftState {
    pub term: u64,
    pub leader: u64,
    pub is_leader: bool,
    pub is_candidate: bool,
    pub committed: u64,
    pub last: u64,
    pub is_learner: bool,
    /// This member commits without any other vote: it is the sole voter, and has no witness.
    pub is_own_quorum: bool,
    /// There are no learners either, so no other member can have applied anything.
    pub is_alone: bool,
}

/// Most bytes of entries in one message. A larger entry travels alone.
const MESSAGE_BYTES_MAX: u64 = 512 << 10;
/// Most unacknowledged messages with entries per follower. When the window is full, entries gather
/// and the next messages are fuller. So both limits together allow 64 MiB per follower, which is
/// enough for distant ones. etcd: 512 messages of 1 MiB.
const INFLIGHT_MAX: usize = 128;

pub(crate) struct RaftCore {
    node: RawNode<RaftLog>,
    seed: u64,
    election_ticks: usize,
    /// The term and role for which `timeout_drawn`, the election timeout in ticks, was chosen.
    drawn_for: Option<(u64, u64)>,
    timeout_drawn: usize,
    /// Followers that got a snapshot and have not caught up since.
    recovering: BTreeMap<u64, Recovery>,
    /// Followers for which the WAL is being read.
    reading: BTreeSet<u64>,
    /// Read index requests that arrived before this leader committed an entry in its term. The
    /// library would drop them, and their senders would repeat them only after 500 ms. etcd keeps
    /// them too.
    early_reads: Vec<eraftpb::Message>,
    /// Heartbeats that a removed leader repeats until another member has answered; see
    /// [`RaftCore::apply_change`].
    farewell: Vec<eraftpb::Message>,
    /// Readies whose entries are not durable yet, with their bytes; and the sum of these.
    unwritten: VecDeque<(u64, u64)>,
    unwritten_bytes: u64,
    /// Gathered proposals, which travel in one message, and their bytes.
    proposed: Vec<eraftpb::Entry>,
    proposed_bytes: u64,
    are_proposals_deferred: bool,
    are_proposals_urgent: bool,
    held_change: Option<HeldChange>,
    last_change: u64,
    divergence: Divergence,
    /// The current term, and the number of the ready that first wrote it.
    term_from: (u64, u64),
    /// Number of the last durable ready.
    written: u64,
    /// A hard state in which only the commit index is new. It is written with the next entries. If
    /// it is lost in a crash, the leader or an election restores the commit index.
    unsaved: Option<raftpb::HardState>,
    /// The term and the last index on disk at the start.
    started_with: (u64, u64),
    witness_setup: WitnessSetup,
    witnessing: Option<Box<Witnessing>>,
}

/// Most read index requests that are kept. Senders repeat those that are dropped.
const EARLY_READS_MAX: usize = 1_024;

/// Whether the entry changes the membership.
fn is_change(entry: &eraftpb::Entry) -> bool {
    entry.get_entry_type() != eraftpb::EntryType::EntryNormal
}

impl RaftCore {
    pub(crate) fn new(config: &CoreConfig, log: RaftLog) -> Result<Self, raft::Error> {
        // Lease-based reads are unsafe: the lease counts ticks, and a paused member misses them.
        let read_only_option = ReadOnlyOption::Safe;
        planted!(StaleReadAfterPause: read_only_option = ReadOnlyOption::LeaseBased);
        let library = raft::Config {
            id: config.id,
            election_tick: config.election_ticks,
            heartbeat_tick: config.heartbeat_ticks,
            applied: config.applied.0,
            max_size_per_msg: MESSAGE_BYTES_MAX,
            max_inflight_msgs: INFLIGHT_MAX,
            check_quorum: true,
            pre_vote: config.pre_vote,
            max_committed_size_per_ready: 16 << 20,
            // The library counts these bytes only if they have a limit. The backlog's is lower.
            max_uncommitted_size: HELD_BYTES_MAX * 5 / 4,
            read_only_option,
            ..raft::Config::default()
        };
        let silent = slog::Logger::root(slog::Discard, slog::o!());
        let node = RawNode::new(&library, log, &silent)?;

        let mut core = RaftCore {
            started_with: (node.raft.term, node.raft.raft_log.last_index()),
            witness_setup: config.witness,
            witnessing: None,
            node,
            seed: config.seed,
            election_ticks: config.election_ticks,
            drawn_for: None,
            timeout_drawn: 0,
            recovering: BTreeMap::new(),
            reading: BTreeSet::new(),
            early_reads: Vec::new(),
            farewell: Vec::new(),
            unwritten: VecDeque::new(),
            unwritten_bytes: 0,
            proposed: Vec::new(),
            proposed_bytes: 0,
            are_proposals_deferred: false,
            are_proposals_urgent: false,
            held_change: None,
            last_change: config.applied.0,
            divergence: Divergence::default(),
            term_from: (0, 0),
            written: 0,
            unsaved: None,
        };

        core.term_from.0 = core.node.raft.term;
        let (index, term) = config.applied;
        core.node.mut_store().set_applied(index, term);
        core.redraw_timeout();
        Ok(core)
    }

    pub(crate) fn tick(&mut self) {
        self.propose_all();
        self.tick_held_change();
        self.tick_known_leader();
        self.tick_witness();
        self.adjust_windows();
        if self.may_stand() {
            self.node.tick();
        }
        self.node.raft.msgs.extend_from_slice(&self.farewell);
        self.redraw_timeout();
    }

    /// Starts an election without waiting for a timeout.
    pub(crate) fn campaign(&mut self) {
        // raft-rs ignores this for a member that may not be elected: a learner, or one with changes
        // to apply.
        if self.may_stand() {
            let _ = self.node.campaign();
        }
        self.redraw_timeout();
    }

    /// Whether an election may begin. A sole voter wins at once, and the library panics if the end
    /// of its log is not durable then. This concerns a follower that becomes the only voter because
    /// the others were removed. With more voters the requests for votes wait for the disk.
    fn may_stand(&self) -> bool {
        if self.is_fenced() {
            return false;
        }
        let (raft, log) = (&self.node.raft, &self.node.raft.raft_log);
        raft.state == StateRole::Leader
            || !self.raft_state().is_own_quorum
            || log.persisted == log.last_index()
    }

    pub(crate) fn read_index(&mut self, context: Vec<u8>) {
        self.divergence.read_floor = self.node.raft.raft_log.committed;
        let mut message = eraftpb::Message::default();
        message.set_msg_type(eraftpb::MessageType::MsgReadIndex);
        message.entries = vec![eraftpb::Entry {
            data: context.into(),
            ..Default::default()
        }]
        .into();
        self.step(message);
    }

    /// Ignores errors: messages of unknown senders or old terms are part of the protocol.
    fn step(&mut self, message: eraftpb::Message) {
        let raft = &self.node.raft;
        let is_read = message.get_msg_type() == eraftpb::MessageType::MsgReadIndex;
        if is_read && raft.state == StateRole::Leader && !raft.commit_to_current_term() {
            if self.early_reads.len() < EARLY_READS_MAX {
                self.early_reads.push(message);
            }
            return;
        }
        let _ = self.node.raft.step(message);
    }

    /// Passes on the early read index requests once that is possible, or drops them if this member
    /// no longer leads.
    fn ask_early_reads(&mut self) {
        let raft = &self.node.raft;
        let is_leader = raft.state == StateRole::Leader;
        if !self.early_reads.is_empty() && (!is_leader || raft.commit_to_current_term()) {
            for message in std::mem::take(&mut self.early_reads) {
                if is_leader {
                    self.step(message);
                }
            }
        }
    }

    /// Handles a message of another member. Drops those that a member may send only to itself, and
    /// those for other members.
    ///
    /// # Errors
    /// [`LogLost`]. The message is dropped then, because the library would panic (etcd does,
    /// #20269).
    pub(crate) fn receive(&mut self, message: &raftpb::Message) -> Result<(), LogLost> {
        let Some(message) = message_in(message) else {
            return Ok(());
        };

        // The library panics if one of these messages has no entries.
        let needs_entries = matches!(
            message.get_msg_type(),
            eraftpb::MessageType::MsgPropose | eraftpb::MessageType::MsgReadIndex
        );
        if needs_entries && message.entries.is_empty() {
            return Ok(());
        }
        let is_for_another = message.to != self.node.raft.id;
        planted!(ForeignMessageTaken: is_for_another = false);
        if raft::raw_node::is_local_msg(message.get_msg_type()) || is_for_another {
            return Ok(());
        }
        if message.term.saturating_sub(self.node.raft.term) > TERM_AHEAD_MAX {
            return Ok(());
        }
        if self.witness_id() == Some(message.from) || self.is_fenced() {
            return Ok(());
        }
        if self.rejects_as_diverged(&message) {
            return Ok(());
        }

        self.note_for_witness(&message);

        use eraftpb::MessageType as T;
        let raft = &self.node.raft;
        let promised = message.commit;
        let last = raft.raft_log.last_index();
        match message.get_msg_type() {
            T::MsgHeartbeat if message.term >= raft.term && promised > last => {
                return Err(LogLost { promised, last });
            }
            T::MsgTimeoutNow if !self.may_stand() => {}
            T::MsgPropose => {
                let entries = message.entries.into_iter();
                entries.for_each(|entry| self.add_proposal(entry));
            }
            T::MsgReadIndex => self.step(message),
            T::MsgAppend if self.is_commit_notice(&message) => {
                let earlier = raft.msgs.len();
                let _ = self.node.step(message);
                self.node.raft.msgs.truncate(earlier);
            }
            kind => {
                let is_heard = |told: &eraftpb::Message| told.to == message.from;
                if kind == T::MsgHeartbeatResponse && self.farewell.iter().any(is_heard) {
                    self.farewell.clear();
                }

                // Gathered proposals must reach Raft before the leader can change.
                if message.term > raft.term
                    || matches!(kind, T::MsgTimeoutNow | T::MsgTransferLeader)
                {
                    self.propose_all();
                }
                let _ = self.node.step(message);
            }
        }
        self.redraw_timeout();
        Ok(())
    }

    /// Whether an append only advances the commit index, over entries that this leader has sent. Its
    /// response would repeat an acknowledgement, so it gets none. If that acknowledgement was lost,
    /// the leader sends another append after the next heartbeat, and that one advances nothing.
    fn is_commit_notice(&self, append: &eraftpb::Message) -> bool {
        let raft = &self.node.raft;
        append.entries.is_empty()
            && (append.from, append.term) == (raft.leader_id, raft.term)
            && append.log_term == raft.term
            && append.commit.min(append.index) > raft.raft_log.committed
            && raft.raft_log.match_term(append.index, append.log_term)
    }

    /// Index and term of the last entry known to be committed.
    pub(crate) fn committed(&self) -> (u64, u64) {
        let log = &self.node.raft.raft_log;
        (log.committed, log.term(log.committed).unwrap_or(0))
    }

    pub(crate) fn report_unreachable(&mut self, peer: u64) {
        self.node.report_unreachable(peer);
    }

    /// Stops waiting for a leader whose process has ended, as if it had been silent for the
    /// election timeout. This member then votes for others, and starts an election itself after the
    /// rest of its random timeout. A wrong report is cheap: members that still hear the leader
    /// reject the pre-vote. Without pre-votes it could cost the leader its term, so the report is
    /// ignored.
    pub(crate) fn report_gone(&mut self, peer: u64) {
        let raft = &mut self.node.raft;
        if raft.pre_vote && raft.leader_id == peer && raft.state == StateRole::Follower {
            raft.election_elapsed = raft.election_elapsed.max(self.election_ticks);
        }
    }

    /// Reports whether a snapshot was sent. Until then raft sends nothing else to that member.
    pub(crate) fn report_snapshot(&mut self, peer: u64, is_sent: bool) {
        let status = if is_sent {
            SnapshotStatus::Finish
        } else {
            SnapshotStatus::Failure
        };
        self.node.report_snapshot(peer, status);
    }

    /// Whether raft has accepted a snapshot. The next ready names it.
    pub(crate) fn has_snapshot(&self) -> bool {
        self.node.snap().is_some()
    }

    pub(crate) fn transfer_leader(&mut self, target: u64) {
        if Some(target) != self.witness_id() {
            self.propose_all();
            self.node.transfer_leader(target);
        }
    }

    /// Returns the next bundle of work, if there is any.
    pub(crate) fn ready(&mut self) -> Option<Ready> {
        if !self.holds_proposals() {
            self.propose_all();
        }
        self.ask_early_reads();
        self.run_witness();
        if !self.node.has_ready() {
            return None;
        }

        let mut rd = self.node.ready();
        self.unsaved = rd.hs().map(hard_state_out).or(self.unsaved.take());
        let entries = rd.take_entries();
        assert!(
            rd.number() > self.written,
            "a ready counts as durable before it is written"
        );
        assert!(
            rd.must_sync() || entries.is_empty(),
            "entries would not be written"
        );

        let term = rd.hs().map_or(self.term_from.0, |state| state.term);
        if term != self.term_from.0 {
            self.term_from = (term, rd.number());
        }
        let is_term_durable = self.term_from.1 <= self.written;

        // A follower's requests and proposals depend on no write. Its heartbeat response confirms
        // the leader. That needs no sync if the term is durable, because then this member can't
        // have voted in a later term and forgotten it.
        let (messages, messages_durable) = if rd.messages().is_empty() {
            let messages = rd.take_persisted_messages().into_iter();
            messages.partition(|message| match message.get_msg_type() {
                eraftpb::MessageType::MsgPropose | eraftpb::MessageType::MsgReadIndex => true,
                eraftpb::MessageType::MsgHeartbeatResponse => is_term_durable,
                _ => false,
            })
        } else {
            assert!(rd.persisted_messages().is_empty(), "messages would be lost");
            // A sole voter leads before its term is durable. After a crash it would reuse that term
            // for other entries, and a learner could not distinguish them from those that it has.
            let mut messages = rd.take_messages();
            let waits = |message: &mut eraftpb::Message| {
                !is_term_durable && message.get_msg_type() == eraftpb::MessageType::MsgAppend
            };
            let appends = messages.extract_if(.., waits).collect();
            (messages, appends)
        };

        let metadata = rd.snapshot().get_metadata();
        let snapshot = (!rd.snapshot().is_empty()).then(|| {
            let conf_state = conf_state_out(metadata.get_conf_state());
            (metadata.index, metadata.term, conf_state)
        });
        let change = rd
            .committed_entries()
            .iter()
            .rfind(|entry| is_change(entry));
        self.last_change = change.map_or(self.last_change, |entry| entry.index);

        // A restart that forgets a committed removal may wait for the vote of a member that is gone.
        let must_sync = rd.must_sync() || (self.unsaved.is_some() && change.is_some());
        let ready = Ready {
            number: rd.number(),
            must_sync,
            hard_state: self.unsaved.take_if(|_| must_sync),
            committed: rd.take_committed_entries().iter().map(entry_out).collect(),
            messages: joined(&messages),
            messages_durable: joined(&messages_durable),
            reads: rd
                .take_read_states()
                .into_iter()
                .map(|r| (r.request_ctx.into(), r.index))
                .collect(),
            entries: entries.iter().map(entry_out).collect(),
            snapshot,
        };

        if let Some(witnessing) = &mut self.witnessing {
            for (context, index) in &ready.reads {
                witnessing.read_confirmed(context, *index);
            }
        }
        if let Some((index, term, _)) = ready.snapshot {
            assert!(
                entries.is_empty() && ready.committed.is_empty(),
                "a snapshot comes alone"
            );
            self.node.mut_store().restart(index, term);
            self.last_change = index;
        }

        let bytes: u64 = entries.iter().map(|entry| entry.data.len() as u64).sum();
        if bytes > 0 {
            self.unwritten.push_back((ready.number, bytes));
            self.unwritten_bytes += bytes;
        }
        self.node.mut_store().append(&entries);
        self.node.advance_append_async(rd);
        Some(ready)
    }

    /// Notes that everything up to the ready of this number is durable.
    pub(crate) fn persisted(&mut self, number: u64) {
        self.written = self.written.max(number);
        while let Some((_, bytes)) = self.unwritten.front().filter(|(first, _)| *first <= number) {
            self.unwritten_bytes -= bytes;
            self.unwritten.pop_front();
        }
        assert_eq!(self.unwritten_bytes == 0, self.unwritten.is_empty());
        self.node.on_persist_ready(number);
    }

    /// Notes that the state has applied everything up to this entry.
    pub(crate) fn applied(&mut self, index: u64, term: u64) {
        self.node.advance_apply_to(index);
        self.node.mut_store().set_applied(index, term);
        self.retry_held_change();
    }

    /// Term of the last durable entry.
    pub(crate) fn durable_term(&self) -> u64 {
        let log = &self.node.raft.raft_log;
        log.term(log.persisted).unwrap_or(0)
    }

    /// Term of the last entry of the log; 0 if it is empty.
    pub(crate) fn last_term(&self) -> u64 {
        self.node.raft.raft_log.last_term()
    }

    /// The current term and the member that got this member's vote in it; 0 for none.
    pub(crate) fn vote(&self) -> (u64, u64) {
        (self.node.raft.term, self.node.raft.vote)
    }

    /// Whether there is a leader right now. It may be lost in the middle of a step.
    pub(crate) fn has_leader(&self) -> bool {
        self.node.raft.leader_id != raft::INVALID_ID
    }

    /// Whether a proposal would reach a leader that accepts it. A leader that has been silent for an
    /// election timeout, or whose process has ended, does not count.
    pub(crate) fn accepts_proposals(&self) -> bool {
        self.has_leader()
            && !self.is_transferring()
            && self.node.raft.election_elapsed < self.election_ticks
    }

    /// Whether this leader hands over its leadership. Raft takes no proposals meanwhile.
    pub(crate) fn is_transferring(&self) -> bool {
        self.node.raft.lead_transferee.is_some()
    }

    /// ID and match index of the other voters, without the witness. Empty unless this member leads.
    pub(crate) fn other_voters(&self) -> impl Iterator<Item = (u64, u64)> {
        let raft = &self.node.raft;
        let progress = (raft.state == StateRole::Leader).then(|| raft.prs().iter());
        (progress.into_iter().flatten())
            .map(|(id, progress)| (*id, progress.matched))
            .filter(|(id, _)| *id != raft.id && Some(*id) != self.witness_id())
            .filter(|(id, _)| raft.prs().conf().voters().contains(*id))
    }

    /// Best next leader: of the other voters that answered recently, the one with the longest known
    /// log.
    pub(crate) fn successor(&self) -> Option<u64> {
        let raft = &self.node.raft;
        let voters = raft.prs().conf().voters().ids();
        let may_lead =
            |id: u64| id != raft.id && voters.contains(id) && Some(id) != self.witness_id();
        raft.prs()
            .iter()
            .filter(|(id, progress)| may_lead(**id) && progress.recent_active)
            .map(|(id, progress)| (progress.matched, Reverse(*id)))
            .max()
            .map(|(_, Reverse(id))| id)
    }

    /// Last index known to be in a member's log and in this leader's own. `None` if this member
    /// does not lead or does not know the other one.
    pub(crate) fn matched(&self, peer: u64) -> Option<(u64, u64)> {
        let raft = &self.node.raft;
        let matched = |id| raft.prs().get(id).map(|progress| progress.matched);
        (raft.state == StateRole::Leader)
            .then(|| Some((matched(peer)?, matched(raft.id)?)))
            .flatten()
    }

    /// Whether this leader sends a follower new entries as they come. An idle follower stays in the
    /// probing state after a lost message.
    pub(crate) fn is_replicating_to(&self, follower: u64) -> bool {
        let raft = &self.node.raft;
        raft.prs().get(follower).is_some_and(|progress| {
            progress.state == ProgressState::Replicate
                || progress.matched >= raft.raft_log.committed
        })
    }

    /// Raft's configuration: voters and learners.
    pub(crate) fn conf_state(&self) -> raftpb::ConfState {
        conf_state_out(&self.node.raft.prs().conf().to_conf_state())
    }

    /// Applies a committed membership change. One that the state rejected has node id 0 and changes
    /// nothing.
    pub(crate) fn apply_change(&mut self, change: &raftpb::ConfChange) -> Result<(), raft::Error> {
        if change.node_id() == self.node.raft.id && self.are_proposals_deferred {
            self.propose_all();
        }
        self.node.apply_conf_change(&change_in(change))?;
        let raft = &mut self.node.raft;
        if raft.state == StateRole::Leader && raft.prs().get(raft.id).is_none() {
            // This leader was removed, and perhaps no other member knows that the removal is
            // committed. With two members the remaining one would need this one's vote forever, and
            // would not get it with a shorter log. So repeat the commit index until a member that
            // has the entry answers. Heartbeats carry it, because they are not subject to the
            // window of appends.
            let earlier = raft.msgs.len();
            let committed = raft.raft_log.committed;
            raft.ping();
            let last_words = raft.msgs[earlier..].iter();
            self.farewell = last_words
                .filter(|m| m.commit == committed)
                .cloned()
                .collect();

            // Otherwise the library would continue to lead, and panic at its next entry.
            raft.become_follower(raft.term, 0);
        }
        Ok(())
    }

    /// Whether this member was removed while it led, and no other member has confirmed that it
    /// knows.
    pub(crate) fn is_unheard(&self) -> bool {
        !self.farewell.is_empty()
    }

    pub(crate) fn raft_state(&self) -> RaftState {
        let raft = &self.node.raft;
        let voters = raft.prs().conf().voters();
        let is_own_quorum = voters.is_singleton() && voters.contains(raft.id);
        RaftState {
            term: raft.term,
            leader: raft.leader_id,
            is_leader: raft.state == StateRole::Leader,
            is_candidate: matches!(raft.state, StateRole::Candidate | StateRole::PreCandidate),
            committed: raft.raft_log.committed,
            last: raft.raft_log.last_index(),
            is_learner: raft.prs().conf().learners().contains(&raft.id),
            is_own_quorum,
            is_alone: is_own_quorum && raft.prs().conf().learners().is_empty(),
        }
    }

    /// Replaces the library's random election timeout by one that is derived from the seed, the
    /// term and the role. A stateful generator would not be deterministic: we cannot detect that
    /// the library has chosen a new timeout if it happens to equal the old one.
    fn redraw_timeout(&mut self) {
        let raft = &mut self.node.raft;
        let drawn_for = (raft.term, raft.state as u64);
        if self.drawn_for != Some(drawn_for) {
            self.drawn_for = Some(drawn_for);
            let mut rng = ChaCha8Rng::seed_from_u64(self.seed ^ (drawn_for.0 << 3 | drawn_for.1));
            self.timeout_drawn =
                self.election_ticks + (rng.next_u64() % self.election_ticks as u64) as usize;
        }
        if raft.randomized_election_timeout() != self.timeout_drawn {
            raft.set_randomized_election_timeout(self.timeout_drawn);
        }
    }
}

#[cfg(test)]
mod tests;
