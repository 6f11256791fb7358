//! The writes and watches of the simulated API servers. Every write is a compare-and-swap, and
//! every API server must receive an event for each one that succeeds.

use super::{EVENT_TTL_S, EVENTS_PER_LEASE, LAG_LIMIT, LATENCY_LIMIT, Resource, SPAN};
use crate::load::{Load, Shared, messages};
use crate::stats::Nanos;
use crate::transport::Outcome;
use crate::transport::http2::{Body, Conn, Method};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

/// Replacing a pod takes a deletion, a creation, a binding and a status update.
pub(crate) const POD_WRITES: u64 = 4;
/// A prime above any object count. Its multiples visit every object once, out of key order.
const STRIDE: u64 = 2_654_435_761;
/// The token of lease grants.
const GRANT: u32 = u32::MAX;

/// The state that all connections share.
#[derive(Default)]
pub(crate) struct Traffic {
    nodes: u64,
    api_servers: i64,
    /// The mod_revision of each object, by resource. Events are never updated and have none.
    revisions: Vec<Vec<i64>>,
    /// Writes sent, by resource.
    sent: [u64; 4],
    pending: BTreeMap<u32, Write>,
    /// Negative while events are ahead of the responses to their writes.
    missing_events: i64,
    lease: i64,
    slow_writes: u64,
    lag_max: Nanos,
}

#[derive(Clone, Copy)]
struct Write {
    due: Nanos,
    resource: Resource,
    index: u64,
    /// The expected mod_revision.
    revision: i64,
    is_delete: bool,
}

pub(crate) fn lock(traffic: &Mutex<Traffic>) -> MutexGuard<'_, Traffic> {
    traffic.lock().expect("the generator has not panicked")
}

impl Traffic {
    pub(crate) fn new(
        nodes: u64,
        api_servers: usize,
        revisions: Vec<Vec<i64>>,
        lease: i64,
    ) -> Traffic {
        Traffic {
            nodes,
            api_servers: api_servers as i64,
            revisions,
            lease,
            ..Traffic::default()
        }
    }

    /// The reason to abort a run of at least `planned` writes, if there is one.
    pub(crate) fn overload(&self, planned: f64) -> Option<&'static str> {
        let oldest = self.pending.values().next();
        let waiting = oldest.map_or(0, |write| crate::engine::now().saturating_sub(write.due));
        if self.lag_max.max(waiting) >= LAG_LIMIT.as_nanos() as Nanos {
            return Some("a write or a watcher fell behind");
        }
        // Three times what p99 allows, because slow compactions extend a run.
        let allowed = 0.03 * planned.max(self.total() as f64);
        (self.slow_writes as f64 > allowed).then_some("too many writes were slow")
    }

    fn total(&self) -> u64 {
        self.sent.iter().sum()
    }

    fn in_flight(&self) -> usize {
        self.pending.len() + self.missing_events.max(0) as usize
    }

    /// Chooses a write to the resource that is furthest behind its rate.
    fn next(&mut self, due: Nanos) -> Write {
        let time = |resource: &Resource| self.sent[*resource as usize] as f64 / resource.rate();
        let resource = Resource::ALL
            .into_iter()
            .min_by(|a, b| time(a).total_cmp(&time(b)));
        let resource = resource.expect("there are resources");
        let (number, count) = (self.sent[resource as usize], resource.count(self.nodes));
        self.sent[resource as usize] += 1;
        let stage = number % POD_WRITES;
        let scatter = |position: u64| position % count * STRIDE % count;
        let index = match resource {
            Resource::Event => count + number,
            // Each stage trails the previous one by 1% of the pods, which is 2.6 s.
            Resource::Pod => scatter(number / POD_WRITES + (POD_WRITES - stage) * (count / 100)),
            Resource::Lease | Resource::Node => scatter(number),
        };
        let known = self.revisions.get(resource as usize);
        let revision = known.map_or(0, |known| known[index as usize]);
        let is_delete = resource == Resource::Pod && stage == 0 && revision != 0;
        Write {
            due,
            resource,
            index,
            revision,
            is_delete,
        }
    }
}

/// The connection on which an API server writes.
pub(crate) struct Writer(pub Arc<Mutex<Traffic>>);

impl Load for Writer {
    fn fire(&mut self, conn: &mut Conn, shared: &mut Shared, due: Nanos) {
        let mut traffic = lock(&self.0);
        let token = (traffic.total() % u64::from(GRANT)) as u32;
        let write = traffic.next(due);
        let is_event = write.resource == Resource::Event;
        let lease = if is_event { traffic.lease } else { 0 };
        let key = write.resource.key(write.index);
        let value = shared
            .values
            .object(write.resource.bytes(), &mut shared.random);
        messages::stamp(value, due);
        conn.call(Method::Txn, token, Body::Deliver, |o| {
            messages::txn_guard(o, &key, write.revision);
            match write.is_delete {
                true => messages::txn_delete(o, &key),
                false => {
                    messages::txn_then_put(o, |o| messages::put_with_lease(o, &key, value, lease))
                }
            }
        });
        if is_event && write.index.is_multiple_of(EVENTS_PER_LEASE) {
            conn.call(Method::LeaseGrant, GRANT, Body::Deliver, |o| {
                messages::lease_grant(o, EVENT_TTL_S)
            });
        }
        traffic.pending.insert(token, write);
        shared.in_flight = traffic.in_flight();
    }

