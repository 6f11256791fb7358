//! The server as a process: command line, signals, exit codes, and answers to plain HTTP.
//!
//! These tests also pass with real etcd 3.5 (`QUORATE_BIN` names its program) where it behaves the
//! same, and they were checked in this way. Sources: upstream `server/etcdmain/etcd.go`,
//! `server/embed/config.go`, `pkg/osutil/interrupt_unix.go`.

mod runtime;

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use conformance::grpc::{self, Grpc, block_on};
use conformance::need;
use conformance::programs;
use conformance::proxies::proxy_of;
use conformance::server::{Launch, Server, free_ports, http, http_get, parse_reply, shell_status};
use proto::etcdserverpb as pb;
use rustix::process::Signal;

#[test]
fn version_is_four_lines_on_standard_output_and_exit_0() {
    let suite = "process: --version";
    let program = need!(suite, programs::quorate());
    let ended = Launch::new(&program)
        .bare()
        .flags(["--version"])
        .run_to_end();
    assert_eq!(ended.shell_status(), 0, "{ended:?}");
    for start in [
        "etcd Version: 3.",
        "Git SHA: ",
        "Go Version: ",
        "Go OS/Arch: ",
    ] {
        assert!(
            ended.output.lines().any(|line| line.starts_with(start)),
            "no line {start:?} in {ended:?}"
        );
    }
}

#[test]
fn help_lists_the_flags_and_exits_0() {
    let suite = "process: --help";
    let program = need!(suite, programs::quorate());
    for flag in ["help server", "server --help", "server -h"] {
        let ended = Launch::new(&program)
            .bare()
            .flags(flag.split(' '))
            .run_to_end();
        assert_eq!(ended.shell_status(), 0, "{ended:?}");
        for name in [
            "--data-dir",
            "--listen-client-urls",
            "--snapshot-count",
            "--auto-compaction-mode",
            "--quota-backend-bytes",
        ] {
            assert!(ended.output.contains(name), "{flag} does not list {name}");
        }
    }
}

/// Command lines that must be rejected: arguments, exit status, and a part of the message.
const REFUSED: &[(&[&str], i32, &str)] = &[
    (&["--no-such-flag"], 2, "no-such-flag"),
    (&["--data-dri=x"], 2, "Did you mean --data-dir?"),
    (&["member", "list"], 1, "Run: quorate etcdctl member list"),
    (&["user", "list"], 1, "Run: quorate etcdctl user list"),
    (&["--max-txn-ops=many"], 2, "max-txn-ops"),
    (&["--name=a", "stray"], 1, "is not a valid flag"),
    (
        &["--heartbeat-interval=0"],
        1,
        "--heartbeat-interval must be >0 (set to 0ms)",
    ),
    (
        &["--heartbeat-interval=100", "--election-timeout=200"],
        1,
        "--election-timeout[200ms] should be at least as 5 times as --heartbeat-interval[100ms]",
    ),
    (
        &["--election-timeout=60000"],
        1,
        "is too long, and should be set less than 50000ms",
    ),
    (
        &["--listen-client-urls=http://127.0.0.1:1"],
        1,
        "--advertise-client-urls is required when --listen-client-urls is set explicitly",
    ),
    (
        &["--listen-peer-urls=ftp://127.0.0.1:1"],
        2,
        "URL scheme must be http, https, unix, or unixs",
    ),
    (
        &["--listen-peer-urls=http://example.com:1"],
        1,
        "expected IP in URL for binding",
    ),
    (
        &[
            "--auto-compaction-mode=sometimes",
            "--auto-compaction-retention=1",
        ],
        1,
        "unknown auto-compaction-mode \"sometimes\"",
    ),
    (&["--config-file=/no/such/file"], 1, "/no/such/file"),
    (
        &["--logger=nonsense"],
        1,
        "unknown logger option \"nonsense\"",
    ),
];

