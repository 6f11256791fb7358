//! Plays the same fault on etcd and on Quorate, and compares what their clients see.
//!
//! Both clusters run at the same time, so they meet the same noise from the machine. The clients are
//! in `clients/go/availability`. `docs/internals/testing.md` describes the rules and the variables.

mod compare;
mod deployment;
mod disks;
mod fleet;
mod inject;
mod observation;
mod runbooks;
mod scenario;
mod table;

use conformance::programs;
use conformance::suite::{self, note};
use deployment::Deployment;
use observation::Recording;
use scenario::Scenario;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, Instant};

type Outcome<T = ()> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Chance decides who wins an election, and which requests it catches. Even two clusters of etcd
/// therefore differ now and then, so a difference fails the test only if this many plays all show it.
const PLAYS: u64 = 3;

#[test]
fn common_faults_are_no_worse_than_with_etcd() {
    assert_passed(&run_all(numbered("common", scenario::regressions())));
}

#[test]
#[ignore = "each seed takes half a minute"]
fn random_faults_are_no_worse_than_with_etcd() {
    let seeds = (suite::seed()..).take(suite::number("QUORATE_SEEDS", 1) as usize);
    let scenarios = seeds.map(|seed| (format!("seed-{seed}"), Scenario::from_seed(seed)));
    assert_passed(&run_all(scenarios.collect()));
}

#[test]
#[ignore = "takes several minutes"]
fn documented_faults_are_no_worse_than_with_etcd() {
    let results = run_all(numbered("documented", scenario::documented()));
    if std::env::var_os("UPDATE_DOCS").is_some() {
        assert_eq!(results.first_plays.len(), scenario::documented().len());
        table::update_manual(&results.first_plays);
    }
    assert_passed(&results);
}

/// Names fixed scenarios, and selects those whose description contains `QUORATE_SCENARIO`.
fn numbered(prefix: &str, scenarios: Vec<Scenario>) -> Vec<(String, Scenario)> {
    let filter = std::env::var("QUORATE_SCENARIO").unwrap_or_default();
    let named = (1..)
        .map(|number| format!("{prefix}-{number}"))
        .zip(scenarios);
    named
        .filter(|(_, scenario)| scenario.to_string().contains(&filter))
        .collect()
}

/// One play of a scenario on both clusters.
struct Comparison {
    etcd: Recording,
    quorate: Recording,
}

#[derive(Default)]
struct Results {
    first_plays: Vec<(Scenario, Comparison)>,
    failures: Vec<String>,
}

fn assert_passed(results: &Results) {
    assert!(
        results.failures.is_empty(),
        "{}\nThe records and logs are in target/availability.",
        results.failures.join("\n")
    );
}

fn run_all(scenarios: Vec<(String, Scenario)>) -> Results {
    let outcomes = in_parallel(scenarios, 3, |(name, scenario)| run(name, scenario));

    let mut results = Results::default();
    for ((name, scenario), outcome) in outcomes {
        let problems = match outcome {
            Ok((first, problems)) => {
                results.first_plays.push((scenario, first));
                Vec::from_iter(problems).join("; ")
            }
            Err(error) => error.to_string(),
        };
        if !problems.is_empty() {
            results
                .failures
                .push(format!("{name} ({scenario}): {problems}"));
        }
    }
    results
}

/// Returns the first play, and the problems that all plays have in common.
fn run(name: &str, scenario: &Scenario) -> Outcome<(Comparison, BTreeSet<String>)> {
    let attempt = |number: u64| -> Outcome<_> {
        let name = format!("{name}.{number}");
        let logs = programs::target_folder().join("availability").join(&name);
        let comparison =
            play(scenario, &logs).inspect_err(|error| note(&format!("{name}: {error}")))?;
        let problems = judge(&name, scenario, &comparison);
        Ok((comparison, problems))
    };

    let (first, mut problems) = attempt(1)?;
    for number in 2..=suite::number("QUORATE_ROUNDS", PLAYS) {
        if !problems.is_empty() {
            problems = &problems & &attempt(number)?.1;
        }
    }
    Ok((first, problems))
}

