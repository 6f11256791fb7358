//! Answers that are read while they are sent: they are those of etcd, and need little memory.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use conformance::grpc::{self, Grpc};
use conformance::server::{Launch, Server, http};
use conformance::{need, programs};
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request;
use serde_json::Value;

const SUITE: &str = "large answers";
const JSON_RANGE: &str = r#"{"request_range":{"key":"AA==","range_end":"AA=="}}"#;

fn call<R: Message + Default>(server: &Server, path: &str, request: &impl Message) -> R {
    grpc::block_on(async {
        let connection = Grpc::connect(server.socket()).await.expect("a connection");
        connection.call(path, request).await.expect("an answer")
    })
}

fn txn(requests: impl IntoIterator<Item = Request>) -> pb::TxnRequest {
    let operation = |request| pb::RequestOp {
        request: Some(request),
    };
    pb::TxnRequest {
        success: requests.into_iter().map(operation).collect(),
        ..Default::default()
    }
}

fn run(server: &Server, requests: impl IntoIterator<Item = Request>) -> Vec<pb::ResponseOp> {
    call::<pb::TxnResponse>(server, grpc::TXN, &txn(requests)).responses
}

fn put(key: String, value: String) -> Request {
    Request::RequestPut(pb::PutRequest {
        key: key.into(),
        value: value.into(),
        ..Default::default()
    })
}

/// Keys of 500 bytes. Their values differ only at the end, and have another order.
fn fill(server: &Server, keys: usize, value_bytes: usize) {
    let pair = |number: usize| {
        let value = format!("{}{:05}", "v".repeat(value_bytes), number * 7_919 % keys);
        put(format!("k{number:05}{}", ".".repeat(494)), value)
    };
    for first in (0..keys).step_by(50) {
        run(server, (first..first + 50).map(pair));
    }
}

fn all(change: impl FnOnce(&mut pb::RangeRequest)) -> pb::RangeRequest {
    let mut range = pb::RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        ..Default::default()
    };
    change(&mut range);
    range
}

fn by_value(range: &mut pb::RangeRequest) {
    range.sort_target = SortTarget::Value as i32;
    range.sort_order = SortOrder::Descend as i32;
}

fn deletion(key: &'static str, range_end: &'static str) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest {
        key: key.into(),
        range_end: range_end.into(),
        prev_kv: true,
    }
}

fn as_json(server: &Server, operations: &str) -> String {
    let body = format!(r#"{{"success":[{operations}]}}"#);
    let answer = http(server.socket(), "POST", "/v3/kv/txn", &body);
    answer.expect("an answer").body
}

#[test]
fn they_are_those_of_etcd() {
    let programs = [programs::etcd_reference(), programs::quorate()];
    let mut servers = Vec::new();
    for program in programs {
        servers.push(Server::start(&need!(SUITE, program)));
    }
    servers.iter().for_each(|server| fill(server, 3_000, 2_500));
    // Not `assert_eq`, which would print megabytes.
    fn same<T: PartialEq>(servers: &[Server], what: &str, ask: impl Fn(&Server) -> T) {
        assert!(ask(&servers[0]) == ask(&servers[1]), "{what}");
    }
    let ranges = [
        all(|range| range.keys_only = true),
        all(|range| (range.keys_only, range.limit, range.min_mod_revision) = (true, 2_500, 4)),
        all(|range| (range.limit, range.revision) = (2_000, 50)),
        all(|range| (range.keys_only, range.sort_order) = (true, SortOrder::Descend as i32)),
        all(by_value),
        pb::RangeRequest {
            limit: 900,
            keys_only: true,
            ..all(by_value)
        },
    ];
    for range in &ranges {
        same(&servers, &format!("{range:?}"), |server| {
            let answer: pb::RangeResponse = call(server, grpc::RANGE, range);
            (answer.kvs, answer.more, answer.count)
        });
    }
    let ranges = ranges.map(Request::RequestRange);
    same(&servers, "only reads", |server| run(server, ranges.clone()));
    let everything = || Request::RequestRange(all(|_| ()));
    same(&servers, "reads between writes", |server| {
        let inner = txn([
            Request::RequestDeleteRange(deletion("k00", "k01")),
            everything(),
        ]);
        let [a, z] = ["a", "z"].map(|key| put(key.into(), "new".into()));
        run(
            server,
            [a, everything(), Request::RequestTxn(inner), z, everything()],
        )
    });
    same(&servers, "as JSON", |server| {
        let inner = format!(r#"{{"request_txn":{{"success":[{JSON_RANGE}]}}}}"#);
        let put = r#"{"request_put":{"key":"Yg=="}}"#;
        let text = as_json(server, &[JSON_RANGE, put, &inner].join(","));
        assert!(text.len() > 10_000_000);
        serde_json::from_str::<Value>(&text).expect("JSON")["responses"].take()
    });
    same(&servers, "a deletion", |server| {
        let answer: pb::DeleteRangeResponse = call(server, grpc::DELETE_RANGE, &deletion("k", "l"));
        (answer.deleted, answer.prev_kvs)
    });
}

/// They were built whole, so a request of 1 KB could make the kernel kill the member.
#[test]
fn they_may_be_larger_than_the_memory() {
    let program = need!(SUITE, programs::quorate());
    // The cache of blocks gets an eighth of the limit.
    let mut server = Launch::new(&program)
        .flags(["--memory-limit=134217728"])
        .start();
    fill(&server, 4_000, 20_000);
    server.stop(rustix::process::Signal::TERM).expect("it ends");
    server.start_again().expect("it starts");
    let before = server.peak_kib();
    let check = |what: &str, bytes: usize| {
        let grown = server.peak_kib().saturating_sub(before);
        assert!(bytes > 80_000_000, "{what}: {bytes} bytes");
        assert!(grown < 64 << 10, "{what}: {grown} KiB more");
    };
    let keys = Request::RequestRange(all(|range| range.keys_only = true));
    let everything = Request::RequestRange(all(|_| ()));
    for (what, requests) in [
        ("only keys", vec![keys; 50]),
        ("by value", vec![Request::RequestRange(all(by_value))]),
        (
            "with a write",
            vec![everything, put("a".into(), "b".into())],
        ),
    ] {
        check(
            what,
            run(&server, requests)
                .iter()
                .map(Message::encoded_len)
                .sum(),
        );
    }
    check("as JSON", as_json(&server, JSON_RANGE).len());
    let deleted: pb::DeleteRangeResponse = call(&server, grpc::DELETE_RANGE, &deletion("k", "l"));
    check("a deletion", deleted.encoded_len());
}

#[test]
fn one_that_is_slow_to_send_has_a_line_in_the_log() {
    let server = Server::start(&need!(SUITE, programs::quorate()));
    fill(&server, 1_000, 20_000);
    let mut client = TcpStream::connect(server.socket()).expect("a connection");
    let request = b"GET /v3/text/?prefix HTTP/1.1\r\nHost: a\r\n\r\n";
    client.write_all(request).expect("sent");
    client.read_exact(&mut [0; 100]).expect("the answer begins");
    // A slow client: the server warns after 300 ms.
    std::thread::sleep(Duration::from_millis(500));
    drop(client);
    // The line is written when the server notices that the client has gone.
    let until = Instant::now() + Duration::from_secs(20);
    while !server.log().contains(r#""sending":"#) {
        assert!(Instant::now() < until, "no such line");
        std::thread::sleep(Duration::from_millis(20));
    }
}
