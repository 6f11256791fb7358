//! The v3 API as JSON, with locks and elections: the same requests to ours and to real etcd,
//! compared as JSON values. Only ids and terms may differ.
//!
//! The reference is an etcd 3.5, whose gateway names mistakes in a body in other words and shows the
//! text of an error twice. `QUORATE_REFERENCE` names another one.

use conformance::ctl::Ctl;
use conformance::need;
use conformance::programs;
use conformance::server::{HttpReply, Launch, Server, http, http_with};
use rustix::process::{Signal, kill_process};
use serde_json::Value;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

/// `PATH BODY`, or `METHOD PATH BODY`.
const REQUESTS: &[&str] = &[
    // Keys: `YQ==` is a, `Yg==` is b, `Yw==` is c, `Zg==` is f.
    r#"/v3/kv/range {"key":"YQ=="}"#,
    r#"/v3/kv/put {"key":"YQ==","value":"Yg=="}"#,
    r#"/v3/kv/put {"key":"YQ==","value":"/+8=","prev_kv":true}"#,
    r#"/v3/kv/put {"key":"YQ==","value":"_-8=","prevKv":true}"#,
    r#"/v3/kv/put {"key":"Yg==","value":""}"#,
    r#"/v3/kv/put {"key":"Yg==","ignore_value":true,"value":"YQ=="}"#,
    r#"/v3/kv/range {"key":"YQ==","range_end":"Yw=="}"#,
    r#"/v3/kv/range {"key":"YQ==","rangeEnd":"Yw==","limit":"1"}"#,
    r#"/v3/kv/range {"key":"YQ==","range_end":"Yw==","limit":1,"sort_order":"DESCEND"}"#,
    r#"/v3/kv/range {"key":"YQ==","range_end":"Yw==","sort_order":2,"sort_target":"MOD"}"#,
    r#"/v3/kv/range {"key":"YQ==","range_end":"Yw==","count_only":true}"#,
    r#"/v3/kv/range {"key":"YQ==","revision":"2"}"#,
    r#"/v3/kv/range {"key":"YQ==","revision":"999"}"#,
    r#"/v3/kv/range {"key":null}"#,
    r#"/v3/kv/range {}"#,
    r#"/v3/kv/range "#,
    r#"/v3/kv/range {"key":"YQ=="} and more"#,
    r#"/v3/kv/txn {"compare":[{"target":"MOD","mod_revision":"4","key":"YQ=="}],"success":[{"request_put":{"key":"Yw==","value":"MQ=="}},{"requestRange":{"key":"Yw=="}}],"failure":[{"request_delete_range":{"key":"YQ=="}}]}"#,
    r#"/v3/kv/txn {"compare":[{"result":"GREATER","target":"VERSION","version":"9","key":"YQ=="}],"failure":[{"request_txn":{"success":[{"request_delete_range":{"key":"Yw==","prev_kv":true}}]}}]}"#,
    r#"/v3/kv/txn {"success":[{"request_put":{"key":"YQ=="}},{"request_put":{"key":"YQ=="}}]}"#,
    r#"/v3/kv/deleterange {"key":"Yg==","prev_kv":true}"#,
    r#"/v3/kv/deleterange {"key":"Yg=="}"#,
    r#"/v3/kv/compaction {"revision":"3"}"#,
    r#"/v3/kv/compaction {"revision":"3"}"#,
    r#"/v3/kv/compaction {"revision":"99"}"#,
    r#"/v3/kv/range {"key":"YQ==","revision":"2"}"#,
    // Leases, by both of their paths.
    r#"/v3/lease/grant {"TTL":"1000","ID":"77"}"#,
    r#"/v3/lease/grant {"TTL":"1000","ID":77}"#,
    r#"/v3/kv/put {"key":"Yw==","value":"MQ==","lease":"77"}"#,
    r#"/v3/kv/put {"key":"Yw==","value":"MQ==","lease":"78"}"#,
    r#"/v3/kv/range {"key":"Yw=="}"#,
    r#"/v3/lease/leases {}"#,
    r#"/v3/kv/lease/leases {}"#,
    r#"/v3/lease/timetolive {"ID":"78"}"#,
    r#"/v3/lease/revoke {"ID":"77"}"#,
    r#"/v3/kv/lease/revoke {"ID":"77"}"#,
    r#"/v3/lease/keepalive {"ID":"77"}{"ID":"78"}"#,
    // The cluster. etcd answers a change of members before its raft counts it as applied, and drops
    // one that comes in between. The list of alarms passes through the log, and closes that gap.
    r#"/v3/cluster/member/remove {"ID":"77"}"#,
    r#"/v3/maintenance/alarm {"action":"GET"}"#,
    r#"/v3/cluster/member/update {"ID":"77","peerURLs":["http://127.0.0.1:1"]}"#,
    r#"/v3/maintenance/alarm {"action":"GET"}"#,
    r#"/v3/cluster/member/promote {"ID":"77"}"#,
    r#"/v3/maintenance/alarm {"action":"GET"}"#,
    r#"/v3/maintenance/alarm {"action":"ACTIVATE","memberID":"7","alarm":"NOSPACE"}"#,
    r#"/v3/kv/put {"key":"Yw==","value":"MQ=="}"#,
    r#"/v3/maintenance/alarm {"action":2,"memberID":"7","alarm":1}"#,
    r#"/v3/maintenance/transfer-leadership {"targetID":"77"}"#,
    r#"/v3/auth/status {}"#,
    r#"/v3/auth/authenticate {"name":"a","password":"b"}"#,
    // Locks and elections. `bA==` is l, `ZQ==` is e.
    r#"/v3/lock/lock {"name":"bA==","lease":"77"}"#,
    r#"/v3/lease/grant {"TTL":"1000","ID":"255"}"#,
    r#"/v3/lock/lock {"name":"bA==","lease":"255"}"#,
    r#"/v3/lock/lock {"name":"bA==","lease":"255"}"#,
    r#"/v3/kv/range {"key":"bA==","range_end":"bQ=="}"#,
    r#"/v3/lock/unlock {"key":"bC9mZg=="}"#,
    r#"/v3/lock/unlock {"key":"bC9mZg=="}"#,
    r#"/v3/lock/unlock {}"#,
    r#"/v3/election/leader {"name":"ZQ=="}"#,
    r#"/v3/election/campaign {"name":"ZQ==","lease":"255","value":"MQ=="}"#,
    r#"/v3/election/campaign {"name":"ZQ==","lease":"255","value":"Mg=="}"#,
    r#"/v3/election/leader {"name":"ZQ=="}"#,
    r#"/v3/election/proclaim {"value":"MQ=="}"#,
    r#"/v3/election/proclaim {"leader":{"name":"ZQ==","key":"ZS9mZg==","rev":"1","lease":"255"},"value":"MQ=="}"#,
    r#"/v3/election/resign {}"#,
    r#"/v3/election/resign {"leader":{"name":"ZQ==","key":"ZS9mZg==","rev":"1","lease":"255"}}"#,
    r#"/v3/lease/revoke {"ID":"255"}"#,
    r#"/v3/election/leader {"name":"ZQ=="}"#,
    // Paths and methods.
    r#"/v3beta/kv/range {"key":"YQ=="}"#,
    r#"/v3/kv/nothing {}"#,
    r#"/v3/kv/range/ {}"#,
    r#"/v3/ {}"#,
    r#"GET /v3/kv/range "#,
    r#"PUT /v3/kv/range {}"#,
    r#"GET /v3/nothing "#,
];

