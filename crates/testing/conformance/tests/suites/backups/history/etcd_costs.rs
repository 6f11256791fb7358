//! The load of `keys history` on etcd, judged by etcd's counters and by the requests themselves.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use conformance::grpc;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;

use super::super::trial;
use super::*;

const WATCHES: &str = "grpc_server_started_total{grpc_method=\"Watch\",\
                       grpc_service=\"etcdserverpb.Watch\",grpc_type=\"bidi_stream\"}";
const EVENTS: &str = "etcd_debugging_mvcc_events_total";
const RANGES: &str = "etcd_mvcc_range_total";
const SENT_BYTES: &str = "etcd_network_client_grpc_sent_bytes_total";

/// Runs `action`, and returns the growth of each counter too.
fn counted<T, const N: usize>(
    server: &Server,
    names: [&str; N],
    action: impl FnOnce() -> T,
) -> (T, [u64; N]) {
    let read = |name| metric_as::<f64>(server.socket(), name) as u64;
    let before = names.map(read);
    let result = action();
    (
        result,
        std::array::from_fn(|at| read(names[at]) - before[at]),
    )
}

fn write(server: &Server, key: &str, count: usize, bytes: usize) {
    for _ in 0..count {
        admin::put(server.socket(), key, vec![b'v'; bytes]).expect("a put");
    }
}

/// Waits until the status shows a database above the limit for a watch.
pub(super) fn until_large(server: &Server) {
    wait::until(LIMIT, "the commit of the database", || {
        admin::status(server.socket()).is_ok_and(|status| status.db_size_in_use > 4 << 20)
    });
}

#[test]
fn only_the_versions_that_are_shown_are_read() {
    let (repo, server) = (Repository::folder(), trial::etcd());
    write(&server, "a", 80, 100_000);
    until_large(&server);

    let (found, [watches, bytes]) = counted(&server, [WATCHES, SENT_BYTES], || {
        as_json(&repo, &server, "a --limit 1")
    });
    assert_eq!(column(&found, "revision"), json!([81]));
    assert!(found["entries"][0]["changes"][0]["previousValue"].is_string());
    assert_eq!(found["nextRevision"], 80);
    assert_eq!(found["notSearched"], json!([]));
    assert_eq!(watches, 0);
    assert!(bytes < 400_000, "{bytes} bytes");

    admin::compact_all(server.socket()).expect("a compaction");
    write(&server, "a", 50, 100_000);
    until_large(&server);
    let found = as_json(&repo, &server, "a --limit 0");
    assert_eq!(
        column(&found, "revision"),
        (81..=131).rev().collect::<Value>()
    );
    assert_eq!(found["gaps"], json!([{ "first": 2, "last": 80 }]));
    assert_eq!(found["notSearched"], json!([]));
}

#[test]
fn a_quiet_key_needs_no_watch_and_the_rest_is_reported_as_not_searched() {
    let (repo, server) = (Repository::folder(), trial::etcd());
    // The probes miss this short life of the key.
    etcdctl(&repo, &server, "put a 0;del a");
    write(&server, "other", 100, 60_000);
    etcdctl(&repo, &server, "put a 1;put a 2");
    write(&server, "other", 100, 1);
    etcdctl(&repo, &server, "del a");
    write(&server, "other", 100, 1);
    until_large(&server);

    let (found, [watches, ranges]) =
        counted(&server, [WATCHES, RANGES], || as_json(&repo, &server, "a"));
    assert_eq!(column(&found, "revision"), json!([206, 105, 104]));
    let skipped = json!([{ "first": 207, "last": 290 }, { "first": 2, "last": 87 }]);
    assert_eq!(
        (&found["notSearched"], &found["gaps"]),
        (&skipped, &json!([]))
    );
    assert!(found["warnings"].to_string().contains("--scan"));
    assert_eq!(watches, 0);
    assert!(ranges < 100, "{ranges} ranges");

    for args in ["none", "--prefix other"] {
        let text = ok(history(&repo, &server, args));
        assert!(text.starts_with("not searched: revisions 2 to "), "{text}");
        assert!(text.contains("--from") && text.contains("--scan"), "{text}");
        assert!(!text.contains("No changes"), "{text}");
    }

    let found = as_json(&repo, &server, "a --scan");
    assert_eq!(column(&found, "revision"), json!([206, 105, 104, 3, 2]));
    assert_eq!(found["notSearched"], json!([]));
}

