//! The tools of a section: starting servers, running loads, and recording samples.

use super::Settings;
use crate::cluster::Cluster;
use crate::engine::{self, Plan, Target, Until};
use crate::load::keys::{Content, Keyspace, Random, Values};
use crate::load::messages;
use crate::row::{Goal, QUORATE, Row};
use crate::servers::{Server, Spec};
use crate::workload::{self, Options, Report, Workload};
use crate::{procfs, report};
use anyhow::{Context, Result, ensure};
use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

/// A measurement that a [`Report`] provides.
#[derive(Clone, Copy, PartialEq)]
pub enum Metric {
    Throughput,
    Cpu,
    P50,
    P99,
    Stall,
    EventP50,
    EventP99,
    EventMax,
    Memory,
}

impl Metric {
    pub const fn label(self) -> &'static str {
        match self {
            Metric::Throughput => "op/s",
            Metric::Cpu => "CPU, µs/op",
            Metric::P50 => "p50, ms",
            Metric::P99 => "p99, ms",
            Metric::Stall => "maximum latency, ms",
            Metric::EventP50 => "event p50, ms",
            Metric::EventP99 => "event p99, ms",
            Metric::EventMax => "maximum watch lag, ms",
            Metric::Memory => "resident memory, MiB",
        }
    }

    pub fn of(self, report: &Report) -> Result<f64> {
        let (latency, events) = (report.latency_us, report.event_latency_us);
        let value = match self {
            Metric::Throughput => Some(report.units() as f64 / report.seconds),
            Metric::Cpu => report.server_cpu_s.map(|cpu| report.micros_each(cpu)),
            Metric::P50 => latency.map(|q| q.p50 / 1e3),
            Metric::P99 => latency.map(|q| q.p99 / 1e3),
            Metric::Stall => latency.map(|q| q.max / 1e3),
            Metric::EventP50 => events.map(|q| q.p50 / 1e3),
            Metric::EventP99 => events.map(|q| q.p99 / 1e3),
            Metric::EventMax => events.map(|q| q.max / 1e3),
            Metric::Memory => report.server_memory.map(|memory| mib(memory.rss)),
        };
        value.with_context(|| format!("the run did not measure {}", self.label()))
    }
}

/// Metrics to record, each with an optional target for its ratio.
pub type Metrics<'a> = &'a [(Metric, Option<f64>)];

/// One server's turn in one round of a section.
pub struct Trial<'a> {
    pub settings: &'a Settings,
    pub spec: &'a Spec,
    /// Starts at 1.
    pub round: u16,
    pub dir: &'a Path,
    pub rows: &'a mut Vec<Row>,
}

impl Trial<'_> {
    pub fn is_quorate(&self) -> bool {
        self.spec.name == QUORATE
    }

    /// Scales a count for `--quick`.
    pub fn size(&self, full: u64) -> u64 {
        if self.settings.quick {
            full / 100
        } else {
            full
        }
    }

    /// Scales a time for `--quick`.
    pub fn time(&self, seconds: f64) -> Duration {
        Duration::from_secs_f64(seconds) / if self.settings.quick { 10 } else { 1 }
    }

    pub fn sleep(&self, seconds: f64) {
        std::thread::sleep(self.time(seconds));
    }

    pub fn server(&self, flags: &str) -> Result<Server> {
        Server::start(&self.spec.with(flags), self.dir)
    }

    pub fn cluster(&self) -> Result<Cluster> {
        Cluster::start(self.spec, self.dir, 3, false)
    }

    /// The first baseline, for sections that start it themselves.
    pub fn etcd(&self) -> Result<Spec> {
        Ok(Spec::new(
            "etcd",
            self.settings
                .etcd
                .first()
                .context("this section needs --etcd")?,
        ))
    }

    /// The default load: 64 clients on 100,000 keys with random 256 B values, for five seconds.
    pub fn options(&self, target: Target, pids: &[u32]) -> Options {
        Options {
            target,
            clients: 64,
            connections: 6,
            threads: 1,
            rate: None,
            warmup: self.time(0.5),
            measure: self.time(5.0),
            keys: Keyspace {
                count: self.size(100_000),
                key_bytes: 32,
            },
            value_bytes: 256,
            content: Content::Random,
            seed: self.round.into(),
            pids: pids.to_vec(),
            fill: true,
            user: None,
        }
    }

    pub fn options_for(&self, server: &Server) -> Options {
        self.options(server.target(), &[server.pid()])
    }

    /// The keys of a large store.
    pub fn many_keys(&self) -> Keyspace {
        Keyspace {
            count: self.size(self.settings.keys).max(1000),
            key_bytes: 64,
        }
    }

    pub fn row(&mut self, workload: &str, metric: &str) -> &mut Row {
        let found = self
            .rows
            .iter()
            .position(|row| row.workload == workload && row.metric == metric);
        let index = found.unwrap_or(self.rows.len());
        if found.is_none() {
            self.rows.push(Row {
                workload: workload.into(),
                metric: metric.into(),
                ..Row::default()
            });
        }
        &mut self.rows[index]
    }

    /// Adds a sample of the current server.
    pub fn record(&mut self, workload: &str, metric: &str, value: f64) -> &mut Row {
        eprintln!("  {workload}: {metric}: {}", report::number(value));
        let spec = self.spec;
        self.row(workload, metric).add(&spec.name, value)
    }

    /// Records metrics of a run, which must have had no errors.
    pub fn report(&mut self, workload: &str, report: &Report, metrics: Metrics) -> Result<()> {
        ensure!(report.succeeded(), "{workload} failed: {:?}", report.errors);
        if let Some(cores) = report.others_cores.filter(|cores| *cores > 0.3) {
            eprintln!("  warning: other processes used {cores:.1} cores");
        }
        for &(metric, target) in metrics {
            let row = self.record(workload, metric.label(), metric.of(report)?);
            row.higher_is_better = metric == Metric::Throughput;
            if let Some(ratio) = target {
                row.target(Goal::Ratio(ratio));
            }
        }
        Ok(())
    }

    /// Runs a load and records its metrics.
    pub fn run(
        &mut self,
        title: &str,
        load: Workload,
        options: &Options,
        metrics: Metrics,
    ) -> Result<()> {
        self.report(title, &workload::run(load, options)?, metrics)
    }

    /// Waits until background work has ended. Quorate starts to compress within ten seconds of
    /// sealing its last segment; etcd defers nothing that long.
    pub fn settle(&self, pids: &[u32]) -> Result<()> {
        if self.spec.name.starts_with(QUORATE) {
            self.sleep(10.0);
        }
        self.wait_idle(pids)
    }

    /// Waits until the processes use less than a tenth of a core.
    pub fn wait_idle(&self, pids: &[u32]) -> Result<()> {
        let window = self.time(0.5);
        until("the servers to become idle", || {
            Ok(idle_cores(pids, window)? < 0.1)
        })
    }

    /// Sends 500 puts per second from `margin_s` before `event` until `margin_s` after it, and then
    /// waits up to `drain` for responses.
    pub fn probe(
        &self,
        options: Options,
        margin_s: f64,
        drain: Duration,
        mut event: impl FnMut() -> Result<()>,
    ) -> Result<Report> {
        let options = Options {
            rate: Some(500.0),
            ..options
        };
        let plan = Plan {
            until: Until::Told,
            drain,
            ..workload::plan(Workload::Put, &options)?
        };
        workload::measure_during(plan, &options.pids, || {
            self.sleep(margin_s);
            event().map(|()| self.sleep(margin_s))
        })
    }
}

