//! The events that a fleet goes through, and their table.

use crate::agent::Agent;
use crate::enrollment::Enrollment;
use crate::host::{GROUP, Hosts, Order, Shape};
use crate::members::Members;
use crate::observer::Tally;
use crate::process;
use anyhow::{Error, Result};
use bench::procfs;
use bench::row::{self, Goal, QUORATE, Row};
use bench::suite::trial::{mib, until};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Time in which a lease ends without renewals, even after an election.
const EXPIRY: Duration = Duration::from_secs(15);
/// Hosts that are later than this miss their own timeouts, so the figures are not the members'.
const LATE_MAX_S: f64 = 0.4;
const ENROLLING: usize = 32;

/// Takes three members, a whole agent and many simulated hosts through a fleet's worst day
#[derive(clap::Args)]
pub(crate) struct Settings {
    /// Path of quorate
    #[arg(long)]
    quorate: PathBuf,
    /// Simulated hosts
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u16).range(50..))]
    hosts: u16,
    /// Instances of all hosts
    #[arg(long, default_value_t = 50_000)]
    instances: usize,
    /// Duration of each steady measurement
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=200))]
    seconds: u64,
    /// Hosts that start or restart in a second
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..))]
    wave: u32,
    /// Limit of each member, in cores
    #[arg(long)]
    member_cores: Option<f64>,
    /// Limit of the link from all members to the hosts, in Mbit/s
    #[arg(long)]
    link_mbits: Option<u32>,
    /// Events to leave out
    #[arg(long, value_delimiter = ',')]
    skip: Vec<Step>,
    /// Directory for the data and logs
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    dir: PathBuf,
    /// Exit with status 3 if a result misses its target, or the hosts were late
    #[arg(long)]
    check: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Step {
    Changes,
    Agents,
    Power,
    Members,
}

struct Fleet {
    agent: Agent,
    members: Members,
    hosts: Hosts,
    shape: Shape,
    tally: Arc<Tally>,
    window: Duration,
    /// The time in which all hosts start.
    wave: Duration,
    serial: usize,
    rows: Vec<Row>,
}

/// The counters at the beginning of an event.
struct Mark {
    title: &'static str,
    at: Instant,
    cpu_s: f64,
    sent_bytes: f64,
    event_bytes: usize,
    deletions: usize,
    loads: usize,
    syncs: usize,
}

/// The members' cores and the median write, as a baseline.
#[derive(Clone, Copy)]
struct Cost {
    cores: f64,
    write_ms: f64,
}

pub(crate) fn run(settings: &Settings) -> Result<ExitCode> {
    process::require_isolation()?;
    bench::raise_open_files();
    let dir = tempfile::TempDir::with_prefix_in("quorate-fleet-", &settings.dir)?;
    let mut fleet = Fleet::create(settings, dir.path())?;
    let includes = |step| !settings.skip.contains(&step);

    fleet.start()?;
    let idle = fleet.idle()?;
    if includes(Step::Changes) {
        fleet.change("Two changes a second", 2, None)?;
        fleet.change("100 changes a second", 100, Some(idle))?;
    }
    if includes(Step::Agents) {
        fleet.restart_agents()?;
    }
    if includes(Step::Power) {
        fleet.cut_power()?;
    }
    if includes(Step::Members) {
        fleet.restart_members()?;
    }

    println!(
        "{} hosts; {}\n",
        settings.hosts,
        procfs::machine(&settings.dir)
    );
    println!("{}", row::table_with_targets(&fleet.rows));
    let has_missed = settings.check && !fleet.rows.iter().all(Row::is_met);
    Ok(ExitCode::from(if has_missed { 3 } else { 0 }))
}

fn enroll(members: &Members, token: &str, count: usize, dir: &Path) -> Result<Vec<Enrollment>> {
    let secret = ca::Token::parse(token)?.secret;
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let (runtime, authorities) = (builder.enable_all().build()?, members.authorities());
    let mut all = Vec::new();
    for first in (0..count).step_by(ENROLLING) {
        let create = |number| Enrollment::create(format!("h{number}"), &secret, &authorities, dir);
        let some = (first..count.min(first + ENROLLING)).map(create);
        all.extend(runtime.block_on(futures_util::future::try_join_all(some))?);
    }
    Ok(all)
}

