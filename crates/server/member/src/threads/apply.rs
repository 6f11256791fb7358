//! Owns the replicated state, and carries out the decisions of [`housekeeping`].
//!
//! The apply worker has its own thread. While that thread is idle, the thread that runs the
//! replica's step applies a small batch itself. [`super::handle`] gives the reason, and the rule
//! that preserves the order.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError};
use std::time::{Duration, Instant, SystemTime};

use crossbeam_channel::Sender;
use metrics::stages::Stage;
use proto::raftpb;
use replica::housekeeping::{self, Effect, Scheduler};
use replica::snapshots::Incoming;
use replica::workers::{ApplyJob, Completion, StoreJob};
use replica::{Input, Reply};
use state::HashJob;
use storage::fault::Fault;
use tokio::sync::oneshot;

use super::compaction_log::CompactionLog;
use super::handle::ResponseBatch;
use super::{Alarm, HubInput, ReplicaHandle};
use crate::Member;
use crate::calls::Mailbox;
use crate::calls::inbox::{Inbox, OfferError};
use crate::events;
use crate::notices::Topic;

/// More changed keys than this explain a slow batch. A hundred thousand take about 100 ms.
const CHANGES_SLOW: usize = 10_000;
/// Pause before a retry with a watch hub whose queue was full.
const HUB_RETRY: Duration = Duration::from_millis(10);

/// Memory that waiting batches may hold before the hubs without streams are woken to free it.
const HUB_IDLE_BYTES: u64 = 512 << 10;
/// Estimated memory that an old view holds for each key that has changed since.
const CHANGE_BYTES: u64 = 4 << 10;

/// An input of the apply thread.
#[allow(
    clippy::large_enum_variant,
    reason = "nearly every input is the large one"
)]
pub(super) enum ApplyInput {
    Work(housekeeping::Input),
    /// Begin to receive the snapshot that this message announces. The reply is the sink for its
    /// rows, or `None` if another snapshot is being installed and the sender must retry.
    Receive(
        Box<raftpb::Message>,
        oneshot::Sender<Result<Option<Incoming>, Fault>>,
    ),
    /// Release all unused disk space, then answer.
    Defragment(oneshot::Sender<()>),
    /// The memory limit has changed.
    Resize,
    /// Check for work.
    Wake,
    /// Write a last checkpoint, answer, and end.
    Stop(Sender<()>),
}

/// Passes jobs to the apply worker. The replica bounds the number of entries that wait here, and
/// the store thread has at most one job.
pub(super) struct ApplyHandle {
    inbox: Inbox<ApplyInput>,
    /// `None` before the threads start and after they have ended. A thread may lock this while
    /// it holds the replica's lock, so nothing here waits for that lock: a report runs the
    /// replica's step if the lock is free, and otherwise goes to the replica's inbox.
    applier: Mutex<Option<Applier>>,
}

impl Default for ApplyHandle {
    fn default() -> Self {
        ApplyHandle {
            inbox: Inbox::new(1),
            applier: Mutex::new(None),
        }
    }
}

impl ApplyHandle {
    /// Passes on a batch. If it is small and the worker idle, this applies, publishes and
    /// answers it, and adds the inputs for the replica to `reports`. Otherwise the replica gets
    /// those inputs later, through its inbox.
    pub(crate) fn give(&self, job: ApplyJob, reports: &mut Vec<Input>) {
        let mut applier_slot = if job.is_cheap { self.try_lock() } else { None };
        let applier = applier_slot
            .as_mut()
            .and_then(|applier_slot| applier_slot.as_mut());
        // Applying the batch here while other inputs wait would overtake them.
        let Some(applier) = applier.filter(|_| self.inbox.is_empty()) else {
            return self.send(ApplyInput::Work(housekeeping::Input::Apply(job)));
        };

        let outcome = applier.step([housekeeping::Input::Apply(job)], |input| {
            reports.push(input)
        });
        match outcome {
            Ok(()) if applier.scheduler.is_sweeping() || applier.scheduler.is_hub_behind() => {
                self.send(ApplyInput::Wake);
            }
            Ok(()) => {}
            Err(fault) => {
                applier.alarm.raise(fault);
                // Nothing is applied after a fault.
                if let Some(applier_slot) = &mut applier_slot {
                    **applier_slot = None;
                }
            }
        }
    }

    /// Queues an input for the apply thread. If that has ended, the input is dropped, and with it
    /// the channel for the answer.
    pub(crate) fn send(&self, input: ApplyInput) {
        self.inbox.push(input);
    }

