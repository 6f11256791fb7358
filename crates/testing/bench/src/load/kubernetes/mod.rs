//! A simulation of the storage load of a Kubernetes cluster, at a fixed rate for each node.
//!
//! This module loads the objects, and lists and compacts them during a run. [`traffic`] has the
//! writes and watches. The requests follow Kubernetes'
//! `staging/src/k8s.io/apiserver/pkg/storage/etcd3/{store,compact,lease_manager}.go`.

mod traffic;

use super::keys::{self, KEYS_PER_PREFIX, Keyspace, Random};
use super::{Load, messages, objects};
use crate::engine::{Client, Plan, Target, Until};
use crate::transport::http2::Method;
use crate::workload::{self, Options, Report};
use anyhow::{Result, ensure};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use traffic::{Traffic, Watcher, Writer};

/// A server sustains the load only if its p99 write latency is below this limit.
pub const LATENCY_LIMIT: Duration = Duration::from_millis(100);
/// A watcher has fallen behind if an event arrives this long after its write was scheduled.
pub const LAG_LIMIT: Duration = Duration::from_secs(1);

/// Every pod is listed once in this period.
const RELIST: Duration = Duration::from_secs(300);
/// The default page size of Kubernetes' clients.
const PAGE: u64 = 500;
const EVENT_TTL_S: i64 = 3600;
const EVENTS_PER_LEASE: u64 = 1000;
/// Key numbers reserved for each resource.
const SPAN: u64 = 1_000_000_000;
const KEYS: Keyspace = Keyspace {
    count: 5 * SPAN,
    key_bytes: 64,
};
const POLL: Duration = Duration::from_millis(20);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Resource {
    Lease,
    Node,
    Pod,
    Event,
}

impl Resource {
    const ALL: [Resource; 4] = [Self::Lease, Self::Node, Self::Pod, Self::Event];

    fn count(self, nodes: u64) -> u64 {
        nodes
            * match self {
                Self::Lease | Self::Node => 1,
                Self::Pod => 2,
                Self::Event => 4,
            }
    }

    fn bytes(self) -> usize {
        match self {
            Self::Lease | Self::Event => 500,
            Self::Node | Self::Pod => 4_000,
        }
    }

    /// Writes per second and node. 130,000 nodes replace 1,000 pods per second.
    fn rate(self) -> f64 {
        match self {
            Self::Lease => 1.0 / 10.0,
            Self::Node => 1.0 / 300.0,
            Self::Pod => traffic::POD_WRITES as f64 / 130.0,
            Self::Event => 1.0 / 130.0,
        }
    }

    fn key(self, index: u64) -> Vec<u8> {
        let mut key = Vec::with_capacity(KEYS.key_bytes);
        KEYS.key((self as u64 + 1) * SPAN + index, &mut key);
        key
    }
}

/// The parameters of a run.
#[derive(Debug, Clone, Copy, PartialEq, clap::Args)]
pub struct Simulation {
    /// Simulated nodes, which determine the request rate and the stored objects
    #[arg(long, default_value_t = 130_000)]
    #[arg(value_parser = clap::value_parser!(u64).range(100..=10_000_000))]
    pub nodes: u64,
    /// Seconds between compactions; a run lasts at least 2.5 periods
    #[arg(long, default_value = "36", value_parser = crate::args::seconds)]
    pub compact_every: Duration,
    /// Whether to stop with an error as soon as the server clearly misses the limits.
    #[arg(skip)]
    pub abort_early: bool,
}

/// Whether a run had no errors and stayed within [`LATENCY_LIMIT`] and [`LAG_LIMIT`].
pub fn is_sustained(report: &Report) -> bool {
    report.succeeded()
        && report
            .latency_us
            .is_some_and(|q| q.p99 < LATENCY_LIMIT.as_micros() as f64)
        && report
            .event_latency_us
            .is_some_and(|q| q.max < LAG_LIMIT.as_micros() as f64)
}

