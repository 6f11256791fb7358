//! A member: the real replica, its log worker and its watch hub, with events in place of threads.
//!
//! A worker takes all waiting jobs and does them when their time has passed. If the member dies
//! before, the jobs stay undone or, see `faults`, are done in part.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use cluster::startup::Guard;
use prost::Message as _;
use proto::raftpb;
use replica::boot::{Booted, Params};
use replica::duties::{self, LeaseCheckpoints};
use replica::housekeeping::{self, Scheduler};
use replica::ids::RequestIds;
use replica::snapshots::Incoming;
use replica::watch::{self, Hub};
use replica::workers::{LogDone, LogJob, LogWorker, StoreJob, StoreWorker, WalRead};
use replica::{Config, Effect, Input, MemberId, Now, Pressure, Replica, Status, Ticket};
use state::membership::Member;
use state::quota;
use state::{HashJob, ReadView};
use storage::datadir::{DataDir, Layout};
use storage::disk::MemDisk;
use storage::fault::{Fault, FaultKind};
use storage::segments::{Revision, SegmentsOptions};
use storage::wal::{self, Identity, SpareJob};

use super::{Event, Heal, Moment, World, v2, witness};
use crate::peer_port::PeerPort;
use crate::plan::{ELECTION_TICKS, TICK_US};

/// A computer: everything that outlives a member's process.
pub(super) struct Machine {
    pub id: u64,
    pub disk: MemDisk,
    pub life: Option<Life>,
    /// Number of lives so far, and so the number of the current one.
    pub lives: u64,
    pub clock: Clock,
    /// Ends the process in this way when this worker next writes.
    pub ends_at_work: Option<(Work, Moment)>,
    /// The process is paused until this time.
    pub paused_until_us: u64,
    /// Syncs are slow until this time.
    pub slow_until_us: u64,
    /// No write of the log that begins before this time ends before it.
    pub stalled_until_us: u64,
    /// The data directory is on a disk of its own, which is in this state until this time.
    pub data_fault: (replica::DiskState, u64),
    /// A fault was injected that explains the end of the current life.
    pub expects_end: bool,
    pub is_full: bool,
    /// The files with a flipped bit, and whether there ever was one.
    pub rotten: BTreeSet<String>,
    pub has_rotted: bool,
    /// An entry proposed after its log was found to be corrupt.
    pub barrier: Option<u64>,
    /// The member has detected corrupt or missing files. It will not start again.
    pub is_lost: bool,
    /// Its disk was emptied after it had taken part.
    pub is_wiped: bool,
    /// Time of its first start.
    pub began_us: Option<u64>,
    /// The machine belongs to no member yet.
    pub is_spare: bool,
    /// Its member was removed from the cluster, for good.
    pub is_removed: bool,
    pub witness: witness::Local,
}

/// A worker that writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Work {
    Log,
    Store,
}

/// The time of day. It is the same on all members: only the times in v2 entries depend on it.
pub(super) fn unix_ns(true_us: u64) -> i64 {
    UNIX_BEGIN_NS + true_us as i64 * 1_000
}

/// The true time of a time of day.
pub(super) fn true_us(unix_ns: i64) -> u64 {
    ((unix_ns - UNIX_BEGIN_NS) / 1_000) as u64
}

/// When the world begins.
const UNIX_BEGIN_NS: i64 = 1_700_000_000_000_000_000;

/// A clock that runs at its own rate.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clock {
    true_us: u64,
    local_us: u64,
    /// Speed in thousandths of true time.
    pub rate: u64,
}

