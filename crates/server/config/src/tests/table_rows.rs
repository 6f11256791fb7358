//! Tests the table, and the texts made from it.

use std::collections::BTreeMap;

use super::super::gates::GATES;
use super::super::table::{self, Status};
use super::super::{Given, Outcome, help};
use super::{exit, read_in};

/// All flags of etcd 3.7, 3.6, 3.5 and 3.2, except those that begin with `experimental-`.
const FLAGS: &str = "
    name data-dir wal-dir listen-peer-urls listen-client-urls listen-client-http-urls listen-metrics-urls max-snapshots max-wals
    snapshot-count heartbeat-interval election-timeout initial-election-tick-advance quota-backend-bytes
    backend-bbolt-freelist-type backend-batch-interval backend-batch-limit max-txn-ops max-request-bytes max-concurrent-streams
    grpc-keepalive-min-time grpc-keepalive-interval grpc-keepalive-timeout socket-reuse-port socket-reuse-address
    raft-read-timeout raft-write-timeout memory-mlock snapshot-catchup-entries
    initial-advertise-peer-urls advertise-client-urls initial-cluster initial-cluster-state initial-cluster-token discovery
    discovery-proxy discovery-fallback discovery-srv discovery-srv-name discovery-token discovery-endpoints
    discovery-dial-timeout discovery-request-timeout discovery-keepalive-time discovery-keepalive-timeout
    discovery-insecure-transport discovery-insecure-skip-tls-verify discovery-cert discovery-key discovery-cacert discovery-user
    discovery-password strict-reconfig-check pre-vote auto-compaction-mode auto-compaction-retention enable-v2 v2-deprecation
    max-learners proxy proxy-failure-wait proxy-refresh-interval proxy-dial-timeout proxy-write-timeout proxy-read-timeout
    cert-file key-file client-cert-file client-key-file client-cert-auth client-crl-file client-cert-allowed-hostname
    trusted-ca-file auto-tls peer-cert-file peer-key-file peer-client-cert-auth peer-trusted-ca-file peer-auto-tls
    peer-client-cert-file peer-client-key-file peer-crl-file peer-cert-allowed-cn peer-cert-allowed-hostname
    peer-skip-client-san-verification self-signed-cert-validity cipher-suites tls-min-version tls-max-version ca-file peer-ca-file
    cors host-whitelist auth-token bcrypt-cost auth-token-ttl
    logger log-outputs log-level log-format enable-log-rotation log-rotation-config-json debug log-package-levels log-output
    enable-pprof metrics enable-distributed-tracing distributed-tracing-address distributed-tracing-service-name
    distributed-tracing-instance-id distributed-tracing-sampling-rate
    enable-grpc-gateway corrupt-check-time compact-hash-check-time compaction-batch-limit compaction-sleep-interval
    watch-progress-notify-interval downgrade-check-time warning-apply-duration warning-unary-request-duration
    bootstrap-defrag-threshold-megabytes feature-gates unsafe-no-fsync force-new-cluster config-file version
    cluster-active-size cluster-remove-delay cluster-sync-interval config force max-result-buffer max-retry-attempts
    peer-heartbeat-interval peer-election-timeout retry-interval snapshot v vv test.coverprofile test.outputdir";

/// Flags that only Quorate has.
const OURS: &[&str] = &[
    "version-for-peers",
    "audit-log",
    "console",
    "nospace-alarm",
    "memory-limit",
    "client-threads",
    "scrub-interval",
    "leader-priority",
    "read-replica",
    "disk-stall-timeout",
    "auto-restore",
    "auto-restore-identity-file",
    "kubernetes-statefulset",
    "kubernetes-service-account-dir",
    "backup-url",
    "backup-recipients",
    "backup-credentials-file",
    "backup-use-metadata",
    "backup-interval",
    "backup-upload-interval",
    "backup-verify",
    "backup-keep-log",
    "backup-keep-daily",
    "backup-keep-weekly",
    "backup-max-wal-bytes",
    "backup-allow-unencrypted",
    "witness-credentials-file",
    "witness-use-metadata",
    "witness-cold-start",
    "client-cert-allowed-cn",
    "listen-dns",
    "dns-domain",
    "dns-ttl",
    "dns-recursor",
    "dns-skydns-zone",
    "listen-catalog",
    "enable-consul-catalog",
    "services-datacenter",
    "services-prefix",
    "services-publish",
    "services-user",
    "services-password",
    "root-password",
    "root-password-file",
    "managed-dir",
    "managed-cert-lifetime",
    "managed-cert-hosts",
    "client-cert-optional",
];

#[test]
fn every_flag_of_etcd_is_in_the_table_once() {
    let mut expected: Vec<_> = FLAGS.split_whitespace().collect();
    let mut actual: Vec<_> = table::rows()
        .filter(|row| !row.name.starts_with("experimental-") && !row.releases.is_empty())
        .map(|row| row.name)
        .collect();
    expected.sort_unstable();
    actual.sort_unstable();
    assert_eq!(expected, actual);
}

