//! The owner of a member's state. It carries out the effects of [`replica::housekeeping`], as the
//! server's apply thread does.
//!
//! In one turn it handles all waiting inputs, then a slice of the sweep if a compaction needs one,
//! and so on. The store worker and the hashing run beside it.

use proto::etcdserverpb::AlarmType;
use proto::raftpb;
use replica::housekeeping::{Effect, Input};
use replica::workers::{ApplyJob, StoreDone, StoreError};
use replica::{Input as ReplicaInput, Reply};
use state::ReadView;
use storage::fault::FaultKind;

use super::machine::Work;
use super::{Event, Moment, World};

/// Time until a hub whose queue was full is tried again.
const HUB_RETRY_US: u64 = 10_000;
/// Time until a job that met a full disk is tried again.
const NO_SPACE_RETRY_US: u64 = 300_000;

impl World {
    /// Queues an input for the owner of the state.
    pub(super) fn owner_input(&mut self, member: usize, input: Input) {
        self.life(member).work.push(input);
        self.wake_owner(member);
    }

    /// Schedules a turn of the owner, unless one is scheduled.
    pub(super) fn wake_owner(&mut self, member: usize) {
        if !std::mem::replace(&mut self.life(member).is_working, true) {
            let delay = self.rng.disk.delay(5, 100);
            self.after(member, delay, Moment::Turn);
        }
    }

    /// Passes a batch to the owner. If the batch is cheap and the owner idle, the caller may apply
    /// it at once.
    pub(super) fn apply(&mut self, member: usize, job: ApplyJob) {
        let life = self.life(member);
        let is_free = !life.is_working && life.work.is_empty();
        if !job.is_cheap || !is_free || self.rng.disk.chance(500) {
            return self.owner_input(member, Input::Apply(job));
        }
        self.owner_steps(member, vec![Input::Apply(job)]);
        self.owner_rests(member);
    }

    pub(super) fn owner_turn(&mut self, member: usize) {
        let work = std::mem::take(&mut self.life(member).work);
        self.owner_steps(member, work);
        let is_slow = self.plan.sweep == 1 && self.is_safety_phase;
        let Some(life) = &mut self.machines[member].life else {
            return;
        };
        if life.scheduler.is_sweeping() {
            let typical = if is_slow { 20_000 } else { 2_000 };
            let delay = self.rng.disk.delay(100, typical);
            return self.after(member, delay, Moment::Sweep);
        }
        life.is_working = false;
        self.owner_rests(member);
    }

    /// Sweeps a slice of the index after a compaction.
    pub(super) fn owner_sweeps(&mut self, member: usize) {
        let mut effects = Vec::new();
        let life = self.life(member);
        life.scheduler.sweep(&mut effects);
        life.is_working = false;
        self.owner_effects(member, effects, &[]);
        self.owner_rests(member);
    }

    /// Schedules the owner's next turn if work is left.
    fn owner_rests(&mut self, member: usize) {
        let Some(life) = &self.machines[member].life else {
            return;
        };
        if !life.work.is_empty() || life.scheduler.is_sweeping() {
            self.wake_owner(member);
        } else if life.scheduler.is_hub_behind() {
            self.after(member, HUB_RETRY_US, Moment::HubRetry);
        }
    }

    fn owner_steps(&mut self, member: usize, work: Vec<Input>) {
        let entries: Vec<raftpb::Entry> = work
            .iter()
            .filter_map(|input| match input {
                Input::Apply(job) => Some(&job.entries),
                _ => None,
            })
            .flatten()
            .map(|(entry, _)| entry.clone())
            .collect();
        let mut effects = Vec::new();
        match self.life(member).scheduler.step(work, &mut effects) {
            Ok(()) => self.owner_effects(member, effects, &entries),
            Err(fault) => self.stopped(member, &fault),
        }
    }

    /// Carries out effects; `entries` were applied on the way.
    fn owner_effects(&mut self, member: usize, effects: Vec<Effect>, entries: &[raftpb::Entry]) {
        for effect in effects {
            if self.machines[member].life.is_none() || self.failure.is_some() {
                return;
            }
            self.owner_effect(member, effect, entries);
        }
    }

