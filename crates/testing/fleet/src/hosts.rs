//! Simulated hosts on one thread. Each has an agent's connection, lease, registration and watch, but
//! keeps no copy of the catalog, and does not follow v2.

use anyhow::{Error, Result};
use client::{Endpoint, Options};
use services::problems::Problems;
use services::register::{Instances, Publisher, Registration};
use services::{Counters, Follower, Position, Prefixes, Source, Subscriber, Update};
use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::time::sleep;

pub(crate) const PER_HOST: usize = 10;
/// Each service has an instance on this many hosts.
const PER_SERVICE: usize = 50;
/// Pause between the starts of two hosts, and between those of their watches.
const RAMP: Duration = Duration::from_millis(7);
const POLL: Duration = Duration::from_millis(50);

/// The hosts' observations.
#[derive(Default)]
pub(crate) struct Tally {
    /// As a follower of its own sees them, which is there from the start.
    pub instances: AtomicUsize,
    pub deletions: AtomicUsize,
    /// Hosts whose watch has been confirmed.
    pub watching: AtomicUsize,
    /// Complete reads by simulated hosts.
    pub loads: AtomicUsize,
    /// By key.
    changes: Mutex<HashMap<Vec<u8>, Delivery>>,
    /// The start of each host's watch, which saves reading the catalog 5,000 times on one machine.
    position: OnceLock<Position>,
}

struct Delivery {
    began: Instant,
    hosts: usize,
    latest: Duration,
}

pub(crate) struct Hosts {
    pub tally: Arc<Tally>,
    instances: Vec<watch::Sender<Instances>>,
}

impl Hosts {
    /// The hosts run until the process ends. They watch once `total` instances are registered.
    pub(crate) fn start(endpoints: &[String], count: usize, total: usize) -> Result<Hosts> {
        let options = Options {
            spreads: true,
            ..Options::to(endpoints.iter().map(|one| Endpoint::in_list(one)).collect())
        };
        let source = || Source::lasting(options.clone()).map_err(Error::msg);
        let mut hosts = Hosts {
            tally: Arc::default(),
            instances: Vec::new(),
        };
        let mut parts = Vec::new();
        for host in 0..count {
            let mut instances = Instances::default();
            for number in 0..PER_HOST {
                let (key, registration) = instance(host, number)?;
                instances.set(&key, &registration, None);
            }
            let (sender, receiver) = watch::channel(instances);
            hosts.instances.push(sender);
            parts.push((source()?, receiver));
        }

        let (own_source, tally) = (source()?, hosts.tally.clone());
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().build()?;
        std::thread::spawn(move || {
            let tasks = tokio::task::LocalSet::new();
            for (host, (source, instances)) in (0..).zip(parts) {
                tasks.spawn_local(run_host(RAMP * host, source, instances, tally.clone()));
            }
            tasks.block_on(&runtime, observe(&own_source, total, &tally));
        });
        Ok(hosts)
    }

    /// Lets the check of an instance fail. Each `serial` names another instance.
    pub(crate) fn fail(&self, serial: usize) -> Result<()> {
        let count = self.instances.len();
        let (key, registration) = instance(serial % count, serial / count)?;
        let delivery = Delivery {
            began: Instant::now(),
            hosts: 0,
            latest: Duration::ZERO,
        };
        self.tally.changes().insert(key.clone().into(), delivery);
        let fail = |all: &mut Instances| all.set(&key, &registration, Some("connection refused"));
        self.instances[serial % count].send_modify(fail);
        Ok(())
    }

    /// The time that each failure took to reach the last host. `None`: one has not arrived everywhere.
    pub(crate) fn delays(&self) -> Option<Vec<Duration>> {
        let delay = |one: &Delivery| (one.hosts >= self.instances.len()).then_some(one.latest);
        self.tally.changes().values().map(delay).collect()
    }
}

impl Tally {
    fn changes(&self) -> MutexGuard<'_, HashMap<Vec<u8>, Delivery>> {
        self.changes.lock().expect("no panic")
    }
}

fn instance(host: usize, number: usize) -> Result<(String, Registration)> {
    let name = format!("s{}", host / PER_SERVICE * PER_HOST + number);
    let address = format!("10.1.{}.{}:{}", host / 256, host % 256, 8000 + number);
    let key = Prefixes::default().key(&name, &address);
    let fields = [("name", name), ("address", address)];
    let registration = Registration::new(&fields.map(|(field, value)| (field.to_owned(), value)));
    Ok((key, registration.map_err(Error::msg)?))
}

async fn run_host(
    delay: Duration,
    source: Source,
    instances: watch::Receiver<Instances>,
    tally: Arc<Tally>,
) {
    sleep(delay).await;
    let counters = Counters::default();
    let publisher = Publisher::new(&source, &counters, &Problems::default(), instances);
    let probe = Probe {
        tally: &tally,
        is_watching: false.into(),
    };
    let follow = async {
        let position = loop {
            match tally.position.get() {
                Some(position) => break position.clone(),
                None => sleep(10 * POLL).await,
            }
        };
        sleep(delay).await;
        let subscribers = [publisher.subscriber(), &probe];
        let follower = Follower::new(&source, Prefixes::default().spans(), &subscribers);
        follower.resuming(position).run().await
    };
    tokio::select! {
        _ = publisher.run() => {}
        _ = follow => {}
    }
}

async fn observe(source: &Source, total: usize, tally: &Tally) {
    let follower = Follower::new(source, Prefixes::default().spans(), &[tally]);
    let share_position = async {
        while tally.position.get().is_none() {
            sleep(POLL).await;
            if let Some(position) = follower.position()
                && tally.instances.load(Relaxed) >= total
            {
                tally.position.get_or_init(|| position);
            }
        }
    };
    tokio::join!(follower.run(), share_position);
}

impl Subscriber for Tally {
    fn take(&self, update: Update<'_>) {
        match update {
            Update::Loading => self.instances.store(0, Relaxed),
            Update::Page(_, page) => _ = self.instances.fetch_add(page.len(), Relaxed),
            Update::Events(events) => {
                for kv in events.iter().filter_map(|event| event.kv.as_ref()) {
                    // A deletion has no version.
                    if kv.version == 0 {
                        self.instances.fetch_sub(1, Relaxed);
                        self.deletions.fetch_add(1, Relaxed);
                    } else if kv.version == 1 {
                        self.instances.fetch_add(1, Relaxed);
                    }
                }
            }
            _ => {}
        }
    }
}

/// Stands in for one host's mirror.
struct Probe<'a> {
    tally: &'a Tally,
    is_watching: std::cell::Cell<bool>,
}

impl Subscriber for Probe<'_> {
    fn take(&self, update: Update<'_>) {
        match update {
            Update::Loading => _ = self.tally.loads.fetch_add(1, Relaxed),
            Update::Confirmed { .. } if !self.is_watching.replace(true) => {
                self.tally.watching.fetch_add(1, Relaxed);
            }
            Update::Events(events) => {
                let mut changes = self.tally.changes();
                for kv in events.iter().filter_map(|event| event.kv.as_ref()) {
                    if let Some(delivery) = changes.get_mut(&kv.key[..]) {
                        delivery.hosts += 1;
                        delivery.latest = delivery.began.elapsed();
                    }
                }
            }
            _ => {}
        }
    }
}
