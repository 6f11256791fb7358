//! Compares two servers: the same suite on both, in turn, on the same machine. The results are
//! ratios.
//!
//! The speed of a machine drifts. A ratio is meaningful only if both servers ran in the same
//! minutes. So each workload runs on A, then on B, and this is repeated `repeats` times. The result
//! is the median of the ratios of these pairs. The server that is not measured is paused, so its
//! background work neither helps nor disturbs the other.

use crate::edge;
use crate::engine::{self, Moment, Until};
use crate::figures::{
    self, Bar, Better, CASE_METRICS, Case, LISTING, LOGINS, Metric, POLLS, PROXY, Part, Sizes, mib,
};
use crate::load::keys::{Content, Keyspace};
use crate::load::messages::{self, User};
use crate::members;
use crate::polls::Polls;
use crate::procfs;
use crate::servers::{Server, Spec};
use crate::transport::http2::Method;
use crate::workload::{self, Options, Report, Workload};
use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Bytes of every value.
const VALUE_BYTES: usize = 256;
/// Bytes of a key in the part with a million keys.
pub(crate) const MILLION_KEY_BYTES: usize = 64;
/// Puts per second during the compaction.
const COMPACTION_RATE: f64 = 500.0;
/// Puts per second beside a list.
const LISTING_RATE: f64 = 100.0;
/// Number of restarts; the median counts.
const RESTARTS: usize = 3;

/// The servers to compare, and the size of the comparison.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The servers, A and B.
    pub servers: [Spec; 2],
    /// A name of [`figures::SUITES`]. For clusters, all but [`figures::EDGE`] and
    /// [`figures::USERS`] mean the same.
    pub suite: String,
    /// Members of each side. If more than one, [`members`] defines the measurements.
    pub members: usize,
    /// Names of the cases to run; empty for all.
    pub only: Vec<String>,
    /// Pairs of runs of each case.
    pub repeats: usize,
    /// Times that the servers of the cases are started.
    pub starts: usize,
    /// Pairs of runs of the part with a million keys.
    pub million_repeats: usize,
    /// Number of keys and duration of the runs.
    pub sizes: Sizes,
    /// Parent of the data directories.
    pub dir: PathBuf,
    /// Generator threads.
    pub threads: usize,
}

/// The result of a comparison.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Comparison {
    /// Name and command of A and B.
    pub servers: [(String, String); 2],
    /// The suite.
    pub suite: String,
    /// Cores, kernel and file system of the machine.
    pub machine: String,
    /// Whether the sizes were the small ones. Their numbers mean little.
    pub quick: bool,
    /// One per case and metric.
    pub rows: Vec<Row>,
    /// Cores that neither the servers nor the generator used: median and maximum of the runs.
    pub others_cores: [f64; 2],
    /// Errors and other unexpected events.
    pub notes: Vec<String>,
}

/// One metric of one case.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Row {
    /// Short name of the case.
    pub case: String,
    /// Title of the case.
    pub title: String,
    /// The metric.
    pub metric: Metric,
    /// Values of A and B, in the order of the pairs.
    pub values: [Vec<f64>; 2],
    /// Bound of the ratio, if there is one.
    pub bar: Option<f64>,
    /// Bound of B's own median, if there is one.
    #[serde(default)]
    pub limit: Option<f64>,
}

impl Row {
    /// Median of A or B.
    pub fn median(&self, side: usize) -> f64 {
        median(&self.values[side])
    }

    /// B / A of each pair, in ascending order.
    pub fn ratios(&self) -> Vec<f64> {
        let mut ratios: Vec<f64> = self.values[0]
            .iter()
            .zip(&self.values[1])
            .filter(|(a, _)| **a > 0.0)
            .map(|(a, b)| b / a)
            .collect();
        ratios.sort_by(f64::total_cmp);
        ratios
    }

    /// B / A: the median of the pairs' ratios. For metrics whose pairs do not belong together, the
    /// ratio of the medians. `None` without a pair.
    pub fn ratio(&self) -> Option<f64> {
        let ratios = self.ratios();
        if ratios.is_empty() {
            None
        } else if self.metric.is_paired() {
            Some(median(&ratios))
        } else {
            Some(self.median(1) / self.median(0))
        }
    }

