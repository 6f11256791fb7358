//! `quorate top` names planted culprits among ordinary load. The crate `top` tests more key shapes.

use std::io::Write as _;
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Stdio};

use conformance::cluster::{Cluster, Parameters, Plan, TIMEOUT, admin};
use conformance::grpc::{self, Grpc};
use conformance::server::{http, http_get, http_with};
use conformance::{need, programs, wait};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use serde_json::Value;

const SUITE: &str = "top";
const CONSOLE: &str = "X-Quorate-Console: 1\r\n";

fn start(members: usize, flags: &[&str]) -> Cluster {
    let programs = vec![need!(SUITE, programs::quorate()); members];
    Plan::new(&programs)
        .flags(flags.iter().copied())
        .start()
        .unwrap()
}

fn top(cluster: &Cluster, flags: &[&str]) -> Value {
    let output = cluster.run(0, &[&["top", "-w", "json"], flags].concat());
    serde_json::from_str(&output.out).expect(&output.err)
}

/// Connects from the loopback address that ends with `host`.
async fn connect(host: u8, member: SocketAddr) -> Grpc {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, host], 0).into()).unwrap();
    let stream = socket.connect(member).await.unwrap();
    stream.set_nodelay(true).unwrap();
    Grpc::over(stream).await.unwrap()
}

async fn read(client: &Grpc, key: &str, end: &str, revision: i64) -> bool {
    let request = pb::RangeRequest {
        key: key.to_owned().into(),
        range_end: end.to_owned().into(),
        revision,
        ..Default::default()
    };
    client
        .call::<_, pb::RangeResponse>(grpc::RANGE, &request)
        .await
        .is_ok()
}

async fn exchange(stream: &mut grpc::Call, request: RequestUnion) {
    let request = pb::WatchRequest {
        request_union: Some(request),
    };
    stream.send(&request).await.unwrap();
    stream.next::<pb::WatchResponse>().await.unwrap();
}

async fn watch(client: &Grpc, key: &'static str, count: usize) -> grpc::Call {
    let mut stream = client.open(grpc::WATCH).await.unwrap();
    for _ in 0..count {
        let create = pb::WatchCreateRequest {
            key: key.into(),
            ..Default::default()
        };
        exchange(&mut stream, RequestUnion::CreateRequest(create)).await;
    }
    stream
}

/// Sends one member its share of the load, and returns the open watch streams.
async fn plant(member: SocketAddr) -> [grpc::Call; 2] {
    let ordinary = connect(10, member).await;
    for n in 0..20 {
        let key = format!("/registry/pods/ns{}/p{n}", n % 5);
        ordinary.put(&key, [0; 1_000]).await.unwrap();
        assert!(read(&ordinary, &key, "", 0).await);
    }
    let reader = connect(11, member).await;
    for _ in 0..150 {
        assert!(read(&reader, "/app/config/flag", "", 0).await);
    }
    let puts = (0..60).map(|n| {
        let put = grpc::put_request(format!("/registry/x.io/reports/ns{}/r{n}", n % 6), "v");
        pb::RequestOp {
            request: Some(pb::request_op::Request::RequestPut(put)),
        }
    });
    let txn = pb::TxnRequest {
        success: puts.collect(),
        ..Default::default()
    };
    let writer = connect(12, member).await;
    writer
        .call::<_, pb::TxnResponse>(grpc::TXN, &txn)
        .await
        .unwrap();
    connect(13, member)
        .await
        .put("blob", [0; 100_000])
        .await
        .unwrap();
    let (lister, rejected) = (connect(14, member).await, connect(15, member).await);
    for _ in 0..10 {
        assert!(read(&lister, "/registry/pods/", "/registry/pods0", 0).await);
        assert!(!read(&rejected, "/future", "", i64::MAX).await);
    }
    let mut leaked = watch(&connect(16, member).await, "/idle", 41).await;
    let cancel = pb::WatchCancelRequest { watch_id: 3 };
    exchange(&mut leaked, RequestUnion::CancelRequest(cancel)).await;
    [leaked, watch(&connect(17, member).await, "/news", 10).await]
}

