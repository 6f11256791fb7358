//! The faults and health changes of one run. Times are in milliseconds from its start.

use conformance::suite::Rng;
use std::fmt;

pub const MEMBERS: usize = 3;
pub const HOSTS: usize = 4;
/// Instance `n` runs on host `n % HOSTS`. These are in the agents' files, and have checks.
pub const CHECKED: usize = 2 * HOSTS;
/// The others are registered through the v2 API, if the scenario has them.
pub const INSTANCES: usize = 3 * HOSTS;

pub const TTL_MS: i64 = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Store {
    Plain,
    /// Quorate, with instances in the v2 API too.
    WithV2,
    /// Quorate with mutual TLS, and a password for the agents.
    Secure,
    Etcd,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// These hosts reach no other host and no member.
    Cut(Vec<usize>),
    /// These hosts reach no member, but all other hosts.
    Firewall(Vec<usize>),
    /// These hosts' agents are stopped, and their instances go on.
    AgentsStop(Vec<usize>),
    /// The host's agent is killed with its instances.
    HostDies(usize),
    Pause(Vec<usize>),
    Kill(Vec<usize>),
    /// The members reach the hosts, but not each other.
    Split,
    /// A snapshot is taken at the beginning, and restored at the end.
    Restore,
    /// The same with copies of the members' directories, so the cluster keeps all its IDs.
    Rollback,
    /// Two members are lost for good. At the end, `quorate recover` runs on the third.
    Recover,
}

impl Fault {
    pub fn is_of_cluster(&self) -> bool {
        !matches!(
            self,
            Fault::Cut(_) | Fault::Firewall(_) | Fault::AgentsStop(_) | Fault::HostDies(_)
        )
    }
}

#[derive(Clone, Debug)]
pub struct Episode {
    pub fault: Fault,
    pub start_ms: i64,
    pub end_ms: i64,
}

/// An instance begins to pass or fail its check.
#[derive(Clone, Copy, Debug)]
pub struct Change {
    pub at_ms: i64,
    pub instance: usize,
    pub passes: bool,
}

#[derive(Clone, Debug)]
pub struct Scenario {
    pub name: String,
    pub store: Store,
    pub episodes: Vec<Episode>,
    pub changes: Vec<Change>,
}

impl Scenario {
    fn new(name: &str, store: Store) -> Scenario {
        Scenario {
            name: name.to_owned(),
            store,
            episodes: Vec::new(),
            changes: Vec::new(),
        }
    }

    fn fault(mut self, start_ms: i64, length_ms: i64, fault: Fault) -> Scenario {
        self.episodes.push(Episode {
            fault,
            start_ms,
            end_ms: start_ms + length_ms,
        });
        self
    }

    fn change(mut self, at_ms: i64, instance: usize, passes: bool) -> Scenario {
        self.changes.push(Change {
            at_ms,
            instance,
            passes,
        });
        self
    }

    /// One instance fails after the backup, and another one recovers.
    fn rewind(name: &str, store: Store, fault: Fault) -> Scenario {
        Scenario::new(name, store)
            .change(0, 1, false)
            .fault(4_000, 4_000, fault)
            .change(4_500, 0, false)
            .change(4_500, 1, true)
    }

    pub fn fits_consul(&self) -> bool {
        self.store == Store::Plain && self.episodes.iter().all(|one| one.fault != Fault::Recover)
    }

    pub fn instances(&self) -> usize {
        match self.store {
            Store::WithV2 => INSTANCES,
            _ => CHECKED,
        }
    }

    /// Faults of hosts, faults of the cluster and health changes, independently of each other.
    pub fn from_seed(seed: u64) -> Scenario {
        const LAST_START_MS: i64 = 25_000;
        let rng = &mut Rng(seed);
        let stores = [Store::Plain, Store::WithV2, Store::Secure, Store::Etcd];
        let store = stores[rng.below(4) as usize];
        let mut scenario = Scenario::new(&format!("seed {seed}"), store);

        for is_of_cluster in [false, true] {
            let mut start_ms = between(rng, 1_000, LAST_START_MS + 5_000);
            while start_ms < LAST_START_MS {
                let (fault, length_ms) = match is_of_cluster {
                    true => cluster_fault(rng, store),
                    false => host_fault(rng),
                };
                let is_final = fault == Fault::Recover;
                scenario = scenario.fault(start_ms, length_ms, fault);
                // Time for a renewal, or an election.
                start_ms += length_ms + between(rng, 5_000, 12_000);
                if is_final {
                    break;
                }
            }
        }

        for instance in 0..HOSTS {
            let is_flapping = rng.below(4) == 0;
            let longest_ms = if is_flapping { 3_000 } else { 40_000 };
            let (mut at_ms, mut passes) = (between(rng, 0, longest_ms), false);
            while at_ms < LAST_START_MS + 10_000 {
                scenario = scenario.change(at_ms, instance, passes);
                at_ms += between(rng, 300, longest_ms);
                passes = !passes;
            }
        }
        scenario
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({:?})", self.name, self.store)?;
        for one in &self.episodes {
            write!(f, "; {:?} at {}..{}", one.fault, one.start_ms, one.end_ms)?;
        }
        Ok(())
    }
}

fn between(rng: &mut Rng, low: i64, high: i64) -> i64 {
    low + rng.below((high - low) as u64) as i64
}

