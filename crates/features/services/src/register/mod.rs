//! Registers the instances of a host.
//!
//! ```text
//! registrations --check--> Instances --reconcile--> writes, one lease for each TTL
//!                                          ^
//!                              observed keys <--- watch
//! ```
//!
//! Start with [`Registrar`] for one instance, or [`check_forever`] and [`Publisher`] for several.

mod check;
mod health;
mod leases;
mod observed;
mod orphans;
mod presence;
mod publisher;
pub(crate) mod reconcile;
mod registration;
mod relay;
mod remedy;
mod report;
mod slot;
mod transaction;
mod withdrawals;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use hosts::{Activity, HostId};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::alias::Alias;
use crate::counters::Counters;
use crate::follow::{CALL_MAX, Source, is_refusal, reason};
use crate::layout::Prefixes;
use crate::problems::Problems;
use crate::value::Instance;
use check::Failure;
use health::{Health, Rules, Verdict};
pub(crate) use leases::LeaseIds;
pub use publisher::Publisher;
pub use registration::{FIELDS, Field, Registration};
pub use relay::{AgentSocket, Relay};
pub(crate) use report::Reports;
pub(crate) use withdrawals::Withdrawals;

/// If its first result takes longer, an instance is published without one, before its key expires.
const FIRST_RESULT_MAX: Duration = Duration::from_millis(250);
/// Time for the checks of an agent that stops.
const LAST_CHECK_MAX: Duration = Duration::from_secs(1);
const STARTING: &str = "it is starting";
const CHECKING: &str = "its first check is still running";

/// The instances that a host wants to have registered, by preferred key.
#[derive(Clone, Debug, Default)]
pub struct Instances {
    by_key: BTreeMap<String, Desired>,
    /// The keys without a verdict. Each stays passing if it was before, at the same address.
    undecided: BTreeSet<String>,
    /// `SERVICE/ID` of each.
    names: BTreeMap<String, String>,
    /// The keys of an agent's files that are not here yet. `None` until it has read those.
    awaited: Option<BTreeSet<String>>,
    /// The host's address, or nothing.
    pub(crate) address: String,
    pub(crate) activity: Activity,
    /// Counts the changes of `by_key`.
    pub(crate) generation: u64,
}

/// What an agent shares with its publisher, which may run on another thread.
#[derive(Clone)]
pub struct AgentLink {
    /// `None`: it writes no record, and its instances name no host.
    pub(crate) host: Option<HostId>,
    /// The same for all processes that use one data directory during one boot.
    pub(crate) run: String,
    pub(crate) leases: watch::Sender<LeaseIds>,
    /// At first, those of the previous process.
    pub(crate) withdrawals: watch::Sender<Withdrawals>,
    pub(crate) progress: watch::Sender<Progress>,
}

impl AgentLink {
    /// `leases` are those of an earlier process with the same `run`, by TTL.
    pub fn new(host: Option<HostId>, run: String, leases: BTreeMap<i64, i64>) -> AgentLink {
        AgentLink {
            host,
            run,
            leases: watch::Sender::new(leases),
            withdrawals: watch::Sender::default(),
            progress: watch::Sender::default(),
        }
    }

    /// Sets the host's activity. Returns whether the cluster has the instances as they are now.
    pub async fn announce(
        &self,
        instances: &watch::Sender<Instances>,
        activity: Activity,
        limit: Duration,
    ) -> bool {
        instances.send_modify(|all| all.activity = activity);
        let mut progress = self.progress.subscribe();
        let is_done = |done: &Progress| {
            done.instances == activity && (done.record == activity || self.host.is_none())
        };
        let _ = timeout(limit, progress.wait_for(is_done)).await;
        progress.borrow().instances == activity
    }
}

/// The state of the [`Instances`] that a publisher has last dealt with.
#[derive(Clone, Default)]
pub(crate) struct Progress {
    pub instances: Activity,
    pub record: Activity,
    pub generation: u64,
    /// The keys that this host may not write.
    pub denied: BTreeSet<String>,
}

#[derive(Clone, Debug)]
pub(crate) struct Desired {
    pub ttl_s: i64,
    pub instance: Instance,
    pub alias: Option<Alias>,
}

impl Instances {
    /// Adds or replaces an instance. `failing` is the reason why its check fails, if it does.
    pub fn set(&mut self, key: &str, registration: &Registration, failing: Option<&str>) {
        let desired = Desired {
            ttl_s: registration.ttl_s,
            alias: Alias::of(key, &registration.name, &registration.id),
            instance: Instance {
                failing: failing.map(str::to_owned),
                ..registration.instance.clone()
            },
        };
        self.remove(key);
        self.by_key.insert(key.to_owned(), desired);
        let name = format!("{}/{}", registration.name, registration.id);
        self.names.insert(key.to_owned(), name);
    }

