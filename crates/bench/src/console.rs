//! The cost of the console for a member: opening a folder, a search beside puts, and the graphs at rest.

use crate::compare::{MILLION_KEY_BYTES, say};
use crate::load::keys::{Content, Keyspace};
use crate::procfs;
use crate::servers::{Server, Spec};
use crate::workload::{self, Options, Workload};
use anyhow::{Context, Result, ensure};
use clap::Args;
use std::fmt::Write as _;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

const VALUE_BYTES: usize = 1_000;
const FEW_KEYS: u64 = 1_000;
/// Folders to open: one with all keys below it, and one with a thousand entries.
const FOLDERS: [&str; 2] = ["/", "/bench/00000000/"];
const OPENINGS: u32 = 500;

/// Options of `console`.
#[derive(Debug, Clone, Args)]
pub struct Settings {
    /// Command of the server, as for `compare`
    #[arg(long)]
    pub server: String,
    /// Keys of the large store, with values of 1,000 bytes
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(FEW_KEYS..))]
    pub keys: u64,
    /// Seconds of puts with and without a search, and of rest
    #[arg(long, default_value_t = 20)]
    pub duration: u64,
}

/// Measures all figures, and returns them as a table.
pub fn run(settings: &Settings) -> Result<String> {
    let time = Duration::from_secs(settings.duration);
    let (small, _) = filled(settings, FEW_KEYS)?;
    let (large, puts) = filled(settings, settings.keys)?;
    let resting = Instant::now();
    let idle_ns = cpu_ns(&small, || {
        std::thread::sleep(time);
        Ok(())
    })?;
    let idle = idle_ns / resting.elapsed().as_nanos() as f64 * 100.0;
    let mut out = format!("all of a member at rest: {idle:.3} % of a core\n");
    for folder in FOLDERS {
        let path = format!("level?prefix={folder}");
        let open = |server| {
            cpu_ns(server, || {
                (0..OPENINGS).try_for_each(|_| get(server, &path, "\"count\""))
            })
        };
        let [few, many] = [open(&small)?, open(&large)?].map(|ns| ns / f64::from(OPENINGS) / 1e3);
        let ratio = many / few;
        writeln!(
            out,
            "opening {folder}: {many:.0} us of CPU, among {FEW_KEYS} keys {few:.0} us: {ratio:.2}x (threshold 2x)"
        )?;
    }
    let puts = Options {
        clients: 8,
        rate: Some(100.0),
        measure: time,
        ..puts
    };
    let p99 = || {
        let report = workload::run(Workload::Put, &puts)?;
        ensure!(report.succeeded(), "puts failed: {:?}", report.errors);
        report
            .latency_us
            .map(|times| times.p99)
            .context("no put was answered")
    };
    let (alone, begun, mut searches) = (p99()?, Instant::now(), 0);
    let beside = std::thread::scope(|scope| {
        let putting = scope.spawn(p99);
        while !putting.is_finished() {
            get(
                &large,
                "search?text=nowhere-at-all&values=true",
                "\"end\":true",
            )?;
            searches += 1;
        }
        putting.join().expect("the puts do not panic")
    })?;
    let (ratio, each) = (beside / alone, begun.elapsed() / searches);
    writeln!(
        out,
        "p99 of puts beside searches of {each:.1?} each: {beside:.0} us, alone {alone:.0} us: {ratio:.2}x (threshold 2x)"
    )?;
    Ok(out)
}

/// A new server with keys, and the options that have put them.
fn filled(settings: &Settings, count: u64) -> Result<(Server, Options)> {
    let spec = Spec {
        name: "the server".into(),
        command: settings.server.clone(),
        user: None,
    };
    let server = Server::start(&spec, &std::env::temp_dir())?;
    say(&format!("filling {count} keys"));
    let keys = Keyspace {
        count,
        key_bytes: MILLION_KEY_BYTES,
    };
    let options = Options {
        value_bytes: VALUE_BYTES,
        ..crate::store::filling(server.target(), keys, Content::Random)
    };
    let report = workload::run(Workload::Preload, &options)?;
    ensure!(report.succeeded(), "filling failed: {:?}", report.errors);
    Ok((server, options))
}

fn cpu_ns(server: &Server, work: impl FnOnce() -> Result<()>) -> Result<f64> {
    let before = procfs::fine_cpu_ns(&[server.pid()])?;
    work()?;
    Ok(procfs::fine_cpu_ns(&[server.pid()])?.saturating_sub(before) as f64)
}

/// Makes a call of the console, whose answer must have the text `expected`.
fn get(server: &Server, call: &str, expected: &str) -> Result<()> {
    let (mut socket, mut answer) = (TcpStream::connect(server.endpoint())?, String::new());
    let request = format!(
        "GET /console/api/{call} HTTP/1.0\r\nHost: localhost\r\nX-Quorate-Console: 1\r\n\r\n"
    );
    socket.write_all(request.as_bytes())?;
    socket.read_to_string(&mut answer)?;
    ensure!(answer.contains(expected), "{call}: {answer}");
    Ok(())
}
