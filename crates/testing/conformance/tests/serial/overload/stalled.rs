//! Unfinished requests and unread responses are charged for their memory, and may take any time.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use conformance::grpc::{self, Grpc};
use conformance::server::{Server, http, metric};
use conformance::{need, programs, wait};
use prost::Message as _;
use proto::etcdserverpb as pb;

use super::capped::{self, Capped};
use super::loads::{self, put};
use super::{EVICTED, SUITE, TIMEOUT, enable_auth};

#[test]
fn a_slow_deletion_succeeds_while_memory_is_short() {
    let program = need!(SUITE, programs::quorate());
    let (launch, high) = need!(SUITE, capped::memory_high(&program, 1 << 30));
    let server = launch.start();
    let (member, key) = (server.socket(), "k".repeat(20_000));
    put(member, &key, 1).expect("a put");
    high.set(4 << 20);
    wait::until(TIMEOUT, "low memory", || {
        metric(member, "quorate_memory_short") == 1
    });

    let request = pb::DeleteRangeRequest {
        key: key.into(),
        ..Default::default()
    };
    let length = (request.encoded_len() as u32).to_be_bytes();
    let mut rest = Bytes::from([&[0][..], &length, &request.encode_to_vec()].concat());
    let response: Option<pb::DeleteRangeResponse> = grpc::block_on(async {
        let client = Grpc::connect(member).await.expect("a connection");
        let mut call = client.open(grpc::DELETE_RANGE).await.expect("a call");
        call.send_raw(rest.split_to(10_000)).await.expect("sent");
        tokio::time::sleep(Duration::from_millis(1_500)).await;
        call.send_raw(rest).await.expect("sent");
        call.next().await.expect("a response")
    });
    assert_eq!(response.map(|it| it.deleted), Some(1));
}

#[test]
fn stalled_uploads_cost_their_own_address_nothing_while_memory_is_plentiful() {
    let mut capped = Capped::start(&need!(SUITE, programs::quorate()));
    let member = capped.server.socket();
    let _stalled: Vec<_> = (0..50).map(|_| loads::unfinished_body(member)).collect();
    wait::until(TIMEOUT, "they have arrived", || {
        metric(member, "quorate_memory_used_bytes") > 50_000_000
    });

    let reply = http(member, "PUT", "/v3/text/key", &"v".repeat(1_000_000));
    assert!(reply.expect("a response").status < 300);
    put(member, "key", 1_000_000).expect("a put");
    assert_eq!(metric(member, EVICTED), 0);
    capped.check();
}

#[test]
fn a_stalled_reader_does_not_block_other_connections_of_its_user() {
    let program = need!(SUITE, programs::quorate());
    let mut capped = Capped::start(&program);
    let member = capped.server.socket();
    for number in 0..40 {
        put(member, &format!("key-{number}"), 1_000_000).expect("a put");
    }
    enable_auth(&program, &capped.server);
    let login = pb::AuthenticateRequest {
        name: "root".into(),
        password: "secret".into(),
    };
    let everything = pb::RangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        ..Default::default()
    };

    grpc::block_on(async {
        let connect = async || Grpc::connect(member).await.expect("a connection");
        let path = "/etcdserverpb.Auth/Authenticate";
        let stalled = connect().await;
        let login: pb::AuthenticateResponse = stalled.call(path, &login).await.expect("a token");
        let stalled = stalled.with_token(&login.token);
        let mut unread = Vec::new();
        for _ in 0..40 {
            let mut call = stalled.open(grpc::RANGE).await.expect("a call");
            call.send(&everything).await.expect("sent");
            call.close_sending().expect("closed");
            unread.push(call);
        }
        let (_paused, started) = wait_until_paused(&stalled, member).await;

        let neighbor = connect().await.with_token(&login.token);
        for _ in 0..3 {
            let response = neighbor.call(grpc::RANGE, &everything).await;
            let response: pb::RangeResponse = response.expect("a response");
            assert_eq!(response.kvs.len(), 40);
        }
        assert_eq!(started_puts(member).await, started, "the stall has ended");
    });
    capped.check();
}

/// Sends puts until the member leaves one waiting, as it does with every call of a paused connection.
/// Returns that call, and the number of puts that the member has started.
async fn wait_until_paused(client: &Grpc, member: SocketAddr) -> (grpc::Call, u64) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let started = started_puts(member).await;
        let mut call = client.open(grpc::PUT).await.expect("a call");
        call.send(&grpc::put_request("probe", ""))
            .await
            .expect("sent");
        call.close_sending().expect("closed");

        tokio::time::sleep(Duration::from_secs(2)).await;
        if started_puts(member).await == started {
            return (call, started);
        }
        assert!(Instant::now() < deadline, "the connection is not paused");
    }
}

async fn started_puts(member: SocketAddr) -> u64 {
    let name = "grpc_server_started_total{grpc_method=\"Put\",grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"}";
    let count = tokio::task::spawn_blocking(move || metric(member, name));
    count.await.expect("the metrics")
}

#[test]
fn the_grpc_proxy_serves_beside_more_unfinished_puts_than_fit() {
    let program = need!(SUITE, programs::quorate());
    let member = Server::start(&program);
    let (mut capped, proxy) = Capped::proxy(&program, &member, 128 << 20);

    // Together they have 216 MB.
    let _stalled: Vec<_> = (0..60)
        .map(|_| loads::unfinished_small_puts(proxy))
        .collect();
    put(proxy, "key", 1_000_000).expect("a put");
    capped.check();
}
