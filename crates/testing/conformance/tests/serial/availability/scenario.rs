//! The scenarios: a fixed table, and random ones from seeds.

use conformance::suite::Rng;
use std::fmt::{self, Display};
use std::ops::Range;

pub const MEMBERS: usize = 3;
/// The member that every fault hits, and that the proxies and single-endpoint clients use.
pub const TARGET: usize = 0;
/// A pausing disk pauses at its first sync in each such period.
pub const PAUSE_PERIOD_MS: i64 = 6_000;

/// Time from the clients' start to the fault.
const LEAD_IN_MS: i64 = 1_000;
/// Durations avoid the leases' TTL of ten seconds, around which chance decides whether one expires.
const SHORT_MS: i64 = 3_000;
const LONG_MS: i64 = 18_000;

/// The disk with the fault, which also determines the layout.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Volume {
    /// The WAL is in the data directory.
    Shared,
    /// The disk of a separate `--wal-dir`.
    Wal,
    /// The disk of the data directory, beside a separate `--wal-dir`.
    Data,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum DiskFault {
    Slow { sync_ms: i64 },
    Pausing { pause_ms: i64 },
    Hung,
    Full,
}

/// The packets between members that are lost. Clients still reach every member.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Partition {
    Isolated,
    Inbound,
    Outbound,
    /// Those between the target and one peer. One of the two is the leader.
    Link,
    /// Isolated and connected in turn.
    Flapping {
        phase_ms: i64,
    },
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Fault {
    Disk(Volume, DiskFault),
    Network(Partition),
    /// The process is stopped.
    Paused,
    /// The process runs for only a fifth of each period, as under a CPU quota.
    Starved {
        period_ms: i64,
    },
    /// The member is killed, and a web server responds on its peer port.
    PortTaken {
        status: u16,
    },
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Target {
    Follower,
    Leader,
    All,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Scenario {
    pub fault: Fault,
    pub target: Target,
    pub duration_ms: i64,
    /// Whether a bulk writer adds enough data to fill buffers and preallocated files.
    pub is_busy: bool,
}

impl Scenario {
    /// A long fault, with a bulk writer if the fault would have little effect without one.
    pub fn new(fault: Fault, target: Target) -> Scenario {
        Scenario {
            fault,
            target,
            duration_ms: LONG_MS,
            is_busy: matches!(
                fault,
                Fault::Disk(_, DiskFault::Full) | Fault::Disk(Volume::Data, DiskFault::Hung)
            ),
        }
    }

    pub fn from_seed(seed: u64) -> Scenario {
        let rng = &mut Rng(seed);
        let fault = random_fault(rng);
        let targets = [Target::Follower, Target::Leader, Target::All];
        let target = match fault {
            Fault::Network(_) | Fault::PortTaken { .. } => pick(rng, &targets[..2]),
            _ => pick(rng, &targets),
        };

        let mut scenario = Scenario::new(fault, target);
        // A short fault could fall between two of Quorate's checkpoints.
        let may_be_short = !matches!(fault, Fault::Disk(Volume::Data, _));
        if may_be_short && rng.below(4) == 0 {
            scenario.duration_ms = SHORT_MS;
        }
        scenario.is_busy |= rng.below(8) == 0;
        scenario
    }

    /// The members that the fault hits.
    pub fn targets(&self) -> Range<usize> {
        match self.target {
            Target::All => 0..MEMBERS,
            _ => TARGET..TARGET + 1,
        }
    }

    /// The leader when the fault begins.
    pub fn leader(&self) -> usize {
        match self.target {
            Target::Follower => TARGET + 1,
            _ => TARGET,
        }
    }

    /// The time of the fault, on the clients' clock.
    pub fn window_ms(&self) -> Range<i64> {
        LEAD_IN_MS..LEAD_IN_MS + self.duration_ms
    }
}

fn random_fault(rng: &mut Rng) -> Fault {
    let volume = pick(rng, &[Volume::Shared, Volume::Wal, Volume::Data]);
    let sync_ms = pick(rng, &[100, 300, 600, 1_300, 2_000, 3_000]);
    let pause_ms = pick(rng, &[1_500, 2_500, 4_000]);
    let phase_ms = pick(rng, &[500, 1_500, 3_000]);
    let period_ms = pick(rng, &[100, 500, 1_000]);
    let status = pick(rng, &[200, 403, 404, 410, 503]);

    match rng.below(18) {
        0..4 => Fault::Disk(volume, DiskFault::Slow { sync_ms }),
        4..6 => Fault::Disk(volume, DiskFault::Pausing { pause_ms }),
        6..8 => Fault::Disk(volume, DiskFault::Hung),
        8..10 => Fault::Disk(volume, DiskFault::Full),
        10 => Fault::Network(Partition::Isolated),
        11 => Fault::Network(Partition::Inbound),
        12 => Fault::Network(Partition::Outbound),
        13 => Fault::Network(Partition::Link),
        14 => Fault::Network(Partition::Flapping { phase_ms }),
        15 => Fault::Paused,
        16 => Fault::Starved { period_ms },
        _ => Fault::PortTaken { status },
    }
}

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.below(choices.len() as u64) as usize]
}

