//! The member as a state machine: inputs and time in, effects out.
//!
//! [`Replica::step`] takes all inputs since the last call, runs raft, and returns effects. It never
//! waits: writing the log, applying entries and sending messages are effects, and their completion
//! comes back as input. All inputs of one call share one log write, one sync and one apply batch.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use proto::error::{self, RpcError};
use proto::raftpb;
use storage::fault::{Diagnosis, Fault, FaultKind};
use storage::planted;
use storage::wal::Marker;

use crate::disk_health::{DiskHealth, DiskMonitor};
use crate::duties::{self, Duties};
use crate::ids::RequestIds;
use crate::lost_log::{self, PriorMembership};
use crate::pending::Pending;
use crate::placement::Tracker;
use crate::raft_core::{HELD_BYTES_MAX, LogLimits, LogLost, RaftCore, RaftState, Ready};
use crate::reads::{ReadPurpose, Reads};
use crate::stalls::{self, StallMonitor};
use crate::workers::{LogJob, entry_bytes};
use crate::{Effect, Input, MemberId, Now, Reply, Request, Ticket, snapshots, witness};
use checkpoints::CheckpointClock;
use disk_room::QuorumRoom;
use disks::FollowerDisks;
use installing::Installing;
use lost_log_check::Suspect;
use orphans::Orphans;
use proposals::{Proposal, Stalled};
use renewals::Renewals;

mod applying;
mod backlog;
mod changes;
mod checkpoints;
mod disk_room;
mod disks;
mod installing;
mod lost_log_check;
mod orphans;
mod proposals;
mod reading;
mod renewals;
mod transfer;

/// Settings of one member that [`Replica`] needs.
#[derive(Clone, Debug)]
pub struct Config {
    pub member: MemberId,
    /// Ticks without a leader before an election. One tick is one heartbeat interval.
    pub election_ticks: u64,
    /// Length of a tick.
    pub tick_us: u64,
    pub pre_vote: bool,
    /// Whether this member serves clients while it is a learner.
    pub read_replica: bool,
    /// Longest time that a call may wait. etcd: 5 s plus two election timeouts.
    pub request_timeout_us: u64,
    /// Time without a completed disk operation after which a member withdraws. `None`: never.
    pub stall_timeout_us: Option<u64>,
    /// Log entries before a checkpoint that are kept for followers that lag.
    pub log_keep_entries: u64,
    /// Limits on those entries in bytes. They take precedence over `log_keep_entries`.
    pub log_limits: LogLimits,
    /// A checkpoint is due after this time, if anything changed, ...
    pub checkpoint_every_us: u64,
    /// ... or after this many bytes of applied entries. A quarter suffices after a tenth of that time.
    pub checkpoint_bytes: u64,
    /// Limit on the entries that wait for the WAL, a quorum, the apply worker or the end of a
    /// checkpoint. At the limit, proposals wait, and entries of a leader are dropped.
    pub backlog_bytes_max: u64,
    /// Proposals are rejected while more bytes than this wait for the disk, a quorum or a leader.
    /// Twice as many bytes of forwarded proposals may wait.
    pub held_bytes_max: u64,
    pub duties: duties::Config,
    pub witness: witness::Config,
    /// Seed of all random choices of this member.
    pub seed: u64,
}

impl Config {
    /// Settings with etcd's defaults.
    pub fn new(member: MemberId) -> Config {
        Config {
            member,
            election_ticks: 10,
            tick_us: 100_000,
            pre_vote: true,
            read_replica: false,
            request_timeout_us: 7_000_000,
            stall_timeout_us: Some(stalls::TIMEOUT_US),
            log_keep_entries: 5_000,
            log_limits: LogLimits::default(),
            checkpoint_every_us: 5_000_000,
            checkpoint_bytes: 4 << 20,
            backlog_bytes_max: 64 << 20,
            held_bytes_max: HELD_BYTES_MAX,
            duties: duties::Config::new(member),
            witness: witness::Config::default(),
            seed: 0,
        }
    }
}

