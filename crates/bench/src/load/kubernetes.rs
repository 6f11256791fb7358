//! What Kubernetes' API servers ask of their store, besides watching: guarded updates, lists in
//! pages, and compactions.
//!
//! Each prefix of 1000 keys stands for one kind of resource. Lists follow the updates and not the
//! clock, so a faster server has the same mix of work. Source: Kubernetes,
//! `staging/src/k8s.io/apiserver/pkg/storage/etcd3/{store,compact}.go`.

use super::keys::{KEYS_PER_PREFIX, prefix_end};
use super::{Load, Op, Shared, Unary, messages};
use crate::stats::Nanos;
use crate::transport::Outcome;
use crate::transport::http2::{Body, Conn, Method};

/// Objects in a page: the default of Kubernetes' clients.
const PAGE: u64 = 500;
/// Updates of a connection between two of its lists. So each update brings one listed object.
const UPDATES_PER_LIST: u64 = KEYS_PER_PREFIX;
/// A compaction keeps the last tenth of its period, so that no list or watcher loses its revision.
const KEPT_SHARE: Nanos = 10;

/// Tokens of calls that are no updates.
const LIST: u32 = u32::MAX;
const COMPACT: u32 = u32::MAX - 1;

/// One connection of an API server. Only the updates count as operations.
pub struct ApiServer {
    updates: Unary,
    /// Updates that no list has followed yet.
    unlisted: u64,
    /// The newest revision in an answer.
    revision: i64,
    list: Option<List>,
    compactor: Option<Compactor>,
}

/// A list under way.
struct List {
    begun: Nanos,
    prefix: u64,
    /// Objects received.
    count: u64,
    /// The revision of the first page, at which the others are read; 0 before it.
    revision: i64,
    has_more: bool,
}

struct Compactor {
    period: Nanos,
    /// Compactions sent. The first one is due when the measurement begins.
    count: u64,
    /// The revision for the next one, once it is chosen.
    revision: Option<i64>,
    sent: Option<Nanos>,
}

impl ApiServer {
    /// `clients` is 0 for an open loop. One connection of a run has a period for compactions.
    pub fn new(clients: u32, compact_every: Option<Nanos>) -> ApiServer {
        ApiServer {
            updates: Unary::new(Op::TxnStamped, clients),
            unlisted: 0,
            revision: 0,
            list: None,
            compactor: compact_every.map(|period| Compactor {
                period,
                count: 0,
                revision: None,
                sent: None,
            }),
        }
    }

    fn list_if_due(&mut self, conn: &mut Conn, shared: &mut Shared) {
        if self.list.is_none() && self.unlisted >= UPDATES_PER_LIST {
            self.unlisted -= UPDATES_PER_LIST;
            let list = self.list.insert(List {
                begun: shared.now,
                prefix: shared.random.below(shared.keys.prefixes()),
                count: 0,
                revision: 0,
                has_more: false,
            });
            shared.in_flight += 1;
            list.ask(conn, shared);
        }
    }

    fn page_ended(&mut self, conn: &mut Conn, shared: &mut Shared, outcome: &Outcome) {
        let Some(mut list) = self.list.take() else {
            return;
        };
        match outcome {
            Outcome::Ok { bytes } => {
                shared.stats.received(shared.now, *bytes);
                if std::mem::take(&mut list.has_more) {
                    list.ask(conn, shared);
                    self.list = Some(list);
                    return;
                }
                if shared.verify && list.count != KEYS_PER_PREFIX {
                    let why = "the pages of a list do not have the keys that are there";
                    shared
                        .stats
                        .failed(list.begun, shared.now, "wrong answer", why);
                }
            }
            other => shared.failed(list.begun, other),
        }
        shared.in_flight -= 1;
    }

    fn compact_if_due(&mut self, conn: &mut Conn, shared: &mut Shared) {
        let Some(compactor) = self.compactor.as_mut().filter(|c| c.sent.is_none()) else {
            return;
        };
        let due = shared.stats.window.start + compactor.count * compactor.period;
        if shared.now + compactor.period / KEPT_SHARE >= due && self.revision > 0 {
            compactor.revision.get_or_insert(self.revision);
        }
        if let Some(revision) = compactor.revision.take_if(|_| shared.now >= due) {
            compactor.count += 1;
            compactor.sent = Some(shared.now);
            shared.in_flight += 1;
            conn.call(Method::Compact, COMPACT, Body::Count, |o| {
                messages::compact(o, revision, false)
            });
        }
    }

    fn compaction_ended(&mut self, shared: &mut Shared, outcome: &Outcome) {
        if let Some(sent) = self.compactor.as_mut().and_then(|c| c.sent.take()) {
            shared.in_flight -= 1;
            if !matches!(outcome, Outcome::Ok { .. }) {
                shared.failed(sent, outcome);
            }
        }
    }
}