/// Bodies that are refused. The words depend on the release of etcd; code and status do not.
const MISTAKES: &[&str] = &[
    r#"{"key":"YQ="#,
    r#"{"key":"*"}"#,
    r#"{"key":5}"#,
    r#"{"key":"YQ==","limit":"x"}"#,
    r#"{"key":"YQ==","limit":1.5}"#,
    r#"{"key":"YQ==","limit":"9223372036854775808"}"#,
    r#"{"key":"YQ==","serializable":"yes"}"#,
    r#"{"key" "YQ=="}"#,
    r#"{"key":"YQ==",}"#,
    r#"[]"#,
    r#"x"#,
];

fn post(server: &Server, request: &str) -> HttpReply {
    let (method, rest) = match request.split_once(' ') {
        Some((method, rest)) if !method.starts_with('/') => (method, rest),
        _ => ("POST", request),
    };
    let (path, body) = rest.split_once(' ').expect("a path and a body");
    http(server.socket(), method, path, body)
        .unwrap_or_else(|why| panic!("no answer of {} to {method} {path}: {why}", server.name()))
}

/// The answer as values, one for each line, without what differs between two servers.
fn values(reply: &HttpReply) -> Vec<Value> {
    let lines = reply.body.lines().filter(|line| !line.is_empty());
    let parsed = lines.map(|line| serde_json::from_str(line).unwrap_or(Value::from(line)));
    let mut values: Vec<Value> = parsed.collect();
    values.iter_mut().for_each(strip);
    values
}