/// State of the member as of the last step. The server publishes it for status calls, metrics and
/// health.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Status {
    pub term: u64,
    /// 0: no leader is known.
    pub leader: u64,
    pub is_leader: bool,
    /// Asks for votes or pre-votes.
    pub is_candidate: bool,
    pub is_learner: bool,
    pub committed: u64,
    pub applied: u64,
    /// Term and index of the last log entry, for `quorate recover`. Zero for a voter that has a
    /// leader, so that an append causes no update.
    pub last: (u64, u64),
    /// Rounds of linearizable reads that timed out, and that a new leader ended.
    pub slow_read_indexes: u64,
    pub read_indexes_failed: u64,
    /// Leases that expired while this member led, so that it proposed to revoke them.
    pub leases_expired: u64,
    /// The published view is linearizable without asking other members. This member is the leader
    /// and the only member, and it has applied every entry that another member may have applied. No
    /// other member can commit, and a write is answered only after its view is published.
    pub reads_are_local: bool,
    /// This member must not serve clients, because its data differs from that of a majority.
    pub is_quarantined: bool,
    /// A leader is at worst slow: it serves clients until another member has taken over.
    pub disk: DiskHealth,
    /// `None` without a witness, and on a learner.
    pub witness: Option<witness::Status>,
}

/// Time that a removed member keeps running, so that the others learn of the removal even if this
/// member was their leader. Source: upstream `stopWithDelay`.
const FAREWELL_US: u64 = 1_000_000;

/// Takes every decision of one member. It does no I/O and reads no clock.
pub struct Replica {
    config: Config,
    core: RaftCore,
    ids: Arc<RequestIds>,
    pending: Pending,
    /// The pending conditional changes: for each request ID, the index of its check.
    conditions: BTreeMap<u64, u64>,
    orphans: Orphans,
    reads: Reads,
    renewals: Renewals,
    duties: Duties,
    /// Proposals of this member that wait for a leader.
    stalled: VecDeque<Stalled>,
    stalled_bytes: u64,
    /// Set while the log holds no entry of a leader and the other members have not confirmed that
    /// this member is new; see [`lost_log`].
    suspect: Option<Suspect>,
    /// Proposals forwarded by other members that wait for a leader, each with its deadline.
    forwarded: VecDeque<(Box<raftpb::Message>, u64)>,
    forwarded_bytes: u64,
    /// Forwarded proposals that found no room since the last tick.
    forwarded_dropped: usize,
    /// The transfer that a caller waits for: its ticket, the target, and the deadline.
    transfer: Option<(Ticket, MemberId, u64)>,
    disk: DiskMonitor,
    stalls: StallMonitor,
    follower_disks: FollowerDisks,
    room: QuorumRoom,
    /// Ticks until a leader with a bad disk tries another transfer.
    transfer_backoff: u64,
    /// The commit index that a leader sent last. It can exceed this log.
    leader_commit: u64,
    followers: Tracker,
    apply_backlog: VecDeque<raftpb::Entry>,
    apply_jobs: usize,
    /// Size of the entries in `apply_backlog` and in the apply jobs.
    unapplied_bytes: u64,
    backlog_limit: u64,
    persist_jobs: VecDeque<u64>,
    applied: u64,
    revision: i64,
    /// Last log index at the moment when this member became leader, or when all other members were
    /// removed. Once it is applied, so is every entry that another member may have used to answer a
    /// client.
    lead_from: u64,
    /// Time at which this member learned of its own removal.
    removed_us: Option<u64>,
    checkpoint: CheckpointClock,
    /// The marker of the last checkpoint of this process.
    marker: Option<Marker>,
    leases_expired: u64,
    /// A received snapshot whose rows are on disk, and which raft has not seen yet.
    received: Option<Box<raftpb::Message>>,
    /// Number of snapshots in flight by receiver. Raft gets the result of the last one only.
    sending: BTreeMap<u64, u32>,
    installing: Option<Installing>,
    status: Status,
    raft_state: RaftState,
    /// Time of the last step.
    stepped_us: Option<u64>,
    stopped: bool,
}

