//! Tests the configuration file.

use transport::url;

use super::super::{AutoCompaction, Level};
use super::{assert_words, exit, mistakes, run_in};

/// A file like the sample that etcd ships.
const SAMPLE: &str = "
name: 'm1'
data-dir:
wal-dir:
snapshot-count: 10000
heartbeat-interval: 100
election-timeout: 1000
quota-backend-bytes: -1
listen-client-urls: http://localhost:2379,http://127.0.0.1:3379
max-wals: 5
cors:
discovery-fallback: 'proxy'
discovery-srv:
initial-cluster:
initial-cluster-state: 'new'
strict-reconfig-check: true
pre-vote: yes
grpc-keepalive-timeout: 30000000000
watch-progress-notify-interval: 10m
client-transport-security:
  cert-file:
  client-cert-auth: false
peer-transport-security:
  allowed-cn:
log-level: debug
log-outputs: [stderr]
auto-compaction-mode: periodic
auto-compaction-retention: 1
socket-options:
  reuse-port: true
feature-gates: LeaseCheckpoint=true
";

#[test]
fn only_an_explicit_wildcard_allows_all_web_pages() {
    let file = &["--config-file=/c.yml"][..];
    for (args, env, text) in [
        (&[][..], &[][..], None),
        (&["--cors=", "--host-whitelist="], &[], None),
        (&[], &[("ETCD_CORS", ""), ("ETCD_HOST_WHITELIST", "")], None),
        (file, &[], Some(SAMPLE)),
        (file, &[], Some("cors: ''\nhost-whitelist: []")),
    ] {
        let (config, _) = run_in(args, env, text);
        assert!(config.cors.is_empty(), "{args:?} {env:?} {text:?}");
        assert!(
            config.host_whitelist.is_empty(),
            "{args:?} {env:?} {text:?}"
        );
    }

    for (args, env, text) in [
        (&["--cors=*", "--host-whitelist=*"][..], &[][..], None),
        (
            &[],
            &[("ETCD_CORS", "*"), ("ETCD_HOST_WHITELIST", "*")],
            None,
        ),
        (file, &[], Some("cors: '*'\nhost-whitelist: '*'")),
    ] {
        let (config, _) = run_in(args, env, text);
        assert_eq!([config.cors, config.host_whitelist], [["*"], ["*"]]);
    }
}

#[test]
fn a_file_like_the_sample_is_understood() {
    let (config, notes) = run_in(&["--config-file=/c.yml"], &[], Some(SAMPLE));
    assert_eq!(
        (
            config.name.as_str(),
            config.quota_bytes,
            config.raft.pre_vote
        ),
        ("m1", None, true)
    );
    assert_eq!(
        url::show_list(&config.urls.listen_client),
        "http://127.0.0.1:3379,http://localhost:2379"
    );
    // The default is advertised, unlike with flags.
    assert_eq!(
        url::show_list(&config.urls.advertise_client),
        "http://localhost:2379"
    );
    assert_eq!(config.keepalive.ping.expect("on").1.as_secs(), 30);
    assert_eq!(config.monitoring.watch_progress.as_secs(), 600);
    assert_eq!(
        config.auto_compaction,
        Some(AutoCompaction::Periodic(std::time::Duration::from_secs(
            3600
        )))
    );
    assert!(config.socket.reuse_port && config.feature_gates.on("LeaseCheckpoint"));
    assert_eq!(config.log.level, Level::Debug);
    assert_eq!(
        config.bootstrap.initial_cluster["m1"][0].to_string(),
        "http://localhost:2380"
    );
    let unknown = "unknown key in the configuration file is ignored";
    assert!(
        notes.iter().all(|note| note.message != unknown),
        "{notes:?}"
    );
}

#[test]
fn a_file_of_variables_is_recognized_where_yaml_is_expected() {
    for text in [
        "# [member]\nETCD_NAME=\"a\"\n",
        "---\nETCD_NAME=a\n---\n",
        "ETCD_NAME=a: b: c\n",
    ] {
        let exit = exit(&["--config-file=/c.yml"], &[], Some(text));
        let mistakes = mistakes(&exit);
        assert!(
            mistakes[0].contains("contains environment variables"),
            "{mistakes:?}"
        );
    }
}

