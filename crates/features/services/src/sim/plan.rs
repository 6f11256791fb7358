//! The hosts, instances and faults of one seed.

use std::fmt;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng as _};

use super::STEP_MS;

/// Faults begin after the hosts have registered, and end by this time, except for some deaths.
const FAULTS_FROM_MS: u64 = 3_000;
const FAULTS_END_MS: u64 = 120_000;
/// The documented time to agree again is the TTL and the grace period. A renewal and a
/// confirmation may each be a step late.
pub(super) const END_MS: u64 = FAULTS_END_MS + 27_000;

/// Lengths of faults and of the pauses between them, on both sides of each timeout.
const LENGTHS_MS: [u64; 10] = [
    500, 500, 1_000, 2_000, 4_000, 5_500, 7_000, 12_000, 20_000, 45_000,
];

/// Each number is that of a host, unless it is said to be an instance's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// The host reaches no member, but its instances work.
    Cut(usize),
    /// The same, and no other host reaches its instances.
    Isolation(usize),
    /// The cluster denies the host's user everything.
    Refusal(usize),
    /// The host's user may not read the service `secret`.
    Denial(usize),
    /// The agent has exited, and has written its cache.
    Stop(usize),
    /// The agent was killed.
    Kill(usize),
    /// The host is off, with its instances.
    Death(usize),
    /// An instance fails its checks.
    Failure(usize),
    /// An instance is drained.
    Drain(usize),
    /// The service `batch` exceeds the memory of every agent.
    Flood,
    /// The cluster is down.
    Outage,
    /// The cluster is down, and returns with the last backup.
    Restore,
    Backup,
    /// A watch that is behind cannot resume.
    Compaction,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Service {
    /// Each instance has its own ID.
    Web,
    /// All instances have the same ID, as is usual with Consul.
    Shared,
    /// A program registers each instance in v2, without the agent.
    V2,
}

/// Instance N has the address `10.0.0.N:80`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Instance {
    pub host: usize,
    pub service: Service,
}

impl Instance {
    pub(super) fn key(self, number: usize) -> String {
        match self.service {
            Service::Web => format!("services/web/{number}"),
            Service::Shared => "services/shared/id".to_owned(),
            Service::V2 => format!("/services/old/{number}"),
        }
    }
}

pub(super) fn address(instance: usize) -> String {
    format!("10.0.0.{instance}:80")
}

/// A mistake that the agents make on purpose, to show that the oracle notices it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Defect {
    GraceRunsDuringOutage,
    CacheForgetsGrace,
    CacheIsIgnored,
    OwnChecksAreIgnored,
    RefusalIsIgnored,
    HealthIsNotWritten,
    ResumesAfterRestore,
    DenialLeavesNoGap,
    CacheForgetsGaps,
    FullCacheFailsAll,
    NoProbeIsSent,
    EveryProbeSucceeds,
    EveryHostHasFailed,
}

#[derive(Clone, Copy)]
pub(super) struct Period {
    fault: Fault,
    from_ms: u64,
    until_ms: u64,
}

/// The beginning or the end of a period.
pub(super) struct Change {
    pub at_ms: u64,
    pub fault: Fault,
    pub begins: bool,
}

pub(super) struct Plan {
    pub seed: u64,
    pub defect: Option<Defect>,
    /// Whether the instances have checks and name their hosts, so that probes can keep them.
    pub is_checked: bool,
    pub hosts: usize,
    pub instances: Vec<Instance>,
    pub periods: Vec<Period>,
    /// In the order of time.
    pub changes: Vec<Change>,
}

struct Dice(ChaCha8Rng);

impl Dice {
    fn below(&mut self, limit: usize) -> usize {
        self.0.next_u32() as usize % limit
    }

    fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    /// A whole number of steps.
    fn ms_below(&mut self, limit_ms: u64) -> u64 {
        self.below((limit_ms / STEP_MS) as usize) as u64 * STEP_MS
    }
}

impl Plan {
    pub(super) fn of_seed(seed: u64) -> Plan {
        let dice = &mut Dice(ChaCha8Rng::seed_from_u64(seed));
        let hosts = 2 + dice.below(3);
        let mut instances = Vec::new();
        for host in 0..hosts {
            let service = dice.one_of(&[Service::Web, Service::Shared]);
            instances.push(Instance { host, service });
        }
        instances.push(Instance {
            host: dice.below(hosts),
            service: dice.one_of(&[Service::Web, Service::V2]),
        });

        let mut periods = Vec::new();
        for _ in 0..=dice.below(8) {
            periods.extend(episode(dice, hosts, instances.len()));
        }
        Plan::new(seed, hosts, instances, periods)
    }

