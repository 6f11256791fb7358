//! `check`: writes for a while, and judges how fast the cluster is or how much memory the data takes.
//!
//! Loads, limits and texts are etcd's. Source: upstream `etcdctl/ctlv3/command/check.go`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use clap::{Arg, ArgMatches, Command};
use cli::flags::{Given as _, switch, text};
use cli::{CommandError, EXIT_INTERRUPTED, say};
use client::{Channel, Error};
use proto::etcdserverpb::{
    CompactionRequest, DefragmentRequest, DeleteRangeRequest, PutRequest, PutResponse, RangeRequest,
};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::lock_session::Signals;
use super::session::Session;
use super::{chosen, end_of_prefix, in_group};

/// Duration of `check perf`.
const PERF_TIME: Duration = Duration::from_secs(60);
/// Time limit of each step after the writes.
const CLEANUP_MAX: Duration = Duration::from_secs(30);
/// Slowest request and standard deviation that pass, in seconds.
const SLOWEST_MAX_S: f64 = 0.5;
const DEVIATION_MAX_S: f64 = 0.1;
/// Share of the wanted throughput that passes.
const THROUGHPUT_MIN: f64 = 0.9;

/// The clients of each load, its writes per second for `perf`, and its keys for `datascale`.
const LOADS: [(&[&str], usize, u32, u64); 4] = [
    (&["s", "small"], 50, 150, 10_000),
    (&["m", "medium"], 200, 1_000, 100_000),
    (&["l", "large"], 500, 8_000, 1_000_000),
    (&["xl", "xLarge"], 1_000, 15_000, 3_000_000),
];

pub(super) fn command() -> Command {
    let command = |name, about, prefix, usage| {
        in_group("check", name, about, usage).args([
            switch(
                "auto-compact",
                "Compact storage with last revision after test is finished.",
            ),
            switch("auto-defrag", "Defragment storage after test is finished."),
            load(),
            text("prefix", "The prefix for writing the check's keys.").default_value(prefix),
        ])
    };
    Command::new("check")
        .about("commands for checking properties of the etcd cluster")
        .subcommands([
            command(
                "datascale",
                "Check the memory usage of holding data for different workloads on a given server endpoint.",
                "/etcdctl-check-datascale/",
                "datascale [options]",
            ),
            command(
                "perf",
                "Check the performance of the etcd cluster",
                "/etcdctl-check-perf/",
                "perf [options]",
            ),
        ])
}

fn load() -> Arg {
    let help =
        "The check's workload model. Accepted workloads: s(small), m(medium), l(large), xl(xLarge)";
    text("load", help).default_value("s")
}

pub(super) async fn run(given: &ArgMatches) -> Result<(), CommandError> {
    let (name, given) = chosen(given);
    let load = given.text("load");
    let known = LOADS.iter().find(|(names, ..)| names.contains(&load));
    let &(_, clients, per_s, keys) =
        known.ok_or_else(|| CommandError::bad_feature(format!("unknown load option {load}")))?;
    let session = Session::new(given)?;
    let check = Check {
        prefix: given.text("prefix").to_owned(),
        compacts: given.is_on("auto-compact"),
        defragments: given.is_on("auto-defrag"),
        session: &session,
        channel: session.channel().await?,
    };
    check.refuse_keys().await?;
    if name == "perf" {
        let writes = Writes {
            clients,
            pace: Some((per_s, PERF_TIME)),
            count: u64::from(per_s) * PERF_TIME.as_secs(),
            key_bytes: 256,
            value_bytes: 1024,
        };
        let written = check.write(writes).await?;
        check.clean_up().await?;
        return judge(&written, per_s);
    }
    let before = check.resident_bytes("before").await?;
    say!(
        "Start data scale check for work load [{keys} key-value pairs, 1024 bytes per key-value, {clients} concurrent clients]."
    );
    let writes = Writes {
        clients,
        pace: None,
        count: keys,
        key_bytes: 512,
        value_bytes: 512,
    };
    let written = check.write(writes).await?;
    let after = check.resident_bytes("after").await;
    check.clean_up().await?;
    let megabytes = (after? - before) / f64::from(1 << 20);
    if !written.say_errors() {
        return Err(CommandError::reported());
    }
    say!("PASS: Approximate system memory used : {megabytes:.2} MB.");
    Ok(())
}

struct Check<'a> {
    prefix: String,
    compacts: bool,
    defragments: bool,
    session: &'a Session,
    channel: Channel,
}

