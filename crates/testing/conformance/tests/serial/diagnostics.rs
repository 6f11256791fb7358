//! Diagnostics: the audit log, slow request warnings, profiling, and runtime log levels.

use conformance::cluster::Plan;
use conformance::grpc::{Grpc, block_on};
use conformance::need;
use conformance::programs::{self, Program};
use conformance::server::{HttpReply, Launch, Server, http, http_get, http_with};
use proto::etcdserverpb as pb;
use proto::grpc::reflection::v1::server_reflection_request::MessageRequest;
use proto::grpc::reflection::v1::server_reflection_response::MessageResponse;
use proto::grpc::reflection::v1::{ServerReflectionRequest, ServerReflectionResponse};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

/// A value that must never appear in a log.
const SECRET: &str = "hunter2";

/// The lines of a log that are JSON objects.
fn lines(text: &str) -> Vec<Value> {
    let parsed = text
        .lines()
        .filter_map(|line| serde_json::from_str(line).ok());
    parsed.collect()
}

fn start(program: &Program, flags: &[&str]) -> Server {
    let flags = flags.iter().copied();
    Launch::new(program).flags(flags).start()
}

#[test]
fn the_audit_log_names_who_did_what_by_every_entrance_and_has_no_secret() {
    let program = need!("audit log", programs::quorate());
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("audit.json");
    let flag = format!("--audit-log={}", path.display());
    let mut server = start(&program, &[&flag]);
    let post = |path: &str, body: Value, token: &str| {
        let headers = format!("Content-Type: application/json\r\nAuthorization: {token}\r\n");
        let headers = if token.is_empty() { "" } else { &headers };
        http_with(server.socket(), "POST", path, headers, &body.to_string()).expect("an answer")
    };

    block_on(async {
        let client = Grpc::connect(server.socket()).await.expect("connected");
        let put = pb::PutRequest {
            key: "by-grpc".into(),
            value: SECRET.into(),
            ..Default::default()
        };
        let put: Result<pb::PutResponse, _> = client.call("/etcdserverpb.KV/Put", &put).await;
        put.expect("written");
    });
    // `YnktanNvbg==` is by-json, `aHVudGVyMg==` the secret.
    post(
        "/v3/kv/put",
        json!({"key": "YnktanNvbg==", "value": "aHVudGVyMg=="}),
        "",
    );
    http(server.socket(), "PUT", "/v3/text/as-text", SECRET).expect("an answer");
    let form = format!("value={SECRET}");
    http(server.socket(), "PUT", "/v2/keys/by-v2", &form).expect("an answer");
    for (path, body) in [
        (
            "/v3/auth/user/add",
            json!({"name": "root", "password": SECRET}),
        ),
        ("/v3/auth/role/add", json!({"name": "root"})),
        (
            "/v3/auth/user/grant",
            json!({"user": "root", "role": "root"}),
        ),
        ("/v3/auth/enable", json!({})),
    ] {
        assert_eq!(post(path, body, "").status, 200, "{path}");
    }
    let login = json!({"name": "root", "password": SECRET});
    let login = post("/v3/auth/authenticate", login, "");
    let login: Value = serde_json::from_str(&login.body).expect("JSON");
    let token = login["token"].as_str().expect("a token");
    // The keys from a to c. `YQ==` is a, `Yw==` is c.
    let range = json!({"key": "YQ==", "range_end": "Yw=="});
    assert_eq!(post("/v3/kv/range", range.clone(), token).status, 200);
    assert_eq!(post("/v3/kv/range", range, "").status, 400);

    let metrics = http_get(server.socket(), "/metrics")
        .expect("an answer")
        .body;
    assert!(metrics.contains("\nquorate_audit_log_dropped_lines_total 0\n"));
    server.stop(Signal::TERM).expect("it ends");
    let text = std::fs::read_to_string(&path).expect("the log");
    assert!(
        !text.contains(SECRET) && !text.contains("aHVudGVyMg"),
        "{text}"
    );
    assert!(!text.contains(token), "{text}");
    let lines = lines(&text);
    assert_eq!(lines.len(), text.lines().count(), "{text}");
    let find = |method: &str, name: &str, value: &str| {
        let is_it = |line: &&Value| line["method"] == method && line[name] == value;
        let found = lines.iter().find(is_it);
        found.unwrap_or_else(|| panic!("no line with {method} and {value}: {text}"))
    };
    let put = "/etcdserverpb.KV/Put";
    for key in ["by-grpc", "by-json", "as-text"] {
        let line = find(put, "key", key);
        assert_eq!(line["result"], "OK");
        let remote = line["remote"].as_str().expect("an address");
        assert!(remote.starts_with("127.0.0.1:"), "{remote}");
    }
    assert_eq!(find("v2", "path", "/v2/keys/by-v2")["result"], "201");
    find("/etcdserverpb.Auth/UserAdd", "name", "root");
    let read = find("/etcdserverpb.KV/Range", "user", "root");
    assert_eq!([&read["key"], &read["range_end"]], ["a", "c"]);
    let refused = find("/etcdserverpb.KV/Range", "result", "InvalidArgument");
    assert_eq!(refused["error"], "etcdserver: user name is empty");
    assert_eq!(refused["user"], Value::Null);
}

