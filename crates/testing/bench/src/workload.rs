//! A workload as named by the user: its preparation, its loads and connections, and the report of a
//! run.

use crate::engine::{self, Client, Moment, Outcomes, Plan, Target, Until};
use crate::load::keys::{Content, KEYS_PER_PREFIX, Keyspace, prefix_end};
use crate::load::kubernetes::{self, Simulation};
use crate::load::lease_expiry::LeaseExpiry;
use crate::load::messages::User;
use crate::load::{
    Idle, KeepAlives, Lister, Load, Op, Unary, Watched, Watchers, http, keys, messages,
};
use crate::procfs::{self, Usage};
use crate::stats::{Failure, Quantiles};
use crate::transport::Protocol;
use crate::transport::http1;
use crate::transport::http2::Method;
use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

/// Connections and clients used to fill a store.
const FILL_CONNECTIONS: u32 = 8;
const FILL_CLIENTS: u32 = 256;
/// The same for the v2 API, where each client has a connection of its own.
const FILL_CLIENTS_V2: u32 = 64;

pub(crate) const KUBERNETES: &str = "kubernetes";

/// The kind of requests.
#[derive(Debug, Clone, Copy, PartialEq, clap::Subcommand)]
pub enum Workload {
    /// Put random keys
    Put,
    /// Read single random keys
    Range {
        /// Read the member's own state instead of the cluster's
        #[arg(long)]
        serializable: bool,
    },
    /// Read all 1000 keys of a random prefix
    RangePrefix {
        /// Read the member's own state instead of the cluster's
        #[arg(long)]
        serializable: bool,
    },
    /// Read pages: 1000 keys from a random one on, in a range without an end
    Page,
    /// Update random keys as Kubernetes does: put if the mod_revision is as last seen, else read
    Txn,
    /// Put random keys in transactions without a comparison, as etcd's `benchmark txn-put`
    TxnPut,
    /// Simulate the storage load of a Kubernetes cluster; compacts the whole store
    Kubernetes(Simulation),
    /// Let all clients compare and swap one key; the time counts until a client succeeds
    Swap,
    /// Read and put random keys
    Mixed {
        /// How many of 100 requests read
        #[arg(long, default_value_t = 90, value_parser = clap::value_parser!(u8).range(0..=100))]
        read_percent: u8,
    },
    /// Put keys under watchers and measure the time to the events
    Watch {
        /// Number of watchers, each on a stream of its own
        #[arg(long, default_value_t = 100)]
        watchers: u32,
        /// Connections of the watchers (those of the puts are --connections)
        #[arg(long, default_value_t = 10)]
        watch_connections: u32,
        /// Keys to watch
        #[arg(long, value_enum, default_value_t = Watched::Prefix)]
        watched: Watched,
    },
    /// Grant leases
    LeaseGrant {
        /// Time to live of each lease, in seconds
        #[arg(long = "ttl", default_value_t = 600)]
        ttl_s: i64,
    },
    /// Keep leases alive
    #[command(name = "lease-keepalive")]
    LeaseKeepAlive {
        /// Number of leases, granted first
        #[arg(long, default_value_t = 1000)]
        leases: u32,
    },
    /// Let leases end, and measure the time from their end to the event for a watcher; --clients is
    /// the number of leases
    LeaseExpiry {
        /// Time to live of each lease, in seconds
        #[arg(long = "ttl", default_value_t = 3)]
        ttl_s: i64,
    },
    /// Put every key once, in order
    Preload,
    /// Hold connections that ask nothing, and show what they cost the server
    Idle,
    /// Get random keys through the v2 API; each client has a connection of its own
    V2Get,
    /// Set random keys through the v2 API; each client has a connection of its own
    V2Set,
    /// Read random keys through the JSON gateway; each client has a connection of its own
    JsonRange,
    /// Put random keys through the JSON gateway; each client has a connection of its own
    JsonPut,
    /// Log in as --user, with a new request each time
    Login,
    /// Put random keys while another client reads all keys, again and again
    PutBesideList,
}