impl Fleet {
    fn create(settings: &Settings, dir: &Path) -> Result<Fleet> {
        let program = settings.quorate.canonicalize()?;
        let count = usize::from(settings.hosts);
        let shape = Shape {
            hosts: count,
            per_host: settings.instances.div_ceil(count).max(1),
        };
        let mut members = Members::start(&program, dir)?;
        let token = members.token(&format!("--agent {GROUP} --service *"))?;
        let identity = |own: Enrollment| {
            let options = members.options(own.certificate.clone(), own.certificate.clone());
            (own, options)
        };
        let identities = enroll(&members, &token, count, dir)?
            .into_iter()
            .map(identity);
        let tally = Tally::start(members.root())?;
        let hosts = Hosts::create(shape, identities.collect(), &tally)?;
        let agent = Agent::start(&program, dir, &token)?;

        settings
            .member_cores
            .map_or(Ok(()), |cores| members.limit_cpu(cores))?;
        settings.link_mbits.map_or(Ok(()), Members::limit_link)?;
        Ok(Fleet {
            agent,
            members,
            hosts,
            shape,
            tally,
            window: Duration::from_secs(settings.seconds),
            wave: Duration::from_secs(settings.hosts.into()) / settings.wave,
            serial: 0,
            rows: Vec::new(),
        })
    }

    fn record(&mut self, mark: &Mark, metric: &str, value: f64, target: Option<f64>) {
        eprintln!("{}: {metric}: {value:.3}", mark.title);
        let mut row = Row {
            workload: mark.title.into(),
            metric: metric.into(),
            targets: target.into_iter().map(Goal::Value).collect(),
            ..Row::default()
        };
        row.add(QUORATE, value);
        self.rows.push(row);
    }

    fn mark(&self, title: &'static str) -> Result<Mark> {
        let tally = &self.tally;
        tally.take_writes();
        tally.late_us.store(0, Relaxed);
        Ok(Mark {
            title,
            at: Instant::now(),
            cpu_s: procfs::usage(&self.members.pids())?.cpu_s,
            sent_bytes: Members::sent_bytes()?,
            event_bytes: tally.event_bytes.load(Relaxed),
            deletions: tally.deletions.load(Relaxed),
            loads: tally.loads.load(Relaxed),
            syncs: tally.syncs.load(Relaxed),
        })
    }

    fn cost(&mut self, mark: &Mark, idle: Option<Cost>) -> Result<Cost> {
        let cpu_s = procfs::usage(&self.members.pids())?.cpu_s - mark.cpu_s;
        let cost = Cost {
            cores: cpu_s / mark.at.elapsed().as_secs_f64(),
            write_ms: quantile(self.tally.take_writes(), 50) * 1e3,
        };
        let twice = |figure: fn(Cost) -> f64| idle.map(|idle| 2.0 * figure(idle));
        self.record(
            mark,
            "cores of all members",
            cost.cores,
            twice(|it| it.cores),
        );
        self.record(
            mark,
            "a write, median, ms",
            cost.write_ms,
            twice(|it| it.write_ms),
        );
        Ok(cost)
    }

    fn sent_to_host(&self, mark: &Mark) -> Result<f64> {
        Ok((Members::sent_bytes()? - mark.sent_bytes) / self.shape.hosts as f64)
    }

    /// Records what every event must leave alone, and whether the generator has spoiled it.
    fn finish(&mut self, mark: &Mark, loads_max: usize) {
        let lost = self.tally.deletions.load(Relaxed) - mark.deletions;
        let loads = self.tally.loads.load(Relaxed) - mark.loads;
        self.record(mark, "instances lost", lost as f64, Some(0.0));
        self.record(mark, "loads", loads as f64, Some(loads_max as f64));

        let late_s = self.tally.late_us.load(Relaxed) as f64 / 1e6;
        let metric = match late_s > LATE_MAX_S {
            true => "SPOILED: the generator was late by, s",
            false => "the generator was late by, s",
        };
        self.record(mark, metric, late_s, Some(LATE_MAX_S));
    }

    /// Waits until each host has started and was confirmed, and all instances are registered.
    fn settle(&mut self, mark: &Mark) -> Result<()> {
        sleep(self.wave);
        let Shape { hosts, per_host } = self.shape;
        let progress = || {
            let syncs = self.tally.syncs.load(Relaxed) - mark.syncs;
            (syncs, self.tally.instances.load(Relaxed))
        };
        let (mut best, mut best_at) = (progress(), Instant::now());
        while best != (hosts, hosts * per_host) {
            sleep(Duration::from_millis(200));
            let now = progress();
            if now.0 > best.0 || now.1 > best.1 {
                (best, best_at) = ((now.0, now.1.max(best.1)), Instant::now());
            }
            if best_at.elapsed() > 6 * EXPIRY {
                let text = format!("{}: no progress; hosts and instances: {now:?}", mark.title);
                return Err(Error::msg(text));
            }
        }
        let seconds = mark.at.elapsed().as_secs_f64();
        self.record(mark, "until all hosts are in sync, s", seconds, None);
        Ok(())
    }

    /// Waits until the hosts have received the backlog.
    fn drain(&self) -> Result<()> {
        let mut before = Members::sent_bytes()?;
        until("the link to fall quiet", || {
            sleep(Duration::from_secs(1));
            let sent = Members::sent_bytes()?;
            Ok(sent - std::mem::replace(&mut before, sent) < 2e3 * self.shape.hosts as f64)
        })
    }

