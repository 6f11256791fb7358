//! Backups to a directory: their overhead, the writes lost with a whole cluster, and restores.

use super::trial::Metric::{Cpu, P99};
use super::trial::{self, Trial, gauge, mib};
use crate::cluster::Cluster;
use crate::load::messages;
use crate::procfs;
use crate::row::Goal::{Ratio, Value};
use crate::servers::{Server, Spec};
use crate::transport::http2::Method;
use crate::workload::{self, Options, Workload};
use anyhow::{Context, Result, ensure};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

const AGE: &str = "quorate_backup_restorable_age_seconds";
const REVISION: &str = "quorate_backup_restorable_revision";

/// A new repository, and a server that backs up to it.
fn repository(trial: &Trial) -> Result<(TempDir, Spec)> {
    let dir = tempfile::tempdir_in(trial.settings.backup_dir.as_deref().unwrap_or(trial.dir))?;
    let spec = trial.spec.with(&format!("--backup-url {:?}", dir.path()));
    Ok((dir, spec))
}

fn wait_uploaded(server: &Server) -> Result<()> {
    trial::until("the backup", || {
        Ok(gauge(server, REVISION)? > 0.0 && gauge(server, AGE)? == 0.0)
    })
}

pub(crate) fn latency(trial: &mut Trial) -> Result<()> {
    compare(trial, "2,000 puts/s", Some(2_000.0), 1.1)
}

pub(crate) fn overhead_and_loss(trial: &mut Trial) -> Result<()> {
    compare(trial, "Saturation", None, 1.2)
}

/// Runs puts with and without backups, in an order that alternates between rounds. Without a
/// `rate`, it also measures the loss.
fn compare(trial: &mut Trial, title: &str, rate: Option<f64>, p99_ratio: f64) -> Result<()> {
    let (dir, with_backups) = repository(trial)?;
    let mut specs = [with_backups, Spec::new("no backups", &trial.spec.command)];
    specs.rotate_left(usize::from(trial.round % 2));
    for spec in &specs {
        let mut side = Trial {
            spec,
            rows: trial.rows,
            ..*trial
        };
        let cluster = side.cluster()?;
        if side.is_quorate() {
            wait_uploaded(&cluster.servers()[cluster.agreed_leader()?])?;
        }
        let mut options = side.options(cluster.target(), &cluster.pids());
        (options.rate, options.measure) = (rate, side.time(10.0));
        side.run(
            title,
            Workload::Put,
            &options,
            &[(Cpu, Some(1.15)), (P99, Some(p99_ratio))],
        )?;
        if side.is_quorate() && rate.is_none() {
            loss(trial, cluster, dir.path())?;
        }
    }
    Ok(())
}

/// Kills all members under load, restores, and measures the age of the oldest lost write.
fn loss(trial: &mut Trial, mut cluster: Cluster, repository: &Path) -> Result<()> {
    let (leader, options) = (
        cluster.agreed_leader()?,
        trial.options(cluster.target(), &[]),
    );
    wait_uploaded(&cluster.servers()[leader])?;
    let (mut client, mut acknowledged) =
        (workload::client(&cluster.target_of(leader))?, Vec::new());
    let load = std::thread::spawn(move || drop(workload::run(Workload::Put, &options)));
    // Each round ends at a different phase of the upload interval.
    let end = Instant::now() + trial.time(4.0 + 0.17 * f64::from(trial.round % 5));
    while Instant::now() < end {
        let response = client.call(Method::Put, |o| messages::put(o, b"probe", b""))?;
        acknowledged.push((messages::header_revision(&response), Instant::now()));
    }
    let (promised, killed) = (gauge(&cluster.servers()[leader], REVISION)?, Instant::now());
    (0..3).try_for_each(|n| cluster.kill((leader + n) % 3))?;
    drop((cluster, load.join()));
    let mut restored = trial.server("")?;
    refill(&mut restored, &mut restore_command(trial, repository)?)?;
    let revision = workload::revision(&restored.target())?;
    ensure!(
        revision as f64 >= promised,
        "revision {promised} was reported, but {revision} restored"
    );
    let first_lost = acknowledged.iter().find(|(own, _)| *own > revision);
    let lost = first_lost.map_or(0.0, |(_, at)| (killed - *at).as_secs_f64());
    trial
        .record("Loss of all members", "writes lost, s", lost)
        .target(Value(2.0));
    Ok(())
}

fn restore_command(trial: &Trial, repository: &Path) -> Result<Command> {
    let mut tool = Command::new(trial.spec.program()?);
    tool.args(["backup", "restore", "--bump-revision=0", "--from"])
        .arg(repository);
    Ok(tool)
}

pub(crate) fn restores(trial: &mut Trial) -> Result<()> {
    let keys = trial.many_keys().count;
    let (small, large) = (restore(trial, keys / 10)?, restore(trial, keys)?);
    for (at, metric) in ["upload, s", "restore, s"].into_iter().enumerate() {
        trial
            .record("Scaling", metric, large[at])
            .add("a tenth", small[at])
            .target(Ratio(11.0));
    }
    Ok(())
}

