//! Placeholder metrics for etcd components that Quorate lacks. They are always zero, so that
//! queries and alerts on absent series behave as with etcd.

use transport::metrics::Histogram;

use super::{Lines, Row, counter, gauge, row};

#[rustfmt::skip]
pub(super) const TABLE: &[Row] = &[
    // A checkpoint has no such phases.
    row("etcd_debugging_disk_backend_commit_rebalance_duration_seconds", "histogram", "The latency distributions of commit.rebalance called by bboltdb backend.", |lines, _| never(lines, 0.001, 14)),
    row("etcd_debugging_disk_backend_commit_spill_duration_seconds", "histogram", "The latency distributions of commit.spill called by bboltdb backend.", |lines, _| never(lines, 0.001, 14)),
    row("etcd_debugging_disk_backend_commit_write_duration_seconds", "histogram", "The latency distributions of commit.write called by bboltdb backend.", |lines, _| never(lines, 0.001, 14)),
    // One pass compacts the index and the history.
    row("etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds", "histogram", "Bucketed histogram of index compaction pause duration.", |lines, _| never(lines, 0.5, 14)),
    // Snapshot files: here a snapshot goes into the store itself.
    row("etcd_debugging_snap_save_marshalling_duration_seconds", "histogram", "The marshalling cost distributions of save called by snapshot.", |lines, _| never(lines, 0.001, 14)),
    row("etcd_debugging_snap_save_total_duration_seconds", "histogram", "The total latency distributions of save called by snapshot.", |lines, _| never(lines, 0.001, 14)),
    row("etcd_snap_db_fsync_duration_seconds", "histogram", "The latency distributions of fsyncing .snap.db file", |lines, _| never(lines, 0.001, 14)),
    row("etcd_snap_db_save_total_duration_seconds", "histogram", "The total latency distributions of v3 snapshot save", |lines, _| never(lines, 0.1, 10)),
    row("etcd_snap_fsync_duration_seconds", "histogram", "The latency distributions of fsync called by snap.", |lines, _| never(lines, 0.001, 14)),
    // etcd's members show the counts of its gRPC proxy, too, and never count anything there.
    gauge("etcd_grpc_proxy_cache_hits_total", "Total number of cache hits", |_| 0),
    gauge("etcd_grpc_proxy_cache_keys_total", "Total number of keys/ranges cached", |_| 0),
    gauge("etcd_grpc_proxy_cache_misses_total", "Total number of cache misses", |_| 0),
    counter("etcd_grpc_proxy_events_coalescing_total", "Total number of events coalescing", |_| 0),
    gauge("etcd_grpc_proxy_watchers_coalescing_total", "Total number of current watchers coalescing", |_| 0),
];

/// Writes an empty histogram with `count` buckets. The first ends at `first`, each further one at
/// twice the bound before.
fn never(lines: &mut Lines, first: f64, count: usize) {
    lines.every_bucket(&[], &Histogram::new(first, count));
}
