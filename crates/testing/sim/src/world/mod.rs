//! Simulates a cluster, its network, its disks and its clients in one thread, in virtual time.
//!
//! Everything that happens is an [`Event`] in one queue, ordered by time. Events at the same time
//! keep the order in which they were scheduled. Nothing runs concurrently: a race is an order of
//! events, and the seed draws it.
//!
//! Members are real: [`replica::boot::start`] on a [`MemDisk`], the real workers, the real codecs.
//! Events replace the server's threads and channels. The rules of [`replica::ports`] about order
//! hold here too.
//!
//! | file | content |
//! |---|---|
//! | `machine` | a member and its log worker: inputs, effects, jobs |
//! | `startup` | the checks before a member takes part |
//! | `housekeeping` | the owner of the state: applies, publishes, answers, sweeps |
//! | `edge` | the server part of a member: checks calls and answers them |
//! | `clients` | clients that call, and the record of their calls |
//! | `watchers` | clients that watch, fast or slowly, and resume |
//! | `v2` | calls of the v2 API, and clients that wait for its events |
//! | `snapshots` | snapshots for members that fell behind |
//! | `etcd` | a time in which etcd 3.7 belongs to the cluster |
//! | `members` | members that are added, promoted, removed |
//! | `witness` | two members and a witness: its store, the operator, and the checks |
//! | `faults`, `bit_rot` | faults, and when they happen |
//! | `small_disks` | disks that the data outgrows, and the deletion that frees them |
//! | `rollback` | a member that outlives a rollback of the others |
//! | `repair` | the scrub, and copies for members with corrupt data |
//! | `reports` | reports to members that others are gone, true or false |
//! | `ledger` | invariants checked at every step |
//! | `liveness` | the liveness phase, and the comparison at the end |

mod bit_rot;
mod clients;
mod edge;
mod etcd;
mod faults;
mod housekeeping;
mod ledger;
mod liveness;
mod machine;
mod members;
mod repair;
mod reports;
mod rollback;
mod small_disks;
mod snapshots;
mod stall;
mod startup;
mod v2;
mod watchers;
mod witness;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use prost::Message as _;
use proto::raftpb;
use replica::Ticket;
use storage::disk::MemDisk;

use crate::checker::history::{History, Outcome};
use crate::plan::{Options, Plan, RATE, Theme};
use crate::rng::SeededRng;
use crate::trace::{Step, Trace};
use clients::{Client, Workload};
use faults::Links;
use ledger::Ledger;
use machine::Machine;
use snapshots::{Slice, Streams};
use watchers::Watching;

/// Events of the world.
#[derive(Debug)]
enum Event {
    /// Something happens in a process: member, number of its life, moment. Dropped if that life is
    /// over.
    Life(usize, u64, Moment),
    /// A message between members arrives, encoded.
    Deliver(usize, Vec<u8>),
    /// A part of a snapshot arrives.
    SnapshotSlice { stream: u64, slice: Slice },
    /// The sender of a snapshot learns whether its last slice was taken.
    SnapshotAnswer { stream: u64, is_taken: bool },
    /// The sender of a snapshot got no answer to this slice in time.
    SnapshotLate { stream: u64, step: u64 },
    /// A call arrives at a member.
    Call { member: usize, op: usize },
    /// The answer arrives at the client.
    Return { op: usize, outcome: Outcome },
    /// The client stops waiting for the answer.
    GiveUp { op: usize },
    /// The client makes its next call.
    Next { client: usize },
    /// The client learns of another client's write.
    Reported { client: usize, op: usize },
    /// A watching client does something.
    WatchNext { client: usize },
    /// A watching client reads from its stream.
    WatchRead { stream: u64 },
    /// The next fault happens.
    Fault,
    /// An operator asks the leader to transfer the leadership.
    Transfer,
    /// An operator asks the leader to change the members.
    Change,
    /// An operator asks a member to defragment its store.
    Defragment,
    /// Traffic between a process and the witness's store: member, number of its life, event.
    Witness(usize, u64, witness::StoreEvent),
    /// A fault ends.
    Heal(Heal),
}

