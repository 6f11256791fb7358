//! The server's locks and elections. Each test runs both, with the leases 1 to 3 as contenders.

use proto::v3electionpb::{CampaignRequest, LeaderRequest, LeaderResponse};
use proto::v3lockpb::{LockRequest, UnlockRequest};

use super::*;

const LOCK: &str = "lock";
const ELECTION: &str = "election";

/// A `Lock` call and a `Campaign` call with one lease.
struct Contender([JoinHandle<Result<(), Failure>>; 2]);

impl Contender {
    fn begin(client: &Grpc, lease: i64) -> Contender {
        let lock = LockRequest {
            name: LOCK.into(),
            lease,
        };
        let campaign = CampaignRequest {
            name: ELECTION.into(),
            lease,
            value: "value".into(),
        };
        Contender([
            begin(client, Method::Lock, lock),
            begin(client, Method::Campaign, campaign),
        ])
    }

    fn is_waiting(&self) -> bool {
        !self.0.iter().any(JoinHandle::is_finished)
    }

    async fn acquires(self) {
        for call in self.0 {
            call.await.unwrap().unwrap();
        }
    }

    async fn cancel(self) {
        for call in self.0 {
            call.abort();
            assert!(call.await.unwrap_err().is_cancelled());
        }
    }
}

/// Waits until both queues consist of these leases.
async fn until_queued(client: &Grpc, leases: &[i64]) {
    for name in [LOCK, ELECTION] {
        until(&format!("{name} has {leases:?}"), async || {
            let queue = keys(client, name).await;
            queue.iter().map(|pair| &pair.lease).eq(leases)
        })
        .await;
    }
}

async fn release(client: &Grpc, lease: i64) {
    for name in [LOCK, ELECTION] {
        let key = format!("{name}/{lease:x}").into();
        call(client, Method::Unlock, UnlockRequest { key })
            .await
            .unwrap();
    }
}

/// Lets lease 1 acquire, and returns clients of member 0 and of the victim.
async fn held(cluster: &Cluster) -> (Grpc, Grpc) {
    let healthy = connect(cluster, 0).await;
    for id in 1..=3 {
        let grant = pb::LeaseGrantRequest { id, ttl: 600 };
        call(&healthy, Method::LeaseGrant, grant).await.unwrap();
    }
    Contender::begin(&healthy, 1).acquires().await;
    (healthy, connect(cluster, VICTIM).await)
}

/// Queues a lease behind all lower ones.
async fn enqueue(client: &Grpc, lease: i64) -> Contender {
    let contender = Contender::begin(client, lease);
    until_queued(client, &Vec::from_iter(1..=lease)).await;
    flush(client).await;
    contender
}

#[test]
fn a_delayed_cleanup_does_not_release_the_lock_of_a_retry() {
    let cluster = with_network();
    block_on(async {
        let (healthy, victim) = held(&cluster).await;
        let retried = enqueue(&victim, 2).await;
        let abandoned = enqueue(&victim, 3).await;

        isolate(&cluster).await;
        retried.cancel().await;
        abandoned.cancel().await;
        release(&healthy, 1).await;
        Contender::begin(&healthy, 2).acquires().await;

        // The deletion of the third contender's keys shows that the cleanups have arrived.
        heal(&cluster);
        until_queued(&healthy, &[2]).await;
        flush(&victim).await;
        let next = Contender::begin(&victim, 3);
        until_queued(&healthy, &[2, 3]).await;
        assert!(next.is_waiting());
        assert_eq!(keys(&healthy, ELECTION).await[0].value, "value");

        release(&healthy, 2).await;
        next.acquires().await;
    });
}

#[test]
fn cleanups_outlast_a_partition_and_spare_an_earlier_call_that_has_acquired() {
    let cluster = with_network();
    block_on(async {
        let (healthy, victim) = held(&cluster).await;
        let first = enqueue(&healthy, 2).await;
        let duplicate = Contender::begin(&victim, 2);
        for name in [LOCK, ELECTION] {
            until("the rewrite", async || {
                keys(&victim, name).await[1].version == 2
            })
            .await;
        }
        let abandoned = enqueue(&victim, 3).await;

        isolate(&cluster).await;
        duplicate.cancel().await;
        abandoned.cancel().await;
        release(&healthy, 1).await;
        first.acquires().await;

        // When this write has timed out, so has the first attempt of each cleanup.
        victim.put("late", "").await.unwrap_err();
        heal(&cluster);
        until_queued(&healthy, &[2]).await;
        flush(&victim).await;
        until_queued(&healthy, &[2]).await;
    });
}

#[test]
fn contenders_keep_their_order_when_the_leader_crashes() {
    let mut cluster = start(Plan::with(Parameters::plain(3)));
    block_on(async {
        let (_, follower) = held(&cluster).await;
        let second = enqueue(&connect(&cluster, 1).await, 2).await;
        let third = enqueue(&follower, 3).await;

        cluster.kill(0);
        flush(&follower).await;
        assert!(second.is_waiting() && third.is_waiting());

        release(&follower, 1).await;
        second.acquires().await;
        assert!(third.is_waiting());
        release(&follower, 2).await;
        third.acquires().await;
    });
}

#[test]
fn a_waiter_outlasts_a_stalled_disk_and_an_observer_gets_an_error() {
    let cluster = with_disks();
    block_on(async {
        let (healthy, victim) = held(&cluster).await;
        let patient = enqueue(&victim, 2).await;
        let abandoned = enqueue(&victim, 3).await;
        let mut observer = victim.open(Method::Observe.info().path).await.unwrap();
        let name = ELECTION.into();
        observer.send(&LeaderRequest { name }).await.unwrap();
        observer.close_sending().unwrap();
        observer.next::<LeaderResponse>().await.unwrap().unwrap();

        let frozen = stall(&cluster).await;
        let end = observer.next::<LeaderResponse>().await.unwrap_err();
        assert_eq!(end.message(), error::OUT_OF_SERVICE.text);
        abandoned.cancel().await;
        release(&healthy, 1).await;
        until_queued(&healthy, &[2]).await;
        assert!(patient.is_waiting());

        drop(frozen);
        patient.acquires().await;
        until_queued(&healthy, &[2]).await;
    });
}
