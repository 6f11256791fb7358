//! Three members when idle and saturated, and under etcd's own `benchmark` tool.

use super::recovery;
use super::trial::Metric::{Cpu, P50, P99, Throughput};
use super::trial::{self, Trial};
use crate::cluster::Cluster;
use crate::row::Goal::{Ratio, Value};
use crate::workload::{self, Options, Workload};

use anyhow::{Context, Result, ensure};
use std::process::Command;

/// Quorate's longest time between checkpoints.
const CHECKPOINT_S: f64 = 5.0;

pub const SATURATED: &str = "256 B puts, 512 clients";
pub const READS: &str = "Linearizable gets, 512 clients";
pub const KILL: &str = "`kill -9` of the leader";

pub fn rates(trial: &mut Trial) -> Result<()> {
    let mut cluster = trial.cluster()?;
    let pids = cluster.pids();
    let mut options = trial.options(cluster.target(), &pids);
    trial.sleep(2.0);
    let idle = trial::idle_cores(&pids, trial.time(CHECKPOINT_S))?;
    trial
        .record("Idle", "CPU, ms/s", idle * 1e3)
        .target(Ratio(0.4));
    let leader = trial.options(cluster.target_of(cluster.agreed_leader()?), &pids);
    lone_put(trial, &leader, 1.0)?;
    (options.clients, options.connections, options.measure) = (512, 18, trial.time(3.0));
    let metrics = [
        (Throughput, None),
        (Cpu, Some(0.7)),
        (P50, Some(1.0)),
        (P99, Some(1.0)),
    ];
    trial.run(SATURATED, Workload::Put, &options, &metrics)?;
    (options.keys.count, options.measure) = (trial.size(10_000), trial.time(1.5));
    trial::load(&options)?;
    let get = Workload::Range {
        serializable: false,
    };
    trial.run(READS, get, &options, &[(Throughput, Some(2.0))])?;
    let (_, blocked) = recovery::failover(trial, &mut cluster, Cluster::kill)?;
    trial
        .record(KILL, recovery::BLOCKED, blocked)
        .target(Ratio(1.0))
        .target(Value(1500.0));
    Ok(())
}

/// Measures the puts of a single client to the leader.
pub fn lone_put(trial: &mut Trial, options: &Options, target: f64) -> Result<()> {
    let options = Options {
        clients: 1,
        connections: 1,
        warmup: trial.time(0.2),
        measure: trial.time(1.5),
        ..options.clone()
    };
    let metrics = [(P50, Some(target)), (P99, Some(1.0))];
    trial.run("256 B puts, one client", Workload::Put, &options, &metrics)
}

pub fn txn_put(trial: &mut Trial) -> Result<()> {
    let cluster = Cluster::start(trial.spec, trial.dir, 3, true)?;
    let (pids, total) = (cluster.pids(), trial.size(20_000));
    let mut tool = Command::new(
        trial
            .settings
            .benchmark
            .as_ref()
            .context("no --benchmark")?,
    );
    tool.args([
        "txn-put",
        "--clients=64",
        "--conns=6",
        "--val-size=5000",
        "--precise",
    ])
    .args([
        format!("--total={total}"),
        format!("--key-space-size={total}"),
    ])
    .args(["--endpoints", &cluster.target().endpoints.join(",")])
    // The tool ignores the first flag without the second.
    .args(["--insecure-skip-tls-verify", "--cacert"])
    .arg(
        cluster.servers()[0]
            .data_dir()
            .join("fixtures/client/cert.pem"),
    );
    let (text, cpu) = trial::cpu_s(&pids, || {
        let text = trial::output(&mut tool)?;
        trial.settle(&pids).map(|()| text)
    })?;
    let written = workload::revision(&cluster.target())? - 1;
    ensure!(
        written == total as i64,
        "{written} of {total} transactions were applied: {text}"
    );
    let title = "5 KB transactions, TLS";
    trial
        .record(
            title,
            Throughput.label(),
            trial::number_after(&text, "Requests/sec:")?,
        )
        .maximize();
    trial
        .record(title, Cpu.label(), cpu * 1e6 / total as f64)
        .target(Ratio(0.3));
    for (metric, label) in [(P50, " 50% in"), (P99, " 99% in")] {
        trial
            .record(
                title,
                metric.label(),
                trial::number_after(&text, label)? * 1e3,
            )
            .target(Ratio(1.0));
    }
    Ok(())
}
