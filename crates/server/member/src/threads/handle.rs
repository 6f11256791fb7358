//! Passes inputs to the replica, and runs its steps on the thread where this is cheapest.
//!
//! The replica has its own thread, which runs a step whenever inputs wait. But waking a
//! sleeping thread can cost as much as a sync of the log, and a lone put would pay for it at
//! each thread on its way. So if no input waits, the caller of a [`ReplicaHandle`] runs the
//! step itself. The log thread does so after its sync: if a quorum now has the entry, that step
//! commits it, applies it and answers the client. A connection thread first gathers the requests of
//! all its connections in the inbox, and then runs one step for them if the replica's thread sleeps.
//!
//! Inputs stay in order: they leave the inbox only under the lock, and an input bypasses the inbox
//! only if the inbox is empty. Effects are also carried out under the lock, in the order of their
//! steps.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError};
use std::time::{Duration, Instant};

use cluster::state::{Cause, Reason};
use limits::Share;
use machine::allocator_trim;
use metrics::stages::Stage;
use metrics::{Heartbeats, Metrics};
use proto::error::{self, RpcError};
use proto::raftpb::{Entry, Message, MessageType};
use replica::duties::LeaseCheckpoints;
use replica::workers::WalRead;
use replica::{Disks, Effect, Input, MemberId, Replica, Reply, Ticket, housekeeping};
use state::membership::id_to_hex;

use super::apply::{ApplyHandle, ApplyInput};
use super::metered::MeteredDisk;
use super::witness_driver::WitnessDriver;
use super::{Alarm, DRAIN_MAX, INBOX_MAX, LogInput, now_since};
use crate::Member;
use crate::calls::inbox::{Inbox, OfferError};
use crate::calls::internal_calls::{self, InternalCalls};
use crate::calls::{self, Mailbox, shard_of};
use crate::events;
use crate::notices::Topic;
use crate::peer::codec;

/// Maximum bytes of queued peer messages. Further ones are dropped, and Raft sends them again.
const PEER_BYTES_MAX: usize = 64 << 20;

/// With more free memory than this, usage is measured once a second instead of at every tick.
const AMPLE_BYTES: u64 = 2 << 30;

/// Passes inputs to the replica.
pub struct ReplicaHandle {
    inbox: Inbox<Input>,
    /// Bytes of peers' messages that are in the inbox, or about to be added.
    peer_bytes: AtomicUsize,
    /// [`Replica::backlog_room`] after the last step.
    backlog_room: AtomicU64,
    /// `None` before the threads start and after they have ended. Held while a step runs and
    /// its effects are carried out. Effects use queues that never block, and the apply
    /// worker only if it is free.
    driver: Mutex<Option<ReplicaDriver>>,
}

impl Default for ReplicaHandle {
    fn default() -> Self {
        ReplicaHandle {
            inbox: Inbox::new(INBOX_MAX),
            peer_bytes: AtomicUsize::new(0),
            backlog_room: AtomicU64::new(Share::Backlog.of(0)),
            driver: Mutex::new(None),
        }
    }
}

