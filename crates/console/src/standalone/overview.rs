//! The state of all members, for `quorate console`. A member of Quorate knows it; those of etcd are asked
//! one by one.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use client::{Endpoint, Options, Relay};
use futures_util::future::join_all;
use proto::error::{self, Code};
use proto::etcdserverpb as pb;
use proto::methods::Method;
use serde_json::{Value, json};
use transport::grpc::frame;
use transport::grpc::status::Status;

use super::cluster::Visitor;

const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn overview(visitor: &Visitor) -> Result<Value, Status> {
    let members = members(visitor).await?;
    let path = format!("{}overview", crate::API);
    if let Ok(answer) = visitor.http(&http::Method::GET, &path, Bytes::new()).await
        && let Ok(overview) = serde_json::from_slice::<Value>(answer.body())
        && overview["members"].is_array()
    {
        return Ok(overview);
    }
    let statuses = join_all(members.iter().map(|member| status(visitor, member))).await;
    let mut alarms = Vec::new();
    let rows = members.iter().zip(statuses).map(|(member, status)| {
        let errors = status.iter().flat_map(|status| &status.errors);
        alarms.extend(errors.filter_map(|text| alarm(text)));
        json!({
            "id": format!("{:x}", member.id),
            "name": member.name,
            "peerURLs": member.peer_ur_ls,
            "clientURLs": member.client_ur_ls,
            "isLearner": member.is_learner,
            "report": status.as_ref().ok().map(report),
            "error": status.err().map(|why| why.message),
        })
    });
    let rows: Vec<_> = rows.collect();
    alarms.sort();
    alarms.dedup();
    let alarm = |(id, kind)| json!({ "member": format!("{id:x}"), "kind": kind });
    Ok(json!({ "members": rows, "alarms": alarms.into_iter().map(alarm).collect::<Vec<_>>() }))
}

/// Only the leader takes this call.
pub(super) async fn move_leader(visitor: &Visitor, request: &[u8]) -> Result<Bytes, Status> {
    for member in members(visitor).await? {
        if status(visitor, &member)
            .await
            .is_ok_and(|status| status.leader == member.id)
        {
            let leader = relay(visitor, &member)?;
            return visitor.unary(&leader, Method::MoveLeader, request).await;
        }
    }
    Err(Status::from(&error::NO_LEADER))
}

async fn members(visitor: &Visitor) -> Result<Vec<pb::Member>, Status> {
    let list: pb::MemberListResponse = visitor.call(Method::MemberList, &()).await?;
    let is_listed = |urls: &Vec<String>| {
        list.members
            .iter()
            .any(|member| member.client_ur_ls == *urls)
    };
    visitor
        .cluster
        .members
        .borrow_mut()
        .retain(|urls, _| is_listed(urls));
    Ok(list.members)
}

fn relay(visitor: &Visitor, member: &pb::Member) -> Result<Rc<Relay>, Status> {
    let (cluster, urls) = (&visitor.cluster, &member.client_ur_ls);
    if let Some(known) = cluster.members.borrow().get(urls) {
        return Ok(known.clone());
    }
    if urls.is_empty() {
        return Err(Status::new(Code::Unavailable, "it has not started yet"));
    }
    // With the given endpoints first, it asks for TLS wherever they do.
    let relay = Relay::new(Options::clone(&cluster.options), false).map_err(Status::internal)?;
    relay.set_endpoints(urls.iter().map(|url| Endpoint::in_list(url)).collect());
    let mut known = cluster.members.borrow_mut();
    Ok(known.entry(urls.clone()).or_insert(Rc::new(relay)).clone())
}

async fn status(visitor: &Visitor, member: &pb::Member) -> Result<pb::StatusResponse, Status> {
    let relay = relay(visitor, member)?;
    let answer =
        tokio::time::timeout(STATUS_TIMEOUT, visitor.unary(&relay, Method::Status, &[])).await;
    frame::decode(answer.map_err(|_| Status::from(&error::CONTEXT_DEADLINE_EXCEEDED))??)
}

fn report(status: &pb::StatusResponse) -> Value {
    json!({
        "program": format!("etcd {}", status.version),
        "leader": format!("{:x}", status.leader),
        "applied": status.raft_applied_index,
        "revision": status.header.map_or(0, |header| header.revision).to_string(),
        "size": status.db_size,
        "quota": status.db_size_quota,
    })
}

/// Reads `memberID:1 alarm:NOSPACE`. A list of the alarms would cost an entry in the log.
fn alarm(text: &str) -> Option<(u64, String)> {
    let field = |name| {
        text.split_whitespace()
            .find_map(|word| word.strip_prefix(name))
    };
    let id = field("memberID:").map_or(Some(0), |id| id.parse().ok())?;
    Some((id, field("alarm:")?.to_owned()))
}
