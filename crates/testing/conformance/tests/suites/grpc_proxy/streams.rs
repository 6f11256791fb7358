//! The proxy in front of servers that limit concurrent streams, and watches that share a stream.

use pb::watch_request::RequestUnion;

use super::watches::{Watch, key, member_has};
use super::*;

fn numbered(number: i64) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        key: format!("k{number}").into(),
        ..Default::default()
    }
}

/// Watches `count` distinct keys. The number of a key is the id of its watcher.
async fn distinct(client: &Grpc, count: i64) -> Watch {
    let mut watch = Watch::open(client).await;
    for number in 0..count {
        assert_eq!(watch.create(numbered(number)).await.watch_id, number);
    }
    watch
}

async fn each_gets_its_event(client: &Grpc, watch: &mut Watch, count: i64) {
    for number in [0, count / 2, count - 1] {
        let revision = put(client, &format!("k{number}"), "").await;
        let response = watch.next().await;
        let pair = response.events[0].kv.as_ref().expect("a key");
        assert_eq!((response.watch_id, pair.mod_revision), (number, revision));
    }
}

/// Holds `count` watches, observers, lock waiters and candidates. All of them must be served.
async fn long_calls_block_nothing(proxy: &Proxy, count: i64) {
    const CAMPAIGN: &str = "/v3electionpb.Election/Campaign";
    let client = proxy.connect().await;
    let mut watch = distinct(&client, count).await;
    let candidate = |lease| election::CampaignRequest {
        name: "q/e".into(),
        lease,
        value: "v".into(),
    };
    call(&client, CAMPAIGN, candidate(grant(&client).await)).await;
    let mut calls = Vec::new();
    let mut start = async |path: &str, request: Vec<u8>, responds: bool| {
        let mut call = client.open(path).await.expect("a stream");
        call.send_bytes(request.into()).await.expect("sent");
        call.close_sending().expect("closed");
        if responds {
            assert!(call.next_bytes().await.expect(path).is_some());
        }
        calls.push(call);
    };
    for number in 0..count {
        use prost::Message as _;
        let lease = grant(&client).await;
        let observer = election::LeaderRequest { name: "q/e".into() };
        let waiter = lock::LockRequest {
            name: "q/l".into(),
            lease,
        };
        start(
            "/v3electionpb.Election/Observe",
            observer.encode_to_vec(),
            true,
        )
        .await;
        start("/v3lockpb.Lock/Lock", waiter.encode_to_vec(), number == 0).await;
        start(CAMPAIGN, candidate(lease).encode_to_vec(), false).await;
    }
    let queues = pb::RangeRequest {
        serializable: false,
        ..range_request("q/", "q0")
    };
    eventually("all waiters have reached the member", async || {
        let found: pb::RangeResponse = client.call(grpc::RANGE, &queues).await.expect("a read");
        found.count == 2 * count + 1
    })
    .await;
    each_gets_its_event(&client, &mut watch, count).await;
    eventually("the proxy is healthy", async || {
        http_get(proxy.socket, "/proxy/health").is_ok_and(|reply| reply.status == 200)
    })
    .await;
}

#[test]
fn a_members_stream_limit_blocks_no_call() {
    let ours = need!(SUITE, programs::quorate());
    let check = |program: &Program, limit: i64| {
        let member = Launch::new(program)
            .flags([format!("--max-concurrent-streams={limit}")])
            .start();
        let proxy = Proxy::start(&ours, &member.address(), &[]);
        block_on(long_calls_block_nothing(&proxy, limit + 5));
    };
    check(&ours, 1);
    check(&ours, 100);
    check(&need!(SUITE, programs::etcd("etcd-3.4")), 10);
}