    fn owner_effect(&mut self, member: usize, effect: Effect, entries: &[raftpb::Entry]) {
        match effect {
            Effect::Publish(published) => {
                let (index, revision) = (published.view.applied().0, published.view.revision());
                self.repairs.publish(member, Some(&published.view));
                let life = self.life(member);
                let v2_before = life.view.v2().index();
                let has_alarm = |view: &ReadView| view.alarms().is_on(AlarmType::Nospace);
                let had_alarm = has_alarm(&life.view);
                life.view = published.view;
                let removed = life.view.members().removed.clone();
                let is_alarm_new = !had_alarm && has_alarm(&life.view);
                let is_v2_changed = life.view.v2().index() != v2_before || !published.v2.is_empty();
                self.ids_removed.extend(removed);
                if is_v2_changed {
                    self.published_v2(member, &published.v2);
                }
                if is_alarm_new {
                    self.links.count("alarm for space");
                }
                // Only the last view of a step includes the batch.
                if entries.last().is_some_and(|last| last.index() == index) {
                    self.note(member, "applied", index, revision as u64);
                    let (now_us, events) = (self.now_us, &published.events);
                    let judged = self
                        .ledger
                        .applied(member, now_us, entries, events, revision);
                    self.judge_members(member, judged);
                }
            }
            Effect::Completion(answers) => {
                for answer in answers {
                    self.answered(member, answer.ticket, Ok(Reply::Applied(answer.applied)));
                }
            }
            Effect::Feed(hub, input) => {
                let queue = self.plan.hub_queue;
                let life = self.life(member);
                if life.hub_inbox.len() < queue {
                    return self.hub_input(member, input);
                }
                life.scheduler.hub_was_full(hub);
                self.links.count("full hub queue");
            }
            Effect::Report(input) => {
                match &input {
                    ReplicaInput::Installed(done) => {
                        let (index, revision) = (done.view.applied().0, done.view.revision());
                        self.note(member, "installed", index, revision as u64);
                        self.snapshots.installed += 1;
                        let judged = self.ledger.installed(member, index, revision);
                        self.judge_members(member, judged);
                    }
                    ReplicaInput::Checkpointed(marker) => {
                        self.note(member, "checkpoint", marker.index, marker.term);
                    }
                    ReplicaInput::Room(room) => self.life(member).pressure = room.pressure,
                    _ => {}
                }
                self.input(member, input);
            }
            Effect::Store(job) => {
                self.life(member).store_running = Some(job);
                // Without faults a disk is fast, so that hundreds of segments are rewritten within
                // seconds.
                let typical = if self.is_safety_phase {
                    self.plan.checkpoint_us
                } else {
                    self.plan.checkpoint_us.min(5_000)
                };
                let delay = self.rng.disk.delay(100, typical);
                self.end_at_work(member, Work::Store, delay);
                self.after(member, delay, Moment::Stored);
            }
            Effect::Hash(job) => {
                self.life(member).hash_running = Some(job);
                let delay = self.rng.disk.delay(100, 2_000);
                self.after(member, delay, Moment::Hashed);
            }
            Effect::Swept => {}
            Effect::Recalled(_) => self.links.count("recalled view"),
            Effect::Defragmented(number) => {
                self.note(member, "defragmented", number, 0);
                self.links.count("defragmentation");
                self.life(member).defragmentations.1 = number;
            }
            Effect::Stopped => unreachable!("members end without warning here"),
        }
    }

    /// Checks a newly published state, and its list of members, against the other members.
    fn judge_members(&mut self, member: usize, judged: Result<(), String>) {
        let view = self.life(member).view.clone();
        let (index, now_us) = (view.applied().0, self.now_us);
        let judged = judged.and_then(|()| self.ledger.lists(member, now_us, index, view.members()));
        if let Err(why) = judged {
            self.fail(why);
        }
    }

    /// Finishes the hash of a compaction.
    pub(super) fn hashed(&mut self, member: usize) {
        let job = self.life(member).hash_running.take();
        match job.expect("a hash is being computed").run() {
            Ok(done) => self.owner_input(member, Input::Hashed(done)),
            Err(fault) => self.stopped(member, &fault),
        }
    }

    /// Finishes a job of the store worker, or retries it later if the disk is full.
    pub(super) fn stored(&mut self, member: usize) {
        if self.is_data_disk_blocked(member) {
            return self.after(member, NO_SPACE_RETRY_US, Moment::Stored);
        }
        let life = self.life(member);
        let job = life.store_running.take().expect("a job is running");
        let outcome = life.store.run(job);
        match outcome {
            Ok(done) => {
                let is_abandoned = matches!(done, StoreDone::RewriteAbandoned(_));
                self.note(member, "stored", u64::from(is_abandoned), 0);
                self.owner_input(member, Input::Stored(done));
            }
            Err(StoreError::NoSpace(job, _)) => {
                life.store_running = Some(*job);
                self.note(member, "store held", 0, 0);
                self.after(member, NO_SPACE_RETRY_US, Moment::Stored);
            }
            Err(StoreError::Fault(fault)) => {
                debug_assert_ne!(fault.kind(), FaultKind::NoSpace, "a full disk is no fault");
                self.stopped(member, &fault);
            }
        }
    }

    // Defragmentation.

    pub(super) fn schedule_defragmentation(&mut self) {
        let gap = self.plan.defragment_us;
        if gap > 0 && self.is_safety_phase {
            let wait = self.rng.housekeeping.between(gap / 4, gap * 2);
            self.schedule(wait, Event::Defragment);
        }
    }

    /// An operator asks a random member to defragment its store, twice.
    pub(super) fn ask_for_defragmentation(&mut self) {
        self.schedule_defragmentation();
        let member = self.rng.housekeeping.below(self.machines.len() as u64) as usize;
        if self.machines[member].life.is_some() {
            self.defragment_twice(member);
        }
    }

    /// Asks now, and again while the first pass may be under way.
    pub(super) fn defragment_twice(&mut self, member: usize) {
        self.after(member, 0, Moment::Defragment);
        let wait = self
            .rng
            .housekeeping
            .delay(100, 2 * self.plan.checkpoint_us);
        self.after(member, wait, Moment::Defragment);
    }

    pub(super) fn defragment(&mut self, member: usize) {
        let (asked, _) = &mut self.life(member).defragmentations;
        *asked += 1;
        let number = *asked;
        self.note(member, "defragment", number, 0);
        self.owner_input(member, Input::Defragment(number));
    }

    /// Id of a member that has not finished all requested defragmentations.
    pub(super) fn defragmenting(&self) -> Option<u64> {
        let is_busy = |(asked, ended)| asked > ended;
        self.machines
            .iter()
            .find(|machine| {
                let life = machine.life.as_ref();
                life.is_some_and(|life| is_busy(life.defragmentations))
            })
            .map(|machine| machine.id)
    }
}
