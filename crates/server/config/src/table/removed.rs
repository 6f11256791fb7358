//! Options removed before etcd 3.7. Most are still accepted, so that old configurations work.

use super::Row;
use super::Sharing::Equal;
use super::Status::{Gate, Ignored, Renamed, Works};
use crate::value::Kind::{self, Any, Bool, Choice, Duration, Int, Megabytes, Text, Uint};

const LONG_AGO: &str = "it has had no effect since etcd 2";

#[rustfmt::skip]
pub(super) const ACCEPTED: &[Row] = &[
    Row::new("enable-v2", Bool, "true", "2345", Works,
        "Serve the v2 API under /v2 while v3 authentication is disabled. After a migration from etcd 3.6 or later, the default is false.").shared(Equal),
    Row::new("v2-deprecation", Choice(&["not-yet", "write-only", "write-only-skip-check", "write-only-drop-data", "gone"]),
        "write-only", "567", Ignored("the v2 deprecation stage does not affect Quorate's store"),
        "Deprecation stage of the v2 API."),
    Row::new("discovery", Text, "", "23456", Works,
        "v2 discovery URL used to bootstrap the cluster."),
    Row::new("discovery-proxy", Text, "", "23456", Works,
        "HTTP proxy for v2 discovery: [user:password@]host:port.").secret(),
    Row::new("proxy", Choice(&["off", "readonly", "on"]), "off", "2345", Works,
        "Run as a v2 proxy instead of a member: off, readonly or on."),
    Row::new("proxy-failure-wait", Uint, "5000", "2345", Works,
        "v2 proxy: time in milliseconds that an endpoint stays marked as failed."),
    Row::new("proxy-refresh-interval", Uint, "30000", "2345", Works,
        "v2 proxy: endpoint refresh interval in milliseconds."),
    Row::new("proxy-dial-timeout", Uint, "1000", "2345", Works,
        "v2 proxy: dial timeout in milliseconds; 0 disables it."),
    Row::new("proxy-write-timeout", Uint, "5000", "2345", Works,
        "v2 proxy: write timeout in milliseconds; 0 disables it."),
    Row::new("proxy-read-timeout", Uint, "0", "2345", Works,
        "v2 proxy: read timeout in milliseconds; 0 disables it."),
    Row::new("ca-file", Text, "", "23", Works,
        "Deprecated. Same as --trusted-ca-file with --client-cert-auth.").yaml("client-transport-security.ca-file"),
    Row::new("peer-ca-file", Text, "", "23", Works,
        "Deprecated. Same as --peer-trusted-ca-file with --peer-client-cert-auth.").yaml("peer-transport-security.ca-file"),
    Row::new("debug", Bool, "false", "234", Works,
        "Same as --log-level=debug, unless --log-level is set."),
    Row::new("log-package-levels", Text, "", "234", Ignored("there are no per-package log levels; use --log-level"),
        "Log level for each etcd package."),
    Row::new("log-output", Choice(&["default", "stdout", "stderr"]), "default", "234", Works,
        "Same as --log-outputs, which takes precedence."),
];

#[rustfmt::skip]
pub(super) const LONG_IGNORED: &[Row] = &[
    ignored("cluster-active-size"), ignored("cluster-remove-delay"), ignored("cluster-sync-interval"),
    ignored("config"), ignored("force"), ignored("max-result-buffer"), ignored("max-retry-attempts"),
    ignored("peer-heartbeat-interval"), ignored("peer-election-timeout"), ignored("retry-interval"),
    ignored("snapshot"), ignored("v"), ignored("vv"), ignored("test.coverprofile"), ignored("test.outputdir"),
];

/// Old names of options and feature gates, from when etcd called them experimental. etcd 3.7
/// refuses them.
#[rustfmt::skip]
pub(super) const EXPERIMENTAL: &[Row] = &[
    renamed("experimental-backend-bbolt-freelist-type", Text, "map", "4", "backend-bbolt-freelist-type"),
    renamed("experimental-bootstrap-defrag-threshold-megabytes", Megabytes, "0", "56", "bootstrap-defrag-threshold-megabytes"),
    gate("experimental-compact-hash-check-enabled", "56", "CompactHashCheck"),
    renamed("experimental-compact-hash-check-time", Duration, "1m0s", "56", "compact-hash-check-time"),
    renamed("experimental-compaction-batch-limit", Int, "0", "456", "compaction-batch-limit"),
    renamed("experimental-compaction-sleep-interval", Duration, "0s", "56", "compaction-sleep-interval"),
    renamed("experimental-corrupt-check-time", Duration, "0s", "3456", "corrupt-check-time"),
    renamed("experimental-distributed-tracing-address", Text, "localhost:4317", "56", "distributed-tracing-address"),
    renamed("experimental-distributed-tracing-instance-id", Text, "", "56", "distributed-tracing-instance-id"),
    renamed("experimental-distributed-tracing-sampling-rate", Int, "0", "56", "distributed-tracing-sampling-rate"),
    renamed("experimental-distributed-tracing-service-name", Text, "etcd", "56", "distributed-tracing-service-name"),
    renamed("experimental-downgrade-check-time", Duration, "5s", "56", "downgrade-check-time"),
    renamed("experimental-enable-distributed-tracing", Bool, "false", "56", "enable-distributed-tracing"),
    gate("experimental-enable-lease-checkpoint", "456", "LeaseCheckpoint"),
    gate("experimental-enable-lease-checkpoint-persist", "456", "LeaseCheckpointPersist"),
    Row::new("experimental-enable-v2v3", Text, "", "345", Ignored("v2 keys are kept in a separate store"),
        "Prefix for v2 keys in the v3 store."),
    gate("experimental-initial-corrupt-check", "3456", "InitialCorruptCheck"),
    renamed("experimental-memory-mlock", Bool, "false", "56", "memory-mlock"),
    renamed("experimental-peer-skip-client-san-verification", Bool, "false", "23456", "peer-skip-client-san-verification"),
    renamed("experimental-snapshot-catchup-entries", Uint, "5000", "56", "snapshot-catchup-entries"),
    gate("experimental-stop-grpc-service-on-defrag", "56", "StopGRPCServiceOnDefrag"),
    gate("experimental-txn-mode-write-with-shared-buffer", "56", "TxnModeWriteWithSharedBuffer"),
    renamed("experimental-warning-apply-duration", Duration, "100ms", "456", "warning-apply-duration"),
    renamed("experimental-warning-unary-request-duration", Duration, "300ms", "6", "warning-unary-request-duration"),
    renamed("experimental-watch-progress-notify-interval", Duration, "0s", "456", "watch-progress-notify-interval"),
];

const fn ignored(name: &'static str) -> Row {
    Row::new(
        name,
        Any,
        "",
        "234567",
        Ignored(LONG_AGO),
        "Accepted and ignored.",
    )
    .yaml("")
}

/// Makes the row of an old name. `kind` and `default` are those of the new option.
const fn renamed(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    releases: &'static str,
    to: &'static str,
) -> Row {
    Row::new(name, kind, default, releases, Renamed(to), "Deprecated.")
}

const fn gate(name: &'static str, releases: &'static str, gate: &'static str) -> Row {
    Row::new(name, Bool, "false", releases, Gate(gate), "Deprecated.")
}
