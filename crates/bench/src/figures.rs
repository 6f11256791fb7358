//! The suites of the side-by-side mode: their workloads, metrics and bars.
//!
//! Suite `figures` has the bars that Quorate promises to reach in comparison with etcd 3.5, suite
//! `v2` those for the v2 API in comparison with etcd 3.4. Suites `api` (the JSON gateway, logins and
//! large lists), `leases` and `edge` (many clients, memory, the longest waits) have those in
//! comparison with etcd 3.7. Suite `core` covers more workloads, without bars.

use crate::load::Watched;
use crate::workload::{Report, Workload};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A measured number that is compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Metric {
    /// Operations per second.
    Throughput,
    /// Watch events per second.
    EventThroughput,
    /// Watch events per second of the server's CPU time.
    EventsPerCpuSecond,
    /// The server's CPU time per operation.
    CpuPerOp,
    /// The same, divided by the generator's. Where both servers get the same load, this varies less: a
    /// machine that slows down makes both slower.
    CpuByGenerator,
    /// Median latency.
    LatencyP50,
    /// 99 % latency.
    LatencyP99,
    /// 99.9 % latency.
    LatencyP999,
    /// Median time from put to event.
    EventP50,
    /// 99 % time from put to event.
    EventP99,
    /// Longest latency.
    Stall,
    /// Resident memory.
    Memory,
    /// Resident memory, without mapped files.
    MemoryAnon,
    /// The same of one connection or stream among many.
    MemoryEach,
    /// From the start of the process to the first linearizable read.
    Restart,
    /// Resident memory after a restart.
    MemoryRestarted,
    /// From the request to the answer of a compaction.
    Compaction,
    /// Longest time in which a cluster answered no write.
    Blocked,
    /// From the start of an empty member to its first linearizable read.
    InStep,
    /// CPU time of all members without any request.
    IdleCpu,
    /// Share of the puts that were answered.
    Answered,
    /// Share of the starts after that which succeeded.
    Starts,
}

/// Whether more or less of a metric is better.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Better {
    /// More is better.
    Higher,
    /// Less is better.
    Lower,
}

impl Metric {
    /// Name in tables, with the unit.
    pub fn label(self) -> &'static str {
        match self {
            Metric::Throughput => "throughput, op/s",
            Metric::EventThroughput => "events/s",
            Metric::EventsPerCpuSecond => "events per CPU second",
            Metric::CpuPerOp => "server CPU, us/op",
            Metric::CpuByGenerator => "by the generator's",
            Metric::LatencyP50 => "latency p50, us",
            Metric::LatencyP99 => "latency p99, us",
            Metric::LatencyP999 => "latency p99.9, us",
            Metric::EventP50 => "event latency p50, us",
            Metric::EventP99 => "event latency p99, us",
            Metric::Stall => "longest stall, ms",
            Metric::Memory => "resident memory, MiB",
            Metric::MemoryAnon => "of it anonymous, MiB",
            Metric::MemoryEach => "memory of each, KB",
            Metric::Restart => "restart to ready, ms",
            Metric::MemoryRestarted => "resident after it, MiB",
            Metric::Compaction => "compaction, s",
            Metric::Blocked => "writes blocked, ms",
            Metric::InStep => "back in step, s",
            Metric::IdleCpu => "CPU, % of a core",
            Metric::Answered => "puts answered, %",
            Metric::Starts => "starts again, %",
        }
    }

    /// The better direction.
    pub fn better(self) -> Better {
        match self {
            Metric::Throughput
            | Metric::EventThroughput
            | Metric::EventsPerCpuSecond
            | Metric::Answered
            | Metric::Starts => Better::Higher,
            _ => Better::Lower,
        }
    }

    /// Whether the two values of one pair of runs can be compared. The duration of an election is
    /// random, so there only the medians are compared.
    pub fn is_paired(self) -> bool {
        self != Metric::Blocked
    }

    /// The value of this metric in a load's report, in the unit of [`Metric::label`]; `None` if the
    /// report does not have it.
    pub fn of(self, report: &Report) -> Option<f64> {
        let watched = report.counts_events();
        let latency = report.latency_us.as_ref();
        let events = report.event_latency_us.as_ref();
        match self {
            Metric::Throughput if !watched => Some(report.ops_per_s),
            Metric::EventThroughput if watched => Some(report.events_per_s),
            Metric::EventsPerCpuSecond if watched => report
                .server_cpu_s
                .filter(|cpu| *cpu > 0.0)
                .map(|cpu| report.events as f64 / cpu),
            Metric::CpuPerOp if !watched => report.server_cpu_us_per_op,
            Metric::CpuByGenerator if !watched => report
                .server_cpu_us_per_op
                .map(|cpu| cpu / report.generator_cpu_us_per_op),
            Metric::LatencyP50 if !watched => latency.map(|q| q.p50),
            Metric::LatencyP99 if !watched => latency.map(|q| q.p99),
            Metric::LatencyP999 if !watched => latency.map(|q| q.p999),
            Metric::EventP50 => events.map(|q| q.p50),
            Metric::EventP99 => events.map(|q| q.p99),
            Metric::Stall => latency.map(|q| q.max / 1e3),
            Metric::Memory => report.server_memory.map(|m| mib(m.rss)),
            Metric::MemoryAnon => report.server_memory.map(|m| mib(m.rss_anon)),
            _ => None,
        }
    }
}

