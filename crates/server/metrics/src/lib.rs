//! Counters and histograms of the member, under etcd's names.
//!
//! The code that does something also counts it, with plain atomics: requests need no registry and
//! no lookup. Values that exist elsewhere (the published view, the raft status, the process) are
//! read when `http::page` writes the page.
//!
//! Start with [`Metrics`]. Names and types are those of upstream's `/metrics`, even odd ones: some
//! gauges are called `_total`.

pub mod attribution;
mod calls;
mod heartbeats;
pub mod recent;
mod requests;
pub mod stages;
mod v2;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use limits::Overload;
use replica::watch::Stats;
use state::Operations;
use transport::metrics::{Counter, Gauge, Histogram};

pub use calls::{CallMetrics, MethodMetrics};
pub use heartbeats::Heartbeats;
pub use requests::{CancelGuard, CountedProposal, CountedRange, REQUEST_TYPES, RequestType};
pub use v2::{Reads, V2Metrics};

/// Time to encode the messages of watch streams.
#[derive(Debug)]
pub struct WatchSending {
    /// Answers to the creation and cancellation of watchers.
    pub control: Histogram,
    pub progress: Histogram,
    /// Messages with events.
    pub events: Histogram,
    pub per_event: Histogram,
}

/// All metrics of the member.
#[derive(Debug)]
pub struct Metrics {
    /// Calls by the threads that answer them.
    threads: Mutex<Vec<Arc<CallMetrics>>>,
    /// Requests of the member itself.
    pub own_calls: CallMetrics,
    /// Panic boundaries, which also count the panics. Backups and traces have their own.
    pub console: contain::Boundary,
    pub services: contain::Boundary,

    /// Operations of applied entries, as etcd's `mvcc` counts them.
    pub ranges: Counter,
    pub puts: Counter,
    /// Bytes of the keys and values of all puts.
    pub put_bytes: Counter,
    pub deletes: Counter,
    pub txns: Counter,

    /// Files found to be corrupt, and those of them that were replaced.
    pub corrupt_files: Counter,
    pub repaired_files: Counter,
    /// Completed passes of the scrub, and the total bytes that it has read.
    pub scrubs: Counter,
    pub scrubbed_bytes: Counter,

    pub slow_applies: Counter,
    /// Time to apply a batch of entries.
    pub applied_batches: Histogram,
    pub heartbeat_send_failures: Counter,

    pub leases_granted: Counter,
    /// TTLs of granted leases, in seconds.
    pub lease_ttls: Histogram,
    pub leases_revoked: Counter,
    pub leases_renewed: Counter,

    /// Learners that this member has promoted to voters as leader.
    pub learner_promotions: Counter,
    /// Number of refused promotions, by reason.
    promotion_failures: Mutex<BTreeMap<&'static str, u64>>,

    /// Requests that a limit on clients has refused, by [`Overload`].
    pub refused: [Counter; Overload::ALL.len()],

    pub health_success: Counter,
    pub health_failures: Counter,
    checks: Mutex<BTreeMap<(&'static str, &'static str), Check>>,
    /// Number of times that the metrics page was served.
    pub pages: Counter,
    pub pages_in_progress: Gauge,

    /// Unix time in seconds at which the last compaction was complete.
    pub compaction_last: Gauge,
    /// Versions of keys that compactions removed.
    pub compacted_keys: Counter,
    /// Milliseconds from a compaction to the end of its background pass.
    pub compactions_ms: Histogram,
    /// Milliseconds of that pass during which no entry is applied.
    pub compaction_pauses_ms: Histogram,
    /// 1 while a snapshot from another member replaces the state.
    pub is_installing: Gauge,

    pub wal_fsync: Histogram,
    pub wal_write: Histogram,
    pub wal_write_bytes: Counter,
    /// Checkpoints of the applied state, the closest equivalent to a commit of etcd's backend.
    pub backend_commit: Histogram,
    pub backend_defrag: Histogram,
    pub backend_snapshot: Histogram,
    pub hash: Histogram,
    pub hash_rev: Histogram,

    pub watch_sending: WatchSending,
    pub recent: recent::Recent,
    pub attribution: Arc<attribution::Attribution>,
    /// Values of each hub.
    watch: Mutex<BTreeMap<usize, Stats>>,
}