    fn start(&mut self) -> Result<()> {
        let mark = self.mark("First start")?;
        self.hosts.order(Order::Start, self.wave)?;
        self.settle(&mark)?;
        self.drain()?;
        self.cost(&mark, None)?;
        self.record(&mark, "MB to a host", self.sent_to_host(&mark)? / 1e6, None);
        self.finish(&mark, self.shape.hosts);
        Ok(())
    }

    fn idle(&mut self) -> Result<Cost> {
        let calls = || Members::metric("grpc_server_msg_received_total");
        let (before, mark) = (calls()?, self.mark("Idle")?);
        sleep(self.window);
        let cost = self.cost(&mark, None)?;
        let host_seconds = self.shape.hosts as f64 * mark.at.elapsed().as_secs_f64();
        let each = (calls()? - before) / host_seconds;
        let pids = self.members.pids();
        let memory = mib(procfs::usage(&pids)?.rss) / pids.len() as f64;
        self.record(&mark, "calls a second of a host", each, Some(1.2));
        self.record(&mark, "MiB of a member", memory, None);
        self.record(
            &mark,
            "MiB of an agent",
            mib(self.agent.resident_bytes()?),
            None,
        );
        self.finish(&mark, 0);
        Ok(cost)
    }

    /// With `idle`, the cost has a target.
    fn change(&mut self, title: &'static str, rate: u32, idle: Option<Cost>) -> Result<()> {
        let (written, mark) = (self.agent.written_bytes()?, self.mark(title)?);
        for number in 0..rate * self.window.as_secs() as u32 {
            let due = mark.at + Duration::from_secs(number.into()) / rate;
            sleep(due.saturating_duration_since(Instant::now()));
            self.hosts
                .change(self.serial, |key| self.tally.note_change(key))?;
            self.serial += 1;
        }
        self.cost(&mark, idle)?;
        let bytes = self.agent.written_bytes()?.saturating_sub(written);
        let gigabytes = bytes as f64 / mark.at.elapsed().as_secs_f64() * 86_400.0 / 1e9;

        let mut delays = None;
        until("all changes to arrive", || {
            delays = self.tally.take_delays(self.shape.hosts);
            Ok(delays.is_some())
        })?;
        let p99 = quantile(delays.unwrap_or_default(), 99);
        self.record(&mark, "until the last host, p99, s", p99, Some(0.5));
        if idle.is_none() {
            self.record(&mark, "an agent's writes, GB a day", gigabytes, Some(1.0));
        }
        self.finish(&mark, 0);
        Ok(())
    }

    fn restart_agents(&mut self) -> Result<()> {
        let mark = self.mark("All agents restart")?;
        self.hosts.order(Order::Restart, self.wave)?;
        let loads = self.agent.restart()?;
        self.settle(&mark)?;
        self.cost(&mark, None)?;
        sleep(EXPIRY);
        self.record(
            &mark,
            "KB to a host",
            self.sent_to_host(&mark)? / 1e3,
            Some(100.0),
        );
        self.record(&mark, "loads of the whole agent", loads, Some(0.0));
        self.finish(&mark, 0);
        Ok(())
    }

    /// All leases expire, and each host registers again.
    fn cut_power(&mut self) -> Result<()> {
        let event_bytes = self.mark("")?.event_bytes;
        self.hosts.order(|_| Order::PowerOff, Duration::ZERO)?;
        until("all leases to end", || {
            Ok(self.tally.instances.load(Relaxed) == 0)
        })?;
        let mark = self.mark("Power returns to all hosts")?;
        self.hosts.order(Order::Start, self.wave)?;
        self.settle(&mark)?;
        self.drain()?;
        self.cost(&mark, None)?;
        let changed = (self.tally.event_bytes.load(Relaxed) - event_bytes) as f64;
        self.record(&mark, "MB that changed", changed / 1e6, None);
        self.record(&mark, "MB to a host", self.sent_to_host(&mark)? / 1e6, None);
        self.finish(&mark, self.shape.hosts);
        Ok(())
    }

    fn restart_members(&mut self) -> Result<()> {
        let mark = self.mark("The members restart in turn")?;
        self.members.restart_in_turn()?;
        sleep(EXPIRY);
        self.record(
            &mark,
            "KB to a host",
            self.sent_to_host(&mark)? / 1e3,
            Some(100.0),
        );
        self.finish(&mark, 0);
        Ok(())
    }
}

/// In seconds.
fn quantile(mut times: Vec<Duration>, percent: usize) -> f64 {
    times.sort();
    let time = times.get(times.len() * percent / 100);
    time.map_or(f64::NAN, Duration::as_secs_f64)
}
