//! Tests flags, variables, and their precedence.

use transport::url;

use super::super::{Exit, Outcome};
use super::{assert_words, exit, has_note, has_words, mistakes, read_in, run, run_in};

#[test]
fn flags_follow_go() {
    let config = run(&[
        "-name",
        "a",
        "--snapshot-count=0x10",
        "--pre-vote=F",
        "-unsafe-no-fsync",
        "--",
    ]);
    assert_eq!(
        (
            config.name.as_str(),
            config.raft.snapshot_count,
            config.raft.pre_vote
        ),
        ("a", 16, false)
    );
    assert!(config.unsafe_no_fsync);
    // The last value wins, but feature gates are combined.
    assert_eq!(run(&["--name=a", "--name=b"]).name, "b");
    let prefixes = run(&["--services-prefix=a", "--services-prefix=b,c"]);
    assert_eq!(prefixes.services.prefix, "a,b,c");
    let gates = run(&[
        "--feature-gates=AllBeta=false",
        "--feature-gates=FastLeaseKeepAlive=true",
    ])
    .feature_gates;
    assert!(gates.on("FastLeaseKeepAlive") && !gates.on("TxnModeWriteWithSharedBuffer"));
}

#[test]
fn bad_flags_end_with_usage_and_code_2() {
    for (args, first_line) in [
        (&["--nope"][..], "flag provided but not defined: -nope"),
        (&["--name"], "flag needs an argument: -name"),
        (&["---name=a"], "bad flag syntax: ---name=a"),
        (&["--=a"], "bad flag syntax: --=a"),
        (
            &["--pre-vote=maybe"],
            "invalid boolean value \"maybe\" for -pre-vote: parse error",
        ),
        (
            &["--max-wals=-1"],
            "invalid value \"-1\" for flag -max-wals: parse error",
        ),
        (
            &["--grpc-keepalive-timeout", "5"],
            "invalid value \"5\" for flag -grpc-keepalive-timeout: parse error",
        ),
        (
            &["--initial-cluster-state=old"],
            "invalid value \"old\" for flag -initial-cluster-state: invalid value",
        ),
        (
            &["--feature-gates=X=true"],
            "invalid value \"X=true\" for flag -feature-gates: unrecognized feature gate: X",
        ),
        (
            &["--max-concurrent-streams=x"],
            "invalid value \"x\" for flag -max-concurrent-streams: strconv.ParseUint: parsing \"x\": invalid syntax",
        ),
        (
            &["--listen-client-urls=h:1"],
            "invalid value \"h:1\" for flag -listen-client-urls: URL scheme must be http, https, unix, or unixs: h:1",
        ),
    ] {
        let exit = exit(args, &[], None);
        let first = exit.stderr.lines().next().unwrap_or_default();
        assert!(exit.code == 2 && has_words(first, first_line), "{exit:?}");
        assert!(exit.stderr.contains("\nUsage:\n"), "{args:?}");
    }
}

#[test]
fn all_bad_values_are_reported_together() {
    let by_flag = exit(&["--max-wals=x", "--pre-vote=y", "--name=a"], &[], None);
    assert_eq!(
        by_flag
            .stderr
            .lines()
            .take_while(|line| line.starts_with("invalid"))
            .count(),
        2
    );
    let by_env = exit(&[], &[("ETCD_MAX_WALS", "x"), ("ETCD_PRE_VOTE", "y")], None);
    assert_words(
        &mistakes(&by_env),
        &[
            "invalid value \"x\" for ETCD_MAX_WALS: parse error",
            "invalid value \"y\" for ETCD_PRE_VOTE: parse error",
        ],
    );
    let rules = exit(
        &[
            "--heartbeat-interval=0",
            "--election-timeout=50001",
            "--logger=x",
        ],
        &[],
        None,
    );
    assert_eq!(mistakes(&rules).len(), 3);
}

#[test]
fn positional_arguments_are_refused() {
    assert_eq!(
        mistakes(&exit(&["stray"], &[], None)),
        ["\"stray\" is not a valid flag"]
    );
    assert_eq!(
        mistakes(&exit(&["--pre-vote", "true"], &[], None)),
        ["\"true\" is not a valid flag"]
    );
}

#[test]
fn a_variable_fills_in_for_a_flag() {
    let (config, notes) = run_in(
        &["--name=a"],
        &[("ETCD_DATA_DIR", "/d"), ("HOME", "/root")],
        None,
    );
    assert_eq!(
        (config.name.as_str(), config.data_dir.to_str()),
        ("a", Some("/d"))
    );
    assert!(has_note(
        &notes,
        "recognized and used environment variable",
        "ETCD_DATA_DIR"
    ));
}

