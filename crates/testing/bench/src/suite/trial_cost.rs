//! The cost of `quorate trial` for etcd, against `etcdctl snapshot save` at the same moments.
//!
//! Each tool gets a new etcd and the same writes, under the same memory limit. A member that dies
//! fails the section, and an alarm fails the puts.

use super::trial::{self, Trial, gauge, mib};
use crate::cgroup::MemoryCgroup;
use crate::engine::Target;
use crate::load::keys::{Random, Values};
use crate::load::messages;
use crate::procfs;
use crate::row::Goal::{Ratio, Value};
use crate::servers::{MemberConfig, Server};
use crate::transport::http2::Method;
use crate::workload;
use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const BASELINE: &str = "snapshot save";
const PHASES: [&str; 4] = ["long stop", "pause", "start", "large deletion"];
const VALUE_BYTES: usize = 100_000;
/// Length of the deleted keys, and their number for each MB of the database.
const KEY_BYTES: usize = 300;
const KEYS_PER_MB: u64 = 100;
/// Entries between two of etcd's Raft snapshots.
const SNAPSHOT_COUNT: u32 = 500;
/// A member's memory limit is the size of its data, but at least this.
const LIMIT_MIB_MIN: u64 = 256;
/// The bulk writes and etcd's restarts get this multiple of the limit.
const PREPARATION_FACTOR: u64 = 4;
const WRITERS: u64 = 4;
const SAMPLE_EVERY: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, Default)]
struct Cost {
    /// The peak of the largest member. The kernel can reclaim mapped files, so they do not count.
    anonymous_bytes: u64,
    slowest_put: Duration,
    failed_puts: u32,
}

impl Cost {
    fn and(self, other: Cost) -> Cost {
        Cost {
            anonymous_bytes: self.anonymous_bytes.max(other.anonymous_bytes),
            slowest_put: self.slowest_put.max(other.slowest_put),
            failed_puts: self.failed_puts + other.failed_puts,
        }
    }
}

pub(crate) fn run(bench: &mut Trial) -> Result<()> {
    let theirs = scenario(bench, false).context(BASELINE)?;
    let ours = scenario(bench, true).context("with the trial")?;
    for (phase, name) in PHASES.into_iter().enumerate() {
        record(bench, name, ours[phase], theirs[phase], false);
    }

    let total = |costs: [Cost; 4]| costs.into_iter().fold(Cost::default(), Cost::and);
    record(bench, "whole run", total(ours), total(theirs), true);
    Ok(())
}

fn record(bench: &mut Trial, name: &str, ours: Cost, theirs: Cost, has_targets: bool) {
    let title = format!("{} MB, {name}", bench.size(bench.settings.megabytes));
    let costs = [ours, theirs];
    let memory = costs.map(|cost| mib(cost.anonymous_bytes));
    let slowest = costs.map(|cost| cost.slowest_put.as_secs_f64() * 1e3);
    let failed = costs.map(|cost| f64::from(cost.failed_puts));

    for (metric, [ours, theirs]) in [
        ("etcd's peak memory, MiB", memory),
        ("slowest put, ms", slowest),
    ] {
        let row = bench.record(&title, metric, ours).add(BASELINE, theirs);
        if has_targets {
            row.target(Ratio(1.5));
        }
    }
    if has_targets {
        bench
            .record(&title, "failed puts", failed[0])
            .target(Value(0.0));
        bench.record(&title, "failed puts of the baseline", failed[1]);
    }
}