/// A process.
pub(super) struct Life {
    pub replica: Replica,
    pub log: LogWorker,
    pub scheduler: Scheduler,
    pub store: StoreWorker,
    pub ids: Arc<RequestIds>,
    pub view: ReadView,
    pub hub: Hub<ReadView>,
    pub v2_watchers: v2::Watchers,
    pub status: Status,
    pub port: PeerPort,
    /// `None` once Raft is open.
    pub guard: Option<Box<Guard>>,
    /// A Raft message has arrived before that.
    pub was_called: bool,
    /// Holds the lock of the directory for as long as the process lives.
    pub _data_dir: DataDir,
    pub inbox: VecDeque<Input>,
    pub steps_scheduled: bool,
    pub timer_us: Option<u64>,
    pub log_waiting: Vec<LogJob>,
    pub log_running: Option<Vec<LogJob>>,
    /// A retry of the jobs that met a full disk is scheduled.
    pub is_log_retry_due: bool,
    pub spare: Option<SpareJob>,
    pub wal_reads: VecDeque<WalRead>,
    /// Inputs that wait for the owner of the state.
    pub work: Vec<housekeeping::Input>,
    /// A turn of the owner of the state is scheduled or running.
    pub is_working: bool,
    pub store_running: Option<StoreJob>,
    /// As last reported by the owner of the state.
    pub pressure: Pressure,
    /// The views of downloads that have stalled.
    pub downloads: Vec<ReadView>,
    /// The log has completed a write since the last tick.
    pub has_logged: bool,
    pub hash_running: Option<HashJob>,
    /// Defragmentations requested, and defragmentations finished.
    pub defragmentations: (u64, u64),
    /// A snapshot that is arriving, with the number of its stream.
    pub incoming: Option<(u64, Incoming)>,
    pub hub_inbox: VecDeque<watch::Input<ReadView>>,
    pub hub_scheduled: bool,
    pub hub_wants_turn: bool,
    pub hub_clock_scheduled: bool,
    pub tickets: BTreeMap<Ticket, usize>,
    /// Calls that no client made, so no history has them: leadership transfers and membership
    /// changes.
    pub asides: BTreeSet<Ticket>,
    pub ticket_last: u64,
    pub ticks: u64,
    /// Where the scrub goes on.
    pub scrubbed: Revision,
}

impl Machine {
    /// Whether its disk was corrupted or wiped, even if it has not detected that.
    pub(crate) fn is_impaired(&self) -> bool {
        !self.rotten.is_empty() || self.is_lost || self.is_wiped
    }

    /// Whether it runs and considers itself the leader. It may be paused, or already replaced.
    pub(crate) fn leads(&self) -> bool {
        self.life.as_ref().is_some_and(|life| life.status.is_leader)
    }

    pub(crate) fn new(id: u64, disk: MemDisk) -> Machine {
        Machine {
            id,
            disk,
            life: None,
            lives: 0,
            ends_at_work: None,
            clock: Clock {
                true_us: 0,
                local_us: 0,
                rate: 1000,
            },
            paused_until_us: 0,
            slow_until_us: 0,
            stalled_until_us: 0,
            data_fault: Default::default(),
            expects_end: false,
            is_full: false,
            rotten: BTreeSet::new(),
            has_rotted: false,
            barrier: None,
            is_lost: false,
            is_wiped: false,
            began_us: None,
            is_spare: false,
            is_removed: false,
            witness: witness::Local::default(),
        }
    }
}

impl Clock {
    pub(crate) fn read(&self, true_us: u64) -> Now {
        let monotonic_us = self.local_us + (true_us - self.true_us) * self.rate / 1000;
        Now {
            monotonic_us,
            unix_ns: unix_ns(true_us),
        }
    }

    /// Jumps forward.
    pub(crate) fn jump(&mut self, local_us: u64) {
        self.local_us += local_us;
    }

    /// Starts again from `local_us`, for a new process.
    pub(crate) fn restart(&mut self, true_us: u64, local_us: u64) {
        (self.true_us, self.local_us) = (true_us, local_us);
    }

    pub(crate) fn set_rate(&mut self, true_us: u64, rate: u64) {
        self.local_us = self.read(true_us).monotonic_us;
        self.true_us = true_us;
        self.rate = rate;
    }

