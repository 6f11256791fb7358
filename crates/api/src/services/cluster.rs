//! Answers `etcdserverpb.Cluster`: lists and changes the members. The headers have no revision, as
//! in etcd.

use bytes::Bytes;
use member::cluster::changes;
use proto::etcdserverpb as pb;
use state::membership::Member;
use transport::grpc::frame;
use transport::grpc::status::Status;

use crate::call::Call;

/// Lists all members by ascending id.
pub async fn member_list(call: &Call, request: pb::MemberListRequest) -> Result<Bytes, Status> {
    let view = call.shard.view(!request.linearizable).await?;
    Ok(frame::encode(&pb::MemberListResponse {
        header: call.member().header(0),
        members: members(view.members().list()),
    }))
}

pub async fn member_add(call: &Call, request: pb::MemberAddRequest) -> Result<Bytes, Status> {
    let (added, all) = changes::add(call.member(), &request.peer_ur_ls, request.is_learner).await?;
    Ok(frame::encode(&pb::MemberAddResponse {
        header: call.member().header(0),
        member: Some(member(added)),
        members: members(all),
    }))
}

pub async fn member_remove(call: &Call, request: pb::MemberRemoveRequest) -> Result<Bytes, Status> {
    let left = changes::remove(call.member(), request.id).await?;
    Ok(frame::encode(&pb::MemberRemoveResponse {
        header: call.member().header(0),
        members: members(left),
    }))
}

pub async fn member_update(call: &Call, request: pb::MemberUpdateRequest) -> Result<Bytes, Status> {
    let all = changes::update(call.member(), request.id, request.peer_ur_ls).await?;
    Ok(frame::encode(&pb::MemberUpdateResponse {
        header: call.member().header(0),
        members: members(all),
    }))
}

pub async fn member_promote(
    call: &Call,
    request: pb::MemberPromoteRequest,
) -> Result<Bytes, Status> {
    let all = changes::promote(call.member(), request.id, call.metadata.token.as_ref()).await?;
    Ok(frame::encode(&pb::MemberPromoteResponse {
        header: call.member().header(0),
        members: members(all),
    }))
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