impl Workload {
    /// The name in reports and on the command line.
    pub fn name(&self) -> &'static str {
        match self {
            Workload::Put => "put",
            Workload::Range {
                serializable: false,
            } => "range",
            Workload::Range { serializable: true } => "range-serializable",
            Workload::RangePrefix {
                serializable: false,
            } => "range-prefix",
            Workload::RangePrefix { serializable: true } => "range-prefix-serializable",
            Workload::Page => "page",
            Workload::Txn => "txn",
            Workload::TxnPut => "txn-put",
            Workload::Kubernetes { .. } => KUBERNETES,
            Workload::Swap => "swap",
            Workload::Mixed { .. } => "mixed",
            Workload::Watch { .. } => "watch",
            Workload::LeaseGrant { .. } => "lease-grant",
            Workload::LeaseKeepAlive { .. } => "lease-keepalive",
            Workload::LeaseExpiry { .. } => "lease-expiry",
            Workload::Preload => "preload",
            Workload::Idle => "idle",
            Workload::V2Get => "v2-get",
            Workload::V2Set => "v2-set",
            Workload::JsonRange => "json-range",
            Workload::JsonPut => "json-put",
            Workload::Login => "login",
            Workload::PutBesideList => "put-beside-list",
        }
    }

    /// The requests of a load over HTTP/1.1; `None` for all others.
    pub fn http(&self) -> Option<http::Op> {
        match self {
            Workload::V2Get => Some(http::Op::Get),
            Workload::V2Set => Some(http::Op::Set),
            Workload::JsonRange => Some(http::Op::JsonRange),
            Workload::JsonPut => Some(http::Op::JsonPut),
            _ => None,
        }
    }

    /// Whether the load uses the v2 API.
    pub fn is_v2(&self) -> bool {
        matches!(self, Workload::V2Get | Workload::V2Set)
    }

    fn reads_existing_keys(&self) -> bool {
        matches!(
            self,
            Workload::Range { .. }
                | Workload::RangePrefix { .. }
                | Workload::Page
                | Workload::Txn
                | Workload::Mixed { .. }
                | Workload::JsonRange
        )
    }

    /// The watchers beside the clients: their number, their connections, and what they watch.
    fn watchers(&self) -> Option<(u32, u32, Watched)> {
        match *self {
            Workload::Watch {
                watchers,
                watch_connections: connections,
                watched,
            } => Some((watchers, connections, watched)),
            _ => None,
        }
    }

    fn op(&self) -> Op {
        match *self {
            Workload::Range { serializable } => Op::Get { serializable },
            Workload::RangePrefix { serializable } => Op::GetPrefix { serializable },
            Workload::Page => Op::Page,
            Workload::Txn => Op::Txn,
            Workload::TxnPut => Op::TxnPut,
            Workload::Swap => Op::Swap,
            Workload::Mixed { read_percent } => Op::Mixed { read_percent },
            Workload::Watch { .. } => Op::PutStamped,
            Workload::LeaseGrant { ttl_s } => Op::LeaseGrant { ttl_s },
            _ => Op::Put,
        }
    }
}

/// Number of clients, duration, keys and server of a run.
#[derive(Debug, Clone)]
pub struct Options {
    /// The server.
    pub target: Target,
    /// Clients of the closed loop; they share the connections.
    pub clients: u32,
    /// Connections.
    pub connections: u32,
    /// Generator threads.
    pub threads: usize,
    /// Requests per second; makes it an open loop.
    pub rate: Option<f64>,
    /// Warm-up time, not measured.
    pub warmup: Duration,
    /// Measured time.
    pub measure: Duration,
    /// The keys.
    pub keys: Keyspace,
    /// Bytes of a value.
    pub value_bytes: usize,
    /// What the values hold.
    pub content: Content,
    /// Start of all random choices.
    pub seed: u64,
    /// The server's processes, whose CPU and memory are reported.
    pub pids: Vec<u32>,
    /// Whether to put missing keys first.
    pub fill: bool,
    /// The user that [`Workload::Login`] logs in.
    pub user: Option<User>,
}