/// Returns the cost of each of the [`PHASES`].
fn scenario(bench: &Trial, has_trial: bool) -> Result<[Cost; 4]> {
    let megabytes = bench.size(bench.settings.megabytes);
    let limit = megabytes.max(LIMIT_MIB_MIN) << 20;

    // Declared before the members, which must exit first.
    let mut groups = Vec::new();
    let mut members = Vec::new();
    for place in MemberConfig::founders(bench.settings.members.into())? {
        // etcd keeps at least 5,000 entries in memory, which is 500 MB of these values, and Go
        // doubles that. Its default count would keep all of them.
        let spec = bench
            .etcd()?
            .with(&format!("--snapshot-count={SNAPSHOT_COUNT} --enable-pprof"));
        let group = MemoryCgroup::create(PREPARATION_FACTOR * limit)?;
        members.push(Server::launch(&group.contain(&spec), bench.dir, place)?);
        groups.push(group);
    }
    members.iter_mut().try_for_each(Server::wait_ready)?;

    let etcd = members[0].target();
    workload::bulk_load(&etcd, 0..megabytes * KEYS_PER_MB, |index, out| {
        messages::put(out, format!("deleted/{index:0KEY_BYTES$}").as_bytes(), b"");
    })?;

    let endpoints: Vec<_> = members.iter().map(Server::endpoint).collect();
    let spec = bench.spec.with(&format!(
        "trial --dir={{dir}} --listen-metrics=127.0.0.1:{{client}} --endpoints={}",
        endpoints.join(",")
    ));
    let launch = || -> Result<Option<Server>> {
        let place = MemberConfig::founders(1)?.remove(0);
        has_trial
            .then(|| Server::launch(&spec, bench.dir, place))
            .transpose()
    };
    let mut copy = launch()?;
    catch_up(bench, &members, copy.as_ref())?;

    // Most of the data is written during the stop. A watch of that backlog would exceed the limit.
    copy.iter_mut().try_for_each(Server::stop)?;
    write(&etcd, "stop", megabytes * 80 / 100)?;
    restart(&mut members, &groups, limit)?;
    let stop = measure(&members, || {
        copy.iter_mut().try_for_each(Server::start_again)?;
        catch_up(bench, &members, copy.as_ref())
    })?;

    // The latency during the bulk writes is not the tool's. A parked watcher's memory stays visible.
    copy.iter().try_for_each(|copy| copy.signal(Signal::STOP))?;
    write(&etcd, "pause", megabytes * 15 / 100)?;
    std::thread::sleep(Duration::from_secs(2));
    let pause = measure(&members, || {
        copy.iter().try_for_each(|copy| copy.signal(Signal::CONT))?;
        catch_up(bench, &members, copy.as_ref())
    })?;

    // A first start costs most when all the data exists, so a new trial replaces the first one.
    drop(copy.take());
    restart(&mut members, &groups, limit)?;
    let start = measure(&members, || {
        copy = launch()?;
        catch_up(bench, &members, copy.as_ref())
    })?;

    let deletion = measure(&members, || {
        workload::client(&etcd)?.call(Method::DeleteRange, |out| {
            messages::delete(out, b"deleted/", b"deleted0");
        })?;
        catch_up(bench, &members, copy.as_ref())
    })?;
    Ok([stop, pause, start, deletion])
}

/// Frees the memory of the bulk writes, which would hide the tool's cost, and applies `limit`.
fn restart(members: &mut [Server], groups: &[MemoryCgroup], limit: u64) -> Result<()> {
    let set_limits = |bytes: u64| groups.iter().try_for_each(|group| group.set_limit(bytes));
    set_limits(PREPARATION_FACTOR * limit)?;

    // A restart loads the entries since the last Raft snapshot, so those must be small in each run.
    let mut client = workload::client(&members[0].target())?;
    for _ in 0..SNAPSHOT_COUNT + SNAPSHOT_COUNT / 5 {
        client.call(Method::Put, |out| messages::put(out, b"probe", b""))?;
    }

    members.iter_mut().try_for_each(Server::kill)?;
    rustix::fs::sync();
    members.iter_mut().try_for_each(Server::start_again)?;
    members.iter_mut().try_for_each(Server::wait_ready)?;

    members.iter().try_for_each(release_garbage)?;
    set_limits(limit)
}

/// etcd decodes all values when it starts, and keeps an unpredictable amount of that memory.
fn release_garbage(member: &Server) -> Result<()> {
    trial::until("etcd to release its garbage", || {
        let before = member.usage()?.rss_anon;
        trial::http(&member.endpoint(), "GET /debug/pprof/heap?gc=1&debug=1", "")?;

        // Go returns free pages in the background.
        std::thread::sleep(Duration::from_secs(2));
        Ok(before.saturating_sub(member.usage()?.rss_anon) < 1 << 20)
    })
}

