//! Runs simulated clusters and checks their histories: one seed, or the fixed set of a CI run.
//!
//! This is the edge of the simulator and its only part that reads a clock, to draw fresh seeds and
//! to report the speed.
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "the edge draws fresh seeds from the time and starts itself again to compare hashes"
)]

use std::collections::BTreeMap;
use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use clap::{Parser, ValueEnum as _};
use sim::plan::{Options, Theme};
use sim::world::{self, Run};

/// Simulates clusters of real members in one thread, in virtual time.
#[derive(Parser)]
struct Args {
    /// The first seed; everything random follows from it.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// How many seeds to run, one after the other.
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// Simulated length of the phase with faults.
    #[arg(long, default_value_t = 200)]
    seconds: u64,
    /// Number of members; drawn from the seed if not given.
    #[arg(long)]
    members: Option<usize>,
    /// Main subject of the worlds.
    #[arg(long, value_enum, default_value_t)]
    theme: Theme,
    /// Only clusters of two members and a witness, also with --ci.
    #[arg(long, conflicts_with_all = ["theme", "members"])]
    witness: bool,
    /// Without faults.
    #[arg(long)]
    calm: bool,
    /// Print what clients saw, and all revisions.
    #[arg(long)]
    history: bool,
    /// Print the hash of the trace and nothing else.
    #[arg(long)]
    hash: bool,
    /// Seeds of all themes, and some seeds twice.
    #[arg(long)]
    ci: bool,
    /// With --ci, the simulated days.
    #[arg(long, default_value_t = CI_DAYS)]
    days: u64,
    /// With --ci, use new seeds instead of the fixed ones. The search continues after a liveness
    /// failure, and exits with 3 if it finds no other.
    #[arg(long)]
    fresh: bool,
}

/// Worlds of `--ci`, which simulate at least [`CI_DAYS`]. New seeds belong to `--fresh`, so that a
/// change is judged by itself and not by bugs that a new seed finds elsewhere.
const CI_SEEDS: [(Theme, u64); 10] = [
    (Theme::Any, 2_100),
    (Theme::Rot, 300),
    (Theme::Etcd, 150),
    (Theme::Members, 800),
    (Theme::Snapshots, 600),
    (Theme::Leases, 300),
    (Theme::Rollback, 300),
    (Theme::Disks, 100),
    (Theme::Capacity, 150),
    (Theme::Histories, 100),
];
const CI_DAYS: u64 = 10;
/// Seeds run twice, and seeds run again in another process, to compare their traces.
const CI_TWICE: u64 = 20;
const CI_OTHER_PROCESS: u64 = 3;

fn main() -> ExitCode {
    let mut args = Args::parse();
    if args.witness {
        args.theme = Theme::Witness;
    }
    let result = if args.ci { ci(&args) } else { some(&args) };
    result.unwrap_or_else(|why| {
        eprintln!("{why}");
        ExitCode::FAILURE
    })
}

/// Simulated time, speed and faults of all runs.
#[derive(Default)]
struct Totals {
    simulated_us: u64,
    /// Simulated microseconds and real time, by the number of members.
    by_size: BTreeMap<usize, (u64, Duration)>,
    /// Count of each fault.
    faults: BTreeMap<&'static str, u64>,
    /// Snapshots installed by members.
    installed: u64,
    liveness_failures: usize,
}

impl Totals {
    fn add(&mut self, run: &Run, took: Duration) {
        self.simulated_us += run.simulated_us;
        self.installed += run.snapshots.1;
        self.liveness_failures += usize::from(run.is_liveness_failure);
        for (kind, count) in &run.faults {
            *self.faults.entry(kind).or_default() += count;
        }
        let (simulated_us, real) = self.by_size.entry(run.members).or_default();
        *simulated_us += run.simulated_us;
        *real += took;
    }
}

fn ci(args: &Args) -> Result<ExitCode, String> {
    let first = if args.fresh {
        SystemTime::now()
            .duration_since(SystemTime::UNIX_EPOCH)
            .map_or(1, |since| since.as_secs() * 10_000)
    } else {
        1
    };
    println!("seeds from {first}");
    let mut worlds = Vec::new();
    for (theme, count) in CI_SEEDS {
        let count = count * args.days / CI_DAYS;
        worlds.extend((first..first + count).map(|seed| (theme, seed)));
    }
    if args.witness {
        // Counts only the time with faults.
        let count = (args.days * 24 * 3600).div_ceil(args.seconds.max(1));
        worlds = (first..first + count)
            .map(|seed| (Theme::Witness, seed))
            .collect();
    }
    let began = Instant::now();
    let totals = all(args, &worlds)?;
    let took = began.elapsed();
    for seed in 1..=CI_TWICE {
        let (first, second) = (run(args, seed).trace_hash, run(args, seed).trace_hash);
        if first != second {
            return Err(format!(
                "seed {seed}: two runs, two traces: {first:016x} and {second:016x}"
            ));
        }
    }
    for seed in 1..=CI_OTHER_PROCESS {
        let (here, there) = (
            format!("{:016x}", run(args, seed).trace_hash),
            elsewhere(args, seed)?,
        );
        if here != there {
            return Err(format!(
                "seed {seed}: this process saw {here}, another {there}"
            ));
        }
    }
    let seconds = totals.simulated_us / 1_000_000;
    let wanted = args.days * 24 * 3600;
    if seconds < wanted {
        return Err(format!(
            "only {seconds} of {wanted} seconds were simulated; there must be more seeds"
        ));
    }
    let faults: Vec<String> = totals
        .faults
        .iter()
        .map(|(kind, count)| format!("{count} {kind}"))
        .collect();
    let size = if args.witness { 2 } else { 3 };
    let (simulated_us, real) = totals.by_size.get(&size).copied().unwrap_or_default();
    println!(
        "{} worlds, {:.1} simulated days in {:.0} s; {size} members with faults: {:.0} simulated seconds per second and core; {CI_TWICE} \
         seeds twice with the same trace, {CI_OTHER_PROCESS} in another process\n{} snapshots installed; {}",
        worlds.len(),
        seconds as f64 / 86_400.0,
        took.as_secs_f64(),
        simulated_us as f64 / 1e6 / real.as_secs_f64(),
        totals.installed,
        faults.join(", ")
    );

    let failed = totals.liveness_failures;
    println!("{} passed, {failed} failed", worlds.len() - failed);
    Ok(ExitCode::from(if failed == 0 { 0 } else { 3 }))
}

