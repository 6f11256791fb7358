//! Writes that are in flight when the leader dies.

use conformance::cluster::{Plan, TIMEOUT, admin};
use conformance::grpc::{self, Failure, Grpc, block_on, code};
use conformance::{programs, wait};
use proto::etcdserverpb as pb;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

const LEADER_FAILURE: &str =
    "etcdserver: request timed out, possibly due to previous leader failure";
/// Below the request timeout of 7 s. The benchmark measures the actual wait.
const WAIT_MAX: Duration = Duration::from_secs(6);
const PUTS: usize = 300;

/// Puts the keys `0..PUTS`, one every 3 ms, without waiting for responses in between.
async fn put_all(members: [SocketAddr; 2]) -> Vec<(Result<(), Failure>, Duration)> {
    let (first, second) = tokio::join!(Grpc::connect(members[0]), Grpc::connect(members[1]));
    let connections = [first, second].map(|connection| connection.expect("a connection"));
    let mut calls = Vec::new();
    for key in 0..PUTS {
        let connection = connections[key % 2].clone();
        let request = pb::PutRequest {
            key: key.to_string().into(),
            ..Default::default()
        };
        calls.push(tokio::spawn(async move {
            let sent = Instant::now();
            (connection.call(grpc::PUT, &request).await, sent.elapsed())
        }));
        tokio::time::sleep(Duration::from_millis(3)).await;
    }
    let mut outcomes = Vec::new();
    for call in calls {
        outcomes.push(call.await.expect("the call does not panic"));
    }
    outcomes
}

/// Kills the leader during puts, and checks their outcomes. Returns how many failed.
fn kill_during_puts() -> usize {
    let plan = Plan::new(&vec![programs::quorate().expect("the program"); 3]);
    let mut cluster = plan.start().expect("a cluster");
    let leader = cluster.leader().expect("a leader");
    let followers = [1, 2].map(|step| cluster.address((leader + step) % 3));
    let revision = || admin::persist(TIMEOUT, || admin::revision(followers[0])).expect("a read");
    let puts = std::thread::spawn(move || block_on(put_all(followers)));
    wait::until(TIMEOUT, "the first puts", || revision() > 10);
    // Forwarded puts collect in the paused leader's sockets, and are lost with it.
    cluster.pause(leader).expect("it runs");
    std::thread::sleep(Duration::from_millis(50));
    cluster.kill(leader);
    let outcomes = puts.join().expect("the puts end");

    cluster.start_again(leader).expect("it returns");
    let stored = admin::keys_at(followers[0], revision()).expect("the keys");
    let versions: BTreeMap<_, _> = stored.into_iter().map(|kv| (kv.key, kv.version)).collect();
    assert!(versions.values().all(|count| *count == 1), "{versions:?}");
    for (key, (result, waited)) in outcomes.iter().enumerate() {
        assert!(*waited < WAIT_MAX, "{key}: {result:?} after {waited:?}");
        match result {
            Ok(()) => assert!(versions.contains_key(key.to_string().as_bytes()), "{key}"),
            Err(error) => assert_eq!(
                (error.code(), error.message()),
                (code::UNAVAILABLE, LEADER_FAILURE)
            ),
        }
    }
    outcomes.iter().filter(|outcome| outcome.0.is_err()).count()
}

#[test]
fn writes_in_flight_get_a_prompt_response_and_are_applied_at_most_once() {
    // On a busy machine, the kill can come after the last put.
    wait::until(TIMEOUT, "a lost put", || kill_during_puts() > 0);
}