/// Bytes as MiB.
pub fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

/// A bound on the ratio of the second server to the first: a minimum where more is better, a
/// maximum where less is better.
pub type Bar = (Metric, f64);

/// One workload of a suite.
#[derive(Debug, Clone)]
pub struct Case {
    /// Short name, for `--only`.
    pub name: &'static str,
    /// Name in tables.
    pub title: &'static str,
    /// The workload.
    pub workload: Workload,
    /// Clients of the closed loop.
    pub clients: u32,
    /// Connections.
    pub connections: u32,
    /// Bounds of the ratio.
    pub bars: &'static [Bar],
    /// Bounds of the second server's own value.
    pub limits: &'static [Bar],
}

/// Metrics that are reported for every case, where they exist.
pub const CASE_METRICS: [Metric; 10] = [
    Metric::Throughput,
    Metric::EventThroughput,
    Metric::EventsPerCpuSecond,
    Metric::CpuPerOp,
    Metric::LatencyP50,
    Metric::LatencyP99,
    Metric::LatencyP999,
    Metric::EventP50,
    Metric::EventP99,
    Metric::Memory,
];

/// A measurement that is no [`Case`].
#[derive(Debug, Clone, Copy)]
pub struct Figure {
    /// Short name, for `--only`.
    pub name: &'static str,
    /// Name in tables.
    pub title: &'static str,
    /// Bounds of the ratio.
    pub bars: &'static [Bar],
    /// Bounds of the second side's own value.
    pub limits: &'static [Bar],
}

/// The part with a million keys: memory, restart, compaction.
pub const MILLION: [Figure; 3] = [
    Figure {
        name: "memory",
        title: "1 million keys (64 B key, 256 B value)",
        bars: &[(Metric::Memory, 0.5)],
        limits: &[],
    },
    Figure {
        name: "restart",
        title: "restart with those",
        bars: &[(Metric::Restart, 0.5)],
        limits: &[],
    },
    Figure {
        name: "compaction",
        title: "compacting 1 million revisions under 500 put/s",
        bars: &[(Metric::Stall, 1.0 / 3.0)],
        limits: &[],
    },
];

/// Long polls that wait at one proxy for the v2 API.
pub const POLLS: usize = 1000;