#[test]
fn a_command_line_that_makes_no_sense_is_refused_with_etcds_exit_code_and_words() {
    let suite = "process: refused command lines";
    let program = need!(suite, programs::quorate());
    let mut wrong = Vec::new();
    for (flags, status, text) in REFUSED {
        let ended = Launch::new(&program)
            .bare()
            .flags(flags.iter().copied())
            .run_to_end();
        // In a JSON log line the quotes of a message are escaped.
        let output = ended.output.replace("\\\"", "\"");
        if ended.shell_status() != *status || !output.contains(text) {
            let tail: Vec<&str> = ended.output.lines().rev().take(4).collect();
            wrong.push(format!(
                "{flags:?}: wanted exit {status} and {text:?}; exit {} and {tail:?}",
                ended.shell_status()
            ));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn a_flag_wins_over_its_variable_and_a_bad_variable_is_refused() {
    let suite = "process: environment";
    let program = need!(suite, programs::quorate());
    let launch = Launch::new(&program).environment("ETCD_NAME", "other");
    let log = launch.start().log();
    assert!(log.contains("shadowed by corresponding flag"), "{log}");
    let server = Launch::new(&program)
        .environment("ETCD_MAX_TXN_OPS", "64")
        .start();
    drop(server);
    let ended = Launch::new(&program)
        .environment("ETCD_MAX_TXN_OPS", "many")
        .run_to_end();
    assert_eq!(ended.shell_status(), 1, "{ended:?}");
    let output = ended.output.replace("\\\"", "\"");
    assert!(
        output.contains("invalid value \"many\" for ETCD_MAX_TXN_OPS"),
        "{output}"
    );
}

#[test]
fn sigterm_and_sigint_end_it_gracefully_with_the_signals_own_status_and_it_starts_again() {
    let suite = "process: signals";
    let program = need!(suite, programs::quorate());
    let mut server = Server::start(&program);
    for (signal, status) in [(Signal::TERM, 143), (Signal::INT, 130)] {
        let ended = server
            .stop(signal)
            .unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(shell_status(ended), status, "after {signal:?}");
        server
            .start_again()
            .unwrap_or_else(|error| panic!("{error}"));
    }
    server.kill();
    server
        .start_again()
        .unwrap_or_else(|error| panic!("{error}"));
}

#[test]
fn a_port_that_is_taken_is_named_and_the_exit_code_is_1() {
    let suite = "process: port in use";
    let program = need!(suite, programs::quorate());
    let first = Server::start(&program);
    let url = format!("http://{}", first.address());
    let second = Launch::new(&program).flags([
        "--listen-client-urls",
        &url,
        "--advertise-client-urls",
        &url,
    ]);
    let ended = second.run_to_end();
    assert_eq!(ended.shell_status(), 1, "{}", ended.output);
    assert!(
        ended.output.contains("address already in use"),
        "{}",
        ended.output
    );
}

#[test]
fn version_over_http_names_server_and_cluster() {
    let suite = "http: /version";
    let server = need!(
        suite,
        programs::quorate().map(|program| Server::start(&program))
    );
    let reply = http_get(server.socket(), "/version").expect("an answer");
    assert_eq!(reply.status, 200);
    assert_eq!(reply.header("content-type"), Some("application/json"));
    let json: serde_json::Value = serde_json::from_str(&reply.body).expect("JSON");
    for field in ["etcdserver", "etcdcluster"] {
        assert!(
            json[field]
                .as_str()
                .is_some_and(|version| version.starts_with("3.")),
            "{field} in {json}"
        );
    }
    assert!(!reply.body.ends_with('\n'), "etcd ends without a newline");
}

#[test]
fn health_is_etcds_body_and_only_get() {
    let suite = "http: /health";
    let server = need!(
        suite,
        programs::quorate().map(|program| Server::start(&program))
    );
    for path in [
        "/health",
        "/health?serializable=true",
        "/health?exclude=NOSPACE",
    ] {
        let reply = http_get(server.socket(), path).expect("an answer");
        assert_eq!(
            (reply.status, reply.body.as_str()),
            (200, "{\"health\":\"true\",\"reason\":\"\"}"),
            "{path}"
        );
    }
    let refused = http(server.socket(), "POST", "/health", "").expect("an answer");
    assert_eq!(
        (refused.status, refused.header("allow")),
        (405, Some("GET"))
    );
    assert_eq!(
        http_get(server.socket(), "/no/such/path")
            .expect("an answer")
            .status,
        404
    );
    assert_eq!(
        http_get(server.socket(), "/").expect("an answer").status,
        404
    );
}

#[test]
fn metrics_are_prometheus_text_with_etcds_names() {
    let suite = "http: /metrics";
    let server = need!(
        suite,
        programs::quorate().map(|program| Server::start(&program))
    );
    let reply = http_get(server.socket(), "/metrics").expect("an answer");
    assert_eq!(reply.status, 200);
    assert!(
        reply
            .header("content-type")
            .is_some_and(|kind| kind.starts_with("text/plain")),
        "{:?}",
        reply.headers
    );
    let value = |name: &str| {
        let line = reply.body.lines().find(|line| {
            line.strip_prefix(name)
                .is_some_and(|rest| rest.starts_with(' '))
        });
        line.and_then(|line| line.rsplit(' ').next())
            .and_then(|number| number.parse::<f64>().ok())
    };
    assert_eq!(value("etcd_server_has_leader"), Some(1.0));
    assert_eq!(value("etcd_server_is_leader"), Some(1.0));
    for name in [
        "etcd_server_proposals_committed_total",
        "etcd_server_proposals_applied_total",
        "etcd_mvcc_db_total_size_in_bytes",
        "etcd_mvcc_db_total_size_in_use_in_bytes",
        "etcd_disk_wal_fsync_duration_seconds_count",
        "etcd_mvcc_put_total",
        "etcd_mvcc_range_total",
        "etcd_debugging_mvcc_keys_total",
        "process_resident_memory_bytes",
    ] {
        assert!(value(name).is_some(), "{name} is not there");
    }
}

/// Values of `Accept-Encoding`, and whether etcd 3.7.1 answers them with gzip.
const ENCODINGS: &[(&str, bool)] = &[
    ("gzip", true),
    ("gzip, deflate, br, zstd", true),
    ("zstd,gzip", true),
    ("gzip;q=0.001", true),
    ("identity;q=0.5, gzip ; q=0.6", true),
    ("*;q=0, gzip", true),
    ("br\r\nAccept-Encoding: gzip", true),
    ("", false),
    ("br", false),
    ("GZIP", false),
    ("*", false),
    ("gzip, identity", false),
    ("gzip;q=0", false),
    ("gzip;q=0.5, *", false),
    ("gzip;q=x", false),
    ("br;level=1, gzip", false),
    ("identity;q=0", false),
];

#[test]
fn metrics_are_compressed_for_the_clients_that_prefer_it() {
    let program = need!("http: /metrics", programs::quorate());
    let [metrics] = free_ports().map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    let flags = [format!("--listen-metrics-urls=http://{metrics}")];
    let member = Launch::new(&program).flags(flags).start();
    let proxy = proxy_of(&program, &member, &[]);
    for server in [member.socket(), metrics, proxy.socket()] {
        for (accepted, is_compressed) in ENCODINGS {
            let mut stream = TcpStream::connect(server).expect("a connection");
            let request = format!("GET /metrics HTTP/1.0\r\nAccept-Encoding: {accepted}\r\n\r\n");
            stream.write_all(request.as_bytes()).expect("sent");
            let mut answer = Vec::new();
            stream.read_to_end(&mut answer).expect("an answer");
            let reply = parse_reply(&answer).expect("HTTP");
            let encoding = reply.header("content-encoding");
            assert_eq!(encoding, is_compressed.then_some("gzip"), "{accepted}");
            assert_eq!(reply.header("vary"), Some("Accept-Encoding"));
            let mut page = reply.body.clone();
            if *is_compressed {
                let length = reply.header("content-length").expect("a length");
                let length: usize = length.parse().expect("a number");
                assert!(length < 20_000, "{length}");
                let body = flate2::read::GzDecoder::new(&answer[answer.len() - length..]);
                page = std::io::read_to_string(body).expect("gzip");
            }
            assert!(page.contains("# TYPE etcd_"), "{accepted}");
        }
    }
}

#[test]
fn a_start_and_a_stop_tell_what_scripts_wait_for() {
    let suite = "lines of a start and a stop";
    let ours = need!(suite, programs::quorate());
    let programs = [ours.clone(), need!(suite, programs::etcd_reference())];
    for program in programs {
        let is_ours = program.path == ours.path;
        let mut server = Server::start(&program);
        server.stop(Signal::TERM).expect("stopped");
        let log = server.log();
        let lines: Vec<serde_json::Value> = log
            .lines()
            // One of etcd's libraries may log a warning about a connection in another format.
            .filter(|line| is_ours || line.starts_with('{'))
            .map(|line| serde_json::from_str(line).expect("JSON"))
            .collect();
        // Both logs have these lines with these fields. In ours the order is fixed. On a busy
        // machine the order of etcd's lines varies, because several threads write them.
        let mut rest = lines.iter();
        for (message, fields) in [
            ("Running: ", &["args"][..]),
            (
                "starting an etcd server",
                &["etcd-version", "name", "data-dir", "listen-client-urls"],
            ),
            (
                "published local member to cluster through raft",
                &["local-member-id", "local-member-attributes", "cluster-id"],
            ),
            ("ready to serve client requests", &[]),
            (
                "serving client traffic insecurely; this is strongly discouraged!",
                &["traffic", "address"],
            ),
            ("received signal; shutting down", &["signal"]),
            (
                "closing etcd server",
                &["name", "data-dir", "advertise-client-urls"],
            ),
            (
                "closed etcd server",
                &["name", "data-dir", "advertise-client-urls"],
            ),
        ] {
            if !is_ours {
                rest = lines.iter();
            }
            let found = rest.find(|line| line["msg"] == message);
            let found = found.unwrap_or_else(|| panic!("{}: {message}\n{log}", program.name));
            for field in ["level", "ts", "caller"].iter().chain(fields) {
                assert!(!found[field].is_null(), "{}: {found}", program.name);
            }
        }
        let args = lines.iter().find(|line| line["msg"] == "Running: ");
        let name = program.path.display().to_string();
        assert_eq!(args.map(|line| &line["args"][0]), Some(&name.into()));
    }
}

#[test]
fn a_log_in_a_folder_of_its_own_survives_a_kill() {
    let program = need!("--wal-dir", programs::quorate());
    let folder = tempfile::tempdir().expect("a folder");
    let wal_dir = folder.path().join("log");
    let flag = format!("--wal-dir={}", wal_dir.display());
    let mut server = Launch::new(&program).flags([flag]).start();
    let put = |server: &Server| {
        block_on(async {
            let connection = Grpc::connect(server.socket()).await.expect("a connection");
            let request = pb::PutRequest {
                key: "a".into(),
                ..Default::default()
            };
            let put: Result<pb::PutResponse, _> = connection.call(grpc::PUT, &request).await;
            put.expect("put").header.expect("a header").revision
        })
    };
    assert_eq!(put(&server), 2);
    server.kill();
    assert!(std::fs::read_dir(&wal_dir).expect("the folder").count() > 0);
    assert!(!server.data_dir().join("member").join("wal").exists());
    server.start_again().expect("started");
    assert_eq!(put(&server), 3);
}

/// Clients that wait for a lock learn that the member stops. Their places in the queue must go with
/// them: with a lease that lasts, nobody else would ever get the lock.
#[test]
fn a_stop_ends_what_waits_for_a_lock_and_leaves_no_place_behind() {
    let suite = "process: stop with waiting clients";
    let program = need!(suite, programs::quorate());
    let mut server = Server::start(&program);
    let address = server.socket();
    let post = move |path: &str, body: &str| http(address, "POST", path, body);
    for lease in [7, 8] {
        let body = format!(r#"{{"ID":"{lease}","TTL":"600"}}"#);
        assert_eq!(post("/v3/lease/grant", &body).expect("a lease").status, 200);
    }
    // "foo".
    let lock = |lease: u8| format!(r#"{{"name":"Zm9v","lease":"{lease}"}}"#);
    let held = post("/v3/lock/lock", &lock(7)).expect("the lock");
    assert_eq!(held.status, 200, "{}", held.body);
    let second = lock(8);
    let waiting = std::thread::spawn(move || post("/v3/lock/lock", &second));
    let places = || {
        let all = post("/v3/kv/range", r#"{"key":"Zm9v","range_end":"Zm9w"}"#);
        all.expect("the places")
            .body
            .matches("create_revision")
            .count()
    };
    while places() < 2 {
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
    server.stop(Signal::TERM).expect("it stops");
    let answer = waiting.join().expect("an answer").expect("an answer");
    assert!(answer.status >= 500, "{}: {}", answer.status, answer.body);
    assert!(answer.body.contains("server stopped"), "{}", answer.body);
    server.start_again().expect("it starts again");
    assert_eq!(places(), 1, "the place of a client that has gone");
}

/// Programs that hold a lease, such as `etcdctl lock`, keep their stream open for days.
#[test]
fn a_stop_ends_the_streams_that_keep_leases_alive() {
    let program = need!("process: stop with a held lease", programs::quorate());
    let mut server = Server::start(&program);
    let address = server.socket();
    block_on(async {
        let connection = Grpc::connect(address).await.expect("a connection");
        let mut stream = connection
            .open(grpc::LEASE_KEEP_ALIVE)
            .await
            .expect("a stream");
        let request = pb::LeaseKeepAliveRequest { id: 5 };
        stream.send(&request).await.expect("an open stream");
        let answer = stream.next::<pb::LeaseKeepAliveResponse>().await;
        assert_eq!(answer.expect("no error").expect("an answer").ttl, 0);
        let stopping = std::thread::spawn(move || server.stop(Signal::TERM));
        let end = stream.next::<pb::LeaseKeepAliveResponse>().await;
        let end = end.expect_err("the stream ends");
        assert_eq!(end.message(), "etcdserver: server stopped");
        stopping.join().expect("no panic").expect("it stops");
    });
}
