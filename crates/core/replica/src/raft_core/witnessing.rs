//! Plays the witness's part in Raft, as [`Protocol`] decides. Messages to it never leave the member.

use raft::StateRole;
use raft::eraftpb::{Message, MessageType};
use state::membership::Witness;

use super::RaftCore;
use crate::witness::timers::{Timers, WriteAccess};
use crate::witness::{
    Call, Config, Context, Partner, Problem, Protocol, Request, Response, Role, Startup, Status,
};

mod removals;

/// Settings for any witness that this process may get.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WitnessSetup {
    pub config: Config,
    pub tick_us: u64,
    /// Differs at each start.
    pub nonce: u64,
}

/// The current witness.
pub(super) struct Witnessing {
    witness: Witness,
    protocol: Protocol,
    timers: Timers,
    access: WriteAccess,
    request: Option<Request>,
    /// Marks the read index requests that confirm this process's log. A counter follows, and then
    /// the doubted stamp, if there is one.
    barrier_prefix: Vec<u8>,
    barrier_ticks: u64,
    barrier: Option<u64>,
}

impl Witnessing {
    pub(super) fn read_confirmed(&mut self, context: &[u8], index: u64) {
        if let Some(suffix) = context.strip_prefix(&self.barrier_prefix[..]) {
            self.barrier.get_or_insert(index);
            if let Some(stamp @ [_, ..]) = suffix.get(size_of::<u64>()..) {
                self.protocol.accept_stamp(stamp);
            }
        }
    }

    fn status(&self, context: &Context) -> Status {
        self.access.correct(self.protocol.status(context))
    }

    fn is_busy(&self) -> bool {
        self.protocol.is_busy() || self.access.is_testing()
    }
}

impl RaftCore {
    /// Sets the witness, which must be a voter in Raft's configuration.
    pub(crate) fn set_witness(&mut self, witness: Option<&Witness>) {
        if self.witness_id() == witness.map(|witness| witness.id) {
            return;
        }
        self.drop_messages_to_witness();
        // Forces a snapshot for any new member: etcd could not replay the witness's entries.
        self.node.mut_store().cut(1);

        let me = self.node.raft.id;
        let setup = self.witness_setup;
        let startup = Startup {
            term: self.started_with.0,
            last_index: self.started_with.1,
            config: setup.config,
        };
        self.witnessing = witness.map(|witness| {
            assert!(self.node.raft.prs().conf().voters().contains(witness.id));
            Box::new(Witnessing {
                witness: witness.clone(),
                protocol: Protocol::new(me, witness.id, startup),
                timers: Timers::new(self.election_ticks as u64, setup.tick_us),
                access: WriteAccess::default(),
                request: None,
                barrier_prefix: [witness.id, me, setup.nonce].map(u64::to_be_bytes).concat(),
                barrier_ticks: 0,
                barrier: None,
            })
        });
    }

    /// Sets [`Config::may_be_copy`], before the first request to the store.
    pub(crate) fn suspect_copy(&mut self) {
        self.witness_setup.config.may_be_copy = true;
        if let Some(state) = self.witnessing.take() {
            assert!(
                !state.is_busy() || state.request.is_some(),
                "a request is in flight"
            );
            self.set_witness(Some(&state.witness));
        }
    }

    pub(super) fn witness_id(&self) -> Option<u64> {
        Some(self.witnessing.as_ref()?.witness.id)
    }

    /// `None` without a witness, and on a learner.
    pub(crate) fn witness_status(&self) -> Option<Status> {
        let state = self.witnessing.as_ref()?;
        let is_voter = self.node.raft.promotable();
        is_voter.then(|| state.status(&self.witness_context(state)))
    }

    /// See [`Protocol::is_fenced`]. A member that has a leader got its witness while running, and a
    /// learner does not read the record.
    pub(super) fn is_fenced(&self) -> bool {
        let state = self.witnessing.as_ref();
        state.is_some_and(|state| state.protocol.is_fenced())
            && self.node.raft.promotable()
            && !self.has_leader()
    }

