//! The promises of `docs/develop/guarantees.md`, through gRPC on three members under faults.
//!
//! The tests block their own thread freely: connections and pending calls run on the runtime's.

mod errors;
mod leases;
mod locks;
mod watches;

use std::time::{Duration, Instant};

use conformance::cluster::disk::{Disk, Frozen};
use conformance::cluster::network::Network;
use conformance::cluster::{Cluster, Parameters, Plan};
use conformance::grpc::{self, Failure, Grpc, block_on};
use prost::Message;
use proto::error::{self, RpcError};
use proto::etcdserverpb as pb;
use proto::methods::Method;
use proto::mvccpb::KeyValue;
use tokio::task::JoinHandle;

const LIMIT: Duration = Duration::from_secs(60);
/// The follower that the faults affect. Member 0 leads at first.
const VICTIM: usize = 2;

fn start(plan: Plan) -> Cluster {
    let cluster = plan.start().unwrap();
    cluster.lead(0).unwrap();
    cluster
}

fn with_network() -> Cluster {
    start(Plan::with(Parameters::plain(3)).network(Network::create().unwrap()))
}

fn with_disks() -> Cluster {
    start(Plan::with(Parameters::plain(3)).disk(Disk::Ext4(256)))
}

async fn connect(cluster: &Cluster, member: usize) -> Grpc {
    Grpc::connect(cluster.address(member)).await.unwrap()
}

/// Starts a call in the background. Aborting the task cancels the call.
fn begin<R: Message + Default + 'static>(
    client: &Grpc,
    method: Method,
    request: impl Message + 'static,
) -> JoinHandle<Result<R, Failure>> {
    let client = client.clone();
    tokio::spawn(async move { client.call(method.info().path, &request).await })
}

/// Makes a call whose response does not matter.
async fn call(client: &Grpc, method: Method, request: impl Message) -> Result<(), Failure> {
    client.call(method.info().path, &request).await
}

async fn until(what: &str, mut is_true: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + LIMIT;
    while !is_true().await {
        assert!(Instant::now() < deadline, "timed out: {what}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// The keys below `name/`, oldest first, by a linearizable read.
async fn keys(client: &Grpc, name: &str) -> Vec<KeyValue> {
    let request = pb::RangeRequest {
        key: format!("{name}/").into(),
        range_end: format!("{name}0").into(),
        ..Default::default()
    };
    let mut response: Option<pb::RangeResponse> = None;
    until("a read", async || {
        response = client.call(grpc::RANGE, &request).await.ok();
        response.is_some()
    })
    .await;

    let mut found = response.unwrap().kvs;
    found.sort_by_key(|pair| pair.create_revision);
    found
}

/// Waits until a member has applied a new write, which follows the proposals that it had queued.
async fn flush(client: &Grpc) {
    until("a write", async || client.put("flush", "").await.is_ok()).await;
}

/// Whether the member rejects writes with this error. The probe has no key, so it never waits.
async fn rejects(client: &Grpc, expected: &RpcError) -> bool {
    let outcome = client.put("", "").await;
    outcome.is_err_and(|why| why.message() == expected.text)
}

/// Isolates the victim, and waits until it has no leader. It then queues its proposals.
async fn isolate(cluster: &Cluster) {
    cluster.network().unwrap().isolate(VICTIM).unwrap();
    let victim = connect(cluster, VICTIM).await.wanting_leader();
    until("no leader", async || {
        rejects(&victim, &error::NO_LEADER).await
    })
    .await;
}

fn heal(cluster: &Cluster) {
    cluster.network().unwrap().heal().unwrap();
}

/// Stalls the victim's disk, and waits until it withdraws from its clients.
async fn stall(cluster: &Cluster) -> Frozen {
    let healthy = connect(cluster, 0).await;
    let victim = connect(cluster, VICTIM).await;
    let frozen = cluster.freeze_disk(VICTIM).unwrap();
    until("the withdrawal", async || {
        flush(&healthy).await;
        rejects(&victim, &error::OUT_OF_SERVICE).await
    })
    .await;
    frozen
}
