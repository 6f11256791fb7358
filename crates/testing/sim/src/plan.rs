//! Draws the plan of one world from its seed: sizes, rates and faults.
//!
//! Each seed draws its own set of faults ("swarm testing"), because a fault that is always on hides
//! bugs that appear only without it.

use storage::disk::memory::DiskFull;

use crate::rng::SeededRng;

/// Options set by the caller. The seed draws the rest.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Determines everything random.
    pub seed: u64,
    /// Simulated length of the safety phase in seconds.
    pub seconds: u64,
    /// Number of members; `None` lets the seed draw 1, 2 with a witness, 3 (mostly), 5 or 7.
    pub members: Option<usize>,
    /// Whether faults happen.
    pub faults: bool,
    /// Focus of the world.
    pub theme: Theme,
}

/// Focus of a world. [`Theme::Any`] has none; any other theme makes the events it names frequent,
/// to study them or to hunt for a bug.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Theme {
    /// Nothing in particular.
    #[default]
    Any,
    /// Members that fall behind what the others keep of the log.
    Snapshots,
    /// Members that come and go, and lose their disks.
    Members,
    /// Leases, and leaders that change.
    Leases,
    /// Disks that are slow, full or fail, those of leaders above all.
    Disks,
    /// Disks that the data outgrows: all of them, or some.
    Capacity,
    /// Snapshots of etcd 3.7, which has no v2 store, and v2 keys after it has left.
    Etcd,
    /// Bits that flip, and members that start again.
    Rot,
    /// Two members and a witness. A tenth of the seeds without a theme have this one.
    Witness,
    /// All members but one return to an earlier state.
    Rollback,
    /// Wipes, restores, recoveries, forced starts, copies and moved members.
    Histories,
}

/// The witness of a two-member cluster.
#[derive(Clone, Copy, Debug)]
pub struct Witness {
    /// Longest round trip to a healthy store, in microseconds.
    pub round_trip_us: u64,
    /// Requests that fail outside the store's longer faults, per thousand.
    pub failures: u64,
    /// Turns in which the operator changes the membership without need, per thousand.
    pub changes: u64,
    /// Whether the members run with `--witness-cold-start`.
    pub allows_cold_start: bool,
}

/// The network between members.
#[derive(Clone, Debug)]
pub struct Network {
    /// Shortest delivery time, in microseconds.
    pub least_us: u64,
    /// Typical additional time, in microseconds. It varies, which reorders messages.
    pub typical_us: u64,
    /// Messages lost, per thousand.
    pub loss: u64,
    /// Messages delivered twice, per thousand.
    pub duplicate: u64,
    /// Messages delivered to a wrong member, per thousand.
    pub misled: u64,
}

/// Faults that may happen.
#[derive(Clone, Copy, Debug, Default)]
pub struct Faults {
    /// Power cuts: unsynced sectors and directory entries are lost in any subset.
    pub crash: bool,
    /// Several members lose power at once.
    pub blackout: bool,
    /// Killed processes: all written data stays, synced or not.
    pub kill: bool,
    /// Partitions: one member cut off, halves, one direction only.
    pub partition: bool,
    /// A process pauses for seconds.
    pub pause: bool,
    /// A sync fails.
    pub failed_sync: bool,
    /// A disk is full for some seconds.
    pub full_disk: bool,
    /// A log sync takes up to seconds.
    pub slow_disk: bool,
    /// One bit of a file flips.
    pub bit_rot: bool,
    /// A disk is emptied.
    pub wipe: bool,
    /// A clock jumps forward by up to half a minute.
    pub clock_jump: bool,
    /// Other members receive a false report that a process has ended.
    pub false_report: bool,
    /// Clocks run between 0.7 and 1.4 times as fast as they should.
    pub drift: bool,
    /// For some seconds, the witness's store is slow or absent, or misreports writes.
    pub witness_store: bool,
}