/// Changes a store that holds the objects of `from` nodes to hold those of `to` nodes.
pub fn resize(target: &Target, from: u64, to: u64) -> Result<()> {
    let mut client = workload::client(target)?;
    for resource in Resource::ALL {
        let (first, end) = (resource.key(resource.count(to)), resource.key(SPAN));
        client.call(Method::DeleteRange, |o| messages::delete(o, &first, &end))?;
    }
    if from > to {
        workload::compact(target)?;
    }
    // `run` writes the Lease objects.
    for resource in [Resource::Event, Resource::Node, Resource::Pod] {
        create(target, resource, resource.count(from)..resource.count(to))?;
    }
    Ok(())
}

fn create(target: &Target, resource: Resource, indices: Range<u64>) -> Result<()> {
    let (mut client, mut leases) = (workload::client(target)?, Vec::new());
    if resource == Resource::Event {
        for _ in indices.clone().step_by(EVENTS_PER_LEASE as usize) {
            leases.push(grant(&mut client)?);
        }
    }
    workload::bulk_load(target, indices.clone(), |index, out| {
        let mut value = Vec::new();
        objects::write(resource.bytes(), &mut Random::new(index), &mut value);
        let lease = leases.get(((index - indices.start) / EVENTS_PER_LEASE) as usize);
        messages::put_with_lease(out, &resource.key(index), &value, *lease.unwrap_or(&0));
    })
}

fn grant(client: &mut Client) -> Result<i64> {
    let response = client.call(Method::LeaseGrant, |o| {
        messages::lease_grant(o, EVENT_TTL_S)
    })?;
    Ok(messages::lease_id(&response))
}

/// Reads the mod_revision of each object; 0 for a missing one.
fn revisions(client: &mut Client, resource: Resource, nodes: u64) -> Result<Vec<i64>> {
    const BATCH: u64 = 10_000;
    let count = resource.count(nodes);
    let mut revisions = vec![0; count as usize];
    for first in (0..count).step_by(BATCH as usize) {
        let (first, end) = (resource.key(first), resource.key(first + BATCH));
        let response = client.call(Method::Range, |o| {
            messages::range_keys_only(o, &first, &end)
        })?;
        messages::range_mod_revisions(&response, |key, revision| {
            let index = keys::index_of(key).map(|index| (index % SPAN) as usize);
            if let Some(slot) = index.and_then(|index| revisions.get_mut(index)) {
                *slot = revision;
            }
        });
    }
    Ok(revisions)
}

impl Simulation {
    /// Writes per second.
    pub fn rate(&self) -> f64 {
        Resource::ALL.map(Resource::rate).iter().sum::<f64>() * self.nodes as f64
    }

    /// Runs the load until two compactions have finished, with one API server for each endpoint.
    /// [`resize`] must have prepared the store.
    pub fn run(&self, options: &Options) -> Result<Report> {
        let target = &options.target;
        // In a live cluster, no Lease object is older than ten seconds.
        create(target, Resource::Lease, 0..self.nodes)?;
        let servers = target.endpoints.len();
        let traffic = Arc::new(Mutex::new(self.traffic(target)?));
        let writers = (0..servers).map(|_| Box::new(Writer(traffic.clone())) as Box<dyn Load>);
        let watchers =
            (0..servers).map(|_| Box::new(Watcher::new(traffic.clone())) as Box<dyn Load>);
        let plan = Plan {
            open: (0..servers).collect(),
            rate: Some(self.rate()),
            // A wake-up for each request would take much of a core from the server.
            send_interval: Duration::from_millis(1),
            threads: 1,
            until: Until::Told,
            ..options.plan(writers.chain(watchers).collect())
        };
        let background = Background {
            target,
            stop: AtomicBool::new(false),
            listing: Mutex::new(()),
        };
        let planned = self.rate() * self.compact_every.as_secs_f64() * 2.5;
        std::thread::scope(|scope| {
            let (mut threads, mut overload) = (Vec::new(), None);
            let mut report = workload::measure_during(plan, &options.pids, || {
                threads.push(scope.spawn(|| background.compact_twice(self.compact_every)));
                threads.push(scope.spawn(|| background.list(Resource::Pod.count(self.nodes))));
                while overload.is_none() && !threads.iter().any(|thread| thread.is_finished()) {
                    std::thread::sleep(POLL);
                    overload = traffic::lock(&traffic)
                        .overload(planned)
                        .filter(|_| self.abort_early);
                }
                background.stop.store(true, Ordering::Relaxed);
                Ok(())
            })?;
            for thread in threads {
                if let Err(error) = thread.join().expect("the thread does not panic") {
                    report.fail("list or compaction", &format!("{error:#}"));
                }
            }
            if let Some(reason) = overload {
                report.fail("aborted", reason);
            }
            report.workload = workload::KUBERNETES.into();
            (report.rate, report.connections) = (Some(self.rate()), 2 * servers as u32);
            Ok(report)
        })
    }