    /// The bound as a ratio: the bar or, without one, the limit divided by A's median. `None`
    /// without a bound.
    pub fn bound(&self) -> Option<f64> {
        let limit = || Some(self.limit? / self.median(0)).filter(|bound| bound.is_normal());
        self.bar.or_else(limit)
    }

    /// Whether the bar and the limit are reached; `None` if the row has neither.
    pub fn reached(&self) -> Option<bool> {
        let on_the_better_side = |value: f64, bound: f64| match self.metric.better() {
            Better::Higher => value >= bound,
            Better::Lower => value <= bound,
        };
        let bar = match self.bar {
            Some(bar) => Some(on_the_better_side(self.ratio()?, bar)),
            None => None,
        };
        let limit = self
            .limit
            .filter(|_| !self.values[1].is_empty())
            .map(|limit| on_the_better_side(self.median(1), limit));
        match (bar, limit) {
            (None, None) => None,
            (bar, limit) => Some(bar.unwrap_or(true) && limit.unwrap_or(true)),
        }
    }
}

/// The median; the mean of the middle two of an even number. 0 for none.
pub(crate) fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    match sorted.len() {
        0 => 0.0,
        n if n % 2 == 1 => sorted[n / 2],
        n => (sorted[n / 2 - 1] + sorted[n / 2]) / 2.0,
    }
}

/// Runs the comparison.
pub fn run(settings: &Settings) -> Result<Comparison> {
    let mut run = Run {
        settings,
        samples: BTreeMap::new(),
        others: Vec::new(),
        notes: Vec::new(),
    };
    let (suite, rows) = if settings.members > 1 || settings.suite == figures::USERS {
        let rows = members::run(&mut run, settings)?;
        let name = match settings.suite.as_str() {
            figures::EDGE => "edge, ",
            figures::USERS => "users, ",
            _ => "",
        };
        (format!("{name}{} members", settings.members), rows)
    } else {
        (settings.suite.clone(), run.suite()?)
    };
    let machine = procfs::machine(&settings.dir);
    if machine.ends_with("tmpfs") {
        run.notes.push(format!(
            "{} is kept in memory, so nothing was really synced: choose a disk with --dir",
            settings.dir.display()
        ));
    }
    Ok(Comparison {
        servers: settings.servers.clone().map(|s| (s.name, s.command)),
        suite,
        machine,
        quick: settings.sizes.keys < Sizes::FULL.keys,
        rows,
        others_cores: [
            median(&run.others),
            run.others.iter().copied().fold(0.0, f64::max),
        ],
        notes: run.notes,
    })
}

/// A first in even pairs, B first in odd ones.
pub(crate) fn order(repeat: usize) -> [usize; 2] {
    if repeat.is_multiple_of(2) {
        [0, 1]
    } else {
        [1, 0]
    }
}

/// A comparison in progress.
pub(crate) struct Run<'a> {
    pub settings: &'a Settings,
    samples: BTreeMap<(&'static str, Metric), [Vec<f64>; 2]>,
    /// Cores used by other processes, for each run.
    pub others: Vec<f64>,
    pub notes: Vec<String>,
}