fn strip(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            for name in ["cluster_id", "member_id", "raft_term"] {
                fields.remove(name);
            }
            // `older_clients` compares these fields with etcd 3.4.
            if fields.contains_key("code") {
                for name in ["error", "grpc_code", "http_code", "http_status"] {
                    fields.remove(name);
                }
            }
            fields.values_mut().for_each(strip);
        }
        Value::Array(items) => items.iter_mut().for_each(strip),
        _ => {}
    }
}

/// Starts Quorate and the reference etcd.
fn both(suite: &str) -> (Server, Server) {
    let ours = need!(suite, programs::quorate());
    let theirs = need!(suite, programs::etcd_reference());
    (Server::start(&ours), Server::start(&theirs))
}

#[test]
fn the_gateway_answers_as_etcd() {
    let (ours, theirs) = both("gateway");
    for request in REQUESTS {
        let (ours, theirs) = (post(&ours, request), post(&theirs, request));
        let seen = (ours.status, values(&ours));
        assert_eq!(
            seen,
            (theirs.status, values(&theirs)),
            "left: ours; {request}"
        );
        for name in ["content-type", "grpc-metadata-content-type"] {
            assert_eq!(
                ours.header(name),
                theirs.header(name),
                "{name} of {request}"
            );
        }
    }
    for body in MISTAKES {
        let request = format!("/v3/kv/range {body}");
        let (ours, theirs) = (post(&ours, &request), post(&theirs, &request));
        let code = |reply: &HttpReply| values(reply)[0]["code"].clone();
        assert_eq!(
            (ours.status, code(&ours)),
            (theirs.status, code(&theirs)),
            "left: ours; {body}"
        );
    }
}

/// Ours sends it while it is made.
#[test]
fn an_answer_of_megabytes_is_as_etcds() {
    let (ours, theirs) = both("gateway, megabytes");
    let fill = |server: &Server| {
        let value = "QUJD".repeat(100_000);
        for key in ["YTA=", "YTE=", "YTI=", "YTM=", "YTQ=", "YTU="] {
            let put = format!(r#"/v3/kv/put {{"key":"{key}","value":"{value}"}}"#);
            assert_eq!(post(server, &put).status, 200);
        }
        post(server, r#"/v3/kv/range {"key":"YQ==","range_end":"Yg=="}"#)
    };
    let (found, expected) = (fill(&ours), fill(&theirs));
    assert!(expected.body.len() > 2_400_000, "{}", expected.body.len());
    assert!(values(&found) == values(&expected), "the values differ");

    let txn = r#"/v3/kv/txn {"success":[
        {"request_range":{"key":"YQ==","range_end":"Yg==","limit":5}},
        {"request_range":{"key":"Yg=="}},
        {"request_range":{"key":"YTE="}},
        {"request_range":{"key":"YQ==","range_end":"Yg==","keys_only":true}}]}"#;
    let (found, expected) = (post(&ours, txn), post(&theirs, txn));
    assert!(expected.body.len() > 2_400_000, "{}", expected.body);
    assert!(
        values(&found) == values(&expected),
        "the transactions differ"
    );

    let value = "ABC".repeat(100_000);
    let lines = (0..6).map(|number| format!("a{number}\t{value}\n"));
    let listed = post(&ours, "GET /v3/text/a?prefix ");
    assert!(listed.body == lines.collect::<String>(), "the list differs");
}