/// One, several or all of `count`.
fn some_of(rng: &mut Rng, count: usize) -> Vec<usize> {
    let first = rng.below(count as u64) as usize;
    let size = [1, count - 1, count][rng.below(3) as usize];
    (first..first + size).map(|one| one % count).collect()
}

fn host_fault(rng: &mut Rng) -> (Fault, i64) {
    let hosts = some_of(rng, HOSTS);
    match rng.below(6) {
        0 | 1 => (Fault::Cut(hosts), between(rng, 3_000, TTL_MS / 2)),
        2 | 3 => (Fault::Cut(hosts), between(rng, TTL_MS / 2, 25_000)),
        4 => (Fault::AgentsStop(hosts), between(rng, 200, 2_000)),
        _ => (Fault::HostDies(hosts[0]), between(rng, 3_000, 20_000)),
    }
}

fn cluster_fault(rng: &mut Rng, store: Store) -> (Fault, i64) {
    let members = some_of(rng, MEMBERS);
    let length_ms = between(rng, 1_000, 20_000);
    let fault = match rng.below(8) {
        0 | 1 => Fault::Pause(members),
        2 => Fault::Split,
        3 => Fault::Restore,
        4 => Fault::Rollback,
        5 if store != Store::Etcd => Fault::Recover,
        _ => Fault::Kill(members),
    };
    (fault, length_ms)
}

/// The scenarios of CI and of the manual's table.
pub fn documented() -> Vec<Scenario> {
    let plain = |name| Scenario::new(name, Store::Plain);
    let hosts = || Vec::from_iter(0..HOSTS);
    let members = || Vec::from_iter(0..MEMBERS);

    // The interval is no multiple of that of the renewals, so one cut begins just before one.
    let short_cuts = (0..3).fold(plain("Three hosts are cut off for 5 s"), |all, round| {
        all.fault(500 + round * 7_800, TTL_MS / 2, Fault::Cut(vec![0, 1, 2]))
    });
    let rolling = (0..MEMBERS).fold(plain("The members are killed in turn"), |all, member| {
        all.fault(
            1_000 + member as i64 * 6_000,
            2_000,
            Fault::Kill(vec![member]),
        )
    });
    vec![
        plain("A check fails").change(1_000, 0, false),
        plain("A host dies").fault(1_000, 20_000, Fault::HostDies(0)),
        short_cuts,
        plain("One host is cut off for 20 s").fault(1_000, 20_000, Fault::Cut(vec![0])),
        plain("All hosts are cut off for 20 s, and a check fails after 5 s")
            .fault(1_000, 20_000, Fault::Cut(hosts()))
            .change(6_000, 0, false),
        plain("Three hosts lose only the members for 25 s").fault(
            1_000,
            25_000,
            Fault::Firewall(vec![0, 1, 2]),
        ),
        plain("All agents restart").fault(1_000, 1_000, Fault::AgentsStop(hosts())),
        rolling,
        plain("All members are paused for 15 s").fault(1_000, 15_000, Fault::Pause(members())),
        plain("All members are down for 20 s").fault(1_000, 20_000, Fault::Kill(members())),
        Scenario::rewind("A snapshot is restored", Store::Plain, Fault::Restore),
        Scenario::rewind("The disks are rolled back", Store::Plain, Fault::Rollback),
        Scenario::rewind(
            "A rollback returns an old lease",
            Store::Secure,
            Fault::Rollback,
        )
        .fault(5_000, 500, Fault::AgentsStop(vec![0])),
        Scenario::new("A lost quorum, with TLS and users", Store::Secure)
            .fault(1_000, 12_000, Fault::Recover)
            .change(3_000, 0, false),
        Scenario::new("An outage, with v2", Store::WithV2).fault(1_000, 15_000, Fault::Split),
        Scenario::new("A pause of etcd", Store::Etcd).fault(1_000, 15_000, Fault::Pause(members())),
    ]
}

/// Further rows of the table: the loss of one host, of half of them, and of most.
pub fn losses() -> Vec<Scenario> {
    let plain = |name| Scenario::new(name, Store::Plain);
    let deaths = (0..3).fold(plain("Three hosts die"), |all, host| {
        all.fault(1_000, 20_000, Fault::HostDies(host))
    });
    let primary = plain("A primary loses the members, is demoted, and another one starts");
    let primary = (1..CHECKED).fold(primary, |all, instance| all.change(0, instance, false));
    vec![
        plain("Three hosts lose only the members for 5 minutes").fault(
            1_000,
            300_000,
            Fault::Firewall(vec![0, 1, 2]),
        ),
        plain("One host loses only the members for 25 s").fault(
            1_000,
            25_000,
            Fault::Firewall(vec![0]),
        ),
        plain("Two hosts lose only the members for 25 s").fault(
            1_000,
            25_000,
            Fault::Firewall(vec![0, 1]),
        ),
        primary
            .fault(4_000, 25_000, Fault::Firewall(vec![0]))
            .change(19_000, 0, false)
            .change(19_000, 1, true),
        deaths,
        plain("Three hosts are cut off for 20 s").fault(1_000, 20_000, Fault::Cut(vec![0, 1, 2])),
        plain("Three agents are stopped for 20 s").fault(
            1_000,
            20_000,
            Fault::AgentsStop(vec![0, 1, 2]),
        ),
    ]
}
