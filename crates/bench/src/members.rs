//! Compares two clusters: the figures that need several members.
//!
//! Both clusters exist at the same time, and the one that is not measured is paused. Only the part
//! with a million keys uses new clusters, one after the other. Results that depend on chance, such
//! as the duration of an election, are repeated, and their medians are compared. All others are
//! compared pair by pair, as for single servers.

use crate::cluster::Cluster;
use crate::compare::{Row, Run, Settings, order, say};
use crate::engine::{self, Moment, Until};
use crate::figures::{EDGE, Figure, Metric, USERS};
use crate::load::keys::{Content, Keyspace};
use crate::users;
use crate::workload::{self, Options, Report, Workload};
use anyhow::{Context, Result, ensure};
use std::time::{Duration, Instant};

/// Bytes of every value.
const VALUE_BYTES: usize = 256;
/// Bytes of a key in the part with a million keys.
const MILLION_KEY_BYTES: usize = 64;
/// Puts per second of the probe. A gap is known to within two milliseconds.
const PROBE_RATE: f64 = 500.0;
const PROBE_CONNECTIONS_EACH: u32 = 2;
/// The probe starts this long before the event and ends this long after the first successful write.
const AROUND: Duration = Duration::from_millis(500);
/// Number of times one side's leader is ended before it is the other side's turn. Each turn costs a
/// pause.
const ENDS_PER_TURN: usize = 5;

/// The usual figures, in the order of the runs.
pub const FIGURES: [Figure; 6] = [
    Figure {
        name: "put",
        title: "put, 256 B, 1000 clients over all members",
        bars: &[(Metric::Throughput, 2.0), (Metric::CpuPerOp, 0.5)],
        limits: &[],
    },
    Figure {
        name: "follower",
        title: "linearizable get through a follower, 1000 clients",
        bars: &[(Metric::Throughput, 2.0)],
        limits: &[],
    },
    Figure {
        name: "idle",
        title: "at rest",
        bars: &[(Metric::IdleCpu, 0.5)],
        limits: &[],
    },
    Figure {
        name: "kill",
        title: "kill -9 of the leader",
        bars: &[(Metric::Blocked, 1.0)],
        limits: &[(Metric::Blocked, 1_500.0)],
    },
    Figure {
        name: "stop",
        title: "graceful stop of the leader",
        bars: &[],
        limits: &[(Metric::Blocked, 100.0)],
    },
    Figure {
        name: "wiped",
        title: "a wiped member of 1 million keys, under 500 put/s",
        bars: &[(Metric::InStep, 0.5), (Metric::Stall, 0.5)],
        limits: &[],
    },
];

/// The figures of the suite [`EDGE`].
pub const EDGE_FIGURES: [Figure; 1] = [Figure {
    name: "put-512",
    title: "put, 256 B, 512 clients over all members",
    bars: &[
        (Metric::CpuPerOp, 0.15),
        (Metric::LatencyP999, 0.5),
        (Metric::Stall, 0.5),
    ],
    limits: &[],
}];

/// The figures of a suite for clusters.
pub fn figures(suite: &str) -> &'static [Figure] {
    match suite {
        EDGE => &EDGE_FIGURES,
        USERS => &users::FIGURES,
        _ => &FIGURES,
    }
}

/// Clients that send requests as fast as they can.
struct Load {
    figure: &'static str,
    workload: Workload,
    clients: u32,
    /// The clients share so many connections, spread over the members.
    connections: u32,
}

/// The loads on clusters that last.
fn loads(members: usize) -> [Load; 3] {
    let connections = 33 * members as u32;
    [
        Load {
            figure: "put",
            workload: Workload::Put,
            clients: 1000,
            connections,
        },
        Load {
            figure: "follower",
            workload: Workload::Range {
                serializable: false,
            },
            clients: 1000,
            connections,
        },
        Load {
            figure: "put-512",
            workload: Workload::Put,
            clients: 512,
            connections: 16,
        },
    ]
}

/// The way in which a leader ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Kill,
    Stop,
}

