//! Requests that stop before their end: each route that changes something, cut in each way.
//!
//! A cut request has all of its meaningful bytes. Only the end that its framing promises is missing.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpStream};

use conformance::proxies::{TIMEOUT, proxy_of};
use conformance::server::{Launch, Server, free_ports, http, http_get, http_with, parse_reply};
use conformance::{grpc, need, programs};
use serde_json::Value;

use super::{DATA, END_HEADERS, END_STREAM, HEADERS, PING, RST_STREAM, frame, opened};

/// `METHOD PATH BODY`. Each succeeds after those before it. `{id}` is a learner, `{url}` a free URL.
const REQUESTS: &[&str] = &[
    "PUT /v2/keys/a value=1",
    "PUT /v2/keys/a ",
    "PUT /v2/keys/a?value=2 ",
    "POST /v2/keys/queue ",
    "DELETE /v2/keys/a ",
    "GET /new ",
    r#"PUT /v2/members/{id} {"peerURLs":["{url}"]}"#,
    "DELETE /v2/members/{id} ",
    r#"PUT /v2/auth/roles/r {"role":"r"}"#,
    "DELETE /v2/auth/roles/r ",
    "PUT /v3/text/a 1",
    "DELETE /v3/text/a ",
    r#"POST /v3/kv/put {"key":"YQ=="}"#,
    r#"POST /v3/kv/deleterange {"key":"YQ=="}"#,
    r#"POST /v3/lease/grant {"TTL":"1000","ID":"7"}"#,
    r#"POST /v3/lock/lock {"name":"bA==","lease":"7"}"#,
    r#"POST /v3/auth/role/add {"name":"r"}"#,
    r#"PUT /v2/auth/users/root {"user":"root","password":"x"}"#,
    "PUT /v2/auth/enable ",
];

struct Request<'a> {
    method: &'a str,
    path: &'a str,
    /// The content type, or empty.
    kind: &'a str,
    body: &'a [u8],
}

impl<'a> Request<'a> {
    fn of(text: &'a str) -> Self {
        let (method, rest) = text.split_once(' ').expect("a method");
        let (path, body) = rest.split_once(' ').expect("a path");
        let kind = match body.chars().next() {
            None => "",
            Some('{') => "application/json",
            Some(_) => "application/x-www-form-urlencoded",
        };
        let body = body.as_bytes();
        Request {
            method,
            path,
            kind,
            body,
        }
    }

    fn type_line(&self) -> String {
        match self.kind {
            "" => String::new(),
            kind => format!("Content-Type: {kind}\r\n"),
        }
    }

    /// The ways to cut it in HTTP/1.
    fn cut_http1(&self) -> [String; 5] {
        let (method, path, size) = (self.method, self.path, self.body.len());
        let body = String::from_utf8_lossy(self.body);
        let head = format!(
            "{method} {path} HTTP/1.1\r\nHost: a\r\n{}",
            self.type_line()
        );
        let mut chunked = format!("{head}Transfer-Encoding: chunked\r\n\r\n");
        if size > 0 {
            chunked += &format!("{size:x}\r\n{body}\r\n");
        }
        [
            format!("{head}Content-Length: 123\r\n\r\n"),
            format!("{head}Content-Length: {}\r\n\r\n{body}", size + 1),
            format!("{chunked}0\r\n"),
            format!("{chunked}no size\r\n"),
            chunked,
        ]
    }

    /// The frames that begin it on stream 1 of HTTP/2, with or without a length that is too large.
    fn begin_http2(&self, has_length: bool) -> Vec<u8> {
        let length = (self.body.len() + 1).to_string();
        let mut block = Vec::new();
        for (name, value) in [
            (":method", self.method),
            (":scheme", "http"),
            (":path", self.path),
            (":authority", "a"),
            ("content-type", self.kind),
            ("content-length", if has_length { &length } else { "" }),
        ] {
            if !value.is_empty() {
                block.extend([0, name.len() as u8]);
                block.extend(name.bytes());
                block.push(value.len() as u8);
                block.extend(value.bytes());
            }
        }
        let headers = frame(HEADERS, END_HEADERS, 1, &block);
        [opened(), headers, frame(DATA, 0, 1, self.body)].concat()
    }
}

fn connect(server: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(server).expect("a connection");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a limit");
    stream
}

/// Sends the bytes, ends this side of the connection, and returns the status of the answer.
fn status_after(server: SocketAddr, bytes: &[u8]) -> Result<u16, String> {
    let mut stream = connect(server);
    stream.write_all(bytes).expect("sent");
    stream.shutdown(Shutdown::Write).expect("ended");
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).expect("an answer");
    parse_reply(&answer).map(|reply| reply.status)
}

/// Sends each part of HTTP/2 after the server has acted on the one before.
fn send_in_turn(server: SocketAddr, parts: [&[u8]; 2]) {
    let mut stream = connect(server);
    for part in parts {
        let ping = frame(PING, 0, 0, &[0; 8]);
        stream.write_all(&[part, &ping].concat()).expect("sent");
        let mut head = [0; 9];
        while head[3] != PING {
            stream.read_exact(&mut head).expect("a frame");
            let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
            let mut payload = vec![0; length as usize];
            stream.read_exact(&mut payload).expect("all of it");
        }
    }
}

