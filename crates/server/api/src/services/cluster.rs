//! Answers `etcdserverpb.Cluster`: lists and changes the members. The headers have no revision, as
//! in etcd.

use member::Error;
use member::cluster::changes;
use proto::etcdserverpb as pb;
use state::membership::Member;

use crate::access;
use crate::admission::{Cost, admitted};
use crate::call::Call;

/// Lists all members by ascending id.
pub(crate) async fn member_list(
    call: &Call,
    request: pb::MemberListRequest,
) -> Result<pb::MemberListResponse, Error> {
    let view = call.view(!request.linearizable).await?;
    Ok(pb::MemberListResponse {
        header: call.member().header(0),
        members: members(view.members().list()),
    })
}

pub(crate) async fn member_add(
    call: &Call,
    request: pb::MemberAddRequest,
) -> Result<pb::MemberAddResponse, Error> {
    let by = access::administrator(call)?;
    let (added, all) = admitted(
        call,
        Cost::Request,
        changes::add(call.member(), &by, &request.peer_ur_ls, request.is_learner),
    )
    .await?;
    Ok(pb::MemberAddResponse {
        header: call.member().header(0),
        member: Some(member(added)),
        members: members(all),
    })
}

pub(crate) async fn member_remove(
    call: &Call,
    request: pb::MemberRemoveRequest,
) -> Result<pb::MemberRemoveResponse, Error> {
    let by = access::administrator(call)?;
    let left = admitted(
        call,
        Cost::Request,
        changes::remove(call.member(), &by, request.id),
    )
    .await?;
    Ok(pb::MemberRemoveResponse {
        header: call.member().header(0),
        members: members(left),
    })
}

pub(crate) async fn member_update(
    call: &Call,
    request: pb::MemberUpdateRequest,
) -> Result<pb::MemberUpdateResponse, Error> {
    let by = access::administrator(call)?;
    let all = admitted(
        call,
        Cost::Request,
        changes::update(call.member(), Some(&by), request.id, request.peer_ur_ls),
    )
    .await?;
    Ok(pb::MemberUpdateResponse {
        header: call.member().header(0),
        members: members(all),
    })
}

pub(crate) async fn member_promote(
    call: &Call,
    request: pb::MemberPromoteRequest,
) -> Result<pb::MemberPromoteResponse, Error> {
    let all = admitted(
        call,
        Cost::Request,
        changes::promote(call.member(), request.id, call.metadata.token.as_ref()),
    )
    .await?;
    Ok(pb::MemberPromoteResponse {
        header: call.member().header(0),
        members: members(all),
    })
}

fn members(list: Vec<Member>) -> Vec<pb::Member> {
    list.into_iter().map(member).collect()
}

fn member(member: Member) -> pb::Member {
    pb::Member {
        id: member.id,
        name: member.name,
        peer_ur_ls: member.peer_urls.unwrap_or_default(),
        client_ur_ls: member.client_urls,
        is_learner: member.is_learner,
    }
}