    /// True time that a stretch of local time takes.
    pub(crate) fn takes(&self, local_us: u64) -> u64 {
        local_us * 1000 / self.rate
    }
}

impl World {
    /// Starts a member's process.
    pub(super) fn boot(&mut self, member: usize) {
        self.restart_clock(member);
        let params = self.params(member);
        let machine = &mut self.machines[member];
        assert!(machine.life.is_none(), "a member is started twice");
        machine.lives += 1;
        machine.expects_end = machine.is_full || machine.is_impaired();
        machine.began_us.get_or_insert(self.now_us);
        match self.start_up(member, params) {
            Ok((booted, guard)) => self.begin(member, booted, guard),
            Err(fault) => self.boot_failed(member, &fault),
        }
    }

    fn boot_failed(&mut self, member: usize, fault: &Fault) {
        if self.is_lost_to(member, fault) {
            return;
        }
        if fault.kind() == FaultKind::Identity && self.was_removed(member) {
            return self.removed(member);
        }
        let machine = &self.machines[member];
        let id = machine.id;
        if !machine.expects_end && !self.boot_is_cut(member) {
            self.fail(format!("member {id} does not start: {fault}"));
            return;
        }
        self.note(member, "boot failed", 0, 0);
        self.cut_power(member);
        let wait = self.rng.faults.between(100_000, 2_000_000);
        self.schedule(wait, Event::Heal(Heal::Restart(member)));
    }

    fn begin(&mut self, member: usize, booted: Booted, guard: Box<Guard>) {
        let port = PeerPort::new(&booted, self.machines[member].lives << 8 | member as u64);
        let limits = watch::Limits {
            stream_messages: self.plan.stream_messages,
            slice_events: self.plan.slice_events,
            message_bytes: self.plan.message_bytes,
            progress_interval_us: self.plan.progress_us,
            ..watch::Limits::default()
        };
        let Booted {
            replica,
            log,
            apply,
            store,
            ids,
            data_dir,
            ..
        } = booted;
        let view = apply.published().view;
        let (applied, revision) = (view.applied().0, view.revision());
        let donor = self
            .repairs
            .donor(member, self.machines[member].disk.clone());
        view.segments().repair_from(donor);
        self.repairs.publish(member, Some(&view));
        let hub = Hub::new(limits, view.clone());
        let status = replica.status();
        self.note(member, "start", applied, revision as u64);
        let machine = &mut self.machines[member];
        let life = machine.lives;
        machine.life = Some(Life {
            replica,
            log,
            v2_watchers: v2::Watchers::new(view.v2()),
            scheduler: Scheduler::new(apply, 1, self.plan.sweep),
            store,
            ids,
            view,
            hub,
            status,
            port,
            guard: Some(guard),
            was_called: false,
            _data_dir: data_dir,
            inbox: VecDeque::new(),
            steps_scheduled: false,
            timer_us: None,
            log_waiting: Vec::new(),
            log_running: None,
            is_log_retry_due: false,
            spare: None,
            wal_reads: VecDeque::new(),
            work: Vec::new(),
            is_working: false,
            store_running: None,
            pressure: Pressure::None,
            downloads: Vec::new(),
            has_logged: false,
            hash_running: None,
            defragmentations: (0, 0),
            incoming: None,
            hub_inbox: VecDeque::new(),
            hub_scheduled: false,
            hub_wants_turn: false,
            hub_clock_scheduled: false,
            tickets: BTreeMap::new(),
            asides: BTreeSet::new(),
            ticket_last: 0,
            ticks: 0,
            scrubbed: Revision::default(),
        });
        self.ledger.started(member, applied);
        self.read_durable_log(member);
        let first_tick = self.rng.clock.below(TICK_US);
        self.schedule(first_tick, Event::Life(member, life, Moment::Tick));
        let wanted = Input::LeaseCheckpoints(LeaseCheckpoints::Write);
        self.life(member).inbox.push_back(wanted);
        self.schedule(0, Event::Life(member, life, Moment::Step));
        self.wake_owner(member);
        self.prepare_spare(member);
        self.run_guard(member);
    }

