//! A member's page of metrics. [`TABLE`] has one row for each metric.
//!
//! Names, types and help texts are etcd's. A metric with labels does not appear until it has a
//! value, as in etcd.

mod backups;
mod features;
mod peers;
mod placeholders;
mod placement;
mod tls;
mod v2;
mod witness;

use std::sync::Arc;

use config::VERSION_ETCD;
use http::{HeaderMap, HeaderValue, Response, header};
use member::Member;
use metrics::{CallMetrics, MethodMetrics, Metrics, REQUEST_TYPES};
use proto::error::Code;
use proto::etcdserverpb::AlarmType;
use proto::methods::{self, Method};
use replica::Status;
use replica::watch::Stats;
use state::ReadView;
use state::membership::id_to_hex;
use transport::grpc::body::Body;
use transport::metrics::{Counter, Histogram};
use transport::metrics::{Lines, Page};

use super::process::{FileLimit, Process};
use crate::shard::Shard;
use peers::Peer;

/// Answers a request with these headers: all metrics with their current values.
pub(crate) fn answer(shard: &Shard, request: &HeaderMap) -> Response<Body> {
    let member = &shard.member;
    let _serving = member.metrics.pages_in_progress.begin();
    let now = Now::of(shard);
    let mut page = Page::default();
    rows().for_each(|row| row.write(&now, &mut page));
    member.metrics.pages.inc();

    let accepted = request.get_all(header::ACCEPT_ENCODING).iter();
    let (headers, body) = page.into_response(accepted.map(HeaderValue::as_bytes));
    let mut response = Response::builder();
    for (name, value) in headers {
        response = response.header(*name, *value);
    }
    let response = response.body(Body::Full(Some(body.into())));
    response.expect("the headers are constants")
}

fn rows() -> impl Iterator<Item = &'static Row> {
    let tables = [
        TABLE,
        backups::TABLE,
        features::TABLE,
        placement::TABLE,
        peers::TABLE,
        tls::TABLE,
        v2::TABLE,
        witness::TABLE,
        placeholders::TABLE,
    ];
    tables.into_iter().flatten()
}

/// All data that rows read, taken at one moment.
pub(super) struct Now<'a> {
    shard: &'a Shard,
    pub member: &'a Member,
    pub metrics: &'a Metrics,
    calls: CallMetrics,
    raft: Status,
    view: Arc<ReadView>,
    watch: Stats,
    process: Process,
    files: FileLimit,
    pub peers: Vec<Peer>,
}

impl<'a> Now<'a> {
    fn of(shard: &'a Shard) -> Self {
        let member = &*shard.member;
        Now {
            shard,
            member,
            metrics: &member.metrics,
            calls: member.metrics.calls(),
            raft: member.raft.get(),
            view: member.view.load_full(),
            watch: member.metrics.watch_stats(),
            process: Process::now(),
            files: FileLimit::now(),
            peers: peers::all(member),
        }
    }
}

/// A metric of the page.
pub(super) struct Row {
    name: &'static str,
    kind: &'static str,
    help: &'static str,
    value: Value,
}

/// Source of a row's lines.
enum Value {
    One(fn(&Now) -> u64),
    Seconds(fn(&Now) -> f64),
    Histogram(fn(&Metrics) -> &Histogram),
    /// One line for each combination of labels.
    Lines(fn(&mut Lines, &Now)),
}

pub(super) const fn row(
    name: &'static str,
    kind: &'static str,
    help: &'static str,
    write: fn(&mut Lines, &Now),
) -> Row {
    let value = Value::Lines(write);
    Row {
        name,
        kind,
        help,
        value,
    }
}

const fn gauge(name: &'static str, help: &'static str, value: fn(&Now) -> u64) -> Row {
    let (kind, value) = ("gauge", Value::One(value));
    Row {
        name,
        kind,
        help,
        value,
    }
}

const fn counter(name: &'static str, help: &'static str, value: fn(&Now) -> u64) -> Row {
    let (kind, value) = ("counter", Value::One(value));
    Row {
        name,
        kind,
        help,
        value,
    }
}

const fn histogram(
    name: &'static str,
    help: &'static str,
    value: fn(&Metrics) -> &Histogram,
) -> Row {
    let (kind, value) = ("histogram", Value::Histogram(value));
    Row {
        name,
        kind,
        help,
        value,
    }
}

