//! Schedules all work of the owner of the state: applying, publishing, answering, and the
//! background work between batches.
//!
//! Background work is: checkpoints, the removal of dead versions after a compaction (the sweep),
//! the hash of the compacted data for `HashKV`, rewriting segments that are mostly dead, corrupt or
//! not compressed yet, received snapshots, defragmentation, and watch hubs whose queues were full.
//! [`Scheduler`] decides what comes next. It has no thread, no clock and no channel: the server
//! drives it from its apply thread, the simulator from its event queue.
//!
//! A driver passes all waiting inputs to [`Scheduler::step`] and carries out the effects in their
//! order. While [`Scheduler::is_sweeping`], it calls [`Scheduler::sweep`] after each step. While
//! [`Scheduler::is_hub_behind`], it calls `step` again within some milliseconds, even without new
//! inputs. It sends [`Input::Tend`] every [`TEND_EVERY_US`].

mod defragmentation;

use std::collections::VecDeque;
use std::sync::Arc;

use proto::etcdserverpb::AlarmType;
use proto::raftpb;
use state::{HashDone, HashJob, ReadView};
use storage::fault::{Fault, FaultKind};
use storage::planted;

use crate::snapshots::{Incoming, Received};
use crate::workers::{
    ApplyJob, ApplyWorker, Completion, LAST_SHARE, Published, Replaced, StoreDone, StoreJob, Stored,
};
use crate::{Pressure, Room, watch};
use defragmentation::Defragmentation;

/// Dead versions removed in one slice of the sweep after a compaction, plus three per key changed
/// since the last slice. About 1 ms.
pub const SWEEP_VERSIONS: usize = 2_000;
/// A sealed segment is rewritten when at most this share of its bytes is live.
const REWRITE_SHARE: f64 = 0.5;
/// The same during a defragmentation, and while the files are near the quota or space is tight.
const EAGER_SHARE: f64 = 0.95;
/// Time between two [`Input::Tend`].
pub const TEND_EVERY_US: u64 = 5_000_000;
/// Number of [`Input::Tend`] for which compression waits while segments fill quickly. Many segments
/// become dead in that time.
const RIPE_AFTER: usize = 12;
/// Slices of a sweep between two published views. An old view retains the parts of the index that
/// the sweep replaces.
const SLICES_PER_VIEW: usize = 32;
/// Number of [`Input::Measure`] without a read after which a download counts as stalled.
const STALLED_AFTER: u32 = 2;
/// Number of [`Input::Measure`] for which room may be lacking because of a download that still reads.
const DOWNLOAD_GRACE: u32 = 20;

/// Work for the owner of the state.
pub enum Input {
    /// Apply these entries.
    Apply(ApplyJob),
    /// Write a checkpoint, then report it to the replica.
    Checkpoint,
    /// The store worker has finished its job.
    Stored(StoreDone),
    /// The hash of a compaction is computed.
    Hashed(HashDone),
    /// All rows of a snapshot from another member are durable beside the state.
    Received(Box<Received>),
    /// Replace the state by the received snapshot.
    Install,
    /// Remove the received snapshot, which is not needed.
    DropReceived,
    /// Release all unused disk space, then answer with [`Effect::Defragmented`]. Requests are
    /// numbered from 1, in ascending order.
    Defragment(u64),
    /// Periodic maintenance is due; see [`TEND_EVERY_US`].
    Tend,
    /// Measure the free space, and retry the work that waits for it.
    Measure,
    /// Verify the catalog on disk, and replace it if it is corrupt.
    Scrub,
    /// Write a last checkpoint and nothing else, then answer with [`Effect::Stopped`].
    Stop,
}

/// Work for the driver, to be carried out in the order in which it was added.
#[allow(clippy::large_enum_variant, reason = "every batch has the large one")]
pub enum Effect {
    /// Let readers see this view from now on.
    Publish(Published),
    /// Answer these calls. Their changes are published.
    Completion(Vec<Completion>),
    /// Put this input into the queue of the watch hub with this number. If the queue is full, call
    /// [`Scheduler::hub_was_full`].
    Feed(usize, watch::Input<ReadView>),
    /// Pass this input to the replica.
    Report(crate::Input),
    /// Pass this job to the store worker, which is idle. Return the result as [`Input::Stored`].
    Store(StoreJob),
    /// Compute this hash beside all other work. Return the result as [`Input::Hashed`].
    Hash(HashJob),
    /// The work of a compaction is done. This is for logs and metrics; nothing needs to be done.
    Swept,
    /// This many downloads or backups were ended to free their files. This is for the log.
    Recalled(usize),
    /// Answer the defragmentation requests up to this number.
    Defragmented(u64),
    /// The last checkpoint is durable. No further step may follow.
    Stopped,
}