    /// The request to send to the store now.
    pub(crate) fn take_witness_call(&mut self) -> Option<Call> {
        let state = self.witnessing.as_mut()?;
        let request = state.request.take()?;
        state.access.sent(&request);
        let witness = state.witness.clone();
        Some(Call { witness, request })
    }

    pub(crate) fn witness_responded(&mut self, id: u64, response: Response) {
        if self.witness_id() != Some(id) {
            return;
        }
        self.with_witness(|core, state, context| {
            assert!(state.request.is_none(), "the request was not sent yet");
            let response = state.access.responded(response);
            state.request = response.and_then(|response| state.protocol.handle(context, response));
            if state.request.is_none() {
                state.timers.round_ended(state.status(context));
            }

            if state.protocol.take_pre_vote() {
                core.vote_as_witness(
                    state,
                    MessageType::MsgRequestPreVoteResponse,
                    context.term + 1,
                );
            } else if context.role == Role::Leader && state.protocol.is_superseded(context.term) {
                core.propose_all();
                core.node
                    .raft
                    .become_follower(context.term, raft::INVALID_ID);
                core.redraw_timeout();
            }
        });
    }

    /// The match index of this leader's partner, if that could take over.
    pub(super) fn partner_index(&self) -> Option<u64> {
        let state = self.witnessing.as_ref()?;
        let context = self.witness_context(state);
        let partner = context.partner.filter(|_| context.role == Role::Leader)?;
        state
            .protocol
            .status(&context)
            .is_ready
            .then_some(partner.matched)
    }

    /// Notes a sign of life from the partner.
    pub(super) fn note_for_witness(&mut self, message: &Message) {
        use MessageType::{MsgAppendResponse, MsgHeartbeatResponse};
        if let Some(state) = &mut self.witnessing
            && matches!(
                message.get_msg_type(),
                MsgAppendResponse | MsgHeartbeatResponse
            )
            && message.term == self.node.raft.term
            && self.node.raft.prs().conf().voters().contains(message.from)
        {
            state.timers.heard_partner();
        }
    }

    /// Advances the timers. Call it before Raft's own tick.
    pub(super) fn tick_witness(&mut self) {
        let mut successor = None;
        self.with_witness(|core, state, context| {
            state.timers.tick(context);
            let is_holder = state.protocol.observe(context);
            let is_usable = state.protocol.status(context).problem.is_none();

            let raft = &mut core.node.raft;
            if let Some(progress) = raft.mut_prs().get_mut(state.witness.id) {
                progress.recent_active = is_holder || (is_usable && state.timers.is_within_grace());
            }

            // A new election would void the vote of a distant store before it arrives.
            if context.role == Role::Candidate && is_usable && state.is_busy() {
                raft.election_elapsed = raft.election_elapsed.saturating_sub(1);
            }

            // A confirmed read index shows that this log is current, or that a changed stamp hides
            // no takeover (decision 0023).
            let needs_barrier = !state.protocol.is_confirmed() && state.barrier.is_none();
            let stamp = state.protocol.doubted_stamp();
            if (needs_barrier || stamp.is_some()) && core.has_leader() {
                // Each request needs its own context, or late responses would confirm other reads.
                state.barrier_ticks += 1;
                let suffix = state.barrier_ticks.to_be_bytes();
                let stamp = stamp.unwrap_or_default().as_bytes();
                core.read_index([&state.barrier_prefix[..], &suffix, stamp].concat());
            }

            // A leader that cannot release the record hands over. Any elected leader may write the
            // record, and the partner may still reach the store.
            let is_failing = state.status(context).problem == Some(Problem::Unreachable);
            let unreleased = state.protocol.unreleased(context).filter(|_| is_failing);
            if state.timers.tick_release(unreleased)
                && let Some(partner) = context.partner
            {
                successor = Some(partner.id);
            }
        });
        if let Some(successor) = successor {
            self.transfer_leader(successor);
        }
    }

