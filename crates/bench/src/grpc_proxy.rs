//! Two gRPC proxies in turn, each with many watchers of one prefix, or of distinct keys, while keys are put.
//!
//! The member counts the watches that a proxy has there.

use crate::compare::median;
use crate::engine::connect;
use crate::load::Watched;
use crate::load::keys::{Content, Keyspace};
use crate::servers::{Server, Spec};
use crate::table;
use crate::workload::{self, Options, Workload};
use anyhow::{Context, Result, ensure};
use clap::Args;
use std::io::{Write as _, read_to_string};
use std::time::Duration;

/// Options of `grpc-proxy`.
#[derive(Debug, Clone, Args)]
pub struct Settings {
    /// Program of proxy A, the one to compare with
    #[arg(long)]
    pub a: String,
    /// Program of proxy B, and of the member behind both
    #[arg(long)]
    pub b: String,
    /// Number of watchers, each on a stream of its own
    #[arg(long, default_value_t = 10_000)]
    pub watchers: u32,
    /// Each watcher watches a key of its own, not the common prefix
    #[arg(long)]
    pub distinct: bool,
    /// Program of the member, if not that of proxy B
    #[arg(long)]
    pub member: Option<String>,
    /// Connections of the watchers
    #[arg(long, default_value_t = 100)]
    pub connections: u32,
    /// Puts per second
    #[arg(long, default_value_t = 5.0)]
    pub rate: f64,
    /// Measured seconds of each run
    #[arg(long, default_value_t = 10)]
    pub duration: u64,
    /// Pairs of runs; the table has the medians
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    pub repeats: u16,
}

/// The figures of a run, in the order of [`measure`].
const FIGURES: [&str; 7] = [
    "watches at the member",
    "events delivered per second",
    "CPU per event, us",
    "memory without mapped files, MB",
    "peak memory, MB",
    "time from put to event, p99, ms",
    "member's memory without mapped files, MB",
];

/// Measures both proxies, and returns the table.
pub fn compare(settings: &Settings) -> Result<String> {
    let mut runs = [Vec::new(), Vec::new()];
    for _ in 0..settings.repeats {
        for (runs, program) in runs.iter_mut().zip([&settings.a, &settings.b]) {
            runs.push(
                measure(settings, program).with_context(|| format!("the proxy of {program}"))?,
            );
        }
    }
    Ok(table::medians(FIGURES, &runs))
}

fn measure(settings: &Settings, program: &str) -> Result<[f64; FIGURES.len()]> {
    let start = |name: &str, command| {
        let name = name.to_owned();
        Server::start(
            &Spec {
                name,
                command,
                user: None,
            },
            &std::env::temp_dir(),
        )
    };
    let member = start(
        "the member",
        settings.member.as_ref().unwrap_or(&settings.b).clone(),
    )?;
    let (endpoint, own) = (member.endpoint(), "127.0.0.1:{client}");
    let flags = format!("--endpoints={endpoint} --listen-addr={own} --advertise-client-url={own}");
    let proxy = start("the proxy", format!("{program} grpc-proxy start {flags}"))?;
    let options = Options {
        target: proxy.target(),
        clients: 1,
        connections: 1,
        threads: 1,
        rate: Some(settings.rate),
        warmup: Duration::from_secs(2),
        measure: Duration::from_secs(settings.duration),
        // All of them are watched.
        keys: Keyspace {
            count: if settings.distinct {
                settings.watchers.into()
            } else {
                1000
            },
            key_bytes: 32,
        },
        value_bytes: 256,
        content: Content::Random,
        seed: 1,
        pids: vec![proxy.pid()],
        fill: false,
        user: None,
    };
    let load = Workload::Watch {
        watchers: settings.watchers,
        connections: settings.connections,
        watched: if settings.distinct {
            Watched::OwnKey
        } else {
            Watched::Prefix
        },
    };
    let (mut watches, mut member_bytes) = (Vec::new(), 0);
    let report = std::thread::scope(|scope| {
        let run = scope.spawn(|| workload::run(load, &options));
        while !run.is_finished() {
            watches.push(watches_at(&endpoint)?);
            member_bytes = member.usage()?.rss_anon.max(member_bytes);
            std::thread::sleep(Duration::from_secs(1));
        }
        run.join().expect("the load does not panic")
    })?;
    ensure!(report.succeeded(), "the run failed: {:?}", report.errors);
    // The last samples are those of the measured time.
    let watches = watches.split_off(
        watches
            .len()
            .saturating_sub(settings.duration.max(1) as usize),
    );
    let memory = report.server_memory.context("the proxy has ended")?;
    Ok([
        median(&watches),
        report.events_per_s,
        report.server_cpu_us_per_op.context("the proxy has ended")?,
        memory.rss_anon as f64 / 1e6,
        memory.rss_max as f64 / 1e6,
        report.event_latency_us.context("no event came")?.p99 / 1e3,
        member_bytes as f64 / 1e6,
    ])
}

fn watches_at(member: &str) -> Result<f64> {
    let mut socket = connect(member)?;
    // An answer of HTTP/1.0 has no chunks.
    socket.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
    let page = read_to_string(socket)?;
    let mut values = page
        .lines()
        .filter_map(|line| line.strip_prefix("etcd_debugging_mvcc_watcher_total "));
    Ok(values
        .next()
        .context("the member does not count its watchers")?
        .parse()?)
}
