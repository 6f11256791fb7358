//! Answers `etcdserverpb.Lease`, except for keepalives.

use member::Error;
use member::cluster::forward;
use proto::etcdserverpb as pb;
use state::auth::Store;
use state::{Response, quota};

use super::kv::unexpected;
use crate::admission::{self, Cost, admitted};
use crate::call::Call;

/// Grants a lease. For id 0 the server chooses one: a request id, which is unique unless a client
/// has guessed it.
pub(crate) async fn grant(
    call: &Call,
    mut request: pb::LeaseGrantRequest,
) -> Result<pb::LeaseGrantResponse, Error> {
    admission::quota::check(call, quota::LEASE_COST).await?;
    while request.id == 0 {
        request.id = (call.member().ids.next() & i64::MAX as u64) as i64;
    }
    request.ttl = request.ttl.max(call.member().settings().lease_ttl_min_s);
    let request = pb::InternalRaftRequest {
        lease_grant: Some(request),
        ..Default::default()
    };
    match call.response(Cost::Lease, request).await? {
        Response::LeaseGrant(mut response) => {
            call.member().complete(&mut response.header);
            Ok(response)
        }
        other => Err(unexpected(&other)),
    }
}

pub(crate) async fn revoke(
    call: &Call,
    request: pb::LeaseRevokeRequest,
) -> Result<pb::LeaseRevokeResponse, Error> {
    let request = pb::InternalRaftRequest {
        lease_revoke: Some(request),
        ..Default::default()
    };
    match call.response(Cost::Request, request).await? {
        Response::LeaseRevoke(mut response) => {
            call.member().complete(&mut response.header);
            Ok(response)
        }
        other => Err(unexpected(&other)),
    }
}

/// Leases whose keys are checked before other calls of the thread go on.
const CHECKED_AT_ONCE: usize = 256;

/// Returns the remaining time of a lease by the leader's clock. If the lease does not exist, the
/// TTL is -1, and there is no error. Its keys are shown only to users who may read all of them.
pub(crate) async fn time_to_live(
    call: &Call,
    request: pb::LeaseTimeToLiveRequest,
) -> Result<pb::LeaseTimeToLiveResponse, Error> {
    let known = admitted(
        call,
        Cost::Request,
        forward::time_to_live(call.member(), &request),
    )
    .await?;
    let mut response = known.unwrap_or(pb::LeaseTimeToLiveResponse {
        id: request.id,
        ttl: -1,
        ..Default::default()
    });
    let view = call.member().view.load_full();
    call.permit(&view, |auth, user| {
        let mut keys = response.keys.iter();
        keys.try_for_each(|key| auth.may_read(user, key, &[]))
    })?;
    response.header = call.member().header(view.revision());
    Ok(response)
}

/// Lists all leases by ascending id. etcd sorts them by their remaining time, which only the leader
/// knows. The user must be allowed to read the keys of all leases.
pub(crate) async fn leases(
    call: &Call,
    _request: pb::LeaseLeasesRequest,
) -> Result<pb::LeaseLeasesResponse, Error> {
    let view = call.member().view.load_full();
    let all = view.leases().all();
    if view.auth().is_enabled() && call.permit(&view, Store::may_administer).is_err() {
        for some in all.chunks(CHECKED_AT_ONCE) {
            call.permit(&view, |auth, user| {
                let keys = some.iter().flat_map(|(id, _)| view.leases().keys(*id));
                keys.into_iter()
                    .try_for_each(|key| auth.may_read(user, &key, &[]))
            })?;
            tokio::task::yield_now().await;
        }
    }
    let leases = all
        .into_iter()
        .map(|(id, _)| pb::LeaseStatus { id })
        .collect();
    Ok(pb::LeaseLeasesResponse {
        header: call.member().header(view.revision()),
        leases,
    })
}