#[test]
fn each_kind_of_culprit_leads_its_column_across_all_members() {
    let cluster = start(3, &[]);
    grpc::block_on(async {
        let mut streams = Vec::new();
        for member in cluster.addresses() {
            streams.push(plant(member).await);
        }
        let publisher = connect(10, cluster.address(0)).await;
        publisher.put("/news", "v").await.unwrap();
        for [_, news] in &mut streams {
            for _ in 0..10 {
                news.next::<pb::WatchResponse>().await.unwrap();
            }
        }
        for (sort, field, host, prefix, expected) in [
            ("load", "requests", 11, "/app/config/flag", 450..=450),
            ("reads", "reads", 11, "/app/config/flag", 450..=450),
            ("writes", "writes", 12, "/registry/x.io/reports/", 180..=180),
            ("in", "bytesIn", 13, "blob", 300_000..=301_000),
            ("out", "bytesOut", 14, "/registry/pods/", 600_000..=720_000),
            ("rejected", "rejections", 15, "/future", 30..=30),
            ("watchers", "watchers", 16, "/idle", 120..=120),
            ("events", "events", 17, "/news", 30..=30),
        ] {
            let report = top(&cluster, &["--sort", sort]);
            let (client, keys) = (&report["clients"][0], &report["prefixes"][0]);
            assert_eq!(client["address"], format!("127.0.0.{host}"), "{report}");
            assert_eq!(keys["prefix"], prefix, "{report}");
            for row in [client, keys] {
                assert!(expected.contains(&row[field].as_u64().unwrap()), "{row}");
            }
        }
    });
    wait::until(TIMEOUT, "no watchers", || {
        top(&cluster, &[])["total"]["watchers"] == 0
    });
    let metrics = http_get(cluster.address(0), "/metrics").unwrap().body;
    assert!(!metrics.contains("/app/") && !metrics.contains("127.0.0.11"));
}

#[test]
fn history_and_deleted_keys_that_fill_the_quota_are_named_to_root_only() {
    let mut cluster = start(1, &["--quota-backend-bytes=4000000", "--bcrypt-cost=4"]);
    let member = cluster.address(0);
    for n in 0..10 {
        admin::put(member, &format!("/data/{n}"), vec![0; 20_000]).unwrap();
    }
    let rewrite = || admin::put(member, "/jobs/state", vec![0; 100_000]).is_ok();
    assert!((0..32).all(|_| rewrite()));
    let status = cluster.wait_status(0, "/jobs/state");
    assert!(status.contains("of its storage quota"), "{status}");
    assert!(!(0..10).all(|_| rewrite()));
    cluster.etcdctl(0, "del /jobs/state");
    cluster.stop(0).unwrap();
    cluster.start(0).unwrap();
    cluster.wait_status(0, "NOSPACE");

    let space = &top(&cluster, &[])["space"];
    let largest = &space["prefixes"][0];
    assert_eq!(largest["prefix"], "/jobs/state");
    assert!(largest["liveBytes"] == 0 && largest["deletedKeys"] == 1);
    assert!(largest["historyBytes"].as_u64() > Some(3_600_000));
    let bytes = |field: &str| space[field].as_u64().unwrap();
    assert!(bytes("sizeBytes") - bytes("liveBytes") - bytes("historyBytes") < 10_000);

    for line in [
        "user add root:r",
        "user grant-role root root",
        "user add app:a",
        "auth enable",
    ] {
        cluster.etcdctl(0, line);
    }
    for (user, is_root) in [("--user=root:r", true), ("--user=app:a", false)] {
        let status = cluster.run(0, &["status", user]).out;
        assert!(status.contains("NOSPACE"), "{status}");
        assert_eq!(status.contains("/jobs/state"), is_root, "{status}");
        let output = cluster.run(0, &["top", user]);
        assert_eq!(output.out.contains("/jobs/state"), is_root, "{output:?}");
        assert_eq!(output.err.contains("permission denied"), !is_root);
    }
    for path in ["/quorate/top", "/console/api/top"] {
        let reply = http_with(member, "GET", path, CONSOLE, "").unwrap();
        assert!(reply.body.contains("user name is empty"), "{}", reply.body);
    }
    assert!(
        cluster
            .run(0, &["top", "--user=root:r"])
            .out
            .contains("127.0.0.1 user=app")
    );

    cluster.etcdctl(0, "auth disable --user=root:r");
    admin::compact_all(member).unwrap();
    wait::until(TIMEOUT, "the history is gone", || {
        top(&cluster, &[])["space"]["prefixes"][0]["prefix"] == "/data/"
    });
}