/// On an overloaded machine both clusters fail alike, which must not count as a pass.
fn play(scenario: &Scenario, logs: &Path) -> Outcome<Comparison> {
    for _ in 0..PLAYS {
        let comparison = play_once(scenario, logs)?;
        // Noise cannot explain these.
        if let Some(violation) = comparison.quorate.safety_violations().next() {
            return Err(format!("{violation:?}").into());
        }
        if !comparison.etcd.is_overloaded() {
            return Ok(comparison);
        }
    }
    Err("the machine is too busy to measure; lower QUORATE_JOBS".into())
}

fn play_once(scenario: &Scenario, logs: &Path) -> Outcome<Comparison> {
    let programs = [programs::etcd_reference()?, programs::under_test()?];
    let started = concurrently(&programs, |program| Deployment::start(program, scenario));
    let deployments = started.into_iter().collect::<Outcome<Vec<_>>>()?;

    let sides = deployments.into_iter().zip(["etcd", "quorate"]);
    let mut recordings = concurrently(sides, |(side, name)| side.play(scenario, &logs.join(name)));
    Ok(Comparison {
        etcd: recordings.remove(0)?,
        quorate: recordings.remove(0)?,
    })
}

/// Prints every case in which etcd did better, and returns those without a reason.
fn judge(name: &str, scenario: &Scenario, comparison: &Comparison) -> BTreeSet<String> {
    let Comparison { etcd, quorate } = comparison;
    let mut lines = vec![format!("{name} ({scenario})")];

    let mut problems = BTreeSet::from_iter(quorate.contradictions());
    if !problems.is_empty() {
        lines.extend(problems.iter().cloned());
        lines.extend(quorate.status.text.lines().map(|line| format!("| {line}")));
    }

    for difference in compare::compare(&etcd.observe(), &quorate.observe()) {
        let key = &difference.key;
        let figure = format!("{:?} {} {:?}", key.client, key.operation, key.measure);
        let reason = difference.reason(scenario);
        lines.push(format!(
            "{figure}: etcd {}, Quorate {} ({})",
            difference.etcd,
            difference.quorate,
            reason.unwrap_or("UNEXPLAINED")
        ));
        if reason.is_none() {
            problems.insert(figure);
        }
    }
    note(&lines.join("\n    "));
    problems
}

/// Calls `work` for each item on a thread of its own, and returns the results in order.
/// Works on `QUORATE_JOBS` items at a time. Returns them in their order, each with its result.
fn in_parallel<T: Send, R: Send>(
    items: Vec<T>,
    default_jobs: u64,
    work: impl Fn(&T) -> R + Sync,
) -> Vec<(T, R)> {
    let jobs = suite::number("QUORATE_JOBS", default_jobs);
    assert!(jobs > 0 && !items.is_empty(), "nothing to run");

    let queue = Mutex::new(items.into_iter().enumerate());
    let next = || queue.lock().expect("no panic").next();
    let results = concurrently(0..jobs, |_| {
        let taken = std::iter::from_fn(next);
        let done = taken.map(|(index, item)| (index, work(&item), item));
        done.collect::<Vec<_>>()
    });
    let mut results: Vec<_> = results.into_iter().flatten().collect();
    results.sort_by_key(|(index, ..)| *index);
    let in_order = results.into_iter();
    in_order.map(|(_, result, item)| (item, result)).collect()
}

fn concurrently<T: Send, R: Send>(
    items: impl IntoIterator<Item = T>,
    work: impl Fn(T) -> R + Sync,
) -> Vec<R> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = items
            .into_iter()
            .map(|item| scope.spawn(|| work(item)))
            .collect();
        threads
            .into_iter()
            .map(|thread| thread.join().expect("no panic"))
            .collect()
    })
}

fn millis(count: i64) -> Duration {
    Duration::from_millis(count.try_into().expect("not negative"))
}

fn sleep_until(time: Instant) {
    std::thread::sleep(time.saturating_duration_since(Instant::now()));
}
