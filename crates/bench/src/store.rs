//! What a store costs: the bytes that routine work reads and writes, its room on the disk, and the
//! memory of a start. Each figure is a ratio of two values of one program, so there is no side A.
//!
//! Stores do much in the background. So each step begins and ends with a member that has become
//! quiet, and counts all that it did in between.

use crate::cluster::Cluster;
use crate::compare::{MILLION_KEY_BYTES, say};
use crate::engine::Target;
use crate::load::keys::{Content, Keyspace, Random, Values};
use crate::load::messages;
use crate::procfs::{self, Io};
use crate::report;
use crate::servers::{Server, Spec};
use crate::transport::http2::Method;
use crate::workload::{self, Options, Workload};
use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use serde::Serialize;
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const VALUE_BYTES: usize = 256;
/// Bytes per second that a quiet member may read and write: for its timers, and for a scrub that
/// takes more than an hour to read the store.
const QUIET_BYTES: u64 = 128 << 10;
const SCRUB_S_MIN: u64 = 3600;
/// Time limit for a member to become quiet.
const PATIENCE: Duration = Duration::from_secs(3600);

/// Options of `store`.
#[derive(Debug, Clone, Args)]
pub struct Settings {
    /// Command of the server, as for `compare`
    #[arg(long)]
    pub server: String,
    /// Keys of 64 bytes with values of 256, for all figures but disk
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1000..))]
    pub keys: u64,
    /// Random keys that are put again before each compaction
    #[arg(long, default_value_t = 3_000)]
    pub overwritten: u64,
    /// Pods of about 6 KB, for the figure disk
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub pods: u64,
    /// Seconds without work after which a member counts as quiet, and for which the others are
    /// observed after a restart
    #[arg(long, default_value_t = 15, value_parser = clap::value_parser!(u64).range(1..))]
    pub quiet: u64,
    /// Only these figures, separated by commas
    #[arg(long, value_delimiter = ',')]
    pub only: Vec<Figure>,
    /// Where the data directories are made; the default is the system's directory for temporary
    /// files
    #[arg(long)]
    pub dir: Option<PathBuf>,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
    /// Write the result as JSON to this file as well
    #[arg(long)]
    pub out: Option<PathBuf>,
    /// End with an error if a figure falls short of its bar
    #[arg(long)]
    pub check: bool,
}

/// The figures, in the order of the runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Figure {
    /// Peak memory of a start, against the running member
    Start,
    /// Bytes read by a compaction that drops little, against the data
    Compaction,
    /// Bytes written to free a tenth of the keys, against the freed
    Free,
    /// Bytes read by another member after a restart, against the data
    Restart,
    /// Size of the store with pods, against the data
    Disk,
}

impl Figure {
    /// What is measured, what it is divided by, and the highest ratio that is good enough.
    fn terms(self) -> (&'static str, &'static str, f64) {
        match self {
            Figure::Start => ("peak of a start", "running member", 1.25),
            Figure::Compaction => ("read by a compaction that drops little", "data", 0.05),
            Figure::Free => ("written to free a tenth of the keys", "freed", 2.0),
            Figure::Restart => ("read by another member after a restart", "data", 0.05),
            Figure::Disk => ("disk for pods", "data", 0.4),
        }
    }
}

/// One measured figure.
#[derive(Debug, Clone, Serialize)]
pub struct Row {
    /// The figure.
    pub figure: Figure,
    /// The measured bytes.
    pub bytes: u64,
    /// The bytes that they are compared with.
    pub against: u64,
}

impl Row {
    /// Whether the bar is reached. A store that has freed nothing has not reached it.
    pub fn reached(&self) -> bool {
        self.against > 0 && self.ratio() <= self.figure.terms().2
    }

    fn ratio(&self) -> f64 {
        self.bytes as f64 / self.against as f64
    }
}

/// The rows as a table for a terminal.
pub fn text(rows: &[Row]) -> String {
    let mut out = String::new();
    for row in rows {
        let (title, base, bar) = row.figure.terms();
        let (bytes, against) = (report::bytes(row.bytes), report::bytes(row.against));
        let verdict = ["falls short", "reached"][usize::from(row.reached())];
        let _ = writeln!(
            out,
            "{title:<40}{bytes:>11}  {base:>14}{against:>11}{:>9.3}x  <= {bar:.2}x  {verdict}",
            row.ratio()
        );
    }
    out
}

