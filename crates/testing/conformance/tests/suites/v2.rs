//! The v2 API: the same requests to ours and to real etcd 3.4, compared byte for byte. Only ids,
//! times and the indexes of raft may differ.
//!
//! Also python-etcd, the client that most programs on v2 use.

use conformance::cluster::{Plan, admin};
use conformance::need;
use conformance::programs::{self, repository};
use conformance::server::{HttpReply, Launch, Server, http, http_get, http_with};
use rustix::process::Signal;
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::{Duration, Instant};

/// `[USER:PASSWORD] METHOD PATH [BODY]`. A body that begins with a brace is JSON, any other a form.
const KEYS: &[&str] = &[
    "GET /v2/keys",
    "GET /v2/keys/",
    "GET /v2/keys/none",
    "GET /v2/keys/none/below",
    "HEAD /v2/keys/none",
    // Writes, and what reads show of them.
    "PUT /v2/keys/a value=1",
    "PUT /v2/keys/a value=2",
    "PUT /v2/keys/a?value=query value=body&value=second",
    "PUT /v2/keys/a?value=query",
    "PUT /v2/keys/odd value=%3Cb%3E%26%22%5C%0A%01%E2%80%A8%FF%C3%A4+%7F",
    "PUT /v2/keys/%C3%A4%20%25%3F%FF value=x",
    "GET /v2/keys/%C3%A4%20%25%3F%FF",
    "HEAD /v2/keys/a",
    "GET /v2/keys/a/",
    "GET /v2/keys/a?quorum=true",
    "GET /v2/keys/a?recursive=true&sorted=true",
    "PUT /v2/keys/a/below value=1",
    "GET /v2/keys/a/below",
    "PUT /v2/keys/dir/sub/file value=1",
    "PUT /v2/keys/dir value=1",
    "PUT /v2/keys/dir dir=true",
    "PUT /v2/keys/dir dir=true&prevExist=true",
    "PUT /v2/keys/empty dir=true",
    "PUT /v2/keys/a dir=true",
    "PUT /v2/keys/dir/_hidden value=1",
    "GET /v2/keys/dir?sorted=true",
    "GET /v2/keys/dir?recursive=true&sorted=true",
    "GET /v2/keys/dir/_hidden",
    "PUT /v2/keys/dir/_hidden/no value=1",
    "POST /v2/keys/queue value=a",
    "POST /v2/keys/queue value=b&ttl=1000",
    "GET /v2/keys/queue?sorted=true",
    "POST /v2/keys/odd value=b",
    // Conditions.
    "PUT /v2/keys/c value=1&prevExist=false",
    "PUT /v2/keys/c value=1&prevExist=false",
    "PUT /v2/keys/c value=2&prevExist=true",
    "PUT /v2/keys/none value=2&prevExist=true",
    "PUT /v2/keys/c value=3&prevValue=x",
    "PUT /v2/keys/c value=3&prevValue=x&prevIndex=1",
    "PUT /v2/keys/c value=3&prevValue=2&prevIndex=1",
    "PUT /v2/keys/c value=3&prevValue=2",
    "PUT /v2/keys/c value=4&prevValue=3&noValueOnSuccess=true",
    "PUT /v2/keys/none value=4&prevValue=3",
    "PUT /v2/keys/dir value=4&prevValue=3",
    "PUT /v2/keys/c value=5&prevExist=false&prevValue=4",
    "DELETE /v2/keys/c?prevValue=1",
    "DELETE /v2/keys/dir?prevValue=1",
    "DELETE /v2/keys/c?prevValue=5",
    "DELETE /v2/keys/c?prevValue=4",
    // TTLs.
    "PUT /v2/keys/t value=1&ttl=1000",
    "PUT /v2/keys/t value=2&ttl=1000",
    "PUT /v2/keys/t ttl=2000&refresh=true&prevExist=true",
    "PUT /v2/keys/t value=2&ttl=2000&refresh=true",
    "PUT /v2/keys/t refresh=true",
    "PUT /v2/keys/none ttl=2000&refresh=true&prevExist=true",
    "PUT /v2/keys/t value=3&ttl=",
    "PUT /v2/keys/t value=3&ttl=31536000000",
    "PUT /v2/keys/t value=3&ttl=9223372036",
    "PUT /v2/keys/t value=3&ttl=18446744073709551616",
    "PUT /v2/keys/t value=3&ttl=-1",
    "PUT /v2/keys/t value=3&ttl=1s",
    "PUT /v2/keys/ttl dir=true&ttl=1000",
    "PUT /v2/keys/ttl dir=true&ttl=2000&prevExist=true",
    "PUT /v2/keys/ttl ttl=2000&prevExist=true&value=x",
    "GET /v2/keys/ttl",
    // Deletions.
    "DELETE /v2/keys/none",
    "DELETE /v2/keys/t",
    "DELETE /v2/keys/dir",
    "DELETE /v2/keys/dir?dir=true",
    "DELETE /v2/keys/empty?dir=true",
    "DELETE /v2/keys/dir?recursive=true",
    "DELETE /v2/keys/",
    "DELETE /v2/keys?recursive=true",
    "PUT /v2/keys/ value=1",
    "PUT /v2/keys dir=true",
    // Parameters.
    "GET /v2/keys/a?recursive=maybe",
    "GET /v2/keys/a?sorted=",
    "GET /v2/keys/a?dir=T&quorum=F&stream=x",
    "GET /v2/keys/a?wait=yes",
    "GET /v2/keys/a?waitIndex=-1",
    "GET /v2/keys/a?wait=true&waitIndex=x",
    "PUT /v2/keys/a?wait=true value=1",
    "PUT /v2/keys/a value=1&prevIndex=x",
    "PUT /v2/keys/a value=1&prevIndex=0",
    "PUT /v2/keys/a value=1&prevValue=",
    "PUT /v2/keys/a value=1&prevExist=",
    "PUT /v2/keys/a value=1&refresh=x",
    "PUT /v2/keys/a value=1&noValueOnSuccess=x",
    "PUT /v2/keys/a value=%zz",
    "PUT /v2/keys/a?x=%a value=1",
    "PUT /v2/keys/a value=1;x=2",
    "PUT /v2/keys/a {\"value\":\"1\"}",
    "PATCH /v2/keys/a value=1",
    "OPTIONS /v2/keys/a",
    // Paths.
    "GET /v2/keys//a/./b/../?x=1&y=%3C",
    "PUT /v2/keys//a value=1",
    "GET /v2/keys/%2e%2e/machines",
    "GET /v2/keysa",
    "GET /v2",
    "GET /v2/none",
    "GET /v2/stats",
    "PUT /v2/stats/store",
    "POST /v2/stats/self",
    "GET /v2/auth",
    "GET /v2/machines/",
    "POST /v2/machines",
    "HEAD /v2/machines",
];