fn disk(target: Target, volume: Volume, fault: DiskFault) -> Scenario {
    Scenario::new(Fault::Disk(volume, fault), target)
}

fn network(target: Target, partition: Partition) -> Scenario {
    Scenario::new(Fault::Network(partition), target)
}

/// The scenarios of CI.
pub fn regressions() -> Vec<Scenario> {
    use Target::{Follower, Leader};
    vec![
        disk(Follower, Volume::Shared, DiskFault::Slow { sync_ms: 1_300 }),
        disk(Leader, Volume::Data, DiskFault::Hung),
        disk(Follower, Volume::Data, DiskFault::Full),
        network(Follower, Partition::Isolated),
    ]
}

/// The rows of the manual's table.
pub fn documented() -> Vec<Scenario> {
    use Target::{All, Follower, Leader};
    vec![
        disk(Follower, Volume::Shared, DiskFault::Slow { sync_ms: 600 }),
        disk(Leader, Volume::Shared, DiskFault::Slow { sync_ms: 600 }),
        disk(All, Volume::Shared, DiskFault::Slow { sync_ms: 600 }),
        disk(
            Follower,
            Volume::Shared,
            DiskFault::Pausing { pause_ms: 2_500 },
        ),
        disk(Follower, Volume::Shared, DiskFault::Hung),
        disk(Leader, Volume::Shared, DiskFault::Hung),
        disk(Leader, Volume::Data, DiskFault::Hung),
        disk(Follower, Volume::Data, DiskFault::Full),
        disk(Leader, Volume::Wal, DiskFault::Full),
        network(Follower, Partition::Link),
        network(Follower, Partition::Isolated),
        network(Leader, Partition::Inbound),
        network(Leader, Partition::Flapping { phase_ms: 3_000 }),
        Scenario::new(Fault::Paused, Leader),
        Scenario::new(Fault::Starved { period_ms: 500 }, Leader),
        Scenario::new(Fault::PortTaken { status: 403 }, Follower),
    ]
}

impl Display for Scenario {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:?}: {}", self.target, self.fault)?;
        if self.duration_ms != LONG_MS {
            write!(out, ", for {} ms", self.duration_ms)?;
        }
        if self.is_busy {
            write!(out, ", bulk writes")?;
        }
        Ok(())
    }
}

impl Display for Fault {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fault::Disk(volume, fault) => {
                let disk = match volume {
                    Volume::Shared => "disk",
                    Volume::Wal => "WAL disk",
                    Volume::Data => "data disk",
                };
                match fault {
                    DiskFault::Slow { sync_ms } => write!(out, "{disk} syncs in {sync_ms} ms"),
                    DiskFault::Pausing { pause_ms } => {
                        write!(out, "{disk} pauses of {pause_ms} ms")
                    }
                    DiskFault::Hung => write!(out, "hung {disk}"),
                    DiskFault::Full => write!(out, "full {disk}"),
                }
            }
            Fault::Network(Partition::Isolated) => write!(out, "isolated"),
            Fault::Network(Partition::Inbound) => write!(out, "no packets from peers"),
            Fault::Network(Partition::Outbound) => write!(out, "no packets to peers"),
            Fault::Network(Partition::Link) => write!(out, "broken leader-follower link"),
            Fault::Network(Partition::Flapping { phase_ms }) => {
                write!(out, "links flap every {phase_ms} ms")
            }
            Fault::Paused => write!(out, "paused"),
            Fault::Starved { period_ms } => write!(out, "CPU for a fifth of every {period_ms} ms"),
            Fault::PortTaken { status } => write!(out, "status {status} on the peer port"),
        }
    }
}
