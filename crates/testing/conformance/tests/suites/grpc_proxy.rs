//! The gRPC proxy: its command line, namespace, cache, leases, registration, TLS and HTTP. Its watches
//! are in [`watches`].

mod streams;
mod watches;

use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::time::Duration;

use conformance::certs::CertSpec;
use conformance::cluster::Plan;
use conformance::ctl::Ctl;
use conformance::dns::Dns;
use conformance::grpc::{self, Failure, Grpc, block_on, code};
use conformance::need;
use conformance::programs::{self, Program};
use conformance::proxies::{TIMEOUT, until};
use conformance::server::{Launch, Server, free_ports, http, http_get, http_with};
use conformance::tls::World;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::{authpb, v3electionpb as election, v3lockpb as lock};
use serde_json::{Value, json};

const SUITE: &str = "grpc_proxy";

pub(crate) struct Proxy {
    server: Server,
    pub socket: SocketAddr,
}

impl Proxy {
    pub(crate) fn start(program: &Program, endpoints: &str, flags: &[&str]) -> Proxy {
        let [port] = free_ports();
        let socket = SocketAddr::from(([127, 0, 0, 1], port));
        let launch = Launch::new(program)
            .bare()
            .flags(["grpc-proxy", "start"])
            .flags([
                format!("--endpoints={endpoints}"),
                format!("--listen-addr={socket}"),
                format!("--advertise-client-url={socket}"),
            ]);
        let mut server = launch.flags(flags.iter().copied()).spawn();
        until("the proxy has started", || {
            assert!(server.is_running(), "the proxy has ended");
            server.log().contains("started gRPC proxy").then_some(())
        });
        Proxy { server, socket }
    }

    fn metric(&self, name: &str) -> u64 {
        metric(self.socket, "/proxy/metrics", name)
    }

    async fn connect(&self) -> Grpc {
        Grpc::connect(self.socket).await.expect("a connection")
    }
}

/// A member of ours, and our proxy in front of it.
fn pair(flags: &[&str]) -> Result<(Server, Proxy), String> {
    let program = programs::quorate()?;
    let member = Server::start(&program);
    let proxy = Proxy::start(&program, &member.address(), flags);
    Ok((member, proxy))
}

/// The sum of the lines that begin with `name`.
fn metric(server: SocketAddr, path: &str, name: &str) -> u64 {
    let page = until("the metrics are served", || http_get(server, path).ok()).body;
    let lines = page.lines().filter(|line| line.starts_with(name));
    let values = lines.map(|line| {
        line.rsplit(' ')
            .next()
            .and_then(|value| value.parse::<u64>().ok())
    });
    values
        .map(|value| value.expect(name))
        .reduce(|a, b| a + b)
        .expect(name)
}

async fn connect(member: &Server) -> Grpc {
    Grpc::connect(member.socket()).await.expect("a connection")
}

