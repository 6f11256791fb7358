//! The phases of the benchmark, and its table.

use crate::agents::{Agent, SERVICE};
use crate::hosts::{Hosts, PER_HOST};
use anyhow::{Context, Result};
use bench::cluster::Cluster;
use bench::procfs;
use bench::row::{self, Goal, QUORATE, Row};
use bench::servers::{self, Spec};
use bench::suite::trial::{self, mib, until};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::sleep;
use std::time::{Duration, Instant};

const MEMBERS: usize = 3;
const AGENTS: usize = 3;
const CHANGE_INTERVAL: Duration = Duration::from_millis(500);
/// Time in which a lease ends without renewals, even after an election.
const EXPIRY: Duration = Duration::from_secs(15);
/// Time in which the hosts return to their first members.
const REBALANCE: Duration = Duration::from_secs(60);

/// Measures service discovery with three members, three whole agents and many simulated hosts
#[derive(clap::Parser)]
pub(crate) struct Settings {
    /// Path of quorate, optionally followed by flags for the members
    #[arg(long)]
    quorate: String,
    /// Simulated hosts, each with ten instances
    #[arg(long, default_value_t = 5_000, value_parser = clap::value_parser!(u16).range(50..))]
    hosts: u16,
    /// Duration of each measurement
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=200))]
    seconds: u64,
    /// Directory for the data and logs
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    dir: PathBuf,
    /// Exit with status 3 if a result misses its target
    #[arg(long)]
    check: bool,
}

struct Fleet {
    cluster: Cluster,
    agents: Vec<Agent>,
    window: Duration,
    rows: Vec<Row>,
}

pub(crate) fn run(settings: &Settings) -> Result<ExitCode> {
    bench::raise_open_files();
    servers::clean_up_on_signal()?;
    let dir = tempfile::TempDir::with_prefix_in("quorate-fleet-", &settings.dir)?;
    let spec = Spec::new(QUORATE, &settings.quorate);
    let program = spec.program()?.canonicalize()?;
    let cluster = Cluster::start(&spec, dir.path(), MEMBERS, false)?;
    let endpoints = cluster.target().endpoints;
    let agents = (0..AGENTS).map(|number| Agent::start(&program, dir.path(), number, &endpoints));
    let mut fleet = Fleet {
        cluster,
        agents: agents.collect::<Result<_>>()?,
        window: Duration::from_secs(settings.seconds),
        rows: Vec::new(),
    };
    fleet.whole_agents()?;

    let count = usize::from(settings.hosts);
    let hosts = Hosts::start(&endpoints, count, (count + AGENTS) * PER_HOST)?;
    until("all hosts to register and watch", || {
        Ok(hosts.tally.watching.load(Relaxed) == count)
    })?;
    fleet.idle(count + AGENTS)?;
    fleet.changes(&hosts)?;
    let catalog_bytes = fleet.restart_agents(&hosts)?;
    fleet.restart_members(&hosts, catalog_bytes)?;

    println!("{count} hosts; {}\n", procfs::machine(&settings.dir));
    println!("{}", row::table_with_targets(&fleet.rows));
    let has_missed = settings.check && !fleet.rows.iter().all(Row::is_met);
    Ok(ExitCode::from(if has_missed { 3 } else { 0 }))
}

impl Fleet {
    fn record(&mut self, workload: &str, metric: &str, value: f64, target: Option<f64>) {
        eprintln!("{workload}: {metric}: {value:.3}");
        let mut row = Row {
            workload: workload.into(),
            metric: metric.into(),
            targets: target.into_iter().map(Goal::Value).collect(),
            ..Row::default()
        };
        row.add(QUORATE, value);
        self.rows.push(row);
    }

    /// The sum of each member's samples whose lines `selects` accepts.
    fn metric(&self, selects: impl Fn(&str) -> bool) -> Result<Vec<f64>> {
        let sum = |endpoint: &String| {
            let page = trial::http(endpoint, "GET /metrics", "")?;
            let lines = page.lines().filter(|line| selects(line));
            let values = lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
            Ok(values.sum())
        };
        self.cluster.target().endpoints.iter().map(sum).collect()
    }

    /// The calls so far whose metric's line contains `part`. Each message of a stream counts.
    fn calls(&self, part: &str) -> Result<f64> {
        let names = ["grpc_server_msg_received_total", "etcd_http_received_total"];
        let is_call = |line: &str| names.iter().any(|name| line.starts_with(name));
        let each = self.metric(|line| is_call(line) && line.contains(part))?;
        Ok(each.iter().sum())
    }

    /// The calls a second while the agents respond to lookups.
    fn call_rate(&self) -> Result<f64> {
        let (before, start) = (self.calls("")?, Instant::now());
        while start.elapsed() < self.window {
            for agent in &self.agents {
                agent
                    .look_up(SERVICE)
                    .context("an agent does not respond")?;
            }
            sleep(Duration::from_millis(10));
        }
        Ok((self.calls("")? - before) / start.elapsed().as_secs_f64())
    }

    fn wait_for_agents(&self) -> Result<()> {
        let all = Some((AGENTS * PER_HOST) as u8);
        until("the agents to serve", || {
            Ok(self.agents.iter().all(|one| one.look_up(SERVICE) == all))
        })
    }