/// One world.
#[derive(Clone, Debug)]
pub struct Plan {
    /// As in [`Options`].
    pub seed: u64,
    /// Number of members.
    pub members: usize,
    /// Length of the safety phase, in microseconds.
    pub safety_us: u64,
    /// The network between members.
    pub network: Network,
    /// Faults that may happen.
    pub faults: Faults,
    /// Mean time between two faults, in microseconds.
    pub fault_gap_us: u64,
    /// Clients. Each waits for its answer before the next call.
    pub clients: usize,
    /// Mean time between an answer and the next call of a client, in microseconds.
    pub think_us: u64,
    /// Number of keys in use.
    pub keys: u64,
    /// Longest value in bytes.
    pub value_bytes: u64,
    /// Calls that are compactions, per thousand.
    pub compactions: u64,
    /// Calls about leases, per thousand.
    pub leases: u64,
    /// Clients that watch.
    pub watchers: usize,
    /// Messages that a watching client reads only after a pause of up to 5 seconds, per thousand.
    pub lazy_watchers: u64,
    /// Typical time of a log sync, in microseconds.
    pub sync_us: u64,
    /// Typical time of a checkpoint, in microseconds.
    pub checkpoint_us: u64,
    /// Time between checkpoints, in microseconds.
    pub checkpoint_every_us: u64,
    /// Index keys swept in one slice after a compaction.
    pub sweep: usize,
    /// Size of a log segment, in bytes.
    pub wal_segment_bytes: u64,
    /// Size of a data segment, in bytes.
    pub segment_bytes: u64,
    /// Messages that a watch stream may have sent and its client not yet read.
    pub stream_messages: usize,
    /// Events in one slice of a watcher's catch-up.
    pub slice_events: usize,
    /// Time between progress notifications, in microseconds.
    pub progress_us: u64,
    /// Whether raft runs a pre-vote before each election.
    pub pre_vote: bool,
    /// Size of a watch message from which on events go into several.
    pub message_bytes: usize,
    /// Whether clients sometimes call much faster, so that many calls run at once.
    pub bursts: bool,
    /// Calls before which a client moves to another member, per thousand.
    pub moves: u64,
    /// Log entries kept behind a checkpoint for members that lag.
    pub log_keep_entries: u64,
    /// The same limit in bytes; this one wins. With a low limit, a member that was down needs a
    /// snapshot.
    pub log_keep_bytes: u64,
    /// Size of one slice of a snapshot, in bytes.
    pub snapshot_bytes: usize,
    /// Mean time between two requests to move the leadership, in microseconds; 0 for none.
    pub transfer_us: u64,
    /// Mean time between two requests to change the members, in microseconds; 0 for none.
    pub change_us: u64,
    /// Whether members notice, sooner or later, that messages are lost or connections refused.
    pub refusals: bool,
    /// Clients that call only when another client reports a write. They read at once, often through
    /// another member.
    pub listeners: usize,
    /// Whether clients keep using leases that another client has revoked, until a member answers
    /// that the lease is gone.
    pub is_unaware: bool,
    /// Whether the leader's disk stays full for some time after all other faults have ended.
    pub leader_stays_full: bool,
    /// Length of the watch hub's queue at which it is full for a published change.
    pub hub_queue: usize,
    /// Typical time until the watch hub handles its queue, in microseconds.
    pub hub_us: u64,
    /// Mean time between two requests to defragment a member, in microseconds; 0 for none.
    pub defragment_us: u64,
    /// Calls of the v2 API, per thousand.
    pub v2: u64,
    /// Time until which etcd 3.7 belongs to the cluster, in microseconds; 0 if it never does.
    pub etcd_us: u64,
    /// `None` if the cluster never has a witness.
    pub witness: Option<Witness>,
    /// The size of each member's disk. Empty: they have no limit.
    pub disk_bytes: Vec<u64>,
    /// Whether a member with such a disk may miss more entries than it has room for.
    pub may_leave_members_behind: bool,
}

