//! What each kind of client sees while one member's disk is stalled.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

use conformance::api_server::ApiServer;
use conformance::cluster::disk::Disk;
use conformance::cluster::{Cluster, Parameters, Plan, admin};
use conformance::dns::{Resolved, resolve};
use conformance::process::Process;
use conformance::server::{free_ports, http, http_get, metric_as};
use conformance::{need, programs, proxies, wait};
use proto::error::OUT_OF_SERVICE;
use serde_json::json;

const SUITE: &str = "stalled disks";
const LIMIT: Duration = Duration::from_secs(20);
const PUT: &str = r#"{"key":"YQ=="}"#;
const WATCH: &str = r#"{"create_request":{"key":"YQ=="}}"#;

fn start(plan: Plan) -> Cluster {
    plan.disk(Disk::Ext4(256)).start().unwrap()
}

fn endpoints(cluster: &Cluster) -> String {
    Vec::from_iter(cluster.addresses().iter().map(SocketAddr::to_string)).join(",")
}

/// Stalls the data and the log file of member 0.
fn the_go_client_is_unharmed(parameters: Parameters, leader: usize) {
    let program = need!(SUITE, programs::peer("go-client", "client"));
    let mut cluster = Plan::with(parameters)
        .disk(Disk::Ext4(256))
        .prepare()
        .unwrap();
    let outputs = format!(
        "--log-outputs={},stderr",
        cluster[0].path("disk/log").display()
    );
    cluster.members[0]
        .flags
        .extend([outputs, "--log-level=debug".into()]);
    cluster.form().unwrap();
    cluster.lead(leader).unwrap();
    cluster.wait_status(1, "Tolerates 1");
    let errors = cluster[1].path("client-errors");
    let mut client = Command::new(program.path)
        .args(["steady", &endpoints(&cluster)])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(File::create(&errors).unwrap())
        .spawn()
        .unwrap();
    let cause = || fs::read_to_string(&errors).unwrap();
    let mut lines = BufReader::new(client.stdout.take().unwrap())
        .lines()
        .map(Result::unwrap);
    assert!(lines.any(|line| line == "ready"), "{}", cause());

    let frozen = cluster.freeze_disk(0).unwrap();
    for seconds in [7, 3] {
        sleep(Duration::from_secs(seconds));
        // After a failure the client has exited, and its output names the cause.
        let _ = writeln!(client.stdin.as_ref().unwrap());
    }
    lines.for_each(drop);
    assert!(client.wait().unwrap().success(), "{}", cause());
    cluster.wait_log(0, "sending clients to them");
    drop(frozen);
}

#[test]
fn a_stalled_leader_fails_no_request_watch_or_lease() {
    the_go_client_is_unharmed(Parameters::plain(3), 0);
}

#[test]
fn a_stalled_follower_fails_no_request_watch_or_lease() {
    the_go_client_is_unharmed(Parameters::plain(3), 1);
}

#[test]
#[ignore = "two more stalls under load"]
fn a_stall_in_a_pair_with_a_witness_fails_no_request_watch_or_lease() {
    for leader in [0, 1] {
        the_go_client_is_unharmed(
            Parameters {
                witness: true,
                ..Parameters::plain(2)
            },
            leader,
        );
    }
}

#[test]
#[ignore = "starts a real kube-apiserver"]
fn a_stall_fails_no_request_and_freezes_no_cache_of_kube_apiserver() {
    let program = need!(SUITE, programs::peer("kube-apiserver", "kube-apiserver"));
    let (cluster, dir) = (
        start(Plan::with(Parameters::plain(3))),
        tempfile::tempdir().unwrap(),
    );
    let api = ApiServer::start(&program, dir.path(), &cluster.addresses());
    api.create("api/v1/namespaces", "shop", json!({}));
    // Each resource has its own client and watch. Every member stalls once, first the leader.
    for stalled in 0..3 {
        cluster.wait_status(0, "Tolerates 1");
        cluster.lead(0).unwrap();
        let frozen = cluster.freeze_disk(stalled).unwrap();
        cluster.put((stalled + 1) % 3, "starts-the-stall");
        sleep(Duration::from_secs(7));
        for (group, plural) in [
            ("api", "configmaps"),
            ("api", "endpoints"),
            ("api", "secrets"),
            ("api", "serviceaccounts"),
            ("apis/coordination.k8s.io", "leases"),
            ("apis/rbac.authorization.k8s.io", "roles"),
        ] {
            let collection = format!("{group}/v1/namespaces/shop/{plural}");
            for name in (0..6).map(|n| format!("object-{stalled}-{n}")) {
                let object = json!({ "metadata": { "name": name } });
                api.send("POST", &collection, &object).expect(&collection);
                api.get(&format!("{collection}/{name}")).expect(&collection);
                let cached = format!("{collection}/{name}?resourceVersion=0");
                wait::until(Duration::from_secs(3), &cached, || api.get(&cached).is_ok());
            }
        }
        api.get("readyz").unwrap();
        drop(frozen);
        cluster.wait_log(stalled, "serving clients again");
    }
}