impl List {
    fn ask(&self, conn: &mut Conn, shared: &mut Shared) {
        shared.keys.prefix(self.prefix, &mut shared.key);
        let end = prefix_end(&shared.key);
        if self.count > 0 {
            let next = self.prefix * KEYS_PER_PREFIX + self.count;
            shared.keys.key(next, &mut shared.key);
        }
        conn.call(Method::Range, LIST, Body::Deliver, |o| {
            messages::range_page_at(o, &shared.key, &end, PAGE, self.revision)
        });
    }
}

impl Load for ApiServer {
    fn start(&mut self, conn: &mut Conn, shared: &mut Shared) {
        // So that the connections do not list all at once.
        self.unlisted = shared.random.below(UPDATES_PER_LIST);
        self.updates.start(conn, shared);
    }

    fn fire(&mut self, conn: &mut Conn, shared: &mut Shared, due: Nanos) {
        self.updates.fire(conn, shared, due);
    }

    fn message(&mut self, conn: &mut Conn, shared: &mut Shared, token: u32, message: &[u8]) {
        let revision = messages::header_revision(message);
        match &mut self.list {
            Some(list) if token == LIST => {
                let count = messages::range_kvs(message) as u64;
                list.count += count;
                list.has_more = count > 0 && messages::range_more(message);
                if list.revision == 0 {
                    list.revision = revision;
                }
            }
            _ => {
                self.revision = self.revision.max(revision);
                self.updates.message(conn, shared, token, message);
            }
        }
    }

    fn end(&mut self, conn: &mut Conn, shared: &mut Shared, token: u32, outcome: Outcome) {
        let goes_on = !shared.stopping && outcome != Outcome::Lost;
        match token {
            LIST => self.page_ended(conn, shared, &outcome),
            COMPACT => self.compaction_ended(shared, &outcome),
            _ => {
                self.unlisted += 1;
                self.updates.end(conn, shared, token, outcome);
            }
        }
        if goes_on {
            self.list_if_due(conn, shared);
            self.compact_if_due(conn, shared);
        }
    }

    fn abandon(&mut self, shared: &mut Shared) {
        self.updates.abandon(shared);
        let list = self.list.as_ref().map(|list| list.begun);
        let compaction = self.compactor.as_ref().and_then(|c| c.sent);
        for begun in list.into_iter().chain(compaction) {
            shared.unanswered(begun);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::keys::Keyspace;
    use crate::stats::{Stats, Window};
    use crate::transport::{Protocol, pb};

    const OK: Outcome = Outcome::Ok { bytes: 0 };

    fn shared() -> Shared {
        let (start, end) = (1_000, Nanos::MAX);
        let keys = Keyspace {
            count: 2_000,
            key_bytes: 24,
        };
        Shared::new(Stats::new(Window { start, end }), keys, 64, 1, Vec::new())
    }

    fn answer(revision: u64, keys: u64, has_more: bool) -> Vec<u8> {
        let mut out = Vec::new();
        pb::message(&mut out, 1, |o| pb::uint(o, 3, revision));
        for _ in 0..keys {
            pb::message(&mut out, 2, |o| pb::bytes(o, 1, b"k"));
        }
        pb::uint(&mut out, 3, u64::from(has_more));
        out
    }

    #[test]
    fn a_list_keeps_the_revision_of_its_first_page_and_must_be_complete() {
        for (second_page, errors) in [(500, 0), (499, 1)] {
            let (mut conn, mut s) = (Conn::new("h", None), shared());
            s.verify = true;
            let mut load = ApiServer::new(0, None);
            load.unlisted = UPDATES_PER_LIST;
            load.list_if_due(&mut conn, &mut s);
            load.message(&mut conn, &mut s, LIST, &answer(7, 500, true));
            load.end(&mut conn, &mut s, LIST, OK);
            load.message(&mut conn, &mut s, LIST, &answer(9, second_page, false));
            assert_eq!(load.list.as_ref().unwrap().revision, 7);
            load.end(&mut conn, &mut s, LIST, OK);
            assert_eq!((s.in_flight, s.stats.errors.len()), (0, errors));
        }
    }

    #[test]
    fn each_period_begins_with_a_compaction_to_a_slightly_older_revision() {
        let (mut conn, mut s) = (Conn::new("h", None), shared());
        let mut load = ApiServer::new(0, Some(1_000));
        let mut sent = Vec::new();
        for now in (50..2_500).step_by(50) {
            (s.now, load.revision) = (now, now as i64);
            let chosen = load.compactor.as_ref().unwrap().revision;
            load.compact_if_due(&mut conn, &mut s);
            if s.in_flight > 0 {
                sent.push((now, chosen.unwrap()));
                load.compaction_ended(&mut s, &OK);
            }
        }
        assert_eq!(sent, [(1_000, 900), (2_000, 1_900)]);
    }
}