/// A request whose answer comes in lines. Dropping it closes the connection.
struct Lines(BufReader<TcpStream>);

impl Lines {
    fn ask(server: &Server, path: &str, body: &str) -> Lines {
        Lines::ask_and_send(server, path, body, "")
    }

    /// Sends `more` behind the request.
    fn ask_and_send(server: &Server, path: &str, body: &str, more: &str) -> Lines {
        let mut stream = TcpStream::connect(server.socket()).expect("a connection");
        let timeout = Some(Duration::from_secs(10));
        stream.set_read_timeout(timeout).expect("a time limit");
        let length = body.len();
        let head = format!(
            "POST {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n"
        );
        let sent = stream.write_all((head + body + more).as_bytes());
        sent.expect("a request is sent");
        Lines(BufReader::new(stream))
    }

    /// The next line that is JSON, and not a header or the size of a chunk.
    fn next(&mut self) -> Value {
        loop {
            let mut line = String::new();
            let size = self.0.read_line(&mut line).expect("a line in time");
            assert!(size > 0, "the answer has ended");
            if line.starts_with('{') {
                let mut value = serde_json::from_str(&line).expect("JSON");
                strip(&mut value);
                return value;
            }
        }
    }
}

#[test]
fn a_watch_answers_line_by_line_as_in_etcd() {
    let (ours, theirs) = both("gateway, watch");
    let watch = |server: &Server| {
        post(server, r#"/v3/kv/put {"key":"YQ==","value":"PA=="}"#);
        let body = r#"{"create_request":{"key":"YQ==","start_revision":"1","prev_kv":true}}"#;
        let mut lines = Lines::ask(server, "/v3/watch", body);
        let mut seen = vec![lines.next(), lines.next()];
        post(server, r#"/v3/kv/deleterange {"key":"YQ=="}"#);
        seen.push(lines.next());
        post(server, r#"/v3/kv/compaction {"revision":"3"}"#);
        // With this change, those who serve watches have noticed the compaction.
        post(server, r#"/v3/kv/put {"key":"Yg=="}"#);
        let mut late = Lines::ask(server, "/v3/watch", body);
        seen.extend([late.next(), late.next()]);
        seen
    };
    assert_eq!(watch(&ours), watch(&theirs), "left: ours");
}

/// Two clients queue for a lock or a leadership, the second goes away, and a third gets its turn.
/// Each sends `more` behind its request.
fn queue(server: &Server, path: &str, more: &str) -> Vec<Value> {
    for lease in 1..=3 {
        post(
            server,
            &format!(r#"/v3/lease/grant {{"TTL":"1000","ID":"{lease}"}}"#),
        );
    }
    let ask = |lease| {
        let body = format!(r#"{{"name":"cQ==","lease":"{lease}","value":"MQ=="}}"#);
        Lines::ask_and_send(server, path, &body, more)
    };
    let everybody = || {
        values(&post(
            server,
            r#"/v3/kv/range {"key":"cQ==","range_end":"cg=="}"#,
        ))
    };
    let until = |count: &str| {
        let begun = Instant::now();
        while everybody()[0]["count"] != count {
            assert!(
                begun.elapsed() < Duration::from_secs(10),
                "{:?}",
                everybody()
            );
            std::thread::sleep(Duration::from_millis(20));
        }
    };
    let mut seen = vec![ask(1).next()];
    let second = ask(2);
    until("2");
    let mut third = ask(3);
    until("3");
    drop(second);
    until("2");
    seen.extend(everybody());
    // The key of the first: `q/1`.
    post(server, r#"/v3/kv/deleterange {"key":"cS8x"}"#);
    seen.push(third.next());
    seen.extend(everybody());
    seen
}

#[test]
fn who_waits_for_a_lock_gets_it_in_turn_or_leaves_no_trace() {
    let (ours, theirs) = both("gateway, locks");
    for (path, more) in [
        ("/v3/lock/lock", ""),
        ("/v3/election/campaign", ""),
        ("/v3/lock/lock", "\r\n"),
    ] {
        assert_eq!(
            queue(&ours, path, more),
            queue(&theirs, path, more),
            "left: ours; {path}"
        );
        for server in [&ours, &theirs] {
            post(
                server,
                r#"/v3/kv/deleterange {"key":"cQ==","range_end":"cg=="}"#,
            );
            for lease in 1..=3 {
                post(server, &format!(r#"/v3/lease/revoke {{"ID":"{lease}"}}"#));
            }
        }
    }
}

#[test]
fn an_observer_sees_every_leader_as_in_etcd() {
    let (ours, theirs) = both("gateway, observe");
    let observe = |server: &Server| {
        for lease in ["1", "2"] {
            post(
                server,
                &format!(r#"/v3/lease/grant {{"TTL":"1000","ID":"{lease}"}}"#),
            );
        }
        let mut lines = Lines::ask(server, "/v3/election/observe", r#"{"name":"ZQ=="}"#);
        post(
            server,
            r#"/v3/election/campaign {"name":"ZQ==","lease":"1","value":"MQ=="}"#,
        );
        let mut seen = vec![lines.next()];
        post(
            server,
            r#"/v3/kv/put {"key":"ZS8x","value":"Mg==","lease":"1"}"#,
        );
        seen.push(lines.next());
        post(server, r#"/v3/lease/revoke {"ID":"1"}"#);
        post(
            server,
            r#"/v3/election/campaign {"name":"ZQ==","lease":"2","value":"Mw=="}"#,
        );
        seen.push(lines.next());
        seen
    };
    assert_eq!(observe(&ours), observe(&theirs), "left: ours");
}

/// The client does not know its lease any more.
#[test]
fn a_leader_that_names_no_lease_gets_a_new_one_as_in_etcd() {
    let (ours, theirs) = both("gateway, proclaim");
    for server in [&ours, &theirs] {
        post(server, r#"/v3/lease/grant {"TTL":"1000","ID":"7"}"#);
        let campaign = r#"/v3/election/campaign {"name":"ZQ==","lease":"7","value":"MQ=="}"#;
        let mut leader = values(&post(server, campaign))[0]["leader"].take();
        leader["lease"] = Value::Null;
        let body = serde_json::json!({"leader": leader, "value": "Mg=="});
        let proclaimed = post(server, &format!("/v3/election/proclaim {body}"));
        assert_eq!(proclaimed.status, 200, "{}: {proclaimed:?}", server.name());
        let found = post(server, r#"/v3/election/leader {"name":"ZQ=="}"#);
        let found = &values(&found)[0]["kv"];
        assert_eq!(found["value"], "Mg==", "{}", server.name());
        let lease = found["lease"].as_str().expect("a lease");
        assert_ne!(lease, "7", "{}", server.name());
        let left = post(
            server,
            &format!(r#"/v3/lease/timetolive {{"ID":"{lease}"}}"#),
        );
        assert_eq!(values(&left)[0]["grantedTTL"], "60", "{}", server.name());
    }
}

#[test]
fn a_lease_that_ends_takes_its_client_out_of_the_queue() {
    let ours = need!(
        "locks",
        programs::quorate().map(|program| Server::start(&program))
    );
    for (path, why) in [
        ("/v3/lock/lock", "mutex: session is expired"),
        ("/v3/election/campaign", "election: not leader"),
    ] {
        for lease in ["1", "2"] {
            post(
                &ours,
                &format!(r#"/v3/lease/grant {{"TTL":"1000","ID":"{lease}"}}"#),
            );
        }
        let ask = |lease| {
            Lines::ask(
                &ours,
                path,
                &format!(r#"{{"name":"cQ==","lease":"{lease}"}}"#),
            )
        };
        ask(1).next();
        let mut second = ask(2);
        let count = || {
            values(&post(
                &ours,
                r#"/v3/kv/range {"key":"cQ==","range_end":"cg=="}"#,
            ))
        };
        while count()[0]["count"] != "2" {
            std::thread::sleep(Duration::from_millis(20));
        }
        post(&ours, r#"/v3/lease/revoke {"ID":"2"}"#);
        post(&ours, r#"/v3/lease/revoke {"ID":"1"}"#);
        assert_eq!(second.next()["message"], why);
    }
}

#[test]
fn hostile_bodies_cost_little() {
    let ours = need!(
        "gateway",
        programs::quorate().map(|program| Server::start(&program))
    );
    let before = ours.resident_kib().expect("a running server");
    let deep = format!(r#"{{"x":{}"#, "[".repeat(3_000_000));
    let reply = post(&ours, &format!("/v3/kv/range {deep}"));
    assert_eq!(reply.status, 400);
    assert!(reply.body.contains("exceeded max depth"), "{}", reply.body);
    let nested = r#"{"success":[{"request_txn":"#.repeat(20_000);
    let reply = post(&ours, &format!("/v3/kv/txn {nested}"));
    assert_eq!(reply.status, 400, "{}", reply.body);
    let large = format!(r#"{{"key":"YQ==","value":"{}"}}"#, "YWFh".repeat(1 << 20));
    let reply = post(&ours, &format!("/v3/kv/put {large}"));
    assert_eq!(reply.status, 429, "{}", reply.body);
    let after = ours.resident_kib().expect("a running server");
    assert!(
        after < before + (64 << 10),
        "{before} KiB grew to {after} KiB"
    );
}

#[test]
fn the_gateway_keeps_to_its_options() {
    let program = need!("gateway", programs::quorate());
    let flags = ["--enable-grpc-gateway=false"];
    let off = Launch::new(&program).flags(flags).start();
    assert_eq!(post(&off, "/v3/kv/range {}").body, "404 page not found\n");
    let flags = ["--cors=http://a:1"];
    let shy = Launch::new(&program).flags(flags).start();
    for (origin, allowed) in [("http://a:1", Some("http://a:1")), ("http://b:1", None)] {
        let headers = format!("Origin: {origin}\r\n");
        let reply = http_with(shy.socket(), "OPTIONS", "/v3/kv/range", &headers, "");
        let reply = reply.expect("an answer");
        assert_eq!(reply.status, 200);
        assert_eq!(reply.header("access-control-allow-origin"), allowed);
    }
}

/// A websocket, as far as a test needs it.
struct Websocket(TcpStream);

impl Websocket {
    fn open(server: &Server, path: &str) -> Websocket {
        let mut stream = TcpStream::connect(server.socket()).expect("a connection");
        let timeout = Some(Duration::from_secs(10));
        stream.set_read_timeout(timeout).expect("a time limit");
        let head = format!(
            "GET {path} HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
             Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
        );
        stream
            .write_all(head.as_bytes())
            .expect("a request is sent");
        let mut answer = Vec::new();
        while !answer.ends_with(b"\r\n\r\n") {
            answer.push(byte(&mut stream));
        }
        let answer = String::from_utf8(answer).expect("text");
        assert!(answer.starts_with("HTTP/1.1 101 "), "{answer}");
        let accept = "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=";
        assert!(answer.contains(accept), "{answer}");
        Websocket(stream)
    }

    /// Sends a short text, with a mask of zeros.
    fn send(&mut self, kind: u8, text: &str) {
        let length = u8::try_from(text.len()).expect("a short text");
        let mut frame = vec![0x80 | kind];
        frame.extend(match length {
            0..126 => vec![0x80 | length],
            _ => vec![0x80 | 126, 0, length],
        });
        frame.extend([0; 4]);
        frame.extend(text.as_bytes());
        self.0.write_all(&frame).expect("a frame is sent");
    }

    /// The kind and data of the next frame.
    fn next(&mut self) -> (u8, Vec<u8>) {
        let kind = byte(&mut self.0) & 0xf;
        let length = match byte(&mut self.0) {
            126 => usize::from(byte(&mut self.0)) << 8 | usize::from(byte(&mut self.0)),
            length => length.into(),
        };
        (kind, (0..length).map(|_| byte(&mut self.0)).collect())
    }

    fn value(&mut self) -> Value {
        let (kind, text) = self.next();
        assert_eq!(kind, 1, "{}", String::from_utf8_lossy(&text));
        let mut value = serde_json::from_slice(&text).expect("JSON");
        strip(&mut value);
        value
    }
}

fn byte(stream: &mut TcpStream) -> u8 {
    let mut byte = [0];
    stream.read_exact(&mut byte).expect("a byte in time");
    byte[0]
}

#[test]
fn a_watch_over_a_websocket_is_that_of_etcd() {
    let (ours, theirs) = both("gateway, websocket");
    let watch = |server: &Server| {
        let mut socket = Websocket::open(server, "/v3/watch");
        socket.send(1, r#"{"create_request":{"key":"YQ=="}}"#);
        let mut seen = vec![socket.value()];
        socket.send(9, "still there?");
        assert_eq!(socket.next(), (10, b"still there?".to_vec()));
        post(server, r#"/v3/kv/put {"key":"YQ==","value":"Yg=="}"#);
        seen.push(socket.value());
        socket.send(1, r#"{"cancel_request":{"watch_id":"0"}}"#);
        seen.push(socket.value());
        seen
    };
    assert_eq!(watch(&ours), watch(&theirs), "left: ours");
    // A call with one answer ends the connection.
    let mut socket = Websocket::open(&ours, "/v3/kv/range");
    socket.send(1, r#"{"key":"YQ==","count_only":true}"#);
    assert_eq!(socket.value()["count"], "1");
    assert_eq!(socket.next(), (8, 1000_u16.to_be_bytes().to_vec()));
}

/// Ours alone: the status is that of 3.7, and 3.5 has another one.
#[test]
fn a_websocket_that_never_reads_costs_bounded_memory() {
    let server = Server::start(&need!("gateway, websocket", programs::quorate()));
    let mut socket = Websocket::open(&server, "/v3/watch");
    for _ in 0..100 {
        socket.send(1, r#"{"create_request":{"key":"YQ=="}}"#);
        assert_eq!(socket.value()["result"]["created"], true);
    }
    let before = server.resident_kib().expect("it runs");
    // For all watchers together these are 800 MB of JSON.
    let put = format!(
        r#"/v3/kv/put {{"key":"YQ==","value":"{}"}}"#,
        "QUJD".repeat(10_000)
    );
    for _ in 0..200 {
        assert_eq!(post(&server, &put).status, 200);
    }
    let grown = server
        .resident_kib()
        .expect("it runs")
        .saturating_sub(before);
    assert!(grown < 64 << 10, "{grown} KiB more");
}

#[test]
fn the_path_of_the_gateway_may_lack_its_slash() {
    let ours = need!(
        "gateway, slash",
        programs::quorate().map(|program| Server::start(&program))
    );
    let reply = post(&ours, "GET /v3?a=1 ");
    assert_eq!(reply.status, 307, "{}", reply.body);
    assert_eq!(reply.header("location"), Some("/v3/?a=1"));
    assert_eq!(post(&ours, "GET /v3beta ").status, 404);
}

/// Ours alone: etcd has no such paths.
#[test]
fn keys_are_plain_text_below_a_path_of_their_own() {
    let ours = need!(
        "text",
        programs::quorate().map(|program| Server::start(&program))
    );
    let ask = |request: &str, expected: u16| {
        let reply = post(&ours, request);
        assert_eq!(reply.status, expected, "{request}: {}", reply.body);
        reply.body
    };
    ask("PUT /v3/text/s/web/1 10.0.0.1:80", 204);
    ask("PUT /v3/text/s/web/1 10.0.0.2:80", 204);
    ask("PUT /v3/text/s/web//%2e%2e/%20 b", 204);
    assert_eq!(ask("GET /v3/text/s/web/1 ", 200), "10.0.0.2:80");
    assert_eq!(ask("GET /v3/text/s/web/1?rev=2 ", 200), "10.0.0.1:80");
    let all = "s/web//../ \tb\ns/web/1\t10.0.0.2:80\n";
    assert_eq!(ask("GET /v3/text/s/?prefix ", 200), all);
    assert_eq!(ask("GET /v3/text/?prefix ", 200), all);
    assert_eq!(ask("GET /v3/text/none ", 404), "key not found\n");
    ask("GET /v3/text/s/web/1?rev=x ", 400);
    ask("PUT /v3/text/s/?prefix x", 400);
    let ttl = ask("PUT /v3/text/s/web/1?ttl=1 x", 400);
    assert!(ttl.contains("?lease="), "{ttl}");
    ask("PUT /v3/text/s/web/1?lease=7 x", 404);
    ask("PUT /v3/text/s/web/1?lease=x x", 400);
    ask("GET /v3/text/s/?prefix=false ", 400);
    ask("PUT /v3/text/ x", 400);
    ask("POST /v3/text/a x", 405);
    ask("DELETE /v3/text/none ", 404);

    // An event source that saw revision 2 goes on behind it.
    let mut stream = TcpStream::connect(ours.socket()).expect("a connection");
    let timeout = Some(Duration::from_secs(10));
    stream.set_read_timeout(timeout).expect("a time limit");
    let head = "GET /v3/text/s/?prefix&watch HTTP/1.1\r\nHost: a\r\nLast-Event-ID: 2\r\n\r\n";
    stream
        .write_all(head.as_bytes())
        .expect("a request is sent");
    let mut lines = BufReader::new(stream)
        .lines()
        .map(|line| line.expect("a line in time"));
    let mut event = |last: &str| {
        let mut seen = Vec::new();
        while !seen.iter().any(|line| line == last) {
            let line = lines.next().expect("the answer goes on");
            // Neither headers nor the sizes of chunks.
            if ["event: ", "id: ", "data: "]
                .iter()
                .any(|name| line.starts_with(name))
            {
                seen.push(line);
            }
        }
        seen
    };
    let expected = [
        "id: 2",
        "event: put",
        "id: 3",
        "data: s/web/1",
        "data: 10.0.0.2:80",
    ];
    assert_eq!(event("data: 10.0.0.2:80"), expected);
    event("data: b");
    ask("DELETE /v3/text/s/?prefix ", 204);
    let expected = [
        "event: delete",
        "data: s/web//../ ",
        "event: delete",
        "id: 5",
        "data: s/web/1",
    ];
    assert_eq!(event("data: s/web/1"), expected);
}

/// What `etcdctl lock` and `elect` print and return, for a server of etcd and for ours.
#[test]
fn lock_and_elect_of_etcdctl_answer_as_etcds() {
    let suite = "etcdctl lock and elect";
    let quorate = need!(suite, programs::quorate());
    let real = need!(suite, programs::peer("etcd-3.5.1", "etcdctl"));
    let server = Server::start(&quorate);
    let (ours, theirs) = (
        Ctl::ours(&quorate, server.address()),
        Ctl::new(&real, server.address()),
    );
    for args in [
        &["lock"][..],
        &[
            "lock",
            "a",
            "--",
            "sh",
            "-c",
            "echo ${ETCD_LOCK_KEY%/*}; exit 3",
        ],
        &["lock", "a", "true"],
        &["lock", "a", "no-such-program"],
        &["elect"],
        &["elect", "a"],
        &["elect", "a", "b", "-l"],
    ] {
        let (ours, theirs) = (ours.run(args), theirs.run(args));
        assert_eq!(
            (ours.code, &ours.out),
            (theirs.code, &theirs.out),
            "{args:?}"
        );
        let last = |text: &str| {
            text.trim_end()
                .lines()
                .last()
                .unwrap_or_default()
                .to_owned()
        };
        assert_eq!(last(&ours.err), last(&theirs.err), "{args:?}");
    }
    // They wait for each other, whoever holds the lock.
    for (first, second) in [(&ours, &theirs), (&theirs, &ours)] {
        for args in [&["lock", "q"][..], &["elect", "q", "me"]] {
            let holder = first.follow(args);
            let held = holder.lines(2);
            assert!(held[0].starts_with("q/"), "{held:?}");
            let waiting = second.follow(args);
            assert_eq!(waiting.line(Duration::from_millis(300)), None, "{args:?}");
            kill_process(holder.pid(), Signal::INT).expect("it runs");
            let next = waiting.lines(2);
            assert!(next[0].starts_with("q/") && next[0] != held[0], "{next:?}");
            assert_eq!(next[1], held[1]);
            kill_process(waiting.pid(), Signal::TERM).expect("it runs");
            assert_eq!(waiting.rest(), [""; 0]);
        }
    }
}
