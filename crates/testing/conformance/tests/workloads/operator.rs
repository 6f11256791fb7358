//! Plays the operator: seeded random sequences of failures, mistakes and maintenance on real
//! processes. The seed also chooses the cluster's bootstrap mode, size and features.
//!
//! - [`settings`] and [`plan`] turn a seed into a cluster and steps, without running anything.
//! - [`scenario`] stores plans as files. Those in `operator/scenarios` are the regression tests.
//! - [`actions`] is the table of steps. A new command gets a row there.
//! - [`rules`] and [`checks`] run after each step. [`status`] tests the claims of `quorate status`,
//!   and [`advice`] runs the commands that it recommends.
//! - [`world`] has the processes, [`data`] the expected keys, and [`client`] the connections.
//!
//! A seed fixes the steps, but not the timing of the processes. docs/internals/testing.md has the commands.

mod actions;
mod advice;
mod checks;
mod client;
mod data;
mod plan;
mod rules;
mod scenario;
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
use world::{Outcome, World};

const SUITE: &str = "operator";

const SCENARIOS: &str = "crates/testing/conformance/tests/workloads/operator/scenarios";

/// The stored scenarios of `ci` or `long`.
fn stored(tier: &str) -> Vec<(String, Plan)> {
    scenario::load(&programs::repository().join(SCENARIOS).join(tier))
}

/// The plans that the environment selects.
fn selected() -> Vec<(String, Plan)> {
    if let Some(path) = std::env::var_os("QUORATE_SCENARIO") {
        return scenario::load(&programs::repository().join(path));
    }
    let first = suite::seed();
    let seeds = first..first + suite::number("QUORATE_SEEDS", 1);
    seeds
        .map(|seed| (format!("seed-{seed}"), Plan::new(seed)))
        .collect()
}

/// Makes a test, with the given attribute, of each file in a directory of [`SCENARIOS`].
macro_rules! scenarios {
    ($tier:ident: $attribute:meta, [$($name:ident,)+]) => {
        mod $tier {
            $(
                #[test]
                #[$attribute]
                fn $name() {
                    super::run_stored(stringify!($tier), stringify!($name));
                }
            )+

            #[test]
            fn every_file_is_a_test() {
                super::assert_listed(stringify!($tier), &[$(stringify!($name)),+]);
            }
        }
    };
}

scenarios! {
    ci: cfg(test), [
        backup_of_diverged,
        copy_with_witness,
        departed_founder,
        founder_without_data,
        leave_beside_full_disk,
        lost_volumes,
        migration,
        mistaken_restore,
        old_majority,
        read_only_witness,
        recovery_during_rotation,
        remaining_actions,
        repair_from_diverged,
        return_after_recovery,
        stall_with_witness,
        wiped_founder,
    ]
}

scenarios! {
    long: ignore = "takes a minute", [
        add_kill_all,
        change_addresses_migrate_from_etcd,
        corrupt_restore_a_backup,
        diverge_migrate_from_etcd,
        force_recover,
        migrate_from_etcd_plain_copy,
        migrate_from_etcd_restart_in_a_loop,
        neighbor_force,
        neighbor_recover,
        old_copy_add,
        old_copy_restore_a_snapshot,
        restore_a_snapshot_change_addresses,
        restore_a_snapshot_corrupt,
        restore_a_snapshot_rejoin,
        stale_flag_force,
        wipe_diverge,
    ]
}

fn run_stored(tier: &str, name: &str) {
    let file = format!("{SCENARIOS}/{tier}/{}.txt", name.replace('_', "-"));
    run_all(scenario::load(&programs::repository().join(file)), 1);
}

fn assert_listed(tier: &str, tests: &[&str]) {
    for (name, _) in stored(tier) {
        let test = name.replace('-', "_");
        assert!(tests.contains(&&*test), "add {test} to the list {tier}");
    }
}

#[test]
#[ignore = "runs QUORATE_SCENARIO, or QUORATE_SEEDS seeds from QUORATE_SEED on"]
fn any_seeds_pass() {
    run_all(selected(), suite::number("QUORATE_JOBS", 4).max(1));
}

#[test]
fn long_scenarios_keep_their_steps() {
    assert!(
        stored("long")
            .iter()
            .all(|(_, plan)| !plan.steps.is_empty())
    );
}

#[test]
fn fixed_scenarios_use_every_action() {
    let actions_of = |plan: Plan| plan.steps.into_iter().map(|step| step.action);
    let used: BTreeSet<_> = stored("ci")
        .into_iter()
        .flat_map(|(_, plan)| actions_of(plan))
        .collect();
    let mut unused: Vec<_> = actions::ACTIONS.iter().map(|action| action.name).collect();
    unused.retain(|name| !used.contains(name));

    let gain = |seed: &u64| {
        let new = actions_of(Plan::new(*seed)).filter(|name| unused.contains(name));
        new.collect::<BTreeSet<_>>().len()
    };
    assert!(
        unused.is_empty(),
        "no scenario uses {unused:?}; add this one to {SCENARIOS}/ci:\n{}",
        scenario::format(&Plan::new((0..20_000).max_by_key(gain).expect("a seed")))
    );
}

#[test]
fn fixed_scenarios_run_with_and_without_each_feature() {
    let plans = stored("ci");
    let varies = |has: fn(Parameters) -> bool| {
        let values = plans.iter().map(|(_, plan)| has(plan.settings.cluster));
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
#[ignore = "prints the steps of QUORATE_SEEDS seeds from QUORATE_SEED on"]
fn show_steps() {
    for (name, plan) in selected() {
        note(&format!("# {name}\n{}", scenario::format(&plan)));
    }
}

fn run_all(plans: Vec<(String, Plan)>, jobs: u64) {
    let quorate = need!(SUITE, programs::quorate());
    let etcd = need!(SUITE, programs::etcd(ETCD));
    let queue = Mutex::new(plans.into_iter());
    let failures = Mutex::new(Vec::new());

    let next = || queue.lock().expect("no panic").next();
    let work = || {
        while let Some((name, plan)) = next() {
            let begun = Instant::now();
            // A panic must not end this worker, whose remaining plans might then be skipped.
            let result = catch_unwind(AssertUnwindSafe(|| run(&name, plan, &quorate, &etcd)))
                .unwrap_or_else(|_| Err(format!("=== {name}\nthe setup or cleanup panicked")));
            let verdict = if result.is_ok() { "passed" } else { "FAILED" };
            let seconds = begun.elapsed().as_secs();
            note(&format!("{SUITE}: {name} {verdict} after {seconds} s"));
            if let Err(report) = result {
                note(&report);
                let first = report.lines().nth(1).unwrap_or_default();
                failures
                    .lock()
                    .expect("no panic")
                    .push(format!("{name}: {first:.400}"));
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(work);
        }
    });
    let failures = failures.into_inner().expect("no panic");
    assert!(failures.is_empty(), "failed:\n{}", failures.join("\n"));
}

/// Runs one plan. The error is the report.
fn run(name: &str, plan: Plan, quorate: &Program, etcd: &Program) -> Outcome {
    let text = scenario::format(&plan);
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

    let logs = programs::target_folder().join("operator").join(name);
    let tails = world.save_logs(&logs);
    let file = logs.with_extension("txt");
    std::fs::write(&file, text).expect("the scenario is saved");
    Err(format!(
        "=== {name}\n{}\n--- steps\n{}\n{tails}\n--- full logs: {}\n--- to repeat: QUORATE_SCENARIO={} \
         scripts/test.sh operator::any -- --ignored\n",
        violations.join("\n"),
        world.journal.text(),
        logs.display(),
        file.display()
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
