//! Simulates service discovery on a few hosts, in one thread and with simulated time.
//!
//! ```text
//! plan --faults--> agent: Mirror, Recorder, Claim <--> store
//!   |                          | served instances        |
//!   +------ true health ---> oracle <--------------------+
//! ```
//!
//! The mirror, the directory, the cache's formats and `reconcile` are the production code. The
//! store is a model, and so are the loops that make the calls. `docs/internals/testing.md` has the
//! commands. Start with [`World::step`].

mod agent;
mod losses;
mod oracle;
mod plan;
mod store;

use agent::{Agent, Disk};
use losses::{Judge, Reach};
use oracle::{Observer, Rule, Violation};
use plan::{Defect, Fault, Plan, Service};
use store::Store;

/// The number of seeds without `QUORATE_SEEDS`.
const SEEDS: u64 = 1_000;
const STEP_MS: u64 = 500;
/// The Unix time at which each simulation begins.
const START_MS: u64 = 1_800_000_000_000;
/// The default TTL of a registration.
const TTL_MS: u64 = 10_000;

struct World<'a> {
    plan: &'a Plan,
    /// The number of the plan's changes that have happened.
    played: usize,
    faults: Vec<Fault>,
    /// For each of the plan's instances.
    truths: Vec<Truth>,
    store: Store,
    hosts: Vec<Host>,
    judge: Judge,
    now_ms: u64,
}

/// The real state of an instance, which no agent can see directly.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Truth {
    is_working: bool,
    is_drained: bool,
}

#[derive(Default)]
struct Host {
    agent: Option<Agent>,
    disk: Disk,
    access: Access,
    /// See [`Fault::Denial`].
    is_limited: bool,
    /// Whether its record says that its agent has exited.
    has_stopped: bool,
    /// The lease of its last agent.
    lease: i64,
    observer: Observer,
}

/// The result of a host's calls.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Access {
    #[default]
    Unreachable,
    Denied,
    Granted,
}

impl<'a> World<'a> {
    fn new(plan: &'a Plan) -> Self {
        let mut world = World {
            plan,
            played: 0,
            faults: Vec::new(),
            truths: Vec::new(),
            store: Store::new(&plan.instances),
            hosts: (0..plan.hosts).map(|_| Host::default()).collect(),
            judge: Judge::default(),
            now_ms: START_MS,
        };
        world.apply_faults();
        world
    }

    fn step(&mut self) -> Result<(), Violation> {
        self.play();
        let now_ms = self.now_ms;
        if !self.is_cluster_down() {
            self.store.expire(now_ms);
            self.act_as_operator_and_programs();
        }

        for host in &mut self.hosts {
            if let Some(agent) = &mut host.agent
                && host.access == Access::Granted
            {
                agent.publish(&mut self.store, now_ms);
                (host.has_stopped, host.lease) = (false, agent.lease);
            }
        }
        match self.plan.is_checked {
            true => self.observe_losses()?,
            false => self.observe_all()?,
        }
        self.now_ms += STEP_MS;
        Ok(())
    }

    /// Only host 0 follows the cluster.
    fn observe_losses(&mut self) -> Result<(), Violation> {
        let reach = self.plan.instances.iter().map(|instance| {
            let host = &self.hosts[instance.host];
            let faults = [Fault::Death, Fault::Isolation].map(|fault| fault(instance.host));
            Reach {
                is_stranded: !host.has_stopped && !self.store.has_lease(host.lease),
                is_open: !faults.iter().any(|fault| self.faults.contains(fault)),
            }
        });
        let reach = Vec::from_iter(reach);
        let agent = self.hosts[0].agent.as_mut().expect("it has no fault");
        agent.fewest = agent.served.count_ones();
        agent.follow(&self.store, Access::Granted, self.now_ms);
        agent.probe(&reach, self.now_ms);
        (self.judge).check(self.plan, agent, (&self.store.stored, &reach), self.now_ms)
    }

    fn observe_all(&mut self) -> Result<(), Violation> {
        let now_ms = self.now_ms;
        for (number, host) in self.hosts.iter_mut().enumerate() {
            if let Some(agent) = &mut host.agent {
                agent.set_limited(host.is_limited);
                agent.follow(&self.store, host.access, now_ms);
                agent.keep(&mut host.disk, now_ms);
            }
            let scene = oracle::Scene {
                host: number,
                access: host.access,
                is_limited: host.is_limited,
                is_flooded: self.faults.contains(&Fault::Flood),
                agent: host.agent.as_ref(),
                instances: &self.plan.instances,
                truths: &self.truths,
                store: &self.store,
                now_ms,
            };
            host.observer.check(&scene)?;
        }
        Ok(())
    }

    /// Begins and ends the faults that are due.
    fn play(&mut self) {
        let changes = &self.plan.changes;
        let before = self.played;
        while let Some(change) = changes.get(self.played)
            && START_MS + change.at_ms <= self.now_ms
        {
            self.played += 1;
            if change.begins {
                self.faults.push(change.fault);
            } else if let Some(at) = self.faults.iter().position(|one| *one == change.fault) {
                self.faults.remove(at);
            }

            match (change.fault, change.begins) {
                (Fault::Backup, true) => self.store.back_up(),
                (Fault::Compaction, true) => self.store.compact(),
                (Fault::Restore, true) => self.store.restore(),
                (Fault::Outage | Fault::Restore, false) => self.store.extend_leases(self.now_ms),
                _ => {}
            }
        }
        if self.played > before {
            self.apply_faults();
        }
    }

