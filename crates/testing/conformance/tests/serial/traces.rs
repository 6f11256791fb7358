//! Traces for an OpenTelemetry collector: the spans of etcd, and collectors that do not work.

use bytes::{Bytes, BytesMut};
use conformance::need;
use conformance::programs::{self, Program};
use conformance::server::{HttpReply, Launch, Server, http_with};
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::trace::v1::Span;
use prost::Message;
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::net::TcpListener;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
/// Time for a span to arrive.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A collector that passes on each span with the attributes of its process.
struct Collector {
    address: String,
    spans: Receiver<(Vec<KeyValue>, Span)>,
}

impl Collector {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let (sender, spans) = channel();
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build();
            runtime
                .expect("a runtime")
                .block_on(serve(listener, sender));
        });
        Collector { address, spans }
    }

    /// Waits for the spans of [`TRACE`] until all of these names are there.
    fn wait_for(&self, names: &[&str]) -> BTreeMap<String, (Vec<KeyValue>, Span)> {
        let mut found = BTreeMap::new();
        let until = Instant::now() + TIMEOUT;
        while names.iter().any(|name| !found.contains_key(*name)) {
            let left = until.saturating_duration_since(Instant::now());
            let Ok(span) = self.spans.recv_timeout(left) else {
                let found: Vec<_> = found.keys().collect();
                panic!("expected {names:?}, got {found:?}");
            };
            if hex(&span.1.trace_id) == TRACE {
                found.insert(span.1.name.clone(), span);
            }
        }
        found
    }
}

async fn serve(listener: TcpListener, spans: Sender<(Vec<KeyValue>, Span)>) {
    listener.set_nonblocking(true).expect("a socket");
    let listener = tokio::net::TcpListener::from_std(listener).expect("a socket");
    loop {
        let (stream, _) = listener.accept().await.expect("a connection");
        let spans = spans.clone();
        tokio::spawn(async move {
            let mut connection = h2::server::handshake(stream).await?;
            while let Some(request) = connection.accept().await {
                let (request, respond) = request?;
                // The connection must go on meanwhile.
                tokio::spawn(take(request, respond, spans.clone()));
            }
            Ok::<_, h2::Error>(())
        });
    }
}

