//! The CPU time of one lookup through each interface, beside NSD and Consul. The server has one core,
//! and `dnsperf` or `wrk` another.

mod catalog;

use crate::process::{self, command, run as run_tool};
use anyhow::{Context, Result};
use bench::procfs;
use bench::row::{self, Goal, QUORATE, Row};
use bench::suite::trial::{self, mib, number_after, until};
use catalog::{CONSUL, Catalog, OURS};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

const ROUNDS: usize = 3;
const CHANGE_EVERY: Duration = Duration::from_millis(50);

/// Each with the path of Consul that lists the same, if it has one.
const ROUTES: [(&str, Option<&str>); 11] = [
    ("/services/small", Some("/v1/health/service/small?passing")),
    ("/services/large", Some("/v1/health/service/large?passing")),
    ("/v1/health/service/small", Some("/v1/health/service/small")),
    ("/v1/health/service/large", Some("/v1/health/service/large")),
    (
        "/v1/catalog/service/large",
        Some("/v1/catalog/service/large"),
    ),
    ("/v1/health/checks/large", Some("/v1/health/checks/large")),
    ("/v1/catalog/services", Some("/v1/catalog/services")),
    ("/v1/health/state/any", Some("/v1/health/state/any")),
    ("/services", None),
    ("/prometheus", None),
    ("/metrics", None),
];
/// Those that are timed again while the large service changes.
const CHANGING: [usize; 5] = [1, 3, 6, 7, 9];

/// Times DNS, the catalog, registration and the commands of one agent. Needs dnsperf, wrk and taskset
#[derive(clap::Args)]
pub(crate) struct Settings {
    /// Path of quorate
    #[arg(long)]
    quorate: PathBuf,
    /// Path of nsd, the baseline for DNS
    #[arg(long)]
    nsd: Option<PathBuf>,
    /// Path of consul, the baseline for the rest
    #[arg(long)]
    consul: Option<PathBuf>,
    /// Instances of all services
    #[arg(long, default_value_t = 6_500)]
    instances: usize,
    /// Duration of each of three rounds
    #[arg(long, default_value_t = 2)]
    seconds: u32,
    /// Time only the rows whose names contain this
    #[arg(long, default_value = "")]
    only: String,
}

struct Bench<'a> {
    settings: &'a Settings,
    dir: &'a Path,
    catalog: Catalog,
    rows: Vec<Row>,
}

pub(crate) fn run(settings: &Settings) -> Result<ExitCode> {
    process::require_isolation()?;
    let dir = tempfile::tempdir()?;
    let mut bench = Bench {
        settings,
        dir: dir.path(),
        catalog: Catalog::start(settings, dir.path())?,
        rows: Vec::new(),
    };
    let idle = mib(procfs::usage(&[bench.catalog.agent.pid()])?.rss);
    bench
        .row("The agent before the lookups", "MiB")
        .add(QUORATE, idle);
    bench.dns()?;
    for route in ROUTES {
        bench.route("", route)?;
    }
    for number in CHANGING {
        bench.route(", 20 changes a second", ROUTES[number])?;
    }
    bench.interference()?;
    let used = mib(procfs::usage(&[bench.catalog.agent.pid()])?.rss);
    bench.row("The agent after them", "MiB").add(QUORATE, used);
    bench.registration()?;
    bench.commands()?;

    println!("{}\n", procfs::machine(dir.path()));
    println!("{}", row::table_with_targets(&bench.rows));
    Ok(ExitCode::SUCCESS)
}

/// A program on one core.
fn pinned(core: u8, program: impl AsRef<std::ffi::OsStr>, arguments: &str) -> Command {
    let mut pinned = command("taskset", &format!("-c {core}"));
    pinned.arg(program).args(arguments.split_whitespace());
    pinned
}

/// The microseconds of CPU for each of the requests that `load` makes.
fn cost(pids: &[u32], load: impl FnOnce() -> Result<f64>) -> Result<f64> {
    let (count, cpu_s) = trial::cpu_s(pids, load)?;
    Ok(cpu_s * 1e6 / count)
}

/// Runs `work` while `other` is repeated.
fn beside<T>(
    other: impl Fn(usize) -> Result<()> + Sync,
    work: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let repeat = || {
            (0..)
                .take_while(|_| !is_done.load(Relaxed))
                .try_for_each(&other)
        };
        let thread = scope.spawn(repeat);
        let outcome = work();
        is_done.store(true, Relaxed);
        thread.join().expect("no panic").and(outcome)
    })
}