const MEMBERS: &[&str] = &[
    "GET /v2/members/none",
    "HEAD /v2/members",
    "PATCH /v2/members",
    "DELETE /v2/members",
    "DELETE /v2/members/xyz",
    "DELETE /v2/members/0123",
    "PUT /v2/members/123 {\"peerURLs\":[\"http://127.0.0.1:1\"]}",
    "POST /v2/members peerURLs=x",
    "POST /v2/members {}",
    "POST /v2/members {\"peerURLs\":[\"x\"]}",
    "POST /v2/members {\"peerURLs\":[\"http://127.0.0.1:1/a\"]}",
];

const AUTH: &[&str] = &[
    "GET /v2/auth/enable",
    "PUT /v2/auth/enable",
    "GET /v2/auth/users",
    "GET /v2/auth/roles",
    "GET /v2/auth/users/none",
    "GET /v2/auth/users/a/b",
    "PATCH /v2/auth/users/a",
    "POST /v2/auth/users",
    "PUT /v2/auth/users/root {\"user\":\"root\",\"password\":\"pw\"}",
    "PUT /v2/auth/users/root {\"user\":\"root\"}",
    "PUT /v2/auth/users/al {\"user\":\"al\"}",
    "PUT /v2/auth/users/al {\"user\":\"al\",\"password\":\"x\"} and more",
    "PUT /v2/auth/users/al {\"user\":\"bo\",\"password\":\"x\"}",
    "PUT /v2/auth/users/al {\"user\":[\"al\"]}",
    "PUT /v2/auth/users/al {\"user\":\"al\",\"grant\":[\"r\"]}",
    "PUT /v2/auth/users/al {\"user\":\"al\",\"grant\":[\"r\"]}",
    "PUT /v2/auth/users/al {\"user\":\"al\",\"revoke\":[\"q\"]}",
    "PUT /v2/auth/users/al {\"user\":\"al\",\"roles\":[\"r\"],\"grant\":[\"r\"]}",
    "PUT /v2/auth/users/none {\"user\":\"none\",\"grant\":[\"r\"]}",
    "PUT /v2/auth/users/bo {\"user\":\"bo\",\"password\":\"x\",\"roles\":[\"q\",\"p\"]}",
    "PUT /v2/auth/users/bo {\"user\":\"bo\",\"password\":\"x\",\"roles\":[\"r\"]}",
    "GET /v2/auth/users/bo",
    "PUT /v2/auth/roles/r {\"role\":\"r\"}",
    "PUT /v2/auth/roles/r {\"role\":\"r\"}",
    "PUT /v2/auth/roles/r {\"role\":\"r\",\"grant\":{\"kv\":{\"read\":[\"/r/*\"],\"write\":[\"/r/<w\"]}}}",
    "PUT /v2/auth/roles/r {\"role\":\"r\",\"grant\":{\"kv\":{\"read\":[\"/r/*\"]}}}",
    "PUT /v2/auth/roles/r {\"role\":\"r\",\"revoke\":{\"kv\":{\"read\":[\"/none\"]}}}",
    "PUT /v2/auth/roles/r {\"role\":\"r\",\"grant\":{\"kv\":{\"read\":[\"/x\"]}},\"permissions\":{\"kv\":{\"read\":[\"/x\"]}}}",
    "PUT /v2/auth/roles/none {\"role\":\"none\",\"grant\":{\"kv\":{\"read\":[\"/x\"]}}}",
    "PUT /v2/auth/roles/q {\"role\":\"r\"}",
    "PUT /v2/auth/roles/root {\"role\":\"root\"}",
    "DELETE /v2/auth/roles/root",
    "DELETE /v2/auth/roles/none",
    "DELETE /v2/auth/users/none",
    "GET /v2/auth/roles/r",
    "GET /v2/auth/users",
    "PUT /v2/auth/enable",
    "PUT /v2/auth/enable",
    "root:pw PUT /v2/auth/enable",
    "GET /v2/auth/enable",
    "GET /v2/auth/users",
    "root:no GET /v2/auth/users",
    "al:x GET /v2/auth/users",
    "root:pw GET /v2/auth/roles",
    "root:pw DELETE /v2/auth/users/root",
    // The guest may do everything until somebody says otherwise.
    "PUT /v2/keys/r/%3Cw value=1",
    "root:pw PUT /v2/auth/roles/guest {\"role\":\"guest\",\"revoke\":{\"kv\":{\"read\":[\"/*\"],\"write\":[\"/*\"]}}}",
    "GET /v2/keys/r/x",
    "al:x GET /v2/keys/r/x",
    "al:x GET /v2/keys/r?recursive=true",
    "al:x GET /v2/keys/r/?recursive=true",
    "al:x PUT /v2/keys/r/x value=1",
    "al:x PUT /v2/keys/r/%3Cw value=1",
    "al:x DELETE /v2/keys/r/%3Cw?recursive=true",
    "al:no GET /v2/keys/r/x",
    "none:x GET /v2/keys/r/x",
    "root:pw DELETE /v2/keys/r?recursive=true",
    "al:x GET /v2/keys/r/x?wait=true&waitIndex=x",
    "GET /v2/keys/r/x?wait=true",
    "DELETE /v2/members/123",
    "root:pw DELETE /v2/members/123",
    "root:pw DELETE /v2/auth/users/al",
    "root:pw DELETE /v2/auth/enable",
    "DELETE /v2/auth/enable",
    "DELETE /v2/auth/users/root",
];

