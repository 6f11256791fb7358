//! Records what the fleet does, with a watch and a writer of root's that no simulated host delays.

use anyhow::{Error, Result};
use client::{Client as _, Options};
use proto::etcdserverpb::PutRequest;
use proto::mvccpb::Event;
use services::{Follower, Prefixes, Source, Subscriber, Update};
use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

const WRITE_EVERY: Duration = Duration::from_millis(100);
/// The encoding of an event, beside its key and its value.
const EVENT_BYTES: usize = 36;

#[derive(Default)]
pub(crate) struct Tally {
    pub instances: AtomicUsize,
    pub deletions: AtomicUsize,
    /// The size of all events.
    pub event_bytes: AtomicUsize,
    /// The agents that were confirmed after their start.
    pub syncs: AtomicUsize,
    /// The loads that simulated hosts have begun.
    pub loads: AtomicUsize,
    /// The longest delay of a timer of the simulated hosts.
    pub late_us: AtomicU64,
    changes: Mutex<Changes>,
    writes: Mutex<Vec<Duration>>,
}

#[derive(Default)]
struct Changes {
    is_timed: bool,
    /// By key, until its revision is known.
    begun: HashMap<Vec<u8>, Instant>,
    /// By revision.
    began: BTreeMap<i64, Instant>,
    /// The number of hosts that have each revision, and the time of the last.
    arrived: BTreeMap<i64, (usize, Instant)>,
}

impl Tally {
    /// Observes until the process ends.
    pub(crate) fn start(root: Options) -> Result<Arc<Tally>> {
        let source = Source::lasting(root).map_err(Error::msg)?;
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let (runtime, tally) = (builder.enable_all().build()?, Arc::<Tally>::default());
        let own = tally.clone();
        std::thread::spawn(move || {
            let follower = Follower::new(&source, Prefixes::default().spans(), &[&*own]);
            runtime.block_on(async { tokio::join!(follower.run(), own.write_forever(&source)) })
        });
        Ok(tally)
    }

    async fn write_forever(&self, source: &Source) {
        let request = PutRequest {
            key: "bench".into(),
            value: "1".into(),
            ..PutRequest::default()
        };
        loop {
            let start = Instant::now();
            let took = source.call(&request).await.map(|_| start.elapsed());
            lock(&self.writes).push(took.unwrap_or(Duration::MAX));
            tokio::time::sleep(WRITE_EVERY).await;
        }
    }

    /// The durations of the writes since the last call.
    pub(crate) fn take_writes(&self) -> Vec<Duration> {
        std::mem::take(&mut lock(&self.writes))
    }

    pub(crate) fn note_change(&self, key: &str) {
        let mut changes = lock(&self.changes);
        changes.is_timed = true;
        changes.begun.insert(key.into(), Instant::now());
    }

    pub(crate) fn note_arrival(&self, events: &[Event]) {
        let (now, mut changes) = (Instant::now(), lock(&self.changes));
        let timed = events.iter().filter(|_| changes.is_timed);
        let mut revisions =
            Vec::from_iter(timed.filter_map(|it| Some(it.kv.as_ref()?.mod_revision)));
        revisions.dedup();
        for revision in revisions {
            let arrived = changes.arrived.entry(revision).or_insert((0, now));
            *arrived = (arrived.0 + 1, now);
        }
    }

    /// The time that each change took to reach the last host. `None`: one has not arrived everywhere.
    pub(crate) fn take_delays(&self, hosts: usize) -> Option<Vec<Duration>> {
        let mut changes = lock(&self.changes);
        let delay = |(revision, began): (&i64, &Instant)| {
            let (count, last) = changes.arrived.get(revision)?;
            (*count >= hosts).then(|| *last - *began)
        };
        let delays = changes.began.iter().map(delay).collect::<Option<_>>();
        let delays = delays.filter(|_| changes.begun.is_empty())?;
        *changes = Changes::default();
        Some(delays)
    }
}

impl Subscriber for Tally {
    fn take(&self, update: Update<'_>) {
        match update {
            Update::Loading => self.instances.store(0, Relaxed),
            Update::Page(_, page) => _ = self.instances.fetch_add(page.len(), Relaxed),
            Update::Events(events) => {
                let mut changes = lock(&self.changes);
                for kv in events.iter().filter_map(|event| event.kv.as_ref()) {
                    let bytes = EVENT_BYTES + kv.key.len() + kv.value.len();
                    self.event_bytes.fetch_add(bytes, Relaxed);
                    // A deletion has no version.
                    if kv.version == 0 {
                        self.instances.fetch_sub(1, Relaxed);
                        self.deletions.fetch_add(1, Relaxed);
                    } else if kv.version == 1 {
                        self.instances.fetch_add(1, Relaxed);
                    }
                    if let Some(began) = changes.begun.remove(&kv.key[..]) {
                        changes.began.entry(kv.mod_revision).or_insert(began);
                    }
                }
            }
            _ => {}
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no panic")
}