/// Measures the requested figures.
pub fn run(settings: &Settings) -> Result<Vec<Row>> {
    let wanted = |figure: &Figure| settings.only.is_empty() || settings.only.contains(figure);
    let suite = Suite {
        settings,
        spec: Spec {
            name: "the server".into(),
            command: settings.server.clone(),
            user: None,
        },
        dir: settings.dir.clone().unwrap_or_else(std::env::temp_dir),
        keys: Keyspace {
            count: settings.keys,
            key_bytes: MILLION_KEY_BYTES,
        },
    };
    let mut rows = Vec::new();
    let mut note = |figure, (bytes, against)| {
        rows.push(Row {
            figure,
            bytes,
            against,
        });
    };
    let on_one_store = [Figure::Start, Figure::Compaction, Figure::Free];
    if on_one_store.iter().any(wanted) {
        let mut server = Server::start(&suite.spec, &suite.dir)?;
        let data = fill(server.target(), suite.keys, Content::Random)?;
        for figure in on_one_store.into_iter().filter(wanted) {
            let measured = match figure {
                Figure::Start => suite.start(&mut server)?,
                Figure::Compaction => (suite.compaction(&server)?, data),
                _ => suite.free(&server)?,
            };
            note(figure, measured);
        }
    }
    if wanted(&Figure::Restart) {
        note(Figure::Restart, suite.restart()?);
    }
    if wanted(&Figure::Disk) {
        note(Figure::Disk, suite.disk()?);
    }
    Ok(rows)
}

struct Suite<'a> {
    settings: &'a Settings,
    spec: Spec,
    dir: PathBuf,
    keys: Keyspace,
}

impl Suite<'_> {
    /// The highest resident memory of a new process until it is quiet, and that of the old one.
    fn start(&self, server: &mut Server) -> Result<(u64, u64)> {
        self.wait_quiet(server)?;
        let running = server.usage()?.rss;
        server.restart()?;
        self.wait_quiet(server)?;
        Ok((server.usage()?.rss_max, running))
    }

    /// The bytes that a compaction reads.
    fn compaction(&self, server: &Server) -> Result<u64> {
        let revision = self.overwrite(server, 1)?;
        let before = self.wait_quiet(server)?;
        compact(server, revision)?;
        Ok(self.wait_quiet(server)?.io.read - before.io.read)
    }

    /// The bytes written for deleting and compacting the middle tenth of the keys, and those by
    /// which the store has shrunk.
    fn free(&self, server: &Server) -> Result<(u64, u64)> {
        self.overwrite(server, 2)?;
        let before = self.wait_quiet(server)?;
        let (mut first, mut end) = (Vec::new(), Vec::new());
        self.keys.key(self.keys.count * 45 / 100, &mut first);
        self.keys.key(self.keys.count * 55 / 100, &mut end);
        let mut client = workload::client(&server.target())?;
        client.call(Method::DeleteRange, |o| messages::delete(o, &first, &end))?;
        // A compaction keeps the deletions of its own revision.
        let later = client.call(Method::Put, |o| messages::put(o, b"later", b"1"))?;
        compact(server, messages::header_revision(&later))?;
        self.wait_quiet(server)?;
        // Files are removed at a checkpoint, and a member without changes makes none.
        client.call(Method::Put, |o| messages::put(o, b"later", b"2"))?;
        let after = self.wait_quiet(server)?;
        let freed = before.store_bytes.saturating_sub(after.store_bytes);
        Ok((after.io.written - before.io.written, freed))
    }

    /// The most that one of the two other members reads when a follower restarts, and the data.
    fn restart(&self) -> Result<(u64, u64)> {
        let mut cluster = Cluster::found(&self.spec, &self.dir, 3)?;
        let data = fill(cluster.target(), self.keys, Content::Random)?;
        self.wait_all_quiet(&cluster.servers().iter().collect::<Vec<_>>())?;
        let follower = cluster.follower()?;
        let mut others = cluster.pids();
        others.remove(follower);
        let read = |pid: &u32| Ok(procfs::io(*pid)?.read);
        let before: Vec<u64> = others.iter().map(read).collect::<Result<_>>()?;
        cluster.stop(follower)?;
        cluster.start_again(follower)?;
        std::thread::sleep(Duration::from_secs(self.settings.quiet));
        let mut most = 0;
        for (pid, before) in others.iter().zip(before) {
            most = most.max(read(pid)? - before);
        }
        Ok((most, data))
    }

    /// The size of a store of pods, and the data.
    fn disk(&self) -> Result<(u64, u64)> {
        let server = Server::start(&self.spec, &self.dir)?;
        let keys = Keyspace {
            count: self.settings.pods,
            ..self.keys
        };
        let data = fill(server.target(), keys, Content::Pods)?;
        Ok((self.wait_quiet(&server)?.store_bytes, data))
    }

    /// Puts random keys again. Returns the revision after that.
    fn overwrite(&self, server: &Server, seed: u64) -> Result<i64> {
        let mut client = workload::client(&server.target())?;
        let (mut random, mut key) = (Random::new(seed), Vec::new());
        let mut values = Values::new(VALUE_BYTES);
        for _ in 0..self.settings.overwritten {
            self.keys.key(random.below(self.keys.count), &mut key);
            let value = values.pick(&mut random);
            client.call(Method::Put, |o| messages::put(o, &key, value))?;
        }
        let answer = client.call(Method::Range, |o| messages::range(o, b"x", &[], false))?;
        Ok(messages::header_revision(&answer))
    }

    fn wait_quiet(&self, server: &Server) -> Result<Sample> {
        self.wait_all_quiet(&[server])
    }

    /// Waits until the servers have hardly read or written for a while, and their stores have kept
    /// their size. Returns the sum of their samples.
    fn wait_all_quiet(&self, servers: &[&Server]) -> Result<Sample> {
        let deadline = Instant::now() + PATIENCE;
        let (mut last, mut quiet_s) = (Sample::of(servers)?, 0);
        while quiet_s < self.settings.quiet {
            ensure!(
                Instant::now() < deadline,
                "the server does not become quiet"
            );
            std::thread::sleep(Duration::from_secs(1));
            let next = Sample::of(servers)?;
            quiet_s = if next.is_quiet_since(&last) {
                quiet_s + 1
            } else {
                0
            };
            last = next;
        }
        Ok(last)
    }
}