impl Options {
    /// A closed-loop plan for `loads`.
    pub(crate) fn plan<C>(&self, loads: Vec<Box<dyn Load<C>>>) -> Plan<C> {
        Plan {
            target: self.target.clone(),
            loads,
            open: Vec::new(),
            rate: None,
            send_interval: Duration::ZERO,
            has_random_arrivals: false,
            threads: self.threads,
            until: Until::Elapsed {
                warmup: self.warmup,
                measure: self.measure,
            },
            keys: self.keys,
            value_bytes: self.value_bytes,
            content: self.content,
            seed: self.seed,
            mod_revisions: Vec::new(),
            verify: false,
            drain: engine::DRAIN,
        }
    }
}

/// The results of a run. The unit of a time is the end of its name.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Report {
    /// [`Workload::name`].
    pub workload: String,
    /// Clients; 0 in an open loop.
    pub clients: u32,
    /// Connections.
    pub connections: u32,
    /// Requested rate per second, in an open loop.
    pub rate: Option<f64>,
    /// Measured time.
    pub seconds: f64,
    /// Operations completed in the measured time.
    pub ops: u64,
    /// Operations per second.
    pub ops_per_s: f64,
    /// Watch events received.
    pub events: u64,
    /// Watch events per second.
    pub events_per_s: f64,
    /// Bytes of answers, per second.
    pub bytes_per_s: f64,
    /// Latency of operations, us.
    pub latency_us: Option<Quantiles>,
    /// Time from a put's send to its event, us. For leases: from their end to the event.
    pub event_latency_us: Option<Quantiles>,
    /// Longest time without an answer, ms.
    pub gap_ms_max: f64,
    /// Transactions whose comparison failed.
    pub conflicts: u64,
    /// Bytes of the keys and values in all puts over gRPC, those of the warm-up included.
    #[serde(default)]
    pub put_bytes: u64,
    /// Errors by code.
    pub errors: BTreeMap<String, Failure>,
    /// CPU time of the server in the measured time, seconds.
    pub server_cpu_s: Option<f64>,
    /// The server's memory after the run.
    pub server_memory: Option<Usage>,
    /// The server's memory before the connections were made.
    pub server_memory_before: Option<Usage>,
    /// Cores used meanwhile by processes other than the server and the generator. Above a few
    /// tenths, they distort the results.
    pub others_cores: Option<f64>,
    /// CPU time of the generator in the measured time, seconds.
    pub generator_cpu_s: f64,
}

impl Report {
    /// Adds an error that occurred outside the event loop.
    pub fn fail(&mut self, code: &str, example: &str) {
        let example = example.to_owned();
        self.errors
            .insert(code.into(), Failure { count: 1, example });
    }

    /// Whether there were no errors, and something to measure.
    pub fn succeeded(&self) -> bool {
        let silent = match self.workload.as_str() {
            "idle" => false,
            "watch" | "lease-expiry" | KUBERNETES => self.events == 0,
            _ => self.ops == 0,
        };
        self.errors.is_empty() && !silent
    }

    /// Whether the events are the work that counts. In Kubernetes' load the updates are.
    pub fn counts_events(&self) -> bool {
        self.events > 0 && self.workload != KUBERNETES
    }

    /// Converts CPU seconds to microseconds for each of [`Report::units`].
    pub fn micros_each(&self, cpu_s: f64) -> f64 {
        cpu_s * 1e6 / self.units().max(1) as f64
    }

    /// Number of operations or, if they count, of events. CPU time is divided by it.
    pub fn units(&self) -> u64 {
        if self.counts_events() {
            self.events
        } else {
            self.ops
        }
    }
}