impl Bench<'_> {
    fn row(&mut self, workload: &str, metric: &str) -> &mut Row {
        if self.rows.last().is_none_or(|row| row.workload != workload) {
            eprintln!("{workload}");
            self.rows.push(Row {
                workload: workload.into(),
                metric: metric.into(),
                ..Row::default()
            });
        }
        self.rows.last_mut().expect("it was pushed")
    }

    fn rounds(&self, title: &str) -> std::ops::Range<usize> {
        0..if title.contains(&self.settings.only) {
            ROUNDS
        } else {
            0
        }
    }

    fn dnsperf(&self, port: u16, query: &str, flags: &str) -> Result<String> {
        let file = self.dir.join("query");
        std::fs::write(&file, format!("{query}\n"))?;
        let line = format!(
            "-s 127.0.0.1 -p {port} -e -l {} {flags} -d",
            self.settings.seconds
        );
        trial::output(pinned(1, "dnsperf", &line).arg(file))
    }

    fn wrk(&self, address: &str, path: &str, clients: u32) -> Result<f64> {
        let line = format!(
            "-t1 -c{clients} -d{} --timeout 30 http://{address}{path}",
            self.settings.seconds
        );
        let text = trial::output(&mut pinned(1, "wrk", &line))?;
        anyhow::ensure!(!text.contains("Non-2xx"), "{path}: {text}");
        let line = text.lines().find(|line| line.contains("requests in"));
        number_after(line.context("no count")?, "")
    }

    fn dns(&mut self) -> Result<()> {
        for (title, query) in [
            ("DNS A, 7 instances", "small.service.quorate A"),
            ("DNS SRV, 7 instances", "small.service.quorate SRV"),
            ("DNS A, 1,500 instances", "large.service.quorate A"),
            ("DNS, unknown name", "absent.service.quorate A"),
        ] {
            // NSD sends an empty response where the records do not fit.
            let has_peer = !query.starts_with("large");
            for _ in self.rounds(title) {
                let ours = (QUORATE, 8600, vec![self.catalog.agent.pid()]);
                let nsd = self.catalog.nsd_pids()?.filter(|_| has_peer);
                for (name, port, pids) in [ours].into_iter().chain(nsd.map(|it| ("NSD", 8653, it)))
                {
                    let load =
                        || number_after(&self.dnsperf(port, query, "")?, "Queries completed:");
                    let micros = cost(&pids, load)?;
                    let row = self.row(title, "CPU, µs").add(name, micros);
                    if name != QUORATE {
                        row.target(Goal::Ratio(1.0));
                    }
                }
            }
        }
        Ok(())
    }

    fn route(&mut self, suffix: &str, (path, of_consul): (&str, Option<&str>)) -> Result<()> {
        let title = format!("`{path}`{suffix}");
        for _ in self.rounds(&title) {
            let ours = (QUORATE, OURS, path, self.catalog.agent.pid());
            let consul = self.catalog.consul.as_ref().zip(of_consul);
            let consul = consul.map(|(process, path)| ("Consul", CONSUL, path, process.pid()));
            for (name, address, path, pid) in [ours].into_iter().chain(consul) {
                let change = |serial| {
                    std::thread::sleep(CHANGE_EVERY);
                    match suffix.is_empty() {
                        true => Ok(()),
                        false => Catalog::change(address, serial),
                    }
                };
                let micros = beside(change, || cost(&[pid], || self.wrk(address, path, 4)))?;
                let row = self.row(&title, "CPU, µs").add(name, micros);
                if name != QUORATE {
                    row.target(Goal::Ratio(0.1));
                }
            }
        }
        Ok(())
    }

    fn interference(&mut self) -> Result<()> {
        for (title, path) in [
            ("DNS alone", None),
            (
                "DNS beside 16 clients of `/prometheus`",
                Some("/prometheus"),
            ),
            (
                "DNS beside 16 clients of `/services/small`",
                Some("/services/small"),
            ),
        ] {
            for _ in self.rounds(title) {
                let change = |serial| {
                    std::thread::sleep(CHANGE_EVERY);
                    Catalog::change(OURS, serial)
                };
                let poll = |_| match path {
                    Some(path) => self.wrk(OURS, path, 16).map(drop),
                    None => {
                        std::thread::sleep(CHANGE_EVERY);
                        Ok(())
                    }
                };
                let ask = || self.dnsperf(8600, "small.service.quorate A", "-Q 1000");
                let text = beside(change, || beside(poll, ask))?;
                let millis = number_after(&text, "Average Latency (s):")? * 1e3;
                self.row(title, "mean latency, ms").add(QUORATE, millis);
            }
        }
        Ok(())
    }

    /// From the request until a lookup has the instance.
    fn registration(&mut self) -> Result<()> {
        let title = "Registration through the local API";
        let consul = self.catalog.consul.as_ref().map(|_| ("Consul", CONSUL));
        for round in self
            .rounds(title)
            .map(|it| it * 3)
            .flat_map(|it| it..it + 3)
        {
            for (name, address) in [(QUORATE, OURS)].into_iter().chain(consul) {
                let body = format!(r#"{{"Name":"new{round}","Address":"10.2.0.1","Port":80}}"#);
                let lookup = format!("GET /v1/health/service/new{round}?passing");
                std::thread::sleep(Duration::from_millis(300));
                let start = Instant::now();
                trial::http(address, "PUT /v1/agent/service/register", &body)?;
                until("the instance", || {
                    Ok(trial::http(address, &lookup, "")?.contains("10.2.0.1"))
                })?;
                let millis = start.elapsed().as_secs_f64() * 1e3;
                self.row(title, "until it is served, ms").add(name, millis);
            }
        }
        Ok(())
    }

    fn commands(&mut self) -> Result<()> {
        for (ours, of_consul) in [
            ("service list", Some("catalog services -tags")),
            ("service list small", Some("catalog nodes -service small")),
            ("service list large", Some("catalog nodes -service large")),
            ("host list", Some("members")),
        ] {
            let title = format!("`quorate {ours}`");
            let consul = self.settings.consul.as_ref().zip(of_consul);
            let consul = consul
                .map(|(program, line)| ("Consul", program, format!("{line} -http-addr {CONSUL}")));
            for _ in self.rounds(&title) {
                let ours = (QUORATE, &self.settings.quorate, ours.to_owned());
                for (name, program, line) in [ours].into_iter().chain(consul.clone()) {
                    let start = Instant::now();
                    run_tool(program, &line)?;
                    let millis = start.elapsed().as_secs_f64() * 1e3;
                    self.row(&title, "ms").add(name, millis);
                }
            }
        }
        Ok(())
    }
}