    fn params(&mut self, member: usize) -> Params {
        let drawn = self.rng.starts.any();
        let plan = &self.plan;
        let machine = &self.machines[member];
        let id = machine.id;
        // Members added later learn the others from the log.
        let founders = if id <= plan.members as u64 {
            plan.members as u64
        } else {
            0
        };
        let initial_members = (1..=founders)
            .map(|id| Member {
                id,
                peer_urls: Some(vec![format!("http://10.0.0.{id}:2380")]),
                ..Member::default()
            })
            .collect();
        let identity = Identity {
            cluster_id: 77,
            member_id: id,
        };
        let mut witness = machine.witness.config;
        witness.allows_cold_start |= plan.witness.is_some_and(|plan| plan.allows_cold_start);
        Params {
            initial_members,
            config: Config {
                election_ticks: ELECTION_TICKS,
                tick_us: TICK_US,
                pre_vote: plan.pre_vote,
                witness,
                log_keep_entries: plan.log_keep_entries,
                log_limits: plan.log_limits(),
                backlog_bytes_max: plan.log_keep_bytes.saturating_mul(4),
                checkpoint_every_us: plan.checkpoint_every_us,
                checkpoint_bytes: 1 << 20,
                // Fixed, so that recorded seeds survive a tuning of the default.
                duties: duties::Config {
                    name: format!("m{id}"),
                    client_urls: vec![format!("http://10.0.0.{id}:2379")],
                    cluster_version: Some("3.7.0".into()),
                    election_us: TICK_US * ELECTION_TICKS,
                    quota_heals_at_bytes: Some(quota::healed_bytes(
                        plan.quota_bytes().unwrap_or(u64::MAX),
                    )),
                    // Members may differ in this.
                    lease_checkpoint_us: if id.is_multiple_of(2) {
                        300_000_000
                    } else {
                        3_000_000
                    },
                    ..duties::Config::new(MemberId(id))
                },
                seed: plan.seed ^ (id << 40) ^ (machine.lives << 48),
                ..Config::new(MemberId(id))
            },
            state: state::Params {
                quota_bytes: plan.quota_bytes(),
                // The first member defers all reads of entries, the others fewer.
                response_bytes: member * 300,
                ..state::Params::default()
            },
            wal: wal::Options::with_segment_bytes(
                plan.wal_segment_bytes,
                plan.wal_segment_bytes.min(4 << 10),
            ),
            segments: SegmentsOptions {
                segment_bytes: plan.segment_bytes,
                hot_bytes: plan.segment_bytes,
                cache_bytes: plan.segment_bytes,
                spill_bytes: 100 << (plan.seed % 3 * 4),
                open_files: 2,
                salt: id as u32,
                ..SegmentsOptions::default()
            },
            ..Params::new(Layout::new("data", None), identity, drawn)
        }
    }