/// Owns the apply worker, and decides what it does next.
pub struct Scheduler {
    apply: ApplyWorker,
    hubs: Vec<Hub>,
    /// Dead versions removed in one slice, as [`SWEEP_VERSIONS`].
    sweep_versions: usize,
    /// Whether the sweep after a compaction may have work left.
    is_sweeping: bool,
    /// Changes since the last slice of the sweep. While no sweep runs: changes in the last batch.
    changes: usize,
    slices: usize,
    checkpoint_wanted: bool,
    scrub_wanted: bool,
    /// The sequence of the unsealed segment at the last calls of [`Input::Tend`], oldest first.
    sequences: VecDeque<u64>,
    /// Segments with lower sequences are due for compression.
    ripe_below: u64,
    /// A snapshot from another member, durable beside the state. Another one is refused until this
    /// one was installed or dropped.
    received: Option<Received>,
    /// Whether the received snapshot must replace the state.
    install_wanted: bool,
    /// The disk had no room for the last rewrite. The next one waits for a checkpoint, which
    /// removes files, or for [`Input::Tend`].
    is_short_of_room: bool,
    measure_wanted: bool,
    /// The free space was measured since the last attempt of a postponed checkpoint.
    may_retry: bool,
    /// One job may start although the estimate leaves no room for it. Set by [`Input::Tend`].
    may_exceed: bool,
    /// Consecutive [`Input::Measure`] at which room was lacking and a view held replaced files.
    held_back_for: u32,
    /// As last reported.
    room: Room,
    defragmentation: Defragmentation,
    is_stopping: bool,
}

/// A watch hub, as far as the scheduler knows it.
struct Hub {
    /// Its queue was full. It has missed events, and reads them from the next view that it gets.
    is_behind: bool,
    /// The compacted revision in the last view that it got.
    compacted: i64,
}

impl Hub {
    /// Passes a view to this hub, which has the number `number`.
    fn view(&mut self, number: usize, view: &ReadView, events: Arc<[watch::Event]>) -> Effect {
        self.compacted = view.compact_revision();
        let view = view.clone();
        let view = Box::new(view);
        Effect::Feed(number, watch::Input::Published { view, events })
    }
}

impl Scheduler {
    /// Schedules the work of `apply`, for a member with `hubs` watch hubs. `sweep_versions` is
    /// [`SWEEP_VERSIONS`], or less to make a sweep last longer.
    pub fn new(apply: ApplyWorker, hubs: usize, sweep_versions: usize) -> Self {
        assert!(
            sweep_versions > 0,
            "a pass that takes nothing away never ends"
        );
        let compacted = apply.published().view.compact_revision();
        let hub = |_| Hub {
            is_behind: false,
            compacted,
        };
        Scheduler {
            is_sweeping: apply.needs_maintenance(),
            room: apply.space().room(),
            apply,
            hubs: (0..hubs).map(hub).collect(),
            sweep_versions,
            changes: 0,
            slices: 0,
            checkpoint_wanted: false,
            scrub_wanted: false,
            sequences: VecDeque::new(),
            ripe_below: 0,
            received: None,
            install_wanted: false,
            is_short_of_room: false,
            measure_wanted: false,
            may_retry: false,
            may_exceed: false,
            held_back_for: 0,
            defragmentation: Defragmentation::default(),
            is_stopping: false,
        }
    }