/// The writes of one check.
#[derive(Clone, Copy)]
struct Writes {
    /// Connections, each with one request at a time.
    clients: usize,
    /// Writes per second, and when to stop. `None`: as fast as it goes, until all is written.
    pace: Option<(u32, Duration)>,
    count: u64,
    key_bytes: usize,
    value_bytes: usize,
}

/// Results of the writes. Durations are in seconds.
#[derive(Debug, Default)]
struct Written {
    count: u64,
    took: f64,
    sum: f64,
    sum_of_squares: f64,
    slowest: f64,
    errors: BTreeMap<String, u64>,
}

impl Written {
    fn add(&mut self, took: Duration, outcome: Result<PutResponse, Error>) {
        let took = took.as_secs_f64();
        match outcome {
            Ok(_) => {
                self.count += 1;
                self.sum += took;
                self.sum_of_squares += took * took;
                self.slowest = self.slowest.max(took);
            }
            Err(why) => *self.errors.entry(why.to_string()).or_default() += 1,
        }
    }

    fn merge(&mut self, other: Written) {
        self.count += other.count;
        self.sum += other.sum;
        self.sum_of_squares += other.sum_of_squares;
        self.slowest = self.slowest.max(other.slowest);
        for (why, count) in other.errors {
            *self.errors.entry(why).or_default() += count;
        }
    }

    fn per_s(&self) -> f64 {
        self.count as f64 / self.took.max(f64::MIN_POSITIVE)
    }

    fn deviation(&self) -> f64 {
        let count = self.count.max(1) as f64;
        let mean = self.sum / count;
        (self.sum_of_squares / count - mean * mean).max(0.0).sqrt()
    }

    /// Returns whether there were none.
    fn say_errors(&self) -> bool {
        if !self.errors.is_empty() {
            say!("FAIL: too many errors");
        }
        for (why, count) in &self.errors {
            say!("FAIL: ERROR({why}) -> {count}");
        }
        self.errors.is_empty()
    }
}

/// Prints what passes and what does not.
fn judge(written: &Written, wanted_per_s: u32) -> Result<(), CommandError> {
    let mut is_good = written.say_errors();
    let mut line = |passes: bool, good: String, bad: String| {
        is_good &= passes;
        say!("{}", if passes { good } else { bad });
    };
    let per_s = written.per_s();
    // Rounded up, as in etcd.
    let shown = per_s.floor() + 1.0;
    line(
        per_s / f64::from(wanted_per_s) > THROUGHPUT_MIN,
        format!("PASS: Throughput is {shown} writes/s"),
        format!("FAIL: Throughput too low: {shown} writes/s"),
    );
    let slowest = written.slowest;
    line(
        slowest <= SLOWEST_MAX_S,
        format!("PASS: Slowest request took {slowest:.6}s"),
        format!("Slowest request took too long: {slowest:.6}s"),
    );
    let deviation = written.deviation();
    line(
        deviation <= DEVIATION_MAX_S,
        format!("PASS: Stddev is {deviation:.6}s"),
        format!("Stddev too high: {deviation:.6}s"),
    );
    if !is_good {
        say!("FAIL");
        return Err(CommandError::reported());
    }
    say!("PASS");
    Ok(())
}

