//! The events of a large revision reach every kind of watcher, and are never all in the member's memory.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use conformance::grpc::{self, Call, Grpc, code};
use conformance::server::{Launch, Server};
use conformance::{need, programs};
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::mvccpb::{Event, KeyValue, event::EventType};
use serde_json::Value;

const SUITE: &str = "large events";
/// Together 60 MB.
const KEYS: usize = 12_000;
const VALUE_BYTES: usize = 5_000;
const PUTS_AT_ONCE: usize = 100;
/// The revision of the deletion.
const DELETED: i64 = (KEYS / PUTS_AT_ONCE) as i64 + 2;

#[test]
fn a_large_deletion_with_previous_values_is_one_revision_and_needs_little_memory() {
    let server = filled(&need!(SUITE, programs::quorate()));
    let before = server.peak_kib();
    let mut json = watch_json(&server);
    let mut socket = watch_websocket(&server);
    let mut text = request(&server, "GET /v3/text/k?prefix&watch HTTP/1.0\r\n\r\n");
    grpc::block_on(async {
        let mut whole = watch(&server, 0, false).await;
        let mut in_fragments = watch(&server, 0, true).await;
        let mut slow = watch(&server, 0, false).await;
        let deletion = pb::DeleteRangeRequest {
            key: "k".into(),
            range_end: "l".into(),
            prev_kv: false,
        };
        call(&server, grpc::DELETE_RANGE, &deletion).await;
        call(&server, grpc::PUT, &grpc::put_request("k", "later")).await;

        let (events, sizes) = revision(&mut whole).await;
        assert_eq!(sizes.len(), 1);
        check(&events, true);
        let (events, sizes) = revision(&mut in_fragments).await;
        assert!(sizes.iter().all(|size| *size < 2 << 20), "{sizes:?}");
        check(&events, true);
        for mut watcher in [whole, in_fragments] {
            assert_eq!(revision(&mut watcher).await.0.len(), 1, "the later put");
        }
        check(&events_of_json(&read_line(&mut json)), true);
        check(&events_of_json(&read_text(&mut socket)), true);
        assert_eq!(deletions_up_to_the_id(&mut text), KEYS);

        // The slow client has a part of its message. The rest loses its previous values.
        let compaction = pb::CompactionRequest {
            revision: DELETED,
            physical: false,
        };
        call(&server, grpc::COMPACT, &compaction).await;
        let failure = slow.next::<()>().await.expect_err("half a message");
        assert_eq!(failure.code(), code::UNAVAILABLE, "{failure:?}");
        let mut resumed = watch(&server, DELETED, false).await;
        check(&revision(&mut resumed).await.0, false);
    });
    let grown = server.peak_kib().saturating_sub(before);
    // Less than a single one of the messages. The cache of blocks takes 16 MiB of it.
    assert!(grown < 52 << 10, "{grown} KiB more");
}

/// A member that has the keys, but whose peak of memory is not that of writing them.
fn filled(program: &programs::Program) -> Server {
    // The cache of blocks gets an eighth of the limit.
    let mut server = Launch::new(program)
        .flags(["--memory-limit=134217728"])
        .start();
    for first in (0..KEYS).step_by(PUTS_AT_ONCE) {
        let puts = (first..first + PUTS_AT_ONCE).map(|number| {
            let pair = pair(number);
            let request = Some(Request::RequestPut(grpc::put_request(pair.key, pair.value)));
            pb::RequestOp { request }
        });
        let txn = pb::TxnRequest {
            success: puts.collect(),
            ..Default::default()
        };
        grpc::block_on(call(&server, grpc::TXN, &txn));
    }
    server.stop_with_checkpoint();
    server.start_again().expect("it starts");
    server
}

fn pair(number: usize) -> KeyValue {
    let revision = (number / PUTS_AT_ONCE) as i64 + 2;
    KeyValue {
        key: format!("k{number:05}").into(),
        value: format!("{number:05}").repeat(VALUE_BYTES / 5).into(),
        create_revision: revision,
        mod_revision: revision,
        version: 1,
        lease: 0,
    }
}

/// Asserts that these are exactly the events of the deletion.
#[track_caller]
fn check(events: &[Event], has_previous: bool) {
    assert_eq!(events.len(), KEYS);
    for (number, event) in events.iter().enumerate() {
        let previous = pair(number);
        let expected = Event {
            r#type: EventType::Delete as i32,
            kv: Some(KeyValue {
                key: previous.key.clone(),
                mod_revision: DELETED,
                ..Default::default()
            }),
            prev_kv: has_previous.then_some(previous),
        };
        assert_eq!(event, &expected);
    }
}

// gRPC.

async fn call(server: &Server, path: &str, request: &impl Message) {
    let connection = Grpc::connect(server.socket()).await.expect("a connection");
    let () = connection.call(path, request).await.expect("an answer");
}