    /// Handles an event inside a process. Drops it if that process is over, delays it if the
    /// process is paused.
    pub(super) fn moment(&mut self, member: usize, life: u64, moment: Moment) {
        let machine = &self.machines[member];
        if machine.lives != life || machine.life.is_none() {
            return;
        }
        if machine.paused_until_us > self.now_us {
            // This delays one tick as well: a paused process does not make up for the ticks that it
            // missed.
            let wait = machine.paused_until_us - self.now_us;
            self.schedule(wait, Event::Life(member, life, moment));
            return;
        }
        match moment {
            Moment::Tick if self.is_told_of_its_removal(member) => self.removed(member),
            Moment::Tick => {
                let next = machine.clock.takes(TICK_US);
                self.schedule(next, Event::Life(member, life, Moment::Tick));
                self.report_disks(member);
                self.input(member, Input::Tick);
                self.care(member);
            }
            Moment::Step => self.step(member),
            Moment::Timer => {
                self.life(member).timer_us = None;
                self.step(member);
            }
            Moment::Logged => self.logged(member),
            Moment::LogRetry => self.log_retry(member),
            Moment::SpareReady => self.spare_ready(member),
            Moment::WalRead => self.read_wal(member),
            Moment::Turn => self.owner_turn(member),
            Moment::Sweep => self.owner_sweeps(member),
            Moment::HubRetry => self.wake_owner(member),
            Moment::Stored => self.stored(member),
            Moment::Hashed => self.hashed(member),
            Moment::Defragment => self.defragment(member),
            Moment::Hub => self.hub_step(member),
            Moment::HubClock => self.hub_clock(member),
            Moment::Guard => self.run_guard(member),
            Moment::PriorMembership => self.past_answered(member),
            Moment::Unreachable(peer) => self.input(member, Input::PeerUnreachable(MemberId(peer))),
            Moment::Gone(peer) => self.input(member, Input::PeerGone(MemberId(peer))),
            Moment::PowerCut | Moment::Kill if !self.is_safety_phase => {}
            Moment::PowerCut => self.crash(member),
            Moment::Kill => self.kill(member),
        }
    }

    pub(super) fn after(&mut self, member: usize, delay_us: u64, moment: Moment) {
        let life = self.machines[member].lives;
        self.schedule(delay_us, Event::Life(member, life, moment));
    }

    /// The process of a member that is known to be running.
    pub(super) fn life(&mut self, member: usize) -> &mut Life {
        self.machines[member]
            .life
            .as_mut()
            .expect("the member is alive")
    }

    pub(super) fn input(&mut self, member: usize, input: Input) {
        let life = self.life(member);
        life.inbox.push_back(input);
        if !std::mem::replace(&mut life.steps_scheduled, true) {
            let delay = self.rng.clock.between(5, 60);
            self.after(member, delay, Moment::Step);
        }
    }

    pub(super) fn deliver(&mut self, member: usize, bytes: Vec<u8>) {
        let machine = &self.machines[member];
        let is_survivor = self
            .survivor
            .as_ref()
            .is_some_and(|survivor| survivor.member == member);
        if machine.life.is_none() && !is_survivor {
            return;
        }
        if machine.paused_until_us > self.now_us {
            let wait = self.wakes_after(member);
            self.schedule(wait, Event::Deliver(member, bytes));
            return;
        }
        if !is_survivor && self.life(member).guard.is_some() {
            self.life(member).was_called = true;
            return;
        }
        match raftpb::Message::decode(bytes.as_slice()) {
            Ok(message) if is_survivor => self.step_survivor(Input::Peer(Box::new(message))),
            Ok(message) => self.input(member, Input::Peer(Box::new(message))),
            Err(error) => self.fail(format!(
                "a message between members does not decode: {error}"
            )),
        }
    }

    /// Time until a paused member reads a connection again. It reads connections in any order, not
    /// the one that has waited longest first.
    pub(super) fn wakes_after(&mut self, member: usize) -> u64 {
        let wait = self.machines[member].paused_until_us - self.now_us;
        wait + self.rng.starts.below(1_000)
    }

    fn step(&mut self, member: usize) {
        let now = self.machines[member].clock.read(self.now_us);
        let life = self.life(member);
        life.steps_scheduled = false;
        let mut effects = Vec::new();
        let inputs = std::mem::take(&mut life.inbox);
        let count = inputs.len() as u64;
        life.replica.step(now, inputs, &mut effects);
        let status = life.replica.status();
        self.note(member, "step", count, effects.len() as u64);
        if let Err(why) = self.ledger.standing(member, &status) {
            self.fail(why);
        }
        for effect in effects {
            if self.machines[member].life.is_none() {
                return;
            }
            self.perform(member, effect);
        }
        self.set_timer(member);
    }

