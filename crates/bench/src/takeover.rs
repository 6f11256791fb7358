//! etcd restarts with its keys; then another program starts on that directory.

use crate::load::keys::{Content, Keyspace};
use crate::procfs;
use crate::servers::{Server, Spec};
use crate::table;
use crate::workload::{self, Options};
use anyhow::{Result, ensure};
use clap::Args;
use std::time::Duration;

/// Options of `takeover`.
#[derive(Debug, Clone, Args)]
pub struct Settings {
    /// Command of etcd
    #[arg(long)]
    pub a: String,
    /// Command of the program that takes over
    #[arg(long)]
    pub b: String,
    /// Number of keys, of 64 bytes with values of 256
    #[arg(long, default_value_t = 1_000_000)]
    pub keys: u64,
    /// Pairs of runs; the table has the medians
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    pub repeats: u16,
}

const FIGURES: [&str; 2] = ["start to first read, ms", "peak memory, MB"];

/// Measures both starts, and returns the table.
pub fn compare(settings: &Settings) -> Result<String> {
    let spec = |command: &String| Spec {
        name: command.clone(),
        command: command.clone(),
        user: None,
    };
    let mut runs = [Vec::new(), Vec::new()];
    for _ in 0..settings.repeats {
        let mut server = Server::start(&spec(&settings.a), &std::env::temp_dir())?;
        let options = Options {
            target: server.target(),
            clients: 1,
            connections: 1,
            threads: 1,
            rate: None,
            warmup: Duration::ZERO,
            measure: Duration::ZERO,
            keys: Keyspace {
                count: settings.keys,
                key_bytes: 64,
            },
            value_bytes: 256,
            content: Content::Random,
            seed: 1,
            pids: Vec::new(),
            fill: false,
            user: None,
        };
        eprintln!("filling {} keys first", settings.keys);
        workload::fill(&options)?;
        for (runs, command) in runs.iter_mut().zip([&settings.a, &settings.b]) {
            rustix::fs::sync();
            server.switch_to(spec(command));
            let ready = server.restart()?.ready;
            let peak = procfs::usage(&[server.pid()])?.rss_max;
            ensure!(workload::filled(&options)?, "{command} lacks keys");
            runs.push([ready.as_secs_f64() * 1e3, peak as f64 / 1e6]);
        }
    }
    Ok(table::medians(FIGURES, &runs))
}
