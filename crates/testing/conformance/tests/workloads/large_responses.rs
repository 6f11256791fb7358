//! Large responses are streamed from storage. They must match etcd's and use little memory.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::ops::Range;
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
    Request::RequestPut(grpc::put_request(key, value))
}

fn replace(key: String) -> pb::PutRequest {
    pb::PutRequest {
        key: key.into(),
        prev_kv: true,
        ..Default::default()
    }
}

/// Writes 500-byte keys. The values differ only at the end, and sort differently from the keys.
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
    same(&servers, "previous pairs of puts", |server| {
        for key in 0..5 {
            run(
                server,
                [put(key.to_string(), key.to_string().repeat(700_000))],
            );
        }
        let single: pb::PutResponse = call(server, grpc::PUT, &replace("0".into()));
        let puts = (0..6).map(|key| Request::RequestPut(replace(key.to_string())));
        (single.prev_kv, run(server, puts))
    });
    same(&servers, "a deletion", |server| {
        let answer: pb::DeleteRangeResponse = call(server, grpc::DELETE_RANGE, &deletion("k", "l"));
        (answer.deleted, answer.prev_kvs)
    });
}

/// Starts a filled member whose peak memory excludes the writes.
fn with_little_memory(program: &programs::Program, fill: impl FnOnce(&Server)) -> Server {
    // The block cache gets an eighth of the limit.
    let mut server = Launch::new(program)
        .flags(["--memory-limit=134217728"])
        .start();
    fill(&server);
    server.stop(rustix::process::Signal::TERM).expect("it ends");
    server.start_again().expect("it starts");
    server
}

#[test]
fn many_at_once_wait_for_each_other() {
    let program = need!(SUITE, programs::quorate());
    let server = with_little_memory(&program, |server| fill(server, 100, 25_000));
    let before = server.peak_kib();
    grpc::block_on(async {
        let connection = Grpc::connect(server.socket()).await.expect("a connection");
        let mut calls = tokio::task::JoinSet::new();
        for number in 0..200 {
            let mut requests = vec![Request::RequestRange(all(|range| range.key = "k".into()))];
            // Transactions that write must not deadlock on each other's memory.
            requests.extend((number % 2 == 0).then(|| put("a".into(), "b".into())));
            let connection = connection.clone();
            calls.spawn(async move {
                let answer = connection.call(grpc::TXN, &txn(requests)).await;
                let answer: pb::TxnResponse = answer.expect("an answer");
                answer.encoded_len() / 1_000_000
            });
        }
        assert_eq!(calls.join_all().await, [2; 200]);
    });
    let grown = server.peak_kib().saturating_sub(before);
    assert!(grown < 64 << 10, "{grown} KiB more");
}

#[test]
fn small_ones_that_many_connections_do_not_read_need_little_memory() {
    let program = need!(SUITE, programs::quorate());
    let server = with_little_memory(&program, |server| fill(server, 50, 600));
    let before = server.peak_kib();
    // Each stream requests all keys, with a flow control window of zero.
    let mut frames =
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\x06\x04\0\0\0\0\0\0\x04\0\0\0\0".to_vec();
    let head = b"\x82\x86\x01\x01a\x04\x10/v3/text/?prefix";
    for stream in (1..60).step_by(2) {
        frames.extend([0, 0, head.len() as u8, 1, 5, 0, 0, 0, stream]);
        frames.extend(head);
    }
    let ask = |_| {
        let mut client = TcpStream::connect(server.socket()).expect("a connection");
        client.write_all(&frames).expect("sent");
        loop {
            let mut head = [0; 9];
            client.read_exact(&mut head).expect("a frame");
            let mut rest = vec![0; u16::from_be_bytes([head[1], head[2]]).into()];
            client.read_exact(&mut rest).expect("all of it");
            if head[3] == 1 {
                assert_eq!(rest[0], 0x88, "status 200");
                return client;
            }
        }
    };
    let _clients: Vec<TcpStream> = (0..100).map(ask).collect();
    let grown = server.peak_kib().saturating_sub(before);
    assert!(grown < 64 << 10, "{grown} KiB more");
}

/// Opens a connection that sends the request `count` times and reads no response.
fn mute(server: &Server, path: &str, request: &impl Message, count: u32) -> TcpStream {
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    let frames = [preface, &calls(path, request, 0..count)[..]].concat();
    let mut client = TcpStream::connect(server.socket()).expect("a connection");
    client.write_all(&frames).expect("sent");
    client
}

/// Encodes the HTTP/2 frames of the calls with these numbers.
fn calls(path: &str, request: &impl Message, numbers: Range<u32>) -> Vec<u8> {
    let mut head = b"\x83\x86\x01\x01a\x04".to_vec();
    head.extend([&[path.len() as u8], path.as_bytes()].concat());
    head.extend(b"\x0f\x10\x10application/grpc");
    let mut message = vec![0, 0, 0, 0, request.encoded_len() as u8];
    message.extend(request.encode_to_vec());
    let mut frames = Vec::new();
    for number in numbers {
        for (kind, flags, payload) in [(1, 4, &head), (0, 1, &message)] {
            frames.extend([0, 0, payload.len() as u8, kind, flags]);
            frames.extend((2 * number + 1).to_be_bytes());
            frames.extend(payload);
        }
    }
    frames
}

/// Waits until the counts of started and finished calls are stable, and returns both.
fn settled_calls(server: &Server) -> (u64, u64) {
    let count = || {
        let page = http(server.socket(), "GET", "/metrics", "").expect("the metrics");
        ["grpc_server_started_total", "grpc_server_handled_total"].map(|name| {
            let lines = page.body.lines().filter(|line| line.starts_with(name));
            let values = lines.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok());
            values.sum::<u64>()
        })
    };
    let mut before = count();
    for _ in 0..240 {
        // Long enough for a busy member to begin or end at least one call.
        std::thread::sleep(Duration::from_millis(500));
        let now = count();
        if now == std::mem::replace(&mut before, now) {
            return now.into();
        }
    }
    panic!("after two minutes calls still begin and end: {before:?}");
}