/// Events inside a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Moment {
    Tick,
    /// The replica handles its inbox.
    Step,
    /// The time has come at which the replica wants to run without an input.
    Timer,
    Logged,
    LogRetry,
    SpareReady,
    /// The oldest read of the WAL for a follower ends.
    WalRead,
    /// The owner of the state handles its waiting inputs.
    Turn,
    /// The owner of the state sweeps a slice of the index after a compaction.
    Sweep,
    /// The owner of the state retries a hub whose queue was full.
    HubRetry,
    Stored,
    Hashed,
    Defragment,
    Hub,
    HubClock,
    /// The next round of the checks before Raft opens.
    Guard,
    PriorMembership,
    /// The member notices that messages to this peer are lost.
    Unreachable(u64),
    /// The member notices that this peer's process has ended.
    Gone(u64),
    PowerCut,
    Kill,
}

/// An event that ends an injected fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Heal {
    /// The member starts again.
    Restart(usize),
    /// All links are open again, unless a newer partition has begun.
    Partition(u64),
    /// The disk has room again.
    FullDisk(usize),
}

struct Scheduled {
    at_us: u64,
    order: u64,
    event: Event,
}

impl PartialEq for Scheduled {
    fn eq(&self, other: &Scheduled) -> bool {
        (self.at_us, self.order) == (other.at_us, other.order)
    }
}
impl Eq for Scheduled {}
impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Scheduled) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Scheduled {
    /// Reversed, because a [`BinaryHeap`] returns the greatest first.
    fn cmp(&self, other: &Scheduled) -> Ordering {
        (other.at_us, other.order).cmp(&(self.at_us, self.order))
    }
}

/// One generator per concern.
struct DiceBox {
    network: SeededRng,
    disk: SeededRng,
    clock: SeededRng,
    workload: SeededRng,
    watch: SeededRng,
    faults: SeededRng,
    snapshots: SeededRng,
    transfers: SeededRng,
    members: SeededRng,
    starts: SeededRng,
    reports: SeededRng,
    listeners: SeededRng,
    housekeeping: SeededRng,
    v2: SeededRng,
    witness: SeededRng,
}

/// The simulated world.
pub struct World {
    plan: Plan,
    now_us: u64,
    order: u64,
    queue: BinaryHeap<Scheduled>,
    rng: DiceBox,
    machines: Vec<Machine>,
    links: Links,
    workload: Workload,
    clients: Vec<Client>,
    watching: Watching,
    snapshots: Streams,
    repairs: repair::Repairs,
    witnesses: witness::Witnesses,
    survivor: Option<rollback::Survivor>,
    /// Members whose removal (true) or promotion (false) was requested and may still happen.
    changes_asked: BTreeMap<u64, bool>,
    /// Ids whose removal a member has applied. After a power cut, no other member may have done so
    /// yet.
    ids_removed: BTreeSet<u64>,
    /// Requested promotions by member, life and ticket: the learner, and the leader's commit index
    /// at the request.
    promotions: BTreeMap<(usize, u64, Ticket), (u64, u64)>,
    /// The last entry of the time with etcd, when that is over.
    etcd_left_at: Option<u64>,
    ledger: Ledger,
    history: History,
    trace: Trace,
    /// Whether faults may still happen.
    is_safety_phase: bool,
    /// Set when no current copy of the data is left. The run then ends early.
    is_over: bool,
    failure: Option<String>,
    is_liveness_failure: bool,
}

/// Result of a run.
pub struct Run {
    /// Hash of everything that happened.
    pub trace_hash: u64,
    /// Number of steps.
    pub steps: u64,
    /// Number of members.
    pub members: usize,
    /// Simulated time from the first event to the last, in microseconds.
    pub simulated_us: u64,
    /// Observations of the clients, for the checker.
    pub history: History,
    /// Faults that happened, by kind.
    pub faults: Vec<(&'static str, u64)>,
    /// Snapshots sent completely, and snapshots installed.
    pub snapshots: (u64, u64),
    /// The first failure, if any.
    pub failure: Option<String>,
    /// The failure is only a lack of progress.
    pub is_liveness_failure: bool,
    /// The last steps, as text.
    pub tail: String,
}

/// Runs one world to its end.
#[must_use]
pub fn run(options: &Options) -> Run {
    if options.theme == Theme::Histories {
        return crate::histories::run(options);
    }

    let mut world = World::new(Plan::draw(options));
    world.start();
    match options.theme {
        Theme::Rollback => world.rollback_phase(),
        _ => world.safety_phase(),
    }
    if world.failure.is_none() && !world.is_over {
        world.liveness_phase();
    }
    let mut history = world.history;
    history.members = world.ledger.member_lists();
    history.v2 = world.ledger.v2_changes();
    history.log = world.ledger.into_log();
    history.clock_rate_max = match world.plan.faults {
        faults if faults.clock_jump => u64::MAX,
        faults if faults.drift => *RATE.end(),
        _ => 1000,
    };
    Run {
        trace_hash: world.trace.hash(),
        steps: world.trace.steps(),
        members: world.plan.members,
        simulated_us: world.now_us,
        history,
        faults: world.links.counts(),
        snapshots: (world.snapshots.sent, world.snapshots.installed),
        failure: world.failure,
        is_liveness_failure: world.is_liveness_failure,
        tail: world.trace.to_string(),
    }
}

/// Whether the receiver relies on this message: an acknowledgement, a granted vote or a heartbeat
/// response.
fn is_promise(message: &raftpb::Message) -> bool {
    use raftpb::MessageType as T;
    match message.r#type() {
        T::MsgAppResp | T::MsgVoteResp | T::MsgPreVoteResp => !message.reject(),
        kind => kind == T::MsgHeartbeatResp,
    }
}