/// Prepares the store, runs the workload and reports.
pub fn run(workload: Workload, options: &Options) -> Result<Report> {
    check(workload, options)?;
    if let Workload::Kubernetes(simulation) = workload {
        let loaded = if options.fill { 0 } else { simulation.nodes };
        kubernetes::resize(&options.target, loaded, simulation.nodes)?;
        return simulation.run(options);
    }
    if workload.reads_existing_keys() && options.fill && !filled(options)? {
        eprintln!("filling {} keys first", options.keys.count);
        fill(options)?;
    }
    if workload == Workload::V2Get && options.fill {
        eprintln!("setting {} keys first", options.keys.count);
        fill_v2(options)?;
    }
    let before = memory(options)?;
    let mut report = match workload.http() {
        Some(op) => measure(plan_http(op, options), &options.pids)?,
        None => measure(plan(workload, options)?, &options.pids)?,
    };
    report.workload = workload.name().into();
    report.clients = if options.rate.is_some() {
        0
    } else {
        options.clients
    };
    report.connections = if workload.http().is_some() {
        options.clients
    } else {
        options.connections
    };
    report.rate = options.rate;
    report.server_memory_before = before;
    Ok(report)
}

/// Puts every key once, as fast as a closed loop can.
pub fn fill(options: &Options) -> Result<Report> {
    let options = Options {
        clients: FILL_CLIENTS,
        connections: FILL_CONNECTIONS,
        rate: None,
        ..options.clone()
    };
    let report = measure(plan(Workload::Preload, &options)?, &options.pids)?;
    ensure!(
        report.errors.is_empty(),
        "filling failed: {:?}",
        report.errors
    );
    Ok(Report {
        workload: Workload::Preload.name().to_owned(),
        clients: options.clients,
        connections: options.connections,
        ..report
    })
}

/// Sets every key once through the v2 API. Its keys are not those of [`fill`].
pub fn fill_v2(options: &Options) -> Result<()> {
    let options = Options {
        clients: FILL_CLIENTS_V2,
        ..options.clone()
    };
    let plan = Plan {
        until: Until::Done,
        ..plan_http(http::Op::SetEach(0..options.keys.count), &options)
    };
    let report = measure(plan, &options.pids)?;
    ensure!(
        report.errors.is_empty(),
        "setting keys through the v2 API failed (etcd needs --enable-v2): {:?}",
        report.errors
    );
    Ok(())
}

/// Runs a plan and makes a report of its measurements, without a name.
pub fn measure<C: Protocol + 'static>(plan: Plan<C>, pids: &[u32]) -> Result<Report> {
    measure_during(plan, pids, || Ok(()))
}

/// Like [`measure`], and calls `action` when the measurement begins. With [`Until::Told`], the run
/// ends when it returns.
pub fn measure_during<C: Protocol + 'static>(
    plan: Plan<C>,
    pids: &[u32],
    mut action: impl FnMut() -> Result<()>,
) -> Result<Report> {
    let (mut samples, mut result) = (Vec::new(), Ok(()));
    let outcomes = engine::run(plan, |moment| {
        let (own, all) = (procfs::own_cpu_s(), procfs::machine_cpu_s());
        samples.push(procfs::usage(pids).map(|usage| (usage, own, all)));
        if moment == Moment::Begin {
            result = action();
        }
    })?;
    result?;
    let (first, last) = (samples.remove(0)?, samples.remove(0)?);
    let (cpu, own, all) = (
        last.0.cpu_s - first.0.cpu_s,
        last.1 - first.1,
        last.2 - first.2,
    );
    let mut report = report(&outcomes);
    report.generator_cpu_s = own;
    if !pids.is_empty() {
        report.server_cpu_s = Some(cpu);
        report.others_cores = Some(((all - cpu - own) / report.seconds.max(1e-3)).max(0.0));
        report.server_memory = Some(last.0);
    }
    Ok(report)
}