    /// Names all keys that an agent has at its start.
    pub fn expect<'a>(&mut self, keys: impl Iterator<Item = &'a String>) {
        let missing = keys.filter(|key| !self.by_key.contains_key(*key));
        self.awaited = Some(missing.cloned().collect());
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.awaited.as_ref().is_some_and(BTreeSet::is_empty)
    }

    /// The reason why an instance fails, if it does. `None`: its first check has just begun.
    pub(crate) fn health(&self, key: &str) -> Option<Option<&str>> {
        Some(self.by_key.get(key)?.instance.failing.as_deref())
    }

    /// `None`: its checks have no verdict yet.
    pub(crate) fn has_failed(&self, key: &str) -> Option<bool> {
        let health = self.health(key).filter(|_| !self.undecided.contains(key));
        health.map(|failing| failing.is_some())
    }

    /// The number of those that may be in use.
    pub(crate) fn passing_count(&self) -> usize {
        let all = self.by_key.iter();
        all.filter(|(key, one)| one.instance.failing.is_none() || self.undecided.contains(*key))
            .count()
    }

    /// `reason` applies unless the instance was passing before a restart or an edit.
    fn set_undecided(&mut self, key: &str, registration: &Registration, reason: &str) {
        self.set(key, registration, Some(reason));
        self.undecided.insert(key.to_owned());
    }

    pub(crate) fn remove(&mut self, key: &str) {
        self.generation += 1;
        self.by_key.remove(key);
        self.undecided.remove(key);
        self.names.remove(key);
        if let Some(awaited) = &mut self.awaited {
            awaited.remove(key);
        }
    }
}

/// Runs the checks of an instance, and keeps its entry in `instances` current.
///
/// An existing entry first changes with the first result, so that an edit takes no instance away.
pub(crate) async fn check_forever(
    key: &str,
    registration: &Registration,
    instances: &watch::Sender<Instances>,
    counters: &Counters,
) -> ! {
    if let Some(reason) = &registration.maintenance {
        instances.send_modify(|all| all.set(key, registration, Some(reason)));
        std::future::pending::<()>().await;
    }
    let start = Instant::now();
    let mut health = Health::new(Rules {
        interval: registration.interval,
        passes: registration.passes,
        failures: registration.failures,
    });

    let mut first = pin!(check_once(registration, counters));
    let mut result = match timeout(FIRST_RESULT_MAX, &mut first).await {
        Ok(result) => result,
        Err(_) => {
            if !instances.borrow().by_key.contains_key(key) {
                instances.send_modify(|all| all.set_undecided(key, registration, CHECKING));
            }
            first.await
        }
    };

    loop {
        let step = health.note(result, start.elapsed());
        if let Some(verdict) = step.publish {
            publish(key, registration, &verdict, instances);
        }
        match &registration.reports {
            Some(reports) if registration.checks.is_empty() => {
                _ = timeout(step.pause, reports.changed()).await;
            }
            // The other checks keep their interval, however often the program reports.
            _ => sleep(step.pause).await,
        }
        result = check_once(registration, counters).await;
    }
}

/// Withdraws an instance that has died, because no further check follows. A refused connection
/// suffices. Other failures must reach the threshold, in quick succession.
pub(crate) async fn check_last(
    key: &str,
    registration: &Registration,
    instances: &watch::Sender<Instances>,
    counters: &Counters,
) {
    let checks = async {
        let mut remaining = registration.failures;
        loop {
            let failure = check_once(registration, counters).await.err()?;
            remaining -= 1;
            if failure.is_refused || remaining == 0 {
                return Some(failure.reason);
            }
            sleep(LAST_CHECK_MAX / 10).await;
        }
    };
    if let Ok(Some(reason)) = timeout(LAST_CHECK_MAX, checks).await {
        publish(key, registration, &Verdict::Failing(reason), instances);
    }
}

/// Runs all checks of an instance. The reason is that of the first one that fails.
async fn check_once(registration: &Registration, counters: &Counters) -> Result<(), Failure> {
    let checks = registration.checks.iter();
    let results = checks.map(|check| check.run(registration.timeout));
    let mut results = futures_util::future::join_all(results).await;
    if let Some(reports) = registration
        .reports
        .as_ref()
        .filter(|_| results.iter().all(Result::is_ok))
    {
        results.push(reports.result().await);
    }

    let is_refused = |result: &Result<(), Failure>| matches!(result, Err(one) if one.is_refused);
    let is_refused = results.iter().all(is_refused);
    match results.into_iter().find_map(Result::err) {
        Some(Failure { reason, .. }) => {
            counters.checks_failed.inc();
            Err(Failure { reason, is_refused })
        }
        None if !registration.instance.is_checked => Ok(()),
        None => {
            counters.checks_passed.inc();
            Ok(())
        }
    }
}