    fn whole_agents(&mut self) -> Result<()> {
        self.wait_for_agents()?;
        sleep(Duration::from_secs(2));
        let ranges = self.calls("\"Range\"")?;
        let each = self.call_rate()? / AGENTS as f64;
        let ranges = self.calls("\"Range\"")? - ranges;

        let title = "Whole agents, with lookups";
        self.record(title, "calls a second of an agent", each, Some(1.0));
        self.record(title, "reads of keys", ranges, Some(0.0));
        Ok(())
    }

    fn idle(&mut self, hosts: usize) -> Result<()> {
        let (pids, start) = (self.cluster.pids(), Instant::now());
        let (rate, cpu_s) = trial::cpu_s(&pids, || self.call_rate())?;
        let cores = cpu_s / start.elapsed().as_secs_f64();
        let memory = mib(procfs::usage(&pids)?.rss) / MEMBERS as f64;

        let title = "Idle fleet, with lookups";
        let (each, reads) = (rate / hosts as f64, self.calls("TimeToLive")?);
        self.record(title, "calls a second of a host", each, Some(1.0));
        self.record(title, "reads of leases, since the start", reads, Some(0.0));
        self.record(title, "cores of all members", cores, None);
        self.record(title, "MiB of a member", memory, None);
        Ok(())
    }

    fn changes(&mut self, hosts: &Hosts) -> Result<()> {
        // Each byte of the journal is later paid for again, when the cache file is rewritten.
        let written = |agent: &Agent| -> Result<u64> {
            let journal = agent.data_dir.join("services.journal").metadata();
            Ok(procfs::io(agent.pid())?.to_disk + journal.map_or(0, |file| file.len()))
        };
        let (before, start) = (written(&self.agents[0])?, Instant::now());
        let ((), cpu_s) = trial::cpu_s(&self.cluster.pids(), || {
            for serial in 0..(self.window.as_millis() / CHANGE_INTERVAL.as_millis()) as usize {
                hosts.fail(serial)?;
                sleep(CHANGE_INTERVAL);
            }
            Ok(())
        })?;
        let seconds = start.elapsed().as_secs_f64();
        let bytes = written(&self.agents[0])?.saturating_sub(before);

        until("all changes to arrive", || Ok(hosts.delays().is_some()))?;
        let mut delays = hosts.delays().unwrap_or_default();
        delays.sort();
        let p99 = delays[delays.len() * 99 / 100].as_secs_f64();

        let title = "Two changes a second";
        let gigabytes = bytes as f64 / seconds * 86_400.0 / 1e9;
        let memory = mib(procfs::usage(&[self.agents[0].pid()])?.rss);
        self.record(title, "until the last host, p99, s", p99, Some(1.0));
        self.record(title, "an agent's writes, GB a day", gigabytes, Some(1.0));
        self.record(title, "cores of all members", cpu_s / seconds, None);
        self.record(title, "MiB of an agent", memory, None);
        Ok(())
    }

    /// Returns the bytes with which an agent loads the catalog.
    fn restart_agents(&mut self, hosts: &Hosts) -> Result<u64> {
        let deletions = hosts.tally.deletions.load(Relaxed);
        let received = self.agents[0].received();
        for agent in 0..AGENTS {
            self.agents[agent].restart()?;
            self.wait_for_agents()?;
        }
        sleep(EXPIRY);
        let lost = (hosts.tally.deletions.load(Relaxed) - deletions) as f64;
        self.record("Restart of the agents", "instances lost", lost, Some(0.0));
        Ok(self.agents[0].received() - received)
    }

    fn restart_members(&mut self, hosts: &Hosts, catalog_bytes: u64) -> Result<()> {
        let tally = &hosts.tally;
        let (deletions, loads) = (tally.deletions.load(Relaxed), tally.loads.load(Relaxed));
        let received: Vec<_> = self.agents.iter().map(Agent::received).collect();
        for member in 0..MEMBERS {
            self.cluster.stop(member)?;
            self.cluster.start_again(member)?;
            sleep(Duration::from_secs(5));
        }
        sleep(EXPIRY);
        let each = self.agents.iter().zip(received);
        let bytes = each.map(|(agent, before)| agent.received() - before).max();
        let percent = bytes.unwrap_or(0) as f64 * 100.0 / catalog_bytes as f64;

        sleep(REBALANCE - EXPIRY);
        let streams = self.metric(|line| line.starts_with("etcd_debugging_mvcc_watch_stream"))?;
        let largest = streams.iter().copied().fold(0.0, f64::max);
        let share = largest * 100.0 / streams.iter().sum::<f64>();

        let title = "Restart of the members";
        let lost = (tally.deletions.load(Relaxed) - deletions) as f64;
        let reloads = (tally.loads.load(Relaxed) - loads) as f64;
        self.record(title, "instances lost", lost, Some(0.0));
        self.record(
            title,
            "bytes to an agent, % of the catalog",
            percent,
            Some(1.0),
        );
        self.record(title, "hosts that reload", reloads, Some(0.0));
        self.record(
            title,
            "% of the hosts on one member, a minute later",
            share,
            Some(50.0),
        );
        Ok(())
    }
}