/// Loads keys in transactions of 100 puts. `put` encodes the PutRequest for an index.
pub fn bulk_load(
    target: &Target,
    indices: Range<u64>,
    put: impl Fn(u64, &mut Vec<u8>) + Sync,
) -> Result<()> {
    const BATCH: u64 = 100;
    const CLIENTS: usize = 4;
    let load = |number| {
        let (mut client, batches) = (client(target)?, indices.clone().step_by(BATCH as usize));
        for first in batches.skip(number).step_by(CLIENTS) {
            client.call(Method::Txn, |out| {
                for index in first..indices.end.min(first + BATCH) {
                    messages::txn_then_put(out, |out| put(index, out));
                }
            })?;
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let threads: [_; CLIENTS] = std::array::from_fn(|number| scope.spawn(move || load(number)));
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().expect("loading does not panic"))
    })
}

/// The current revision, from a linearizable read.
pub fn revision(target: &Target) -> Result<i64> {
    let response = client(target)?.call(Method::Range, |o| messages::range(o, b"x", &[], false))?;
    Ok(messages::header_revision(&response))
}

/// Compacts all history, and waits until it is removed.
pub fn compact(target: &Target) -> Result<()> {
    let revision = revision(target)?;
    client(target)?.call(Method::Compact, |o| messages::compact(o, revision, true))?;
    Ok(())
}

/// The part of a report that comes from the run itself: no name, no data of processes.
pub fn report(outcomes: &Outcomes) -> Report {
    let Outcomes {
        stats,
        conflicts,
        put_bytes,
    } = outcomes;
    let seconds = (stats.window.end.saturating_sub(stats.window.start)) as f64 / 1e9;
    let per_second = |count: u64| {
        if seconds > 0.0 {
            count as f64 / seconds
        } else {
            0.0
        }
    };
    Report {
        seconds,
        ops: stats.ops,
        ops_per_s: per_second(stats.ops),
        events: stats.events,
        events_per_s: per_second(stats.events),
        bytes_per_s: per_second(stats.bytes),
        latency_us: Quantiles::of(&stats.latency),
        event_latency_us: Quantiles::of(&stats.event_latency),
        gap_ms_max: stats.gap_max as f64 / 1e6,
        conflicts: *conflicts,
        put_bytes: *put_bytes,
        errors: stats.errors.clone(),
        ..Report::default()
    }
}

fn check(workload: Workload, options: &Options) -> Result<()> {
    ensure!(options.connections > 0, "--connections must be at least 1");
    ensure!(options.keys.count > 0, "--keys must be at least 1");
    ensure!(
        options.keys.key_bytes >= keys::KEY_BYTES_MIN,
        "--key-size must be at least {}",
        keys::KEY_BYTES_MIN
    );
    ensure!(
        options.rate.is_none_or(|r| r > 0.0),
        "--rate must be above 0"
    );
    if workload.http().is_some() {
        ensure!(options.clients > 0, "--clients must be at least 1");
        ensure!(
            options.rate.is_none(),
            "requests over HTTP/1.1 run as a closed loop: leave out --rate"
        );
        ensure!(
            options.target.token.is_none(),
            "requests over HTTP/1.1 are sent without a user: leave out --user"
        );
        ensure!(
            options.content == Content::Random,
            "requests over HTTP/1.1 have random values: leave out --values"
        );
        ensure!(
            options.value_bytes <= http::VALUE_BYTES_MAX,
            "--value-size must be at most {} over HTTP/1.1",
            http::VALUE_BYTES_MAX
        );
    } else if options.rate.is_none() && workload != Workload::Idle {
        ensure!(
            options.clients >= options.connections,
            "--clients must be at least --connections: a connection without a client does nothing"
        );
    }
    if let Some((_, connections, _)) = workload.watchers() {
        ensure!(connections > 0, "--watch-connections must be at least 1");
        ensure!(
            options.value_bytes >= messages::STAMP_BYTES,
            "watching needs --value-size of at least {}, for the time of the put",
            messages::STAMP_BYTES
        );
    }
    match workload {
        Workload::RangePrefix { .. } | Workload::Page => ensure!(
            options.keys.count >= KEYS_PER_PREFIX,
            "a range of 1000 keys needs --keys of 1000 or more"
        ),
        Workload::Kubernetes(_) => ensure!(
            options.rate.is_none(),
            "--nodes determines the rate: leave out --rate"
        ),
        Workload::LeaseKeepAlive { leases } => {
            ensure!(leases > 0, "--leases must be at least 1");
            ensure!(
                options.rate.is_none(),
                "keepalives run as a closed loop: leave out --rate"
            );
        }
        Workload::Login => ensure!(options.user.is_some(), "a login needs --user"),
        Workload::LeaseExpiry { ttl_s } => {
            ensure!(
                (2..=3600).contains(&ttl_s),
                "--ttl must be from 2 to 3600: servers raise a shorter one"
            );
            ensure!(
                options.rate.is_none(),
                "leases run as a closed loop: leave out --rate"
            );
        }
        Workload::Preload | Workload::Idle => {
            ensure!(options.rate.is_none(), "--rate has no meaning here")
        }
        _ => {}
    }
    Ok(())
}