    /// Gives Raft the responses that the protocol allows now, and begins a round if one is due.
    pub(super) fn run_witness(&mut self) {
        self.with_witness(|core, state, context| {
            let reached = context.committed.min(context.durable.0);
            if state.barrier.is_some_and(|index| index <= reached) {
                state.protocol.confirm();
            }
            let is_holder = state.protocol.observe(context);
            if is_holder && context.role == Role::Candidate {
                let vote = MessageType::MsgRequestVoteResponse;
                return core.vote_as_witness(state, vote, context.term);
            }

            if let Some(index) = state.protocol.acknowledge(context) {
                core.acknowledge_as_witness(state.witness.id, index);
            }

            if !state.is_busy()
                && core.node.raft.promotable()
                && state
                    .timers
                    .is_round_due(state.protocol.needs_round(context), state.status(context))
            {
                if state.protocol.status(context).is_ready && !state.protocol.needs_round(context) {
                    state.request = state.access.begin_test();
                }
                state.request.get_or_insert_with(|| state.protocol.begin());
            }
        });
        self.drop_messages_to_witness();
    }

    fn vote_as_witness(&mut self, state: &mut Witnessing, kind: MessageType, term: u64) {
        self.step(self.witness_message(state.witness.id, kind, term));
        self.redraw_timeout();
        state.timers.enter(self.node.raft.term, self.role(), true);
    }

    fn acknowledge_as_witness(&mut self, id: u64, index: u64) {
        let raft = &mut self.node.raft;
        let progress = raft.mut_prs().get_mut(id).expect("the witness is a voter");
        if progress.matched < index {
            progress.matched = index;
            progress.next_idx = index + 1;
            progress.pause();
            if raft.maybe_commit() {
                raft.bcast_append();
            }
        }

        // The witness also confirms this leader for the pending reads.
        self.ask_early_reads();
        if let Some(read) = self.node.raft.read_only.last_pending_request_ctx() {
            let kind = MessageType::MsgHeartbeatResponse;
            let mut response = self.witness_message(id, kind, self.node.raft.term);
            response.context = read.into();
            self.step(response);
        }
    }

    fn witness_message(&self, from: u64, kind: MessageType, term: u64) -> Message {
        let mut message = Message::default();
        message.set_msg_type(kind);
        message.from = from;
        message.to = self.node.raft.id;
        message.term = term;
        message
    }

    /// Also pauses replication to the witness, so that Raft prepares no entries for it.
    fn drop_messages_to_witness(&mut self) {
        let Some(id) = self.witness_id() else { return };
        self.node.raft.msgs.retain(|message| message.to != id);
        self.farewell.retain(|message| message.to != id);
        if let Some(progress) = self.node.raft.mut_prs().get_mut(id) {
            progress.pause();
        }
    }

    fn with_witness(&mut self, work: impl FnOnce(&mut RaftCore, &mut Witnessing, &Context)) {
        let Some(mut state) = self.witnessing.take() else {
            return;
        };
        state.timers.enter(self.node.raft.term, self.role(), false);
        let context = self.witness_context(&state);
        work(self, &mut state, &context);
        self.witnessing = Some(state);
    }

    fn role(&self) -> Role {
        match self.node.raft.state {
            StateRole::Follower => Role::Follower,
            StateRole::PreCandidate => Role::PreCandidate,
            StateRole::Candidate => Role::Candidate,
            StateRole::Leader => Role::Leader,
        }
    }

    fn witness_context(&self, state: &Witnessing) -> Context {
        let (raft, log) = (&self.node.raft, &self.node.raft.raft_log);
        let voters = raft.prs().conf().voters();
        let is_partner = |id: u64| id != raft.id && id != state.witness.id && voters.contains(id);
        let others = raft.prs().iter().filter(|(id, _)| is_partner(**id));
        let partner = others
            .min_by_key(|(id, _)| **id)
            .map(|(id, progress)| Partner {
                id: *id,
                matched: progress.matched,
                has_current_term: log.match_term(progress.matched, raft.term),
            });

        Context {
            role: self.role(),
            term: raft.term,
            is_term_durable: self.term_from.0 == raft.term && self.term_from.1 <= self.written,
            last: (log.last_index(), log.last_term()),
            durable: (log.persisted, self.durable_term()),
            committed: log.committed,
            partner,
            is_partner_late: state.timers.is_partner_late() && !self.is_own_removal_pending(),
        }
    }
}
