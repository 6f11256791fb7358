//! A workload as named by the user: its preparation, its loads and connections, and the report of a
//! run.

use crate::engine::{self, Client, Moment, Outcomes, Plan, Target, Until};
use crate::load::keys::{Content, KEYS_PER_PREFIX, Keyspace, prefix_end};
use crate::load::kubernetes::ApiServer;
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
use std::time::Duration;

/// Connections and clients used to fill a store.
const FILL_CONNECTIONS: u32 = 8;
const FILL_CLIENTS: u32 = 256;
/// The same for the v2 API, where each client has a connection of its own.
const FILL_CLIENTS_V2: u32 = 64;

const KUBERNETES: &str = "kubernetes";

/// The kind of requests.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Workload {
    /// Puts of random keys.
    Put,
    /// Reads of one random key each.
    Range {
        /// Read the member's own state, without asking the leader.
        serializable: bool,
    },
    /// Reads of all 1000 keys of a random prefix.
    RangePrefix {
        /// Read the member's own state, without asking the leader.
        serializable: bool,
    },
    /// Reads of 1000 keys from a random one on, in a range without an end.
    Page,
    /// Kubernetes' update transactions.
    Txn,
    /// Transactions of one put, without a comparison.
    TxnPut,
    /// Kubernetes' updates under watchers, with lists and compactions.
    Kubernetes {
        /// Number of watchers. They share out the prefixes.
        watchers: u32,
        /// Connections that they share.
        connections: u32,
        /// Time between compactions. The first one is sent when the measurement begins.
        compact_every: Duration,
    },
    /// Changes of one key by all clients: each compares and swaps until it succeeds.
    Swap,
    /// Reads and puts.
    Mixed {
        /// Share of requests that read, in percent.
        read_percent: u8,
    },
    /// Puts under watchers.
    Watch {
        /// Number of watchers.
        watchers: u32,
        /// Connections that they share.
        connections: u32,
        /// Whether all watch the same prefix, or each its own key.
        watched: Watched,
    },
    /// Lease grants.
    LeaseGrant {
        /// Time to live, seconds.
        ttl_s: i64,
    },
    /// Keepalives of existing leases.
    LeaseKeepAlive {
        /// Number of leases.
        leases: u32,
    },
    /// Leases that end by themselves, each with a key under a watcher.
    LeaseExpiry {
        /// Time to live, seconds.
        ttl_s: i64,
    },
    /// Puts of every key once, in order.
    Preload,
    /// Connections without any request.
    Idle,
    /// Reads of random keys through the v2 API.
    V2Get,
    /// Sets of random keys through the v2 API.
    V2Set,
    /// Reads of random keys through the JSON gateway.
    JsonRange,
    /// Puts of random keys through the JSON gateway.
    JsonPut,
    /// Logins of [`Options::user`].
    Login,
    /// Puts while another client reads all keys, again and again.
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
                | Workload::Kubernetes { .. }
                | Workload::Mixed { .. }
                | Workload::JsonRange
        )
    }

    /// The watchers beside the clients: their number, their connections, and what they watch.
    fn watchers(&self) -> Option<(u32, u32, Watched)> {
        match *self {
            Workload::Watch {
                watchers,
                connections,
                watched,
            } => Some((watchers, connections, watched)),
            Workload::Kubernetes {
                watchers,
                connections,
                ..
            } => Some((watchers, connections, Watched::Resources)),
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
            Workload::Kubernetes { .. } => Op::TxnStamped,
            Workload::Swap => Op::Swap,
            Workload::Mixed { read_percent } => Op::Mixed { read_percent },
            Workload::Watch { .. } => Op::PutStamped,
            Workload::LeaseGrant { ttl_s } => Op::LeaseGrant { ttl_s },
            Workload::Put
            | Workload::LeaseKeepAlive { .. }
            | Workload::LeaseExpiry { .. }
            | Workload::Preload
            | Workload::Idle
            | Workload::V2Get
            | Workload::V2Set
            | Workload::JsonRange
            | Workload::JsonPut
            | Workload::Login
            | Workload::PutBesideList => Op::Put,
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
    /// The same per operation (per event under watchers), us.
    pub server_cpu_us_per_op: Option<f64>,
    /// The server's memory after the run.
    pub server_memory: Option<Usage>,
    /// The server's memory before the connections were made.
    pub server_memory_before: Option<Usage>,
    /// Cores used meanwhile by processes other than the server and the generator. Above a few
    /// tenths, they distort the results.
    pub others_cores: Option<f64>,
    /// The generator's own CPU per operation (per event under watchers), us.
    pub generator_cpu_us_per_op: f64,
}

impl Report {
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
        Some(op) => measure_as(workload.name(), plan_http(op, options), &options.pids)?,
        None => measure_as(workload.name(), plan(workload, options)?, &options.pids)?,
    };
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
    measure_as("", plan, pids)
}