impl Replica {
    pub(crate) fn new(
        config: Config,
        core: RaftCore,
        duties: Duties,
        ids: Arc<RequestIds>,
        applied: u64,
        revision: i64,
        past: PriorMembership,
    ) -> Self {
        let raft_state = core.raft_state();
        let is_suspect = core.last_term() <= lost_log::BOOTSTRAP_TERM
            && !raft_state.is_own_quorum
            && past != PriorMembership::Nothing;
        Replica {
            suspect: is_suspect.then(Suspect::default),
            backlog_limit: config.backlog_bytes_max,
            disk: DiskMonitor::new(config.tick_us, config.election_ticks),
            stalls: StallMonitor::new(&config),
            follower_disks: FollowerDisks::default(),
            room: QuorumRoom::default(),
            config,
            core,
            ids,
            pending: Pending::default(),
            conditions: BTreeMap::new(),
            orphans: Orphans::default(),
            reads: Reads::default(),
            renewals: Renewals::default(),
            duties,
            stalled: VecDeque::new(),
            stalled_bytes: 0,
            forwarded: VecDeque::new(),
            forwarded_bytes: 0,
            forwarded_dropped: 0,
            transfer: None,
            transfer_backoff: 0,
            leader_commit: 0,
            followers: Tracker::default(),
            apply_backlog: VecDeque::new(),
            unapplied_bytes: 0,
            apply_jobs: 0,
            persist_jobs: VecDeque::new(),
            applied,
            revision,
            lead_from: u64::MAX,
            removed_us: None,
            checkpoint: CheckpointClock {
                index: applied,
                ..CheckpointClock::default()
            },
            marker: None,
            leases_expired: 0,
            received: None,
            sending: BTreeMap::new(),
            installing: None,
            status: Status::default(),
            raft_state,
            stepped_us: None,
            stopped: false,
        }
    }

    /// Starts an election at once if this member is the only voter: no other member can lead.
    pub(crate) fn campaign_if_alone(&mut self) {
        if self.raft_state.is_own_quorum {
            self.core.campaign();
        }
    }

    /// Handles `inputs` in order and appends the resulting effects to `effects`, in the order in
    /// which they must be done.
    ///
    /// After an [`Effect::Stop`] the member ignores all inputs. A fault of kind `Identity` means that
    /// its data is not of the cluster's history, and must not be used again.
    pub fn step(
        &mut self,
        now: Now,
        inputs: impl IntoIterator<Item = Input>,
        effects: &mut Vec<Effect>,
    ) {
        self.detect_pause(now);
        for input in inputs {
            match input {
                input if !self.stopped => self.take(now, input, effects),
                Input::Client(ticket, _) if self.removed_us.is_some() => {
                    effects.push(Effect::Reply(ticket, Err(&error::STOPPED)))
                }
                _ => {}
            }
        }
        if !self.stopped {
            self.drive(now, effects);
        }
    }

    /// Whether no log write and no apply job is pending.
    pub fn is_idle(&self) -> bool {
        self.persist_jobs.is_empty() && self.apply_jobs == 0 && self.apply_backlog.is_empty()
    }

    /// Time of the clock at which the next step is due, even without an input. `None`: no earlier
    /// than the next tick.
    pub fn wakes_at_us(&self) -> Option<u64> {
        if self.raft_state.is_leader {
            self.duties.next_expiry_us()
        } else {
            None
        }
    }

    /// State after the last step.
    pub fn status(&self) -> Status {
        self.status
    }

    /// The state of the disks. [`Effect::Disks`] reports each change after the start.
    pub fn disks(&self) -> crate::DiskReport {
        self.stalls.report()
    }

    /// Sets [`witness::Config::may_be_copy`]. Call it before the first step.
    pub fn suspect_copy(&mut self) {
        self.core.suspect_copy();
    }

