//! Graceful shutdown of cluster members: its duration, and the latency that clients see.

use conformance::cluster::Cluster;
use conformance::grpc::{self, Failure, Grpc};
use conformance::suite::note;
use conformance::{need, programs};
use proto::etcdserverpb as pb;
use rustix::process::Signal;
use std::time::{Duration, Instant};

const SUITE: &str = "shutdown";

/// Puts a key. Returns the response and the latency.
async fn put(member: &Grpc) -> (Result<pb::PutResponse, Failure>, Duration) {
    let begun = Instant::now();
    let outcome = member.put("k", "v").await;
    (outcome, begun.elapsed())
}

#[test]
fn a_leader_that_stops_hands_over_and_nobody_fails_or_waits_long() {
    let program = need!(SUITE, programs::quorate());
    let mut cluster = Cluster::unstarted(&program, 3);
    cluster.bootstrap(&[]);
    let mut longest = Duration::ZERO;
    for _ in 0..3 {
        let leader = cluster.leader().expect("a leader");
        let writer = cluster.members[(leader + 1) % 3].socket();
        let writing = std::thread::spawn(move || {
            grpc::block_on(async {
                let member = Grpc::connect(writer).await.expect("a connection");
                let until = Instant::now() + Duration::from_secs(2);
                let mut longest = Duration::ZERO;
                while Instant::now() < until {
                    let (outcome, took) = put(&member).await;
                    outcome.expect("no put fails");
                    longest = longest.max(took);
                }
                longest
            })
        });
        std::thread::sleep(Duration::from_millis(500));
        cluster.signal(leader, Signal::TERM).expect("running");
        assert_eq!(cluster.wait_end(leader).expect("an exit"), 128 + 15);
        cluster.wait_log(leader, "leadership transfer finished");
        longest = longest.max(writing.join().expect("the writer"));
        cluster.start_with(leader, &[]);
        cluster.wait_ready(leader).expect("ready");
    }
    note(&format!(
        "{SUITE}: the longest put while a leader stops took {longest:?}"
    ));
    // Without a leadership transfer, a write would stall for at least an election timeout.
    assert!(longest < Duration::from_millis(800), "{longest:?}");
}

/// A stopping etcd leader waits seven seconds if its successor has also stopped.
#[test]
fn members_that_are_stopped_together_end_at_once() {
    let program = need!(SUITE, programs::quorate());
    let mut cluster = Cluster::unstarted(&program, 3);
    cluster.bootstrap(&[]);
    let begun = Instant::now();
    for member in 0..3 {
        cluster.signal(member, Signal::TERM).expect("running");
    }
    for member in 0..3 {
        assert_eq!(cluster.wait_end(member).expect("an exit"), 128 + 15);
    }
    let took = begun.elapsed();
    assert!(took < Duration::from_secs(4), "{took:?}");
}
