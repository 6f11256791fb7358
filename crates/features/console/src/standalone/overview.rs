//! Collects the state of all members for `quorate console`. A Quorate member returns it in one
//! response; etcd members are queried individually.

use std::rc::Rc;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use client::{Client as _, Endpoint, Options, Relay, Vantage, dialable};
use futures_util::future::join_all;
use health::{Alarm, Member, Overview, Report};
use proto::error::{self, Code};
use proto::etcdserverpb as pb;
use proto::methods::Method;
use serde_json::{Value, json};
use transport::grpc::frame;
use transport::grpc::status::Status;

use super::cluster::Visitor;

const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn overview(visitor: &Visitor) -> Result<Value, Status> {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() as i64;
    Ok(json!(health::assess(collect(visitor).await?, now)))
}

async fn collect(visitor: &Visitor) -> Result<Overview, Status> {
    let members = members(visitor).await?;
    let path = format!("{}overview", crate::API);
    if let Ok(answer) = visitor.http(&http::Method::GET, &path, Bytes::new()).await
        && let Ok(overview) = serde_json::from_slice(answer.body())
    {
        return Ok(overview);
    }
    let statuses = join_all(members.iter().map(|member| status(visitor, member))).await;
    let mut alarms: Vec<_> = statuses
        .iter()
        .flatten()
        .flat_map(Alarm::in_status)
        .collect();
    alarms.sort();
    alarms.dedup();
    let members = members.iter().zip(statuses).map(|(member, status)| Member {
        report: status.as_ref().ok().map(Report::from),
        error: status.err().map(|why| why.message.into_owned()),
        ..Member::from(member)
    });
    Ok(Overview {
        members: members.collect(),
        alarms,
        ..Overview::default()
    })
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

/// The members, with the addresses to dial as their client URLs.
async fn members(visitor: &Visitor) -> Result<Vec<pb::Member>, Status> {
    let mut list = visitor.call(&pb::MemberListRequest::default()).await?;
    let answered = visitor.cluster.relay.endpoint().await;
    let from = Vantage::of_client(&answered, list.members.len());
    for member in &mut list.members {
        member.client_ur_ls = dialable(&member.client_ur_ls, &member.peer_ur_ls, from);
    }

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