    /// Runs the next step in time if that is before the next tick.
    fn set_timer(&mut self, member: usize) {
        let machine = &mut self.machines[member];
        let clock = machine.clock;
        let Some(life) = &mut machine.life else {
            return;
        };
        let now_us = clock.read(self.now_us).monotonic_us;
        let Some(wakes_at_us) = life.replica.wakes_at_us() else {
            return;
        };
        let wait_us = wakes_at_us.saturating_sub(now_us);
        if wait_us < TICK_US && life.timer_us.is_none_or(|set_us| wakes_at_us < set_us) {
            life.timer_us = Some(wakes_at_us);
            // Rounded up, so that the time has come by the member's own clock.
            self.after(member, clock.takes(wait_us) + 1, Moment::Timer);
        }
    }

    fn perform(&mut self, member: usize, effect: Effect) {
        match effect {
            Effect::Persist(job) => {
                self.life(member).log_waiting.push(job);
                self.start_logging(member);
            }
            Effect::Apply(job) => self.apply(member, job),
            Effect::Send(_, message) => self.send(member, &message),
            Effect::Reply(ticket, answer) => self.answered(member, ticket, answer),
            Effect::Status(status) => {
                self.note(
                    member,
                    if status.is_leader { "leads" } else { "follows" },
                    status.term,
                    status.committed,
                );
                self.witness_observes(member, &status);
                self.life(member).status = status;
            }
            Effect::Disks(_) | Effect::Followers(_) | Effect::ProposalsDropped(_) => {}
            Effect::FollowerDiverged(MemberId(id)) => {
                self.links.count("diverged follower ignored");
                if !self.machines[id as usize - 1].is_lost {
                    self.fail(format!(
                        "member {id} is reported as diverged without a cause"
                    ));
                }
            }
            Effect::HandsOver(successor) => {
                self.links.count("leader gave way");
                self.note(member, "gives way", successor.0, 0);
            }
            Effect::MeasureDisk => self.owner_input(member, housekeeping::Input::Measure),
            Effect::Checkpoint => self.owner_input(member, housekeeping::Input::Checkpoint),
            Effect::SendSnapshot(_, message) => self.send_snapshot(member, *message),
            Effect::ReadWal(read) => {
                self.life(member).wal_reads.push_back(read);
                let delay = self.rng.snapshots.delay(20, 1_000);
                self.after(member, delay, Moment::WalRead);
            }
            Effect::InstallSnapshot => self.owner_input(member, housekeeping::Input::Install),
            Effect::DropSnapshot => {
                self.note(member, "snapshot dropped", 0, 0);
                self.owner_input(member, housekeeping::Input::DropReceived);
            }
            Effect::Witness(call) => self.call_store(member, call),
            Effect::AskPast => self.ask_past(member),
            // The simulated network already reaches every member.
            Effect::MembersChanged => {}
            Effect::Removed => self.removed(member),
            Effect::Stop(fault) => self.stopped(member, &fault),
        }
    }

    /// A member reports that it cannot go on. That is a failure unless a fault explains it.
    pub(super) fn stopped(&mut self, member: usize, fault: &Fault) {
        if self.is_lost_to(member, fault) {
            return;
        }
        let machine = &self.machines[member];
        if !machine.expects_end || fault.kind() == FaultKind::NoSpace {
            let id = machine.id;
            self.fail(format!("member {id} stops without a cause: {fault}"));
            return;
        }
        self.note(member, "stopped", 0, 0);
        // Power cut or only a killed process: after a kill, data lost by a failed sync may still be
        // readable.
        if self.rng.disk.chance(500) {
            self.cut_power(member)
        } else {
            self.cut_off(member)
        }
        let wait = self.rng.faults.between(100_000, 3_000_000);
        self.schedule(wait, Event::Heal(Heal::Restart(member)));
    }

