//! The simulated Kubernetes load: one long run, and the search for the most nodes sustained.

use super::trial::Metric::{Cpu, EventMax, Memory, P50, P99, Throughput};
use super::trial::{self, Trial};
use crate::cluster::Cluster;
use crate::load::kubernetes::{self, LAG_LIMIT, LATENCY_LIMIT, Simulation};
use crate::report::{self, number};
use crate::row::Goal::{Ratio, Value};
use crate::workload::Report;
use anyhow::Result;

pub const SUSTAINED: &str = "nodes sustained";

/// The node counts that a search may try: 507 to 412,000, which nearly fills the 8 GiB quota.
/// Three steps double the count.
fn ladder() -> Vec<u64> {
    let octave = |shift: u32| [260_000u64, 328_000, 412_000].map(|nodes| nodes >> shift);
    (0..10).rev().flat_map(octave).collect()
}

fn title(members: usize, period: std::time::Duration) -> String {
    let plural = if members == 1 { "" } else { "s" };
    format!(
        "{members} member{plural}, compaction every {} s",
        period.as_secs_f64()
    )
}

/// Resizes a store that holds the objects of `loaded` nodes, lets it settle, and runs the load.
fn step(trial: &Trial, cluster: &Cluster, loaded: u64, simulation: Simulation) -> Result<Report> {
    let options = trial.options(cluster.target(), &cluster.pids());
    kubernetes::resize(&options.target, loaded, simulation.nodes)?;
    trial.settle(&options.pids)?;
    eprintln!(
        "{} nodes, processes {:?}",
        number(simulation.nodes as f64),
        options.pids
    );
    simulation
        .run(&options)
        .inspect(|result| eprint!("{}", report::text(result)))
}

/// Runs the load long enough for deferred compression to compete with it.
pub fn largest(trial: &mut Trial) -> Result<()> {
    let (full, members) = (trial.settings.largest, trial.settings.members.into());
    let (nodes, compact_every) = (
        trial.size(full.nodes).max(100),
        trial.time(full.compact_every.as_secs_f64()),
    );
    let cluster = Cluster::start(trial.spec, trial.dir, members, true)?;
    let mut report = step(
        trial,
        &cluster,
        0,
        Simulation {
            nodes,
            compact_every,
            abort_early: true,
        },
    )?;
    let ((), deferred) = trial::cpu_s(&cluster.pids(), || trial.settle(&cluster.pids()))?;
    report.server_cpu_s = report.server_cpu_s.map(|cpu| cpu + deferred);
    // Overload is a result, not a failure of the benchmark.
    let errors: u64 = std::mem::take(&mut report.errors)
        .values()
        .map(|error| error.count)
        .sum();
    let title = format!(
        "{} nodes, {}",
        number(nodes as f64),
        title(members, compact_every)
    );
    trial.record(&title, "duration, s", report.seconds);
    trial
        .record(&title, "errors and aborts", errors as f64)
        .target(Value(0.0));
    let metrics = [Throughput, Cpu, P50, P99, EventMax, Memory].map(|metric| (metric, None));
    trial.report(&title, &report, &metrics)?;
    for (metric, limit) in [(P99, LATENCY_LIMIT), (EventMax, LAG_LIMIT)] {
        trial
            .row(&title, metric.label())
            .target(Value(limit.as_millis() as f64));
    }
    Ok(())
}

/// Searches for the most nodes sustained, starting from the last result of a similar server.
pub fn capacity(trial: &mut Trial, members: usize) -> Result<()> {
    let (settings, spec, is_quorate) = (trial.settings, trial.spec, trial.is_quorate());
    let (hints, goal) = match members {
        1 => (&settings.hint_1, Value(130_000.0)),
        _ => (&settings.hint_3, Ratio(4.0)),
    };
    let compact_every = trial.time(settings.search_period.as_secs_f64());
    let title = title(members, compact_every);
    let row = trial.row(&title, SUSTAINED).maximize().target(goal);
    let other_etcd = row
        .baseline()
        .filter(|_| !is_quorate)
        .map(|(_, spread)| spread);
    let previous = row.spread(&spec.name).or(other_etcd);
    let hint = previous.map_or(hints[usize::from(is_quorate)], |spread| {
        spread.median as u64
    });
    let mut ladder = ladder();
    if settings.quick {
        ladder.truncate(3);
    }
    let (cluster, mut loaded) = (Cluster::start(spec, trial.dir, members, true)?, 0);
    let most = search(&ladder, hint, |nodes| {
        let simulation = Simulation {
            nodes,
            compact_every,
            abort_early: true,
        };
        let report = step(
            trial,
            &cluster,
            std::mem::replace(&mut loaded, nodes),
            simulation,
        )?;
        Ok(kubernetes::is_sustained(&report))
    })?;
    trial.record(&title, SUSTAINED, most as f64);
    Ok(())
}

/// Finds a count that passes while the next one fails; 0 if the lowest fails.
fn search(ladder: &[u64], hint: u64, mut passes: impl FnMut(u64) -> Result<bool>) -> Result<u64> {
    let mut open = 0..ladder.len();
    let mut next = open
        .clone()
        .min_by_key(|&at| ladder[at].abs_diff(hint))
        .unwrap_or(0);
    let mut tries = 0usize;
    while !open.is_empty() {
        let (at, stride) = (next.clamp(open.start, open.end - 1), tries.clamp(1, 3));
        match passes(ladder[at])? {
            true => (open.start, next) = (at + 1, at + stride),
            false => (open.end, next) = (at, at.saturating_sub(stride)),
        }
        tries += 1;
    }
    Ok(ladder[..open.start].last().copied().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_finds_the_limit_from_any_hint_and_confirms_a_good_hint_in_two_steps() {
        let ladder = ladder();
        for limit in ladder.iter().copied().chain([0]) {
            for hint in [0, limit, 130_000, u64::MAX] {
                let mut steps = 0;
                let found = search(&ladder, hint, |nodes| {
                    steps += 1;
                    Ok(nodes <= limit)
                });
                assert_eq!(found.unwrap(), limit);
                assert!(hint != limit || steps <= 2);
            }
        }
    }
}