/// Builds the loads of requests over HTTP/1.1: one connection for each client.
fn plan_http(op: http::Op, options: &Options) -> Plan<http1::Conn> {
    let clients = u64::from(options.clients);
    let load = |i: u64| {
        let own = match &op {
            http::Op::SetEach(keys) => {
                let cut = |i: u64| keys.start + (keys.end - keys.start) * i / clients;
                http::Op::SetEach(cut(i)..cut(i + 1))
            }
            other => other.clone(),
        };
        Box::new(http::Client::new(own)) as Box<dyn Load<http1::Conn>>
    };
    Plan {
        keys: op.keys(options.keys),
        ..options.plan((0..clients).map(load).collect())
    }
}

/// Builds the loads of a workload over gRPC.
pub fn plan(workload: Workload, options: &Options) -> Result<Plan> {
    debug_assert!(workload.http().is_none(), "plan_http builds these");
    let connections = options.connections;
    let share = |total: u32, i: u32| total / connections + u32::from(i < total % connections);
    let clients = |i: u32| {
        if options.rate.is_some() {
            0
        } else {
            share(options.clients, i)
        }
    };
    let mut loads: Vec<Box<dyn Load>> = Vec::new();
    let mut keys = options.keys;
    let mut until = Until::Elapsed {
        warmup: options.warmup,
        measure: options.measure,
    };
    let mut mod_revisions = Vec::new();
    match workload {
        Workload::Idle => loads.extend((0..connections).map(|_| Box::new(Idle) as Box<dyn Load>)),
        Workload::Preload => {
            let cut = |i: u32| keys.count * u64::from(i) / u64::from(connections);
            loads.extend((0..connections).map(|i| {
                Box::new(Unary::new(Op::PutEach(cut(i)..cut(i + 1)), clients(i))) as Box<dyn Load>
            }));
            until = Until::Done;
        }
        Workload::LeaseKeepAlive { leases } => {
            let granted = grant_leases(options, leases)?;
            loads.extend((0..connections).map(|i| {
                let own = granted
                    .iter()
                    .copied()
                    .skip(i as usize)
                    .step_by(connections as usize)
                    .collect::<Vec<_>>();
                let own = if own.is_empty() { granted.clone() } else { own };
                Box::new(KeepAlives::new(own, clients(i))) as Box<dyn Load>
            }));
        }
        Workload::LeaseExpiry { ttl_s } => {
            loads.extend(
                (0..connections)
                    .map(|i| Box::new(LeaseExpiry::new(i, ttl_s, clients(i))) as Box<dyn Load>),
            );
            // Every client sees at least two leases end.
            let least = Duration::from_secs(ttl_s as u64) * 5 / 2;
            until = Until::Elapsed {
                warmup: options.warmup,
                measure: options.measure.max(least),
            };
        }
        _ => {
            let op = match (workload, &options.user) {
                (Workload::Login, Some(user)) => Op::Login(user.clone()),
                _ => workload.op(),
            };
            let load = |i| Box::new(Unary::new(op.clone(), clients(i))) as Box<dyn Load>;
            loads.extend((0..connections).map(load));
        }
    }
    let open = if options.rate.is_some() {
        (0..loads.len()).collect()
    } else {
        Vec::new()
    };
    if workload == Workload::PutBesideList {
        loads.push(Box::new(Lister));
    }
    if let Some((watchers, connections, watched)) = workload.watchers() {
        keys.count = match watched {
            Watched::Prefix => KEYS_PER_PREFIX,
            Watched::OwnKey => u64::from(watchers.max(1)),
        };
        let cut = |i: u32| u64::from(watchers) * u64::from(i) / u64::from(connections);
        loads.extend(
            (0..connections)
                .map(|i| Box::new(Watchers::new(watched, cut(i)..cut(i + 1))) as Box<dyn Load>),
        );
    }
    if workload == Workload::Txn {
        mod_revisions = read_mod_revisions(options)?;
    }
    Ok(Plan {
        open,
        rate: options.rate,
        until,
        keys,
        mod_revisions,
        verify: options.fill && workload.reads_existing_keys(),
        ..options.plan(loads)
    })
}

