//! Answers `etcdserverpb.Lease`, except for keepalives.

use std::sync::Arc;

use bytes::Bytes;
use member::Error;
use member::cluster::forward;
use prost::Message as _;
use proto::etcdserverpb as pb;
use state::auth::Store;
use state::{Response, quota};

use super::kv::unexpected;
use super::paged::{self, PAGE_BYTES};
use crate::admission::{self, Cost, admitted};
use crate::call::Call;
use crate::message;
use crate::restriction::Host;

/// Grants a lease. For id 0 the server chooses one: a request id, which is unique unless a client
/// has guessed it. A host gets one that shows its owner.
pub(crate) async fn grant(
    call: &Call,
    mut request: pb::LeaseGrantRequest,
) -> Result<pb::LeaseGrantResponse, Error> {
    admission::quota::check(call, quota::LEASE_COST).await?;

    while request.id == 0 && Host::of(call).is_none() {
        request.id = call.member().next_lease_id();
    }
    request.ttl = request.ttl.max(call.shard.settings.lease_ttl_min_s);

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

/// Number of leases whose keys are checked before yielding to the thread's other calls.
const CHECKED_AT_ONCE: usize = 256;

/// Maximum encoded size of a lease in a list.
const LISTED_BYTES: usize = 13;

/// Returns the remaining time of a lease by the leader's clock. If the lease does not exist, the
/// TTL is -1, and there is no error. Its keys are shown only to users who may read all of them.
pub(crate) async fn time_to_live(
    call: &Call,
    request: pb::LeaseTimeToLiveRequest,
) -> Result<message::Response, Error> {
    let id = request.id;
    // The keys are read here, because the leader would send them all at once.
    let time = pb::LeaseTimeToLiveRequest { id, keys: false };
    let known = admitted(
        call,
        Cost::Request,
        forward::time_to_live(call.member(), &time),
    )
    .await?;
    let has_keys = request.keys && known.is_some();
    let mut head = known.unwrap_or(pb::LeaseTimeToLiveResponse {
        id,
        ttl: -1,
        ..Default::default()
    });

    // A follower needs a read barrier before it lists the keys.
    let is_current = !has_keys || call.member().raft.get().is_leader;
    let view = Arc::clone(&*call.view(is_current).await?);
    let leases = if has_keys {
        view.leases().clone()
    } else {
        Default::default()
    };
    call.permit(&view, |auth, user| {
        leases
            .attached(id)
            .try_for_each(|key| auth.may_read(user, &key, &[]))
    })?;

    head.header = call.member().header(view.revision());
    drop(view);

    paged::answer(call, &head, Vec::new(), move |first: Vec<u8>| {
        let mut page = pb::LeaseTimeToLiveResponse::default();
        let mut bytes = 0;
        let mut keys = leases.attached_from(id, &first);
        while bytes < PAGE_BYTES
            && let Some(key) = keys.next()
        {
            bytes += size_of::<Bytes>() + key.len();
            page.keys.push(key.into());
        }
        (page.encode_to_vec(), keys.next())
    })
    .await
}

/// Lists all leases by ascending id. etcd sorts them by their remaining time, which only the leader
/// knows. The user must be allowed to read the keys of all leases.
pub(crate) async fn leases(
    call: &Call,
    _request: pb::LeaseLeasesRequest,
) -> Result<message::Response, Error> {
    let view = call.member().view.load_full();
    let leases = view.leases().clone();

    if view.auth().is_enabled() && call.permit(&view, Store::may_administer).is_err() {
        let mut all = leases.all().peekable();
        while all.peek().is_some() {
            call.permit(&view, |auth, user| {
                let some = all.by_ref().take(CHECKED_AT_ONCE);
                let mut keys = some.flat_map(|(id, _)| leases.attached(id));
                keys.try_for_each(|key| auth.may_read(user, &key, &[]))
            })?;
            tokio::task::yield_now().await;
        }
    }

    let head = pb::LeaseLeasesResponse {
        header: call.member().header(view.revision()),
        leases: Vec::new(),
    };
    drop(view);

    paged::answer(call, &head, 0, move |first| {
        let mut ids = leases.all_from(first).map(|(id, _)| id);
        let some = ids.by_ref().take(PAGE_BYTES / LISTED_BYTES);
        let page = pb::LeaseLeasesResponse {
            header: None,
            leases: some.map(|id| pb::LeaseStatus { id }).collect(),
        };
        (page.encode_to_vec(), ids.next())
    })
    .await
}
