//! `quorate trial` beside etcd: its lag, its cost for etcd, and its memory.

use super::trial::{self, Metric, Trial, gauge, mib};
use crate::cluster::Cluster;
use crate::engine::Target;
use crate::load::messages;
use crate::row::Goal::{Ratio, Value};
use crate::servers::{MemberConfig, Server};
use crate::transport::http2::Method;
use crate::workload::{self, Options, Workload};
use anyhow::Result;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

pub(crate) fn run(bench: &mut Trial) -> Result<()> {
    for members in [3, 1] {
        lag_and_cpu(bench, members)?;
    }
    if bench.round == 1 {
        memory(bench)?;
    }
    Ok(())
}

/// Starts a trial, and waits until its comparisons are over.
fn attach(bench: &Trial, source: &Target, flags: &str, ready: &str) -> Result<Server> {
    let spec = bench.spec.with(&format!(
        "trial --dir={{dir}} --listen-metrics=127.0.0.1:{{client}} --endpoints={} {flags}",
        source.endpoints.join(",")
    ));
    let copy = Server::launch(&spec, bench.dir, MemberConfig::founders(1)?.remove(0))?;
    trial::until("the trial", || {
        Ok(gauge(&copy, ready).is_ok_and(|value| value > 0.0))
    })?;
    Ok(copy)
}

fn lag_and_cpu(bench: &mut Trial, members: usize) -> Result<()> {
    let title = format!("2,000 puts/s, {members}-member etcd");
    let cluster = Cluster::start(&bench.etcd()?, bench.dir, members, false)?;
    let options = Options {
        rate: Some(2_000.0),
        fill: false,
        ..bench.options(cluster.target(), &cluster.pids())
    };
    let cpu = || Metric::Cpu.of(&workload::run(Workload::Put, &options)?);

    // The baseline runs before and after, because etcd's database grows.
    let before = cpu()?;
    let backups = "--backup-url={dir}-backups";
    let copy = attach(
        bench,
        &cluster.target(),
        backups,
        "quorate_backup_restorable_revision",
    )?;
    let (attached, lag) = (cpu()?, lag_p99(&options, &copy)?);
    drop(copy);
    let alone = (before + cpu()?) / 2.0;
    bench
        .record(&title, "etcd's CPU, µs/op", attached)
        .add("no trial", alone)
        .target(Ratio(1.15));
    bench
        .record(&title, "lag p99, ms", lag.as_secs_f64() * 1e3)
        .target(Value(1_000.0));
    Ok(())
}

/// Times probes from their acknowledgement until the copy has them, to within about 10 ms.
fn lag_p99(options: &Options, copy: &Server) -> Result<Duration> {
    let (mut client, options) = (workload::client(&options.target)?, options.clone());
    let load = std::thread::spawn(move || workload::run(Workload::Put, &options));
    let (mut waiting, mut lags) = (VecDeque::new(), Vec::new());
    while !load.is_finished() || !waiting.is_empty() {
        if !load.is_finished() {
            let response = client.call(Method::Put, |out| messages::put(out, b"probe", b""))?;
            waiting.push_back((messages::header_revision(&response), Instant::now()));
        }
        std::thread::sleep(Duration::from_millis(5));
        let reached = gauge(copy, "quorate_trial_revision")? as i64;
        let count = waiting.partition_point(|(revision, _)| *revision <= reached);
        lags.extend(waiting.drain(..count).map(|(_, at)| at.elapsed()));
    }
    let report = load.join().expect("no panic")?;
    anyhow::ensure!(report.succeeded(), "the load failed: {:?}", report.errors);
    lags.sort();
    Ok(lags[lags.len() * 99 / 100])
}

/// Compares with a member that has received the same keys. Neither has backups.
fn memory(bench: &mut Trial) -> Result<()> {
    let (etcd, member) = (Server::start(&bench.etcd()?, bench.dir)?, bench.server("")?);
    let keys = bench.many_keys();
    for server in [&member, &etcd] {
        trial::load(&Options {
            keys,
            ..bench.options_for(server)
        })?;
    }
    let copy = attach(bench, &etcd.target(), "", "quorate_trial_checks_total")?;
    bench.settle(&[copy.pid(), member.pid()])?;
    let (ours, theirs) = (copy.usage()?, member.usage()?);
    for (metric, ours, theirs) in [
        (Metric::Memory.label(), ours.rss, theirs.rss),
        ("peak memory, MiB", ours.rss_max, theirs.rss_max),
    ] {
        bench
            .record(&format!("{} keys", keys.count), metric, mib(ours))
            .add("a member", mib(theirs))
            .target(Ratio(1.0));
    }
    Ok(())
}