/// A stalled connection's calls must not hold slots that other clients wait for.
#[test]
fn a_client_that_reads_nothing_holds_up_no_other() {
    let program = need!(SUITE, programs::quorate());
    let server = with_little_memory(&program, |server| {
        fill(server, 12_000, 1);
        run(server, [put("big".into(), "v".repeat(60_000))]);
    });
    let big = Request::RequestRange(pb::RangeRequest {
        key: "big".into(),
        ..Default::default()
    });
    let write = txn([big, put("a".into(), "b".into())]);
    // Excludes the large value: a large response may wait for others to the same address.
    let long = all(|range| {
        range.key = "k".into();
        range.sort_target = SortTarget::Mod as i32;
        range.sort_order = SortOrder::Descend as i32;
        range.limit = 100;
    });
    let huge = all(|_| ());
    let before = server.peak_kib();
    // Connections are assigned to threads round-robin.
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let mut clients = Vec::new();
    clients.extend((0..threads).map(|_| mute(&server, grpc::RANGE, &huge, 10)));
    clients.extend((0..threads).map(|_| mute(&server, grpc::TXN, &write, 2_000)));
    clients.extend((0..threads).map(|_| mute(&server, grpc::RANGE, &long, 500)));
    let (begun, ended) = settled_calls(&server);
    assert!(begun > ended, "no call is paused");
    let count = Request::RequestRange(all(|range| range.count_only = true));
    for name in 0..threads {
        assert_eq!(
            run(&server, [put("c".into(), "d".into()), count.clone()]).len(),
            2
        );
        let answer: pb::RangeResponse = call(&server, grpc::RANGE, &long);
        assert_eq!(answer.kvs.len(), 100);
        let lock = format!(r#"{{"name":"{name:04}"}}"#);
        let lock = http(server.socket(), "POST", "/v3/lock/lock", &lock).expect("an answer");
        assert_eq!(lock.status, 200, "{}", lock.body);
    }
    let grown = server.peak_kib().saturating_sub(before);
    assert!(grown < 128 << 10, "{grown} KiB more");
}

#[test]
fn the_paused_calls_of_a_connection_need_little_memory() {
    let server = with_little_memory(&need!(SUITE, programs::quorate()), |server| {
        run(server, [put("big".into(), "v".repeat(60_000))]);
    });
    let before = server.peak_kib();
    let _client = mute(&server, grpc::RANGE, &all(|_| ()), 100_000);
    let (begun, _) = settled_calls(&server);
    assert!(begun > 0, "the requests are malformed");
    let grown = server.peak_kib().saturating_sub(before);
    assert!(grown < 64 << 10, "{grown} KiB more");
}

/// The server must drop the paused call, or its key would acquire the lock.
#[test]
fn a_client_that_reads_nothing_can_give_up_its_wait_for_a_lock() {
    let server = with_little_memory(&need!(SUITE, programs::quorate()), |server| {
        run(server, [put("big".into(), "v".repeat(60_000))]);
    });
    let held = http(
        server.socket(),
        "POST",
        "/v3/lock/lock",
        r#"{"name":"bA=="}"#,
    );
    assert_eq!(held.expect("an answer").status, 200);
    let until_there_are = |places| {
        let (until, queue) = (
            Instant::now() + Duration::from_secs(20),
            all(|range| range.key = "l".into()),
        );
        while call::<pb::RangeResponse>(&server, grpc::RANGE, &queue).count != places {
            assert!(Instant::now() < until, "not {places} places");
            std::thread::sleep(Duration::from_millis(20));
        }
    };
    let lock = proto::v3lockpb::LockRequest {
        name: "l".into(),
        lease: 0,
    };
    let mut client = mute(&server, "/v3lockpb.Lock/Lock", &lock, 1);
    until_there_are(2);
    let ranges = calls(grpc::RANGE, &all(|_| ()), 1..200);
    client.write_all(&ranges).expect("sent");
    settled_calls(&server);
    // RST_STREAM for the first stream.
    let reset = b"\0\0\x04\x03\0\0\0\0\x01\0\0\0\x08";
    client.write_all(reset).expect("sent");
    until_there_are(1);
}

#[test]
fn previous_pairs_of_puts_need_little_memory() {
    let keys = || (0..100).map(|key: u32| key.to_string());
    let server = with_little_memory(&need!(SUITE, programs::quorate()), |server| {
        keys().for_each(|key| drop(run(server, [put(key, "v".repeat(1_000_000))])));
    });
    let before = server.peak_kib();
    let answers = run(&server, keys().map(replace).map(Request::RequestPut));
    assert!(answers.iter().map(Message::encoded_len).sum::<usize>() > 100_000_000);
    let grown = server.peak_kib().saturating_sub(before);
    assert!(grown < 64 << 10, "{grown} KiB more");
}

/// If these responses were buffered, a 1 KB request could exhaust the member's memory.
#[test]
fn they_may_be_larger_than_the_memory() {
    let program = need!(SUITE, programs::quorate());
    let server = with_little_memory(&program, |server| fill(server, 4_000, 20_000));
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
    // The server logs the warning when it detects that the client has disconnected.
    let until = Instant::now() + Duration::from_secs(20);
    while !server.log().contains(r#""sending":"#) {
        assert!(Instant::now() < until, "no such line");
        std::thread::sleep(Duration::from_millis(20));
    }
}