fn measure_as<C: Protocol + 'static>(name: &str, plan: Plan<C>, pids: &[u32]) -> Result<Report> {
    let mut samples = Vec::new();
    let outcomes = engine::run(plan, |_: Moment| {
        samples.push((
            procfs::usage(pids),
            [procfs::own_cpu_s(), procfs::machine_cpu_s()],
        ))
    })?;
    let passed =
        |i: usize| samples.last().map_or(0.0, |s| s.1[i]) - samples.first().map_or(0.0, |s| s.1[i]);
    let (own, all) = (passed(0), passed(1));
    let mut usages = Vec::new();
    for (usage, _) in samples {
        usages.push(usage?);
    }
    let mut report = report(&outcomes);
    report.workload = name.to_owned();
    let units = report.units().max(1) as f64;
    report.generator_cpu_us_per_op = own * 1e6 / units;
    if let (false, [first, .., last]) = (pids.is_empty(), &usages[..]) {
        let cpu = last.cpu_s - first.cpu_s;
        report.server_cpu_s = Some(cpu);
        report.others_cores = Some(((all - cpu - own) / report.seconds.max(1e-3)).max(0.0));
        report.server_cpu_us_per_op = Some(cpu * 1e6 / units);
        report.server_memory = Some(*last);
    }
    Ok(report)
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
        Workload::Kubernetes { .. } => ensure!(
            options.keys.count.is_multiple_of(KEYS_PER_PREFIX),
            "--keys must be a multiple of 1000: each thousand is one kind of resource"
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
        target: options.target.clone(),
        loads: (0..clients).map(load).collect(),
        open: Vec::new(),
        rate: None,
        threads: options.threads,
        until: Until::Elapsed {
            warmup: options.warmup,
            measure: options.measure,
        },
        keys: op.keys(options.keys),
        value_bytes: options.value_bytes,
        content: options.content,
        seed: options.seed,
        mod_revisions: Vec::new(),
        verify: false,
        drain: engine::DRAIN,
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
        Workload::Kubernetes { compact_every, .. } => {
            let period = |i| (i == 0).then_some(compact_every.as_nanos() as engine::Nanos);
            let load = |i| Box::new(ApiServer::new(clients(i), period(i))) as Box<dyn Load>;
            loads.extend((0..connections).map(load));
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
            Watched::Resources => keys.count,
        };
        let cut = |i: u32| u64::from(watchers) * u64::from(i) / u64::from(connections);
        loads.extend(
            (0..connections)
                .map(|i| Box::new(Watchers::new(watched, cut(i)..cut(i + 1))) as Box<dyn Load>),
        );
    }
    if matches!(workload, Workload::Txn | Workload::Kubernetes { .. }) {
        mod_revisions = read_mod_revisions(options)?;
    }
    Ok(Plan {
        target: options.target.clone(),
        loads,
        open,
        rate: options.rate,
        threads: options.threads,
        until,
        keys,
        value_bytes: options.value_bytes,
        content: options.content,
        seed: options.seed,
        mod_revisions,
        verify: options.fill && workload.reads_existing_keys(),
        drain: engine::DRAIN,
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