/// Measures the requested figures.
pub(crate) fn run(run: &mut Run<'_>, settings: &Settings) -> Result<Vec<Row>> {
    let figures = figures(&settings.suite);
    let is_named = |name: &str| settings.only.is_empty() || settings.only.iter().any(|o| o == name);
    let chosen: Vec<&Figure> = figures.iter().filter(|f| is_named(f.name)).collect();
    let wanted = |name: &str| chosen.iter().any(|figure| figure.name == name);
    ensure!(
        !chosen.is_empty(),
        "--only names nothing of {}",
        figures
            .iter()
            .map(|f| f.name)
            .collect::<Vec<_>>()
            .join(", ")
    );
    for figure in users::OWN.into_iter().filter(|figure| wanted(figure)) {
        users::measure(run, figure)?;
    }
    let has_own_cluster = |name| name == "wiped" || users::OWN.contains(&name);
    if chosen.iter().any(|f| !has_own_cluster(f.name)) {
        let mut pair = Pair::found(settings)?;
        for repeat in 0..settings.repeats {
            for side in order(repeat) {
                for load in loads(settings.members) {
                    if wanted(load.figure) {
                        pair.load(run, side, &load)?;
                    }
                }
                if wanted("idle") {
                    pair.idle(run, side)?;
                }
            }
        }
        for (name, end) in [("kill", End::Kill), ("stop", End::Stop)] {
            if wanted(name) {
                pair.ends(run, name, end)?;
            }
        }
    }
    if wanted("wiped") {
        for repeat in 0..settings.million_repeats {
            for side in order(repeat) {
                wiped(run, settings, side)?;
            }
        }
    }
    Ok(run.rows(chosen.iter().map(|f| (f.name, f.title, f.bars, f.limits))))
}

/// Two clusters. Only one of them runs at a time.
struct Pair<'a> {
    settings: &'a Settings,
    clusters: Vec<Cluster>,
}

impl Pair<'_> {
    fn found(settings: &Settings) -> Result<Pair<'_>> {
        let sizes = settings.sizes;
        let mut clusters = Vec::new();
        for spec in &settings.servers {
            let mut cluster = Cluster::found(spec, &settings.dir, settings.members)?;
            say(&format!("{}: filling {} keys", spec.name, sizes.keys));
            workload::fill(&options(settings, &cluster, sizes.keys, sizes.key_bytes))?;
            cluster.pause()?;
            clusters.push(cluster);
        }
        Ok(Pair { settings, clusters })
    }

    fn name(&self, side: usize) -> &str {
        &self.settings.servers[side].name
    }

    fn load(&mut self, run: &mut Run<'_>, side: usize, load: &Load) -> Result<()> {
        let (sizes, name) = (self.settings.sizes, load.figure);
        let cluster = &mut self.clusters[side];
        cluster.resume()?;
        let target = match load.workload {
            Workload::Put => cluster.target(),
            _ => cluster.target_of(cluster.follower()?),
        };
        let options = Options {
            clients: load.clients,
            connections: load.connections,
            target,
            // The keys exist already. A member that has not caught up would return an error.
            fill: load.workload != Workload::Put,
            ..options(self.settings, cluster, sizes.keys, sizes.key_bytes)
        };
        let report = workload::run(load.workload, &options);
        cluster.pause()?;
        let report = report.with_context(|| format!("{}: {name}", self.name(side)))?;
        say(&format!(
            "{} {name}: {:.0}/s, {:.1} us CPU of all members each, p99 {:.1} ms, generator {:.2} us",
            self.name(side),
            report.ops_per_s,
            report.server_cpu_us_per_op.unwrap_or(0.0),
            report.latency_us.map_or(0.0, |q| q.p99 / 1e3),
            report.generator_cpu_us_per_op
        ));
        run.note_errors(name, side, &report);
        run.others.extend(report.others_cores);
        let metrics = [
            Metric::Throughput,
            Metric::CpuPerOp,
            Metric::LatencyP50,
            Metric::LatencyP99,
            Metric::LatencyP999,
            Metric::Stall,
        ];
        run.sample_each(name, &metrics, side, &report);
        Ok(())
    }

    fn idle(&mut self, run: &mut Run<'_>, side: usize) -> Result<()> {
        self.clusters[side].resume()?;
        std::thread::sleep(self.settings.sizes.settle / 5);
        let percent = self.clusters[side].cpu_percent(self.settings.sizes.measure * 2);
        self.clusters[side].pause()?;
        let percent = percent?;
        say(&format!(
            "{} idle: {percent:.2} % of a core",
            self.name(side)
        ));
        run.sample("idle", Metric::IdleCpu, side, percent);
        Ok(())
    }

    /// Ends the leader repeatedly, on the two sides in turn.
    fn ends(&mut self, run: &mut Run<'_>, name: &'static str, end: End) -> Result<()> {
        let count = match end {
            End::Kill => self.settings.sizes.kills,
            End::Stop => self.settings.sizes.stops,
        };
        let mut done = 0;
        for turn in 0.. {
            let now = ENDS_PER_TURN.min(count - done);
            if now == 0 {
                break;
            }
            for side in order(turn) {
                self.clusters[side].resume()?;
                for _ in 0..now {
                    let blocked = self.end_leader(side, end).with_context(|| {
                        format!(
                            "{}: {end:?} of the leader",
                            self.settings.servers[side].name
                        )
                    })?;
                    say(&format!(
                        "{} {name}: {blocked:.0} ms without a write",
                        self.name(side)
                    ));
                    run.sample(name, Metric::Blocked, side, blocked);
                }
                self.clusters[side].pause()?;
            }
            done += now;
        }
        Ok(())
    }

    /// Ends the leader during the probe and starts it again. Returns the longest time without an
    /// answered write, in ms.
    fn end_leader(&mut self, side: usize, end: End) -> Result<f64> {
        let sizes = self.settings.sizes;
        let cluster = &mut self.clusters[side];
        let leader = cluster.agreed_leader()?;
        let survivors = cluster.target_without(Some(leader));
        let options = Options {
            connections: PROBE_CONNECTIONS_EACH * survivors.endpoints.len() as u32,
            target: survivors,
            ..options(self.settings, cluster, sizes.keys, sizes.key_bytes)
        };
        let report = probe(&options, || {
            match end {
                End::Kill => cluster.kill(leader)?,
                End::Stop => cluster.stop(leader)?,
            }
            cluster.wait_writes(Some(leader))
        })?;
        cluster.start_again(leader)?;
        ensure!(report.ops > 0, "the probe has not written anything");
        Ok(report.gap_ms_max)
    }
}