#[test]
fn mistakes_in_a_file_are_reported_together() {
    let text = "snapshot-count: many\nlisten-peer-urls: 'h:1'\ninitial-cluster-state: old\nclient-transport-security: 5\n\
                max-txn-ops: -1\nfeature-gates: X=true\ncorrupt-check-time: 5q";
    assert_words(
        &mistakes(&exit(&["--config-file=/c.yml"], &[], Some(text))),
        &[
            "snapshot-count: expected a non-negative integer, found \"many\"",
            "unexpected error setting up listen-peer-urls: URL scheme must be http, https, unix, or unixs: h:1",
            "unexpected clusterState \"old\"",
            "invalid client-transport-security",
            "max-txn-ops: expected a non-negative integer, found \"-1\"",
            "unrecognized feature gate: X",
            "corrupt-check-time: time: unknown unit \"q\" in duration \"5q\"",
        ],
    );
    assert_eq!(exit(&["--config-file=/c.yml"], &[], Some("a: [")).code, 1);
    assert_eq!(exit(&["--config-file=/c.yml"], &[], Some("- a")).code, 1);
}

#[test]
fn tls_in_a_file_is_found() {
    let clients =
        "client-transport-security:\n  cert-file: c\n  key-file: k\n  client-cert-auth: true\n";
    let (config, _) = run_in(&["--config-file=/c.yml"], &[], Some(clients));
    let tls = config.client_tls;
    assert_eq!(tls.cert_file, Some("c".into()));
    assert_eq!(tls.key_file, Some("k".into()));
    assert!(tls.client_cert_auth);
    let members = "peer-transport-security:\n  allowed-cn: [a, b]\n";
    let (config, _) = run_in(&["--config-file=/c.yml"], &[], Some(members));
    assert_eq!(config.peer_tls.allowed_cns, ["a", "b"]);
}

#[test]
fn each_option_that_a_file_overrides_is_named() {
    let args = [
        "--config-file=/c.yml",
        "--quota-backend-bytes=6GiB",
        "--max-wals=9",
    ];
    let env = [
        ("ETCD_BACKUP_URL", "s3://secret"),
        ("ETCD_NAME", "same"),
        ("ETCD_CORS", ""),
    ];
    let (config, notes) = run_in(&args, &env, Some("name: same\ndata-dir: /d"));
    assert_eq!(
        config.ignored_options(),
        ["--quota-backend-bytes", "ETCD_BACKUP_URL"]
    );

    let warnings: Vec<_> = notes.iter().filter_map(crate::warning_text).collect();
    assert_words(
        &warnings,
        &[
            "--quota-backend-bytes has no effect with a configuration file; set `quota-backend-bytes` there instead",
            "ETCD_BACKUP_URL has no effect with a configuration file; set `backup-url` there instead",
        ],
    );
}

#[test]
fn a_key_for_the_backups_is_used_wherever_it_is_given() {
    let file = "--config-file=/c.yml";
    let variable = [("ETCD_BACKUP_RECIPIENTS", "key")];
    for (args, env, yaml) in [
        (&[file][..], &variable[..], "name: a"),
        (&[file], &variable, "backup-recipients: ''"),
        (
            &[file],
            &[("ETCD_BACKUP_RECIPIENTS", "other")],
            "backup-recipients: key",
        ),
        (&[file, "--backup-recipients=key"], &[], "name: a"),
        (&[file], &[], "backup-recipient: key"),
        (&[file], &[], "backup: {recipients: key}"),
        (&[file], &[], "name: a\n---\nbackup-recipients: key"),
        (&["--backup-recipients="], &variable, ""),
        (&[], &[("ETCD_BACKUP_RECIPENTS", "key")], ""),
    ] {
        let (config, _) = run_in(args, env, Some(yaml));
        assert_eq!(config.backups.recipients, "key", "{args:?} {env:?} {yaml}");
    }

    let (_, text) = super::env_file::checked("export ETCD_BACKUP_RECIPIENTS=key\n");
    assert!(
        text.contains("using the key in ETCD_BACKUP_RECIPIENTS"),
        "{text}"
    );
}
