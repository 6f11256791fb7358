//! The loads that users have: TLS on every connection, values of kilobytes, and all that Kubernetes
//! asks for at once.
//!
//! These loads write gigabytes, so each run has a new cluster. Its warm-up is long: a new member
//! first makes the files of its log, which an old one reuses.

use crate::cluster::Cluster;
use crate::compare::{Run, order, say};
use crate::figures::{Figure, Metric};
use crate::load::keys::{Content, KEYS_PER_PREFIX};
use crate::members;
use crate::workload::{self, Options, Report, Workload};
use anyhow::{Context, Result};

/// The figures, in the order of the runs.
pub const FIGURES: [Figure; 3] = [
    Figure {
        name: TXN_PUT,
        title: "transactions of 5 KB over TLS, 64 clients",
        bars: &[(Metric::CpuPerOp, 0.25)],
        limits: &[],
    },
    Figure {
        name: KUBERNETES,
        title: "Kubernetes over TLS: updates of pods, 100 watchers, lists, compactions",
        bars: &[(Metric::CpuPerOp, 0.25)],
        limits: &[],
    },
    members::EDGE_FIGURES[0],
];

const TXN_PUT: &str = "txn-put";
const KUBERNETES: &str = "kubernetes";
/// The figures that [`measure`] knows. [`members`] measures the other one.
pub(crate) const OWN: [&str; 2] = [TXN_PUT, KUBERNETES];

const CLIENTS: u32 = 64;
const CONNECTIONS: u32 = 6;
const TXN_VALUE_BYTES: usize = 5_000;
/// Three API servers that each watch 33 kinds of resources, and one more watcher.
const WATCHERS: u32 = 100;
const API_SERVERS: u32 = 3;
/// The period of the compactions in units of the usual measured time, which is 5 s.
const PERIOD_FACTOR: u32 = 6;

const METRICS: [Metric; 7] = [
    Metric::Throughput,
    Metric::CpuPerOp,
    Metric::LatencyP50,
    Metric::LatencyP99,
    Metric::EventP50,
    Metric::EventP99,
    Metric::Memory,
];

/// Measures one of [`OWN`] on both sides.
pub(crate) fn measure(run: &mut Run<'_>, figure: &'static str) -> Result<()> {
    for repeat in 0..run.settings.repeats {
        for side in order(repeat) {
            let name = &run.settings.servers[side].name;
            let report = once(run, figure, side).with_context(|| format!("{name}: {figure}"))?;
            say(&format!(
                "{name} {figure}: {:.0}/s, {:.1} us CPU of all members each, generator {:.2} us",
                report.ops_per_s,
                report.server_cpu_us_per_op.unwrap_or(0.0),
                report.generator_cpu_us_per_op
            ));
            run.note_errors(figure, side, &report);
            run.others.extend(report.others_cores);
            run.sample_each(figure, &METRICS, side, &report);
        }
    }
    Ok(())
}

fn once(run: &mut Run<'_>, figure: &str, side: usize) -> Result<Report> {
    let (settings, sizes) = (run.settings, run.settings.sizes);
    let spec = &settings.servers[side];
    let cluster = Cluster::found_with_tls(spec, &settings.dir, settings.members)?;
    let options = Options {
        clients: CLIENTS,
        connections: CONNECTIONS,
        ..members::options(settings, &cluster, sizes.keys, sizes.key_bytes)
    };
    if figure == TXN_PUT {
        let options = Options {
            value_bytes: TXN_VALUE_BYTES,
            warmup: sizes.measure * 2,
            measure: sizes.measure * 2,
            ..options
        };
        return workload::run(Workload::TxnPut, &options);
    }
    // The warm-up makes the history that the compaction in the measured period drops.
    let period = sizes.measure * PERIOD_FACTOR;
    let mut options = Options {
        content: Content::Pods,
        warmup: period,
        measure: period,
        ..options
    };
    let prefixes = (sizes.keys / KEYS_PER_PREFIX / u64::from(API_SERVERS)).max(1);
    options.keys.count = prefixes * KEYS_PER_PREFIX;
    let workload = Workload::Kubernetes {
        watchers: WATCHERS.min(prefixes as u32 * API_SERVERS + 1),
        connections: API_SERVERS,
        compact_every: period,
    };
    let report = workload::run(workload, &options)?;
    // A server whose watchers lag has not done all the work that its CPU time is divided by.
    let due = report.ops.saturating_sub(report.conflicts) * u64::from(API_SERVERS);
    if report.events < due / 10 * 9 {
        let (name, events) = (&spec.name, report.events);
        run.notes.push(format!(
            "{name}: {figure}: the watchers got only {events} of {due} events in time"
        ));
    }
    Ok(report)
}