/// By default nginx allows 128 streams and 1,000 requests per connection, and 1 MiB per request body.
#[test]
fn the_default_limits_of_nginx_fail_no_call() {
    let ours = need!(SUITE, programs::quorate());
    let nginx = need!(SUITE, programs::peer("nginx", "bin/nginx"));
    let (member, [port]) = (Server::start(&ours), free_ports());
    let folder = conformance::certs::Folder::default();
    let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|name| format!("{name}_temp_path tmp;"))
        .concat();
    let config = format!(
        "daemon off; master_process off; pid pid; error_log stderr; events {{ worker_connections 1000; }}
         http {{ access_log off; {paths}
           server {{ listen 127.0.0.1:{port} http2; location / {{ grpc_pass {}; }} }} }}",
        member.address()
    );
    let config = folder.put("nginx.conf", config);
    let _nginx = Launch::new(&nginx)
        .bare()
        .flags(["-e", "stderr", "-p", &folder.text(""), "-c", &config])
        .spawn();
    let address = format!("127.0.0.1:{port}");
    until("nginx listens", || {
        std::net::TcpStream::connect(&address).ok()
    });
    let proxy = Proxy::start(&ours, &address, &[]);
    block_on(async {
        let client = proxy.connect().await;
        let mut watch = Watch::of(&client, key("a")).await;
        for number in 0..30 {
            let key = format!("{number:50000}").into();
            watch
                .create(pb::WatchCreateRequest {
                    key,
                    ..Default::default()
                })
                .await;
        }
        let before = put(&client, "a", "").await;
        let mut writers = tokio::task::JoinSet::new();
        for client in vec![client.clone(); 30] {
            writers.spawn(async move {
                for _ in 0..40 {
                    put(&client, "w", "").await;
                }
            });
        }
        writers.join_all().await;
        put(&client, "a", "").await;
        // No write was applied twice.
        watch.expect([before, before + 1201]).await;
        long_calls_block_nothing(&proxy, 130).await;
    });
}

#[test]
fn distinct_watches_share_a_stream_and_resume_after_a_restart() {
    let ours = need!(SUITE, programs::quorate());
    let check = async |program: Program| {
        let mut member = Server::start(&program);
        let proxy = Proxy::start(&ours, &member.address(), &[]);
        let client = proxy.connect().await;
        let mut watch = distinct(&client, 300).await;
        let mut other = Watch::of(&client, key("a")).await;
        assert_eq!(
            metric(
                member.socket(),
                "/metrics",
                "etcd_debugging_mvcc_watch_stream_total"
            ),
            1
        );
        // Neither a refusal nor a progress response reaches the watchers of another client.
        let empty = pb::WatchCreateRequest {
            range_end: "a".into(),
            ..key("b")
        };
        assert!(other.create(empty).await.canceled);
        each_gets_its_event(&client, &mut watch, 300).await;
        other
            .send(RequestUnion::ProgressRequest(Default::default()))
            .await;
        assert_eq!(other.next().await.watch_id, -1);
        member.kill();
        member.start_again().expect("it serves");
        each_gets_its_event(&connect(&member).await, &mut watch, 300).await;
        drop(watch);
        member_has(&member, 1).await;
    };
    block_on(check(ours.clone()));
    block_on(check(need!(SUITE, programs::etcd_reference())));
}

#[test]
fn an_oversized_message_fails_only_its_own_watch() {
    let (member, proxy) = need!(
        SUITE,
        pair(&["--max-recv-bytes=100000", "--max-send-bytes=100000"])
    );
    block_on(async {
        let (direct, client) = (connect(&member).await, proxy.connect().await);
        let mut small = Watch::of(&client, key("a")).await;
        let mut large = Watch::of(&client, key("b")).await;
        put(&direct, "b", &"x".repeat(200_000)).await;
        let revision = put(&direct, "a", "").await;
        let ended = large.0.next::<pb::WatchResponse>().await;
        assert_eq!(
            ended.expect_err("too large").code(),
            code::RESOURCE_EXHAUSTED
        );
        small.expect([revision]).await;
    });
}

#[test]
fn an_invalidated_token_creates_no_watch_on_its_open_stream() {
    let (_member, proxy) = need!(SUITE, pair(&[]));
    block_on(async {
        let [root, reader] = users(&proxy.connect().await).await;
        let _open = Watch::of(&reader, key("a")).await;
        let change = pb::AuthUserChangePasswordRequest {
            name: "reader".into(),
            password: "new".into(),
            ..Default::default()
        };
        auth(&root, "UserChangePassword", change).await;
        let refused = Watch::open(&reader).await.create(key("a")).await;
        assert!(
            refused.cancel_reason.contains("invalid auth token"),
            "{refused:?}"
        );
    });
}