fn post(server: &Server, path: &str, body: &str) -> Value {
    let reply = http(server.socket(), "POST", path, body).expect("an answer");
    assert_eq!(reply.status, 200, "{path}: {}", reply.body);
    serde_json::from_str(&reply.body).expect("JSON")
}

/// Adds an entry to the log, behind all that were proposed, and returns its index.
fn next_entry(server: &Server) -> u64 {
    let reply = http(server.socket(), "PUT", "/v2/keys/_last", "").expect("an answer");
    let index = reply.header("x-raft-index").expect("an index");
    index.parse().expect("a number")
}

fn assert_no_entry(server: &Server, what: &str, send: impl FnOnce()) {
    let before = next_entry(server);
    send();
    assert_eq!(next_entry(server), before + 1, "carried out: {what}");
}

#[test]
fn an_incomplete_request_is_never_carried_out() {
    let program = need!("incomplete requests", programs::quorate());
    let server = Launch::new(&program).flags(["--bcrypt-cost=4"]).start();
    server.settle_v2();
    let proxy = proxy_of(&program, &server, &[]);
    let urls = free_ports::<2>().map(|port| format!("http://127.0.0.1:{port}"));
    let learner = format!(r#"{{"peerURLs":["{}"],"isLearner":true}}"#, urls[0]);
    let id = &post(&server, "/v3/cluster/member/add", &learner)["member"]["ID"];
    let id: u64 = id.as_str().expect("an id").parse().expect("a number");

    let promote = format!("POST /members/promote/{id} ");
    let peer_port = server.peer_address().parse().expect("an address");
    for cut in Request::of(&promote).cut_http1() {
        assert_eq!(status_after(peer_port, cut.as_bytes()), Ok(400), "{cut}");
    }
    let (end, reset) = (
        frame(DATA, END_STREAM, 1, &[]),
        frame(RST_STREAM, 0, 1, &[0, 0, 0, 8]),
    );
    for text in REQUESTS {
        let text = text
            .replace("{id}", &format!("{id:x}"))
            .replace("{url}", &urls[1]);
        let request = Request::of(&text);
        for cut in request.cut_http1() {
            assert_no_entry(&server, &cut, || {
                for target in [&server, &proxy] {
                    assert_eq!(
                        status_after(target.socket(), cut.as_bytes()),
                        Ok(400),
                        "{cut}"
                    );
                }
            });
        }
        for (has_length, last) in [
            (true, &end[..]),
            (true, &reset),
            (false, &reset),
            (false, &[]),
        ] {
            assert_no_entry(&server, &format!("{text}, then {last:?}"), || {
                send_in_turn(server.socket(), [&request.begin_http2(has_length), last]);
            });
        }
        let (kind, body) = (request.type_line(), String::from_utf8_lossy(request.body));
        let whole = http_with(server.socket(), request.method, request.path, &kind, &body);
        let whole = whole.expect("an answer");
        assert!(whole.status < 300, "{text}: {}", whole.body);
    }
}

#[test]
fn an_incomplete_message_of_grpc_or_of_a_websocket_is_never_carried_out() {
    let server = Server::start(&need!("incomplete messages", programs::quorate()));
    server.settle_v2();
    let end = frame(DATA, END_STREAM, 1, &[]);
    // A put of the key `a`: whole in a stream that is short, and short in a stream that is whole.
    for (has_length, body) in [
        (true, b"\0\0\0\0\x03\x0a\x01a"),
        (false, b"\0\0\0\0\x04\x0a\x01a"),
    ] {
        let request = Request {
            method: "POST",
            path: grpc::PUT,
            kind: "application/grpc",
            body,
        };
        assert_no_entry(&server, &format!("{body:?}"), || {
            send_in_turn(server.socket(), [&request.begin_http2(has_length), &end]);
        });
    }

    // Frames by their first byte. The answer to the ping shows that the server has read them.
    const PUT: &[u8] = br#"{"key":"Yg=="}"#;
    let (begun, text, rest, ping) = (0x01, 0x81, 0x80, 0x89);
    let websocket = |frames: &[(u8, &[u8])]| {
        let mut stream = connect(server.socket());
        let head = "GET /v3/kv/put HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\n\
                    Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: a\r\n\r\n";
        stream.write_all(head.as_bytes()).expect("sent");
        let mut answer = Vec::new();
        while !answer.ends_with(b"\r\n\r\n") {
            let mut byte = [0];
            stream.read_exact(&mut byte).expect("a head");
            answer.extend(byte);
        }
        for (first, data) in frames {
            let head = [*first, 0x80 | data.len() as u8, 0, 0, 0, 0];
            stream.write_all(&[&head, *data].concat()).expect("sent");
        }
        stream.read_exact(&mut [0; 2]).expect("a frame");
    };
    for frames in [
        &[(begun, PUT), (ping, b"")][..],
        &[(begun, PUT), (text, b"")],
        &[(rest, PUT)],
    ] {
        assert_no_entry(&server, &format!("{frames:?}"), || websocket(frames));
    }
    websocket(&[(begun, PUT), (rest, b"")]);
    let put = http_get(server.socket(), "/v3/text/b").expect("an answer");
    assert_eq!(put.status, 200);
}
