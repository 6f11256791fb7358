//! Backups into a folder: their cost for puts, the loss when all members vanish, and a restore beside
//! that of etcd.

use crate::cluster::Cluster;
use crate::compare::{MILLION_KEY_BYTES, say};
use crate::load::keys::{Content, Keyspace};
use crate::load::messages;
use crate::servers::{Server, Spec};
use crate::store::filling;
use crate::transport::http2::Method;
use crate::workload::{self, Options, Workload};
use crate::{procfs, table};
use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use std::fmt::Write as _;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const PATIENCE: Duration = Duration::from_secs(600);
const AGE: &str = "quorate_backup_restorable_age_seconds";
const REVISION: &str = "quorate_backup_restorable_revision";

/// Options of `backups`.
#[derive(Debug, Clone, Args)]
pub struct Settings {
    /// Path of quorate
    #[arg(long)]
    pub server: String,
    /// Folder with etcd and etcdutl
    #[arg(long)]
    pub etcd: PathBuf,
    /// Folder for the repositories; best on another disk than the members
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    pub store: PathBuf,
    /// Keys of the restore, of 64 bytes with values of 256; a tenth as many entries follow
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1000..))]
    pub keys: u64,
    /// Seconds of each run of puts
    #[arg(long, default_value_t = 10)]
    pub duration: u64,
    /// Runs for puts and for the loss
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    pub repeats: u16,
    /// Only these figures, separated by commas
    #[arg(long, value_delimiter = ',')]
    pub only: Vec<Figure>,
}

/// The figures, in the order of the runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Figure {
    /// CPU and p99 of three members, without backups (A) and with them (B)
    Puts,
    /// Writes lost when three members are killed under load
    Loss,
    /// Restore and first read, beside etcd; and at a tenth of the size
    Restore,
}

/// Measures the requested figures, and returns them as lines.
pub fn run(settings: &Settings) -> Result<String> {
    let mut out = String::new();
    for figure in Figure::value_variants() {
        if settings.only.is_empty() || settings.only.contains(figure) {
            out += &match figure {
                Figure::Puts => puts(settings)?,
                Figure::Loss => loss(settings)?,
                Figure::Restore => restores(settings)?,
            };
        }
    }
    Ok(out)
}

fn spec(command: String) -> Spec {
    Spec {
        name: command.clone(),
        command,
        user: None,
    }
}

fn with_backups(settings: &Settings, store: &Path) -> String {
    format!("{} --backup-url {}", settings.server, store.display())
}

fn keyspace(count: u64) -> Keyspace {
    Keyspace {
        count,
        key_bytes: MILLION_KEY_BYTES,
    }
}

fn metric(server: &Server, name: &str) -> Result<f64> {
    let (mut socket, mut page) = (TcpStream::connect(server.endpoint())?, String::new());
    socket.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
    socket.read_to_string(&mut page)?;
    let mut values = page.lines().filter_map(|line| line.strip_prefix(name));
    Ok(values.next().context(name.to_owned())?.trim().parse()?)
}