    /// Handles `inputs`, applies all their batches as one, and issues jobs for the store worker and
    /// the hashing.
    ///
    /// # Errors
    /// A fault: this member's state can't be trusted to follow the log any more, so the member must
    /// stop.
    pub fn step(
        &mut self,
        inputs: impl IntoIterator<Item = Input>,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Fault> {
        let mut jobs = Vec::new();
        for input in inputs {
            match input {
                Input::Apply(job) => jobs.push(job),
                other => self.note(other, effects)?,
            }
        }

        if !jobs.is_empty() {
            self.apply(jobs, effects)?;
        } else if self.is_hub_behind() {
            self.feed(&self.apply.published(), effects);
        }
        self.hand_out(effects);
        Ok(())
    }

    /// Whether the sweep after a compaction may have work left. If so, call [`Scheduler::sweep`]
    /// after the next step, without waiting for new inputs.
    #[must_use]
    pub fn is_sweeping(&self) -> bool {
        self.is_sweeping && !self.is_stopping
    }

    /// Runs a slice of the sweep after a compaction.
    ///
    /// A slice removes more than can have been added since the last one, so a sweep ends under any
    /// load.
    pub fn sweep(&mut self, effects: &mut Vec<Effect>) {
        // A change can leave two dead versions: the one that it replaces, and itself if it is a
        // deletion. That also leaves a key in the index.
        let budget = self.sweep_versions + 3 * std::mem::take(&mut self.changes);
        let swept = self.apply.maintain(budget);
        self.is_sweeping = swept.more;
        self.slices += 1;

        if !swept.more || !swept.answers.is_empty() {
            let usage = self.republish(effects);
            // The sweep alone may have made enough room to end an alarm.
            if self
                .apply
                .published()
                .view
                .alarms()
                .is_on(AlarmType::Nospace)
            {
                effects.push(Effect::Report(crate::Input::Resized(usage)));
            }
            effects.push(Effect::Swept);
            answer(swept.answers, effects);
        } else if self.slices.is_multiple_of(SLICES_PER_VIEW) {
            self.republish(effects);
        }
        self.hand_out(effects);
    }

    /// Whether a hub has missed events and got no view since.
    #[must_use]
    pub fn is_hub_behind(&self) -> bool {
        self.hubs.iter().any(|hub| hub.is_behind)
    }

    /// Notes that the queue of this hub had no room for an [`Effect::Feed`].
    pub fn hub_was_full(&mut self, hub: usize) {
        planted!(FullHubForgotten => return);
        self.hubs[hub].is_behind = true;
    }

    /// Begins to receive the snapshot that `message` announces. `None` while another one is
    /// received or installed; the sender must then try again later.
    ///
    /// # Errors
    /// A fault; [`crate::snapshots::ends_member`] says whether this member must stop.
    pub fn receive(&self, message: raftpb::Message) -> Result<Option<Incoming>, Fault> {
        if self.received.is_some() {
            return Ok(None);
        }
        self.apply.receive(message)
    }

    /// Read access to the apply worker, for statistics and checks.
    #[must_use]
    pub fn worker(&self) -> &ApplyWorker {
        &self.apply
    }

    /// See [`ApplyWorker::resize`].
    pub fn resize(&mut self, sizes: &storage::segments::SegmentsOptions) {
        self.apply.resize(sizes);
    }

    /// Handles any input except a batch. Most are only noted for [`Scheduler::hand_out`].
    fn note(&mut self, input: Input, effects: &mut Vec<Effect>) -> Result<(), Fault> {
        match input {
            Input::Apply(_) => unreachable!("batches are applied together"),
            Input::Checkpoint => self.checkpoint_wanted = true,
            Input::Stored(done) => self.stored(done, effects)?,
            Input::Tend => self.tend(),
            Input::Measure => {
                self.measure_wanted = true;
                self.recall_views(effects);
            }
            Input::Scrub => self.scrub_wanted = true,
            Input::Hashed(done) => {
                self.apply.hashed(&done);
                self.republish(effects);
                self.is_sweeping = self.apply.needs_maintenance();
            }
            Input::Received(received) => {
                assert!(
                    self.received.is_none(),
                    "two snapshots are received at once"
                );
                self.received = Some(*received);
            }
            Input::Install => {
                assert!(self.received.is_some(), "there is no snapshot to install");
                self.install_wanted = true;
            }
            Input::DropReceived => {
                assert!(!self.install_wanted, "raft has accepted the snapshot");
                let received = self.received.take();
                received.expect("a snapshot is dropped once").discard()?;
            }
            Input::Defragment(number) => self.defragmentation.ask(number),
            Input::Stop => {
                self.checkpoint_wanted = true;
                (self.may_retry, self.may_exceed) = (true, true);
                self.is_stopping = true;
            }
        }
        Ok(())
    }

    /// Runs periodic maintenance, and decides which segments are due for compression.
    fn tend(&mut self) {
        self.apply.tend();
        self.is_short_of_room = false;
        self.may_exceed = self.room.pressure >= Pressure::Lacking;

        // If no segment was sealed since the last call, all sealed ones are due. Otherwise only
        // those that were sealed `RIPE_AFTER` calls ago.
        let now = self.apply.state().segments().sequence();
        if self.sequences.back() == Some(&now) {
            self.ripe_below = now;
        }
        self.sequences.push_back(now);
        if self.sequences.len() > RIPE_AFTER {
            let oldest = self.sequences.pop_front().expect("there are many");
            self.ripe_below = self.ripe_below.max(oldest);
        }
    }

    /// Takes replaced files back from stalled downloads while space is short, and from all downloads
    /// once they have kept room lacking for a while.
    fn recall_views(&mut self, effects: &mut Vec<Effect>) {
        let segments = self.apply.state().segments();
        segments.age_loans();
        let is_held_back = self.room.pressure >= Pressure::Lacking && segments.has_held_files();
        self.held_back_for = if is_held_back {
            self.held_back_for + 1
        } else {
            0
        };
        if self.room.pressure < Pressure::Short {
            return;
        }

        let idle_periods = if self.held_back_for > DOWNLOAD_GRACE {
            0
        } else {
            STALLED_AFTER
        };
        if let count @ 1.. = segments.recall_loans(idle_periods) {
            effects.push(Effect::Recalled(count));
        }
    }

    /// Handles a finished job of the store worker, which is idle again.
    fn stored(&mut self, done: StoreDone, effects: &mut Vec<Effect>) -> Result<(), Fault> {
        if !matches!(done, StoreDone::Measured(_)) {
            self.is_short_of_room = matches!(&done, StoreDone::RewriteAbandoned(fault) if fault.kind() == FaultKind::NoSpace);
        }
        match self.apply.stored(done)? {
            Stored::Measured => self.may_retry = true,
            Stored::Postponed => {
                self.checkpoint_wanted = true;
                self.may_retry = false;
            }
            Stored::Scrub { is_corrupt } => self.checkpoint_wanted |= is_corrupt,
            Stored::Checkpoint(marker) => {
                let usage = self.republish(effects);
                effects.push(Effect::Report(crate::Input::Resized(usage)));
                effects.push(Effect::Report(crate::Input::Checkpointed(marker)));
                if let Some(number) = self.defragmentation.checkpointed() {
                    effects.push(Effect::Defragmented(number));
                }
            }
            Stored::Rewrite => {
                let usage = self.republish(effects);
                effects.push(Effect::Report(crate::Input::Resized(usage)));
            }
            Stored::Replaced(replaced) => self.replaced(*replaced, effects),
        }
        Ok(())
    }

    /// Handles the replacement of the state. Watchers read from the new state what they have
    /// missed.
    fn replaced(&mut self, replaced: Replaced, effects: &mut Vec<Effect>) {
        let Replaced {
            published,
            answers,
            done,
        } = replaced;
        effects.push(Effect::Publish(published.clone()));
        self.hubs.iter_mut().for_each(|hub| hub.is_behind = true);
        self.feed(&published, effects);
        answer(answers, effects);
        self.is_sweeping = self.apply.needs_maintenance();
        effects.push(Effect::Report(crate::Input::Installed(done)));
    }

    /// Applies a batch, publishes it, feeds the hubs, answers, and reports to the replica.
    ///
    /// The view is published before its calls are answered, and before the replica releases waiting
    /// reads. The hubs come before the callers: a caller that then creates a watcher finds its own
    /// changes and compactions there.
    fn apply(&mut self, jobs: Vec<ApplyJob>, effects: &mut Vec<Effect>) -> Result<(), Fault> {
        assert!(
            !self.install_wanted,
            "entries are applied to a state that a snapshot replaces"
        );

        let output = self.apply.apply(jobs)?;
        if !self.is_sweeping {
            self.changes = 0;
        }
        self.changes += output.published.changes;
        self.is_sweeping = self.apply.needs_maintenance();

        effects.push(Effect::Publish(output.published.clone()));
        self.feed(&output.published, effects);
        answer(output.answers, effects);
        effects.push(Effect::Report(crate::Input::Applied(output.done)));
        Ok(())
    }

    /// Publishes a new view of the same keys after background work. The previous view, and those of
    /// the hubs, still hold the memory and the files that the work has freed. Returns the size
    /// that the quota counts.
    fn republish(&mut self, effects: &mut Vec<Effect>) -> state::quota::Usage {
        let published = self.apply.published();
        let view = published.view.clone();
        effects.push(Effect::Publish(published));
        // A hub that is behind gets its view with the next step.
        let hubs = self.hubs.iter_mut().enumerate();
        for (number, hub) in hubs.filter(|(_, hub)| !hub.is_behind) {
            effects.push(hub.view(number, &view, Arc::from([])));
        }
        view.usage()
    }

    /// Passes new events to the hubs. A hub that has missed events gets only the view.
    fn feed(&mut self, published: &Published, effects: &mut Vec<Effect>) {
        let compacted = published.view.compact_revision();
        for (number, hub) in self.hubs.iter_mut().enumerate() {
            if published.changes == 0 && !hub.is_behind && compacted == hub.compacted {
                continue;
            }
            let events = if std::mem::take(&mut hub.is_behind) {
                Arc::from([])
            } else {
                published.events.clone()
            };
            effects.push(hub.view(number, &published.view, events));
        }
    }

    /// Issues a job for the hashing, and one for the store worker if it is idle.
    fn hand_out(&mut self, effects: &mut Vec<Effect>) {
        let room = self.apply.space().room();
        if std::mem::replace(&mut self.room, room) != room {
            effects.push(Effect::Report(crate::Input::Room(room)));
        }
        if let Some(job) = self.apply.hash_job() {
            effects.push(Effect::Hash(job));
        }
        if self.apply.is_storing() {
            return;
        }
        match self.next_store_job() {
            Some(job) => effects.push(Effect::Store(job)),
            None if self.is_stopping && !self.checkpoint_wanted => effects.push(Effect::Stopped),
            None => {}
        }
    }

    /// The next job for the idle store worker: an installation, else a due checkpoint, else space
    /// to release.
    fn next_store_job(&mut self) -> Option<StoreJob> {
        assert!(!self.apply.is_storing(), "the store worker has a job");

        if std::mem::take(&mut self.install_wanted) {
            self.apply.install(&mut self.received)
        } else if self.apply.space().is_postponed() {
            self.retry_checkpoint()
        } else if std::mem::take(&mut self.checkpoint_wanted) {
            self.apply.checkpoint()
        } else if self.is_stopping {
            None
        } else if std::mem::take(&mut self.measure_wanted) {
            Some(self.apply.measure())
        } else if self.defragmentation.is_wanted() {
            let may_rewrite = !self.is_short_of_room;
            self.defragmentation.next_job(&mut self.apply, may_rewrite)
        } else if std::mem::take(&mut self.scrub_wanted) {
            Some(self.apply.scrub())
        } else if self.apply.seal_corrupt() {
            self.apply.checkpoint()
        } else if self.is_sweeping {
            None
        } else {
            self.rewrite()
        }
    }

    /// The next step towards a checkpoint that has found no room. Nothing else can free space.
    fn retry_checkpoint(&mut self) -> Option<StoreJob> {
        if std::mem::take(&mut self.measure_wanted) {
            return Some(self.apply.measure());
        }
        if !self.may_retry {
            return None;
        }

        // Files that no commit names yet cannot be freed, so write none unless all of them fit.
        let fits = self.apply.space().fits_checkpoint() && !self.is_short_of_room;
        if fits && let Some(job) = self.apply.shrink_unflushed() {
            return Some(job);
        }
        if !fits && !std::mem::take(&mut self.may_exceed) {
            return None;
        }
        self.checkpoint_wanted = false;
        self.apply.checkpoint()
    }

    /// A rewrite, or else the checkpoint that deletes the files which the last rewrite has
    /// replaced. An idle member would otherwise never write that checkpoint.
    fn rewrite(&mut self) -> Option<StoreJob> {
        let has_retired = |apply: &ApplyWorker| apply.state().segments().has_retired();
        if !self.is_short_of_room && !has_retired(&self.apply) {
            let pressure = self.room.pressure;
            let is_crowded = pressure >= Pressure::Tight || self.apply.state().is_crowded();
            let share = match pressure {
                Pressure::Lacking | Pressure::Exhausted => LAST_SHARE,
                _ if is_crowded => EAGER_SHARE,
                _ => REWRITE_SHARE,
            };
            let mut job = self.apply.rewrite(share, self.ripe_below, false);
            if job.is_none() && !has_retired(&self.apply) && std::mem::take(&mut self.may_exceed) {
                job = self.apply.rewrite(share, 0, true);
            }
            if job.is_some() {
                return job;
            }

            // A small quota may be smaller than one segment.
            if is_crowded && !has_retired(&self.apply) && self.apply.seal_sparse(share) {
                return self.apply.checkpoint();
            }
        }
        has_retired(&self.apply).then(|| self.apply.checkpoint())?
    }
}

/// Answers calls, first those whose comparisons have failed. Clients that compare and swap one key
/// retry as soon as they know its new revision. Without this order, the client that has just
/// changed the key would always be ahead of the others.
fn answer(mut answers: Vec<Completion>, effects: &mut Vec<Effect>) {
    answers.sort_by_key(|answer| !answer.applied.has_failed_comparison());
    if !answers.is_empty() {
        effects.push(Effect::Completion(answers));
    }
}

#[cfg(test)]
mod tests;