impl Default for Metrics {
    fn default() -> Self {
        let milliseconds = || Histogram::new(0.001, 14);
        Metrics {
            threads: Mutex::default(),
            own_calls: CallMetrics::default(),
            console: contain::Boundary::new("console"),
            services: contain::Boundary::new("services"),
            ranges: Counter::default(),
            puts: Counter::default(),
            put_bytes: Counter::default(),
            deletes: Counter::default(),
            txns: Counter::default(),
            corrupt_files: Counter::default(),
            repaired_files: Counter::default(),
            scrubs: Counter::default(),
            scrubbed_bytes: Counter::default(),
            slow_applies: Counter::default(),
            applied_batches: Histogram::new(0.0001, 20),
            heartbeat_send_failures: Counter::default(),
            leases_granted: Counter::default(),
            lease_ttls: Histogram::new(1.0, 24),
            leases_revoked: Counter::default(),
            leases_renewed: Counter::default(),
            learner_promotions: Counter::default(),
            promotion_failures: Mutex::default(),
            refused: Default::default(),
            health_success: Counter::default(),
            health_failures: Counter::default(),
            checks: Mutex::default(),
            pages: Counter::default(),
            pages_in_progress: Gauge::default(),
            compaction_last: Gauge::default(),
            compacted_keys: Counter::default(),
            compactions_ms: Histogram::new(100.0, 14),
            compaction_pauses_ms: Histogram::new(1.0, 13),
            is_installing: Gauge::default(),
            wal_fsync: milliseconds(),
            wal_write: milliseconds(),
            wal_write_bytes: Counter::default(),
            backend_commit: milliseconds(),
            backend_defrag: Histogram::new(0.1, 13),
            backend_snapshot: Histogram::new(0.01, 17),
            hash: Histogram::new(0.01, 15),
            hash_rev: Histogram::new(0.01, 15),
            watch_sending: WatchSending {
                control: milliseconds(),
                progress: milliseconds(),
                events: milliseconds(),
                per_event: milliseconds(),
            },
            recent: recent::Recent::default(),
            attribution: Arc::default(),
            watch: Mutex::default(),
        }
    }
}

impl Metrics {
    /// Counts the operations of an applied batch.
    pub fn applied(&self, operations: &Operations) {
        self.ranges.add(operations.ranges);
        self.puts.add(operations.puts);
        self.put_bytes.add(operations.put_bytes);
        self.deletes.add(operations.deletes);
        self.txns.add(operations.txns);
    }

    /// Counts a refused promotion of a learner.
    pub fn promotion_failed(&self, why: &'static str) {
        let mut failures = self
            .promotion_failures
            .lock()
            .expect("no thread panics while it holds the failures");
        *failures.entry(why).or_default() += 1;
    }

    pub fn promotion_failures(&self) -> BTreeMap<&'static str, u64> {
        self.promotion_failures
            .lock()
            .expect("no thread panics while it holds the failures")
            .clone()
    }

    pub fn checks(&self) -> BTreeMap<(&'static str, &'static str), Check> {
        self.checks
            .lock()
            .expect("no thread panics while it holds the checks")
            .clone()
    }

    /// Records the result of a check of `/livez` or `/readyz`.
    pub fn checked(&self, kind: &'static str, name: &'static str, is_well: bool) {
        let mut checks = self
            .checks
            .lock()
            .expect("no thread panics while it holds the checks");
        let check = checks.entry((kind, name)).or_default();
        check.is_well = is_well;
        if is_well {
            check.successes += 1;
        } else {
            check.errors += 1;
        }
    }

    /// Stores the values of a hub.
    pub fn set_watch_stats(&self, hub: usize, stats: Stats) {
        self.watch
            .lock()
            .expect("no thread panics while it holds the watch counts")
            .insert(hub, stats);
    }

    /// The sum of all hubs' values.
    pub fn watch_stats(&self) -> Stats {
        let hubs = self
            .watch
            .lock()
            .expect("no thread panics while it holds the watch counts");
        hubs.values().fold(Stats::default(), |sum, hub| Stats {
            streams: sum.streams + hub.streams,
            watchers: sum.watchers + hub.watchers,
            behind: sum.behind + hub.behind,
            outstanding_bytes: sum.outstanding_bytes + hub.outstanding_bytes,
            events: sum.events + hub.events,
            messages: sum.messages + hub.messages,
        })
    }
}

/// Results of one health check.
#[derive(Clone, Copy, Debug, Default)]
pub struct Check {
    /// Result of the last run.
    pub is_well: bool,
    pub successes: u64,
    pub errors: u64,
}