impl ReplicaHandle {
    /// Queues a client's request. It waits for [`ReplicaHandle::flush`], at most for a tick.
    ///
    /// # Errors
    /// Too many inputs wait, or the member has stopped.
    pub fn enqueue(&self, input: Input) -> Result<(), &'static RpcError> {
        self.inbox.offer_quietly(input).map_err(|why| match why {
            OfferError::Full => &error::TOO_MANY_REQUESTS,
            OfferError::Closed => &error::STOPPED,
        })
    }

    /// Runs a step for the gathered requests. Leaves it to the replica's thread if another step
    /// runs, or if that thread is awake: its ticks must not queue for the lock behind many callers.
    pub fn flush(&self) {
        if self.inbox.has_unnoticed()
            && let Some(mut driver) = self.try_lock()
            && let Some(driver) = driver.as_mut().filter(|driver| !driver.alarm.is_stopping())
        {
            self.drain(driver, &mut Vec::new());
            self.advance_timer(driver);
        }
        self.inbox.wake();
    }

    /// Passes on the completion of a job. Runs the step here if nothing waits. Never rejects it,
    /// because the number of jobs is bounded.
    pub(super) fn report(&self, input: Input) {
        if let Some([input]) = self.run_here([input]) {
            self.inbox.push(input);
        }
    }

    /// Queues an input without a bound, and always leaves the step to the replica's thread.
    pub fn leave(&self, input: Input) {
        self.inbox.push(input);
    }

    /// Passes on messages from a peer. Runs the step here if nothing waits. Returns how many
    /// messages were dropped because too many inputs wait.
    pub fn deliver(&self, inputs: Vec<Input>) -> usize {
        let Some(inputs) = self.run_here(inputs) else {
            return 0;
        };

        let mut dropped = 0;
        for input in inputs {
            let weight = weight_of(&input);
            let waiting = self.peer_bytes.fetch_add(weight, Ordering::Relaxed);
            if waiting > PEER_BYTES_MAX || self.inbox.offer(input).is_err() {
                self.peer_bytes.fetch_sub(weight, Ordering::Relaxed);
                dropped += 1;
            }
        }
        dropped
    }

    /// Whether the replica's backlog can take these messages after those in the inbox.
    pub fn has_room_for(&self, messages: &[Input]) -> bool {
        let queued = self.peer_bytes.load(Ordering::Acquire);
        // The last message is accepted if there is any room left.
        let earlier: usize = messages.iter().rev().skip(1).map(weight_of).sum();
        let room = self.backlog_room.load(Ordering::Relaxed);
        ((queued + earlier) as u64) < room
    }

    /// Runs a step on this thread. Returns the inputs unused if other inputs are waiting, or if
    /// another thread is running a step.
    fn run_here<I: IntoIterator<Item = Input>>(&self, inputs: I) -> Option<I> {
        let Some(mut driver) = self.try_lock() else {
            return Some(inputs);
        };
        match driver.as_mut() {
            Some(driver) if self.inbox.is_empty() && !driver.alarm.is_stopping() => {
                self.step(driver, inputs);
                self.advance_timer(driver);
                None
            }
            _ => Some(inputs),
        }
    }

    /// Wakes the replica's thread if a step on another thread has moved the next deadline earlier.
    fn advance_timer(&self, driver: &mut ReplicaDriver) {
        if let Some(due_us) = driver.replica.wakes_at_us()
            && driver.timer_us.is_none_or(|timer_us| due_us < timer_us)
        {
            driver.timer_us = Some(due_us);
            self.inbox.interrupt();
        }
    }

    /// Installs the replica when its threads start.
    pub(super) fn install(&self, driver: ReplicaDriver) {
        *self.lock() = Some(driver);
    }

    /// Runs steps for waiting inputs and ticks, until the member stops.
    pub(super) fn run(&self, tick: Duration, disk: &MeteredDisk, alarm: &Alarm) {
        let mut next_tick = Instant::now() + tick;
        let mut inputs = Vec::new();
        let mut lease_checkpoints = LeaseCheckpoints::Keep;
        let mut progress = Disks::default();
        let mut allows_v2 = true;
        let mut limit_reviewed = Instant::now();

        // In its first step, the only member of a cluster elects itself without waiting.
        let mut wake = self.turn(&mut inputs);
        while !alarm.is_stopping() {
            // Wait without taking: an input taken outside the lock could be overtaken.
            let until = wake.map_or(next_tick, |wake| wake.min(next_tick));
            self.inbox.doze(until);

            if Instant::now() >= next_tick {
                let wanted = self.lease_checkpoints();
                if wanted != std::mem::replace(&mut lease_checkpoints, wanted) {
                    inputs.push(Input::LeaseCheckpoints(wanted));
                }
                inputs.extend(self.look_at_v2(&mut allows_v2));

                inputs.push(Input::Disks(Disks {
                    wal: disk.activity.wal.sample(&mut progress.wal),
                    data: disk.activity.data.sample(&mut progress.data),
                }));
                inputs.push(Input::Tick);

                self.look_at_data(alarm);
                self.look_at_memory(disk, &mut limit_reviewed);
                // After a pause of the process, don't make up for missed ticks.
                next_tick = Instant::now() + tick;
            }

            wake = self.turn(&mut inputs);
        }

        self.uninstall();
        self.close();
    }

    /// Refuses all further inputs, and wakes the replica's thread.
    pub(super) fn close(&self) {
        self.inbox.close();
    }

    /// Drops the driver: it holds an `Arc<Member>`, which holds this handle. Otherwise neither is
    /// freed.
    pub(super) fn uninstall(&self) {
        *self.driver.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// Stops the member if a read has found corrupt data. Reader threads cannot do so themselves.
    fn look_at_data(&self, alarm: &Alarm) {
        let driver = self.lock();
        let view = driver.as_ref().map(|driver| driver.member.view.load_full());
        drop(driver);
        if let Some(fault) = view.as_ref().and_then(|view| view.fault()) {
            alarm.raise(fault.clone());
        }
    }

    /// Measures memory usage, and shrinks the cache to fit. Once a second, rereads the limit and
    /// renews the notices about disk space.
    fn look_at_memory(&self, disk: &MeteredDisk, limit_reviewed: &mut Instant) {
        let driver = self.lock();
        let member = driver.as_ref().map(|driver| driver.member.clone());
        drop(driver);
        let Some(member) = member else { return };

        let memory = &member.settings().memory;
        if limit_reviewed.elapsed() >= Duration::from_secs(1) {
            *limit_reviewed = Instant::now();
            events::report_space(&member);
            super::space_limits::report(&member, &disk.limits);
            if memory.review_limit() {
                self.follow_limit(&member);
            }
        } else if memory.headroom() > AMPLE_BYTES {
            return;
        }

        memory.look();
        // Reads are not refused, so what they bring into the cache must fit as well.
        let room = (!memory.is_short()).then(|| memory.headroom() / 2);
        member.view.load().segments().fit_cache(room);
        if memory.is_short() {
            allocator_trim::ask();
        }
    }

    /// Resizes the budgets whose owners do not read their share at each use.
    fn follow_limit(&self, member: &Member) {
        let memory = &member.settings().memory;
        if let Some(driver) = self.lock().as_mut() {
            let checkpoint = memory.share(Share::Checkpoint);
            driver
                .replica
                .limit_wal(checkpoint, memory.tmpfs_recovery_bytes());
            driver.apply.send(ApplyInput::Resize);
        }
        member.credentials.limit_tokens(memory.share(Share::Tokens));
        member.links.resize(memory.limit());
        if let Some(backups) = &member.backups {
            backups.resize(memory);
        }
    }

    /// Returns an input for the replica when writes of v2 keys become forbidden or allowed again.
    /// The entries that expire v2 keys count as writes.
    fn look_at_v2(&self, were_allowed: &mut bool) -> Option<Input> {
        let member = self.lock().as_ref()?.member.clone();
        let refusal = member.may_write_v2().err();
        let are_allowed = refusal.is_none();
        if are_allowed == std::mem::replace(were_allowed, are_allowed) {
            return None;
        }

        if let Some(refusal) = refusal
            && member.view.load().v2().expiring() > 0
        {
            let reason = String::from_utf8_lossy(&refusal.cause);
            member
                .notices()
                .report(Topic::V2_EXPIRY, "expiry of v2 keys is suspended", &reason);
        } else {
            member.notices().clear(Topic::V2_EXPIRY);
        }
        Some(Input::V2Entries { are_allowed })
    }

    /// Decides whether the remaining TTLs of leases are written to the log. The feature gate
    /// decides if it is set; by default, they are written while all members run Quorate.
    fn lease_checkpoints(&self) -> LeaseCheckpoints {
        let driver = self.lock();
        let Some(member) = driver.as_ref().map(|driver| &driver.member) else {
            return LeaseCheckpoints::Keep;
        };
        let gate = member.settings().feature_gates.given("LeaseCheckpoint");
        match (gate, member.links.are_all_quorate()) {
            (Some(true), _) | (None, Some(true)) => LeaseCheckpoints::Write,
            (Some(false), _) | (None, None) => LeaseCheckpoints::Keep,
            (None, Some(false)) => LeaseCheckpoints::Remove,
        }
    }

    /// Runs a step with all waiting inputs. Returns when the next step is due if no input arrives.
    fn turn(&self, inputs: &mut Vec<Input>) -> Option<Instant> {
        let mut driver = self.lock();
        let driver = driver.as_mut()?;
        self.drain(driver, inputs);
        driver.timer_us = driver.replica.wakes_at_us();
        let wakes_at_us = driver.timer_us?;
        driver.clock.checked_add(Duration::from_micros(wakes_at_us))
    }

    /// Runs a step with `inputs` and those that wait.
    fn drain(&self, driver: &mut ReplicaDriver, inputs: &mut Vec<Input>) {
        self.inbox.take(DRAIN_MAX, inputs);
        let taken = inputs.iter().map(weight_of).sum();
        self.step(driver, inputs.drain(..));
        self.peer_bytes.fetch_sub(taken, Ordering::Release);
    }

    fn step(&self, driver: &mut ReplicaDriver, inputs: impl IntoIterator<Item = Input>) {
        let memory = &driver.member.settings().memory;
        // Its minimum exceeds one read from a peer, so an empty backlog can always accept that read.
        driver.replica.limit_backlog(memory.share(Share::Backlog));
        driver.replica.limit_log(
            memory.share(Share::LogSpare),
            memory.share(Share::LogLacked),
            memory.share(Share::HeldWrites),
        );
        driver.turn(inputs);
        let room = driver.replica.backlog_room();
        self.backlog_room.store(room, Ordering::Relaxed);
    }

    fn try_lock(&self) -> Option<MutexGuard<'_, Option<ReplicaDriver>>> {
        match self.driver.try_lock() {
            Ok(driver) => Some(driver),
            Err(TryLockError::WouldBlock) => None,
            Err(TryLockError::Poisoned(_)) => panic!("a thread panicked in the middle of a step"),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<ReplicaDriver>> {
        self.driver
            .lock()
            .expect("no thread panics in the middle of a step")
    }
}

/// Bytes of an input that count for [`PEER_BYTES_MAX`].
fn weight_of(input: &Input) -> usize {
    match input {
        Input::Peer(message) => codec::weight(message),
        _ => 0,
    }
}

/// The replica, and the receivers of its effects.
pub(super) struct ReplicaDriver {
    pub replica: Replica,
    pub log: Arc<Inbox<LogInput>>,
    pub wal_reads: crossbeam_channel::Sender<WalRead>,
    pub apply: Arc<ApplyHandle>,
    pub member: Arc<Member>,
    pub mailboxes: Vec<Arc<Mailbox>>,
    pub alarm: Alarm,
    pub clock: Instant,
    /// The time by which the replica's thread wakes, apart from ticks.
    pub timer_us: Option<u64>,
    pub effects: Vec<Effect>,
    /// The member that most recently acknowledged entries, or 0.
    pub last_peer: u64,
    pub heartbeats: Heartbeats,
    pub witness: WitnessDriver,
}

impl ReplicaDriver {
    /// Runs a step and carries out its effects. Repeats while the effects produce new inputs.
    fn turn(&mut self, inputs: impl IntoIterator<Item = Input>) {
        let last_peer = &mut self.last_peer;
        let inputs = inputs.into_iter().inspect(|input| {
            if let Input::Peer(message) = input
                && message.r#type() == MessageType::MsgAppResp
            {
                *last_peer = message.from();
            }
        });

        self.replica
            .step(now_since(self.clock), inputs, &mut self.effects);
        let mut next_inputs = self.perform_all();
        while !next_inputs.is_empty() {
            self.replica
                .step(now_since(self.clock), next_inputs, &mut self.effects);
            next_inputs = self.perform_all();
        }
    }

    /// Carries out the effects. Returns the inputs that they produced immediately.
    fn perform_all(&mut self) -> Vec<Input> {
        let mut answers = ResponseBatch::new(self.mailboxes.len());
        let mut next_inputs = Vec::new();
        let mut messages = Vec::new();
        let links = &self.member.links;
        let pass = |stage, entry: Option<&Entry>, peer| {
            if let Some(entry) = entry {
                self.member.stages.pass(stage, entry.index(), peer);
            }
        };

        for effect in self.effects.drain(..) {
            match effect {
                // The log thread exits only when the member stops, and the job is then dropped.
                Effect::Persist(job) => {
                    pass(Stage::Proposed, job.entries.last(), 0);
                    self.log.push(LogInput::Job(job));
                }
                Effect::Apply(job) => {
                    let last = job.entries.last().map(|(entry, _)| entry);
                    pass(Stage::Committed, last, self.last_peer);
                    self.apply.give(job, &mut next_inputs);
                }
                Effect::Checkpoint => {
                    self.apply
                        .send(ApplyInput::Work(housekeeping::Input::Checkpoint));
                }
                Effect::MeasureDisk => {
                    self.apply
                        .send(ApplyInput::Work(housekeeping::Input::Measure));
                }
                Effect::Reply(ticket, answer) => {
                    if let Ok(Reply::LeaseRenewed { ttl_s: Some(_) }) = answer {
                        self.member.metrics.leases_renewed.inc();
                    }
                    answers.add(ticket, answer);
                }
                Effect::Status(status) => {
                    events::log_role_change(&self.member, &status);
                    events::log_disk_change(&self.member, status.disk);
                    self.witness.observe(&self.member, &status);
                    self.member.set_status(status);
                }
                Effect::Disks(report) => events::report_disks(&self.member, report),
                Effect::Followers(followers) => self.member.placement.set_followers(followers),
                Effect::ProposalsDropped(dropped) => self.member.notices().report(
                    Topic::DROPPED_WRITES,
                    "too many forwarded writes are waiting, so some will time out. Raise this member's memory limit, or send fewer large writes at once",
                    &format!("{dropped} dropped"),
                ),
                Effect::FollowerDiverged(follower) => {
                    let facts = "a member has committed entries that this leader lacks, as after a restore of older files; it gets no linearizable reads";
                    let cause = Cause::new(Reason::Diverged, facts);
                    self.member.notices().report(
                        Topic::DIVERGED,
                        &self.member.explain_for(follower.0, &cause),
                        &format!("member {:x}", follower.0),
                    );
                }
                // Only log it: Raft has already begun the transfer.
                Effect::HandsOver(successor) => tracing::warn!(
                    "transferee-member-id" = id_to_hex(successor.0),
                    "the disk is slow, stalled or full while other members work: transferring leadership"
                ),
                Effect::Send(_, message) => {
                    if message.r#type() == MessageType::MsgHeartbeat {
                        warn_if_late(&self.member.metrics, &mut self.heartbeats, &message);
                    }
                    messages.push(*message);
                }
                Effect::SendSnapshot(to, message) => {
                    if !links.send_snapshot(to.0, message) {
                        next_inputs.push(Input::SnapshotSent { to, is_sent: false });
                    }
                }
                // The reading thread lives as long as this sender.
                Effect::ReadWal(read) => _ = self.wal_reads.send(read),
                Effect::InstallSnapshot => {
                    self.apply
                        .send(ApplyInput::Work(housekeeping::Input::Install));
                }
                Effect::DropSnapshot => {
                    self.apply
                        .send(ApplyInput::Work(housekeeping::Input::DropReceived));
                }
                Effect::MembersChanged => links.members_changed(),
                // Ask the other members whether this one has started before.
                Effect::AskPast => self.member.prior_membership_wanted.notify_one(),
                Effect::Witness(call) => self.witness.send(&self.member, call),
                Effect::Removed => self.member.was_removed(),
                Effect::Stop(fault) => self.alarm.raise(fault),
            }
        }

        if !messages.is_empty() {
            let unreachable = links.send(messages).into_iter().map(MemberId);
            next_inputs.extend(unreachable.map(Input::PeerUnreachable));
        }
        answers.post(&self.mailboxes, &self.member.internal_calls);
        next_inputs
    }
}