/// Logs a user in. Returns its token.
pub fn authenticate(target: &Target, user: &User) -> Result<String> {
    let answer = client(target)?.call(Method::Authenticate, |o| messages::authenticate(o, user))?;
    Ok(messages::auth_token(&answer))
}

/// Adds the user `root` with this password, and turns authentication on.
pub fn secure(target: &Target, root: &User) -> Result<()> {
    let mut client = client(target)?;
    client.call(Method::UserAdd, |o| messages::authenticate(o, root))?;
    client.call(Method::UserGrantRole, |o| {
        messages::user_grant_role(o, root, "root")
    })?;
    client.call(Method::AuthEnable, |_| {})?;
    Ok(())
}

/// A blocking client of the first endpoint.
pub fn client(target: &Target) -> Result<Client> {
    Client::connect(
        &target.endpoints[0],
        target.token.as_deref(),
        Duration::from_secs(600),
    )
}

fn memory(options: &Options) -> Result<Option<Usage>> {
    if options.pids.is_empty() {
        Ok(None)
    } else {
        procfs::usage(&options.pids).map(Some)
    }
}

/// Whether exactly the keys of the load exist in their range.
pub(crate) fn filled(options: &Options) -> Result<bool> {
    let (mut first, mut end) = (Vec::new(), Vec::new());
    options.keys.key(0, &mut first);
    options.keys.key(options.keys.count - 1, &mut end);
    end.push(0);
    let count =
        client(&options.target)?.call(Method::Range, |o| messages::range_count(o, &first, &end))?;
    Ok(messages::range_total(&count) == options.keys.count as i64)
}

/// Grants the leases that a run keeps alive.
fn grant_leases(options: &Options, count: u32) -> Result<Vec<i64>> {
    const TTL_S: i64 = 3600;
    let mut client = client(&options.target)?;
    let mut ids = Vec::new();
    for _ in 0..count {
        let id = messages::lease_id(
            &client.call(Method::LeaseGrant, |o| messages::lease_grant(o, TTL_S))?,
        );
        if id == 0 {
            bail!("the server granted a lease without an id");
        }
        ids.push(id);
    }
    Ok(ids)
}

/// Reads the mod_revision of every key, so that the transactions of the run compare with the right
/// value from the start.
fn read_mod_revisions(options: &Options) -> Result<Vec<i64>> {
    let mut client = client(&options.target)?;
    let mut revisions = vec![0; options.keys.count as usize];
    let mut prefix = Vec::new();
    for thousand in 0..options.keys.count.div_ceil(KEYS_PER_PREFIX) {
        options.keys.prefix(thousand, &mut prefix);
        let answer = client
            .call(Method::Range, |o| {
                messages::range_keys_only(o, &prefix, &prefix_end(&prefix))
            })
            .context("reading the keys' revisions")?;
        messages::range_mod_revisions(&answer, |key, revision| {
            if let Some(slot) = keys::index_of(key).and_then(|i| revisions.get_mut(i as usize)) {
                *slot = revision;
            }
        });
    }
    Ok(revisions)
}
