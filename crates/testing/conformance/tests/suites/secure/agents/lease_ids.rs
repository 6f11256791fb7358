//! A host does not get the ID of an ended lease again.

use std::collections::BTreeSet;

use conformance::grpc::{self, Grpc};
use futures_util::future::join_all;
use proto::etcdserverpb as pb;

use super::ownership::{connect, grant, hosts};
use super::*;

/// Grants and revokes leases, through each of the members in turn. Returns their IDs.
async fn ended_leases<'a>(members: impl Iterator<Item = &'a Grpc>) -> Vec<i64> {
    let mut ids = Vec::new();
    for member in members {
        let id = grant(member).await.expect("a lease");
        let request = pb::LeaseRevokeRequest { id };
        let revoked = member.call::<_, pb::LeaseRevokeResponse>(grpc::LEASE_REVOKE, &request);
        revoked.await.expect("a revocation");
        ids.push(id);
    }
    ids
}

#[test]
fn no_id_returns_through_other_members_after_a_restart_or_in_a_race() {
    let plan = Plan::with(Parameters::managed(3));
    let mut cluster = plan.start().expect("a cluster");
    let [host] = hosts(&cluster[0], ["host"]);
    let connect_all = async |members: &[Member]| {
        join_all(members.iter().map(|member| connect(&host, member))).await
    };

    let mut ids = grpc::block_on(async {
        let members = connect_all(&cluster.members).await;
        ended_leases(members.iter().cycle().take(300)).await
    });

    cluster.stop(0).expect("a stop");
    cluster.start_again(0).expect("a start");
    grpc::block_on(async {
        let members = connect_all(&cluster.members).await;
        ids.extend(ended_leases(members.iter().cycle().take(60)).await);
        let racing = (members.iter().cycle().take(6))
            .map(|member| ended_leases(std::iter::repeat_n(member, 120)));
        ids.extend(join_all(racing).await.concat());
    });

    let mut seen = BTreeSet::new();
    for id in ids {
        assert!(seen.insert(id), "{id:x} returns after {}", seen.len());
    }
}
