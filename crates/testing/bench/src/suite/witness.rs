//! Two members and a distant witness: failover times, and the cost while both are healthy.

use super::recovery::BLOCKED;
use super::trial::Metric::{Cpu, P50};
use super::trial::{self, Trial};
use crate::cluster::Cluster;
use crate::relay::Relay;
use crate::row::Goal::{Ratio, Value};
use crate::servers::Server;
use crate::workload::{self, Options, Workload};
use anyhow::{Result, ensure};
use std::process::Command;
use std::time::{Duration, Instant};

const ROUND_TRIP: Duration = Duration::from_millis(50);

pub(crate) fn run(trial: &mut Trial) -> Result<()> {
    let (store, healthy) = (trial.server("")?, pair(trial)?);
    let _route = add(trial, &healthy, &store)?;
    let requests = || gauges(&healthy, "quorate_witness_requests_total");
    let (start, before) = (Instant::now(), requests()?);
    for _ in 0..trial.settings.pairs {
        for (is_leader, is_cut) in [(true, false), (false, false), (true, true), (false, true)] {
            failover(trial, &store, is_leader, is_cut)?;
        }
        overhead(trial, &store)?;
    }
    std::thread::sleep(trial.time(125.0).saturating_sub(start.elapsed()));
    let after = requests()?;
    let most = (after[0] - before[0]).max(after[1] - before[1]);
    let rate = most * 60.0 / start.elapsed().as_secs_f64();
    let row = trial.record("Healthy", "witness requests per member and minute", rate);
    row.target(Value(2.0));
    Ok(())
}

fn failover(trial: &mut Trial, store: &Server, is_leader: bool, is_cut: bool) -> Result<()> {
    let (mut cluster, fault) = match is_cut {
        true => (
            Cluster::start_relayed(trial.spec, trial.dir, 2, Duration::ZERO)?,
            "cut off",
        ),
        false => (pair(trial)?, "killed"),
    };
    let route = add(trial, &cluster, store)?;
    let (victim, role) = match is_leader {
        true => (cluster.agreed_leader()?, "Leader"),
        false => (cluster.follower()?, "Follower"),
    };
    let options = trial.options(cluster.target_without(Some(victim)), &[]);
    let report = trial.probe(options, 0.3, Duration::ZERO, || {
        if is_cut {
            route.block(cluster.pids()[victim]);
            cluster.cut(0, 1);
        } else {
            cluster.kill(victim)?;
        }
        let is_alone = || trial::gauge(&cluster.servers()[1 - victim], "quorate_witness_alone");
        trial::until("the takeover", || Ok(is_alone()? == 1.0))?;
        cluster.wait_writes(Some(victim))
    })?;
    ensure!(report.ops > 0, "no put succeeded around the failover");
    let row = trial.record(&format!("{role} {fault}"), BLOCKED, report.gap_ms_max);
    row.target(Value(3_000.0));
    Ok(())
}

/// Loads two clusters at once, and gives the witness to each in turn. The geometric means cancel
/// both the machine's drift and the differences between processes.
fn overhead(trial: &mut Trial, store: &Server) -> Result<()> {
    let (clusters, mut turns) = ([pair(trial)?, pair(trial)?], Vec::new());
    for cluster in &clusters {
        let _route = add(trial, cluster, store)?;
        // With equal rates, one cluster's puts would always come just before the other's.
        let loads = clusters.iter().zip([499.0, 501.0]);
        let loads = loads.map(|(cluster, rate)| Options {
            rate: Some(rate),
            measure: trial.time(10.0),
            ..trial.options(cluster.target(), &cluster.pids())
        });
        turns.push(trial::concurrently(loads, |options| {
            let report = workload::run(Workload::Put, &options)?;
            ensure!(report.succeeded(), "puts failed: {:?}", report.errors);
            Ok(report)
        })?);
        command(trial, cluster, &["remove"])?;
    }
    for metric in [P50, Cpu] {
        let with = (metric.of(&turns[0][0])? * metric.of(&turns[1][1])?).sqrt();
        let without = (metric.of(&turns[0][1])? * metric.of(&turns[1][0])?).sqrt();
        let row = trial.record("500 puts/s", metric.label(), with);
        row.add("no witness", without).target(Ratio(1.03));
    }
    Ok(())
}

fn pair(trial: &Trial) -> Result<Cluster> {
    Cluster::start(trial.spec, trial.dir, 2, false)
}

/// Adds a witness, and waits until either member may fail. Returns their route to the store.
fn add(trial: &Trial, cluster: &Cluster, store: &Server) -> Result<Relay> {
    let route = Relay::start(0, store.endpoint(), ROUND_TRIP / 2)?;
    let url = format!("etcd://127.0.0.1:{}/{}", route.port, cluster.pids()[0]);
    command(trial, cluster, &["add", &url])?;
    trial::until("the witness", || {
        Ok(gauges(cluster, "quorate_witness_ready").is_ok_and(|ready| ready == [1.0; 2]))
    })?;
    Ok(route)
}

fn command(trial: &Trial, cluster: &Cluster, args: &[&str]) -> Result<String> {
    let endpoints = format!("--endpoints={}", cluster.target().endpoints.join(","));
    let mut command = Command::new(trial.spec.program()?);
    trial::output(command.env_clear().arg("witness").args(args).arg(endpoints))
}

fn gauges(cluster: &Cluster, name: &str) -> Result<Vec<f64>> {
    let servers = cluster.servers().iter();
    servers.map(|server| trial::gauge(server, name)).collect()
}