    /// Derives the state of the instances and hosts from the present faults.
    fn apply_faults(&mut self) {
        let is_cluster_down = self.is_cluster_down();
        let has = |fault| self.faults.contains(&fault);
        let truth = |(number, instance): (usize, &plan::Instance)| Truth {
            is_working: !has(Fault::Failure(number)) && !has(Fault::Death(instance.host)),
            is_drained: has(Fault::Drain(number)) && instance.service != Service::V2,
        };
        self.truths = self.plan.instances.iter().enumerate().map(truth).collect();

        for (number, host) in self.hosts.iter_mut().enumerate() {
            let is_dead = has(Fault::Death(number));
            let had_access = host.access == Access::Granted;
            let is_cut = has(Fault::Cut(number)) || has(Fault::Isolation(number));
            host.access = if is_cluster_down || is_dead || is_cut {
                Access::Unreachable
            } else if has(Fault::Refusal(number)) {
                Access::Denied
            } else {
                Access::Granted
            };

            host.is_limited = has(Fault::Denial(number));

            let is_killed = is_dead || has(Fault::Kill(number));
            if !is_killed && !has(Fault::Stop(number)) {
                let start = || Agent::start(self.plan, number, &host.disk, self.now_ms);
                let agent = host.agent.get_or_insert_with(start);
                agent.take_checks(&self.truths, self.now_ms);
            } else if let Some(mut agent) = host.agent.take() {
                if !is_killed {
                    agent.save(&mut host.disk, self.now_ms);
                    host.has_stopped |= had_access;
                }
                host.observer.note_exit(agent.has_unsaved(), self.now_ms);
            }
        }
    }

    /// Writes the drain markers, and the keys of the programs that register themselves.
    fn act_as_operator_and_programs(&mut self) {
        self.store.set_flood(self.faults.contains(&Fault::Flood));
        for (number, instance) in self.plan.instances.iter().enumerate() {
            let truth = self.truths[number];
            if instance.service != Service::V2 {
                self.store.set_drain(number, truth.is_drained);
            } else if self.hosts[instance.host].access == Access::Granted {
                self.store.set_v2(number, truth.is_working, self.now_ms);
            }
        }
    }

    fn is_cluster_down(&self) -> bool {
        self.faults.contains(&Fault::Outage) || self.faults.contains(&Fault::Restore)
    }
}

fn run(plan: &Plan) -> Result<(), Violation> {
    let mut world = World::new(plan);
    while world.now_ms < START_MS + plan::END_MS {
        world.step()?;
    }
    let observers = if plan.is_checked { 1 } else { plan.hosts };
    for (number, host) in world.hosts.iter().enumerate().take(observers) {
        if let Some(agent) = &host.agent {
            oracle::check_end(number, agent, &world.truths, world.now_ms)?;
        }
    }
    Ok(())
}

/// The violation with the fewest of the plan's faults that break the same rule.
fn explain(mut plan: Plan, mut violation: Violation) -> String {
    for index in (0..plan.periods.len()).rev() {
        let smaller = plan.without(index);
        match run(&smaller) {
            Err(same) if same.rule == violation.rule => (plan, violation) = (smaller, same),
            _ => {}
        }
    }
    format!("{violation}\n{plan}")
}

#[test]
fn discovery_keeps_its_rules_under_any_faults() {
    check_seeds(Plan::of_seed);
}

fn check_seeds(plan_of: fn(u64) -> Plan) {
    let number = |name| {
        std::env::var(name)
            .ok()
            .map(|text| text.parse().expect(name))
    };
    let first: u64 = number("QUORATE_SEED").unwrap_or(0);
    let seeds = first..first + number("QUORATE_SEEDS").unwrap_or(SEEDS);

    // The first example of each broken rule, and the number of its seeds.
    let mut failures = std::collections::BTreeMap::new();
    for seed in seeds {
        let plan = plan_of(seed);
        if let Err(violation) = run(&plan) {
            let rule = violation.rule;
            let example = || (format!("seed {seed}: {}", explain(plan, violation)), 0);
            failures.entry(rule).or_insert_with(example).1 += 1;
        }
    }
    let report = |(example, seeds): &(String, u64)| format!("\n{seeds} seeds, such as {example}");
    assert!(
        failures.is_empty(),
        "{}",
        failures.values().map(report).collect::<String>()
    );
}

#[test]
fn the_seeds_find_each_planted_defect() {
    for (defect, rule) in [
        (Defect::GraceRunsDuringOutage, Rule::GraceIsGiven),
        (Defect::CacheForgetsGrace, Rule::GraceEnds),
        (Defect::CacheIsIgnored, Rule::OutageChangesNothing),
        (Defect::OwnChecksAreIgnored, Rule::WithdrawnIsNotServed),
        (Defect::RefusalIsIgnored, Rule::RefusedServesNothing),
        (Defect::HealthIsNotWritten, Rule::TruthIsStored),
        (Defect::ResumesAfterRestore, Rule::GraceEnds),
        (Defect::DenialLeavesNoGap, Rule::AbsenceNeedsEvidence),
        (Defect::CacheForgetsGaps, Rule::AbsenceNeedsEvidence),
        (Defect::FullCacheFailsAll, Rule::TroubleStaysWithItsService),
    ] {
        let breaks_rule = |seed| {
            let plan = Plan {
                defect: Some(defect),
                ..Plan::of_seed(seed)
            };
            run(&plan).is_err_and(|violation| violation.rule == rule)
        };
        assert!((0..SEEDS).any(breaks_rule), "{defect:?}");
    }
}