/// Runs all worlds, on one thread per core, until one fails.
fn all(args: &Args, worlds: &[(Theme, u64)]) -> Result<Totals, String> {
    let next = AtomicUsize::new(0);
    let state: Mutex<(Totals, Option<String>)> = Mutex::default();
    let locked = || state.lock().unwrap_or_else(PoisonError::into_inner);
    let work = || {
        while let Some((theme, seed)) = worlds.get(next.fetch_add(1, Ordering::Relaxed)) {
            let began = Instant::now();
            let judged = one(args, *theme, *seed);
            match judged {
                Ok(run) => locked().0.add(&run, began.elapsed()),
                Err(why) => {
                    locked().1.get_or_insert(why);
                    next.store(worlds.len(), Ordering::Relaxed);
                }
            }
        }
    };
    let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get());
    std::thread::scope(|scope| {
        (0..cores).for_each(|_| drop(scope.spawn(work)));
    });
    let (totals, failure) = state.into_inner().unwrap_or_else(PoisonError::into_inner);
    failure.map_or(Ok(totals), Err)
}

/// The hash of a seed's trace, from a run in another process.
fn elsewhere(args: &Args, seed: u64) -> Result<String, String> {
    let program = std::env::current_exe().map_err(|why| format!("where am I: {why}"))?;
    let output = Command::new(program)
        .args([
            "--hash",
            "--seed",
            &seed.to_string(),
            "--seconds",
            &args.seconds.to_string(),
        ])
        .args(args.witness.then_some("--witness"))
        .output()
        .map_err(|why| format!("cannot run another process: {why}"))?;
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Runs seeds one after the other until one fails.
fn some(args: &Args) -> Result<ExitCode, String> {
    for seed in args.seed..args.seed.saturating_add(args.seeds) {
        let began = Instant::now();
        let run = one(args, args.theme, seed)?;
        if args.hash {
            println!("{:016x}", run.trace_hash);
        } else {
            tell(seed, &run, began);
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs one seed and checks its history.
fn one(args: &Args, theme: Theme, seed: u64) -> Result<Run, String> {
    let run = std::panic::catch_unwind(|| run_about(args, theme, seed))
        .map_err(|_| format!("seed {seed} FAILED with a panic, in theme {theme:?}"))?;
    let violations = sim::checker::check(&run.history);
    if args.history {
        for (number, op) in run.history.ops.iter().enumerate() {
            println!("{number} {op:?}");
        }
        for revision in &run.history.log {
            println!("{revision:?}");
        }
    }
    if run.failure.is_none() && violations.is_empty() {
        return Ok(run);
    }
    let about = theme.to_possible_value();
    let about = about.as_ref().map_or("any", |value| value.get_name());
    let mut told = format!(
        "seed {seed} FAILED; run it again with: quorate-sim --theme {about} --seed {seed} --seconds {}\n",
        args.seconds
    );
    for violation in violations.iter().take(5) {
        told += &format!("violation: {violation}\n");
    }
    if let Some(failure) = &run.failure {
        told += &format!("{}\nfailure: {failure}\n", run.tail);
    }

    // Stopping here would hide the safety failures of the remaining seeds.
    if args.ci && args.fresh && run.is_liveness_failure && violations.is_empty() {
        println!("LIVENESS {told}");
        return Ok(run);
    }
    Err(told)
}

fn run(args: &Args, seed: u64) -> Run {
    run_about(args, args.theme, seed)
}

fn run_about(args: &Args, theme: Theme, seed: u64) -> Run {
    world::run(&Options {
        seed,
        seconds: args.seconds,
        members: args.members,
        faults: !args.calm,
        theme,
    })
}

fn tell(seed: u64, run: &Run, began: Instant) {
    let seconds = run.simulated_us as f64 / 1e6;
    let faults: Vec<String> = run
        .faults
        .iter()
        .map(|(kind, count)| format!("{count} {kind}"))
        .collect();
    println!(
        "seed {seed}: trace {:016x}, {seconds:.0} simulated seconds ({:.0} per second), {} calls, {} watches, {} revisions, \
         {} snapshots sent, {} installed; {}",
        run.trace_hash,
        seconds / began.elapsed().as_secs_f64(),
        run.history.ops.len(),
        run.history.watches.len(),
        run.history.log.len(),
        run.snapshots.0,
        run.snapshots.1,
        if faults.is_empty() {
            "no faults".to_owned()
        } else {
            faults.join(", ")
        },
    );
}
