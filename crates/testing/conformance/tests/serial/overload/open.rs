//! Streams and connections are rejected before they exhaust the memory.

use std::net::SocketAddr;

use conformance::grpc::{self, Grpc};
use conformance::server::{Server, http, http_get, metric};
use conformance::{need, programs, suite, wait};
use proto::etcdserverpb as pb;
use rustix::process::{Resource, getrlimit, setrlimit};

use super::capped::Capped;
use super::loads::{self, put};
use super::{SUITE, TIMEOUT, TOO_MANY};

fn watch(server: SocketAddr) -> Result<Option<pb::WatchResponse>, grpc::Failure> {
    grpc::block_on(async {
        let mut call = Grpc::connect(server).await?.open(grpc::WATCH).await?;
        call.send(&loads::watch_all()).await?;
        call.next().await
    })
}

#[test]
fn more_watch_streams_than_fit_are_rejected_and_reads_continue() {
    let program = need!(SUITE, programs::quorate());
    let mut capped = Capped::within(&program, 128 << 20, |launch| launch);
    let member = capped.server.socket();
    put(member, "witness", 10).expect("a put");
    put(member, "watched", 10_000).expect("a put");

    // Together they need about 180 MB.
    let open: Vec<_> = (0..300)
        .map(|_| loads::watch_streams(member, 200))
        .collect();
    capped.check();
    assert_eq!(watch(member).expect_err("no room").message(), TOO_MANY);
    let value = http_get(member, "/v3/text/witness").map(|reply| reply.body.len());
    assert_eq!(value, Ok(10));

    // An event for all streams, and then the end of all, each need memory at once.
    http(member, "DELETE", "/v3/text/watched", "").expect("a deletion");
    wait::until(TIMEOUT, "the events", || {
        metric(member, "etcd_debugging_mvcc_events_total") > 0
    });
    capped.check();
    drop(open);
    wait::until(TIMEOUT, "room for streams", || watch(member).is_ok());
    capped.check();
}

#[test]
#[ignore = "needs 20,000 files"]
fn more_connections_than_fit_are_closed_and_open_ones_are_served() {
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files).expect("the hard limit");
    let program = need!(SUITE, programs::quorate());
    let mut capped = Capped::within(&program, 96 << 20, |launch| launch);
    let member = capped.server.socket();

    grpc::block_on(async {
        let client = Grpc::connect(member).await.expect("a connection");
        client.put("witness", "value").await.expect("a put");
        let before = metric(member, "quorate_memory_used_bytes");
        let open = |count| (0..count).map(|_| loads::idle_connection(member));
        let mut idle: Vec<_> = open(5_000).collect();
        let each = (metric(member, "quorate_memory_used_bytes") - before) / 5_000;
        suite::note(&format!("{SUITE}: {each} bytes for each connection"));

        idle.extend(open(14_000));
        capped.check();
        assert!(
            capped
                .server
                .log()
                .contains("\"response type\":\"connection\"")
        );
        let request = pb::RangeRequest {
            key: "witness".into(),
            ..Default::default()
        };
        let response: pb::RangeResponse = client.call(grpc::RANGE, &request).await.expect("a read");
        assert_eq!(response.count, 1);
    });
    wait::until(TIMEOUT, "room for connections", || {
        put(member, "key", 10).is_ok()
    });
}

#[test]
fn the_grpc_proxy_rejects_more_watch_streams_than_fit() {
    let program = need!(SUITE, programs::quorate());
    let member = Server::start(&program);
    let (mut capped, proxy) = Capped::proxy(&program, &member, 96 << 20);

    let open: Vec<_> = (0..300).map(|_| loads::watch_streams(proxy, 200)).collect();
    wait::until(TIMEOUT, "streams are rejected", || {
        capped.server.log().contains("rejecting new streams")
    });
    put(proxy, "key", 10).expect("a put");
    capped.check();

    drop(open);
    wait::until(TIMEOUT, "room for streams", || watch(proxy).is_ok());
}