impl Check<'_> {
    async fn refuse_keys(&self) -> Result<(), CommandError> {
        let request = RangeRequest {
            key: self.prefix.clone().into(),
            range_end: end_of_prefix(self.prefix.as_bytes()).into(),
            limit: 1,
            ..RangeRequest::default()
        };
        let until = self.session.deadline();
        let found = self.channel.call_until(&request, until).await?;
        if found.kvs.is_empty() {
            return Ok(());
        }
        let (prefix, quoted) = (&self.prefix, go::quote(self.prefix.as_bytes()));
        Err(CommandError::bad_input(format!(
            "prefix {quoted} has keys. Delete with 'etcdctl del --prefix {prefix}' first"
        )))
    }

    /// Writes keys. A signal ends it early; the keys are then deleted.
    async fn write(&self, writes: Writes) -> Result<Written, CommandError> {
        let mut signals = Signals::catch()?;
        let mut clients = JoinSet::new();
        let mut channels = Vec::new();
        for _ in 0..writes.clients {
            channels.push(self.session.channel().await?);
        }
        let next = Arc::new(AtomicU64::new(0));
        let began = Instant::now();
        for channel in channels {
            let (prefix, next) = (self.prefix.clone(), next.clone());
            clients.spawn(async move { write_some(&channel, &prefix, writes, &next, began).await });
        }
        let mut all = Written::default();
        loop {
            tokio::select! {
                done = clients.join_next() => match done {
                    Some(Ok(written)) => all.merge(written),
                    Some(Err(why)) => return Err(why.to_string().into()),
                    None => break,
                },
                () = signals.next() => {
                    clients.shutdown().await;
                    self.clean_up().await?;
                    return Err(CommandError::from("interrupted".to_owned()).with_code(EXIT_INTERRUPTED));
                }
            }
        }
        all.took = began.elapsed().as_secs_f64();
        Ok(all)
    }

    async fn clean_up(&self) -> Result<(), CommandError> {
        let until = || Some(Instant::now() + CLEANUP_MAX);
        let request = DeleteRangeRequest {
            key: self.prefix.clone().into(),
            range_end: end_of_prefix(self.prefix.as_bytes()).into(),
            ..DeleteRangeRequest::default()
        };
        let deleted = self.channel.call_until(&request, until());
        let deleted = match deleted.await {
            Ok(deleted) => deleted,
            Err(why) => {
                say!("FAIL: Cleanup failed during key deletion: ERROR({why})");
                return Ok(());
            }
        };
        if self.compacts {
            let revision = deleted.header.map_or(0, |header| header.revision);
            say!("Compacting with revision {revision}");
            let request = CompactionRequest {
                revision,
                physical: true,
            };
            self.channel.call_until(&request, until()).await?;
            say!("Compacted with revision {revision}");
        }
        if self.defragments {
            for endpoint in self.session.endpoints() {
                let name = go::quote(endpoint.to_string().as_bytes());
                say!("Defragmenting {name}");
                let channel = self.session.channel_to(vec![endpoint.clone()]).await?;
                channel.call_until(&DefragmentRequest {}, until()).await?;
                say!("Defragmented {name}");
            }
        }
        Ok(())
    }

    /// The memory of the first endpoint's process, from its metrics.
    async fn resident_bytes(&self, when: &str) -> Result<f64, CommandError> {
        let page = self.session.metrics().await;
        let value = page.as_ref().ok().and_then(|page| {
            let lines = page.lines();
            let mut values =
                lines.filter_map(|line| line.strip_prefix("process_resident_memory_bytes "));
            values.next()?.parse().ok()
        });
        value.ok_or_else(|| {
            let text = format!(
                "FAIL: Could not read process_resident_memory_bytes {when} the put operations."
            );
            CommandError {
                reason: page.err(),
                ..CommandError::bare(text, 1)
            }
        })
    }
}

/// The writes of one client.
async fn write_some(
    channel: &Channel,
    prefix: &str,
    writes: Writes,
    next: &AtomicU64,
    began: Instant,
) -> Written {
    let mut written = Written::default();
    loop {
        let number = next.fetch_add(1, Ordering::Relaxed);
        let is_late = |(_, time): (u32, Duration)| began.elapsed() >= time;
        if number >= writes.count || writes.pace.is_some_and(is_late) {
            return written;
        }
        if let Some((per_s, _)) = writes.pace {
            let due = Duration::from_secs_f64(number as f64 / f64::from(per_s));
            tokio::time::sleep_until(began + due).await;
        }
        // Any order will do that spreads the keys.
        let place = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let request = PutRequest {
            key: format!("{prefix}{place:0width$x}", width = writes.key_bytes).into(),
            value: vec![0; writes.value_bytes].into(),
            ..PutRequest::default()
        };
        let sent = Instant::now();
        let outcome = channel.call_until(&request, None).await;
        written.add(sent.elapsed(), outcome);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_are_those_of_all_clients() {
        let mut all = Written::default();
        for ms in [100, 300] {
            let mut one = Written::default();
            one.add(Duration::from_millis(ms), Ok(PutResponse::default()));
            all.merge(one);
        }
        all.took = 0.5;
        assert!((all.per_s() - 4.0).abs() < 1e-9);
        assert!((all.deviation() - 0.1).abs() < 1e-9, "{all:?}");
        assert!(judge(&all, 4).is_ok());
        assert!(judge(&all, 5).is_err(), "too few");
        all.add(
            Duration::ZERO,
            Err(Error::DeadlineExceeded { unreachable: None }),
        );
        assert!(judge(&all, 4).is_err(), "an error");
    }
}
