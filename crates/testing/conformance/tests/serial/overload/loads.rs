//! The kinds of load: requests of each API, and clients that stop halfway.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use conformance::cluster::admin;
use conformance::grpc::{self, Failure, Grpc};
use conformance::server::{HttpReply, http, http_get, http_with};
use conformance::suite::Rng;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;

use crate::hostile::frame;

/// Makes a request, which may be refused. Returns its connection if it leaves that open.
type Load = fn(SocketAddr, &mut Rng) -> Option<TcpStream>;

#[rustfmt::skip]
const LOADS: &[(&str, Load)] = &[
    ("puts", |member, rng| done(put(member, &key(rng), size(rng)))),
    ("JSON puts", |member, rng| done(http(member, "POST", "/v3/kv/put", &format!(r#"{{"key":"a2V5","value":"{}"}}"#, "AAAA".repeat(size(rng) / 3))))),
    ("text puts", |member, rng| done(http(member, "PUT", &format!("/v3/text/{}", key(rng)), &"v".repeat(size(rng))))),
    ("leases", |member, _| done(http(member, "POST", "/v3/lease/grant", r#"{"TTL":5}"#))),
    ("ranges", |member, rng| done(admin::call::<_, ()>(member, grpc::RANGE, &range(rng)))),
    ("unread ranges", |member, rng| Some(unread_call(member, grpc::RANGE, &range(rng).encode_to_vec(), 0))),
    ("unread text lists", |member, _| Some(unread_get(member, "/v3/text/?prefix"))),
    ("unread watches", |member, rng| Some(Watcher::ALL[rng.below(3) as usize].open(member))),
    ("unread events", |member, _| Some(unread_get(member, "/v3/text/?prefix&watch&rev=1"))),
    ("unfinished calls", |member, _| Some(unread_call(member, grpc::PUT, &vec![0; 1_000_000], 1))),
    ("unfinished bodies", |member, _| Some(unfinished_body(member))),
    ("v2 sets", |member, rng| done(v2_set(member, &key(rng), &"v".repeat(size(rng))))),
    ("v2 deletions", |member, rng| done(http(member, "DELETE", &format!("/v2/keys/{}", key(rng)), ""))),
    ("v2 lists", |member, _| done(http_get(member, "/v2/keys/?recursive=true"))),
    ("unread v2 lists", |member, _| Some(unread_get(member, "/v2/keys/?recursive=true"))),
    ("unread v2 watches", |member, _| Some(unread_get(member, "/v2/keys/?wait=true&recursive=true&stream=true"))),
];

pub fn pick(rng: &mut Rng) -> (&'static str, Load) {
    LOADS[rng.below(LOADS.len() as u64) as usize]
}

fn done<T>(_: T) -> Option<TcpStream> {
    None
}

fn key(rng: &mut Rng) -> String {
    format!("key{}", rng.below(200))
}

fn size(rng: &mut Rng) -> usize {
    [100, 5_000, 50_000, 1_000_000][rng.below(4) as usize]
}

fn range(rng: &mut Rng) -> pb::RangeRequest {
    pb::RangeRequest {
        key: key(rng).into(),
        range_end: "\0".into(),
        ..Default::default()
    }
}

pub fn put(member: SocketAddr, key: &str, bytes: usize) -> Result<pb::PutResponse, Failure> {
    let request = grpc::put_request(key.to_owned(), vec![b'v'; bytes]);
    admin::call(member, grpc::PUT, &request)
}

/// Puts keys of 50 kB until the member rejects one for lack of memory. Returns their number.
pub fn fill_with_long_keys(member: SocketAddr) -> usize {
    let key = |number| format!("/long/{number:05}{}", ".".repeat(50_000));
    let refused =
        (0..10_000).find_map(|number| Some((number, put(member, &key(number), 0).err()?)));
    let (accepted, why) = refused.expect("500 MB do not fit");
    assert_eq!(why.message(), super::TOO_MANY, "after {accepted} keys");
    accepted
}

/// Puts keys of 64 bytes, each in an entry of its own.
pub fn put_small_keys(member: SocketAddr, client: usize, count: usize) {
    grpc::block_on(async {
        let connection = Grpc::connect(member).await.expect("a connection");
        let mut callers = tokio::task::JoinSet::new();
        for caller in 0..64 {
            let connection = connection.clone();
            callers.spawn(async move {
                for number in (caller..count).step_by(64) {
                    let request = grpc::put_request(
                        format!("{:.<64}", format!("/{client}/{number:07}")),
                        "sixteen letters.",
                    );
                    let answer = connection.call::<_, ()>(grpc::PUT, &request).await;
                    answer.expect("it fits");
                }
            });
        }
        callers.join_all().await;
    });
}

pub fn v2_set(member: SocketAddr, key: &str, value: &str) -> Result<HttpReply, String> {
    let form = "Content-Type: application/x-www-form-urlencoded\r\n";
    http_with(
        member,
        "PUT",
        &format!("/v2/keys/{key}"),
        form,
        &format!("value={value}"),
    )
}

/// All keys, from the first revision on.
pub fn watch_all() -> pb::WatchRequest {
    pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(pb::WatchCreateRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            start_revision: 1,
            ..Default::default()
        })),
    }
}

#[derive(Clone, Copy)]
pub enum Watcher {
    Grpc,
    Json,
    Websocket,
}

impl Watcher {
    pub const ALL: [Watcher; 3] = [Watcher::Grpc, Watcher::Json, Watcher::Websocket];

    /// Asks for [`watch_all`], and reads nothing.
    pub fn open(self, member: SocketAddr) -> TcpStream {
        let json = r#"{"create_request":{"key":"AA==","range_end":"AA==","start_revision":1}}"#;
        match self {
            Watcher::Grpc => unread_call(member, grpc::WATCH, &watch_all().encode_to_vec(), 0),
            Watcher::Json => {
                let head = format!(
                    "POST /v3/watch HTTP/1.1\r\nHost: h\r\nContent-Length: {}",
                    json.len()
                );
                send(member, format!("{head}\r\n\r\n{json}").as_bytes())
            }
            Watcher::Websocket => {
                let head = "GET /v3/watch HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
                    Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n";
                let mut stream = send(member, head.as_bytes());
                // The frame follows the answer. Its mask has only zeros.
                let _ = stream.peek(&mut [0]);
                let frame = [
                    &[0x81, 0x80 | json.len() as u8, 0, 0, 0, 0],
                    json.as_bytes(),
                ]
                .concat();
                let _ = stream.write_all(&frame);
                stream
            }
        }
    }
}

pub fn unread_get(member: SocketAddr, path: &str) -> TcpStream {
    send(
        member,
        format!("GET {path} HTTP/1.1\r\nHost: h\r\n\r\n").as_bytes(),
    )
}

/// Sends all but the last byte of an HTTP body of 1 MB.
pub fn unfinished_body(member: SocketAddr) -> TcpStream {
    let head = b"PUT /v2/keys/a HTTP/1.1\r\nHost: h\r\nContent-Length: 1000001\r\n\r\n";
    send(member, &[&head[..], &vec![b'v'; 1_000_000]].concat())
}

/// Begins a gRPC call with wide windows, and sends all but the last `lacking` bytes of its message.
fn unread_call(member: SocketAddr, path: &str, message: &[u8], lacking: u32) -> TcpStream {
    send(member, &calls(1, path, message, lacking))
}

/// Begins 60 puts of 60 kB, each without its last byte. Returns when the member has read them.
pub fn unfinished_small_puts(member: SocketAddr) -> TcpStream {
    send_and_ping(member, calls(60, grpc::PUT, &vec![0; 60_000], 1))
}

/// Opens `count` watch streams, each with one watcher. Returns when the member has read them.
pub fn watch_streams(member: SocketAddr, count: u32) -> TcpStream {
    let request = pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(pb::WatchCreateRequest {
            key: "watched".into(),
            prev_kv: true,
            ..Default::default()
        })),
    };
    send_and_ping(
        member,
        calls(count, grpc::WATCH, &request.encode_to_vec(), 0),
    )
}

/// Opens an HTTP/2 connection without calls, which the member may close.
pub fn idle_connection(member: SocketAddr) -> TcpStream {
    let mut stream = send(member, &calls(0, "", &[], 0));
    let _ = stream.read(&mut [0; 100]);
    stream
}

fn send_and_ping(member: SocketAddr, mut bytes: Vec<u8>) -> TcpStream {
    bytes.extend(frame(6, 0, 0, b"all read"));
    let mut stream = send(member, &bytes);

    let pong = frame(6, 1, 0, b"all read");
    let mut received = Vec::new();
    while !received.ends_with(&pong) {
        let mut byte = [0];
        stream
            .read_exact(&mut byte)
            .expect("a response to the ping");
        received.extend(byte);
    }
    stream
}

/// The start of an HTTP/2 connection with `count` calls like that of [`unread_call`].
fn calls(count: u32, path: &str, message: &[u8], lacking: u32) -> Vec<u8> {
    // POST, http, and literal values for :path and content-type.
    let head = [
        &[0x83, 0x86, 0x04, path.len() as u8],
        path.as_bytes(),
        b"\x0f\x10\x10application/grpc",
    ];
    let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    bytes.extend(frame(4, 0, 0, b"\0\x04\x40\0\0\0"));
    bytes.extend(frame(8, 0, 0, b"\x40\0\0\0"));
    let length = (message.len() as u32 + lacking).to_be_bytes();
    for stream in (0..count).map(|call| 2 * call + 1) {
        bytes.extend(frame(1, 4, stream, &head.concat()));
        for part in [&[0][..], &length, message].concat().chunks(16 << 10) {
            bytes.extend(frame(0, 0, stream, part));
        }
    }
    bytes
}

/// The member may refuse the request before it has read all of it.
fn send(member: SocketAddr, bytes: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(member).expect("a connection");
    let timeout = Some(Duration::from_secs(10));
    stream
        .set_write_timeout(timeout)
        .and(stream.set_read_timeout(timeout))
        .expect("time limits");
    let _ = stream.write_all(bytes);
    stream
}