impl World {
    fn new(plan: Plan) -> World {
        let seed = plan.seed;
        World {
            now_us: 0,
            order: 0,
            queue: BinaryHeap::new(),
            rng: DiceBox {
                network: SeededRng::new(seed, 1),
                disk: SeededRng::new(seed, 2),
                clock: SeededRng::new(seed, 3),
                workload: SeededRng::new(seed, 4),
                watch: SeededRng::new(seed, 5),
                faults: SeededRng::new(seed, 6),
                snapshots: SeededRng::new(seed, 7),
                transfers: SeededRng::new(seed, 8),
                members: SeededRng::new(seed, 9),
                starts: SeededRng::new(seed, 10),
                reports: SeededRng::new(seed, 11),
                listeners: SeededRng::new(seed, 12),
                housekeeping: SeededRng::new(seed, 13),
                v2: SeededRng::new(seed, 14),
                witness: SeededRng::new(seed, 15),
            },
            machines: (1..=plan.members as u64)
                .map(|id| Machine::new(id, MemDisk::new()))
                .collect(),
            links: Links::new(plan.members),
            workload: Workload::default(),
            clients: (0..plan.clients + plan.listeners)
                .map(|_| Client::default())
                .collect(),
            watching: Watching::new(plan.watchers),
            snapshots: Streams::default(),
            repairs: repair::Repairs::default(),
            witnesses: witness::Witnesses::default(),
            survivor: None,
            changes_asked: BTreeMap::new(),
            ids_removed: BTreeSet::new(),
            promotions: BTreeMap::new(),
            etcd_left_at: None,
            ledger: Ledger::default(),
            history: History::default(),
            trace: Trace::default(),
            is_safety_phase: true,
            is_over: false,
            failure: None,
            is_liveness_failure: false,
            plan,
        }
    }

    fn start(&mut self) {
        for member in 0..self.machines.len() {
            self.draw_clock(member);
            self.reset_capacity(member);
            self.boot(member);
        }
        for client in 0..self.plan.clients {
            let wait = self.rng.workload.below(self.plan.think_us);
            self.schedule(wait, Event::Next { client });
        }
        for client in 0..self.plan.watchers {
            let wait = self.rng.watch.below(500_000);
            self.schedule(wait, Event::WatchNext { client });
        }
        self.schedule_fault();
        self.schedule_transfer();
        self.schedule_change();
        self.schedule_defragmentation();
    }

    fn safety_phase(&mut self) {
        self.run_until(self.plan.safety_us);
    }