impl Run<'_> {
    /// The suite of single servers.
    fn suite(&mut self) -> Result<Vec<Row>> {
        let settings = self.settings;
        let suite = figures::suite(&settings.suite).with_context(|| {
            format!(
                "no suite {}; there are {}",
                settings.suite,
                figures::SUITES.join(", ")
            )
        })?;
        let wanted =
            |name: &str| settings.only.is_empty() || settings.only.iter().any(|o| o == name);
        let cases: Vec<Case> = suite.cases.into_iter().filter(|c| wanted(c.name)).collect();
        let is_wanted = |part: &&Part| part.figures().iter().any(|figure| wanted(figure.name));
        let parts: Vec<Part> = suite.parts.iter().filter(is_wanted).copied().collect();
        ensure!(
            !cases.is_empty() || !parts.is_empty(),
            "--only names nothing of the suite {}",
            settings.suite
        );
        if !cases.is_empty() {
            for _ in 0..settings.starts {
                self.cases(&cases)?;
            }
        }
        for part in &parts {
            let repeats = match part {
                Part::Million | Part::Filling => settings.million_repeats,
                _ => settings.repeats,
            };
            for repeat in 0..repeats {
                for side in order(repeat) {
                    match part {
                        Part::Million => self.million(side)?,
                        Part::Polls => self.polls(side)?,
                        Part::Logins => self.logins(side)?,
                        Part::Listing => self.listing(side)?,
                        Part::Connections => edge::connections(self, side)?,
                        Part::Streams => edge::streams(self, side)?,
                        Part::Written => edge::written(self, side)?,
                        Part::Rewritten => edge::rewritten(self, side)?,
                        Part::Filling => edge::filling(self, side)?,
                        Part::Limited => edge::limited(self, side)?,
                    }
                }
            }
        }
        let cases = cases.iter().map(|c| (c.name, c.title, c.bars, c.limits));
        let others = parts
            .iter()
            .flat_map(|part| part.figures())
            .filter(|figure| wanted(figure.name))
            .map(|f| (f.name, f.title, f.bars, f.limits));
        Ok(self.rows(cases.chain(others)))
    }

    /// Runs all cases on two servers that exist side by side. Only one of them runs at a time.
    fn cases(&mut self, cases: &[Case]) -> Result<()> {
        let sizes = self.settings.sizes;
        let mut servers = Vec::new();
        for spec in &self.settings.servers {
            let mut server = Server::start(spec, &self.settings.dir)?;
            say(&format!("{}: filling {} keys", spec.name, sizes.keys));
            let options = self.options(&server, sizes.keys, sizes.key_bytes);
            if cases.iter().any(|c| c.workload.is_v2()) {
                workload::fill_v2(&options)?;
            } else {
                workload::fill(&options)?;
            }
            if let Some(user) = &spec.user {
                server.secure(user)?;
            }
            server.pause()?;
            servers.push(server);
        }
        for repeat in 0..self.settings.repeats {
            for case in cases {
                for side in order(repeat) {
                    servers[side].resume()?;
                    let report = self.case(case, &servers[side]);
                    servers[side].pause()?;
                    let report = report.with_context(|| {
                        format!("{}: {}", self.settings.servers[side].name, case.name)
                    })?;
                    say(&format!(
                        "{}/{} {}: {}",
                        repeat + 1,
                        self.settings.repeats,
                        self.settings.servers[side].name,
                        summary(case, &report)
                    ));
                    self.samples_of(case.name, side, &report);
                    if self.settings.suite == figures::CORE {
                        self.sample_each(case.name, &[Metric::CpuByGenerator], side, &report);
                    }
                }
            }
        }
        Ok(())
    }

    fn case(&self, case: &Case, server: &Server) -> Result<Report> {
        let sizes = self.settings.sizes;
        // Work that piled up while the server was paused must not count. Let it finish first.
        std::thread::sleep(sizes.warmup / 2);
        let options = Options {
            clients: case.clients,
            connections: case.connections,
            // The keys of the v2 API are never checked: they were all set when the servers started.
            fill: !case.workload.is_v2(),
            ..self.options(server, sizes.keys, sizes.key_bytes)
        };
        workload::run(case.workload, &options)
    }

    /// A million keys on one new server: its memory, restart and compaction.
    fn million(&mut self, side: usize) -> Result<()> {
        let sizes = self.settings.sizes;
        let spec = &self.settings.servers[side];
        let mut server = Server::start(spec, &self.settings.dir)?;
        let options = self.options(&server, sizes.million, MILLION_KEY_BYTES);
        say(&format!("{}: filling {} keys", spec.name, sizes.million));
        workload::fill(&options)?;
        std::thread::sleep(sizes.settle);
        let memory = procfs::usage(&[server.pid()])?;
        say(&format!(
            "{}: {:.0} MiB resident",
            spec.name,
            mib(memory.rss)
        ));
        self.sample("memory", Metric::Memory, side, mib(memory.rss));
        self.sample("memory", Metric::MemoryAnon, side, mib(memory.rss_anon));

        let mut ready = Vec::new();
        for _ in 0..RESTARTS {
            let restart = server.restart()?;
            say(&format!(
                "{}: stopped in {:.2} s, ready again in {:.3} s",
                spec.name,
                restart.stop.as_secs_f64(),
                restart.ready.as_secs_f64()
            ));
            ready.push(restart.ready.as_secs_f64() * 1e3);
        }
        self.sample("restart", Metric::Restart, side, median(&ready));
        std::thread::sleep(sizes.settle / 2);
        self.sample(
            "restart",
            Metric::MemoryRestarted,
            side,
            mib(procfs::usage(&[server.pid()])?.rss),
        );

        // The restart has changed the process id.
        let options = self.options(&server, sizes.million, MILLION_KEY_BYTES);
        say(&format!("{}: putting the same keys again", spec.name));
        workload::fill(&options)?;
        std::thread::sleep(sizes.around);
        let (report, took) = compact_under_load(&options, sizes.around)
            .with_context(|| format!("{}: compaction", spec.name))?;
        let longest = report.latency_us.map_or(0.0, |q| q.max / 1e3);
        say(&format!(
            "{}: compaction took {:.2} s, longest put {longest:.1} ms",
            spec.name,
            took.as_secs_f64()
        ));
        self.note_errors("compaction", side, &report);
        let metrics = [Metric::Stall, Metric::LatencyP99, Metric::CpuPerOp];
        self.sample_each("compaction", &metrics, side, &report);
        self.sample("compaction", Metric::Compaction, side, took.as_secs_f64());
        server.stop()
    }

    /// Logins on a new server with authentication.
    fn logins(&mut self, side: usize) -> Result<()> {
        let settings = self.settings;
        let spec = &settings.servers[side];
        let mut server = Server::start(spec, &settings.dir)?;
        let user = User {
            name: "root".into(),
            password: "correct horse".into(),
        };
        workload::secure(&server.target(), &user)?;
        let options = Options {
            clients: 64,
            connections: 4,
            user: Some(user),
            ..self.options(&server, 1, settings.sizes.key_bytes)
        };
        let report = workload::run(Workload::Login, &options)?;
        say(&format!("{}: {:.0} logins/s", spec.name, report.ops_per_s));
        self.samples_of(LOGINS.name, side, &report);
        server.stop()
    }

    /// Puts at a steady rate on a new server, while one client reads all its keys again and again.
    fn listing(&mut self, side: usize) -> Result<()> {
        let settings = self.settings;
        let (spec, sizes) = (&settings.servers[side], settings.sizes);
        let mut server = Server::start(spec, &settings.dir)?;
        let options = Options {
            value_bytes: Sizes::LISTED_BYTES,
            ..self.options(&server, sizes.listed, sizes.key_bytes)
        };
        say(&format!("{}: filling {} keys", spec.name, sizes.listed));
        workload::fill(&options)?;
        // The disk must have written half a gigabyte before the puts are measured.
        rustix::fs::sync();
        std::thread::sleep(sizes.settle / 2);
        let puts = Options {
            rate: Some(LISTING_RATE),
            connections: 10,
            // The first list takes seconds, and the puts must meet all of it.
            measure: sizes.measure * 3,
            ..options
        };
        let report = workload::run(Workload::PutBesideList, &puts)?;
        let latency = report.latency_us.as_ref();
        say(&format!(
            "{}: puts beside a list: p99 {:.1} ms, {:.0} MB/s listed",
            spec.name,
            latency.map_or(0.0, |q| q.p99 / 1e3),
            report.bytes_per_s / 1e6
        ));
        self.samples_of(LISTING.name, side, &report);
        server.stop()
    }

    /// Keeps the metrics of a run that is no [`Case`].
    fn samples_of(&mut self, figure: &'static str, side: usize, report: &Report) {
        self.note_errors(figure, side, report);
        self.others.extend(report.others_cores);
        self.sample_each(figure, &CASE_METRICS, side, report);
    }

    /// Keeps those of `metrics` that a run has measured.
    pub fn sample_each(
        &mut self,
        figure: &'static str,
        metrics: &[Metric],
        side: usize,
        report: &Report,
    ) {
        for metric in metrics {
            if let Some(value) = metric.of(report) {
                self.sample(figure, *metric, side, value);
            }
        }
    }

    /// The memory of a proxy for the v2 API while [`POLLS`] requests wait at its member.
    fn polls(&mut self, side: usize) -> Result<()> {
        let settings = self.settings;
        let name = &settings.servers[side].name;
        let member = Server::start(&settings.servers[side], &settings.dir)?;
        let proxy = member.start_proxy(&settings.dir)?;
        let before = procfs::usage(&[proxy.pid()])?;
        let polls = Polls::open(&proxy.endpoint(), &member.endpoint(), POLLS)
            .with_context(|| format!("{name}: long polls"))?;
        std::thread::sleep(settings.sizes.settle);
        let memory = procfs::usage(&[proxy.pid()])?;
        polls
            .answer()
            .with_context(|| format!("{name}: answering the long polls"))?;
        say(&format!(
            "{name}: proxy with {POLLS} long polls: {:.1} MiB resident, {:.1} before them",
            mib(memory.rss),
            mib(before.rss)
        ));
        self.sample(PROXY.name, Metric::Memory, side, mib(memory.rss));
        self.sample(PROXY.name, Metric::MemoryAnon, side, mib(memory.rss_anon));
        Ok(())
    }

    pub fn options(&self, server: &Server, keys: u64, key_bytes: usize) -> Options {
        Options {
            target: server.target(),
            clients: 1,
            connections: 1,
            threads: self.settings.threads,
            rate: None,
            warmup: self.settings.sizes.warmup,
            measure: self.settings.sizes.measure,
            keys: Keyspace {
                count: keys,
                key_bytes,
            },
            value_bytes: VALUE_BYTES,
            content: Content::Random,
            seed: 1,
            pids: vec![server.pid()],
            fill: true,
            user: None,
        }
    }

    pub fn sample(&mut self, case: &'static str, metric: Metric, side: usize, value: f64) {
        self.samples.entry((case, metric)).or_default()[side].push(value);
    }

    pub fn note_errors(&mut self, case: &str, side: usize, report: &Report) {
        for (code, failure) in &report.errors {
            self.notes.push(format!(
                "{}: {case}: {} x {code}: {}",
                self.settings.servers[side].name, failure.count, failure.example
            ));
        }
    }

    /// The samples as rows, in the order of the figures: short name, title, bounds of the ratio,
    /// bounds of B's own value.
    pub fn rows<'f>(
        &self,
        figures: impl Iterator<Item = (&'f str, &'f str, &'f [Bar], &'f [Bar])>,
    ) -> Vec<Row> {
        let mut rows = Vec::new();
        for (name, title, bars, limits) in figures {
            let bound = |bounds: &[Bar], metric| bounds.iter().find(|b| b.0 == metric).map(|b| b.1);
            for ((_, metric), values) in self.samples.iter().filter(|s| s.0.0 == name) {
                rows.push(Row {
                    case: name.into(),
                    title: title.into(),
                    metric: *metric,
                    values: values.clone(),
                    bar: bound(bars, *metric),
                    limit: bound(limits, *metric),
                });
            }
        }
        rows
    }
}

