//! A follower catches up although clients write more during its snapshot than the leader's log in
//! memory holds.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use conformance::cluster::{Cluster, TIMEOUT, admin};
use conformance::server::free_ports;
use conformance::{need, programs, values};

const SUITE: &str = "an outpaced follower";
const BEGUN: &str = "receiving database snapshot";
const RECEIVED: &str = "received and saved database snapshot";

/// Forwards connections to `port`, at 1 MB/s each while `is_slow` is set.
fn forward(listener: &TcpListener, port: u16, is_slow: &Arc<AtomicBool>) {
    let copy = |mut from: TcpStream, mut to: TcpStream, is_slow: Arc<AtomicBool>| {
        std::thread::spawn(move || {
            let mut buffer = [0; 20_000];
            while let Ok(bytes @ 1..) = from.read(&mut buffer)
                && to.write_all(&buffer[..bytes]).is_ok()
            {
                if is_slow.load(Ordering::Relaxed) {
                    std::thread::sleep(Duration::from_micros(bytes as u64));
                }
            }
            let _ = to.shutdown(Shutdown::Both);
        });
    };
    for near in listener.incoming().flatten() {
        if let Ok(far) = TcpStream::connect(("127.0.0.1", port)) {
            let clone = |stream: &TcpStream| stream.try_clone().expect("a socket");
            copy(clone(&near), clone(&far), is_slow.clone());
            copy(far, near, is_slow.clone());
        }
    }
}

#[test]
#[ignore = "writes 110 MiB, which is slow"]
fn the_leader_sends_the_entries_after_a_slow_snapshot_from_its_wal() {
    let program = need!(SUITE, programs::quorate());
    let mut cluster = Cluster::unstarted(&program, 3);
    // With this limit, a leader keeps 32 MiB of entries in memory.
    cluster.bootstrap(&["--memory-limit=256MiB", "--election-timeout=5000"]);
    cluster.lead(0).expect("a leader");
    cluster.stop(2).expect("an exit");
    let leader = cluster.address(0);
    let write = |numbers: std::ops::Range<u64>| {
        for number in numbers {
            let put = || admin::put(leader, "key", values::noise(number, 1 << 20));
            admin::persist(TIMEOUT, put).expect("a put");
        }
    };
    write(0..40);

    let [port] = free_ports();
    let is_slow = Arc::new(AtomicBool::new(true));
    let listener = TcpListener::bind(("127.0.0.1", cluster[2].peer)).expect("the peer port");
    let shared = is_slow.clone();
    std::thread::spawn(move || forward(&listener, port, &shared));
    let listen = format!("--listen-peer-urls=http://127.0.0.1:{port}");
    cluster.start_with(2, &[&listen, "--election-timeout=5000"]);
    cluster.wait_log(2, BEGUN);
    write(40..110);
    assert!(!cluster.log(2).contains(RECEIVED), "the writes were slower");

    is_slow.store(false, Ordering::Relaxed);
    cluster.wait_ready(2).expect("it serves");
    cluster.compare_hashes(&[0, 2]).expect("the same data");
    let log = cluster.log(2);
    assert_eq!(log.matches(RECEIVED).count(), 1, "{log}");
}