/// The proxy's memory under [`POLLS`].
pub const PROXY: Figure = Figure {
    name: "polls",
    title: "1000 long polls through one proxy",
    bars: &[(Metric::Memory, 1.0 / 3.0)],
    limits: &[],
};

/// Logins of one user, again and again.
pub const LOGINS: Figure = Figure {
    name: "login",
    title: "logins of one user, 64 clients",
    bars: &[(Metric::Throughput, 50.0)],
    limits: &[],
};

/// Puts at a steady rate while another client lists everything.
pub const LISTING: Figure = Figure {
    name: "listing",
    title: "100 put/s beside a client that lists 500 MB in a loop",
    bars: &[(Metric::LatencyP99, 1.0 / 3.0)],
    limits: &[],
};

/// Memory of a connection without requests.
pub const CONNECTION: Figure = Figure {
    name: "connection",
    title: "an idle connection",
    bars: &[],
    limits: &[(Metric::MemoryEach, 6.0)],
};

/// Memory of a watch stream without events.
pub const STREAM: Figure = Figure {
    name: "stream",
    title: "an idle watch stream",
    bars: &[],
    limits: &[(Metric::MemoryEach, 3.0)],
};

/// Memory right after the store was filled.
pub const WRITTEN: Figure = Figure {
    name: "written",
    title: "100,000 keys just written",
    bars: &[(Metric::MemoryAnon, 0.6)],
    limits: &[],
};

/// Memory of a store that was rewritten and compacted, and after all its keys were deleted.
pub const REWRITTEN: [Figure; 2] = [
    Figure {
        name: "rewritten",
        title: "3,000 keys of 5.6 KB after 36,000 puts",
        bars: &[(Metric::MemoryAnon, 0.6)],
        limits: &[],
    },
    Figure {
        name: "deleted",
        title: "the same, all deleted and defragmented",
        bars: &[(Metric::MemoryAnon, 0.6)],
        limits: &[],
    },
];

/// A million keys: the stalls while they are put, and their memory.
pub const FILLING: [Figure; 2] = [
    Figure {
        name: "filling",
        title: "put while 1 million keys are filled in",
        bars: &[(Metric::Stall, 0.5)],
        limits: &[],
    },
    Figure {
        name: "million",
        title: "1 million keys (64 B key, 256 B value)",
        bars: &[(Metric::Memory, 0.3)],
        limits: &[],
    },
];

/// Large puts to a server with little memory, and its next start.
pub const LIMITED: Figure = Figure {
    name: "limited",
    title: "4000 puts of 20 KB under a limit of 192 MiB",
    bars: &[],
    limits: &[(Metric::Answered, 100.0), (Metric::Starts, 100.0)],
};

/// A measurement with servers of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// [`MILLION`]
    Million,
    /// [`PROXY`]
    Polls,
    /// [`LOGINS`]
    Logins,
    /// [`LISTING`]
    Listing,
    /// [`CONNECTION`]
    Connections,
    /// [`STREAM`]
    Streams,
    /// [`WRITTEN`]
    Written,
    /// [`REWRITTEN`]
    Rewritten,
    /// [`FILLING`]
    Filling,
    /// [`LIMITED`]
    Limited,
}

impl Part {
    /// Everything that this part measures.
    pub fn figures(self) -> &'static [Figure] {
        match self {
            Part::Million => &MILLION,
            Part::Polls => &[PROXY],
            Part::Logins => &[LOGINS],
            Part::Listing => &[LISTING],
            Part::Connections => &[CONNECTION],
            Part::Streams => &[STREAM],
            Part::Written => &[WRITTEN],
            Part::Rewritten => &REWRITTEN,
            Part::Filling => &FILLING,
            Part::Limited => &[LIMITED],
        }
    }
}

/// A named set of measurements.
#[derive(Debug, Clone)]
pub struct Suite {
    /// Cases that run on one store with [`Sizes::keys`] keys.
    pub cases: Vec<Case>,
    /// The other measurements, which run after the cases.
    pub parts: &'static [Part],
}