/// Compacts all revisions below the newest during puts at a steady rate. Returns the report of the
/// puts and the duration of the compaction.
fn compact_under_load(options: &Options, around: Duration) -> Result<(Report, Duration)> {
    let options = Options {
        rate: Some(COMPACTION_RATE),
        clients: 0,
        connections: 10,
        ..options.clone()
    };
    let mut client = workload::client(&options.target)?;
    let answer = client.call(Method::Range, |o| messages::range(o, b"x", &[], false))?;
    let revision = messages::header_revision(&answer);
    let plan = workload::plan(Workload::Put, &options)?;
    let mut took = Ok(Duration::ZERO);
    let mut cpu = Vec::new();
    let pids = options.pids.clone();
    let plan = engine::Plan {
        until: Until::Told,
        ..plan
    };
    let outcomes = engine::run(plan, |moment| {
        if moment == Moment::Begin {
            cpu.push(procfs::usage(&pids));
            std::thread::sleep(around);
            let begin = Instant::now();
            took = client
                .call(Method::Compact, |o| messages::compact(o, revision, true))
                .map(|_| begin.elapsed());
            std::thread::sleep(around);
            cpu.push(procfs::usage(&pids));
        }
    })?;
    let mut report = workload::report(&outcomes);
    if let (Some(Ok(first)), Some(Ok(last))) = (cpu.first(), cpu.last()) {
        report.server_cpu_us_per_op =
            Some((last.cpu_s - first.cpu_s) * 1e6 / report.ops.max(1) as f64);
    }
    Ok((report, took?))
}