    fn traffic(&self, target: &Target) -> Result<Traffic> {
        let mut client = workload::client(target)?;
        let known = [Resource::Lease, Resource::Node, Resource::Pod]
            .map(|resource| revisions(&mut client, resource, self.nodes));
        let known = known.into_iter().collect::<Result<_>>()?;
        let lease = grant(&mut client)?;
        // A member that is still applying the setup would send its watchers extra events.
        for endpoint in &target.endpoints {
            workload::revision(&Target {
                endpoints: vec![endpoint.clone()],
                ..target.clone()
            })?;
        }
        Ok(Traffic::new(
            self.nodes,
            target.endpoints.len(),
            known,
            lease,
        ))
    }
}

/// The infrequent requests, which use blocking clients.
struct Background<'a> {
    target: &'a Target,
    stop: AtomicBool,
    /// Held during a list, so that a compaction cannot remove the revision that it reads.
    listing: Mutex<()>,
}

impl Background<'_> {
    /// Returns false if the run has stopped.
    fn sleep_until(&self, deadline: Instant) -> bool {
        while !self.stop.load(Ordering::Relaxed) {
            match deadline.checked_duration_since(Instant::now()) {
                Some(left) => std::thread::sleep(left.min(POLL)),
                None => return true,
            }
        }
        false
    }

    /// Each compaction keeps the last quarter of a period.
    fn compact_twice(&self, period: Duration) -> Result<()> {
        let (mut client, start) = (workload::client(self.target)?, Instant::now());
        for number in 1..=2 {
            self.sleep_until(start + period * number - period / 4);
            let marker = client.call(Method::Put, |o| messages::put(o, b"/bench/compact", b""))?;
            if !self.sleep_until(Instant::now() + period / 4) {
                break;
            }
            drop(self.listing.lock());
            let revision = messages::header_revision(&marker);
            client.call(Method::Compact, |o| messages::compact(o, revision, true))?;
        }
        self.sleep_until(start + period * 5 / 2);
        Ok(())
    }

    /// Lists random namespaces of 1,000 pods in pages, each list at one revision.
    fn list(&self, pods: u64) -> Result<()> {
        let (mut client, mut random) = (workload::client(self.target)?, Random::new(pods));
        let (namespaces, mut due) = (pods.div_ceil(KEYS_PER_PREFIX), Instant::now());
        while self.sleep_until(due) {
            due += RELIST / namespaces as u32;
            let _listing = self.listing.lock();
            let first = random.below(namespaces) * KEYS_PER_PREFIX;
            let [mut key, end] = [first, first + KEYS_PER_PREFIX].map(|i| Resource::Pod.key(i));
            let (mut revision, mut missing, mut has_more) = (0, 0, true);
            while has_more {
                let page = client.call(Method::Range, |o| {
                    messages::range_page_at(o, &key, &end, PAGE, revision)
                })?;
                if revision == 0 {
                    (revision, missing) = (
                        messages::header_revision(&page),
                        messages::range_total(&page),
                    );
                }
                messages::range_mod_revisions(&page, |last, _| key = [last, b"\0"].concat());
                let count = messages::range_kvs(&page) as i64;
                missing -= count;
                has_more = count > 0 && missing >= 0 && messages::range_more(&page);
            }
            ensure!(missing == 0, "the pages of a list lack {missing} keys");
        }
        Ok(())
    }
}