/// Number of keys and duration of the runs.
#[derive(Debug, Clone, Copy)]
pub struct Sizes {
    /// Keys of the cases.
    pub keys: u64,
    /// Bytes of their keys.
    pub key_bytes: usize,
    /// Measured time of each case.
    pub measure: Duration,
    /// Warm-up time before it.
    pub warmup: Duration,
    /// Keys of the part with a million keys.
    pub million: u64,
    /// Keys of the part that lists them all, of [`Sizes::LISTED_BYTES`] each.
    pub listed: u64,
    /// Idle connections.
    pub connections: usize,
    /// Idle watch streams.
    pub streams: usize,
    /// Keys of [`Sizes::REWRITTEN_BYTES`] that are put [`Sizes::ROUNDS`] times.
    pub rewritten: u64,
    /// Puts to a server with little memory.
    pub large_puts: u64,
    /// Pause after filling, before memory is read.
    pub settle: Duration,
    /// The load of the compaction begins this long before it and ends this long after it.
    pub around: Duration,
    /// Number of times that the leader of a cluster is killed.
    pub kills: usize,
    /// Number of times that it is stopped.
    pub stops: usize,
}

impl Sizes {
    /// Bytes of a value in the part that lists all keys.
    pub const LISTED_BYTES: usize = 5_000;
    /// Bytes of a value that is written again and again.
    pub const REWRITTEN_BYTES: usize = 5_600;
    /// Number of times that each of them is put.
    pub const ROUNDS: usize = 12;
    /// The sizes of all published figures.
    pub const FULL: Sizes = Sizes {
        keys: 100_000,
        key_bytes: 32,
        measure: Duration::from_secs(5),
        warmup: Duration::from_secs(1),
        million: 1_000_000,
        listed: 100_000,
        connections: 5_000,
        streams: 10_000,
        rewritten: 3_000,
        large_puts: 4_000,
        settle: Duration::from_secs(10),
        around: Duration::from_secs(3),
        kills: 20,
        stops: 10,
    };
    /// Small sizes that show only that everything works.
    pub const QUICK: Sizes = Sizes {
        keys: 5_000,
        key_bytes: 32,
        measure: Duration::from_millis(700),
        warmup: Duration::from_millis(200),
        million: 10_000,
        listed: 1_000,
        connections: 200,
        streams: 400,
        rewritten: 250,
        large_puts: 400,
        settle: Duration::from_millis(500),
        around: Duration::from_millis(500),
        kills: 2,
        stops: 2,
    };
}

/// The names of the suites.
pub const SUITES: [&str; 7] = ["figures", CORE, V2, "api", "leases", EDGE, USERS];

/// The suite of the usual loads, without bars, for small differences.
pub const CORE: &str = "core";

/// The suite of the v2 API. Its servers are started with `--enable-v2`.
pub const V2: &str = "v2";

/// The suite of many clients: their memory, the server's under load, and the longest waits.
pub const EDGE: &str = "edge";

/// The suite of the loads that users have. It needs clusters: [`crate::users`] has its figures.
pub const USERS: &str = "users";

/// The suite of this name for single servers.
pub fn suite(name: &str) -> Option<Suite> {
    match name {
        "figures" => Some(Suite {
            cases: figures(),
            parts: &[Part::Million],
        }),
        CORE => Some(Suite {
            cases: core(),
            parts: &[],
        }),
        "leases" => Some(Suite {
            cases: leases(),
            parts: &[],
        }),
        V2 => Some(Suite {
            cases: v2(),
            parts: &[Part::Polls],
        }),
        EDGE => Some(Suite {
            cases: edge(),
            parts: &[
                Part::Connections,
                Part::Streams,
                Part::Written,
                Part::Rewritten,
                Part::Filling,
                Part::Limited,
            ],
        }),
        "api" => Some(Suite {
            cases: api(),
            parts: &[Part::Logins, Part::Listing],
        }),
        _ => None,
    }
}