#[test]
fn json_and_v2_requests_count_and_names_stay_text() {
    let cluster = start(1, &["--enable-v2", "--bcrypt-cost=4"]);
    let member = cluster.address(0);
    // The key is ESC [ 2 J 0xff.
    http(member, "POST", "/v3/kv/put", r#"{"key":"G1sySv8="}"#).unwrap();
    let mut watcher = TcpStream::connect(member).unwrap();
    let request = "GET /v2/keys/old/key?wait=true&stream=true HTTP/1.1\r\nHost: localhost\r\n\r\n";
    watcher.write_all(request.as_bytes()).unwrap();
    wait::until(TIMEOUT, "the watcher", || {
        top(&cluster, &[])["total"]["watchers"] == 1
    });
    for _ in 0..5 {
        http(member, "PUT", "/v2/keys/old/key?value=1", "").unwrap();
    }
    wait::until(TIMEOUT, "the events", || {
        let row = &top(&cluster, &["--sort=writes"])["prefixes"][0];
        row["prefix"] == "/old/key"
            && row["api"] == "v2"
            && row["writes"] == 5
            && row["events"] == 5
    });
    wait::until(TIMEOUT, "both keys under load and space", || {
        let text = cluster.run(0, &["top"]).out;
        [r"\x1b[2J\xff", "/old/key (v2)"].map(|name| text.matches(name).count()) == [2, 2]
    });
    let line = format!("timeout --foreground 3 quorate top --endpoints {member}");
    wait::until(TIMEOUT, "a refresh", || {
        let screen = crate::status::at_terminal(cluster.program(0), &line);
        screen.matches("\x1b[H\x1b[JLoad:").count() == 2
    });
    let page = http_with(
        member,
        "GET",
        "/quorate/top",
        "Sec-Fetch-Site: same-origin\r\n",
        "",
    );
    assert_eq!(page.unwrap().status, 403);

    http(
        member,
        "PUT",
        "/v2/auth/users/root",
        r#"{"user":"root","password":"r"}"#,
    )
    .unwrap();
    assert_eq!(
        http(member, "PUT", "/v2/auth/enable", "").unwrap().status,
        200
    );
    assert!(!top(&cluster, &[]).to_string().contains("/old"));
}

#[test]
fn an_oversized_query_is_rejected() {
    let cluster = start(1, &[]);
    let post = |bytes: usize| {
        let body = format!("{:bytes$}", r#"{"seconds":60}"#);
        http(cluster.address(0), "POST", "/quorate/top", &body).unwrap()
    };
    assert_eq!(post(1024).status, 200);

    let reply = post(1025);
    assert_eq!(reply.status, 400);
    assert!(
        reply.body.contains("larger than 1024 bytes"),
        "{}",
        reply.body
    );
}

#[test]
fn members_that_are_not_counted_are_named_even_without_a_quorum() {
    let ours = need!(SUITE, programs::quorate());
    let etcd = need!(SUITE, programs::etcd_reference());
    let mut cluster = Plan::new(&[ours.clone(), ours, etcd]).start().unwrap();
    let line = format!("top --endpoints {}", cluster.address(2));
    cluster[0].fails(&line, "it runs etcd");
    cluster[0].fails(&line, "quorate trial --once");
    let text = cluster.run(0, &["top"]).out;
    assert!(text.contains("on 2 of 3 members"), "{text}");
    assert!(
        text.contains(&format!("{} runs etcd", cluster[2].name)),
        "{text}"
    );
    cluster.pause(1).unwrap();
    cluster.kill(2);
    let text = cluster.run(0, &["top"]).out;
    assert_eq!(text.matches("did not respond").count(), 2, "{text}");
}

#[test]
fn a_client_is_named_by_its_certificate() {
    let cluster = Plan::with(Parameters::managed(2)).start().unwrap();
    cluster.etcdctl(1, "put /a b");
    let report: Value =
        serde_json::from_str(&cluster[0].ok("top --dir m -w json --sort writes")).unwrap();
    let client = &report["clients"][0];
    assert!(
        client["certificate"] == "root" && client["writes"] == 1,
        "{report}"
    );
}

#[test]
fn leases_and_logins_count_for_their_user_and_probes_for_no_key() {
    let cluster = start(1, &["--bcrypt-cost=4"]);
    cluster.run(0, &["status"]);
    assert_eq!(top(&cluster, &[])["prefixes"], serde_json::json!([]));
    cluster.etcdctl(0, "get health");
    assert_eq!(top(&cluster, &[])["prefixes"][0]["prefix"], "health");

    for line in ["user add root:r", "user add billing:b", "auth enable"] {
        cluster.etcdctl(0, line);
    }
    for _ in 0..5 {
        cluster.etcdctl(0, "lease grant 600 --user=billing:b");
    }
    for user in ["--user=billing:wrong", "--user=mistyped:b"] {
        assert_ne!(cluster.run(0, &["top", user]).code, 0);
    }

    for sort in ["--sort=leases", "--sort=logins"] {
        let report = top(&cluster, &[sort, "--user=root:r"]);
        let client = &report["clients"][0];
        assert_eq!(client["user"], "billing", "{report}");
        assert!(client["leases"] == 5 && client["logins"] == 6, "{report}");
        assert_eq!(report["activeLeases"], 5);
        assert!(!report.to_string().contains("mistyped"));
    }
}

#[test]
fn the_screen_fits_80_columns_and_is_restored_after_q_and_ctrl_c() {
    let cluster = start(1, &[]);
    let member = cluster.address(0);
    let key = format!("/registry/leases/{}/last", "n".repeat(80));
    admin::put(member, &key, vec![0; 10]).unwrap();

    let line = format!(
        r#"trap : INT; stty cols 80 rows 24; "$QUORATE" top --endpoints {member}; echo "status $?"; stty -a"#
    );
    for (key, status) in [(b"q", "status 0"), (b"\x03", "status 130")] {
        let log = tempfile::NamedTempFile::new().unwrap();
        let mut terminal = Command::new("timeout")
            .args(["120", "script", "--quiet", "--command", &line, "/dev/null"])
            .env("SHELL", "/bin/bash")
            .env("TERM", "xterm")
            .env("QUORATE", &cluster.program(0).path)
            .env("QUORATE_ETCDCTL_CONF", "")
            .stdin(Stdio::piped())
            .stdout(log.reopen().unwrap())
            .spawn()
            .unwrap();
        let output = || std::fs::read_to_string(log.path()).unwrap();
        wait::until(TIMEOUT, "the first page", || output().contains("Press q"));
        let mut keyboard = terminal.stdin.take().unwrap();
        keyboard.write_all(key).unwrap();
        assert!(terminal.wait().unwrap().success());

        let output = output();
        let (pages, after) = output.split_once("\x1b[?1049l").expect(&output);
        let page = pages.split("\x1b[H\x1b[J").nth(1).unwrap();
        assert!(page.lines().all(|line| line.len() <= 80), "{page}");
        assert!(
            page.contains("/registry/lease") && page.contains("/last"),
            "{page}"
        );
        assert!(
            after.contains(status) && !after.contains("-icanon"),
            "{after}"
        );
    }
}