#[test]
fn rows_are_well_formed() {
    let mut keys = BTreeMap::new();
    for row in table::rows() {
        // Panics if the default is not a value of the row's kind.
        let _ = Given::default().value(row.name);
        assert!("234567".contains(row.releases), "{}", row.name);
        assert_eq!(
            row.releases.is_empty(),
            OURS.contains(&row.name),
            "{}",
            row.name
        );
        assert!(
            row.help.ends_with('.'),
            "{} is described in sentences",
            row.name
        );
        if !row.yaml.is_empty() {
            assert_eq!(
                keys.insert(row.yaml, row.name),
                None,
                "{} is the key of two options",
                row.yaml
            );
        }
    }
}

/// Names that etcd 3.2 to 3.6 called experimental, from the newest patch release of each.
const EXPERIMENTAL: &str =
    "experimental-backend-bbolt-freelist-type experimental-bootstrap-defrag-threshold-megabytes
    experimental-compact-hash-check-enabled experimental-compact-hash-check-time
    experimental-compaction-batch-limit experimental-compaction-sleep-interval
    experimental-corrupt-check-time experimental-distributed-tracing-address
    experimental-distributed-tracing-instance-id experimental-distributed-tracing-sampling-rate
    experimental-distributed-tracing-service-name experimental-downgrade-check-time
    experimental-enable-distributed-tracing experimental-enable-lease-checkpoint
    experimental-enable-lease-checkpoint-persist experimental-enable-v2v3
    experimental-initial-corrupt-check experimental-memory-mlock
    experimental-peer-skip-client-san-verification experimental-snapshot-catchup-entries
    experimental-stop-grpc-service-on-defrag experimental-txn-mode-write-with-shared-buffer
    experimental-warning-apply-duration experimental-warning-unary-request-duration
    experimental-watch-progress-notify-interval";

#[test]
fn every_experimental_name_leads_to_an_option_or_a_gate() {
    let expected: Vec<_> = EXPERIMENTAL.split_whitespace().collect();
    let old = |row: &&table::Row| row.name.starts_with("experimental-");
    let actual: Vec<_> = table::rows().filter(old).map(|row| row.name).collect();
    assert_eq!(expected, actual);
    for row in table::rows() {
        match row.status {
            Status::Renamed(to) => {
                let new = table::find(to).expect("the new name is an option");
                assert_eq!((row.kind, row.default), (new.kind, new.default), "{to}");
            }
            Status::Gate(name) => {
                assert!(GATES.iter().any(|gate| gate.name == name), "{name}");
            }
            _ => {}
        }
    }
}

#[test]
fn help_lists_sections_with_defaults() {
    for args in [["-h"], ["--help"], ["-help"]] {
        let exit = exit(&args, &[], None);
        assert_eq!((exit.code, exit.stderr.as_str()), (0, ""));
        for part in [
            "Usage:\n\n  quorate [flags]\n    Start a member.\n",
            "\nMember:\n  --name 'default'\n    Human-readable name of this member; must appear in --initial-cluster.\n  --data-dir ''\n",
            "\nClustering:\n  --initial-advertise-peer-urls 'http://localhost:2380'\n",
            "    FastLeaseKeepAlive=true|false (BETA - default=true)\n",
            "  --auto-tls 'false'\n    Generate a self-signed certificate for the client URLs.\n",
            "  --memory-mlock 'false'\n    Lock the process's memory to prevent swapping.\n    No effect yet: ",
        ] {
            assert!(
                exit.stdout.contains(part),
                "{part}\nis not in\n{}",
                exit.stdout
            );
        }
        assert!(!exit.stdout.contains("experimental-"));
    }
}

#[test]
fn the_version_begins_with_the_lines_of_etcd() {
    let exit = exit(&["--version"], &[], None);
    let names: Vec<_> = exit
        .stdout
        .lines()
        .filter_map(|line| line.split(": ").next())
        .collect();
    assert_eq!(
        names,
        [
            "etcd Version",
            "Git SHA",
            "Go Version",
            "Go OS/Arch",
            "Quorate Version"
        ]
    );
    assert!(exit.stdout.starts_with("etcd Version: 3.7.1\n"));
    // A variable cannot request the version.
    assert!(matches!(
        read_in(&[], &[("ETCD_VERSION", "true")], None),
        Outcome::Run(..)
    ));
}

#[test]
fn the_document_is_current() {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../../docs/reference/configuration.md"
    );
    let wanted = help::document();
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(path, &wanted).expect("the document can be written");
    }
    let found = std::fs::read_to_string(path).unwrap_or_default();
    assert!(
        found == wanted,
        "docs/reference/configuration.md is old: run UPDATE_DOCS=1 cargo test -p config the_document_is_current"
    );
}