/// Length of a tick by a true clock, in microseconds.
pub const TICK_US: u64 = 100_000;
/// Ticks without a leader before an election.
pub const ELECTION_TICKS: u64 = 10;
/// Clock rates, in thousandths.
pub const RATE: std::ops::RangeInclusive<u64> = 700..=1400;

impl Plan {
    /// The quota of each member in a quarter of the worlds. All live data fits into it, but not
    /// much that a compaction removes. So alarms come and go.
    #[must_use]
    pub fn quota_bytes(&self) -> Option<u64> {
        let live_bytes = self.keys * (self.value_bytes + 300);
        let has_quota = self.seed % 4 == 1 && self.compactions > 0 && !self.leader_stays_full;
        has_quota.then(|| 2 * live_bytes + 4 * self.segment_bytes)
    }

    /// The limits of each member's log.
    #[must_use]
    pub fn log_limits(&self) -> replica::LogLimits {
        replica::LogLimits {
            spare: self.log_keep_bytes / 2,
            lacked: self.log_keep_bytes,
            ..replica::LogLimits::default()
        }
    }

    /// In an eighth of the worlds, a full disk has no room for overwrites either. In half of those,
    /// only a sync shows it. `operations` still succeed.
    #[must_use]
    pub fn no_room(&self, operations: u64) -> Option<DiskFull> {
        let only_syncs = match self.seed % 16 {
            0 => false,
            5 => true,
            _ => return None,
        };
        Some(DiskFull {
            after: operations,
            only_syncs,
            error: std::io::ErrorKind::StorageFull,
        })
    }