#[derive(Clone, Copy, Default)]
struct Sample {
    io: Io,
    store_bytes: u64,
}

impl Sample {
    fn of(servers: &[&Server]) -> Result<Sample> {
        let mut sum = Sample::default();
        for server in servers {
            let io = procfs::io(server.pid())?;
            sum.io.read += io.read;
            sum.io.written += io.written;
            sum.store_bytes += bytes_below(&server.data_dir().join("member/store"))?;
        }
        Ok(sum)
    }

    /// `last` is a second older.
    fn is_quiet_since(&self, last: &Sample) -> bool {
        let moved = (self.io.read - last.io.read) + (self.io.written - last.io.written);
        self.store_bytes == last.store_bytes
            && moved <= QUIET_BYTES + self.store_bytes / SCRUB_S_MIN
    }
}

/// Puts all keys in their order, so that neighbours lie together on the disk. Returns the bytes of
/// keys and values.
fn fill(target: Target, keys: Keyspace, content: Content) -> Result<u64> {
    say(&format!("filling {} keys", keys.count));
    let report = workload::run(Workload::Preload, &filling(target, keys, content))?;
    ensure!(report.succeeded(), "filling failed: {:?}", report.errors);
    Ok(report.put_bytes)
}

/// The options that put each key once.
pub(crate) fn filling(target: Target, keys: Keyspace, content: Content) -> Options {
    Options {
        target,
        clients: 256,
        connections: 1,
        threads: 1,
        rate: None,
        warmup: Duration::ZERO,
        measure: Duration::ZERO,
        keys,
        value_bytes: VALUE_BYTES,
        content,
        seed: 1,
        pids: Vec::new(),
        fill: false,
        user: None,
    }
}

fn compact(server: &Server, revision: i64) -> Result<()> {
    let mut client = workload::client(&server.target())?;
    client.call(Method::Compact, |o| messages::compact(o, revision, true))?;
    Ok(())
}

/// The lengths of all files below a directory.
fn bytes_below(dir: &Path) -> Result<u64> {
    let entries =
        std::fs::read_dir(dir).with_context(|| format!("cannot list {}", dir.display()))?;
    let mut sum = 0;
    for entry in entries {
        let entry = entry?;
        sum += match entry.metadata() {
            Ok(found) if found.is_dir() => bytes_below(&entry.path())?,
            Ok(found) => found.len(),
            // The server has just removed it.
            Err(_) => 0,
        };
    }
    Ok(sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_that_frees_nothing_falls_short_however_little_it_writes() {
        let row = |bytes, against| Row {
            figure: Figure::Free,
            bytes,
            against,
        };
        let rows = [row(0, 0), row(20, 10), row(21, 10)];
        assert_eq!(rows.each_ref().map(Row::reached), [false, true, false]);
        assert!(text(&rows).contains("2.100x  <= 2.00x  falls short"));
    }

    #[test]
    fn a_member_that_reads_much_or_whose_store_shrinks_is_not_quiet() {
        let sample = |read, store_bytes| Sample {
            io: Io { read, written: 0 },
            store_bytes,
        };
        let last = sample(0, 1 << 30);
        assert!(sample(20_000, 1 << 30).is_quiet_since(&last));
        assert!(!sample(5 << 20, 1 << 30).is_quiet_since(&last));
        assert!(!sample(0, 1 << 29).is_quiet_since(&last));
    }
}
