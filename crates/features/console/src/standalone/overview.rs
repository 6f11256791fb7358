//! Collects the state of all members for `quorate console`. A Quorate member returns it in one
//! response; etcd members are queried individually.

use std::time::UNIX_EPOCH;

use bytes::Bytes;
use futures_util::future::join_all;
use health::{Alarm, Member, Overview, Report};
use proto::error;
use proto::etcdserverpb as pb;
use proto::methods::Method;
use serde_json::{Value, json};
use transport::grpc::status::Status;

use super::cluster::Visitor;
use super::members;

pub(super) async fn overview(visitor: &Visitor) -> Result<Value, Status> {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() as i64;
    Ok(json!(health::assess(collect(visitor).await?, now)))
}

async fn collect(visitor: &Visitor) -> Result<Overview, Status> {
    let members = members::list(visitor).await?.members;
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
    for member in members::list(visitor).await?.members {
        if status(visitor, &member)
            .await
            .is_ok_and(|status| status.leader == member.id)
        {
            let leader = members::relay(visitor, &member)?;
            return visitor.unary(&leader, Method::MoveLeader, request).await;
        }
    }
    Err(Status::from(&error::NO_LEADER))
}

async fn status(visitor: &Visitor, member: &pb::Member) -> Result<pb::StatusResponse, Status> {
    members::ask(visitor, member, &pb::StatusRequest {}).await
}