    /// Draws the plan of a seed.
    #[must_use]
    pub fn draw(options: &Options) -> Plan {
        let rng = &mut SeededRng::new(options.seed, 0);
        let members = options
            .members
            .unwrap_or_else(|| *rng.pick(&[1, 3, 3, 3, 3, 5]));
        let on = |rng: &mut SeededRng, chance| rng.chance(chance) && options.faults;
        let faults = Faults {
            crash: on(rng, 750),
            blackout: on(rng, 400),
            kill: on(rng, 400),
            partition: on(rng, 600),
            pause: on(rng, 500),
            failed_sync: on(rng, 300),
            full_disk: on(rng, 250),
            slow_disk: on(rng, 300),
            drift: on(rng, 400),
            bit_rot: false,
            wipe: false,
            clock_jump: false,
            false_report: false,
            witness_store: false,
        };
        let mut plan = Plan {
            seed: options.seed,
            members,
            safety_us: options.seconds * 1_000_000,
            network: Network {
                least_us: rng.between(20, 500),
                typical_us: *rng.pick(&[100, 500, 2_000, 10_000]),
                loss: if on(rng, 500) { rng.between(1, 100) } else { 0 },
                duplicate: if on(rng, 500) { rng.between(1, 50) } else { 0 },
                misled: 0,
            },
            faults,
            fault_gap_us: rng.between(500_000, 6_000_000),
            clients: rng.between(2, 6) as usize,
            think_us: rng.between(100_000, 600_000),
            keys: *rng.pick(&[3, 8, 20, 60]),
            value_bytes: *rng.pick(&[30, 30, 200, 3_000]),
            compactions: *rng.pick(&[5, 20, 60]),
            leases: *rng.pick(&[0, 100, 200]),
            watchers: rng.between(1, 4) as usize,
            lazy_watchers: *rng.pick(&[0, 50, 200]),
            sync_us: *rng.pick(&[100, 500, 3_000]),
            checkpoint_us: *rng.pick(&[1_000, 20_000, 300_000]),
            checkpoint_every_us: *rng.pick(&[300_000, 1_000_000, 5_000_000]),
            sweep: *rng.pick(&[1, 10, 1_000]),
            wal_segment_bytes: *rng.pick(&[8 << 10, 32 << 10, 128 << 10]),
            segment_bytes: *rng.pick(&[1 << 10, 8 << 10, 64 << 10]),
            stream_messages: *rng.pick(&[2, 8, 128]),
            slice_events: *rng.pick(&[1, 5, 100]),
            progress_us: *rng.pick(&[700_000, 5_000_000]),
            pre_vote: rng.chance(800),
            message_bytes: *rng.pick(&[300, 4_000, 2 << 20]),
            bursts: rng.chance(500),
            moves: *rng.pick(&[100, 500]),
            log_keep_entries: *rng.pick(&[0, 5, 100, 1 << 20]),
            log_keep_bytes: *rng.pick(&[500, 2_000, 10_000, 1 << 30]),
            snapshot_bytes: *rng.pick(&[100, 1_000, 10_000, 1 << 20]),
            transfer_us: *rng.pick(&[0, 0, 3_000_000, 20_000_000]),
            change_us: 0,
            refusals: false,
            listeners: 0,
            is_unaware: false,
            leader_stays_full: false,
            hub_queue: 0,
            hub_us: 0,
            defragment_us: 0,
            v2: 0,
            etcd_us: 0,
            witness: None,
            disk_bytes: Vec::new(),
            may_leave_members_behind: false,
        };
        plan.faults.bit_rot = on(rng, 200);
        // Drawn last, so that the draws above stay the same for known seeds.
        if members == 5 && options.members.is_none() && rng.chance(300) {
            plan.members = 7;
        }
        plan.change_us = *rng.pick(&[0, 0, 5_000_000, 15_000_000]);
        plan.faults.wipe = on(rng, 250);
        plan.faults.clock_jump = on(rng, 150);
        plan.network.misled = if on(rng, 250) { rng.between(1, 20) } else { 0 };
        plan.refusals = on(rng, 600);
        plan.faults.false_report = on(rng, 150);
        plan.listeners = *rng.pick(&[0, 0, 2, 4]);
        plan.is_unaware = rng.chance(400);
        // A queue fills only if the hub is slow.
        (plan.hub_queue, plan.hub_us) = *rng.pick(&[(1, 20_000), (2, 50_000), (1_024, 200)]);
        plan.defragment_us = *rng.pick(&[0, 2_000_000, 15_000_000]);
        plan.v2 = *rng.pick(&[0, 0, 100, 400]);
        plan.lean_to(options.theme);
        if options.theme == Theme::Capacity {
            plan.add_small_disks(rng);
        }
        let is_open = options.theme == Theme::Any && options.members.is_none();
        if options.theme == Theme::Witness || (is_open && options.seed % 10 == 9) {
            plan.add_witness(rng, options.faults);
        }
        plan
    }

    fn add_small_disks(&mut self, rng: &mut SeededRng) {
        let usual = rng.between(100 << 10, 400 << 10);
        let are_equal = rng.chance(500);
        self.disk_bytes = (0..self.members)
            .map(|_| {
                if are_equal {
                    usual
                } else {
                    rng.between(usual / 2, usual * 2)
                }
            })
            .collect();

        let is_calm = are_equal && rng.chance(500);
        if is_calm {
            (self.faults, self.network.loss) = (Faults::default(), 0);
        }
        self.may_leave_members_behind = self.members > 1 && !is_calm;

        (self.keys, self.value_bytes) = (60, 3_000);
        self.compactions = *rng.pick(&[1, 5, 20]);
        self.think_us = self.think_us.min(200_000);
        self.wal_segment_bytes = 8 << 10;
        self.checkpoint_every_us = 300_000;
        // These would need further members, or room for a second copy of the store.
        (self.faults.wipe, self.faults.bit_rot, self.change_us) = (false, false, 0);
        // The operator deletes only v3 keys.
        self.v2 = 0;
    }

