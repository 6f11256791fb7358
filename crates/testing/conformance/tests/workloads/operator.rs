//! Plays the operator: seeded random sequences of failures, mistakes and maintenance on real
//! processes. The seed also chooses the cluster's bootstrap mode, size and features.
//!
//! - [`settings`] and [`plan`] turn a seed into a cluster and steps, without running anything.
//! - [`actions`] is the table of steps. A new command gets a row there.
//! - [`rules`] and [`checks`] run after each step. [`status`] tests the claims of `quorate status`,
//!   and [`advice`] runs the commands that messages recommend.
//! - [`world`] has the processes, [`data`] the expected keys, and [`client`] the connections.
//!
//! A seed fixes the steps, but not the timing of the processes. docs/testing.md has the commands.

mod actions;
mod advice;
mod checks;
mod client;
mod data;
mod plan;
mod rules;
mod settings;
mod status;
mod world;

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::time::Instant;

use conformance::cluster::{Bootstrap, ETCD, Parameters};
use conformance::need;
use conformance::programs::{self, Program};
use conformance::suite::{self, note};

use plan::Plan;
use settings::Settings;
use world::{Outcome, World};

const SUITE: &str = "operator";

/// The seeds of CI, each with the consecutive steps for which it was chosen.
const FIXED: &[(u64, &[&str])] = &[
    // A wiped founder and its partner were two clusters. The slowest seeds come first.
    (22734, &["boot the wiped founder"]),
    // A copy took the witness from its original.
    (23039, &["start a copy of the lone"]),
    // With a witness, and without TLS or users.
    (5623, &["make the witness's store read-only"]),
    // A recovery during a CA rotation.
    (17515, &["begin a CA rotation", "recover"]),
    // The old majority served beside its successor.
    (14218, &["boot the old majority"]),
    // A member returns after a recovery, beside a neighbor.
    (10088, &["reuse the host", "suspend"]),
    // `leave` removed a voter that the quorum needed.
    (32108, &["fill the disk of m2"]),
    // A founder without its data acknowledged writes.
    (2067, &["wipe the founder"]),
    // A repair copied the store of the diverged member.
    (2435, &["diverge m0", "corrupt"]),
    // A restore returned the data of the diverged member.
    (476, &["diverge", "take a full backup", "await"]),
    // This has the remaining actions.
    (8892, &[]),
    // A disk stalls in a pair with a witness.
    (19976, &[]),
    // With etcd, and without backups.
    (8570, &["migrate"]),
    // A founder that had left created an empty cluster at its next start.
    (5081, &["let m0 leave"]),
    // With `--initial-cluster-state=auto`.
    (3423, &["lose all volumes but", "give m2 an empty volume"]),
];

/// The number of seeds that CI runs at once.
const JOBS: usize = 7;

#[test]
fn fixed_seeds_pass() {
    let seeds: Vec<_> = FIXED.iter().map(|(seed, _)| *seed).collect();
    run_all(&seeds, JOBS);
}

#[test]
#[ignore = "operator: runs QUORATE_SEEDS seeds from QUORATE_SEED on, or fresh ones"]
fn any_seeds_pass() {
    let first = suite::seed();
    let seeds: Vec<_> = (first..first + suite::number("QUORATE_SEEDS", 1)).collect();
    run_all(&seeds, suite::number("QUORATE_JOBS", 4) as usize);
}

/// A new row in the table of actions changes the steps of some seeds.
#[test]
fn fixed_seeds_keep_their_steps_and_use_every_action() {
    let has = |seed: u64, wanted: &[&str]| {
        let steps = Plan::new(seed).steps;
        steps.windows(wanted.len().max(1)).any(|steps| {
            (steps.iter().zip(wanted)).all(|(step, start)| step.text.starts_with(start))
        })
    };
    for (seed, wanted) in FIXED {
        let others = (0..20_000).filter(|seed| has(*seed, wanted)).take(10);
        assert!(
            has(*seed, wanted),
            "seed {seed} no longer has {wanted:?}; these do: {:?}",
            others.collect::<Vec<_>>()
        );
    }
    let actions_of = |seed: u64| Plan::new(seed).steps.into_iter().map(|step| step.action);
    let used = FIXED.iter().flat_map(|(seed, _)| actions_of(*seed));
    let used: BTreeSet<_> = used.collect();
    let mut unused: Vec<_> = actions::ACTIONS.iter().map(|action| action.name).collect();
    unused.retain(|name| !used.contains(name));
    let gain = |seed: &u64| {
        let new = actions_of(*seed).filter(|name| unused.contains(name));
        new.collect::<BTreeSet<_>>().len()
    };
    assert!(
        unused.is_empty(),
        "no fixed seed uses {unused:?}; add {:?}",
        (0..20_000).max_by_key(gain)
    );
}