    /// Installs the worker when its thread starts.
    pub(crate) fn install(&self, applier: Applier) {
        *self.lock() = Some(applier);
    }

    /// Drops the worker, also after a panic.
    pub(crate) fn uninstall(&self) {
        *self.applier.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// Works until the member stops.
    pub(crate) fn run(&self) {
        self.work();
        self.inbox.close();
    }

    fn work(&self) {
        loop {
            let mut applier_slot = self.lock();
            let Some(applier) = applier_slot.as_mut() else {
                return;
            };
            let outcome = applier.turn(&self.inbox);
            if outcome.is_err() || applier.is_over || applier.alarm.is_stopping() {
                if let Err(fault) = outcome {
                    applier.alarm.raise(fault);
                }
                // The worker holds an `Arc<Member>`: drop it.
                *applier_slot = None;
                return;
            }

            let is_sweeping = applier.scheduler.is_sweeping();
            let is_hub_behind = applier.scheduler.is_hub_behind();
            drop(applier_slot);
            if !is_sweeping {
                // Wait without taking: a job taken outside the lock could be overtaken.
                self.inbox
                    .wait(is_hub_behind.then(|| Instant::now() + HUB_RETRY));
            }
        }
    }

    fn try_lock(&self) -> Option<MutexGuard<'_, Option<Applier>>> {
        match self.applier.try_lock() {
            Ok(applier_slot) => Some(applier_slot),
            Err(TryLockError::WouldBlock) => None,
            Err(TryLockError::Poisoned(_)) => panic!("a thread panicked while it applied"),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<Applier>> {
        self.applier
            .lock()
            .expect("no thread panics while it applies")
    }
}

/// The scheduler, and the receivers of its effects.
pub(super) struct Applier {
    scheduler: Scheduler,
    to: Outlets,
    alarm: Alarm,
    /// A reused buffer, empty between steps.
    effects: Vec<Effect>,
    /// The entries of this step, if backups are enabled.
    to_back_up: Vec<raftpb::Entry>,
    /// Unanswered defragmentation requests, by number. `long_calls` bounds how many there are.
    defragmenting: Vec<(u64, oneshot::Sender<()>)>,
    defragmentations: u64,
    /// Estimated memory of the batches since the hubs were last woken.
    hub_bytes: u64,
    compaction_log: CompactionLog,
    /// Notified when the last checkpoint is durable.
    stopping: Option<Sender<()>>,
    /// Nothing is left to do, or nothing more can be made durable.
    is_over: bool,
}

fn changes_members(answer: &Completion) -> bool {
    matches!(answer.applied.outcome, Ok(state::Response::Members(_)))
}

/// Receivers of the effects.
pub(super) struct Outlets {
    pub replica: Arc<ReplicaHandle>,
    pub store: Sender<StoreJob>,
    pub hash: Sender<HashJob>,
    pub hubs: Vec<Arc<Inbox<HubInput>>>,
    pub member: Arc<Member>,
    pub mailboxes: Vec<Arc<Mailbox>>,
}

impl Applier {
    pub(crate) fn new(scheduler: Scheduler, to: Outlets, alarm: Alarm) -> Self {
        to.member
            .settings()
            .memory
            .set_footprint(to.member.view.load().footprint());
        Applier {
            scheduler,
            to,
            alarm,
            effects: Vec::new(),
            to_back_up: Vec::new(),
            defragmenting: Vec::new(),
            defragmentations: 0,
            hub_bytes: 0,
            compaction_log: CompactionLog::default(),
            stopping: None,
            is_over: false,
        }
    }

    /// Handles all waiting inputs, then runs a slice of the sweep after a compaction.
    fn turn(&mut self, inbox: &Inbox<ApplyInput>) -> Result<(), Fault> {
        let mut inputs = Vec::new();
        let mut work = Vec::new();
        inbox.take(usize::MAX, &mut inputs);
        for input in inputs {
            match input {
                ApplyInput::Work(input) => work.push(input),
                ApplyInput::Receive(message, reply) => {
                    // Earlier inputs decide whether a snapshot can be received now.
                    self.step_here(work.drain(..))?;
                    self.receive(*message, reply)?;
                }
                ApplyInput::Defragment(done) => {
                    // Forget requests whose caller has given up.
                    self.defragmenting.retain(|(_, done)| !done.is_closed());
                    self.defragmentations += 1;
                    self.defragmenting.push((self.defragmentations, done));
                    work.push(housekeeping::Input::Defragment(self.defragmentations));
                }
                ApplyInput::Resize => {
                    let memory = &self.to.member.settings().memory;
                    self.scheduler.resize(&memory.store_sizes());
                }
                ApplyInput::Wake => {}
                ApplyInput::Stop(done) => {
                    self.stopping = Some(done);
                    work.push(housekeeping::Input::Stop);
                }
            }
        }
        self.step_here(work)?;

        if self.scheduler.is_sweeping() {
            let began = Instant::now();
            self.scheduler.sweep(&mut self.effects);
            self.compaction_log.swept(began, &self.to.member);
            self.perform_here();
        }

        self.compaction_log
            .report(&self.to.member, self.scheduler.worker());
        Ok(())
    }

    fn receive(
        &self,
        message: raftpb::Message,
        reply: oneshot::Sender<Result<Option<Incoming>, Fault>>,
    ) -> Result<(), Fault> {
        if let Err(Ok(Some(incoming))) = reply.send(self.scheduler.receive(message)) {
            // The peer's connection has ended.
            incoming.abandon()?;
        }
        Ok(())
    }

    /// Runs a step on the apply thread.
    fn step_here(
        &mut self,
        work: impl IntoIterator<Item = housekeeping::Input>,
    ) -> Result<(), Fault> {
        let replica = self.to.replica.clone();
        self.step(work, |input| replica.report(input))
    }

    fn perform_here(&mut self) {
        let replica = self.to.replica.clone();
        self.perform(|input| replica.report(input));
    }

    /// Lets the scheduler decide, and carries out the effects. Inputs for
    /// the replica go to `report`.
    fn step(
        &mut self,
        work: impl IntoIterator<Item = housekeeping::Input>,
        report: impl FnMut(Input),
    ) -> Result<(), Fault> {
        let began = Instant::now();
        let mut entries = 0;
        let mut last = 0;
        let work = work.into_iter().inspect(|input| {
            if let housekeeping::Input::Apply(job) = input {
                entries += job.entries.len();
                last = job.entries.last().map_or(last, |(entry, _)| entry.index());
                events::log_expiring(&self.to.member, &job.entries);
                if self.to.member.backups.is_some() {
                    let entries = job.entries.iter().map(|(entry, _)| entry.clone());
                    self.to_back_up.extend(entries);
                }
            } else {
                // Old views may hold whole files after background work, so wake the hubs.
                self.hub_bytes += HUB_IDLE_BYTES;
            }
        });

        self.scheduler.step(work, &mut self.effects)?;
        if entries > 0 {
            self.to.member.stages.pass(Stage::Applied, last, 0);
            self.to.warn_if_slow(began, entries, &self.effects);
        }

        self.perform(report);
        Ok(())
    }

    fn perform(&mut self, mut report: impl FnMut(Input)) {
        let member = &self.to.member;
        let mut has_applied = false;

        // Register tokens and grants first: a reader that finds an entry in the published view must
        // also find those.
        for effect in &self.effects {
            if let Effect::Report(input) = effect {
                member.credentials.learn(input);
                member.host_leases.learn(input);
            }
            // Count before responding, so that a client finds its completed request in the metrics.
            if let Effect::Report(Input::Applied(done)) = effect {
                member.metrics.applied(&done.operations);
                self.hub_bytes += done.bytes;
                has_applied = true;
            }
        }

        // The view before this batch. `Publish` always comes before `Report`.
        let mut before = None;
        // Responses to membership changes wait for the report: Raft drops the client's next change
        // until it knows that the previous one is applied.
        let mut after_report = Vec::new();

        for effect in self.effects.drain(..) {
            match effect {
                Effect::Publish(published) => {
                    self.hub_bytes += CHANGE_BYTES * published.changes.max(1) as u64;
                    let compacted = published.view.compact_revision();
                    let view = Arc::new(published.view);
                    member.settings().memory.set_footprint(view.footprint());
                    if let Some(backups) = &member.backups {
                        backups.published(&mut self.to_back_up, &view);
                    }

                    let replaced = member.view.swap(view.clone());
                    member.refresh_state();
                    member.credentials.published(&replaced, &view);
                    signal_access_changes(member, &replaced, &view);
                    if view.v2().index() != replaced.v2().index() || !published.v2.is_empty() {
                        member.v2_watchers().publish(view.v2(), &published.v2);
                    }

                    if compacted > replaced.compact_revision() {
                        self.compaction_log.follow(compacted);
                    }
                    before = Some(replaced);
                }
                Effect::Completion(answers) if answers.iter().any(changes_members) => {
                    after_report.extend(answers);
                }
                Effect::Completion(answers) => self.to.answer(answers),
                Effect::Feed(hub, input) => {
                    if self.to.hubs[hub].offer_quietly(input) == Err(OfferError::Full) {
                        self.scheduler.hub_was_full(hub);
                    }
                }
                Effect::Report(mut input) => {
                    if let Input::Applied(done) = &mut input
                        && !member.may_raise_nospace.load(Ordering::Relaxed)
                    {
                        done.facts
                            .retain(|fact| !matches!(fact, state::Fact::QuotaExceeded));
                    }

                    if let (Input::Applied(done), Some(before)) = (&input, &before) {
                        events::log_applied(member, before, &done.facts);
                        member.marks.add(&done.facts);
                    }
                    if let Input::Installed(_) = &input {
                        member.metrics.is_installing.set(0);
                        self.compaction_log.installed(self.scheduler.worker());
                    }

                    report(input);
                }
                // If the channel is closed, the store thread has ended, and nothing
                // more can be made durable.
                Effect::Store(job) => {
                    if let StoreJob::Replace(..) = &job {
                        member.metrics.is_installing.set(1);
                    }
                    self.is_over |= self.to.store.send(job).is_err();
                }
                // Fails only after a fault of the hashing thread, which also stops the member.
                Effect::Hash(job) => drop(self.to.hash.send(job)),
                Effect::Swept => {
                    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
                    let now_s = now.map_or(0, |now| now.as_secs());
                    member.metrics.compaction_last.set(now_s);
                }
                Effect::Recalled(count) => member.notices().report(
                    Topic::ENDED_DOWNLOADS,
                    "ended snapshot downloads or backups that kept old files on a nearly full disk. \
                     Check why their receivers are slow, or free disk space",
                    &format!("{count} ended"),
                ),
                Effect::Defragmented(last) => {
                    let is_done = |(number, _): &mut (u64, _)| *number <= last;
                    for (_, done) in self.defragmenting.extract_if(.., is_done) {
                        let _ = done.send(());
                    }
                }
                Effect::Stopped => {
                    if let Some(done) = self.stopping.take() {
                        let _ = done.try_send(());
                    }
                    self.is_over = true;
                }
            }
        }

        if !after_report.is_empty() {
            self.to.answer(after_report);
        }

        // After background work, old views may hold whole files.
        if self.hub_bytes > HUB_IDLE_BYTES || !has_applied {
            self.hub_bytes = 0;
            self.to.hubs.iter().for_each(|hub| hub.wake());
        }
    }
}

impl Outlets {
    /// Source of the text and the names: upstream `server/etcdserver/txn/util.go`.
    fn warn_if_slow(&self, began: Instant, entries: usize, effects: &[Effect]) {
        let took = began.elapsed();
        let expected = self.member.settings().warning_apply;
        self.member.metrics.applied_batches.observe(took);
        if took > expected {
            self.member.metrics.slow_applies.inc();

            let changes = effects.iter().map(|effect| match effect {
                Effect::Publish(published) => published.changes,
                _ => 0,
            });
            let changes: usize = changes.sum();
            let cause = if changes > CHANGES_SLOW {
                "these requests: they change many keys"
            } else {
                "this member is short of CPU or memory: the requests are small"
            };

            tracing::warn!(
                took = format!("{took:?}"),
                "expected-duration" = format!("{expected:?}"),
                prefix = "",
                entries,
                "changed-keys" = changes,
                "likely-cause" = cause,
                "apply request took too long"
            );
        }
    }

    fn answer(&self, answers: Vec<Completion>) {
        let mut sorted = ResponseBatch::new(self.mailboxes.len());
        for Completion { ticket, applied } in answers {
            sorted.add(ticket, Ok(Reply::Applied(applied)));
        }
        sorted.post(&self.mailboxes, &self.member.internal_calls);
    }
}

/// Triggers a review of open connections if the new view may revoke their access.
fn signal_access_changes(member: &Member, old: &state::ReadView, new: &state::ReadView) {
    if old.auth().is_enabled() && !new.auth().is_enabled() {
        member.tls.clients.review();
    }

    let access = |view: &state::ReadView| (view.auth().revision(), view.members().removed.len());
    if let Some(managed) = &member.settings().managed
        && access(old) != access(new)
    {
        managed.access_changed.send_replace(());
    }
}