#[test]
fn a_watch_of_a_small_database_goes_back_2000_revisions() {
    let (repo, server) = (Repository::folder(), trial::etcd());
    std::thread::scope(|scope| {
        for _ in 0..30 {
            scope.spawn(|| write(&server, "a/1", 70, 1));
        }
    });

    let (found, [events]) = counted(&server, [EVENTS], || {
        as_json(&repo, &server, "--prefix a/ --limit 0")
    });
    assert_eq!(found["notSearched"], json!([{ "first": 2, "last": 101 }]));
    assert_eq!(events, 2_000);
}

/// Relays connections, and keeps all that the clients send.
fn recording_link(upstream: SocketAddr) -> (SocketAddr, Arc<Mutex<Vec<u8>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("a port");
    let recorded = Arc::<Mutex<Vec<u8>>>::default();
    let shared = recorded.clone();
    std::thread::spawn(move || -> io::Result<()> {
        loop {
            let mut client = listener.accept()?.0;
            let mut member = TcpStream::connect(upstream)?;
            let (mut from, mut to) = (member.try_clone()?, client.try_clone()?);
            std::thread::spawn(move || io::copy(&mut from, &mut to));

            let shared = shared.clone();
            std::thread::spawn(move || {
                let mut buffer = [0; 4_096];
                while let Ok(length @ 1..) = client.read(&mut buffer) {
                    shared.lock().expect("no panic").extend(&buffer[..length]);
                    member.write_all(&buffer[..length])?;
                }
                member.shutdown(Shutdown::Both)
            });
        }
    });
    (address, recorded)
}

/// Searches the prefix `a/`, and returns whether its one watch has asked for fragments.
#[track_caller]
fn asks_for_fragments(repo: &Repository, server: &Server, flags: &str) -> bool {
    let (link, recorded) = recording_link(server.socket());
    let line = format!("quorate keys history --endpoints {link} --prefix a/ -n 1 {flags}");
    let text = ok(shell(repo, server, &line));
    assert!(text.contains("and 2000 more keys"), "{text}");

    let recorded = recorded.lock().expect("no panic");
    let has_request = |fragment| {
        let request = prost::Message::encode_length_delimited_to_vec(&pb::WatchCreateRequest {
            key: "a/".into(),
            range_end: "a0".into(),
            start_revision: 2,
            prev_kv: true,
            fragment,
            ..Default::default()
        });
        recorded.windows(request.len()).any(|part| part == request)
    };
    assert_ne!(has_request(true), has_request(false));
    has_request(true)
}

/// Writes 3,000 keys with 6 MB below `a/`, and deletes them in revision 32.
fn delete_a_folder(repo: &Repository, server: &Server) {
    for batch in 0..30 {
        let put = |number| grpc::put_request(format!("a/{batch}/{number}"), vec![b'v'; 2_000]);
        let puts = (0..100).map(|number| Some(Request::RequestPut(put(number))));
        let request = pb::TxnRequest {
            success: puts.map(|request| pb::RequestOp { request }).collect(),
            ..Default::default()
        };
        admin::call::<_, ()>(server.socket(), grpc::TXN, &request).expect("a transaction");
    }
    etcdctl(repo, server, "del --prefix a/");
}

#[test]
fn a_deleted_prefix_is_found_with_ranges_and_etcd_is_never_asked_for_fragments() {
    let (repo, server) = (Repository::folder(), trial::etcd());
    delete_a_folder(&repo, &server);
    until_large(&server);

    let (found, [watches, bytes]) = counted(&server, [WATCHES, SENT_BYTES], || {
        as_json(&repo, &server, "--prefix a/ --limit 1")
    });
    assert_eq!(column(&found, "revision"), json!([32]));
    assert_eq!(column(&found, "omittedChanges"), json!([2_000]));
    let undo = found["entries"][0]["undo"].as_str().expect("a command");
    assert!(undo.contains("--prefix a/ --revision 31"), "{undo}");
    assert_eq!(watches, 0);
    assert!(bytes < 3_000_000, "{bytes} bytes");

    assert!(!asks_for_fragments(&repo, &server, "--scan"));
}

#[test]
fn quorate_is_recognized_by_a_user_who_may_only_read_the_keys() {
    let repo = Repository::folder();
    let server = start(repo.launch());
    delete_a_folder(&repo, &server);
    until_large(&server);
    enable_auth(&repo, &server);
    assert!(asks_for_fragments(&repo, &server, "--user app:secret"));
}