fn until_stored(server: &Server) -> Result<()> {
    let begun = Instant::now();
    while metric(server, REVISION)? == 0.0 || metric(server, AGE)? > 0.0 {
        ensure!(begun.elapsed() < PATIENCE, "the backups stay behind");
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

fn load(settings: &Settings, cluster: &Cluster, rate: Option<f64>) -> Options {
    Options {
        clients: 64,
        connections: 6,
        rate,
        warmup: Duration::from_secs(1),
        measure: Duration::from_secs(settings.duration),
        pids: cluster.pids(),
        ..filling(cluster.target(), keyspace(100_000), Content::Random)
    }
}

fn puts(settings: &Settings) -> Result<String> {
    let mut runs = [Vec::new(), Vec::new()];
    for turn in 0..2 * usize::from(settings.repeats) {
        // A, B, B, A: neither side is always the second.
        let side = turn.div_ceil(2) % 2;
        let store = tempfile::tempdir_in(&settings.store)?;
        let command = [
            settings.server.clone(),
            with_backups(settings, store.path()),
        ];
        let cluster = Cluster::found(&spec(command[side].clone()), &std::env::temp_dir(), 3)?;
        say(&format!("puts: {}", command[side]));
        let mut figures = Vec::new();
        for rate in [Some(2_000.0), None] {
            let report = workload::run(Workload::Put, &load(settings, &cluster, rate))?;
            ensure!(report.succeeded(), "puts failed: {:?}", report.errors);
            figures.push(report.server_cpu_us_per_op.context("no CPU time")?);
            figures.push(report.latency_us.context("no latency")?.p99);
        }
        if side == 1 {
            until_stored(&cluster.servers()[cluster.agreed_leader()?])?;
        }
        runs[side].push(figures[..].try_into()?);
    }
    let names = [
        "2,000 puts/s: CPU, us",
        "2,000 puts/s: p99, us",
        "full load: CPU, us",
        "full load: p99, us",
    ];
    Ok(table::medians(names, &runs))
}

fn loss(settings: &Settings) -> Result<String> {
    let mut out = String::new();
    for round in 0..u64::from(settings.repeats) {
        let store = tempfile::tempdir_in(&settings.store)?;
        let spec = spec(with_backups(settings, store.path()));
        let mut cluster = Cluster::found(&spec, &std::env::temp_dir(), 3)?;
        let (leader, mut options) = (cluster.agreed_leader()?, load(settings, &cluster, None));
        (options.measure, options.pids) = (Duration::from_secs(5), Vec::new());
        let mut client = workload::client(&cluster.target_of(leader))?;
        // It fails when the members are gone.
        let others = std::thread::spawn(move || drop(workload::run(Workload::Put, &options)));
        let (end, mut answered) = (
            Instant::now() + Duration::from_millis(4_000 + 170 * (round % 5)),
            Vec::new(),
        );
        while Instant::now() < end {
            let answer = client.call(Method::Put, |o| messages::put(o, b"probe", b""))?;
            answered.push((messages::header_revision(&answer), Instant::now()));
        }
        let server = &cluster.servers()[leader];
        let (promised, age) = (metric(server, REVISION)?, metric(server, AGE)?);
        let killed = Instant::now();
        (0..3).try_for_each(|n| cluster.kill((leader + n) % 3))?;
        drop((cluster, others.join()));
        let mut restored =
            Server::start(&self::spec(settings.server.clone()), &std::env::temp_dir())?;
        restore(settings, store.path(), &mut restored)?;
        let answer = workload::client(&restored.target())?
            .call(Method::Range, |o| messages::range(o, b"x", &[], false))?;
        let revision = messages::header_revision(&answer);
        ensure!(
            revision as f64 >= promised,
            "revision {promised} was reported, and {revision} restored"
        );
        let first_lost = answered.iter().find(|(own, _)| *own > revision);
        let lost = first_lost.map_or(0.0, |(_, at)| (killed - *at).as_secs_f64());
        writeln!(
            out,
            "lost: the last {lost:.2} s (threshold 2 s); the metric said {age:.2} s"
        )?;
    }
    Ok(out)
}

/// Runs a tool that fills the data directory of `server`, and starts that. Returns the seconds until
/// its first read, and the tool's peak memory.
fn refill(server: &mut Server, tool: &mut Command) -> Result<(f64, u64)> {
    server.kill()?;
    std::fs::remove_dir_all(server.data_dir())?;
    rustix::fs::sync();
    let (begun, mut peak, peer) = (Instant::now(), 0, server.peer_url());
    let tool = tool.args(["--initial-advertise-peer-urls", &peer, "--initial-cluster"]);
    let tool = tool
        .arg(format!("default={peer}"))
        .arg("--data-dir")
        .arg(server.data_dir());
    let mut child = tool.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    while child.try_wait()?.is_none() {
        peak = peak.max(procfs::usage(&[child.id()]).map_or(0, |usage| usage.rss_max));
        std::thread::sleep(Duration::from_millis(2));
    }
    ensure!(child.wait()?.success(), "{tool:?} has failed");
    server.start_again()?;
    server.wait_ready()?;
    Ok((begun.elapsed().as_secs_f64(), peak))
}

fn restoring(settings: &Settings, store: &Path) -> Command {
    let mut tool = Command::new(&settings.server);
    tool.args(["backup", "restore", "--bump-revision=0", "--from"])
        .arg(store);
    tool
}

fn restore(settings: &Settings, store: &Path, server: &mut Server) -> Result<(f64, u64)> {
    server.switch_to(spec(settings.server.clone()));
    refill(server, &mut restoring(settings, store))
}

/// Seconds and peak memory in MB, for one size.
struct Costs {
    upload: f64,
    restore: f64,
    of_etcd: f64,
    /// The peaks of a start with the first upload, and without backups.
    uploading_mb: [f64; 2],
    /// The peaks of the tool, and of the member that it has made.
    restoring_mb: [f64; 2],
}

fn costs(settings: &Settings, keys: u64) -> Result<Costs> {
    let (store, mb) = (tempfile::tempdir_in(&settings.store)?, |bytes| {
        bytes as f64 / 1e6
    });
    let mut server = Server::start(&spec(settings.server.clone()), &std::env::temp_dir())?;
    let options =
        |server: &Server, count| filling(server.target(), keyspace(count), Content::Random);
    say(&format!("filling {keys} keys"));
    workload::fill(&options(&server, keys))?;
    server.restart()?;
    let own = server.usage()?.rss_max;
    server.switch_to(spec(
        with_backups(settings, store.path()) + " --backup-verify=false",
    ));
    server.restart()?;
    let begun = Instant::now();
    until_stored(&server)?;
    let (upload, uploading) = (begun.elapsed().as_secs_f64(), server.usage()?.rss_max);
    let later = workload::run(Workload::Preload, &options(&server, keys / 10))?;
    ensure!(later.succeeded(), "puts failed: {:?}", later.errors);
    until_stored(&server)?;
    let (restore, restoring_peak) = restore(settings, store.path(), &mut server)?;
    let restored = server.usage()?.rss_max;
    ensure!(
        workload::filled(&options(&server, keys))?,
        "the restore lacks keys"
    );

    let file = store.path().join("snapshot.db");
    let written = restoring(settings, store.path())
        .arg("--snapshot")
        .arg(&file)
        .output()?;
    ensure!(written.status.success(), "no snapshot: {written:?}");
    server.switch_to(spec(settings.etcd.join("etcd").display().to_string()));
    let mut etcdutl = Command::new(settings.etcd.join("etcdutl"));
    let (of_etcd, _) = refill(&mut server, etcdutl.args(["snapshot", "restore"]).arg(file))?;
    ensure!(
        workload::filled(&options(&server, keys))?,
        "etcd lacks keys"
    );
    Ok(Costs {
        upload,
        restore,
        of_etcd,
        uploading_mb: [uploading, own].map(mb),
        restoring_mb: [restoring_peak, restored].map(mb),
    })
}

fn restores(settings: &Settings) -> Result<String> {
    let sizes = [settings.keys / 10, settings.keys];
    let (all, mut out) = (
        [costs(settings, sizes[0])?, costs(settings, sizes[1])?],
        String::new(),
    );
    for (keys, costs) in sizes.iter().zip(&all) {
        let (ours, theirs) = (costs.restore, costs.of_etcd);
        let beyond =
            |[with, own]: [f64; 2]| format!("{:+.1} MB beside the member's {own:.1}", with - own);
        writeln!(
            out,
            "{keys} keys: restore and start {ours:.2} s; etcd {theirs:.2} s: {:.2}x (threshold 1x); upload {:.2} s\n  \
             memory of the restore {}; of the upload {}",
            ours / theirs,
            costs.upload,
            beyond(costs.restoring_mb),
            beyond(costs.uploading_mb),
        )?;
    }
    let [small, large] = &all;
    let (restore, upload) = (large.restore / small.restore, large.upload / small.upload);
    writeln!(
        out,
        "ten times the size: restore {restore:.1}x, upload {upload:.1}x (threshold 11x)"
    )?;
    Ok(out)
}
