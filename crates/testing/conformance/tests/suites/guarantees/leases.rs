//! Leases on members that are starved of CPU.

use super::*;

const TTL_S: i64 = 5;
const DEAD: i64 = 1;
const LIVE: i64 = 2;

/// Longer than the election timeout.
const PAUSE: Duration = Duration::from_millis(1200);
/// The TTL and two pauses end within seven pauses. The rest is for a busy machine.
const PAUSES_MAX: usize = 12;

/// Pauses all members, so that the leader stays. The live owner sends a renewal meanwhile.
async fn renew_during_pause(cluster: &Cluster, size: usize, client: &Grpc, pause: Duration) {
    for member in 0..size {
        cluster.pause(member).unwrap();
    }
    let request = pb::LeaseKeepAliveRequest { id: LIVE };
    let renewal = begin::<pb::LeaseKeepAliveResponse>(client, Method::LeaseKeepAlive, request);
    tokio::time::sleep(pause).await;
    for member in 0..size {
        cluster.resume(member).unwrap();
    }

    assert_eq!(renewal.await.unwrap().unwrap().ttl, TTL_S);
}

async fn starve(cluster: &Cluster, size: usize) {
    let client = connect(cluster, 0).await;
    for id in [DEAD, LIVE] {
        let grant = pb::LeaseGrantRequest { id, ttl: TTL_S };
        call(&client, Method::LeaseGrant, grant).await.unwrap();
        let put = pb::PutRequest {
            lease: id,
            ..grpc::put_request(format!("lock/{id}"), "")
        };
        call(&client, Method::Put, put).await.unwrap();
    }

    let mut pauses = 0;
    while keys(&client, "lock").await.len() == 2 {
        assert!(pauses < PAUSES_MAX, "the dead owner keeps its lock");
        renew_during_pause(cluster, size, &client, PAUSE).await;
        flush(&client).await;
        pauses += 1;
    }

    let beyond_ttl = Duration::from_secs(TTL_S as u64) + PAUSE;
    renew_during_pause(cluster, size, &client, beyond_ttl).await;
    let locks = keys(&client, "lock").await;
    assert_eq!(Vec::from_iter(locks.iter().map(|key| key.lease)), [LIVE]);
}

#[test]
fn a_starved_cluster_ends_the_lease_of_a_dead_owner_and_keeps_that_of_a_live_one() {
    for size in [1, 3] {
        let cluster = start(Plan::with(Parameters::plain(size)));
        block_on(starve(&cluster, size));
    }
}