fn publish(
    key: &str,
    registration: &Registration,
    verdict: &Verdict,
    instances: &watch::Sender<Instances>,
) {
    match verdict {
        Verdict::Undecided(reason) => {
            tracing::info!(key, reason, "waiting for the instance's checks to pass");
            instances.send_modify(|all| all.set_undecided(key, registration, reason));
        }
        Verdict::Failing(reason) => {
            tracing::warn!(key, reason, "the instance fails its checks");
            instances.send_modify(|all| all.set(key, registration, Some(reason)));
        }
        Verdict::Passing => {
            if registration.instance.is_checked {
                tracing::info!(key, "the instance passes its checks");
            }
            instances.send_modify(|all| all.set(key, registration, None));
        }
    }
}

/// Keeps one instance registered.
pub struct Registrar<'a> {
    key: String,
    registration: Registration,
    instances: watch::Sender<Instances>,
    counters: &'a Counters,
    sink: Sink<'a>,
}

/// The way of an instance to the cluster.
enum Sink<'a> {
    Cluster(Box<Publisher<'a>>),
    Agent(Relay),
}

impl<'a> Registrar<'a> {
    /// `source` must be [lasting](Source::lasting). The instance names `host`, and follows its drain.
    pub fn new(
        source: &'a Source,
        counters: &'a Counters,
        prefixes: &Prefixes,
        registration: Registration,
        host: Option<HostId>,
    ) -> Self {
        let key = prefixes.key(&registration.name, &registration.id);
        let (instances, receiver) = watch::channel(Instances::default());
        let publisher = Publisher::new(source, counters, &Problems::default(), receiver);
        Registrar {
            key,
            registration,
            instances,
            counters,
            sink: Sink::Cluster(Box::new(publisher.on_host(host))),
        }
    }

    /// Registers through the agent of this host. The checks still run in this process.
    pub fn through(relay: Relay, counters: &'a Counters, registration: Registration) -> Self {
        Registrar {
            key: format!("{}/{}", registration.name, registration.id),
            registration,
            instances: watch::Sender::default(),
            counters,
            sink: Sink::Agent(relay),
        }
    }

    /// Stores the instance as starting, to find out whether the user may. A cluster that does not answer
    /// is no error: [`Registrar::run`] waits for it.
    ///
    /// An instance that a killed registrar has left passing stays so, unless `starts_service`.
    ///
    /// # Errors
    /// The cluster refuses the user.
    pub async fn begin(&self, starts_service: bool) -> Result<(), String> {
        self.instances.send_modify(|all| {
            if starts_service {
                all.set(&self.key, &self.registration, Some(STARTING));
            } else {
                all.set_undecided(&self.key, &self.registration, STARTING);
            }
        });
        let publisher = match &self.sink {
            Sink::Cluster(publisher) => publisher,
            Sink::Agent(relay) => return relay.begin(&self.key, STARTING).await,
        };
        match timeout(2 * CALL_MAX, publisher.write_once()).await {
            Ok(Err(why)) if is_refusal(&why) => Err(format!("cannot write {}: {why}", self.key)),
            _ => Ok(()),
        }
    }

    /// Checks the instance and keeps its key, also through outages.
    pub async fn run(&self) -> ! {
        let checks = check_forever(
            &self.key,
            &self.registration,
            &self.instances,
            self.counters,
        );
        let publish = async {
            match &self.sink {
                Sink::Cluster(publisher) => publisher.run_alone().await,
                Sink::Agent(relay) => relay.run(&self.key, self.instances.subscribe()).await,
            }
        };
        tokio::select! {
            biased;
            never = checks => never,
            never = publish => never,
        }
    }

    /// Whether clients may be using the instance.
    pub fn is_passing(&self) -> bool {
        self.instances.borrow().passing_count() > 0
    }

    /// Removes the key. If the cluster is away, the lease ends by itself.
    pub async fn end(&self) {
        let key = &self.key;
        let publisher = match &self.sink {
            Sink::Cluster(publisher) => publisher,
            Sink::Agent(relay) => return relay.end(key).await,
        };
        match publisher.revoke().await {
            Ok(false) => {}
            Ok(true) => tracing::info!(key, "the instance is no longer registered"),
            Err(why) => {
                let text = "the instance stays until its lease expires";
                tracing::warn!(key, error = reason(&why), "{text}");
            }
        }
    }
}