/// Source of the text and the names: upstream `server/etcdserver/raft.go`.
fn warn_if_late(metrics: &Metrics, heartbeats: &mut Heartbeats, heartbeat: &Message) {
    let Some(exceeded) = heartbeats.sent(heartbeat.to(), heartbeat.term(), Instant::now()) else {
        return;
    };
    metrics.heartbeat_send_failures.inc();
    tracing::warn!(
        to = id_to_hex(heartbeat.to()),
        "heartbeat-interval" = format!("{:?}", heartbeats.interval),
        "expected-duration" = format!("{:?}", 2 * heartbeats.interval),
        "exceeded-duration" = format!("{exceeded:?}"),
        "leader failed to send out heartbeat on time; took too long, leader is overloaded likely from slow disk"
    );
}

/// Responses grouped by the thread that sends them, so that each thread is woken only once.
pub(super) struct ResponseBatch {
    /// One list for each connection thread. `others` is for internal calls.
    shards: Vec<Vec<(Ticket, calls::Outcome)>>,
    others: Vec<(Ticket, calls::Outcome)>,
}

impl ResponseBatch {
    pub(crate) fn new(shards: usize) -> Self {
        ResponseBatch {
            shards: (0..shards).map(|_| Vec::new()).collect(),
            others: Vec::new(),
        }
    }

    pub(crate) fn add(&mut self, ticket: Ticket, answer: calls::Outcome) {
        match shard_of(ticket) {
            internal_calls::SHARD => self.others.push((ticket, answer)),
            shard => self.shards[shard].push((ticket, answer)),
        }
    }

    pub(crate) fn post(self, mailboxes: &[Arc<Mailbox>], internal_calls: &InternalCalls) {
        for (answers, mailbox) in self.shards.into_iter().zip(mailboxes) {
            if !answers.is_empty() {
                mailbox.post(answers);
            }
        }
        for (ticket, answer) in self.others {
            internal_calls.deliver(ticket, answer);
        }
    }
}
