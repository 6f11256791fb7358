//! Restarts, failover, member replacement, compaction and migration.

use super::rates;
use super::trial::Metric::{Memory, P99, Stall};
use super::trial::{self, Trial, mib};
use crate::cluster::Cluster;
use crate::engine::DRAIN;
use crate::report::number;
use crate::row::Goal::{Ratio, Value};
use crate::servers::Server;
use crate::workload::{self, Options};
use anyhow::{Result, ensure};
use std::time::{Duration, Instant};

pub const BLOCKED: &str = "writes blocked, ms";
const READY: &str = "start to first read, ms";

/// One member: a lone put, then the memory and restart of a large store.
pub fn single(trial: &mut Trial) -> Result<()> {
    let mut server = trial.server("")?;
    let options = Options {
        keys: trial.many_keys(),
        ..trial.options_for(&server)
    };
    rates::lone_put(trial, &options, 0.5)?;
    trial::load(&options)?;
    trial.wait_idle(&options.pids)?;
    let title = format!("{} keys", number(options.keys.count as f64));
    trial
        .record(&title, Memory.label(), mib(server.usage()?.rss))
        .target(Ratio(0.3));
    trial
        .record(&title, READY, server.restart()?.as_secs_f64() * 1e3)
        .target(Ratio(0.5));
    Ok(())
}

/// Ends the leader while puts go to the other members. Returns its index, and the longest time in
/// milliseconds without an acknowledged put.
pub fn failover(
    trial: &Trial,
    cluster: &mut Cluster,
    end: fn(&mut Cluster, usize) -> Result<()>,
) -> Result<(usize, f64)> {
    let leader = cluster.agreed_leader()?;
    let options = trial.options(cluster.target_without(Some(leader)), &[]);
    // Puts that were lost with the leader are not awaited.
    let report = trial.probe(options, 0.3, Duration::ZERO, || {
        end(cluster, leader)?;
        cluster.wait_writes(Some(leader))
    })?;
    ensure!(report.ops > 0, "no put succeeded around the failover");
    Ok((leader, report.gap_ms_max))
}

pub fn replace(trial: &mut Trial) -> Result<()> {
    let mut cluster = trial.cluster()?;
    let (leader, blocked) = failover(trial, &mut cluster, Cluster::stop)?;
    trial
        .record("Graceful stop of the leader", BLOCKED, blocked)
        .target(Value(100.0));
    cluster.start_again(leader)?;
    let follower = cluster.follower()?;
    let options = Options {
        keys: trial.many_keys(),
        ..trial.options(cluster.target_without(Some(follower)), &[])
    };
    // Single puts make the log long enough for etcd to send a snapshot.
    workload::fill(&options)?;
    trial.settle(&cluster.pids())?;
    let (title, mut took) = ("Replacing a member", Duration::ZERO);
    let report = trial.probe(options, 3.0, DRAIN, || {
        cluster.replace(follower).map(|time| took = time)
    })?;
    trial
        .record(title, READY, took.as_secs_f64() * 1e3)
        .target(Ratio(0.5));
    trial.report(title, &report, &[(P99, None), (Stall, Some(0.5))])
}

pub fn compaction(trial: &mut Trial) -> Result<()> {
    let server = trial.server("")?;
    let options = Options {
        keys: trial.many_keys(),
        ..trial.options_for(&server)
    };
    trial.report(
        "Loading",
        &workload::fill(&options)?,
        &[(P99, None), (Stall, Some(0.5))],
    )?;
    trial::load(&options)?;
    trial.settle(&options.pids)?;
    let mut took = Duration::ZERO;
    let report = trial.probe(options, 3.0, DRAIN, || {
        let start = Instant::now();
        workload::compact(&server.target()).map(|()| took = start.elapsed())
    })?;
    trial.record("Compaction", "duration, s", took.as_secs_f64());
    trial.report("Compaction", &report, &[(P99, None), (Stall, Some(0.33))])
}

/// etcd restarts with a large store; then Quorate starts on the same directory.
pub fn migration(trial: &mut Trial) -> Result<()> {
    let mut server = Server::start(&trial.etcd()?, trial.dir)?;
    let options = Options {
        keys: trial.many_keys(),
        ..trial.options_for(&server)
    };
    workload::fill(&options)?;
    for spec in [trial.etcd()?, trial.spec.clone()] {
        rustix::fs::sync();
        server.switch_to(spec.clone());
        let ready = server.restart()?.as_secs_f64() * 1e3;
        for (metric, value, target) in [
            (READY, ready, 2.0),
            ("peak memory, MiB", mib(server.usage()?.rss_max), 1.0),
        ] {
            trial
                .row("Start on etcd's data", metric)
                .add(&spec.name, value)
                .target(Ratio(target));
        }
        ensure!(workload::filled(&options)?, "{} lacks keys", spec.name);
    }
    Ok(())
}