/// A million keys on a new cluster. One follower loses its disk and is replaced under load.
fn wiped(run: &mut Run<'_>, settings: &Settings, side: usize) -> Result<()> {
    let (sizes, spec) = (settings.sizes, &settings.servers[side]);
    let mut cluster = Cluster::found(spec, &settings.dir, settings.members)?;
    say(&format!("{}: filling {} keys", spec.name, sizes.million));
    let begin = Instant::now();
    workload::fill(&options(
        settings,
        &cluster,
        sizes.million,
        MILLION_KEY_BYTES,
    ))?;
    say(&format!(
        "{}: filled in {:.0} s",
        spec.name,
        begin.elapsed().as_secs_f64()
    ));
    std::thread::sleep(sizes.settle);
    let victim = cluster.follower()?;
    let others = cluster.target_without(Some(victim));
    let options = Options {
        connections: PROBE_CONNECTIONS_EACH * others.endpoints.len() as u32,
        target: others,
        ..options(settings, &cluster, sizes.million, MILLION_KEY_BYTES)
    };
    let mut replaced = None;
    let report = probe(&options, || {
        std::thread::sleep(sizes.around);
        replaced = Some(cluster.replace(victim)?);
        std::thread::sleep(sizes.around);
        Ok(())
    })
    .with_context(|| format!("{}: replacing a member", spec.name))?;
    let in_step = replaced.map_or(0.0, |r| r.in_step.as_secs_f64());
    run.note_errors("wiped", side, &report);
    run.sample("wiped", Metric::InStep, side, in_step);
    let stall = Metric::Stall.of(&report).unwrap_or(0.0);
    say(&format!(
        "{}: back in step after {in_step:.2} s, longest put {stall:.1} ms",
        spec.name
    ));
    let metrics = [Metric::Stall, Metric::LatencyP99];
    run.sample_each("wiped", &metrics, side, &report);
    Ok(())
}

/// Sends puts at a steady rate, regardless of the answers, while `event` runs. Does not wait for
/// puts that were lost with a leader.
fn probe(options: &Options, event: impl FnOnce() -> Result<()>) -> Result<Report> {
    let options = Options {
        rate: Some(PROBE_RATE),
        clients: 0,
        warmup: Duration::ZERO,
        ..options.clone()
    };
    let plan = engine::Plan {
        until: Until::Told,
        drain: Duration::from_millis(100),
        ..workload::plan(Workload::Put, &options)?
    };
    let mut event = Some(event);
    let mut happened = Ok(());
    let outcomes = engine::run(plan, |moment| {
        if let (Moment::Begin, Some(event)) = (moment, event.take()) {
            std::thread::sleep(AROUND);
            happened = event();
            std::thread::sleep(AROUND);
        }
    })?;
    happened?;
    Ok(workload::report(&outcomes))
}

pub(crate) fn options(
    settings: &Settings,
    cluster: &Cluster,
    keys: u64,
    key_bytes: usize,
) -> Options {
    Options {
        target: cluster.target(),
        clients: 1,
        connections: 1,
        threads: settings.threads,
        rate: None,
        warmup: settings.sizes.warmup,
        measure: settings.sizes.measure,
        keys: Keyspace {
            count: keys,
            key_bytes,
        },
        value_bytes: VALUE_BYTES,
        content: Content::Random,
        seed: 1,
        pids: cluster.pids(),
        fill: true,
        user: None,
    }
}