    fn add_witness(&mut self, rng: &mut SeededRng, has_faults: bool) {
        self.members = 2;
        self.change_us = 1_500_000;
        self.faults.partition |= rng.chance(600) && has_faults;
        self.faults.witness_store = rng.chance(800) && has_faults;
        self.witness = Some(Witness {
            round_trip_us: *rng.pick(&[1_000, 50_000, 50_000, 400_000]),
            failures: *rng.pick(&[0, 50, 300]) * u64::from(has_faults),
            changes: *rng.pick(&[0, 50, 300]),
            allows_cold_start: rng.chance(500),
        });
        // Most of these worlds spend their CPU time on failovers rather than on data.
        if rng.chance(920) {
            self.clients = 2;
            self.think_us = self.think_us.max(300_000);
            self.bursts &= rng.chance(300);
            self.checkpoint_every_us = self.checkpoint_every_us.max(1_000_000);
            (self.hub_queue, self.hub_us, self.sweep) = (1_024, 200, 1_000);
            self.listeners = self.listeners.min(1);
            self.watchers = 1;
            self.value_bytes = 30;
            self.keys = self.keys.min(8);
            self.defragment_us = 0;
            self.wal_segment_bytes = 8 << 10;
        }
    }

    fn lean_to(&mut self, theme: Theme) {
        let theme_members = match theme {
            Theme::Any | Theme::Witness | Theme::Histories | Theme::Capacity => return,
            Theme::Snapshots => {
                self.log_keep_entries = self.log_keep_entries.min(5);
                self.log_keep_bytes = self.log_keep_bytes.min(2_000);
                self.checkpoint_every_us = 300_000;
                self.think_us = self.think_us.min(200_000);
                self.compactions = 60;
                self.watchers = 4;
                self.leases = self.leases.max(100);
                self.faults.partition = true;
                self.faults.crash = true;
                self.faults.wipe = false;
                self.faults.bit_rot = false;
                // Small slices make transfers long, so that leaders change during them.
                self.snapshot_bytes = self.snapshot_bytes.min(1_000);
                self.transfer_us = 4_000_000;
                3
            }
            Theme::Etcd => {
                self.lean_to(Theme::Snapshots);
                self.v2 = 400;
                self.etcd_us = self.safety_us / 2 + 1;
                3
            }
            Theme::Rot => {
                self.faults = Faults {
                    bit_rot: true,
                    crash: true,
                    partition: self.faults.partition,
                    full_disk: self.faults.full_disk,
                    ..Faults::default()
                };
                self.segment_bytes = self.segment_bytes.min(8 << 10);
                self.fault_gap_us = 700_000;
                3
            }
            Theme::Rollback => {
                // Any further election could make the survivor lead, which is outside the checks.
                self.faults = Faults::default();
                self.network.loss = 0;
                self.pre_vote = true;
                self.transfer_us = 0;
                self.change_us = 0;
                3
            }
            Theme::Members => {
                self.change_us = 4_000_000;
                self.faults.wipe = true;
                self.faults.partition = true;
                3
            }
            Theme::Leases => {
                self.leases = 500;
                self.transfer_us = 4_000_000;
                // Pauses and partitions leave old leaders that believe they still lead. Clients
                // still call them.
                self.faults = Faults {
                    pause: true,
                    partition: true,
                    drift: self.faults.drift,
                    ..Faults::default()
                };
                self.fault_gap_us = 1_500_000;
                self.think_us = 100_000;
                self.clients = 6;
                self.moves = 500;
                self.is_unaware = true;
                3
            }
            Theme::Disks => {
                self.faults = Faults {
                    crash: self.faults.crash,
                    kill: self.faults.kill,
                    failed_sync: true,
                    full_disk: true,
                    slow_disk: true,
                    ..Faults::default()
                };
                self.leases = self.leases.max(300);
                self.leader_stays_full = true;
                3
            }
        };
        self.members = self.members.max(theme_members);
        self.fault_gap_us = self.fault_gap_us.min(2_500_000);
    }
}