#[test]
fn the_line_of_a_slow_write_names_the_member_that_was_waited_for() {
    let program = need!("slow requests", programs::quorate());
    let cluster = Plan::new(&[program.clone(), program.clone(), program]);
    let cluster = cluster.start().expect("a cluster");
    let put = |member: usize| {
        block_on(async {
            let client = Grpc::connect(cluster.address(member))
                .await
                .expect("connected");
            let put = pb::PutRequest {
                key: "a".into(),
                ..Default::default()
            };
            let put: Result<pb::PutResponse, _> = client.call("/etcdserverpb.KV/Put", &put).await;
            put.expect("written").header.expect("a header")
        })
    };
    put(0);
    let leader = block_on(async {
        let client = Grpc::connect(cluster.address(0)).await.expect("connected");
        let status: Result<pb::StatusResponse, _> = client
            .call("/etcdserverpb.Maintenance/Status", &pb::StatusRequest {})
            .await;
        status.expect("a status").leader
    });
    let id = |member: &usize| cluster.id(*member).expect("an id");
    let (leaders, others): (Vec<_>, Vec<_>) = (0..3).partition(|member| id(member) == leader);
    let ids: Vec<_> = others.iter().map(id).collect();
    for member in &others {
        cluster.pause(*member).expect("paused");
    }
    // Shorter than an election timeout, so that the leader does not change.
    std::thread::scope(|scope| {
        scope.spawn(|| {
            std::thread::sleep(Duration::from_millis(600));
            for member in &others {
                cluster.resume(*member).expect("resumed");
            }
        });
        put(leaders[0]);
    });
    let log = cluster.log(leaders[0]);
    let lines = lines(&log);
    let slow = lines.iter().find(|line| line["msg"] == "request stats");
    let slow = slow.unwrap_or_else(|| panic!("no line: {log}"));
    let cause = slow["likely-cause"].as_str().expect("a cause");
    let names = |id: &u64| cause.starts_with(&format!("member {id:x}, its disk or the network"));
    assert!(ids.iter().any(names), "{slow}");
    for part in ["queue", "own-disk", "other-members", "apply", "answer"] {
        assert!(slow[part].is_string(), "{part}: {slow}");
    }
}

#[test]
fn a_slow_read_is_explained_with_etcds_fields() {
    let program = need!("slow reads", programs::quorate());
    let server = start(&program, &["--warning-apply-duration=1ns"]);
    let range = r#"{"key":"YQ=="}"#;
    http(server.socket(), "POST", "/v3/kv/range", range).expect("an answer");
    let lines = lines(&server.log());
    let is_range = |line: &&Value| line["prefix"] == "read-only range ";
    let line = lines.iter().find(is_range).expect("a line");
    assert_eq!(line["msg"], "apply request took too long");
    assert_eq!(line["expected-duration"], "1ns");
    let response = line["response"].as_str().expect("a response");
    assert!(
        response.starts_with("range_response_count:0 size:"),
        "{response}"
    );
    assert!(line["likely-cause"].is_string(), "{line}");
}

