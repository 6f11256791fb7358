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
mod publisher;
mod reconcile;
mod registration;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::follow::{CALL_MAX, Source, is_refusal, reason};
use crate::layout::Prefixes;
use crate::metrics::Counters;
use crate::value::Instance;
use health::Health;
pub use publisher::Publisher;
pub use registration::{FIELDS, Field, Registration};

/// Until its checks have passed once, an instance is checked this often.
const STARTING_INTERVAL: Duration = Duration::from_millis(250);
const STARTING: &str = "it is starting";

/// The instances that a host wants to have registered, by preferred key.
#[derive(Clone, Debug, Default)]
pub struct Instances(BTreeMap<String, Desired>);

#[derive(Clone, Debug)]
struct Desired {
    ttl_s: i64,
    instance: Instance,
}

impl Instances {
    /// Adds or replaces an instance. `failing` is the reason why its check fails, if it does.
    pub fn set(&mut self, key: &str, registration: &Registration, failing: Option<&str>) {
        let desired = Desired {
            ttl_s: registration.ttl_s,
            instance: Instance {
                failing: failing.map(str::to_owned),
                ..registration.instance.clone()
            },
        };
        self.0.insert(key.to_owned(), desired);
    }

    pub(crate) fn remove(&mut self, key: &str) {
        self.0.remove(key);
    }
}

/// Runs the checks of an instance, and keeps its entry in `instances` current.
///
/// The entry first changes with the first result, so that a restart takes no instance away. A new
/// reason for a failure changes nothing, because clients would do the same.
pub(crate) async fn check_forever(
    key: &str,
    registration: &Registration,
    instances: &watch::Sender<Instances>,
    counters: &Counters,
) -> Infallible {
    let Registration {
        checks, interval, ..
    } = registration;
    let mut health = Health::new(registration.passes, registration.failures);
    let mut published = None;
    loop {
        let results = checks.iter().map(|check| check.run(registration.timeout));
        let results = futures_util::future::join_all(results).await;
        let result: Result<(), String> = results.into_iter().collect();
        match &result {
            Ok(()) if checks.is_empty() => {}
            Ok(()) => counters.checks_passed.increment(),
            Err(_) => counters.checks_failed.increment(),
        }
        health.note(result);

        let failing = health.failing();
        if published.replace(failing.is_none()) != Some(failing.is_none()) {
            match failing {
                Some(reason) if health.is_starting() => {
                    tracing::info!(key, reason, "waiting for the instance's checks to pass");
                }
                Some(reason) => tracing::warn!(key, reason, "the instance fails its checks"),
                None if checks.is_empty() => {}
                None => tracing::info!(key, "the instance passes its checks"),
            }
            instances.send_modify(|instances| instances.set(key, registration, failing));
        }

        let limit = if health.is_starting() {
            STARTING_INTERVAL
        } else {
            *interval
        };
        sleep(limit.min(*interval)).await;
    }
}

/// Keeps one instance registered.
pub struct Registrar<'a> {
    key: String,
    registration: Registration,
    instances: watch::Sender<Instances>,
    counters: &'a Counters,
    publisher: Publisher<'a>,
}

impl<'a> Registrar<'a> {
    /// `source` must be [lasting](Source::lasting).
    pub fn new(
        source: &'a Source,
        counters: &'a Counters,
        prefixes: &Prefixes,
        registration: Registration,
    ) -> Self {
        let key = prefixes.key(&registration.name, &registration.id);
        let mut starting = Instances::default();
        starting.set(&key, &registration, Some(STARTING));
        let (instances, receiver) = watch::channel(starting);
        Registrar {
            key,
            registration,
            instances,
            counters,
            publisher: Publisher::new(source, counters, receiver),
        }
    }

    /// Stores the instance as starting, to find out whether the user may. A cluster that does not answer
    /// is no error: [`Registrar::run`] waits for it.
    ///
    /// # Errors
    /// The cluster refuses the user.
    pub async fn begin(&self) -> Result<(), String> {
        match timeout(2 * CALL_MAX, self.publisher.write_once()).await {
            Ok(Err(why)) if is_refusal(&why) => Err(format!("cannot write {}: {why}", self.key)),
            _ => Ok(()),
        }
    }

    /// Checks the instance and keeps its key, also through outages.
    pub async fn run(&self) -> Infallible {
        let checks = check_forever(
            &self.key,
            &self.registration,
            &self.instances,
            self.counters,
        );
        tokio::select! {
            biased;
            never = checks => never,
            never = self.publisher.run_alone() => never,
        }
    }

    /// Removes the key. If the cluster is away, the lease ends by itself.
    pub async fn end(&self) {
        let key = &self.key;
        match self.publisher.revoke().await {
            Ok(false) => {}
            Ok(true) => tracing::info!(key, "the instance is no longer registered"),
            Err(why) => {
                let text = "the instance stays until its lease expires";
                tracing::warn!(key, error = reason(&why), "{text}");
            }
        }
    }
}