#[test]
fn fixed_seeds_run_with_and_without_each_feature() {
    let varies = |has: fn(Parameters) -> bool| {
        let values = FIXED
            .iter()
            .map(|(seed, _)| has(Settings::new(*seed).cluster));
        values.collect::<BTreeSet<_>>().len() == 2
    };
    assert!(varies(|cluster| cluster.bootstrap == Bootstrap::Init));
    assert!(varies(|cluster| cluster.bootstrap == Bootstrap::Auto));
    assert!(varies(|cluster| cluster.voters == 3));
    assert!(varies(|cluster| cluster.tls));
    assert!(varies(|cluster| cluster.users));
    assert!(varies(|cluster| cluster.witness));
    assert!(varies(|cluster| cluster.read_replicas > 0));
    assert!(varies(|cluster| cluster.backups));
    assert!(varies(|cluster| cluster.etcd_members > 0));
}

#[test]
#[ignore = "operator: prints the steps of QUORATE_SEEDS seeds from QUORATE_SEED on"]
fn show_steps() {
    let first = suite::seed();
    for seed in first..first + suite::number("QUORATE_SEEDS", 1) {
        let plan = Plan::new(seed);
        let steps: Vec<_> = plan.steps.into_iter().map(|step| step.text).collect();
        note(&format!(
            "{seed}: {:?}; {}",
            plan.settings,
            steps.join("; ")
        ));
    }
}

fn run_all(seeds: &[u64], jobs: usize) {
    let quorate = need!(SUITE, programs::quorate());
    let etcd = need!(SUITE, programs::etcd(ETCD));
    let (queue, failures) = (Mutex::new(seeds.iter()), Mutex::new(Vec::new()));
    let next = || queue.lock().expect("no panic").next().copied();
    let work = || {
        while let Some(seed) = next() {
            let begun = Instant::now();
            let result = run(seed, &quorate, &etcd);
            let verdict = if result.is_ok() { "passed" } else { "FAILED" };
            let seconds = begun.elapsed().as_secs();
            note(&format!("{SUITE}: seed {seed} {verdict} after {seconds} s"));
            if let Err(report) = result {
                note(&report);
                failures.lock().expect("no panic").push(seed);
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(work);
        }
    });
    let failures = failures.into_inner().expect("no panic");
    assert!(failures.is_empty(), "failed seeds: {failures:?}");
}

/// Runs one seed. The error is the report.
fn run(seed: u64, quorate: &Program, etcd: &Program) -> Outcome {
    let plan = Plan::new(seed);
    let mut world = World::new(plan.settings, quorate, etcd);
    let played = catch_unwind(AssertUnwindSafe(|| play(plan, &mut world)));
    if let Err(why) = played.unwrap_or_else(|_| Err("the test panicked".into())) {
        world.journal.violation(why);
    }
    let violations = world.journal.violations();
    if violations.is_empty() {
        if suite::number("QUORATE_VERBOSE", 0) > 0 {
            note(&world.journal.text());
        }
        return Ok(());
    }
    let logs = programs::target_folder().join(format!("operator/{seed}"));
    Err(format!(
        "=== seed {seed}\n{}\n--- steps\n{}\n{}\n--- full logs: {}\n--- to repeat: QUORATE_SEED={seed} \
         cargo test --workspace --test binary --test workloads operator::any -- --ignored\n",
        violations.join("\n"),
        world.journal.text(),
        world.save_logs(&logs),
        logs.display()
    ))
}

fn play(plan: Plan, world: &mut World) -> Outcome {
    world.journal.step(format!("bootstrap {:?}", plan.settings));
    actions::bootstrap(world)?;
    checks::all(world, false)?;
    for step in plan.steps {
        world.journal.step(step.text);
        if step.under_load {
            world.start_load();
        }
        (step.run)(world)?;
        world.stop_load();
        checks::all(world, step.compacts)?;
        if let Some(victim) = step.victim {
            status::test_tolerance(world, victim)?;
        }
    }
    Ok(())
}