    fn take(&mut self, now: Now, input: Input, effects: &mut Vec<Effect>) {
        if let Input::Peer(message) = &input {
            self.take_disk_evidence(message);
        }
        match input {
            Input::Tick => self.tick(now, effects),
            Input::Client(ticket, request) => self.client(now, ticket, request, effects),
            // Drop it as if the network had lost it; raft sends it again.
            Input::Peer(_) if self.installing.is_some() => {}
            // Snapshots arrive as `Input::SnapshotReceived`, after their rows. One without rows is
            // useless.
            Input::Peer(message) if message.r#type() == raftpb::MessageType::MsgSnap => {}
            Input::Peer(message) if self.is_doubtful(&message) => self.ask_past(now, effects),
            Input::Peer(message) if self.must_wait(&message) => self.keep_forwarded(now, message),
            // A full backlog must not hide a conflict.
            Input::Peer(message)
                if self.must_drop(&message) && self.core.conflict_with(&message).is_none() => {}
            Input::Peer(message) if self.core.is_from_rival_leader(&message) => {}
            Input::Peer(message) => self.receive(&message, effects),
            Input::PeerUnreachable(peer) => self.core.report_unreachable(peer.0),
            Input::PeerGone(peer) => self.core.report_gone(peer.0),
            Input::Removed => _ = self.removed_us.get_or_insert(now.monotonic_us),
            Input::Persisted { number } => {
                let had_taken_part = self.has_taken_part();
                self.persisted(number);
                if !had_taken_part && self.has_taken_part() {
                    self.do_duties(now);
                }
            }
            Input::Applied(done) => self.batch_applied(now, done, effects),
            Input::Resized(usage) => {
                self.room.data_bytes = usage.counted_bytes;
                self.duties.files_resized(usage);
            }
            Input::Room(room) => self.take_room(room, effects),
            Input::LeaseCheckpoints(wanted) => self.duties.set_lease_checkpoints(wanted),
            Input::V2Entries { are_allowed } => self.duties.allow_v2_entries(are_allowed),
            Input::Disks(states) => {
                self.release_spilled_if_full(states, effects);
                self.stalls.set_states(states);
            }
            Input::Checkpointed(marker) => self.checkpointed(marker, effects),
            Input::SnapshotSent { to, is_sent } => self.snapshot_sent(to.0, is_sent),
            Input::NoRoomForSnapshot(index) => self.lack_room_for_snapshot(index),
            Input::WalRead(read, entries) => self.core.wal_read(&read, entries.as_deref()),
            Input::SnapshotReceived(message) if self.is_doubtful(&message) => {
                self.ask_past(now, effects);
                effects.push(Effect::DropSnapshot);
            }
            Input::SnapshotReceived(message) if self.core.is_from_rival_leader(&message) => {
                effects.push(Effect::DropSnapshot);
            }
            Input::SnapshotReceived(message) => {
                if let Some(index) = self.core.conflict_with(&message) {
                    return self.stop(lost_log::diverged(self.config.member, index), effects);
                }
                // One further snapshot may arrive while the log restarts after the previous one,
                // but not two.
                assert!(
                    self.received.is_none(),
                    "a second snapshot came before the first was done with"
                );
                self.received = Some(message);
            }
            Input::Installed(installed) => self.installed(&installed, effects),
            Input::PriorMembership(past) => self.past_is(past, effects),
            Input::Witness(id, response) => self.core.witness_responded(id, *response),
        }
    }