/// Returns the connection once the response has begun.
fn open_watch(server: SocketAddr, request: &str, body: &str) -> TcpStream {
    let mut socket = TcpStream::connect(server).unwrap();
    socket.set_read_timeout(Some(LIMIT)).unwrap();
    let head = format!("{request} HTTP/1.1\r\nHost: localhost\r\nConnection: close");
    write!(
        socket,
        "{head}\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )
    .unwrap();
    socket.read_exact(&mut [0; 12]).unwrap();
    socket
}

#[test]
fn json_v2_and_dns_clients_get_errors_until_the_disk_has_recovered() {
    let cluster = start(
        Plan::with(Parameters::plain(3))
            .dns()
            .flags(["--enable-v2"]),
    );
    cluster.lead(1).unwrap();
    let (stalled, dns) = (cluster.address(0), cluster[0].dns_socket());
    let resolves = || resolve(dns, "web") == Ok(Resolved::Addresses(Vec::new()));
    wait::until(LIMIT, "DNS", resolves);
    let json = open_watch(stalled, "POST /v3/watch", WATCH);
    let v2 = open_watch(stalled, "GET /v2/keys/a?wait=true", "");

    let frozen = cluster.freeze_disk(0).unwrap();
    let proposed = http(stalled, "POST", "/v3/kv/put", PUT).unwrap().body;
    assert!(proposed.contains("request timed out"), "{proposed}");
    assert!(
        std::io::read_to_string(json)
            .unwrap()
            .contains(OUT_OF_SERVICE.text)
    );
    assert!(std::io::read_to_string(v2).unwrap().ends_with("0\r\n\r\n"));
    for (method, path) in [
        ("POST", "/v3/kv/put"),
        ("POST", "/v3/kv/range"),
        ("POST", "/v3/lease/grant"),
        ("PUT", "/v2/keys/a"),
    ] {
        let reply = http(stalled, method, path, PUT).unwrap();
        assert!(
            reply.status == 503 && reply.body.contains(OUT_OF_SERVICE.text),
            "{path}: {}",
            reply.body
        );
    }
    let stale = r#"{"key":"YQ==","serializable":true}"#;
    assert_eq!(
        http(stalled, "POST", "/v3/kv/range", stale).unwrap().status,
        200
    );
    assert_eq!(http_get(stalled, "/v2/keys/").unwrap().status, 200);
    for (path, status) in [("/health", 503), ("/readyz", 503), ("/livez", 200)] {
        assert_eq!(http_get(stalled, path).unwrap().status, status, "{path}");
    }
    assert_eq!(resolve(dns, "web"), Ok(Resolved::ServFail));
    assert!(metric_as::<f64>(stalled, "quorate_wal_pending_seconds") > 0.5);
    assert!(!cluster.wait_status(0, "is stalled").contains("quarantined"));

    drop(frozen);
    wait::until(LIMIT, "DNS after the stall", resolves);
    let stored = http(stalled, "POST", "/v3/kv/range", PUT).unwrap().body;
    assert!(stored.contains(r#""version":"1""#), "{stored}");
}

#[test]
fn etcdctl_and_the_proxies_move_to_another_member() {
    let ours = need!(SUITE, programs::quorate());
    let cluster = start(Plan::with(Parameters::plain(3)).flags(["--enable-v2"]));
    let (all, [port]) = (endpoints(&cluster), free_ports());
    let grpc = SocketAddr::from(([127, 0, 0, 1], port));
    let _proxy = Process::spawn(&mut cluster[0].quorate(&format!(
        "grpc-proxy start --endpoints {all} --listen-addr {grpc}"
    )));
    let upstream =
        wait::for_answer(LIMIT, "the proxy", || admin::status(grpc).ok()?.header).member_id;
    let stalled = (0..3)
        .find(|member| cluster.id(*member) == Ok(upstream))
        .unwrap();
    let other = (stalled + 1) % 3;
    // Each v2 proxy prefers a random member.
    let v2 = [(); 6].map(|()| proxies::proxy(&ours, &cluster.initial_cluster(), &[]));
    v2.iter().for_each(proxies::wait_for_a_member);
    let mut watch = Process::spawn(
        &mut cluster[0].quorate(&format!("etcdctl watch a --rev 1 --endpoints {grpc}")),
    );
    admin::put(grpc, "a", "before".into()).unwrap();
    watch.until("before").unwrap();

    let _frozen = cluster.freeze_disk(stalled).unwrap();
    cluster.put(other, "b");
    cluster.wait_log(stalled, "sending clients to them");
    admin::put(grpc, "a", "during".into()).unwrap();
    watch.until("during").unwrap();
    for proxy in &v2 {
        let reply = http(proxy.socket(), "POST", "/v2/keys/queue", "").unwrap();
        assert_eq!(reply.status, 201, "{}", reply.body);
        cluster[0].ok(&format!(
            "etcdctl put c d --endpoints {},{}",
            cluster.address(stalled),
            cluster.address(other)
        ));
    }
}

#[test]
fn a_sole_member_reports_a_stall_and_keeps_serving_reads() {
    let cluster = start(Plan::with(Parameters::plain(1)).flags(["--disk-stall-timeout=1s"]));
    let member = cluster.address(0);
    let _frozen = cluster.freeze_disk(0).unwrap();
    std::thread::spawn(move || http(member, "POST", "/v3/kv/put", PUT));
    wait::until(LIMIT, "a failed health check", || {
        http_get(member, "/health").unwrap().status == 503
    });
    cluster.wait_log(0, "the disk of the WAL is stalled");
    cluster.wait_status(0, "is stalled");
    admin::get(member, "b").unwrap();
}

#[test]
fn an_idle_member_with_a_client_detects_a_stall() {
    let cluster = start(Plan::with(Parameters::plain(3)).flags(["--disk-stall-timeout=1s"]));
    let _watch = open_watch(cluster.address(0), "POST /v3/watch", WATCH);
    let probe = cluster.data_dir(0).join("member/wal/disk-probe");
    wait::until(LIMIT, "the probe's file", || probe.exists());

    let _frozen = cluster.freeze_disk(0).unwrap();
    cluster.wait_log(0, "the disk of the WAL is stalled");
}

#[test]
fn a_sole_member_and_members_without_clients_let_their_disks_rest() {
    let [sole, three] = [1, 3].map(|size| Plan::with(Parameters::plain(size)).start().unwrap());
    let _watch = open_watch(sole.address(0), "POST /v3/watch", WATCH);
    let mut scraper = TcpStream::connect(three.address(0)).unwrap();
    write!(scraper, "GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    scraper.read_exact(&mut [0; 12]).unwrap();

    let dirs = [(&sole, 0), (&three, 0), (&three, 1), (&three, 2)]
        .map(|(cluster, member)| cluster.data_dir(member).join("member"));
    let last_write = || {
        let parts = dirs
            .iter()
            .flat_map(|dir| [dir.join("wal"), dir.join("store")]);
        let files = parts.flat_map(|dir| fs::read_dir(dir).unwrap().flatten());
        let times = files.filter_map(|file| file.metadata().ok()?.modified().ok());
        times.max().unwrap()
    };
    // Longer than the period of either probe.
    let rest = Duration::from_secs(7);
    wait::until(2 * LIMIT, "the disks rest", || {
        last_write().elapsed().is_ok_and(|idle| idle > rest)
    });
}

#[test]
fn a_timeout_of_zero_lets_a_write_outlast_the_stall() {
    let flags = ["--disk-stall-timeout=0"];
    let cluster = start(Plan::with(Parameters::plain(3)).flags(flags));
    cluster.lead(1).unwrap();
    let member = cluster.address(0);
    let frozen = cluster.freeze_disk(0).unwrap();
    cluster.put(1, "b");
    cluster.wait_log(0, "the disk of the WAL is stalled");

    let put = std::thread::spawn(move || http(member, "POST", "/v3/kv/put", PUT));
    wait::until(LIMIT, "the commit", || cluster.has(1, "a"));
    drop(frozen);
    assert_eq!(put.join().unwrap().unwrap().status, 200);
}

#[test]
#[ignore = "waits twice for the agent's probe"]
fn an_agent_leaves_a_stalled_member_that_does_not_withdraw() {
    let cluster = start(Plan::with(Parameters::plain(3)).flags(["--disk-stall-timeout=0"]));
    let [port] = free_ports();
    let catalog = SocketAddr::from(([127, 0, 0, 1], port));
    let line = format!(
        "agent --endpoints={},{} --listen-dns= --listen-gateway= --listen-catalog={catalog}",
        cluster.address(0),
        cluster.address(1)
    );
    let _agent = Process::spawn(&mut cluster.tool(2, &line));
    let register_and_await = |name: &str| {
        let key = format!("services/{name}/a");
        admin::put(
            cluster.address(2),
            &key,
            r#"{"Addr":"127.0.0.1:80"}"#.into(),
        )
        .unwrap();
        wait::until(LIMIT, name, || {
            http_get(catalog, "/services").is_ok_and(|response| response.body.contains(name))
        });
    };
    register_and_await("before-the-stalls");

    // The agent may have chosen either endpoint.
    for stalled in 0..2 {
        cluster.wait_status(2, "Tolerates 1");
        cluster.lead(2).unwrap();
        let _frozen = cluster.freeze_disk(stalled).unwrap();
        cluster.put(2, "starts-the-stall");
        register_and_await(&format!("during-stall-{stalled}"));
    }
}
