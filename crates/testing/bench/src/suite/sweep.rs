//! Latency and CPU time of puts that arrive at random, from a low rate to etcd's saturation.

use super::trial::Metric::{Cpu, EventP50, EventP99, P50, P99};
use super::trial::Trial;
use crate::cluster::Cluster;
use crate::engine::{Plan, Until};
use crate::load::Watched;
use crate::report;
use crate::row::Goal::{Ratio, Value};
use crate::workload::{self, Options, Report, Workload};
use anyhow::{Context, Result};
use std::time::Duration;

const RATES: [f64; 6] = [100.0, 300.0, 1_000.0, 3_000.0, 6_000.0, 12_000.0];
const CLOUD_SYNC: Duration = Duration::from_millis(2);
const CLOUD_ROUND_TRIP: Duration = Duration::from_millis(1);
const SLOW_SYNC: Duration = Duration::from_millis(100);
const WATCHED_PUTS: Workload = Workload::Watch {
    watchers: 1,
    watch_connections: 1,
    watched: Watched::Prefix,
};

pub fn title(members: usize, rate: f64) -> String {
    format!("{}, {} puts/s", size(members), report::number(rate))
}

pub fn size(members: usize) -> &'static str {
    if members == 1 {
        "1 member"
    } else {
        "3 members"
    }
}

/// Three etcd members saturate two cores below the last rate.
pub fn default_rates(members: usize) -> &'static [f64] {
    &RATES[..RATES.len() - usize::from(members > 1)]
}

fn rates(trial: &Trial, members: usize) -> Vec<f64> {
    match &trial.settings.rates[..] {
        [] => default_rates(members).to_vec(),
        chosen => chosen.iter().copied().map(f64::from).collect(),
    }
}

pub fn local(trial: &mut Trial) -> Result<()> {
    let mut logarithms = Vec::new();
    for members in [1, 3] {
        let cluster = Cluster::start(trial.spec, trial.dir, members, false)?;
        for rate in rates(trial, members) {
            logarithms.push(point(trial, &cluster, rate)?.ln());
        }
    }
    let mean = logarithms.iter().sum::<f64>() / logarithms.len() as f64;
    trial
        .record("Geometric mean", P50.label(), mean.exp())
        .target(Ratio(0.55));
    Ok(())
}

pub fn cloud(trial: &mut Trial) -> Result<()> {
    // The median put of three members arrives at a follower, which forwards it.
    for (members, round_trips) in [(1, 0), (3, 2)] {
        let cluster = delayed(trial, members, CLOUD_SYNC)?;
        let least_ms = (CLOUD_SYNC + round_trips * CLOUD_ROUND_TRIP).as_secs_f64() * 1e3;
        for rate in rates(trial, members) {
            point(trial, &cluster, rate)?;
            if rate <= 1_000.0 {
                trial
                    .row(&title(members, rate), P50.label())
                    .target(Value(1.6 * least_ms));
            }
        }
    }
    Ok(())
}

pub fn slow_disks(trial: &mut Trial) -> Result<()> {
    let cluster = delayed(trial, 3, SLOW_SYNC)?;
    let options = options(trial, &cluster, RATES[0])?;
    let get = Workload::Range {
        serializable: false,
    };
    let (puts, gets) = with_sequential_client(&options, get, options.measure)?;
    let metrics = [P50, P99].map(|metric| (metric, Some(1.0)));
    trial.report(&title(3, RATES[0]), &puts, &metrics)?;
    trial.report("Sequential linearizable gets beside them", &gets, &metrics)
}

fn delayed(trial: &Trial, members: usize, sync: Duration) -> Result<Cluster> {
    let (spec, dir) = (trial.spec, trial.dir);
    slow_syncs::with(
        move |_| sync,
        || Cluster::start_relayed(spec, dir, members, CLOUD_ROUND_TRIP),
    )?
}

/// Measures one rate. Returns its median latency.
fn point(trial: &mut Trial, cluster: &Cluster, rate: f64) -> Result<f64> {
    let (title, options) = (
        title(cluster.servers().len(), rate),
        options(trial, cluster, rate)?,
    );
    let alone = workload::measure(random_puts(&options)?, &options.pids)?;
    trial.report(
        &title,
        &alone,
        &[P50, P99, EventP50, EventP99].map(|metric| (metric, Some(1.0))),
    )?;
    let (load, sequential) = with_sequential_client(&options, Workload::Put, trial.time(0.8))?;
    for report in [&load, &sequential] {
        trial.report(&title, report, &[])?;
    }
    for metric in [P50, P99] {
        let label = format!("sequential {}", metric.label());
        trial
            .record(&title, &label, metric.of(&sequential)?)
            .target(Ratio(1.0));
    }
    trial.report(&title, &alone, &[(Cpu, Some(0.7))])?;
    P50.of(&alone)
}

fn options(trial: &Trial, cluster: &Cluster, rate: f64) -> Result<Options> {
    // Puts the watcher and the sequential client on the leader.
    let mut target = cluster.target();
    target.endpoints.rotate_left(cluster.agreed_leader()?);
    Ok(Options {
        rate: Some(rate),
        value_bytes: 700,
        warmup: trial.time(0.1),
        measure: trial.time((300.0 / rate).max(1.5)),
        fill: false,
        ..trial.options(target, &cluster.pids())
    })
}

fn random_puts(options: &Options) -> Result<Plan> {
    Ok(Plan {
        has_random_arrivals: true,
        ..workload::plan(WATCHED_PUTS, options)?
    })
}

/// Returns the reports of the random puts, and of a client that waits for each response.
fn with_sequential_client(
    options: &Options,
    workload: Workload,
    measure: Duration,
) -> Result<(Report, Report)> {
    let client = Options {
        rate: None,
        clients: 1,
        connections: 1,
        measure,
        ..options.clone()
    };
    let plan = Plan {
        until: Until::Told,
        ..random_puts(options)?
    };
    let mut sequential = None;
    let load = workload::measure_during(plan, &options.pids, || {
        sequential = Some(workload::run(workload, &client)?);
        Ok(())
    })?;
    Ok((load, sequential.context("the load did not start")?))
}