#[test]
fn profiles_and_the_log_level_are_there_if_asked_for() {
    let program = need!("profiles", programs::quorate());
    let level = |server: &Server, method, body| {
        let reply = http(server.socket(), method, "/config/local/log", body);
        reply.expect("an answer")
    };
    let profile = |server: &Server| -> HttpReply {
        let path = "/debug/pprof/profile?seconds=1";
        http_get(server.socket(), path).expect("an answer")
    };
    let get = |server: &Server, path| http_get(server.socket(), path).expect("an answer");
    let closed = start(&program, &[]);
    assert_eq!(profile(&closed).status, 404);
    assert_eq!(get(&closed, "/debug/pprof/heap").status, 404);
    assert_eq!(level(&closed, "PUT", r#"{"Level":"DEBUG"}"#).status, 404);

    let small = start(&program, &["--enable-pprof", "--memory-limit=160MiB"]);
    let refused = profile(&small);
    assert_eq!(refused.status, 500);
    assert!(refused.body.contains("raise the memory limit"));

    let server = start(&program, &["--enable-pprof"]);
    let has_debug = || server.log().contains(r#""level":"debug""#);
    assert!(!has_debug());
    assert_eq!(level(&server, "PUT", r#"{"Level":"DEBUG"}"#).status, 204);
    assert_eq!(level(&server, "GET", "").body, r#"{"Level":"DEBUG"}"#);
    http(server.socket(), "POST", "/v3/kv/range", r#"{"key":"YQ=="}"#).expect("an answer");
    assert!(has_debug(), "{}", server.log());
    for (body, why) in [
        ("x", "Invalid json body"),
        (r#"{"Level":"LOUD"}"#, "Invalid log level LOUD"),
    ] {
        let refused = level(&server, "PUT", body);
        let expected = json!({ "message": why }).to_string();
        assert_eq!((refused.status, refused.body), (400, expected));
    }
    let reply = profile(&server);
    assert_eq!(reply.status, 200, "{}", reply.body);
    assert!(
        reply.body.contains("nanoseconds"),
        "the texts are not compressed"
    );
    let heap = get(&server, "/debug/pprof/heap");
    assert!(heap.status == 200 && heap.body.contains("inuse_space"));
    for (path, status, why) in [
        ("nonsense", 404, "Unknown profile"),
        ("profile?seconds=soon", 400, "from 1 to 300"),
        ("profile?seconds=301", 400, "from 1 to 300"),
        ("profile?second=1", 400, "unknown parameter: second"),
        ("heap?seconds=1", 400, "-diff_base"),
        ("heap?debug=1", 400, "format"),
    ] {
        let refused = http_get(server.socket(), &format!("/debug/pprof/{path}"));
        let refused = refused.expect("an answer");
        assert_eq!(refused.status, status, "{path}");
        assert!(refused.body.contains(why), "{path}: {}", refused.body);
    }
}

#[test]
fn hosts_and_origins_are_checked_for_profiles_and_the_log_level() {
    let program = need!("hosts and origins", programs::quorate());
    let flags = [
        "--enable-pprof",
        "--cors=http://a.example:80",
        "--host-whitelist=127.0.0.1",
    ];
    let server = start(&program, &flags);
    for path in ["/debug/pprof/", "/config/local/log"] {
        let origin = |origin: &str| {
            let header = format!("Origin: {origin}\r\n");
            let reply = http_with(server.socket(), "GET", path, &header, "");
            let reply = reply.expect("an answer");
            let allowed = reply.header("access-control-allow-origin");
            allowed.map(str::to_owned)
        };
        let allowed = origin("http://a.example:80");
        assert_eq!(allowed.as_deref(), Some("http://a.example:80"), "{path}");
        assert_eq!(origin("http://b.example:80"), None, "{path}");
        let mut stream = TcpStream::connect(server.socket()).expect("connected");
        let request =
            format!("GET {path} HTTP/1.1\r\nHost: b.example\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).expect("sent");
        let mut refused = String::new();
        stream.read_to_string(&mut refused).expect("an answer");
        assert!(refused.starts_with("HTTP/1.1 421 "), "{path}: {refused}");
    }
}

#[test]
fn clients_learn_the_services_by_reflection() {
    let program = need!("reflection", programs::quorate());
    let server = start(&program, &[]);
    let request = |request| ServerReflectionRequest {
        message_request: Some(request),
        ..Default::default()
    };
    for version in ["v1", "v1alpha"] {
        let path = format!("/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo");
        block_on(async {
            let client = Grpc::connect(server.socket()).await.expect("connected");
            let mut stream = client.open(&path).await.expect("a stream");
            let list = request(MessageRequest::ListServices(String::new()));
            stream.send(&list).await.expect("sent");
            let answer: Option<ServerReflectionResponse> = stream.next().await.expect("an answer");
            let Some(MessageResponse::ListServicesResponse(list)) =
                answer.and_then(|answer| answer.message_response)
            else {
                panic!("no list");
            };
            let has_kv = list.service.iter().any(|s| s.name == "etcdserverpb.KV");
            assert!(has_kv, "{list:?}");
            let symbol = MessageRequest::FileContainingSymbol("etcdserverpb.KV.Put".into());
            stream.send(&request(symbol)).await.expect("sent");
            let answer: Option<ServerReflectionResponse> = stream.next().await.expect("an answer");
            let Some(MessageResponse::FileDescriptorResponse(files)) =
                answer.and_then(|answer| answer.message_response)
            else {
                panic!("no file");
            };
            let declares = |file: &[u8]| file.windows(10).any(|part| part == b"PutRequest");
            let mut files = files.file_descriptor_proto.iter();
            assert!(files.any(|file| declares(file)));
            stream.close_sending().expect("closed");
            let end: Option<ServerReflectionResponse> = stream.next().await.expect("an end");
            assert_eq!(end, None);
        });
    }
}