fn ensure_alive(members: &[Server]) -> Result<()> {
    // A killed child stays in /proc, without memory, until it is waited for.
    let is_alive = |member: &Server| member.usage().is_ok_and(|usage| usage.rss_anon > 0);
    ensure!(members.iter().all(is_alive), "an etcd member has died");
    Ok(())
}

/// Writes each value in a revision of its own.
fn write(etcd: &Target, prefix: &str, megabytes: u64) -> Result<()> {
    let count = megabytes * 1_000_000 / VALUE_BYTES as u64 / WRITERS;
    let writers = (0..WRITERS).map(|writer| (etcd, format!("{prefix}/{writer}"), count));
    trial::concurrently(writers, |(etcd, prefix, count)| {
        let mut client = workload::client(etcd)?;
        let mut values = Values::new(VALUE_BYTES);
        let mut random = Random::new(count);
        for index in 0..count {
            let key = format!("{prefix}/{index}");
            let value = values.pick(&mut random);
            client.call(Method::Put, |out| messages::put(out, key.as_bytes(), value))?;
        }
        Ok(())
    })?;
    Ok(())
}

/// Waits until the trial is verified and current. Without one, saves a snapshot.
fn catch_up(bench: &Trial, members: &[Server], copy: Option<&Server>) -> Result<()> {
    let etcd = &members[0].target();
    let Some(copy) = copy else {
        let beside_etcd = bench.etcd()?.program()?.with_file_name("etcdctl");
        let dir = tempfile::tempdir_in(bench.dir)?;
        let mut command = Command::new(bench.settings.etcdctl.as_ref().unwrap_or(&beside_etcd));
        command.args([
            "--endpoints",
            etcd.endpoints[0].as_str(),
            "snapshot",
            "save",
        ]);
        return trial::output(command.arg(dir.path().join("snapshot"))).map(drop);
    };

    let response =
        workload::client(etcd)?.call(Method::Put, |out| messages::put(out, b"probe", b""))?;
    let revision = messages::header_revision(&response) as f64;
    let has = |name: &str, least: f64| gauge(copy, name).is_ok_and(|value| value >= least);
    trial::until("the trial", || {
        ensure_alive(members)?;
        Ok(has("quorate_trial_checks_total", 1.0) && has("quorate_trial_revision", revision))
    })
}

/// Samples the memory and the put latency of each member during `work`.
fn measure(members: &[Server], work: impl FnOnce() -> Result<()>) -> Result<Cost> {
    let is_done = AtomicBool::new(false);
    let sample_memory = |pid: u32| -> Result<Cost> {
        let mut cost = Cost::default();
        while !is_done.load(Ordering::Relaxed) {
            cost.anonymous_bytes = cost.anonymous_bytes.max(procfs::usage(&[pid])?.rss_anon);
            std::thread::sleep(SAMPLE_EVERY);
        }
        Ok(cost)
    };
    let sample_puts = |target: Target| -> Result<Cost> {
        let mut cost = Cost::default();
        let mut client = workload::client(&target)?;
        while !is_done.load(Ordering::Relaxed) {
            let began = Instant::now();
            let response = client.call(Method::Put, |out| messages::put(out, b"probe", b""));
            cost.slowest_put = cost.slowest_put.max(began.elapsed());
            cost.failed_puts += u32::from(response.is_err());
            std::thread::sleep(SAMPLE_EVERY);
        }
        Ok(cost)
    };

    std::thread::scope(|scope| {
        let mut samplers = Vec::new();
        for member in members {
            let pid = member.pid();
            let target = member.target();
            samplers.push(scope.spawn(move || sample_memory(pid)));
            samplers.push(scope.spawn(move || sample_puts(target)));
        }
        let result = work();
        // etcd serves slow watchers every 100 ms, so a cost can follow the work.
        std::thread::sleep(Duration::from_millis(300));
        is_done.store(true, Ordering::Relaxed);
        ensure_alive(members)?;

        let mut cost = Cost::default();
        for sampler in samplers {
            cost = cost.and(sampler.join().expect("no panic")?);
        }
        result.map(|()| cost)
    })
}