    pub(super) fn without(&self, period: usize) -> Plan {
        let mut periods = self.periods.clone();
        periods.remove(period);
        Plan {
            is_checked: self.is_checked,
            ..Plan::new(self.seed, self.hosts, self.instances.clone(), periods)
        }
    }

    /// One checked service, whose hosts have long faults. Host 0 has no instance and no fault. An even
    /// seed has only [`Fault::Cut`].
    pub(super) fn of_losses(seed: u64) -> Plan {
        let dice = &mut Dice(ChaCha8Rng::seed_from_u64(seed));
        let (count, service) = (
            1 + dice.below(8),
            dice.one_of(&[Service::Web, Service::Shared]),
        );
        let instances = (1..=count).map(|host| Instance { host, service });

        let mut periods = Vec::new();
        for _ in 0..=dice.below(5) {
            let (first, from_ms) = (dice.below(count), 5_000 + dice.ms_below(FAULTS_END_MS / 2));
            let kind = if seed.is_multiple_of(2) {
                0
            } else {
                dice.below(8)
            };
            for instance in (first..=first + dice.below(count)).map(|it| it % count) {
                let from_ms = from_ms + dice.ms_below(4_000);
                let fault = match kind {
                    0..3 => Fault::Cut(instance + 1),
                    3 => Fault::Isolation(instance + 1),
                    4 => Fault::Death(instance + 1),
                    5 => Fault::Stop(instance + 1),
                    6 => Fault::Failure(instance),
                    _ => Fault::Drain(instance),
                };
                periods.push(Period {
                    fault,
                    from_ms,
                    until_ms: FAULTS_END_MS.min(from_ms + 12_000 + dice.ms_below(60_000)),
                });
            }
        }
        Plan {
            is_checked: true,
            ..Plan::new(seed, count + 1, instances.collect(), periods)
        }
    }

    fn new(seed: u64, hosts: usize, instances: Vec<Instance>, mut periods: Vec<Period>) -> Plan {
        periods.sort_by_key(|period| period.from_ms);
        let mut changes = Vec::new();
        for period in &periods {
            for (at_ms, begins) in [(period.from_ms, true), (period.until_ms, false)] {
                changes.push(Change {
                    at_ms,
                    fault: period.fault,
                    begins,
                });
            }
        }
        changes.sort_by_key(|change| change.at_ms);
        Plan {
            seed,
            defect: None,
            is_checked: false,
            hosts,
            instances,
            periods,
            changes,
        }
    }
}

/// One kind of fault, on one host or on all, once or repeatedly.
fn episode(dice: &mut Dice, hosts: usize, instances: usize) -> Vec<Period> {
    let of_hosts: [fn(usize) -> Fault; 8] = [
        Fault::Cut,
        Fault::Cut,
        Fault::Cut,
        Fault::Refusal,
        Fault::Denial,
        Fault::Stop,
        Fault::Kill,
        Fault::Death,
    ];
    let faults = match dice.below(8) {
        0..3 => vec![dice.one_of(&of_hosts)(dice.below(hosts))],
        3..5 => (0..hosts).map(dice.one_of(&of_hosts)).collect(),
        5 => vec![dice.one_of(&[Fault::Failure, Fault::Drain])(
            dice.below(instances),
        )],
        _ => vec![dice.one_of(&[
            Fault::Outage,
            Fault::Restore,
            Fault::Backup,
            Fault::Compaction,
            Fault::Flood,
        ])],
    };

    let length_ms = dice.one_of(&LENGTHS_MS);
    let pause_ms = dice.one_of(&LENGTHS_MS);
    let mut from_ms = FAULTS_FROM_MS + dice.ms_below(FAULTS_END_MS / 2);
    let mut periods = Vec::new();
    for _ in 0..dice.one_of(&[1, 1, 2, 3, 12]) {
        for &fault in &faults {
            // Hosts with a common fault do not return at the same instant.
            let delay_ms = dice.ms_below(if faults.len() > 1 { 6_000 } else { STEP_MS });
            let until_ms = match fault {
                Fault::Death(_) if dice.below(3) == 0 => END_MS,
                _ => FAULTS_END_MS.min(from_ms + length_ms + delay_ms),
            };
            periods.push(Period {
                fault,
                from_ms,
                until_ms,
            });
        }
        from_ms += length_ms + pause_ms;
        if from_ms >= FAULTS_END_MS {
            break;
        }
    }
    periods
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, Instance { host, service }) in self.instances.iter().enumerate() {
            writeln!(f, "  instance {number} of {service:?} is on host {host}")?;
        }
        for period in &self.periods {
            let [from_s, until_s] = [period.from_ms, period.until_ms].map(|ms| ms as f64 / 1e3);
            writeln!(f, "  {from_s:5.1} to {until_s:5.1} s: {:?}", period.fault)?;
        }
        Ok(())
    }
}