#[test]
fn a_flag_wins_over_its_variable_with_a_warning_if_they_differ() {
    let shadowed = "recognized environment variable, but unused: shadowed by corresponding flag";
    let both = "http://10.0.0.1:1,http://127.0.0.1:1";
    for (name, flag, variable, is_warned) in [
        ("listen-client-urls", both, "http://10.0.0.1:1", true),
        (
            "listen-client-urls",
            both,
            "http://127.0.0.1:1,http://10.0.0.1:1",
            false,
        ),
        ("name", "a", "b", true),
        ("name", "a", "a", false),
        ("name", "a", "", false),
        ("initial-cluster-state", "new", "existing", true),
        ("max-txn-ops", "1", "many", true),
        ("client-cert-auth", "true", "false", true),
        ("trusted-ca-file", "a", "b", true),
    ] {
        let key = format!("ETCD_{}", name.to_uppercase().replace('-', "_"));
        let own = format!("--{name}={flag}");
        let args = [own.as_str(), "--advertise-client-urls=http://a:1"];
        let (config, notes) = run_in(&args, &[(&key, variable)], None);
        assert_eq!(config.given().value(name).to_string(), flag);
        assert_eq!(
            has_note(&notes, shadowed, &key),
            is_warned,
            "{key}={variable}"
        );
    }
}

#[test]
fn a_flag_may_not_open_the_door_that_its_variable_closes() {
    for (flag, variable) in [
        (
            "--client-cert-auth=false",
            ("ETCD_CLIENT_CERT_AUTH", "true"),
        ),
        (
            "--peer-trusted-ca-file=",
            ("ETCD_PEER_TRUSTED_CA_FILE", "a"),
        ),
    ] {
        let exit = exit(&[flag], &[variable], None);
        assert!(mistakes(&exit)[0].starts_with(
            "conflicting environment variable is shadowed by corresponding command-line flag"
        ));
    }
}

#[test]
fn unknown_and_empty_variables_are_reported_without_their_values() {
    let env = [
        ("ETCD_REPLICA_SECRET", "hunter2"),
        ("ETCD_CORS", ""),
        ("ETCD_VERSION", "false"),
        ("ETCDCTL_API", "3"),
    ];
    let (_, notes) = run_in(&[], &env, None);
    assert!(has_note(
        &notes,
        "unrecognized environment variable",
        "ETCD_REPLICA_SECRET"
    ));
    assert!(has_note(
        &notes,
        "unrecognized environment variable",
        "ETCD_CORS"
    ));
    assert!(has_note(
        &notes,
        "cannot set special environment variable",
        "ETCD_VERSION"
    ));
    assert!(!format!("{notes:?}").contains("hunter2") && !format!("{notes:?}").contains("ETCDCTL"));
}

#[test]
fn secrets_stay_out_of_notes() {
    let args = [
        "--discovery-password",
        "hunter2",
        "--discovery-user=u:hunter2",
        "--discovery-proxy=u:hunter2@h:1",
    ];
    let notes = match read_in(&args, &[("ETCD_NAME", "a")], None) {
        Outcome::Run(_, notes) | Outcome::Exit(Exit { notes, .. }) => notes,
    };
    assert!(!format!("{notes:?}").contains("hunter2"), "{notes:?}");
    let (_, notes) = run_in(&[], &[("ETCD_DISCOVERY_PASSWORD", "hunter2")], None);
    assert!(!format!("{notes:?}").contains("hunter2"), "{notes:?}");
}

#[test]
fn a_file_excludes_flags_and_variables() {
    let env = [("ETCD_NAME", "env"), ("ETCD_MAX_WALS", "not a number")];
    let (config, notes) = run_in(
        &["--config-file=/c.yml", "--name=flag", "--max-txn-ops=1"],
        &env,
        Some("name: file"),
    );
    assert_eq!(
        (config.name.as_str(), config.limits.txn_ops_max),
        ("file", 128)
    );
    assert!(notes.iter().any(|note| {
        note.message
            .starts_with("loaded server configuration, other configuration command line")
    }));
    let (config, _) = run_in(
        &[],
        &[("ETCD_CONFIG_FILE", "/c.yml"), ("ETCD_NAME", "env")],
        Some("name: file"),
    );
    assert_eq!(config.name, "file");
    assert_eq!(
        mistakes(&exit(&["--config-file=/x"], &[], None)),
        ["open /x: no such file or directory"]
    );
}

