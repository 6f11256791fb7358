//! Simulated hosts. Each runs the agent's code for its connection, lease, registration, record, load and
//! watch. It polls for its certificate, and makes the calls of a template, but keeps no keys.

use crate::enrollment::Enrollment;
use crate::observer::Tally;
use anyhow::{Error, Result};
use client::Options;
use hosts::{Activity, HostId};
use services::problems::Problems;
use services::register::{AgentLink, Instances, Publisher, Registration};
use services::{Counters, Follower, Position, Prefixes, Source, Subscriber, Update};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::sleep;

pub(crate) const GROUP: &str = "apps";
/// Each service has an instance on this many hosts.
const PER_SERVICE: usize = 50;
/// The services of a host's template, and its pause before a rendering.
const SHOWN: usize = 3;
const DEBOUNCE: Duration = Duration::from_millis(200);
/// As the agent's.
const STOP_MAX: Duration = Duration::from_secs(2);
const TICK: Duration = Duration::from_millis(20);

/// Each but `PowerOff` takes effect after a delay.
#[derive(Clone, Copy)]
pub(crate) enum Order {
    /// A boot: the agent has its cache, but no lease.
    Start(Duration),
    Restart(Duration),
    PowerOff,
}

/// The numbers of hosts, and of the instances of each.
#[derive(Clone, Copy)]
pub(crate) struct Shape {
    pub hosts: usize,
    pub per_host: usize,
}

impl Shape {
    fn instance(self, host: usize, number: usize) -> Result<(String, Registration)> {
        let name = format!("s{}", host / PER_SERVICE * self.per_host + number);
        let address = format!("10.1.{}.{}:{}", host / 256, host % 256, 8000 + number);
        let key = Prefixes::default().key(&name, &address);
        let fields = [("name", name), ("address", address)];
        let registration =
            Registration::new(&fields.map(|(field, value)| (field.to_owned(), value)));
        Ok((key, registration.map_err(Error::msg)?))
    }
}

pub(crate) struct Hosts {
    shape: Shape,
    handles: Vec<(watch::Sender<Instances>, mpsc::UnboundedSender<Order>)>,
}

struct Host {
    enrollment: Enrollment,
    options: Options,
    instances: watch::Sender<Instances>,
    /// The prefixes of the services that its template reads.
    shown: [String; SHOWN],
    tally: Arc<Tally>,
}

impl Hosts {
    /// The hosts wait for [`Order::Start`], and run until the process ends.
    pub(crate) fn create(
        shape: Shape,
        identities: Vec<(Enrollment, Options)>,
        tally: &Arc<Tally>,
    ) -> Result<Hosts> {
        let services = shape.hosts.div_ceil(PER_SERVICE) * shape.per_host;
        let threads = std::thread::available_parallelism()?.get();
        let mut shares = Vec::from_iter((0..threads).map(|_| Vec::new()));
        let mut handles = Vec::new();
        for (number, (enrollment, options)) in identities.into_iter().enumerate() {
            let mut instances = Instances::default();
            for one in 0..shape.per_host {
                let (key, registration) = shape.instance(number, one)?;
                instances.set(&key, &registration, None);
            }
            instances.expect([].iter());
            let shown =
                |_| Prefixes::default().key(&format!("s{}", fastrand::usize(..services)), "");
            let host = Host {
                enrollment,
                options,
                instances: watch::Sender::new(instances),
                shown: std::array::from_fn(shown),
                tally: tally.clone(),
            };
            let (sender, orders) = mpsc::unbounded_channel();
            handles.push((host.instances.clone(), sender));
            shares[number % threads].push((host, orders));
        }

        for share in shares {
            let mut builder = tokio::runtime::Builder::new_current_thread();
            let (runtime, tally) = (builder.enable_all().build()?, tally.clone());
            std::thread::spawn(move || {
                let tasks = tokio::task::LocalSet::new();
                for (host, orders) in share {
                    tasks.spawn_local(host.obey(orders));
                }
                // As a task, so that it waits in the same queue as the hosts.
                tasks.spawn_local(measure_lateness(tally));
                runtime.block_on(tasks);
            });
        }
        Ok(Hosts { shape, handles })
    }

