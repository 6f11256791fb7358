//! The store's routine I/O, disk space and startup memory, each relative to the data.
//!
//! Each step begins and ends with a quiet member, so that it includes background work.

use super::trial::{self, Trial, mib};
use crate::load::keys::{Content, Random, Values};
use crate::load::messages;
use crate::procfs::{self, Io};
use crate::row::Goal::{Ratio, Value};
use crate::servers::Server;
use crate::transport::http2::Method;
use crate::workload::{self, Options, Workload};
use anyhow::{Context, Result, ensure};
use std::path::Path;
use std::time::Duration;

/// A member counts as quiet after this many seconds without work.
const QUIET_S: f64 = 15.0;
/// Bytes per second that a quiet member may read and write for its timers.
const QUIET_BYTES: u64 = 128 << 10;
/// It may also scrub, which takes at least this long to read the store.
const SCRUB_S_MIN: u64 = 3600;

pub(crate) fn run(trial: &mut Trial) -> Result<()> {
    one_member(trial)?;
    follower_restart(trial)?;
    compression(trial)
}

fn one_member(trial: &mut Trial) -> Result<()> {
    let mut server = trial.server("")?;
    // One connection writes the keys in order, so that neighbors share segments.
    let options = Options {
        keys: trial.many_keys(),
        clients: 256,
        connections: 1,
        ..trial.options_for(&server)
    };
    let loaded = workload::run(Workload::Preload, &options)?;
    ensure!(loaded.succeeded(), "loading failed: {:?}", loaded.errors);
    wait_quiet(trial, &server)?;
    let running = mib(server.usage()?.rss);
    server.restart()?;
    wait_quiet(trial, &server)?;
    trial
        .record("Restart", "peak memory, MiB", mib(server.usage()?.rss_max))
        .add("before", running)
        .target(Ratio(1.25));

    let before = overwrite(trial, &server, 1)?;
    workload::compact(&options.target)?;
    let read = wait_quiet(trial, &server)?.io.read - before.io.read;
    trial
        .record("Small compaction", "read, MiB", mib(read))
        .add("data", mib(loaded.put_bytes))
        .target(Ratio(0.05));

    let before = overwrite(trial, &server, 2)?;
    let (keys, mut first, mut end) = (options.keys, Vec::new(), Vec::new());
    keys.key(keys.count * 45 / 100, &mut first);
    keys.key(keys.count * 55 / 100, &mut end);
    let mut client = workload::client(&options.target)?;
    client.call(Method::DeleteRange, |o| messages::delete(o, &first, &end))?;
    // A compaction keeps the deletions of its own revision.
    client.call(Method::Put, |o| messages::put(o, b"later", b"1"))?;
    workload::compact(&options.target)?;
    wait_quiet(trial, &server)?;
    // Files are removed at a checkpoint, and a member without changes makes none.
    client.call(Method::Put, |o| messages::put(o, b"later", b"2"))?;
    let after = wait_quiet(trial, &server)?;
    let freed = before.store_bytes.saturating_sub(after.store_bytes);
    let written = mib(after.io.written - before.io.written);
    trial
        .record("Deleting a tenth", "written, MiB", written)
        .add("freed", mib(freed))
        .target(Ratio(2.0));
    Ok(())
}

fn follower_restart(trial: &mut Trial) -> Result<()> {
    let mut cluster = trial.cluster()?;
    let data = trial::load(&Options {
        keys: trial.many_keys(),
        ..trial.options(cluster.target(), &[])
    })?;
    trial.settle(&cluster.pids())?;
    let (follower, mut others) = (cluster.follower()?, cluster.pids());
    others.remove(follower);
    let read = || {
        others
            .iter()
            .map(|pid| Ok(procfs::io(*pid)?.read))
            .sum::<Result<u64>>()
    };
    let before = read()?;
    cluster.stop(follower)?;
    cluster.start_again(follower)?;
    trial.sleep(QUIET_S);
    trial
        .record(
            "Follower restart",
            "read by the others, MiB",
            mib(read()? - before),
        )
        .add("data", data)
        .target(Ratio(0.05));
    Ok(())
}

/// Checks both the store and the generator: its objects must not compress better than real ones.
fn compression(trial: &mut Trial) -> Result<()> {
    let server = trial.server("")?;
    let data = trial::load(&Options {
        content: Content::Objects,
        value_bytes: 4_000,
        ..trial.options_for(&server)
    })?;
    let factor = data / mib(wait_quiet(trial, &server)?.store_bytes);
    trial
        .record("Generated objects", "compression, lower bound", factor)
        .maximize()
        .target(Value(1.5));
    trial
        .record("Generated objects", "compression, upper bound", factor)
        .target(Value(2.2));
    Ok(())
}

/// Updates a few random keys, and waits until the member is quiet.
fn overwrite(trial: &Trial, server: &Server, seed: u64) -> Result<Sample> {
    let (mut client, keys) = (workload::client(&server.target())?, trial.many_keys());
    let (mut random, mut key, mut values) = (Random::new(seed), Vec::new(), Values::new(256));
    for _ in 0..trial.size(3_000) {
        keys.key(random.below(keys.count), &mut key);
        let value = values.pick(&mut random);
        client.call(Method::Put, |o| messages::put(o, &key, value))?;
    }
    wait_quiet(trial, server)
}

fn wait_quiet(trial: &Trial, server: &Server) -> Result<Sample> {
    let sample = || -> Result<Sample> {
        Ok(Sample {
            io: procfs::io(server.pid())?,
            store_bytes: bytes_below(&server.data_dir().join("member/store"))?,
        })
    };
    let (mut last, mut quiet_s) = (sample()?, 0);
    trial::until("the store to become quiet", || {
        std::thread::sleep(Duration::from_secs(1));
        let previous = std::mem::replace(&mut last, sample()?);
        quiet_s = if last.is_quiet_since(&previous) {
            quiet_s + 1
        } else {
            0
        };
        Ok(quiet_s >= trial.time(QUIET_S).as_secs())
    })?;
    Ok(last)
}

#[derive(Clone, Copy, Default)]
struct Sample {
    io: Io,
    store_bytes: u64,
}

impl Sample {
    /// `last` is a second older.
    fn is_quiet_since(&self, last: &Sample) -> bool {
        let moved = (self.io.read - last.io.read) + (self.io.written - last.io.written);
        self.store_bytes == last.store_bytes
            && moved <= QUIET_BYTES + self.store_bytes / SCRUB_S_MIN
    }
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
    fn a_member_that_reads_much_or_whose_store_shrinks_is_not_quiet() {
        let sample = |read, store_bytes| Sample {
            io: Io {
                read,
                ..Io::default()
            },
            store_bytes,
        };
        let last = sample(0, 1 << 30);
        assert!(sample(20_000, 1 << 30).is_quiet_since(&last));
        assert!(!sample(5 << 20, 1 << 30).is_quiet_since(&last));
        assert!(!sample(0, 1 << 29).is_quiet_since(&last));
    }
}