/// Writes every key once, in transactions. Returns the MiB of keys and values.
pub fn load(options: &Options) -> Result<f64> {
    let (keys, bytes) = (options.keys, options.value_bytes);
    workload::bulk_load(&options.target, 0..keys.count, |index, out| {
        let (mut key, mut values, mut random) =
            (Vec::new(), Values::new(bytes), Random::new(index));
        keys.key(index, &mut key);
        let value = match options.content {
            Content::Random => values.pick(&mut random),
            Content::Objects => values.object(bytes, &mut random),
        };
        messages::put(out, &key, value);
    })?;
    Ok(mib(keys.count * (keys.key_bytes + bytes) as u64))
}

pub fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

/// Runs `work`. Returns its result, and the CPU seconds that the processes used meanwhile.
pub fn cpu_s<T>(pids: &[u32], work: impl FnOnce() -> Result<T>) -> Result<(T, f64)> {
    let before = procfs::usage(pids)?.cpu_s;
    Ok((work()?, procfs::usage(pids)?.cpu_s - before))
}

/// The cores that the processes use while this thread sleeps.
pub fn idle_cores(pids: &[u32], time: Duration) -> Result<f64> {
    let (start, before) = (Instant::now(), procfs::usage(pids)?.cpu_s);
    std::thread::sleep(time);
    Ok((procfs::usage(pids)?.cpu_s - before) / start.elapsed().as_secs_f64())
}

/// Polls a condition, at intervals that grow with the time waited.
pub fn until(what: &str, mut is_met: impl FnMut() -> Result<bool>) -> Result<()> {
    let start = Instant::now();
    while !is_met()? {
        ensure!(
            start.elapsed().as_secs() < 300,
            "timed out waiting for {what}"
        );
        std::thread::sleep(start.elapsed() / 50);
    }
    Ok(())
}

/// Runs `work` for all items at once.
pub fn concurrently<T: Send, R: Send>(
    items: impl IntoIterator<Item = T>,
    work: fn(T) -> Result<R>,
) -> Result<Vec<R>> {
    std::thread::scope(|scope| {
        let spawn = |item| scope.spawn(move || work(item));
        let threads: Vec<_> = items.into_iter().map(spawn).collect();
        let results = threads.into_iter().map(|thread| thread.join());
        results.map(|result| result.expect("no panic")).collect()
    })
}

/// Runs a program that must succeed, and returns its standard output.
pub fn output(command: &mut Command) -> Result<String> {
    let output = command
        .output()
        .with_context(|| format!("cannot start {command:?}"))?;
    let [out, err] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    ensure!(
        output.status.success(),
        "{command:?} failed ({}):\n{out}{err}",
        output.status
    );
    Ok(out.into_owned())
}

/// The number that follows the first `label` in `text`.
pub fn number_after(text: &str, label: &str) -> Result<f64> {
    let number = || {
        text.split_once(label)?
            .1
            .split_whitespace()
            .next()?
            .parse()
            .ok()
    };
    number().with_context(|| format!("no number after {label:?} in: {text:.2000}"))
}

/// Sends a request such as `GET /metrics` by HTTP/1.0, whose responses are never chunked.
pub fn http(endpoint: &str, request: &str, body: &str) -> Result<String> {
    let mut socket = engine::connect(endpoint)?;
    socket.set_read_timeout(Some(Duration::from_secs(300)))?;
    let head = format!("{request} HTTP/1.0\r\nHost: localhost\r\nX-Quorate-Console: 1");
    let text = format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    socket.write_all(text.as_bytes())?;
    let response = std::io::read_to_string(socket)?;
    ensure!(response.get(9..12) == Some("200"), "{request}: {response}");
    Ok(response)
}

/// Reads a Prometheus metric without labels.
pub fn gauge(server: &Server, name: &str) -> Result<f64> {
    number_after(
        &http(&server.endpoint(), "GET /metrics", "")?,
        &format!("\n{name} "),
    )
}