const WATCH_PREFIX: Workload = Workload::Watch {
    watchers: 100,
    connections: 10,
    watched: Watched::Prefix,
};

fn figures() -> Vec<Case> {
    let range = Workload::Range {
        serializable: false,
    };
    vec![
        Case {
            name: "put",
            title: "put, 256 B, 1000 clients, 100 connections",
            workload: Workload::Put,
            clients: 1000,
            connections: 100,
            bars: &[(Metric::Throughput, 2.0), (Metric::CpuPerOp, 0.5)],
            limits: &[],
        },
        Case {
            name: "put-1",
            title: "put, 256 B, 1 client",
            workload: Workload::Put,
            clients: 1,
            connections: 1,
            bars: &[(Metric::LatencyP50, 0.8)],
            limits: &[],
        },
        Case {
            name: "range",
            title: "linearizable range of one key, 1000 clients",
            workload: range,
            clients: 1000,
            connections: 100,
            bars: &[(Metric::Throughput, 2.0), (Metric::CpuPerOp, 0.5)],
            limits: &[],
        },
        Case {
            name: "range-1000",
            title: "range of 1000 keys x 256 B",
            workload: Workload::RangePrefix {
                serializable: false,
            },
            clients: 16,
            connections: 4,
            bars: &[(Metric::CpuPerOp, 1.0 / 3.0)],
            limits: &[],
        },
        Case {
            name: "watch",
            title: "100 watchers on one prefix",
            workload: WATCH_PREFIX,
            clients: 32,
            connections: 2,
            bars: &[(Metric::EventsPerCpuSecond, 3.0)],
            limits: &[],
        },
    ]
}

fn edge() -> Vec<Case> {
    let case = |name, title, workload, clients, connections, bars| Case {
        name,
        title,
        workload,
        clients,
        connections,
        bars,
        limits: &[],
    };
    vec![
        case(
            "get-512",
            "linearizable get of one key, 512 clients",
            Workload::Range {
                serializable: false,
            },
            512,
            16,
            &[(Metric::Throughput, 7.0), (Metric::CpuPerOp, 0.11)],
        ),
        case(
            "put-512",
            "put, 256 B, 512 clients, 16 connections",
            Workload::Put,
            512,
            16,
            &[(Metric::Throughput, 5.0), (Metric::CpuPerOp, 0.14)],
        ),
        case(
            "page",
            "page of 1000 out of 100,000 keys, no end",
            Workload::Page,
            16,
            4,
            &[(Metric::CpuPerOp, 0.06)],
        ),
        case(
            "put-1",
            "put, 256 B, 1 client",
            Workload::Put,
            1,
            1,
            &[(Metric::LatencyP50, 0.5)],
        ),
    ]
}

fn leases() -> Vec<Case> {
    vec![Case {
        name: "lease-expiry",
        title: "500 leases of 3 s, from their end to the event",
        workload: Workload::LeaseExpiry { ttl_s: 3 },
        clients: 500,
        connections: 4,
        bars: &[(Metric::EventP99, 0.1)],
        limits: &[(Metric::EventP50, 20_000.0)],
    }]
}

fn v2() -> Vec<Case> {
    vec![
        Case {
            name: "set",
            title: "v2 set, 256 B, 64 clients",
            workload: Workload::V2Set,
            clients: 64,
            connections: 64,
            bars: &[(Metric::CpuPerOp, 1.0 / 3.0)],
            limits: &[],
        },
        Case {
            name: "get",
            title: "v2 get, 256 B, 64 clients",
            workload: Workload::V2Get,
            clients: 64,
            connections: 64,
            bars: &[(Metric::CpuPerOp, 1.0 / 3.0)],
            limits: &[],
        },
    ]
}

