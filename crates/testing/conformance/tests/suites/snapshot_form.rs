//! A leader sends etcd's file format until a request has shown it that the receiver is Quorate.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};

use conformance::cluster::{Cluster, TIMEOUT, admin};
use conformance::server::free_ports;
use conformance::{need, programs, wait};
use serde_json::Value;

/// The header by which a member shows that it is Quorate.
const HEADER: &[u8] = b"x-quorate-snapshots";

/// Forwards connections to `port`, and makes [`HEADER`] unrecognizable in their requests.
fn forward(listener: &TcpListener, port: u16) {
    let copy = |mut from: TcpStream, mut to: TcpStream, is_request: bool| {
        std::thread::spawn(move || {
            let mut buffer = [0; 20_000];
            while let Ok(bytes @ 1..) = from.read(&mut buffer) {
                let mut windows = buffer[..bytes].windows(HEADER.len());
                let found = windows.position(|name| name.eq_ignore_ascii_case(HEADER));
                if let Some(at) = found.filter(|_| is_request) {
                    buffer[at] = b'y';
                }
                if to.write_all(&buffer[..bytes]).is_err() {
                    break;
                }
            }
            let _ = to.shutdown(Shutdown::Both);
        });
    };
    for near in listener.incoming().flatten() {
        if let Ok(far) = TcpStream::connect(("127.0.0.1", port)) {
            let clone = |stream: &TcpStream| stream.try_clone().expect("a socket");
            copy(clone(&near), clone(&far), true);
            copy(far, near, false);
        }
    }
}

/// Without the ID, a recovery from this member could not stop the cluster that it replaces.
#[test]
fn a_snapshot_file_from_quorate_keeps_its_lineage_id() {
    let program = need!("snapshot forms", programs::quorate());
    let mut cluster = Cluster::unstarted(&program, 1);
    cluster.bootstrap(&[]);
    for _ in 0..20 {
        admin::put(cluster.address(0), "key", Vec::new()).expect("a put");
    }
    cluster.stop(0).expect("an exit");

    let [port] = free_ports();
    let listener = TcpListener::bind(("127.0.0.1", cluster[0].peer)).expect("the peer port");
    std::thread::spawn(move || forward(&listener, port));
    let listen = format!("--listen-peer-urls=http://127.0.0.1:{port}");
    cluster.start_with(0, &[&listen, "--snapshot-catchup-entries=1"]);
    cluster.wait_ready(0).expect("it serves");
    let joined = cluster.add(&program, true, 0).expect("a learner");

    let received = cluster.wait_log(joined, "received and saved database snapshot");
    let received: Value = serde_json::from_str(&received).expect("JSON");
    let bytes = received["incoming-snapshot-size-bytes"].as_u64();
    assert_eq!(bytes.map(|it| it % 4096), Some(0), "a file has whole pages");

    let lineage_id = |member| {
        let marker = cluster.data_dir(member).join("member/last-known");
        wait::for_answer(TIMEOUT, "a lineage ID", || {
            let text = std::fs::read_to_string(&marker).ok()?;
            serde_json::from_str::<Value>(text.strip_prefix("1 ")?).ok()?["history_id"].as_u64()
        })
    };
    assert_eq!(lineage_id(joined), lineage_id(0));
    let log = cluster.log(joined);
    assert!(!log.contains("recorded the cluster's lineage ID"), "{log}");
}