/// Variables from a guide to etcd 3.2 on CentOS, as `/etc/etcd/etcd.conf` sets them.
pub(super) const WALKTHROUGH: &[(&str, &str)] = &[
    ("ETCD_CORS", ""),
    ("ETCD_DATA_DIR", "/var/lib/etcd/default.etcd"),
    ("ETCD_WAL_DIR", ""),
    ("ETCD_LISTEN_PEER_URLS", "http://192.168.126.135:2380"),
    ("ETCD_LISTEN_CLIENT_URLS", "http://0.0.0.0:2379"),
    ("ETCD_MAX_SNAPSHOTS", "5"),
    ("ETCD_MAX_WALS", "5"),
    ("ETCD_NAME", "etcd1"),
    ("ETCD_SNAPSHOT_COUNT", "100000"),
    ("ETCD_HEARTBEAT_INTERVAL", "100"),
    ("ETCD_ELECTION_TIMEOUT", "1000"),
    ("ETCD_QUOTA_BACKEND_BYTES", "0"),
    ("ETCD_MAX_REQUEST_BYTES", "1572864"),
    ("ETCD_GRPC_KEEPALIVE_MIN_TIME", "5s"),
    ("ETCD_GRPC_KEEPALIVE_INTERVAL", "2h0m0s"),
    ("ETCD_GRPC_KEEPALIVE_TIMEOUT", "20s"),
    (
        "ETCD_INITIAL_ADVERTISE_PEER_URLS",
        "http://192.168.126.135:2380",
    ),
    ("ETCD_ADVERTISE_CLIENT_URLS", "http://0.0.0.0:2379"),
    ("ETCD_DISCOVERY", ""),
    ("ETCD_DISCOVERY_FALLBACK", "proxy"),
    ("ETCD_DISCOVERY_PROXY", ""),
    ("ETCD_DISCOVERY_SRV", ""),
    (
        "ETCD_INITIAL_CLUSTER",
        "etcd1=http://192.168.126.135:2380,etcd2=http://192.168.126.136:2380",
    ),
    ("ETCD_INITIAL_CLUSTER_TOKEN", "etcd-cluster"),
    ("ETCD_INITIAL_CLUSTER_STATE", "new"),
    ("ETCD_STRICT_RECONFIG_CHECK", "true"),
    ("ETCD_ENABLE_V2", "true"),
    ("ETCD_PROXY", "off"),
    ("ETCD_PROXY_FAILURE_WAIT", "5000"),
    ("ETCD_PROXY_REFRESH_INTERVAL", "30000"),
    ("ETCD_PROXY_DIAL_TIMEOUT", "1000"),
    ("ETCD_PROXY_WRITE_TIMEOUT", "5000"),
    ("ETCD_PROXY_READ_TIMEOUT", "0"),
    ("ETCD_CERT_FILE", ""),
    ("ETCD_KEY_FILE", ""),
    ("ETCD_CLIENT_CERT_AUTH", "false"),
    ("ETCD_TRUSTED_CA_FILE", ""),
    ("ETCD_AUTO_TLS", "false"),
    ("ETCD_PEER_CERT_FILE", ""),
    ("ETCD_PEER_KEY_FILE", ""),
    ("ETCD_PEER_CLIENT_CERT_AUTH", "false"),
    ("ETCD_PEER_TRUSTED_CA_FILE", ""),
    ("ETCD_PEER_AUTO_TLS", "false"),
    ("ETCD_DEBUG", "false"),
    ("ETCD_LOG_PACKAGE_LEVELS", ""),
    ("ETCD_LOG_OUTPUT", "default"),
    ("ETCD_FORCE_NEW_CLUSTER", "false"),
    ("ETCD_VERSION", "false"),
    ("ETCD_AUTO_COMPACTION_RETENTION", "0"),
    ("ETCD_ENABLE_PPROF", "false"),
    ("ETCD_METRICS", "basic"),
    ("ETCD_AUTH_TOKEN", "simple"),
];

#[test]
fn the_variables_of_the_walkthrough_are_understood() {
    let (config, _) = run_in(&[], WALKTHROUGH, None);
    assert_eq!(
        (
            config.name.as_str(),
            config.enable_v2,
            config.raft.snapshot_count
        ),
        ("etcd1", Some(true), 100_000)
    );
    assert_eq!(config.bootstrap.initial_cluster.len(), 2);
    assert_eq!(
        url::show_list(&config.urls.advertise_client),
        "http://0.0.0.0:2379"
    );
    let reported: Vec<_> = config
        .not_yet()
        .iter()
        .filter_map(|line| line.split(' ').next())
        .map(str::to_owned)
        .collect();
    // There is no warning about `--discovery-fallback`, which has no effect without discovery.
    assert_eq!(reported, [""; 0]);
    assert_eq!(config.check_bootstrap(&|_| None), [""; 0]);
}

#[test]
fn a_remark_behind_a_value_is_an_error_of_the_url() {
    let env = [(
        "ETCD_LISTEN_PEER_URLS",
        "http://192.168.126.135:2380 ##where peers connect",
    )];
    assert_words(
        &mistakes(&exit(&[], &env, None)),
        &[
            "invalid value \"http://192.168.126.135:2380 ##where peers connect\" for ETCD_LISTEN_PEER_URLS: parse \
          \"http://192.168.126.135:2380 \": invalid port \":2380 \" after host",
        ],
    );
}