    // The log worker.

    fn start_logging(&mut self, member: usize) {
        let life = self.life(member);
        if life.log_running.is_some() || life.log_waiting.is_empty() {
            return;
        }
        let jobs = std::mem::take(&mut life.log_waiting);
        let syncs = jobs.iter().any(|job| job.must_sync);
        life.log_running = Some(jobs);
        let mut delay = self.rng.disk.between(5, 30);
        if syncs {
            delay += self.rng.disk.delay(50, self.plan.sync_us);
            if self.machines[member].slow_until_us > self.now_us {
                delay += self.rng.disk.between(10_000, 3_000_000);
            }
        }
        delay += self.machines[member]
            .stalled_until_us
            .saturating_sub(self.now_us);
        self.end_at_work(member, Work::Log, delay);
        self.after(member, delay, Moment::Logged);
    }

    /// If the process is to end while this worker writes, schedules its end within `delay_us`.
    pub(super) fn end_at_work(&mut self, member: usize, work: Work, delay_us: u64) {
        let ends = &mut self.machines[member].ends_at_work;
        if let Some((_, moment)) = ends.take_if(|(ends, _)| *ends == work) {
            let delay = self.rng.faults.below(delay_us);
            self.after(member, delay, moment);
        }
    }

    fn logged(&mut self, member: usize) {
        let life = self.life(member);
        let jobs = life.log_running.take().expect("jobs are running");
        life.has_logged = true;
        self.machines[member].witness.log_submitted(&jobs);
        let outcome = self.life(member).log.run(jobs);
        self.log_outcome(member, outcome);
    }

    fn log_retry(&mut self, member: usize) {
        let life = self.life(member);
        life.is_log_retry_due = false;
        if life.log_running.is_some() {
            return;
        }
        let outcome = life.log.retry();
        self.log_outcome(member, outcome);
    }

    fn log_outcome(&mut self, member: usize, outcome: Result<Option<LogDone>, Fault>) {
        match outcome {
            Ok(Some(done)) => {
                self.machines[member].witness.log_synced();
                self.note(member, "logged", done.number, done.messages.len() as u64);
                self.input(
                    member,
                    Input::Persisted {
                        number: done.number,
                    },
                );
                for message in &done.messages {
                    self.send(member, message);
                }
                self.prepare_spare(member);
                self.start_logging(member);
            }
            Ok(None) => {
                self.note(member, "log held", 0, 0);
                if !std::mem::replace(&mut self.life(member).is_log_retry_due, true) {
                    self.after(member, 200_000, Moment::LogRetry);
                }
                self.start_logging(member);
            }
            Err(fault) => self.stopped(member, &fault),
        }
    }

    fn read_wal(&mut self, member: usize) {
        let read = self.life(member).wal_reads.pop_front();
        let read = read.expect("a read is running");
        let dir = Layout::new("data", None).wal_dir();
        let entries = read.run(&self.machines[member].disk, &dir).ok();
        self.links.count(match entries {
            Some(_) => "entries sent from the WAL",
            None => "entries missing from the WAL",
        });
        self.input(member, Input::WalRead(read, entries));
    }

    fn prepare_spare(&mut self, member: usize) {
        let life = self.life(member);
        if life.spare.is_some() {
            return;
        }
        life.spare = life.log.spare_job();
        if life.spare.is_some() {
            let delay = self.rng.disk.delay(200, 5_000);
            self.after(member, delay, Moment::SpareReady);
        }
    }

    fn spare_ready(&mut self, member: usize) {
        let life = self.life(member);
        let Some(job) = life.spare.take() else { return };
        let spare = job.run();
        match life.log.install_spare(spare) {
            Ok(None) => {}
            Ok(Some(_full)) => self.note(member, "no room for a spare", 0, 0),
            Err(fault) => self.stopped(member, &fault),
        }
    }
}