const fn seconds(
    name: &'static str,
    kind: &'static str,
    help: &'static str,
    value: fn(&Now) -> f64,
) -> Row {
    let value = Value::Seconds(value);
    Row {
        name,
        kind,
        help,
        value,
    }
}

/// The metrics that have no table in a submodule.
#[rustfmt::skip]
const TABLE: &[Row] = &[
    row("etcd_cluster_version", "gauge", "Which version is running. 1 for 'cluster_version' label with current cluster version",
        |lines, now| if let Some(version) = now.view.cluster_version().version {
            lines.put(&[("cluster_version", &format!("{}.{}", version.major, version.minor))], 1);
        }),

    gauge("etcd_debugging_auth_revision", "The current revision of auth store.", |now| now.view.auth().revision()),
    counter("etcd_debugging_lease_granted_total", "The total number of granted leases.", |now| now.metrics.leases_granted.get()),
    counter("etcd_debugging_lease_renewed_total", "The number of renewed leases seen by the leader.", |now| now.metrics.leases_renewed.get()),
    counter("etcd_debugging_lease_revoked_total", "The total number of revoked leases.", |now| now.metrics.leases_revoked.get()),
    histogram("etcd_debugging_lease_ttl_total", "Bucketed histogram of lease TTLs.", |metrics| &metrics.lease_ttls),
    row("etcd_debugging_mvcc_compact_revision", "gauge", "The revision of the last compaction in store.", |lines, now| lines.put(&[], now.view.compact_revision())),
    gauge("etcd_debugging_mvcc_current_revision", "The current revision of store.", |now| number(now.view.revision())),
    counter("etcd_debugging_mvcc_db_compaction_keys_total", "Total number of db keys compacted.", |now| now.metrics.compacted_keys.get()),
    gauge("etcd_debugging_mvcc_db_compaction_last", "The unix time of the last db compaction. Resets to 0 on start.", |now| now.metrics.compaction_last.get()),
    histogram("etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds", "Bucketed histogram of db compaction pause duration.", |metrics| &metrics.compaction_pauses_ms),
    histogram("etcd_debugging_mvcc_db_compaction_total_duration_milliseconds", "Bucketed histogram of db compaction total duration.", |metrics| &metrics.compactions_ms),
    counter("etcd_debugging_mvcc_events_total", "Total number of events sent by this member.", |now| now.watch.events),
    gauge("etcd_debugging_mvcc_keys_total", "Total number of keys.", |now| now.view.key_count()),
    // Always 0: a watcher that is behind has only a position in the history, and no queue of
    // events.
    gauge("etcd_debugging_mvcc_pending_events_total", "Total number of pending events to be sent.", |_| 0),
    gauge("etcd_debugging_mvcc_slow_watcher_total", "Total number of unsynced slow watchers.", |now| now.watch.behind as u64),
    gauge("etcd_debugging_mvcc_total_put_size_in_bytes", "The total size of put kv pairs seen by this member.", |now| now.metrics.put_bytes.get()),
    gauge("etcd_debugging_mvcc_watch_stream_total", "Total number of watch streams.", |now| now.watch.streams as u64),
    gauge("etcd_debugging_mvcc_watcher_total", "Total number of watchers.", |now| now.watch.watchers as u64),
    row("etcd_debugging_server_alarms", "gauge", "Alarms for every member in cluster. 1 for 'server_id' label with current ID. 2 for 'alarm_type' label with type of this alarm", alarms),
    counter("etcd_debugging_server_lease_expired_total", "The total number of expired leases.", |now| now.raft.leases_expired),
    histogram("etcd_debugging_server_watch_send_loop_control_stream_duration_seconds", "The total duration in seconds of running through the send loop control stream response.", |metrics| &metrics.watch_sending.control),
    histogram("etcd_debugging_server_watch_send_loop_progress_duration_seconds", "The total duration in seconds of running through the progress loop control stream response.", |metrics| &metrics.watch_sending.progress),
    histogram("etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds", "The average duration in seconds of running through the send loop watch stream response, per event.", |metrics| &metrics.watch_sending.per_event),
    histogram("etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds", "The total duration in seconds of running through the send loop watch stream response all events.", |metrics| &metrics.watch_sending.events),

    // A checkpoint is the closest equivalent to a commit of etcd's backend.
    histogram("etcd_disk_backend_commit_duration_seconds", "The latency distributions of commit called by backend.", |metrics| &metrics.backend_commit),
    histogram("etcd_disk_backend_defrag_duration_seconds", "The latency distribution of backend defragmentation.", |metrics| &metrics.backend_defrag),
    histogram("etcd_disk_backend_snapshot_duration_seconds", "The latency distribution of backend snapshots.", |metrics| &metrics.backend_snapshot),
    gauge("etcd_disk_defrag_inflight", "Whether or not defrag is active on the member. 1 means active, 0 means not.", |now| now.member.long_calls.is_defragmenting().into()),
    histogram("etcd_disk_wal_fsync_duration_seconds", "The latency distributions of fsync called by WAL.", |metrics| &metrics.wal_fsync),
    gauge("etcd_disk_wal_write_bytes_total", "Total number of bytes written in WAL.", |now| now.metrics.wal_write_bytes.get()),
    histogram("etcd_disk_wal_write_duration_seconds", "The latency distributions of write called by WAL.", |metrics| &metrics.wal_write),

    // Former names, for dashboards and alerts that were written for etcd 3.4 or earlier.
    gauge("etcd_debugging_mvcc_db_total_size_in_bytes", "Total size of the underlying database physically allocated in bytes.", |now| now.view.file_bytes()),
    counter("etcd_debugging_mvcc_delete_total", "Total number of deletes seen by this member.", |now| now.metrics.deletes.get()),
    counter("etcd_debugging_mvcc_put_total", "Total number of puts seen by this member.", |now| now.metrics.puts.get()),
    counter("etcd_debugging_mvcc_range_total", "Total number of ranges seen by this member.", |now| now.metrics.ranges.get() + now.calls.ranges.get()),
    counter("etcd_debugging_mvcc_txn_total", "Total number of txns seen by this member.", |now| now.metrics.txns.get() + now.calls.txns.get()),

    // Always 0: reads do not block writers, so no transaction stays open for them.
    gauge("etcd_mvcc_db_open_read_transactions", "The number of currently open read transactions", |_| 0),
    gauge("etcd_mvcc_db_total_size_in_bytes", "Total size of the underlying database physically allocated in bytes.", |now| now.view.file_bytes()),
    gauge("etcd_mvcc_db_total_size_in_use_in_bytes", "Total size of the underlying database logically in use in bytes.", |now| now.view.live_bytes()),
    counter("etcd_mvcc_delete_total", "Total number of deletes seen by this member.", |now| now.metrics.deletes.get()),
    histogram("etcd_mvcc_hash_duration_seconds", "The latency distribution of storage hash operation.", |metrics| &metrics.hash),
    histogram("etcd_mvcc_hash_rev_duration_seconds", "The latency distribution of storage hash by revision operation.", |metrics| &metrics.hash_rev),
    counter("etcd_mvcc_put_total", "Total number of puts seen by this member.", |now| now.metrics.puts.get()),
    counter("etcd_mvcc_range_total", "Total number of ranges seen by this member.", |now| now.metrics.ranges.get() + now.calls.ranges.get()),
    counter("etcd_mvcc_txn_total", "Total number of txns seen by this member.", |now| now.metrics.txns.get() + now.calls.txns.get()),

    counter("etcd_network_client_grpc_received_bytes_total", "The total number of bytes received from grpc clients.", |now| now.calls.received_bytes.get()),
    counter("etcd_network_client_grpc_sent_bytes_total", "The total number of bytes sent to grpc clients.", |now| now.calls.sent_bytes.get()),
    row("etcd_network_known_peers", "gauge", "The current number of known peers.", known_peers),

    // Entries are applied in batches, and one measurement covers a whole batch.
    row("etcd_server_apply_duration_seconds", "histogram", "The latency distributions of v2 apply called by backend.",
        |lines, now| lines.buckets(&[("op", "Batch"), ("success", "true"), ("version", "v3")], &now.metrics.applied_batches)),
    row("etcd_server_client_requests_total", "counter", "The total number of client requests per client version.", client_requests),
    row("etcd_server_feature_enabled", "gauge", "Whether or not a feature is enabled. 1 is enabled, 0 is not.",
        |lines, now| for (name, stage, on) in now.member.settings().feature_gates.all() {
            lines.put(&[("name", name), ("stage", stage)], u8::from(on));
        }),
    row("etcd_server_go_version", "gauge", "Which Go version server is running with. 1 for 'server_go_version' label with current version.",
        |lines, _| lines.put(&[("server_go_version", "none")], 1)),
    gauge("etcd_server_has_leader", "Whether or not a leader exists. 1 is existence, 0 is not.", |now| u64::from(now.raft.leader != 0)),
    counter("etcd_server_health_failures", "The total number of failed health checks", |now| now.metrics.health_failures.get()),
    counter("etcd_server_health_success", "The total number of successful health checks", |now| now.metrics.health_success.get()),
    row("etcd_server_healthcheck", "gauge", "The result of each kind of healthcheck.",
        |lines, now| for ((kind, name), check) in now.metrics.checks() {
            lines.put(&[("name", name), ("type", kind)], u8::from(check.is_well));
        }),
    row("etcd_server_healthchecks_total", "counter", "The total number of each kind of healthcheck.",
        |lines, now| for ((kind, name), check) in now.metrics.checks() {
            for (status, count) in [("error", check.errors), ("success", check.successes)] {
                lines.put(&[("name", name), ("status", status), ("type", kind)], count);
            }
        }),
    counter("etcd_server_heartbeat_send_failures_total", "The total number of leader heartbeat send failures (likely overloaded from slow disk).", |now| now.metrics.heartbeat_send_failures.get()),
    row("etcd_server_id", "gauge", "Server or member ID in hexadecimal format. 1 for 'server_id' label with current ID.",
        |lines, now| lines.put(&[("server_id", &format!("{:x}", now.member.member_id))], 1)),
    gauge("etcd_server_is_leader", "Whether or not this member is a leader. 1 if is, 0 otherwise.", |now| now.raft.is_leader.into()),
    gauge("etcd_server_is_learner", "Whether or not this member is a learner. 1 if is, 0 otherwise.", |now| now.raft.is_learner.into()),
    counter("etcd_server_leader_changes_seen_total", "The number of leader changes seen.", |now| now.member.raft.leaders_seen()),
    row("etcd_server_learner_promote_failures", "counter", "The total number of failed learner promotions (likely learner not ready) while this member is leader.",
        |lines, now| for (reason, count) in now.metrics.promotion_failures() {
            lines.put(&[("Reason", reason)], count);
        }),
    counter("etcd_server_learner_promote_successes", "The total number of successful learner promotions while this member is leader.", |now| now.metrics.learner_promotions.get()),
    gauge("etcd_server_proposals_applied_total", "The total number of consensus proposals applied.", |now| now.view.applied().0),
    gauge("etcd_server_proposals_committed_total", "The total number of consensus proposals committed.", |now| now.raft.committed),
    counter("etcd_server_proposals_failed_total", "The total number of failed proposals seen.", |now| now.calls.proposals_failed.get()),
    gauge("etcd_server_proposals_pending", "The current number of pending proposals to commit.", |now| now.calls.proposals_pending(now.raft.leader != 0)),
    gauge("etcd_server_quota_backend_bytes", "Current backend storage quota size in bytes.", |now| now.member.settings().quota_shown),
    row("etcd_server_range_duration_seconds", "histogram", "The latency distributions of txn.Range",
        |lines, now| for (success, took) in ["false", "true"].iter().zip(&now.calls.range_durations) {
            lines.buckets(&[("success", success)], took);
        }),
    counter("etcd_server_read_indexes_failed_total", "The total number of failed read indexes seen.", |now| now.raft.read_indexes_failed),
    row("etcd_server_request_duration_seconds", "histogram", "Response latency distribution in seconds for each type.",
        |lines, now| for (kind, outcomes) in REQUEST_TYPES.iter().zip(&now.calls.requests) {
            for (success, took) in ["false", "true"].iter().zip(outcomes) {
                lines.buckets(&[("success", success), ("type", kind)], took);
            }
        }),
    counter("etcd_server_slow_apply_total", "The total number of slow apply requests (likely overloaded from slow disk).", |now| now.metrics.slow_applies.get() + now.calls.slow_reads.get()),
    counter("etcd_server_slow_read_indexes_total", "The total number of pending read indexes not in sync with leader's or timed out read index requests.", |now| now.raft.slow_read_indexes),
    gauge("etcd_server_snapshot_apply_in_progress_total", "1 if the server is applying the incoming snapshot. 0 if none.", |now| now.metrics.is_installing.get()),
    row("etcd_server_version", "gauge", "Which version is running. 1 for 'server_version' label with current version.",
        |lines, _| lines.put(&[("server_version", VERSION_ETCD)], 1)),

    row("grpc_server_handled_total", "counter", "Total number of RPCs completed on the server, regardless of success or failure.", handled),
    row("grpc_server_handling_seconds", "histogram", "Histogram of response latency (seconds) of gRPC that had been application-level handled by the server.",
        |lines, now| if now.shard.settings.extensive {
            for (method, metrics) in methods::ALL.iter().zip(&now.calls.methods) {
                lines.every_bucket(&method_labels(method), &metrics.handling);
            }
        }),
    row("grpc_server_msg_received_total", "counter", "Total number of RPC stream messages received on the server.", |lines, now| by_method(lines, now, |method| &method.received)),
    row("grpc_server_msg_sent_total", "counter", "Total number of gRPC stream messages sent by the server.", |lines, now| by_method(lines, now, |method| &method.sent)),
    row("grpc_server_started_total", "counter", "Total number of RPCs started on the server.", |lines, now| by_method(lines, now, |method| &method.started)),

    gauge("os_fd_limit", "The file descriptor limit.", |now| now.files.max),
    gauge("os_fd_used", "The number of used file descriptors.", |now| now.files.open),
    seconds("process_cpu_seconds_total", "counter", "Total user and system CPU time spent in seconds.", |now| now.process.cpu_s),
    gauge("process_max_fds", "Maximum number of open file descriptors.", |now| now.files.max),
    counter("process_network_receive_bytes_total", "Number of bytes received by the process over the network.", |now| now.process.received_bytes),
    counter("process_network_transmit_bytes_total", "Number of bytes sent by the process over the network.", |now| now.process.sent_bytes),
    gauge("process_open_fds", "Number of open file descriptors.", |now| now.files.open),
    gauge("process_resident_memory_bytes", "Resident memory size in bytes.", |now| now.process.resident_bytes),
    seconds("process_start_time_seconds", "gauge", "Start time of the process since unix epoch in seconds.", |now| now.process.started_s),
    gauge("process_threads", "Number of threads of the process.", |now| now.process.threads),
    gauge("process_virtual_memory_bytes", "Virtual memory size in bytes.", |now| now.process.virtual_bytes),
    gauge("process_virtual_memory_max_bytes", "Maximum amount of virtual memory available in bytes.", |now| now.process.virtual_bytes_max),
    gauge("promhttp_metric_handler_requests_in_flight", "Current number of scrapes being served.", |now| now.metrics.pages_in_progress.get()),
    row("promhttp_metric_handler_requests_total", "counter", "Total number of scrapes by HTTP status code.",
        |lines, now| for (code, count) in [("200", now.metrics.pages.get()), ("500", 0), ("503", 0)] {
            lines.put(&[("code", code)], count);
        }),

    gauge("quorate_memory_limit_bytes", "Memory limit of this member in bytes.", |now| now.member.settings().memory.limit()),
    gauge("quorate_memory_used_bytes", "Memory usage in bytes that counts against the limit.", |now| now.member.settings().memory.used()),
    gauge("quorate_memory_short", "Whether this member is rejecting puts because memory is low (1) or not (0).", |now| now.member.settings().memory.is_short().into()),
    gauge("quorate_disk_buffering", "Whether the data directory is full or stalled, but the member still accepts writes into its WAL and memory (1), or not (0).", |now| now.member.is_buffering_writes().into()),
    gauge("quorate_disk_full", "Whether the WAL or the data directory is waiting for free disk space (1) or not (0).", |now| now.member.raft.disks().states.contains(&replica::DiskState::Full).into()),
    gauge("quorate_disk_needed_bytes", "Additional disk space that the data directory needs to accept new data, in bytes, or 0.", |now| now.member.raft.disks().needed_bytes),
    gauge("quorate_disk_stalled", "Whether the WAL or the data directory has completed no write within the stall timeout, or the member is out of service because of its disk (1), or not (0).", |now| (now.member.is_disk_stalled() || now.member.raft.disks().states.contains(&replica::DiskState::Stalled)).into()),
    seconds("quorate_wal_pending_seconds", "gauge", "Age of the unfinished WAL write in seconds, or 0.", |now| now.member.wal_pending_for().as_secs_f64()),
    counter("quorate_log_dropped_lines_total", "Total number of log lines dropped because an output was blocked.", |_| logging::dropped_lines()),
    gauge("quorate_store_disk_bytes", "Size of the key history on disk in bytes, after compression.", |now| now.view.segments().disk_bytes()),
    counter("quorate_damaged_files_total", "Total number of files found to be corrupt.", |now| now.metrics.corrupt_files.get()),
    counter("quorate_repaired_files_total", "Total number of corrupt files repaired.", |now| now.metrics.repaired_files.get()),
    counter("quorate_scrub_passes_total", "Total number of completed scrub passes.", |now| now.metrics.scrubs.get()),
    counter("quorate_scrub_bytes_total", "Total bytes of records verified by scrubbing.", |now| now.metrics.scrubbed_bytes.get()),
    row("quorate_refused_requests_total", "counter", "Total number of requests rejected by admission control.",
        |lines, now| for why in member::Overload::ALL {
            lines.put(&[("reason", why.label())], now.metrics.refused[why as usize].get());
        }),
    row("quorate_audit_log_dropped_lines_total", "counter", "Total number of audit log entries dropped because writes were too slow or failed.",
        |lines, now| if let Some(audit) = &now.member.audit {
            lines.put(&[], audit.dropped.get());
        }),
];