#[test]
fn every_answer_about_keys_is_etcds() {
    compare("v2 keys", KEYS);
}

#[test]
fn every_answer_about_members_is_etcds() {
    compare("v2 members", MEMBERS);
}

#[test]
fn every_answer_about_users_and_roles_is_etcds() {
    compare("v2 auth", AUTH);
}

#[test]
fn answers_about_keys_end_on_an_open_connection_and_no_browser_runs_them() {
    let server = Server::start(&need!("v2 open connection", programs::quorate()));
    let is_mine = |request: &&&str| !request.contains("wait=") && !request.starts_with("HEAD");
    for request in KEYS.iter().filter(is_mine) {
        let answer = raw(&server, request);
        assert!(
            answer.contains("X-Content-Type-Options: nosniff"),
            "{answer}"
        );
    }
}

/// Sends a request on a connection that may stay open. Returns the whole answer.
fn raw(server: &Server, request: &str) -> String {
    let mut stream = TcpStream::connect(server.socket()).expect("a connection");
    let mut words = request.splitn(3, ' ');
    let mut next = || words.next().unwrap_or_default();
    let (method, path, body) = (next(), next(), next());
    let headers = match body.is_empty() {
        true => String::new(),
        false => format!(
            "Content-Type: application/x-www-form-urlencoded\r\nContent-Length: {}\r\n",
            body.len()
        ),
    };
    let text = format!("{method} {path} HTTP/1.1\r\nHost: a\r\n{headers}\r\n{body}");
    stream.write_all(text.as_bytes()).expect("sent");
    let timeout = Some(Duration::from_secs(20));
    stream.set_read_timeout(timeout).expect("a time limit");
    let (mut answer, mut piece) = (Vec::new(), [0; 4096]);
    loop {
        let text = String::from_utf8_lossy(&answer);
        if let Some((head, body)) = text.split_once("\r\n\r\n") {
            let (_, length) = head.split_once("Content-Length: ").expect("a length");
            let length = length.split("\r\n").next().expect("a line");
            if body.len() == length.parse::<usize>().expect("a number") {
                return text.into_owned();
            }
        }
        let count = stream.read(&mut piece);
        let count = count.unwrap_or_else(|why| panic!("{request} to {}: {why}", server.name()));
        assert_ne!(count, 0, "{request}: the connection ended after {text:?}");
        answer.extend_from_slice(&piece[..count]);
    }
}