async fn watch(server: &Server, start_revision: i64, fragment: bool) -> Call {
    let connection = Grpc::connect(server.socket()).await.expect("a connection");
    let mut call = connection.open(grpc::WATCH).await.expect("a stream");
    let request_union = Some(RequestUnion::CreateRequest(pb::WatchCreateRequest {
        key: "k".into(),
        range_end: "l".into(),
        prev_kv: true,
        start_revision,
        fragment,
        ..Default::default()
    }));
    let request = pb::WatchRequest { request_union };
    call.send(&request).await.expect("sent");
    assert!(next(&mut call).await.created);
    call
}

async fn next(call: &mut Call) -> pb::WatchResponse {
    call.next().await.expect("no error").expect("a message")
}

/// The events of the next response, and the sizes of its fragments.
async fn revision(call: &mut Call) -> (Vec<Event>, Vec<usize>) {
    let (mut events, mut sizes) = (Vec::new(), Vec::new());
    loop {
        let message = next(call).await;
        sizes.push(message.encoded_len());
        events.extend(message.events);
        if !message.fragment {
            return (events, sizes);
        }
    }
}

// HTTP.

const CREATE: &str = r#"{"create_request":{"key":"aw==","range_end":"bA==","prev_kv":true}}"#;

/// Sends a request, and reads the head of the answer.
fn request(server: &Server, request: &str) -> BufReader<TcpStream> {
    let mut stream = TcpStream::connect(server.socket()).expect("a connection");
    let timeout = Some(Duration::from_secs(20));
    stream.set_read_timeout(timeout).expect("a time limit");
    stream.write_all(request.as_bytes()).expect("sent");
    let mut answer = BufReader::new(stream);
    while read_line(&mut answer) != "\r\n" {}
    answer
}

fn read_line(answer: &mut BufReader<TcpStream>) -> String {
    let mut line = String::new();
    answer.read_line(&mut line).expect("a line");
    assert!(line.ends_with('\n'), "the answer has ended");
    line
}

/// HTTP/1.0 has no chunks to take apart.
fn watch_json(server: &Server) -> BufReader<TcpStream> {
    let length = CREATE.len();
    let post = format!("POST /v3/watch HTTP/1.0\r\nContent-Length: {length}\r\n\r\n{CREATE}");
    let mut answer = request(server, &post);
    assert!(read_line(&mut answer).contains(r#""created":true"#));
    answer
}

fn watch_websocket(server: &Server) -> BufReader<TcpStream> {
    let upgrade = "GET /v3/watch HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
         Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";
    let mut socket = request(server, upgrade);
    // A whole text, with a mask of zeros.
    let head = [0x81, 0x80 | CREATE.len() as u8, 0, 0, 0, 0];
    let frame = [&head, CREATE.as_bytes()].concat();
    socket.get_mut().write_all(&frame).expect("sent");
    assert!(read_text(&mut socket).contains(r#""created":true"#));
    socket
}

/// The next message of a websocket, from all its frames. Skips pings.
fn read_text(socket: &mut BufReader<TcpStream>) -> String {
    let mut take = |count: usize| {
        let mut bytes = vec![0; count];
        socket.read_exact(&mut bytes).expect("a frame");
        bytes
    };
    let number = |bytes: Vec<u8>| bytes.iter().fold(0, |all, b| all << 8 | usize::from(*b));
    let mut text = Vec::new();
    loop {
        let head = take(2);
        let length = match head[1] {
            126 => number(take(2)),
            127 => number(take(8)),
            length => length.into(),
        };
        text.extend(take(length));
        if matches!(head[0], 0x80 | 0x81) {
            return String::from_utf8(text).expect("text");
        }
    }
}

fn events_of_json(line: &str) -> Vec<Event> {
    let bytes = |value: &Value| STANDARD.decode(value.as_str().unwrap_or_default());
    let number = |value: &Value| value.as_str().map_or(Ok(0), str::parse).expect("a number");
    let pair = |pair: &Value| KeyValue {
        key: bytes(&pair["key"]).expect("base64").into(),
        value: bytes(&pair["value"]).expect("base64").into(),
        create_revision: number(&pair["create_revision"]),
        mod_revision: number(&pair["mod_revision"]),
        version: number(&pair["version"]),
        lease: number(&pair["lease"]),
    };
    let event = |event: &Value| Event {
        r#type: i32::from(event["type"] == "DELETE"),
        kv: event.get("kv").map(pair),
        prev_kv: event.get("prev_kv").map(pair),
    };
    let message: Value = serde_json::from_str(line).expect("JSON");
    let events = message["result"]["events"].as_array().expect("events");
    events.iter().map(event).collect()
}

/// Counts the server-sent deletions up to the one that has the revision as its id.
fn deletions_up_to_the_id(text: &mut BufReader<TcpStream>) -> usize {
    let last = format!("id: {DELETED}\n");
    let lines = std::iter::repeat_with(|| read_line(text)).take_while(|line| *line != last);
    lines.filter(|line| line == "event: delete\n").count()
}