    fn receive(&mut self, message: &raftpb::Message, effects: &mut Vec<Effect>) {
        if let Some(index) = self.core.conflict_with(message) {
            return self.stop(lost_log::diverged(self.config.member, index), effects);
        }
        self.followers.receive(message);
        if message.r#type() == raftpb::MessageType::MsgProp {
            self.spend_credit(message.entries.iter().map(entry_bytes).sum());
        }
        if let Err(lost) = self.core.receive(message) {
            self.log_is_lost(lost, effects);
        }
        if let Some(follower) = self.core.take_diverged_follower() {
            effects.push(Effect::FollowerDiverged(MemberId(follower)));
        }
    }

    fn tick(&mut self, now: Now, effects: &mut Vec<Effect>) {
        if let Some(removed_us) = self.removed_us {
            let elapsed_us = now.monotonic_us.saturating_sub(removed_us);
            self.stopped = elapsed_us >= FAREWELL_US && !self.core.is_unheard();
            // Allow a tick for the last commits to arrive, and deliver their results first.
            if self.stopped || elapsed_us >= self.config.tick_us && self.is_idle() {
                self.fail_open_calls(effects);
            }
            if self.stopped {
                return effects.push(Effect::Removed);
            }
        }

        self.watch_room(effects);
        self.watch_disks(now, effects);
        if self.installing.is_some() {
            return self.expire(now, effects);
        }

        self.core.tick();
        self.follow_leadership(now, effects);
        self.observe_disk(now);
        self.leave_if_disk_lags(effects);
        self.watch_followers(effects);
        self.leave_if_quarantined();

        self.expire(now, effects);
        self.expire_orphans(now, effects);
        self.do_duties(now);
        self.release_unneeded(effects);
        self.start_checkpoint_if_due(now, effects);
    }

    /// No leader responds to a removed member, so its calls would wait for their deadlines.
    fn fail_open_calls(&mut self, effects: &mut Vec<Effect>) {
        let end_of_time = Now::at(u64::MAX);
        let proposals = self.pending.expire(end_of_time);
        for ticket in proposals.into_iter().chain(self.reads.expire(end_of_time)) {
            effects.push(Effect::Reply(ticket, Err(&error::STOPPED)));
        }
    }

    /// Whether an entry of a leader is durable in this member's log.
    fn has_taken_part(&self) -> bool {
        self.core.durable_term() > lost_log::BOOTSTRAP_TERM
    }

    fn do_duties(&mut self, now: Now) {
        // The first duty is to publish this member, which marks it as started for all others. That
        // must wait until its own disk has an entry of a leader: see `lost_log`. Without a leader
        // every proposal would be lost, and repeated only after a timeout.
        if !self.has_taken_part() || self.raft_state.leader == 0 {
            return;
        }
        for proposal in self.duties.tick(now, self.revision) {
            self.propose_own(proposal);
        }
    }

    /// Proposes to revoke the leases whose time is up. All of them share one write of the log, and
    /// usually one batch of the apply worker.
    fn revoke_expired(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let may_revoke = self.raft_state.is_leader;
        planted!(OldLeaderRevokesLeases: may_revoke = self.raft_state.leader != 0);
        let next_us = self.duties.next_expiry_us();
        if !may_revoke || next_us.is_none_or(|next_us| next_us > now.monotonic_us) {
            return;
        }
        let due = self.duties.revokes(now);
        if due.is_empty() {
            return;
        }

        // A revocation names only an ID. After another revocation that is not applied yet, it could
        // end a new lease with that ID. That other one may be among the gathered proposals, so
        // append them first, or among the unapplied entries of earlier leaders.
        self.core.defer_proposals(false);
        self.run_raft(effects);
        let knows_log = self.applied >= self.lead_from;
        planted!(OldLeaderRevokesLeases: knows_log = true);

        // A skipped lease becomes due again, like one whose revocation was lost.
        for proposal in due {
            let lease = proposal.request.lease_revoke.as_ref();
            if knows_log && lease.is_some_and(|lease| self.duties.is_certain(lease.id)) {
                self.leases_expired += 1;
                self.propose_own(proposal);
            }
        }
    }

    fn client(&mut self, now: Now, ticket: Ticket, request: Request, effects: &mut Vec<Effect>) {
        let deadline_us = now.monotonic_us + self.config.request_timeout_us;
        match request {
            Request::Propose { id, data } => {
                self.propose(id, data, Proposal::Normal, ticket, deadline_us, effects);
            }
            Request::ChangeMembers { change, checked_at } => {
                self.change_members(&change, checked_at, ticket, deadline_us, effects);
            }
            Request::ReadBarrier => self.read(ticket, ReadPurpose::Barrier, deadline_us, effects),
            Request::LeaseRenew { id } => {
                self.lease(ticket, ReadPurpose::LeaseRenew(id), deadline_us, effects)
            }
            Request::LeaseTimeToLive { id } => {
                self.lease(ticket, ReadPurpose::LeaseTime(id), deadline_us, effects)
            }
            Request::MoveLeader { target } => {
                self.move_leader(ticket, target, deadline_us, effects)
            }
        }
    }

    fn persisted(&mut self, number: u64) {
        self.disk.written();
        while self.persist_jobs.front().is_some_and(|n| *n <= number) {
            self.persist_jobs.pop_front();
        }
        self.core.persisted(number);
        self.finish_install(number);
    }

    fn expire(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let end_of_time = Now::at(u64::MAX);
        // These proposals may still commit, so their error must not cause a retry.
        let (until, why) = if self.is_withdrawn() {
            (end_of_time, &error::TIMEOUT_WAIT_APPLIED_INDEX)
        } else {
            (now, self.timeout_error())
        };
        for ticket in self.pending.expire(until) {
            effects.push(Effect::Reply(ticket, Err(why)));
        }

        for ticket in self.reads.expire(now) {
            effects.push(Effect::Reply(ticket, Err(&error::TIMEOUT)));
        }
        self.renewals_expired(now, effects);
        self.expire_proposals(now, effects);

        let is_transfer_overdue = self
            .transfer
            .is_some_and(|(_, _, deadline)| deadline <= now.monotonic_us);
        if is_transfer_overdue {
            let (ticket, ..) = self.transfer.take().expect("a transfer was just seen");
            effects.push(Effect::Reply(ticket, Err(&error::TIMEOUT_LEADER_TRANSFER)));
        }
    }

    fn timeout_error(&self) -> &'static RpcError {
        if self.raft_state.leader == 0 {
            &error::TIMEOUT_DUE_TO_LEADER_FAIL
        } else {
            &error::TIMEOUT
        }
    }

    /// Runs raft until it has no more work, and emits everything that has become possible.
    fn drive(&mut self, now: Now, effects: &mut Vec<Effect>) {
        if self.installing.is_some() {
            self.observe_disk(now);
            return self.report_status(effects);
        }

        self.offer_snapshot(effects);
        self.follow_leadership(now, effects);
        self.revoke_expired(now, effects);

        // Without a leader raft drops the request, and the reads would wait until it is repeated.
        if self.core.has_leader() && self.reads.wants_round(now) {
            let context = self.reads.start_round(now, self.ids.next());
            self.core.read_index(context);
        }

        self.gather_proposals();
        let was_checking_leader = self.reads.is_checking_leader();
        self.run_raft(effects);
        self.follow_leadership(now, effects);
        // A confirmation has released the proposals that waited for it.
        if was_checking_leader && !self.reads.is_checking_leader() {
            self.run_raft(effects);
        }

        self.observe_disk(now);
        self.send_apply_jobs(effects);
        self.fail_overtaken(effects);
        self.answer_reads(now, effects);

        // Answering the reads may have proposed lease renewals, which Raft has not seen yet.
        if self.renewals.take_proposed() {
            self.run_raft(effects);
            self.send_apply_jobs(effects);
        }
        self.report_status(effects);
    }

    fn run_raft(&mut self, effects: &mut Vec<Effect>) {
        while self.installing.is_none()
            && let Some(ready) = self.core.ready()
        {
            self.perform(ready, effects);
        }
        effects.extend(self.core.take_wal_reads().into_iter().map(Effect::ReadWal));
        let call = self.core.take_witness_call();
        effects.extend(call.map(|call| Effect::Witness(Box::new(call))));
    }

    fn perform(&mut self, mut ready: Ready, effects: &mut Vec<Effect>) {
        for message in ready.messages.iter_mut().chain(&mut ready.messages_durable) {
            self.add_disk_evidence(message);
        }

        // raft-rs sends more entries after each heartbeat response. While our disk lags we would
        // drop them, so don't respond. Members that have everything committed still respond: they
        // always form a quorum, and without their responses the leader steps down.
        let is_silent = self.is_backlog_full() && self.core.is_disk_behind_commits();
        for message in std::mem::take(&mut ready.messages) {
            match message.r#type() {
                raftpb::MessageType::MsgSnap => {
                    *self.sending.entry(message.to()).or_default() += 1;
                    let (index, _) = snapshots::position(&message);
                    self.core.begin_recovery(message.to(), index);
                }
                raftpb::MessageType::MsgHeartbeatResp if is_silent => continue,
                _ => {}
            }
            effects.push(send(message));
        }

        for (context, index) in std::mem::take(&mut ready.reads) {
            self.reads.confirm(&context, index);
        }
        if let Some(snapshot) = ready.snapshot.take() {
            return self.install(ready, snapshot, effects);
        }

        if self.raft_state.is_leader {
            for entry in &ready.entries {
                if let Some(id) = proposals::revoked_lease(entry) {
                    self.duties.revoke_logged(id, entry.index());
                }
            }
        }
        self.unapplied_bytes += ready.committed.iter().map(entry_bytes).sum::<u64>();
        self.apply_backlog.extend(ready.committed);

        // A ready with nothing to sync needs no log job, unless it has messages that must wait for
        // earlier writes.
        let nothing_is_written = self.persist_jobs.is_empty();
        if !ready.must_sync && (nothing_is_written || ready.messages_durable.is_empty()) {
            // With writes pending, the completion of the next one covers this ready as well.
            if nothing_is_written {
                self.core.persisted(ready.number);
            }
            for message in ready.messages_durable {
                effects.push(send(message));
            }
            return;
        }

        assert!(
            self.persist_jobs.back() < Some(&ready.number),
            "the log is written in the order of readies"
        );
        self.persist_jobs.push_back(ready.number);
        let messages = ready.messages_durable;
        planted!(PromiseBeforeSync: messages = {
            effects.extend(messages.into_iter().map(send));
            Vec::new()
        });
        effects.push(Effect::Persist(LogJob {
            number: ready.number,
            entries: ready.entries,
            hard_state: ready.hard_state,
            must_sync: ready.must_sync,
            messages,
            ..LogJob::default()
        }));
        planted!(AnswerBeforeSync => self.core.persisted(ready.number));
    }

    fn follow_leadership(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let before = std::mem::replace(&mut self.raft_state, self.core.raft_state());
        let after = self.raft_state;

        let has_lost_leader =
            (before.leader, before.term) != (after.leader, after.term) && before.leader != 0;
        if has_lost_leader {
            self.collect_orphans();
            // The next leader may be etcd, which ignores the conditions.
            self.conditions.clear();
            for ticket in self.reads.leader_changed() {
                effects.push(Effect::Reply(ticket, Err(&error::LEADER_CHANGED)));
            }
        }
        if after.leader != 0 && after.leader != before.leader {
            self.reads.leader_elected();
        }

        if !after.is_leader {
            self.lead_from = u64::MAX;
        } else if !before.is_leader || after.is_alone != before.is_alone {
            self.lead_from = after.last;
        }
        if before.is_leader != after.is_leader {
            self.duties.leadership(now, after.is_leader);
            if after.is_leader {
                self.leader_commit = 0;
                self.do_duties(now);
            } else {
                self.renewals_lost(effects);
            }
        }

        self.release_proposals();
        if let Some((ticket, target, _)) = self.transfer
            && after.leader == target.0
        {
            self.transfer = None;
            effects.push(Effect::Reply(ticket, Ok(Reply::LeaderMoved)));
        }
    }

    fn report_status(&mut self, effects: &mut Vec<Effect>) {
        let raft_state = self.core.raft_state();
        // A learner never campaigns, so Raft keeps a lost leader. Clients need to fail over.
        let is_cut_off =
            self.config.read_replica && raft_state.is_learner && !self.core.accepts_proposals();
        let status = Status {
            term: raft_state.term,
            leader: if is_cut_off { 0 } else { raft_state.leader },
            is_leader: raft_state.is_leader,
            is_candidate: raft_state.is_candidate,
            is_learner: raft_state.is_learner,
            committed: raft_state.committed,
            applied: self.applied,
            last: if raft_state.leader == 0 || raft_state.is_learner {
                (self.core.last_term(), raft_state.last)
            } else {
                (0, 0)
            },
            slow_read_indexes: self.reads.failures.slow,
            read_indexes_failed: self.reads.failures.failed,
            leases_expired: self.leases_expired,
            reads_are_local: raft_state.is_leader
                && raft_state.is_alone
                && self.applied >= self.lead_from,
            is_quarantined: self.duties.is_quarantined(),
            disk: self.disk_health(),
            witness: self.core.witness_status(),
        };

        assert!(status.applied <= status.committed, "{status:?}");
        assert!(
            status.committed >= self.status.committed,
            "{status:?} follows {:?}",
            self.status
        );
        if status != self.status {
            self.status = status;
            effects.push(Effect::Status(status));
        }
    }

    /// Stops the member. If it went on it could vote twice in one term, or vote for a candidate
    /// that lacks entries which this member helped to commit.
    fn log_is_lost(&mut self, lost: LogLost, effects: &mut Vec<Effect>) {
        let LogLost { promised, last } = lost;
        let message = format!(
            "this member ({:x}) has acknowledged the log up to entry {promised}, but its log ends at \
             entry {last}: its data directory was emptied, replaced or rolled back.",
            self.config.member.0
        );
        self.stop(
            Fault::new(FaultKind::Identity, message).diagnosed(Diagnosis::RolledBack),
            effects,
        );
    }

    fn stop(&mut self, fault: Fault, effects: &mut Vec<Effect>) {
        self.stopped = true;
        effects.push(Effect::Stop(fault));
    }
}

fn send(message: raftpb::Message) -> Effect {
    let to = MemberId(message.to());
    if message.r#type() == raftpb::MessageType::MsgSnap {
        return Effect::SendSnapshot(to, Box::new(message));
    }
    Effect::Send(to, Box::new(message))
}