/// Sends all requests to both, and shows every difference.
fn compare(suite: &str, requests: &[&str]) {
    let [ours, theirs] = need!(suite, both());
    let mut differences = Vec::new();
    for request in requests {
        let [ours, theirs] = [&ours, &theirs].map(|server| shown(&send(server, request)));
        if ours != theirs {
            differences.push(format!("{request}\n  etcd: {theirs}\n  ours: {ours}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

/// Ours and etcd, both with the same index of the store.
fn both() -> Result<[Server; 2], String> {
    let (ours, theirs) = (programs::quorate()?, programs::etcd("etcd-3.4")?);
    let theirs = Launch::new(&theirs).flags(["--enable-v2"]).start();
    let servers = [Server::start(&ours), theirs];
    servers.iter().for_each(Server::settle_v2);
    Ok(servers)
}

fn send(server: &Server, request: &str) -> HttpReply {
    let mut words = request.splitn(4, ' ');
    let mut next = || words.next().unwrap_or_default();
    let (mut headers, mut method) = (String::new(), next());
    if method.contains(':') {
        headers = format!("Authorization: Basic {}\r\n", base64(method.as_bytes()));
        method = next();
    }
    let path = next();
    // A body may contain blanks.
    let start = request.find(path).expect("the path") + path.len();
    let body = request[start..].trim_start();
    headers += match body.chars().next() {
        None => "",
        Some('{') => "Content-Type: application/json\r\n",
        Some(_) => "Content-Type: application/x-www-form-urlencoded\r\n",
    };
    let reply = http_with(server.socket(), method, path, &headers, body);
    reply.unwrap_or_else(|why| panic!("{request} to {}: {why}", server.name()))
}

fn base64(bytes: &[u8]) -> String {
    const DIGITS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut text = String::new();
    for part in bytes.chunks(3) {
        let bits = part
            .iter()
            .fold(0, |bits, byte| bits << 8 | usize::from(*byte));
        let bits = bits << (8 * (3 - part.len()));
        for digit in 0..4 {
            text.push(match digit <= part.len() {
                true => char::from(DIGITS[bits >> (18 - 6 * digit) & 63]),
                false => '=',
            });
        }
    }
    text
}

/// An answer without what may differ: ids, times, the progress of raft, and how the length of the
/// body is told.
fn shown(reply: &HttpReply) -> String {
    const FREE: &[&str] = &["X-Etcd-Cluster-Id", "X-Raft-Index", "X-Raft-Term"];
    const LEFT_OUT: &[&str] = &["Date", "Connection", "Content-Length", "Transfer-Encoding"];
    // Ours has the first on every answer, and the second on watches.
    const ADDED: &[&str] = &["X-Content-Type-Options: nosniff", "X-Accel-Buffering: no"];
    let mut headers: Vec<String> = Vec::new();
    for line in &reply.headers {
        let (name, _) = line.split_once(':').expect("a header");
        if FREE.contains(&name) {
            headers.push(format!("{name}: ..."));
        } else if !LEFT_OUT.contains(&name) && !ADDED.contains(&line.as_str()) {
            headers.push(line.clone());
        }
    }
    headers.sort();
    let body = without(&reply.body, "\"expiration\":\"", '"');
    format!("{} {} {body:?}", reply.status, headers.join(", "))
}

/// Replaces each text between `begin` and `end`.
fn without(text: &str, begin: &str, end: char) -> String {
    let mut parts = text.split(begin);
    let mut shown = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let rest = part.find(end).map_or("", |at| &part[at..]);
        shown += &format!("{begin}...{rest}");
    }
    shown
}

/// A request whose answer is read as it comes.
struct Watch {
    stream: TcpStream,
    received: Vec<u8>,
}

impl Watch {
    fn open(server: &Server, path: &str) -> Watch {
        let mut stream = TcpStream::connect(server.socket()).expect("a connection");
        let timeout = Some(Duration::from_secs(20));
        stream.set_read_timeout(timeout).expect("a time limit");
        write!(stream, "GET {path} HTTP/1.1\r\nHost: a\r\n\r\n").expect("sent");
        let mut watch = Watch {
            stream,
            received: Vec::new(),
        };
        watch.until("\r\n\r\n");
        watch
    }

    /// Reads until `end` has come; what came before it, and it.
    fn until(&mut self, end: &str) -> String {
        loop {
            let text = String::from_utf8_lossy(&self.received).into_owned();
            if let Some(at) = text.find(end) {
                self.received.drain(..at + end.len());
                return text[..at + end.len()].to_owned();
            }
            let mut piece = [0; 4096];
            let count = self.stream.read(&mut piece);
            let count = count.unwrap_or_else(|why| panic!("{why}, after {text:?}"));
            assert_ne!(count, 0, "the connection ended after {text:?}");
            self.received.extend_from_slice(&piece[..count]);
        }
    }

    /// The next event.
    fn event(&mut self) -> String {
        let line = self.until("}\n\r\n");
        let (_, event) = line.split_once("\r\n").expect("the size of a chunk");
        event.trim_end().to_owned()
    }

    /// Reads the end of the answer.
    fn end(&mut self) {
        assert_eq!(self.until("0\r\n\r\n"), "0\r\n\r\n");
    }
}

#[test]
fn a_watch_waits_with_its_headers_sent_and_ends_after_one_event() {
    for server in need!("v2 watches", both()) {
        let mut one = Watch::open(&server, "/v2/keys/w/a?wait=true");
        let mut all = Watch::open(&server, "/v2/keys/w?wait=true&recursive=true&stream=true");
        let mut later = Watch::open(&server, "/v2/keys/w/a?wait=true&waitIndex=13");
        send(&server, "PUT /v2/keys/other value=1");
        send(&server, "PUT /v2/keys/w/a value=1");
        let expected = r#"{"action":"set","node":{"key":"/w/a","value":"1","modifiedIndex":12,"createdIndex":12}}"#;
        assert_eq!(one.event(), expected);
        one.end();
        assert_eq!(all.event(), expected);
        // A renewal of a TTL is no news.
        send(&server, "PUT /v2/keys/w/a value=2&ttl=100");
        assert!(all.event().contains(r#""value":"2""#));
        assert!(later.event().contains(r#""value":"2""#));
        send(
            &server,
            "PUT /v2/keys/w/a ttl=200&refresh=true&prevExist=true",
        );
        send(&server, "PUT /v2/keys/w/_hidden value=1");
        send(&server, "DELETE /v2/keys/w?recursive=true");
        let gone = all.event();
        assert!(
            gone.starts_with(r#"{"action":"delete","node":{"key":"/w","dir":true,"#),
            "{gone}"
        );
        // The past is answered from the history, with the newest index in the headers.
        let past = send(
            &server,
            "GET /v2/keys/w/a?wait=true&waitIndex=1&stream=false",
        );
        assert_eq!(past.body.trim_end(), expected);
        assert_eq!(past.header("x-etcd-index"), Some("16"), "{}", server.name());
        let past = send(&server, "GET /v2/keys/w/a?wait=true&waitIndex=13");
        assert!(past.body.contains(r#""ttl":100,"#), "{}", past.body);
    }
}

#[test]
fn an_expired_key_wakes_its_watchers() {
    for server in need!("v2 expiry", both()) {
        send(&server, "PUT /v2/keys/dir ttl=1&dir=true");
        send(&server, "PUT /v2/keys/dir/a value=1");
        let mut watch = Watch::open(&server, "/v2/keys/dir/a?wait=true");
        let event = watch.event();
        let expected = r#"{"action":"expire","node":{"key":"/dir","#;
        assert!(event.starts_with(expected), "{}: {event}", server.name());
        let gone = send(&server, "GET /v2/keys/dir");
        assert_eq!(gone.status, 404);
    }
}

#[test]
fn an_index_that_the_history_has_lost_is_refused() {
    let suite = "v2 history";
    let [ours, theirs] = need!(suite, both());
    let answers = [ours, theirs].map(|server| {
        for n in 0..1001 {
            send(&server, &format!("PUT /v2/keys/a value={n}"));
        }
        let requests = ["a?wait=true&waitIndex=11", "b?wait=true&waitIndex=1"];
        let answers = requests.map(|path| shown(&send(&server, &format!("GET /v2/keys/{path}"))));
        let metrics = send(&server, "GET /metrics").body;
        let failed = metrics
            .lines()
            .find(|line| line.starts_with("etcd_http_failed_total{"));
        (answers, failed.map(str::to_owned))
    });
    assert_eq!(answers[0], answers[1]);
    assert!(
        answers[0].0[0].contains("\\\"errorCode\\\":401"),
        "{answers:?}"
    );
}

#[test]
fn the_store_counts_requests_as_etcds() {
    let counted = need!("v2 counters", both()).map(|server| {
        let stats = || {
            let body = send(&server, "GET /v2/stats/store").body;
            serde_json::from_str::<BTreeMap<String, u64>>(&body).expect("numbers by name")
        };
        let before = stats();
        for request in KEYS.iter().filter(|request| !request.contains("wait=")) {
            send(&server, request);
        }
        let mut more = stats();
        for (name, count) in &mut more {
            *count -= before[name];
        }
        // etcd reads a key of its own for each request, to learn whether it needs a password.
        more.remove("getsFail");
        more
    });
    assert_eq!(counted[0], counted[1]);
}

#[test]
fn statistics_of_leader_and_follower_have_etcds_fields() {
    let suite = "v2 statistics";
    let ours = need!(suite, programs::quorate());
    let theirs = need!(suite, programs::etcd("etcd-3.4"));
    let [ours, theirs] = [ours, theirs].map(|program| {
        let plan = Plan::new(&[program.clone(), program]);
        let cluster = plan.flags(["--enable-v2"]).start().expect("a cluster");
        let leader = cluster.leader().expect("a leader");
        let written = http(cluster.address(1 - leader), "PUT", "/v2/keys/a?value=1", "");
        assert_eq!(written.expect("an answer").status, 201);
        [leader, 1 - leader].map(|member| {
            ["/v2/stats/self", "/v2/stats/leader"].map(|path| {
                let reply = http_get(cluster.address(member), path).expect("an answer");
                let body = serde_json::from_str(&reply.body).expect("JSON");
                (reply.status, shape(&body))
            })
        })
    });
    assert_eq!(ours, theirs);
}

/// The names and kinds of all fields, and the texts that every cluster has.
fn shape(value: &Value) -> String {
    match value {
        Value::Object(fields) => {
            // Rates are only there while messages flow.
            let fields = fields.iter().filter(|(name, _)| !name.ends_with("Rate"));
            let fields = fields.map(|(name, value)| match u64::from_str_radix(name, 16) {
                Ok(_) => format!("ID: {}", shape(value)),
                Err(_) if name == "state" || name == "message" => format!("{name}: {value}"),
                Err(_) => format!("{name}: {}", shape(value)),
            });
            format!("{{{}}}", fields.collect::<Vec<_>>().join(", "))
        }
        Value::String(_) => "text".to_owned(),
        Value::Number(_) => "number".to_owned(),
        other => other.to_string(),
    }
}

#[test]
fn watches_end_when_the_member_stops_and_cost_little_while_they_wait() {
    const WATCHES: usize = 400;
    let program = need!("v2 idle watches", programs::quorate());
    let mut server = Server::start(&program);
    let before = server.resident_kib().expect("a size");
    let path = "/v2/keys/a?wait=true";
    let mut watches: Vec<Watch> = (0..WATCHES).map(|_| Watch::open(&server, path)).collect();
    let each = (server.resident_kib().expect("a size") - before) / WATCHES as u64;
    // Most of it are the buffers of the connection.
    assert!(each < 48, "{each} KiB for each watch");
    let stats = http_get(server.socket(), "/v2/stats/store").expect("an answer");
    assert!(
        stats.body.contains(&format!("\"watchers\":{WATCHES}}}")),
        "{}",
        stats.body
    );
    let begun = Instant::now();
    server.stop(Signal::TERM).expect("an end");
    assert!(
        begun.elapsed() < Duration::from_secs(5),
        "{:?}",
        begun.elapsed()
    );
    for watch in &mut watches {
        watch.end();
    }
}

/// In etcd this name reads the user from a client's key, so a guest can make itself root.
#[test]
fn the_name_of_a_user_leads_to_no_other_key() {
    /// The bcrypt hash of `evil`.
    const HASH: &str = "$2b$04$hsxe24vkPpt.ilOGyyZBKuC30ccF/lxYWKgXIJbiccuP7JuBr9jm.";
    let server = Server::start(&need!("v2 names", programs::quorate()));
    let root = "PUT /v2/auth/users/root {\"user\":\"root\",\"password\":\"pw\"}";
    assert_eq!(send(&server, root).status, 201);
    assert_eq!(send(&server, "PUT /v2/auth/enable").status, 200);
    let user = format!("{{\"user\":\"x\",\"password\":\"{HASH}\",\"roles\":[\"root\"]}}");
    assert_eq!(
        send(&server, &format!("PUT /v2/keys/evil value={user}")).status,
        201
    );
    assert_eq!(send(&server, "root:pw GET /v2/auth/users").status, 200);
    assert_eq!(
        send(&server, "../../1/evil:evil GET /v2/auth/users").status,
        401
    );
}

#[test]
fn the_api_can_be_switched_off() {
    let program = need!("v2 off", programs::quorate());
    let server = Launch::new(&program).flags(["--enable-v2=false"]).start();
    for path in ["/v2/keys", "/v2/members", "/v2/machines", "/v2/stats/self"] {
        let reply = http_get(server.socket(), path).expect("an answer");
        assert_eq!(
            (reply.status, reply.body.as_str()),
            (404, "404 page not found\n")
        );
    }
}

#[test]
fn python_etcd_works_as_documented() {
    let suite = "python-etcd";
    let library = need!(suite, programs::peer("python-etcd", "etcd/client.py"));
    let library = library
        .path
        .ancestors()
        .nth(2)
        .expect("its folder")
        .to_owned();
    let server = Server::start(&need!(suite, programs::quorate()));
    let address = server.socket();
    let done = Command::new("python3")
        .env("PYTHONPATH", library)
        .arg(repository().join("crates/testing/conformance/clients/python/python_etcd_client.py"))
        .args([address.ip().to_string(), address.port().to_string()])
        .output()
        .expect("Python starts");
    let errors = String::from_utf8_lossy(&done.stderr);
    assert!(done.status.success(), "{errors}");
}

#[test]
fn a_cluster_at_3_6_takes_no_v2_write_while_the_program_of_a_member_is_unknown() {
    let quorate = need!("v2 beside etcd 3.6", programs::quorate());
    for (version, status) in [("3.6", 500), ("3.7", 201)] {
        let server = Launch::new(&quorate)
            .flags(["--version-for-peers", version])
            .start();
        let post = || http(server.socket(), "POST", "/v2/keys/a?value=1", "").expect("an answer");
        server.settle_v2();
        assert_eq!(post().status, 201);
        admin::member_add(server.socket(), "http://127.0.0.1:1", true).expect("a learner");
        let reply = post();
        assert_eq!(reply.status, status, "{version}: {}", reply.body);
        assert_eq!(reply.body.contains("may run etcd 3.6"), status == 500);
    }
}

/// The entries that expire keys would stop a member of etcd 3.6, like any other write.
#[test]
fn no_v2_key_expires_while_a_member_may_be_etcd_3_6() {
    let quorate = need!("v2 beside etcd 3.6", programs::quorate());
    let server = Launch::new(&quorate)
        .flags(["--version-for-peers", "3.6"])
        .start();
    server.settle_v2();
    let ask = |method, path: &str| http(server.socket(), method, path, "").expect("an answer");
    let set = ask("PUT", "/v2/keys/a?value=1&ttl=4");
    let index = set.header("x-etcd-index").expect("an index");
    let next = index.parse::<u64>().expect("a number") + 1;
    admin::member_add(server.socket(), "http://127.0.0.1:1", true).expect("a learner");
    // Nothing must happen, so there is nothing to wait for.
    std::thread::sleep(Duration::from_secs(6));
    assert_eq!(ask("GET", "/v2/keys/a").status, 200);
    assert!(
        server.log().contains("v2 keys is suspended"),
        "{}",
        server.log()
    );
    let members = admin::member_list(server.socket()).expect("the members");
    let learner = members.iter().find(|member| member.is_learner);
    admin::member_remove(server.socket(), learner.expect("the learner").id).expect("removed");
    let expiry = ask("GET", &format!("/v2/keys/a?wait=true&waitIndex={next}"));
    assert!(expiry.body.contains("\"expire\""), "{}", expiry.body);
}