async fn take(
    request: http::Request<h2::RecvStream>,
    mut respond: h2::server::SendResponse<Bytes>,
    spans: Sender<(Vec<KeyValue>, Span)>,
) {
    let path = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";
    assert_eq!(request.uri().path(), path);
    let mut body = request.into_body();
    let mut framed = BytesMut::new();
    while let Some(data) = body.data().await {
        let data = data.expect("data");
        let _ = body.flow_control().release_capacity(data.len());
        framed.extend_from_slice(&data);
    }
    let request = ExportTraceServiceRequest::decode(&framed[5..]).expect("a request");
    for resource in request.resource_spans {
        let process = resource.resource.expect("a process").attributes;
        for span in resource.scope_spans.into_iter().flat_map(|s| s.spans) {
            let _ = spans.send((process.clone(), span));
        }
    }
    let response = http::Response::builder()
        .header("content-type", "application/grpc")
        .body(())
        .expect("a response");
    let mut stream = respond.send_response(response, false).expect("sent");
    // An empty message.
    let message = Bytes::from_static(&[0; 5]);
    stream.send_data(message, false).expect("sent");
    let trailers = [(
        "grpc-status".parse().expect("a name"),
        "0".parse().expect("a value"),
    )];
    let trailers: http::HeaderMap = trailers.into_iter().collect();
    stream.send_trailers(trailers).expect("sent");
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn text(attributes: &[KeyValue], name: &str) -> String {
    let found = attributes.iter().find(|attribute| attribute.key == name);
    let value = found.and_then(|found| found.value.as_ref()?.value.as_ref());
    match value {
        Some(Value::StringValue(text)) => text.clone(),
        Some(Value::IntValue(number)) => number.to_string(),
        Some(Value::BoolValue(is)) => is.to_string(),
        _ => panic!("no {name} in {attributes:?}"),
    }
}

fn start(program: &Program, address: &str, flags: &[&str]) -> Server {
    let address = format!("--distributed-tracing-address={address}");
    let flags = ["--enable-distributed-tracing", &address]
        .into_iter()
        .chain(flags.iter().copied());
    Launch::new(program)
        .flags(flags)
        // Both programs send spans every five seconds otherwise.
        .environment("OTEL_BSP_SCHEDULE_DELAY", "100")
        .start()
}

/// Makes a call of the client's trace.
fn call(server: &Server, path: &str, body: &str) -> HttpReply {
    let header = format!("Grpc-Metadata-Traceparent: 00-{TRACE}-b7ad6b7169203331-01\r\n");
    http_with(server.socket(), "POST", path, &header, body).expect("an answer")
}

/// With `QUORATE_BIN` naming an etcd 3.7, this passes as well.
#[test]
fn the_spans_of_a_call_are_those_of_etcd() {
    let program = need!("traces", programs::quorate());
    let collector = Collector::start();
    let flags = ["--distributed-tracing-instance-id=one"];
    let server = start(&program, &collector.address, &flags);
    // `YQ==` is a, `c2VjcmV0` is secret.
    let put = r#"{"key":"YQ==","value":"c2VjcmV0"}"#;
    assert_eq!(call(&server, "/v3/kv/put", put).status, 200);
    let spans = collector.wait_for(&["etcdserverpb.KV/Put", "put"]);
    let (process, rpc) = &spans["etcdserverpb.KV/Put"];
    assert_eq!(text(process, "service.name"), "etcd");
    assert_eq!(text(process, "service.instance.id"), "one");
    assert_eq!(hex(&rpc.parent_span_id), "b7ad6b7169203331");
    assert_eq!(text(&rpc.attributes, "rpc.method"), "etcdserverpb.KV/Put");
    assert_eq!(text(&rpc.attributes, "rpc.system.name"), "grpc");
    assert_eq!(text(&rpc.attributes, "rpc.response.status_code"), "OK");
    let work = &spans["put"].1;
    assert_eq!(work.parent_span_id, rpc.span_id);
    assert_eq!(text(&work.attributes, "key"), "a");
    for (_, span) in spans.values() {
        assert!(!format!("{span:?}").contains("secret"), "{span:?}");
        assert!(span.start_time_unix_nano <= span.end_time_unix_nano);
    }

    let txn = r#"{"compare":[{"key":"YQ==","target":"VERSION"}],
        "success":[{"requestPut":{"key":"Yg=="}}],"failure":[{"requestRange":{"key":"Yw=="}}]}"#;
    assert_eq!(call(&server, "/v3/kv/txn", txn).status, 200);
    let range = r#"{"key":"YQ==","range_end":"Yg==","limit":3}"#;
    assert_eq!(call(&server, "/v3/kv/range", range).status, 200);
    let spans = collector.wait_for(&["txn", "range"]);
    for (span, attributes) in [
        (
            "txn",
            &[
                ("compare_first_key", "a"),
                ("success_first_key", "b"),
                ("success_first_type", "put"),
                ("success_first_lease", "0"),
                ("compare_len", "1"),
                ("success_len", "1"),
                ("failure_len", "1"),
                ("read_only", "false"),
            ][..],
        ),
        (
            "range",
            &[
                ("range_begin", "a"),
                ("range_end", "b"),
                ("rev", "0"),
                ("limit", "3"),
                ("count_only", "false"),
                ("keys_only", "false"),
            ][..],
        ),
    ] {
        for (name, value) in attributes {
            assert_eq!(text(&spans[span].1.attributes, name), *value, "{name}");
        }
    }
}

#[test]
fn a_slow_call_shows_what_it_waited_for() {
    let program = need!("stages in traces", programs::quorate());
    let collector = Collector::start();
    let server = start(&program, &collector.address, &[]);
    call(&server, "/v3/kv/put", r#"{"key":"YQ=="}"#);
    let spans = collector.wait_for(&["put", "own-disk", "apply"]);
    assert_eq!(spans["own-disk"].1.parent_span_id, spans["put"].1.span_id);
}

#[test]
fn collectors_that_hang_or_are_not_there_hold_up_nobody() {
    let program = need!("broken collectors", programs::quorate());
    let all = ["--distributed-tracing-sampling-rate=1000000"];
    // Connections are accepted by the system, and nothing answers.
    let hanging = TcpListener::bind("127.0.0.1:0").expect("a port");
    let hanging = hanging.local_addr().map(|address| (hanging, address));
    let (_listener, hanging) = hanging.expect("an address");
    let closed = "127.0.0.1:1";
    for address in [&hanging.to_string(), closed] {
        let mut server = start(&program, address, &all);
        let begun = Instant::now();
        for _ in 0..500 {
            assert_eq!(
                call(&server, "/v3/kv/range", r#"{"key":"YQ=="}"#).status,
                200
            );
        }
        assert!(begun.elapsed() < TIMEOUT, "{:?}", begun.elapsed());
        if address == closed {
            let log = server.log();
            let lines = log.matches("cannot send traces; dropping them").count();
            assert_eq!(lines, 1, "once for an outage: {log}");
        }
        let begun = Instant::now();
        server.stop(Signal::TERM).expect("it ends");
        assert!(begun.elapsed() < TIMEOUT / 2, "{:?}", begun.elapsed());
    }
}