fn summary(case: &Case, report: &Report) -> String {
    let rate = if report.events > 0 {
        report.events_per_s
    } else {
        report.ops_per_s
    };
    let cpu = report.server_cpu_us_per_op.unwrap_or(0.0);
    let p50 = report.latency_us.map_or(0.0, |q| q.p50);
    format!(
        "{}: {rate:.0}/s, {cpu:.2} us CPU each, p50 {p50:.0} us, generator {:.2} us",
        case.name, report.generator_cpu_us_per_op
    )
}

/// Prints progress.
pub(crate) fn say(line: &str) {
    eprintln!("{line}");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(metric: Metric, a: &[f64], b: &[f64], bar: Option<f64>) -> Row {
        Row {
            case: "c".into(),
            title: "t".into(),
            metric,
            values: [a.to_vec(), b.to_vec()],
            bar,
            limit: None,
        }
    }

    #[test]
    fn where_chance_decides_the_medians_are_compared_and_a_limit_holds_as_well() {
        let mut blocked = row(
            Metric::Blocked,
            &[1000.0, 1800.0, 1200.0],
            &[1700.0, 1100.0, 900.0],
            Some(1.0),
        );
        assert_eq!(blocked.ratio(), Some(1100.0 / 1200.0));
        assert_eq!(blocked.reached(), Some(true));
        blocked.limit = Some(1000.0);
        assert_eq!(blocked.reached(), Some(false));
        blocked.bar = None;
        blocked.limit = Some(1100.0);
        assert_eq!(blocked.reached(), Some(true));
        assert_eq!(blocked.bound(), Some(1100.0 / 1200.0));
    }

    #[test]
    fn a_limit_needs_no_value_of_the_other_server() {
        // A answered nothing at all, so there is no ratio.
        let mut answered = row(Metric::Answered, &[0.0], &[100.0], None);
        answered.limit = Some(100.0);
        assert_eq!((answered.ratio(), answered.bound()), (None, None));
        assert_eq!(answered.reached(), Some(true));
        answered.values[1] = vec![99.0];
        assert_eq!(answered.reached(), Some(false));
        answered.values[1].clear();
        assert_eq!(answered.reached(), None);
    }

    #[test]
    fn the_ratio_is_the_median_of_the_pairs_so_that_drift_cancels() {
        // The machine became twice as fast in the second pair, and three times as fast in the
        // third.
        let r = row(
            Metric::Throughput,
            &[100.0, 200.0, 300.0],
            &[250.0, 500.0, 600.0],
            Some(2.4),
        );
        assert_eq!(r.ratio(), Some(2.5));
        assert_eq!(r.reached(), Some(true));
        assert_eq!((r.median(0), r.median(1)), (200.0, 500.0));
    }

    #[test]
    fn bars_hold_in_the_direction_of_the_metric() {
        assert_eq!(
            row(Metric::CpuPerOp, &[10.0], &[5.1], Some(0.5)).reached(),
            Some(false)
        );
        assert_eq!(
            row(Metric::CpuPerOp, &[10.0], &[4.9], Some(0.5)).reached(),
            Some(true)
        );
        assert_eq!(
            row(Metric::Throughput, &[10.0], &[19.0], Some(2.0)).reached(),
            Some(false)
        );
        assert_eq!(
            row(Metric::Throughput, &[10.0], &[19.0], None).reached(),
            None
        );
        assert_eq!(row(Metric::Throughput, &[], &[], Some(2.0)).reached(), None);
    }

    #[test]
    fn the_median_of_an_even_number_lies_between_the_middle_two() {
        assert_eq!(median(&[4.0, 1.0, 2.0, 3.0]), 2.5);
        assert_eq!(median(&[]), 0.0);
    }
}