    /// Handles events up to a moment, or until something is wrong.
    fn run_until(&mut self, until_us: u64) {
        while self.failure.is_none() && !self.is_over {
            match self.queue.peek() {
                Some(next) if next.at_us <= until_us => {}
                _ => {
                    self.now_us = until_us;
                    return;
                }
            }
            let Some(next) = self.queue.pop() else { return };
            assert!(next.at_us >= self.now_us, "time goes forward");
            self.now_us = next.at_us;
            self.handle(next.event);
        }
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Life(member, life, moment) => self.moment(member, life, moment),
            Event::Deliver(member, bytes) => self.deliver(member, bytes),
            Event::SnapshotSlice { stream, slice } => self.snapshot_slice(stream, slice),
            Event::SnapshotAnswer { stream, is_taken } => self.snapshot_answer(stream, is_taken),
            Event::SnapshotLate { stream, step } => self.snapshot_late(stream, step),
            Event::Call { member, op } => self.call(member, op),
            Event::Return { op, outcome } => self.returned(op, outcome),
            Event::GiveUp { op } => self.returned(op, Outcome::Unknown),
            Event::Next { client } => self.next_call(client),
            Event::Reported { client, op } => self.told(client, op),
            Event::WatchNext { client } => self.watch_next(client),
            Event::WatchRead { stream } => self.watch_read(stream),
            Event::Fault => self.fault(),
            Event::Transfer => self.transfer(),
            Event::Change => self.change_members(),
            Event::Defragment => self.ask_for_defragmentation(),
            Event::Witness(member, life, event) => self.store_event(member, life, event),
            Event::Heal(heal) => self.heal(heal),
        }
    }

    fn schedule(&mut self, after_us: u64, event: Event) {
        self.order += 1;
        self.queue.push(Scheduled {
            at_us: self.now_us + after_us,
            order: self.order,
            event,
        });
    }

    fn note(&mut self, member: usize, what: &'static str, a: u64, b: u64) {
        self.trace.add(Step {
            time_us: self.now_us,
            member: member as u64 + 1,
            what,
            numbers: (a, b),
        });
    }

    fn fail(&mut self, why: impl Into<String>) {
        if self.failure.is_none() {
            let seconds = self.now_us as f64 / 1e6;
            self.failure = Some(format!("after {seconds:.6} s: {}", why.into()));
        }
    }

    /// Like [`World::fail`], for something that has not happened in time.
    fn fail_liveness(&mut self, why: impl Into<String>) {
        self.is_liveness_failure |= self.failure.is_none();
        self.fail(why);
    }

    /// Sends a message to another member, unless the network loses it.
    fn send(&mut self, from: usize, message: &raftpb::Message) {
        let Some(to) = usize::try_from(message.to())
            .ok()
            .and_then(|id| id.checked_sub(1))
        else {
            return;
        };
        if to >= self.machines.len() {
            return self.fail(format!(
                "a message to an ID that is no member's: {message:?}"
            ));
        }
        if !self.may_send(from, to) {
            return;
        }
        let network = &self.plan.network;
        let (least, typical) = (network.least_us, network.typical_us);
        let (loss, duplicate) = if self.is_safety_phase {
            (network.loss, network.duplicate)
        } else {
            (0, 0)
        };

        // Two wiped members look like a bootstrap to each other, so one may vote for the other
        // (decision 0010). If that elected a leader, the first acknowledgement would fail the run.
        let kind = message.r#type();
        let is_bootstrap_vote = self.machines[to].is_wiped
            && matches!(
                kind,
                raftpb::MessageType::MsgVoteResp | raftpb::MessageType::MsgPreVoteResp
            );
        if self.machines[from].is_wiped && is_promise(message) && !is_bootstrap_vote {
            return self.fail(format!(
                "member {} has lost its disk and takes part: {kind:?}",
                from + 1
            ));
        }
        if !self.links.is_open(from, to) || self.rng.network.chance(loss) {
            self.note(
                from,
                "lost",
                to as u64 + 1,
                message.r#type.unwrap_or_default() as u64,
            );
            self.may_notice_loss(from, to);
            return;
        }
        let bytes = message.encode_to_vec();
        self.trace.add_bytes(&bytes);
        // Never duplicate a proposal that a follower forwards: raft cannot recognize the copy and
        // would apply it twice. Peers use streams that never repeat a message. etcd relies on that
        // as well.
        let is_proposal = message.r#type() == raftpb::MessageType::MsgProp;
        if !is_proposal && self.rng.network.chance(duplicate) {
            let delay = self.rng.network.delay(least, typical * 4);
            self.schedule(delay, Event::Deliver(to, bytes.clone()));
        }
        let delay = self.rng.network.delay(least, typical);
        let misled = self.is_safety_phase && self.rng.network.chance(self.plan.network.misled);
        let to = if misled {
            // The address belongs to another member by now.

            self.rng.network.below(self.machines.len() as u64) as usize
        } else {
            to
        };
        self.schedule(delay, Event::Deliver(to, bytes));
    }
}