    /// Gives each host the order for its delay. The delays are spread evenly over `time`.
    pub(crate) fn order(&self, order: fn(Duration) -> Order, time: Duration) -> Result<()> {
        for (number, (_, orders)) in (0..).zip(&self.handles) {
            let sent = orders.send(order(time * number / self.handles.len() as u32));
            sent.map_err(|_| Error::msg("a simulated host has ended"))?;
        }
        Ok(())
    }

    /// Changes the health of an instance, whose key `before` gets. Each `serial` makes another change.
    pub(crate) fn change(&self, serial: usize, before: impl FnOnce(&str)) -> Result<()> {
        let Shape { hosts, per_host } = self.shape;
        let (host, round) = (serial % hosts, serial / hosts);
        let (key, registration) = self.shape.instance(host, round % per_host)?;
        let failing = (round / per_host)
            .is_multiple_of(2)
            .then_some("connection refused");
        before(&key);
        (self.handles[host].0).send_modify(|all| all.set(&key, &registration, failing));
        Ok(())
    }
}

async fn measure_lateness(tally: Arc<Tally>) {
    loop {
        let start = Instant::now();
        sleep(TICK).await;
        let late = start.elapsed().saturating_sub(TICK);
        tally.late_us.fetch_max(late.as_micros() as u64, Relaxed);
    }
}

impl Host {
    async fn obey(self, mut orders: mpsc::UnboundedReceiver<Order>) {
        let id = HostId::new(Some(GROUP), &self.enrollment.name).expect("a valid name");
        let position = Rc::default();
        let mut boots = 0;
        while let Some(Order::Start(delay)) = orders.recv().await {
            sleep(delay).await;
            boots += 1;
            let link = AgentLink::new(Some(id.clone()), boots.to_string(), Default::default());
            loop {
                link.announce(&self.instances, Activity::Running, Duration::ZERO)
                    .await;
                let stop = async {
                    let Some(Order::Restart(delay)) = orders.recv().await else {
                        return false;
                    };
                    sleep(delay).await;
                    link.announce(&self.instances, Activity::Stopped, STOP_MAX)
                        .await;
                    true
                };
                if !self.run_agent(&link, &position, stop).await {
                    break;
                }
            }
        }
    }

    async fn run_agent<T>(
        &self,
        link: &AgentLink,
        position: &Rc<RefCell<Option<Position>>>,
        stop: impl Future<Output = T>,
    ) -> T {
        let source = Source::lasting(self.options.clone()).expect("its certificate was written");
        let (counters, problems) = (Counters::default(), Problems::default());
        let publisher = Publisher::new(&source, &counters, &problems, self.instances.subscribe());
        let publisher = publisher.for_agent(link);
        let mirror = Mirror {
            host: self,
            is_in_sync: false.into(),
            changed: Notify::new(),
        };
        let subscribers = [publisher.subscriber(), &mirror];
        let follower = Follower::new(&source, Prefixes::default().spans(), &subscribers);
        let follower = follower.in_fleet().sharing(position.clone());
        let render = async {
            loop {
                mirror.changed.notified().await;
                sleep(DEBOUNCE).await;
                let _ = follower.common_revision().await;
            }
        };
        tokio::select! {
            outcome = stop => outcome,
            never = publisher.run() => never,
            never = follower.run() => never,
            never = render => never,
            never = self.enrollment.poll_forever() => never,
        }
    }
}

/// Stands in for one host's mirror.
struct Mirror<'a> {
    host: &'a Host,
    is_in_sync: Cell<bool>,
    changed: Notify,
}

impl Subscriber for Mirror<'_> {
    fn take(&self, update: Update<'_>) {
        let tally = &self.host.tally;
        match update {
            Update::Loading => _ = tally.loads.fetch_add(1, Relaxed),
            Update::Confirmed { .. } if !self.is_in_sync.replace(true) => {
                tally.syncs.fetch_add(1, Relaxed);
            }
            Update::Events(events) => {
                tally.note_arrival(events);
                let mut keys = events
                    .iter()
                    .filter_map(|event| Some(&event.kv.as_ref()?.key));
                let shown = &self.host.shown;
                if keys.any(|key| shown.iter().any(|it| key.starts_with(it.as_bytes()))) {
                    self.changed.notify_one();
                }
            }
            _ => {}
        }
    }
}