/// Backs up and restores `keys` keys and a tenth as many log entries. Returns both durations.
fn restore(trial: &mut Trial, keys: u64) -> Result<[f64; 2]> {
    let ((dir, with_backups), etcd) = (repository(trial)?, trial.etcd()?);
    let (mut server, title) = (trial.server("")?, format!("{keys} keys"));
    let mut options = Options {
        keys: trial.many_keys(),
        ..trial.options(server.target(), &[])
    };
    let mut later = options.clone();
    (options.keys.count, later.keys.count) = (keys, keys / 10);
    trial::load(&options)?;
    server.restart()?;
    let member = mib(server.usage()?.rss_max);
    server.switch_to(with_backups.with("--backup-verify=false"));
    server.restart()?;
    let start = Instant::now();
    wait_uploaded(&server)?;
    let upload = start.elapsed().as_secs_f64();
    trial
        .record(
            &title,
            "upload's peak memory, MiB",
            mib(server.usage()?.rss_max),
        )
        .add("a member", member);
    workload::fill(&later)?;
    wait_uploaded(&server)?;
    server.switch_to(trial.spec.clone());
    let (ours, peak) = refill(&mut server, &mut restore_command(trial, dir.path())?)?;
    ensure!(workload::filled(&options)?, "the restore lacks keys");
    trial
        .record(&title, "restore's peak memory, MiB", mib(peak))
        .add("a member", member);

    let file = dir.path().join("snapshot.db");
    trial::output(
        restore_command(trial, dir.path())?
            .arg("--snapshot")
            .arg(&file),
    )?;
    let mut etcdutl = Command::new(etcd.program()?.with_file_name("etcdutl"));
    server.switch_to(etcd);
    let (theirs, _) = refill(&mut server, etcdutl.args(["snapshot", "restore"]).arg(file))
        .context("restoring with the etcdutl beside --etcd")?;
    ensure!(workload::filled(&options)?, "etcd lacks keys");
    trial
        .record(&title, "restore to first read, s", ours)
        .add("etcd", theirs)
        .target(Ratio(1.0));
    Ok([upload, ours])
}

/// Runs a tool that fills the data directory of `server`, and starts that. Returns the seconds until
/// its first read, and the tool's peak memory.
fn refill(server: &mut Server, tool: &mut Command) -> Result<(f64, u64)> {
    server.kill()?;
    std::fs::remove_dir_all(server.data_dir())?;
    rustix::fs::sync();
    let (begun, peer) = (Instant::now(), server.peer_url());
    let tool = tool.args(["--initial-advertise-peer-urls", &peer, "--initial-cluster"]);
    let tool = tool
        .arg(format!("default={peer}"))
        .arg("--data-dir")
        .arg(server.data_dir());
    let (_, peak) = measure(tool.stdout(Stdio::null()))?;
    server.start_again()?;
    server.wait_ready()?;
    Ok((begun.elapsed().as_secs_f64(), peak))
}

/// Runs a tool. Returns its seconds and its peak memory.
pub(crate) fn measure(tool: &mut Command) -> Result<(f64, u64)> {
    let begun = Instant::now();
    let mut child = tool.stderr(Stdio::null()).spawn()?;
    let mut peak = 0;
    while child.try_wait()?.is_none() {
        peak = peak.max(procfs::usage(&[child.id()]).map_or(0, |usage| usage.rss_max));
        std::thread::sleep(Duration::from_millis(2));
    }
    ensure!(child.wait()?.success(), "{tool:?} has failed");
    Ok((begun.elapsed().as_secs_f64(), peak))
}

/// Compares one key's history with a restore of the same log. The key has the first and the last
/// write, so the search can skip nothing.
pub(crate) fn key_history(trial: &mut Trial) -> Result<()> {
    let (dir, with_backups) = repository(trial)?;
    let flags = "--backup-verify=false --quota-backend-bytes=8589934592";
    let mut server = Server::start(&with_backups.with(flags), trial.dir)?;
    wait_uploaded(&server)?;

    // Ten rounds over the same keys. With larger values, ten million writes would cause another
    // full backup, and the restore would skip most of them.
    let writes = trial.many_keys().count;
    let mut options = trial.options(server.target(), &[]);
    options.keys.count = writes / 10;
    options.keys.key_bytes = 24;
    options.value_bytes = 16;
    let mut client = workload::client(&server.target())?;
    client.call(Method::Put, |out| messages::put(out, b"probe", b"first"))?;
    for round in 0..10 {
        workload::fill(&options)?;
        client.call(Method::Put, |out| messages::put(out, b"probe", &[round]))?;
    }
    let revision = workload::revision(&server.target())?;
    trial::until("the backup", || {
        Ok(gauge(&server, REVISION)? >= revision as f64)
    })?;
    server.kill()?;

    let scratch = tempfile::tempdir_in(trial.dir)?;
    let output = scratch.path().join("history.txt");
    let mut history = Command::new(trial.spec.program()?);
    history
        .args(["keys", "history", "probe", "--timeline=1", "--from"])
        .arg(dir.path())
        .env("TMPDIR", scratch.path())
        .stdout(std::fs::File::create(&output)?);
    let mut restore = restore_command(trial, dir.path())?;
    restore
        .arg("--data-dir")
        .arg(scratch.path().join("data"))
        .stdout(Stdio::null());

    rustix::fs::sync();
    let (seconds, peak) = measure(&mut history)?;
    let (restore_seconds, restore_peak) = measure(&mut restore)?;
    let text = std::fs::read_to_string(output)?;
    ensure!(
        text.matches("Time:  2").count() == 11,
        "the history is incomplete:\n{text}"
    );

    let title = format!("One key in {writes} writes");
    trial
        .record(&title, "history, s", seconds)
        .add("a restore", restore_seconds)
        .target(Ratio(1.0));
    trial
        .record(&title, "peak memory, MiB", mib(peak))
        .add("a restore", mib(restore_peak))
        .target(Ratio(1.0));
    Ok(())
}
