//! Answers the methods of `etcdserverpb.KV` that write.
//!
//! Writes go on in turns ([`crate::admission::turns`]), so that a client with many of them does not hold
//! up the others. Leases, locks and changes of members need no turn.

use std::pin::pin;

use bytes::Bytes;
use member::allocator_trim;
use member::metrics::GivenUp;
use prost::Message;
use proto::error;
use proto::etcdserverpb as pb;
use state::{Deferred, Response, quota, validate};
use transport::grpc::frame;
use transport::grpc::status::Status;

use super::lazy_response::{self, ResponseEncoder};
use super::{large_range, range};
use crate::admission::response_budget;
use crate::call::Call;
use crate::invoke::Answer;

/// Bytes of a write that cost as much as the write itself.
const COST_BYTES: u64 = 4 << 10;

pub async fn put(call: &Call, request: pb::PutRequest) -> Result<Answer, Status> {
    validate::put(&request)?;
    let cost = quota::put_cost(&request);
    write(call, cost, |entry| entry.put = Some(request)).await
}

pub async fn delete_range(call: &Call, request: pb::DeleteRangeRequest) -> Result<Answer, Status> {
    validate::delete_range(&request)?;
    write(call, 0, |entry| entry.delete_range = Some(request)).await
}

/// Answers a valid transaction that may write.
pub async fn txn(call: &Call, request: pb::TxnRequest) -> Result<Answer, Status> {
    let cost = quota::txn_cost(&request);
    write(call, cost, |entry| entry.txn = Some(request)).await
}

/// Puts a write through the log when it has its turn, and answers it. `cost` is that for the quota.
async fn write(
    call: &Call,
    cost: u64,
    fill: impl FnOnce(&mut pb::InternalRaftRequest),
) -> Result<Answer, Status> {
    need_room(call, cost).await?;
    let cost = usize::try_from(1 + cost / COST_BYTES).unwrap_or(usize::MAX);
    // etcd would have proposed the write by now.
    let given_up = GivenUp::new(|| call.shard.metrics.proposals_failed.inc());
    let turn = call.turn(&call.shard.writes, cost).await;
    given_up.disarm();
    let turn = turn?;
    let mut applied = {
        let proposal = pin!({
            let mut entry = pb::InternalRaftRequest::default();
            fill(&mut entry);
            call.propose(entry)
        });
        call.caller.unpaused(proposal).await?
    };
    // Other writes don't wait for a large answer.
    drop(turn);
    let response = applied.outcome.as_mut();
    let response = response.map_err(|rejected| Status::from(rejected.0))?;
    call.member().complete(match response {
        Response::Put(put) => &mut put.header,
        Response::DeleteRange(deletion) => &mut deletion.header,
        Response::Txn(txn) => &mut txn.header,
        other => return Err(unexpected(other)),
    });
    let answer = match response {
        _ if !applied.deferred.is_empty() => {
            return Box::pin(large(call, response.clone(), applied.deferred)).await;
        }
        Response::Put(put) => frame::encode(put),
        Response::DeleteRange(deletion) => whole(deletion)?,
        Response::Txn(txn) => whole(txn)?,
        other => return Err(unexpected(other)),
    };
    drop(applied);
    if !response_budget::take(call, answer.len()) {
        call.response_budget.keeps(answer.len());
        let waited = Box::pin(response_budget::wait(call, answer.len())).await;
        waited.map_err(|why| applied_anyway(why.into()))?;
    }
    Ok(Answer::Whole(answer))
}

/// Answers a write whose response lacks large reads.
async fn large(call: &Call, response: Response, deferred: Deferred) -> Result<Answer, Status> {
    call.response_budget.keeps(deferred.read_bytes());
    let (view, share_max) = (
        call.member().view.load_full(),
        response_budget::share_max(call),
    );
    let keys = if deferred.has_only_single_keys() {
        1
    } else {
        i64::MAX
    };
    let draft = range::read_within_budget(call, &view, keys, move |view| {
        let (mut encoder, deferred) =
            (ResponseEncoder::new(view, share_max), &mut deferred.clone());
        let draft = match &response {
            Response::Put(put) => encoder.put(put, deferred),
            Response::DeleteRange(deletion) => encoder.deletion(deletion, deferred),
            Response::Txn(txn) => encoder.txn(txn.clone(), deferred),
            other => Err(unexpected(other)),
        }?;
        Ok((draft.bytes(), draft))
    });
    large_range::answer(call, view.clone(), draft.await.map_err(applied_anyway)?)
}

fn whole(response: &impl Message) -> Result<Bytes, Status> {
    lazy_response::check_length(response.encoded_len())?;
    Ok(frame::encode(response))
}

/// The error for a write that was applied. After "too many requests", a client would think that it
/// was not.
fn applied_anyway(why: Status) -> Status {
    if why.message == error::REQUEST_TOO_MANY_REQUESTS.text {
        Status::from(&error::TIMEOUT)
    } else {
        why
    }
}

pub async fn compact(call: &Call, request: pb::CompactionRequest) -> Result<Bytes, Status> {
    let request = pb::InternalRaftRequest {
        compaction: Some(request),
        ..Default::default()
    };
    match call.response(request).await? {
        Response::Compaction(mut response) => {
            call.member().complete(&mut response.header);
            Ok(frame::encode(&response))
        }
        other => Err(unexpected(&other)),
    }
}

/// Rejects a request that needs more memory than this member has, or that the quota has no room for.
/// For the quota, it first raises the alarm NOSPACE if that is not on yet. The alarm makes every
/// member reject writes.
pub async fn need_room(call: &Call, cost: u64) -> Result<(), Status> {
    if cost > 0 && call.member().settings().memory.is_short() {
        allocator_trim::give();
        return Err(Status::from(&error::TOO_MANY_REQUESTS));
    }
    if cost == 0 || call.member().fits_quota(cost) {
        return Ok(());
    }
    let member_id = call.member().member_id;
    let view = call.member().view.load_full();
    if view.alarms().has(member_id, pb::AlarmType::Nospace) {
        return Err(Status::from(&error::NO_SPACE));
    }
    view.note_lack_of_room();
    let alarm = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Activate as i32,
        member_id,
        alarm: pb::AlarmType::Nospace as i32,
    };
    call.response(pb::InternalRaftRequest {
        alarm: Some(alarm),
        ..Default::default()
    })
    .await?;
    Err(Status::from(&error::NO_SPACE))
}

/// Error for a response of the log that does not match its request. This is a bug, not a mistake of
/// the client.
pub fn unexpected(response: &Response) -> Status {
    Status::internal(format!("the log answered with {response:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::etcdserverpb::request_op::Request;

    #[test]
    fn changed_transactions_mean_the_same_to_both_decoders() {
        let txn = pb::TxnRequest {
            compare: vec![pb::Compare {
                key: "a".into(),
                ..Default::default()
            }],
            success: vec![pb::RequestOp {
                request: Some(Request::RequestPut(pb::PutRequest {
                    key: "a".into(),
                    value: "b".into(),
                    ..Default::default()
                })),
            }],
            failure: Vec::new(),
        };
        let outer = pb::TxnRequest {
            failure: vec![pb::RequestOp {
                request: Some(Request::RequestTxn(txn.clone())),
            }],
            ..txn.clone()
        };
        let samples = [&txn.encode_to_vec()[..], &outer.encode_to_vec()];
        fuzz::target("txn", &samples, |bytes| {
            let nested = proto::nested::txn(Bytes::copy_from_slice(bytes));
            assert_eq!(nested, pb::TxnRequest::decode(bytes).ok());
        });
    }
}