/// Repeats a question until the answer is yes.
async fn eventually(what: &str, mut ask: impl AsyncFnMut() -> bool) {
    let end = std::time::Instant::now() + TIMEOUT;
    while !ask().await {
        assert!(std::time::Instant::now() < end, "not in time: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn put_request(key: &str, value: &str) -> pb::PutRequest {
    pb::PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        prev_kv: true,
        ..Default::default()
    }
}

/// Returns the revision.
async fn put(client: &Grpc, key: &str, value: &str) -> i64 {
    let answer = client.put(key, value).await.expect("a put");
    answer.header.expect("a header").revision
}

fn range_request(key: &'static str, end: &'static str) -> pb::RangeRequest {
    pb::RangeRequest {
        key: key.into(),
        range_end: end.into(),
        serializable: true,
        ..Default::default()
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn pairs(answer: &pb::RangeResponse) -> String {
    let pairs = answer
        .kvs
        .iter()
        .map(|pair| format!("{}={}", text(&pair.key), text(&pair.value)));
    pairs.collect::<Vec<_>>().join(" ")
}

/// A serializable read, as `a=1 b=2`.
async fn read(client: &Grpc, key: &'static str, end: &'static str) -> Result<String, Failure> {
    Ok(pairs(
        &client.call(grpc::RANGE, &range_request(key, end)).await?,
    ))
}

async fn everything(client: &Grpc) -> String {
    read(client, "\0", "\0").await.expect("a read")
}

fn txn(ops: Vec<Request>) -> pb::TxnRequest {
    let ops = ops
        .into_iter()
        .map(|op| pb::RequestOp { request: Some(op) });
    pb::TxnRequest {
        success: ops.collect(),
        ..Default::default()
    }
}

async fn grant(client: &Grpc) -> i64 {
    let request = pb::LeaseGrantRequest { ttl: 600, id: 0 };
    let lease: pb::LeaseGrantResponse = client
        .call(grpc::LEASE_GRANT, &request)
        .await
        .expect("a lease");
    lease.id
}

/// A call whose answer does not matter.
async fn call(client: &Grpc, path: &str, request: impl prost::Message) {
    client.call::<_, ()>(path, &request).await.expect(path);
}

async fn auth(client: &Grpc, method: &str, request: impl prost::Message) {
    call(client, &format!("/etcdserverpb.Auth/{method}"), request).await;
}

/// Enables authentication. Returns clients for root, and for a user who may read the key `a`.
async fn users(client: &Grpc) -> [Grpc; 2] {
    let names = ["root", "reader"].map(str::to_owned);
    for name in &names {
        let (user, role, password) = (name.clone(), name.clone(), name.clone());
        auth(
            client,
            "UserAdd",
            pb::AuthUserAddRequest {
                name: name.clone(),
                password,
                ..Default::default()
            },
        )
        .await;
        auth(
            client,
            "RoleAdd",
            pb::AuthRoleAddRequest { name: name.clone() },
        )
        .await;
        auth(
            client,
            "UserGrantRole",
            pb::AuthUserGrantRoleRequest { user, role },
        )
        .await;
    }
    let perm = Some(authpb::Permission {
        key: "a".into(),
        ..Default::default()
    });
    auth(
        client,
        "RoleGrantPermission",
        pb::AuthRoleGrantPermissionRequest {
            name: "reader".into(),
            perm,
        },
    )
    .await;
    auth(client, "AuthEnable", ()).await;
    let log_in = async |name: &str| {
        let request = pb::AuthenticateRequest {
            name: name.into(),
            password: name.into(),
        };
        let answer = client
            .call("/etcdserverpb.Auth/Authenticate", &request)
            .await;
        let answer: pb::AuthenticateResponse = answer.expect("a token");
        client.clone().with_token(&answer.token)
    };
    [log_in("root").await, log_in("reader").await]
}

fn launch(program: &Program, flags: &str) -> (i32, String) {
    let launch = Launch::new(program).bare().flags(["grpc-proxy", "start"]);
    let ended = launch.flags(flags.split(' ')).run_to_end();
    (ended.shell_status(), ended.output)
}

/// A stream shows the rejection reliably. A unary call that was forwarded reports the same status.
#[test]
fn a_call_that_arrives_after_its_deadline_is_not_forwarded() {
    let (_member, proxy) = need!(SUITE, pair(&[]));
    let keep_alive = async |timeout| {
        let client = proxy.connect().await.with_header("grpc-timeout", timeout);
        let mut call = client.open(grpc::LEASE_KEEP_ALIVE).await.expect("a call");
        // The rejection may have closed the stream already.
        let _ = call.send(&pb::LeaseKeepAliveRequest { id: 7 }).await;
        call.next_bytes().await
    };

    assert!(block_on(keep_alive("20S")).expect("a response").is_some());
    let rejection = block_on(keep_alive("0n")).expect_err("an expired deadline");
    assert_eq!(rejection.message(), "context deadline exceeded");
}

/// A validation error and a syntax error. The `commands` crate tests the other texts.
#[test]
fn wrong_flags_get_etcds_texts() {
    let program = need!(SUITE, programs::quorate());
    #[rustfmt::skip]
    let cases = [
        ("--resolver-prefix p", "invalid resolver-ttl 0"),
        ("--nonsense", "Error: unknown flag: --nonsense"),
    ];
    for (flags, expected) in cases {
        let (status, output) = launch(&program, flags);
        assert_eq!((status, output.lines().next()), (1, Some(expected)));
    }
}

#[test]
fn every_flag_of_etcd_is_there_with_its_type_and_default() {
    let (ours, etcd) = (
        need!(SUITE, programs::quorate()),
        need!(SUITE, programs::etcd_reference()),
    );
    let flags = |program: &Program| -> Vec<String> {
        let mut command = std::process::Command::new(&program.path);
        command.arg0("etcd").args(["grpc-proxy", "start", "--help"]);
        let done = command.output().expect("it runs");
        assert!(done.status.success());
        let help = String::from_utf8_lossy(&done.stdout);
        let flag = |line: &str| {
            let name = line.trim().strip_prefix("--")?.split("  ").next()?;
            let default = line
                .rsplit_once(" (default ")
                .filter(|_| line.ends_with(')'));
            Some(format!(
                "{name} {}",
                default.map_or("", |(_, default)| default)
            ))
        };
        help.lines().filter_map(flag).collect()
    };
    let (ours, etcds) = (flags(&ours), flags(&etcd));
    assert!(etcds.len() > 25, "{etcds:?}");
    for flag in etcds {
        assert!(ours.contains(&flag), "{flag} is not in {ours:#?}");
    }
}

/// What a client sees in a namespace, and then what the member has.
async fn in_namespace(member: &Server, proxy: &Proxy) -> Vec<String> {
    let (direct, client) = (connect(member).await, proxy.connect().await);
    let lease = grant(&client).await;
    for (client, key) in [
        (&direct, "n"),
        (&direct, "n0"),
        (&client, "a"),
        (&client, "b"),
    ] {
        call(
            client,
            grpc::PUT,
            pb::PutRequest {
                lease,
                ..put_request(key, "1")
            },
        )
        .await;
    }
    let mut seen = vec![everything(&client).await];
    let inner = txn(vec![
        Request::RequestPut(put_request("a", "2")),
        Request::RequestRange(range_request("a", "b")),
    ]);
    let mut outer = txn(vec![Request::RequestTxn(inner)]);
    outer.compare.push(pb::Compare {
        key: "a".into(),
        target_union: Some(pb::compare::TargetUnion::Version(1)),
        ..Default::default()
    });
    let answer: pb::TxnResponse = client.call(grpc::TXN, &outer).await.expect("a txn");
    let Some(Response::ResponseTxn(inner)) = &answer.responses[0].response else {
        panic!("{answer:?}");
    };
    seen.extend(inner.responses.iter().map(|op| match &op.response {
        Some(Response::ResponsePut(put)) => text(&put.prev_kv.as_ref().expect("a pair").key),
        Some(Response::ResponseRange(range)) => pairs(range),
        other => panic!("{other:?}"),
    }));
    let delete = pb::DeleteRangeRequest {
        key: "b".into(),
        range_end: "\0".into(),
        prev_kv: true,
    };
    let answer: pb::DeleteRangeResponse = client
        .call(grpc::DELETE_RANGE, &delete)
        .await
        .expect("a deletion");
    seen.extend(answer.prev_kvs.iter().map(|pair| text(&pair.key)));
    // Only the keys outside still have the lease.
    let request = pb::LeaseTimeToLiveRequest {
        id: lease,
        keys: true,
    };
    let answer: pb::LeaseTimeToLiveResponse = client
        .call(grpc::LEASE_TIME_TO_LIVE, &request)
        .await
        .expect("a lease");
    seen.extend(answer.keys.iter().map(|key| text(key)));
    seen.push(
        read(&client, "", "")
            .await
            .expect_err("no key")
            .message()
            .to_owned(),
    );
    seen.push(everything(&direct).await);
    seen
}

#[test]
fn a_namespace_holds_all_keys_as_with_etcds_proxy() {
    let ours = need!(SUITE, programs::quorate());
    let check = |member: &Program, proxy: &Program| {
        let member = Server::start(member);
        let proxy = Proxy::start(proxy, &member.address(), &["--namespace=n/"]);
        let expected = [
            "a=1 b=1",
            "a",
            "a=2",
            "b",
            "etcdserver: key is not provided",
            "n=1 n/a=2 n0=1",
        ];
        let seen = block_on(in_namespace(&member, &proxy));
        assert_eq!(seen, expected, "{}", proxy.server.name());
    };
    check(&ours, &ours);
    let etcd = need!(SUITE, programs::etcd_reference());
    check(&etcd, &ours);
    check(&ours, &etcd);
}

/// etcd's proxy passes these on as they are, so `Unlock` deletes any key of the cluster.
#[test]
fn locks_and_elections_stay_in_the_namespace() {
    let (member, proxy) = need!(SUITE, pair(&["--namespace=n/"]));
    block_on(async {
        let (direct, client) = (connect(&member).await, proxy.connect().await);
        let lease = grant(&client).await;
        put(&direct, "outside", "1").await;
        let request = lock::LockRequest {
            name: "l".into(),
            lease,
        };
        let held: lock::LockResponse = client
            .call("/v3lockpb.Lock/Lock", &request)
            .await
            .expect("a lock");
        assert_eq!(text(&held.key), format!("l/{lease:x}"));
        assert_eq!(
            everything(&direct).await,
            format!("n/l/{lease:x}= outside=1")
        );
        let request = pb::LeaseTimeToLiveRequest {
            id: lease,
            keys: true,
        };
        let answer: pb::LeaseTimeToLiveResponse = client
            .call(grpc::LEASE_TIME_TO_LIVE, &request)
            .await
            .expect("a lease");
        assert_eq!(answer.keys, std::slice::from_ref(&held.key));
        for key in [held.key, "outside".into()] {
            call(
                &client,
                "/v3lockpb.Lock/Unlock",
                lock::UnlockRequest { key },
            )
            .await;
        }
        let path = |method| format!("/v3electionpb.Election/{method}");
        let request = election::CampaignRequest {
            name: "e".into(),
            lease,
            value: "1".into(),
        };
        let won: election::CampaignResponse = client
            .call(&path("Campaign"), &request)
            .await
            .expect("a leader");
        let request = election::ProclaimRequest {
            leader: won.leader.clone(),
            value: "2".into(),
        };
        call(&client, &path("Proclaim"), request).await;
        assert_eq!(
            everything(&direct).await,
            format!("n/e/{lease:x}=2 outside=1")
        );
        let mut observer = client.open(&path("Observe")).await.expect("a stream");
        observer
            .send(&election::LeaderRequest { name: "e".into() })
            .await
            .expect("sent");
        let seen: Option<election::LeaderResponse> = observer.next().await.expect("an answer");
        let pair = seen.and_then(|seen| seen.kv).expect("a leader");
        assert_eq!(text(&pair.key), format!("e/{lease:x}"));
        call(
            &client,
            &path("Resign"),
            election::ResignRequest { leader: won.leader },
        )
        .await;
        assert_eq!(everything(&direct).await, "outside=1");
    });
}

/// Reads until the cache answers.
async fn cached(proxy: &Proxy, client: &Grpc) {
    let hits = || proxy.metric("etcd_grpc_proxy_cache_hits_total");
    let before = hits();
    eventually("the cache answers", async || {
        for _ in 0..2 {
            read(client, "a", "").await.expect("a read");
        }
        hits() > before
    })
    .await;
}

#[test]
fn the_cache_is_never_stale_after_a_write_through_the_proxy() {
    let (member, proxy) = need!(SUITE, pair(&[]));
    block_on(async {
        let client = proxy.connect().await;
        let lease = grant(&client).await;
        let is = async |expected: &str| {
            assert_eq!(read(&client, "a", "").await.as_deref(), Ok(expected));
            cached(&proxy, &client).await;
        };
        is("").await;
        put(&client, "a", "1").await;
        is("a=1").await;
        let inner = txn(vec![Request::RequestPut(put_request("a", "2"))]);
        call(&client, grpc::TXN, txn(vec![Request::RequestTxn(inner)])).await;
        is("a=2").await;
        let delete = pb::DeleteRangeRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            prev_kv: false,
        };
        call(&client, grpc::DELETE_RANGE, delete).await;
        is("").await;
        call(
            &client,
            grpc::PUT,
            pb::PutRequest {
                lease,
                ..put_request("a", "3")
            },
        )
        .await;
        is("a=3").await;
        call(
            &client,
            grpc::LEASE_REVOKE,
            pb::LeaseRevokeRequest { id: lease },
        )
        .await;
        is("").await;
        let json = http(
            proxy.socket,
            "POST",
            "/v3/kv/put",
            r#"{"key":"YQ==","value":"NA=="}"#,
        );
        assert_eq!(json.expect("an answer").status, 200);
        is("a=4").await;

        put(&connect(&member).await, "a", "5").await;
        eventually("a write elsewhere shows", async || {
            read(&client, "a", "").await.as_deref() == Ok("a=5")
        })
        .await;

        // Reads that race with the writes must not bring an old value back.
        for _ in 0..4 {
            let client = client.clone();
            tokio::spawn(async move { while read(&client, "a", "").await.is_ok() {} });
        }
        for value in 0..100 {
            put(&client, "a", &value.to_string()).await;
            assert_eq!(read(&client, "a", "").await, Ok(format!("a={value}")));
        }
    });
}

#[test]
fn no_user_gets_the_answer_of_another() {
    let (_member, proxy) = need!(SUITE, pair(&[]));
    block_on(async {
        let nobody = proxy.connect().await;
        put(&nobody, "a", "1").await;
        let [root, reader] = users(&nobody).await;
        cached(&proxy, &root).await;
        let refusal = read(&nobody, "a", "").await.expect_err("no user");
        assert_eq!(refusal.message(), "etcdserver: user name is empty");
        cached(&proxy, &reader).await;
        auth(
            &root,
            "RoleDelete",
            pb::AuthRoleDeleteRequest {
                role: "reader".into(),
            },
        )
        .await;
        let refusal = read(&reader, "a", "").await.expect_err("no permission");
        assert_eq!(refusal.message(), "etcdserver: permission denied");
    });
    until("the proxy is healthy without a user", || {
        http_get(proxy.socket, "/proxy/health")
            .ok()
            .filter(|reply| reply.status == 200)
    });
}

#[test]
fn clients_share_the_renewals_of_a_lease() {
    let (member, proxy) = need!(SUITE, pair(&[]));
    block_on(async {
        let client = proxy.connect().await;
        let id = grant(&client).await;
        let mut streams = Vec::new();
        for _ in 0..200 {
            streams.push(client.open(grpc::LEASE_KEEP_ALIVE).await.expect("a stream"));
        }
        let mut renew_all = async |ttl| {
            for stream in &mut streams {
                stream
                    .send(&pb::LeaseKeepAliveRequest { id })
                    .await
                    .expect("sent");
            }
            for stream in &mut streams {
                let answer: Option<pb::LeaseKeepAliveResponse> =
                    stream.next().await.expect("an answer");
                assert_eq!(
                    answer.map(|answer| (answer.id, answer.ttl)),
                    Some((id, ttl))
                );
            }
        };
        renew_all(600).await;
        let renewals = metric(
            member.socket(),
            "/metrics",
            "etcd_debugging_lease_renewed_total",
        );
        assert!((1..100).contains(&renewals), "{renewals}");
        call(
            &connect(&member).await,
            grpc::LEASE_REVOKE,
            pb::LeaseRevokeRequest { id },
        )
        .await;
        renew_all(0).await;
    });
}

#[test]
fn registered_proxies_are_the_members_also_beside_one_of_etcd() {
    let flags = ["--resolver-prefix=proxies", "--resolver-ttl=2"];
    let (member, first) = need!(SUITE, pair(&flags));
    let lists = |asked: &Proxy, expected: &[&Proxy]| {
        let mut expected: Vec<_> = expected
            .iter()
            .map(|proxy| proxy.socket.to_string())
            .collect();
        expected.sort();
        block_on(eventually("the proxies are listed", async || {
            let list: pb::MemberListResponse = asked
                .connect()
                .await
                .call(grpc::MEMBER_LIST, &())
                .await
                .expect("a list");
            assert!(list.members.iter().all(|member| !member.name.is_empty()));
            let mut urls: Vec<_> = list
                .members
                .into_iter()
                .flat_map(|member| member.client_ur_ls)
                .collect();
            urls.sort();
            urls == expected
        }));
    };
    let other = programs::etcd_reference();
    let second = Proxy::start(&need!(SUITE, other), &member.address(), &flags);
    lists(&first, &[&first, &second]);
    lists(&second, &[&first, &second]);
    drop(second);
    lists(&first, &[&first]);
    block_on(async {
        let direct = connect(&member).await;
        let key = format!("proxies/{}", first.socket);
        let leases: pb::LeaseLeasesResponse = direct
            .call("/etcdserverpb.Lease/LeaseLeases", &())
            .await
            .expect("leases");
        for lease in leases.leases {
            let _ = direct
                .call::<_, ()>(grpc::LEASE_REVOKE, &pb::LeaseRevokeRequest { id: lease.id })
                .await;
        }
        eventually("it registers again", async || {
            everything(&direct).await.contains(&key)
        })
        .await;
    });
}

#[test]
fn json_clients_are_served_within_the_namespace() {
    let (member, proxy) = need!(SUITE, pair(&["--namespace=n/"]));
    let post = |server, path: &str, body: &str| {
        let reply = http(server, "POST", path, body).expect("an answer");
        (reply.status, reply.body)
    };
    assert_eq!(
        post(
            proxy.socket,
            "/v3/kv/put",
            r#"{"key":"YQ==","value":"MQ=="}"#
        )
        .0,
        200
    );
    for (server, key) in [(proxy.socket, "YQ=="), (member.socket(), "bi9h")] {
        let (_, body) = post(
            server,
            "/v3beta/kv/range",
            r#"{"key":"AA==","range_end":"AA=="}"#,
        );
        let body: Value = serde_json::from_str(&body).expect("JSON");
        assert_eq!(
            (&body["count"], &body["kvs"][0]["key"]),
            (&json!("1"), &json!(key))
        );
    }
    for (path, body) in [
        ("/v3/kv/put", ""),
        ("/v3/kv/put", "{\"key\":"),
        ("/v3/kv/put", "{\"key\":7}"),
        ("/v3/kv/put", "nonsense"),
        ("/v3/kv/nonsense", "{}"),
        ("/v3/watch", "]"),
        ("/v3/lease/keepalive", " {\"ID\":1}\n{\"ID\":2} "),
    ] {
        assert_eq!(
            post(proxy.socket, path, body),
            post(member.socket(), path, body),
            "{body}"
        );
    }
    let page = http_with(
        proxy.socket,
        "POST",
        "/v3/kv/put",
        "Origin: http://a.test\r\n",
        r#"{"key":"Yg=="}"#,
    );
    assert_eq!(page.expect("an answer").status, 403);
    // These would pass the namespace by.
    for path in ["/v2/keys/a", "/v3/text/n/a"] {
        assert_eq!(http_get(proxy.socket, path).expect("an answer").status, 404);
    }
}

#[test]
fn large_requests_are_refused_and_snapshots_pass() {
    let (_member, proxy) = need!(SUITE, pair(&["--max-send-bytes=1000"]));
    block_on(async {
        let client = proxy.connect().await;
        let refusal = client
            .call::<_, ()>(grpc::PUT, &put_request("a", &"x".repeat(1000)))
            .await;
        let refusal = refusal.expect_err("too large");
        assert_eq!(
            refusal.to_string(),
            "code 8: trying to send message larger than max (1008 vs. 1000)"
        );
        let refusal = client.call_bytes(grpc::RANGE, "\x7f".into()).await;
        assert_eq!(refusal.expect_err("no message").code(), code::INTERNAL);
        put(&client, "a", "a value to look for").await;
        let mut stream = client.open(grpc::SNAPSHOT).await.expect("a stream");
        stream.send(&()).await.expect("sent");
        let mut file = Vec::new();
        while let Some(part) = stream.next::<pb::SnapshotResponse>().await.expect("a part") {
            file.extend(part.blob);
        }
        assert!(text(&file).contains("a value to look for"));
    });
}

#[test]
fn health_and_metrics_follow_the_member() {
    let [port] = free_ports();
    let (mut member, proxy) = need!(
        SUITE,
        pair(&[&format!("--metrics-addr=http://127.0.0.1:{port}")])
    );
    let monitor = SocketAddr::from(([127, 0, 0, 1], port));
    let answers = |status, body: &str| {
        for (server, path) in [(proxy.socket, "/health"), (monitor, "/proxy/health")] {
            let reply = until(path, || {
                http_get(server, path)
                    .ok()
                    .filter(|reply| reply.status == status)
            });
            assert!(reply.body.starts_with(body), "{}", reply.body);
        }
    };
    answers(200, r#"{"health":"true","reason":""}"#);
    assert_eq!(metric(monitor, "/metrics", "etcd_server_has_leader"), 1);
    assert_eq!(
        http(monitor, "POST", "/v3/kv/range", "{}")
            .expect("an answer")
            .status,
        404
    );
    member.kill();
    answers(503, r#"{"health":"false","reason":"GET ERROR:"#);
    assert_eq!(
        http_get(monitor, "/metrics").expect("an answer").status,
        500
    );
}

#[test]
fn tls_is_checked_on_both_sides() {
    let program = need!(SUITE, programs::quorate());
    let world = World::default();
    let issue = |common_name| {
        world.authority.issue(&CertSpec {
            common_name,
            ..CertSpec::default()
        })
    };
    world.folder.put_pair("nameless", &issue(""));
    world.folder.put_pair("root", &issue("root"));
    let member = Launch::new(&program).https().flags(world.closed()).start();
    let start = |flags: &[String]| {
        let flags: Vec<_> = flags.iter().map(String::as_str).collect();
        Proxy::start(&program, &member.address(), &flags)
    };
    let listener = [
        world.open(),
        vec![format!("--trusted-ca-file={}", world.folder.text("ca.pem"))],
    ]
    .concat();
    let proxy = start(&[&listener[..], &world.ctl_flags(Some("nameless"))].concat());
    let client = world.with(&issue("someone"));
    until("a client with a certificate is served", || {
        client.is_in(proxy.socket).ok()
    });
    assert!(
        client
            .get(proxy.socket, "/metrics")
            .expect("metrics")
            .body
            .contains("etcd_server_has_leader")
    );
    let stranger = world.with(&world.stranger.issue(&CertSpec::default()));
    assert!(stranger.get(proxy.socket, "/proxy/metrics").is_err());
    assert!(world.client().get(proxy.socket, "/proxy/metrics").is_err());
    assert!(http_get(proxy.socket, "/proxy/metrics").is_err());

    let mut flags = world.ctl_flags(Some("nameless"));
    flags[1] = world.folder.put("stranger.pem", world.stranger.pem());
    let distrustful = start(&flags);
    let refusal = block_on(async { read(&distrustful.connect().await, "a", "").await });
    let refusal = refusal.expect_err("the member's certificate is not trusted");
    assert!(refusal.message().contains("x509"), "{refusal}");

    // Otherwise every client would be root.
    let [port] = free_ports();
    let flags = world.ctl_flags(Some("root")).join(" ");
    let (status, output) = launch(
        &program,
        &format!(
            "--listen-addr=127.0.0.1:{port} --endpoints={} {flags}",
            member.address()
        ),
    );
    assert!(
        status == 1 && output.contains("cert has non empty Common Name (root)"),
        "{output}"
    );
}

#[test]
fn members_are_found_by_srv_records_but_without_tls_only_if_allowed() {
    let program = need!(SUITE, programs::quorate());
    let (listed, given) = (Server::start(&program), Server::start(&program));
    let records = [
        "--host-record=m.example.test,127.0.0.1".to_owned(),
        format!(
            "--srv-host=_etcd-client._tcp.example.test,m.example.test,{}",
            listed.socket().port()
        ),
    ];
    let dns = need!(SUITE, Dns::start(&records));
    for (is_insecure, member) in [(true, &listed), (false, &given)] {
        let flags = [
            "--discovery-srv=example.test",
            &format!("--insecure-discovery={is_insecure}"),
        ];
        let proxy = Proxy::start(&dns.asked_by(&program), &given.address(), &flags);
        block_on(async {
            put(&proxy.connect().await, "a", &is_insecure.to_string()).await;
            assert_eq!(
                everything(&connect(member).await).await,
                format!("a={is_insecure}")
            );
        });
    }
}

#[test]
fn the_proxy_and_etcdctl_pass_a_learner_by() {
    let program = need!(SUITE, programs::quorate());
    let mut cluster = Plan::new(std::slice::from_ref(&program))
        .start()
        .expect("it starts");
    let learner = cluster.add(&program, true, 0).expect("a learner");
    let [learner, voter] = [learner, 0].map(|member| cluster.address(member));
    let put = |endpoints: &str| Ctl::ours(&program, endpoints.to_owned()).run(&["put", "a", "1"]);
    until("the learner refuses writes", || {
        let refused = put(&learner.to_string()).err;
        refused.contains("not supported for learner").then_some(())
    });
    let both = format!("{learner},{voter}");
    // Both choose their first endpoint at random.
    for _ in 0..8 {
        let proxy = Proxy::start(&program, &both, &[]);
        for answer in [put(&both), put(&proxy.socket.to_string())] {
            assert_eq!(answer.code, 0, "{answer:?}");
        }
    }
}