    fn message(&mut self, _: &mut Conn, shared: &mut Shared, token: u32, message: &[u8]) {
        let mut traffic = lock(&self.0);
        if token == GRANT {
            traffic.lease = messages::lease_id(message);
            return;
        }
        let (write, succeeded) = (traffic.pending[&token], messages::txn_succeeded(message));
        match succeeded {
            true => traffic.missing_events += traffic.api_servers,
            false => shared.conflicts += 1,
        }
        if let Some(known) = traffic.revisions.get_mut(write.resource as usize) {
            known[write.index as usize] = match succeeded && write.is_delete {
                true => 0,
                false => messages::txn_mod_revision(message),
            };
        }
    }

    fn end(&mut self, _: &mut Conn, shared: &mut Shared, token: u32, outcome: Outcome) {
        let (mut traffic, now) = (lock(&self.0), shared.now);
        let due = traffic
            .pending
            .remove(&token)
            .map_or(now, |write| write.due);
        match outcome {
            Outcome::Ok { .. } if token == GRANT => {}
            Outcome::Ok { bytes } => shared.stats.completed(due, now, true, bytes),
            other => shared.failed(due, &other),
        }
        traffic.slow_writes += u64::from(now >= due + LATENCY_LIMIT.as_nanos() as Nanos);
        shared.in_flight = traffic.in_flight();
    }

    fn abandon(&mut self, shared: &mut Shared) {
        let mut traffic = lock(&self.0);
        for write in std::mem::take(&mut traffic.pending).values() {
            shared.unanswered(write.due);
        }
        let missing = std::mem::take(&mut traffic.missing_events);
        if missing != 0 {
            let detail = format!("the watchers received {:+} events", -missing);
            shared
                .stats
                .failed(shared.now, shared.now, "event count", &detail);
        }
    }
}

/// The connection on which an API server watches each resource, with previous values.
pub(crate) struct Watcher {
    traffic: Arc<Mutex<Traffic>>,
    created: usize,
}

impl Watcher {
    pub(crate) fn new(traffic: Arc<Mutex<Traffic>>) -> Watcher {
        Watcher {
            traffic,
            created: 0,
        }
    }
}

impl Load for Watcher {
    fn prepare(&mut self, conn: &mut Conn, _: &mut Shared) -> Result<(), String> {
        for resource in Resource::ALL {
            let stream = conn
                .open(Method::Watch, 0)
                .ok_or("the server allows too few streams")?;
            let (first, end) = (resource.key(0), resource.key(SPAN));
            conn.send(stream, |o| {
                messages::watch_create_with_previous(o, &first, &end)
            });
        }
        Ok(())
    }

    fn prepared(&self) -> bool {
        self.created == Resource::ALL.len()
    }

    fn message(&mut self, _: &mut Conn, shared: &mut Shared, _: u32, message: &[u8]) {
        let (mut traffic, stats, now) = (lock(&self.traffic), &mut shared.stats, shared.now);
        let note = messages::watch_response(message, |stamp| {
            traffic.missing_events -= 1;
            stats.events += 1;
            // Events that arrive after the measured window count too.
            if let Some(lag) = stamp.map(|due| now.saturating_sub(due)) {
                stats.event_latency.saturating_record(lag);
                traffic.lag_max = traffic.lag_max.max(lag);
            }
        });
        self.created += usize::from(note.created);
        if note.canceled || messages::lacks_previous(message) {
            stats.failed(
                now,
                now,
                "watch",
                "canceled, or an event lacks its previous value",
            );
        }
        shared.in_flight = traffic.in_flight();
    }

    fn end(&mut self, _: &mut Conn, shared: &mut Shared, _: u32, outcome: Outcome) {
        shared.failed(shared.now, &outcome);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::{Protocol, pb};

    fn traffic(nodes: u64) -> Traffic {
        Traffic::new(nodes, 1, vec![vec![1; 2 * nodes as usize]; 3], 1)
    }

    #[test]
    fn a_second_of_130_000_nodes_renews_13_000_leases_and_replaces_1000_pods() {
        let mut traffic = traffic(130_000);
        let deleted = (0..18_434).filter(|_| traffic.next(0).is_delete).count();
        assert_eq!(
            (traffic.sent, deleted),
            ([13_000, 434, 4_000, 1_000], 1_000)
        );
    }

    #[test]
    fn a_slow_write_and_its_missing_event_are_detected() {
        let (mut conn, mut shared) = (Conn::new("h", None), crate::load::tests::shared());
        let (mut writer, mut succeeded) = (Writer(Arc::new(Mutex::new(traffic(100)))), Vec::new());
        pb::uint(&mut succeeded, 2, 1);
        writer.fire(&mut conn, &mut shared, 0);
        shared.now = LATENCY_LIMIT.as_nanos() as Nanos;
        writer.message(&mut conn, &mut shared, 0, &succeeded);
        writer.end(&mut conn, &mut shared, 0, Outcome::Ok { bytes: 0 });
        assert!(lock(&writer.0).overload(10.0).is_some());
        assert!(lock(&writer.0).overload(1000.0).is_none());
        assert_eq!(shared.in_flight, 1);
        writer.abandon(&mut shared);
        assert_eq!(shared.stats.errors["event count"].count, 1);
    }
}