fn api() -> Vec<Case> {
    let case = |name, title, workload| Case {
        name,
        title,
        workload,
        clients: 64,
        connections: 64,
        bars: &[(Metric::CpuPerOp, 1.0 / 3.0)],
        limits: &[],
    };
    vec![
        case(
            "json-put",
            "put through the JSON gateway, 64 clients",
            Workload::JsonPut,
        ),
        case(
            "json-range",
            "range through the JSON gateway, 64 clients",
            Workload::JsonRange,
        ),
    ]
}

fn core() -> Vec<Case> {
    let case = |name, title, workload, clients, connections| Case {
        name,
        title,
        workload,
        clients,
        connections,
        bars: &[],
        limits: &[],
    };
    vec![
        case("put-1", "put, 1 client", Workload::Put, 1, 1),
        case("put-64", "put, 64 clients", Workload::Put, 64, 4),
        case("put-1000", "put, 1000 clients", Workload::Put, 1000, 100),
        case(
            "range-1",
            "linearizable range, 1 client",
            Workload::Range {
                serializable: false,
            },
            1,
            1,
        ),
        case(
            "range-64",
            "linearizable range, 64 clients",
            Workload::Range {
                serializable: false,
            },
            64,
            4,
        ),
        case(
            "range-serializable-64",
            "serializable range, 64 clients",
            Workload::Range { serializable: true },
            64,
            4,
        ),
        case(
            "range-1000",
            "range of 1000 keys, 16 clients",
            Workload::RangePrefix {
                serializable: false,
            },
            16,
            4,
        ),
        case(
            "txn-64",
            "Kubernetes update, 64 clients",
            Workload::Txn,
            64,
            4,
        ),
        case(
            "mixed-64",
            "90 % reads, 64 clients",
            Workload::Mixed { read_percent: 90 },
            64,
            4,
        ),
        case("watch", "100 watchers on one prefix", WATCH_PREFIX, 32, 2),
        case(
            "watch-own",
            "1000 watchers, each its own key",
            Workload::Watch {
                watchers: 1000,
                connections: 10,
                watched: Watched::OwnKey,
            },
            32,
            2,
        ),
        case(
            "lease-grant",
            "lease grant, 64 clients",
            Workload::LeaseGrant { ttl_s: 600 },
            64,
            4,
        ),
        case(
            "lease-keepalive",
            "lease keepalive, 64 clients",
            Workload::LeaseKeepAlive { leases: 1000 },
            64,
            4,
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_bar_belongs_to_a_metric_its_case_measures() {
        for name in SUITES {
            for case in suite(name).into_iter().flat_map(|suite| suite.cases) {
                let watched = matches!(case.workload, Workload::Watch { .. });
                for (metric, _) in case.bars.iter().chain(case.limits) {
                    assert!(CASE_METRICS.contains(metric), "{}: {metric:?}", case.name);
                    assert_eq!(
                        *metric == Metric::EventsPerCpuSecond,
                        watched,
                        "{}: {metric:?}",
                        case.name
                    );
                }
            }
        }
        assert!(suite("none").is_none());
    }

    #[test]
    fn bars_lie_on_the_better_side() {
        let cases = SUITES
            .into_iter()
            .filter_map(suite)
            .flat_map(|suite| suite.cases);
        let parts = SUITES
            .into_iter()
            .filter_map(suite)
            .flat_map(|suite| suite.parts);
        let bars = cases
            .flat_map(|c| c.bars)
            .chain(parts.flat_map(|p| p.figures()).flat_map(|f| f.bars))
            .chain(crate::members::FIGURES.iter().flat_map(|f| f.bars))
            .chain(crate::users::FIGURES.iter().flat_map(|f| f.bars));
        assert_eq!(bars.clone().count(), 41);
        for (metric, bar) in bars {
            assert_eq!(
                *bar > 1.0,
                metric.better() == Better::Higher,
                "{metric:?} {bar}"
            );
        }
    }
}