fn alarms(lines: &mut Lines, now: &Now) {
    for alarm in now.view.alarms().get(0) {
        let kind = AlarmType::try_from(alarm.alarm).map_or("UNKNOWN", |kind| kind.as_str_name());
        let server = format!("{:x}", alarm.member_id);
        lines.put(&[("alarm_type", kind), ("server_id", &server)], 1);
    }
}

/// Lists every member of the cluster, including this one.
fn known_peers(lines: &mut Lines, now: &Now) {
    let local = id_to_hex(now.member.member_id);
    for id in now.view.members().members.keys() {
        lines.put(&[("Local", &local), ("Remote", &id_to_hex(*id))], 1);
    }
}

fn client_requests(lines: &mut Lines, now: &Now) {
    for (version, [unary, stream]) in now.calls.clients.all() {
        for (kind, count) in [("unary", unary), ("stream", stream)] {
            lines.put(&[("client_api_version", &version), ("type", kind)], count);
        }
    }
}

fn handled(lines: &mut Lines, now: &Now) {
    for (method, metrics) in methods::ALL.iter().zip(&now.calls.methods) {
        let [name, service, kind] = method_labels(method);
        for (code, count) in Code::ALL.into_iter().zip(&metrics.handled) {
            let code = ("grpc_code", code.name());
            lines.put(&[code, name, service, kind], count.get());
        }
    }
}

fn by_method(lines: &mut Lines, now: &Now, count: fn(&MethodMetrics) -> &Counter) {
    for (method, metrics) in methods::ALL.iter().zip(&now.calls.methods) {
        lines.put(&method_labels(method), count(metrics).get());
    }
}

fn method_labels(method: &Method) -> [(&'static str, &'static str); 3] {
    let method = method.info();
    [
        ("grpc_method", method.name),
        ("grpc_service", method.service),
        ("grpc_type", method.kind.label()),
    ]
}

fn number(revision: i64) -> u64 {
    u64::try_from(revision).unwrap_or(0)
}

impl Row {
    fn write(&self, now: &Now, page: &mut Page) {
        page.metric(self.name, self.kind, self.help, |lines| match self.value {
            Value::One(value) => lines.put(&[], value(now)),
            Value::Seconds(value) => lines.put(&[], value(now)),
            Value::Histogram(value) => lines.every_bucket(&[], value(now.metrics)),
            Value::Lines(write) => write(lines, now),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_metric_stands_in_the_table_twice() {
        let mut names: Vec<_> = rows().map(|row| row.name).collect();
        let count = names.len();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), count);
    }
}
