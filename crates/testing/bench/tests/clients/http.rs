//! Tests the loads over HTTP/1.1 and the long polls of the v2 API against a server built on hyper: real sockets on a
//! free port, small sizes.

use bench::engine::Target;
use bench::load::keys::{KEY_BYTES_MIN, Keyspace};
use bench::polls::{Polls, watchers};
use bench::workload::{self, Options, Workload};
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::broadcast;

/// The keys of a server, and its watchers, which all wait for the next set of any key.
struct Store {
    keys: Mutex<BTreeMap<String, String>>,
    sets: broadcast::Sender<String>,
}

/// Starts a server and returns its address. It runs until the test's process ends.
fn server() -> (String, Arc<Store>) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    listener.set_nonblocking(true).unwrap();
    let store = Arc::new(Store {
        keys: Mutex::default(),
        sets: broadcast::Sender::new(16),
    });
    let served = store.clone();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(async move {
            let listener = tokio::net::TcpListener::from_std(listener).unwrap();
            loop {
                let (socket, _) = listener.accept().await.unwrap();
                let store = served.clone();
                let service = service_fn(move |request| answer(store.clone(), request));
                let http = hyper::server::conn::http1::Builder::new();
                tokio::spawn(http.serve_connection(TokioIo::new(socket), service));
            }
        });
    });
    (address, store)
}

async fn answer(store: Arc<Store>, request: Request<Incoming>) -> Result<Response<Full<Bytes>>, !> {
    let (path, query) = (request.uri().path().to_owned(), request.uri().query());
    let (status, body) = if path == "/v2/stats/store" {
        let watchers = store.sets.receiver_count();
        (200, format!("{{\"getsFail\":0,\"watchers\":{watchers}}}"))
    } else if query == Some("wait=true") {
        let mut sets = store.sets.subscribe();
        (
            200,
            format!("{{\"value\":\"{}\"}}", sets.recv().await.unwrap()),
        )
    } else if request.method() == Method::POST {
        let body = request.into_body().collect().await.unwrap().to_bytes();
        let body: BTreeMap<String, String> = serde_json::from_slice(&body).unwrap();
        let mut keys = store.keys.lock().unwrap();
        let found = match body.get("value") {
            Some(value) => {
                assert_eq!(path, "/v3/kv/put");
                keys.insert(body["key"].clone(), value.clone());
                None
            }
            None => {
                assert_eq!(path, "/v3/kv/range");
                keys.get(&body["key"])
            }
        };
        (200, format!("{{{}}}", found.cloned().unwrap_or_default()))
    } else if request.method() == Method::PUT {
        let form = "application/x-www-form-urlencoded";
        assert_eq!(request.headers()["content-type"], form);
        let body = request.into_body().collect().await.unwrap().to_bytes();
        let body = String::from_utf8(body.to_vec()).unwrap();
        let value = body.strip_prefix("value=").unwrap().to_owned();
        let _ = store.sets.send(value.clone());
        store.keys.lock().unwrap().insert(path, value);
        (201, "{}".to_owned())
    } else {
        match store.keys.lock().unwrap().get(&path) {
            Some(value) => (200, value.clone()),
            None => (404, "Key not found".to_owned()),
        }
    };
    let answer = Response::builder().status(status);
    Ok(answer.body(Full::new(Bytes::from(body))).unwrap())
}

fn options(address: &str, keys: u64) -> Options {
    Options {
        target: Target {
            endpoints: vec![address.to_owned()],
            token: None,
        },
        clients: 5,
        connections: 1,
        threads: 2,
        rate: None,
        warmup: Duration::ZERO,
        measure: Duration::from_millis(200),
        keys: Keyspace {
            count: keys,
            key_bytes: KEY_BYTES_MIN,
        },
        value_bytes: 100,
        content: bench::load::keys::Content::Random,
        seed: 1,
        pids: Vec::new(),
        fill: false,
        user: None,
    }
}

#[test]
fn every_key_is_set_once_and_then_found() {
    let (address, store) = server();
    workload::fill_v2(&options(&address, 1_500)).unwrap();
    let keys = store.keys.lock().unwrap().clone();
    assert_eq!(keys.len(), 1_500);
    assert!(keys.contains_key("/v2/keys/bench/00000001/499"));
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    assert!(
        keys.values()
            .all(|v| v.len() == 100 && v.chars().all(plain))
    );

    let report = workload::run(Workload::V2Get, &options(&address, 1_500)).unwrap();
    assert!(report.succeeded(), "{report:?}");
    assert_eq!(report.connections, 5);
    assert_eq!(report.bytes_per_s, report.ops_per_s * 100.0);
    let report = workload::run(Workload::V2Set, &options(&address, 1_500)).unwrap();
    assert!(report.succeeded(), "{report:?}");
    assert_eq!(store.keys.lock().unwrap().len(), 1_500);
}

#[test]
fn keys_and_values_are_sent_as_json() {
    let (address, store) = server();
    let report = workload::run(Workload::JsonPut, &options(&address, 3)).unwrap();
    assert!(report.succeeded(), "{report:?}");
    // "/bench/00000000/002" and 100 bytes in base64.
    let value = store.keys.lock().unwrap()["L2JlbmNoLzAwMDAwMDAwLzAwMg=="].clone();
    assert_eq!(value.len(), 136);
    let report = workload::run(Workload::JsonRange, &options(&address, 3)).unwrap();
    assert!(report.succeeded(), "{report:?}");
    assert_eq!(report.bytes_per_s, report.ops_per_s * 138.0);
}

#[test]
fn a_get_of_a_missing_key_is_an_error_with_the_answer() {
    let (address, _) = server();
    let report = workload::run(Workload::JsonRange, &options(&address, 9)).unwrap();
    assert_eq!(report.ops, 0);
    assert!(report.errors["wrong answer"].count > 0);
    let report = workload::run(Workload::V2Get, &options(&address, 9)).unwrap();
    assert_eq!(report.ops, 0);
    assert_eq!(report.errors["HTTP 404"].example, "Key not found");
}

#[test]
fn one_set_answers_all_long_polls_and_none_may_end_before() {
    // Each poll takes two file descriptors, and the whole process may have only 256.
    let (address, store) = server();
    let polls = Polls::open(&address, &address, 10).unwrap();
    assert_eq!(watchers(&address).unwrap(), 10);
    polls.answer().unwrap();
    assert_eq!(watchers(&address).unwrap(), 0);

    let polls = Polls::open(&address, &address, 10).unwrap();
    store.sets.send("early".into()).unwrap();
    while watchers(&address).unwrap() > 0 {
        std::thread::sleep(Duration::from_millis(10));
    }
    let error = polls.answer().unwrap_err().to_string();
    assert!(
        error.starts_with("0 of 10 long polls still waited"),
        "{error}"
    );
}
