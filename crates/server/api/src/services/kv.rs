//! Answers the methods of `etcdserverpb.KV` that write.

use member::Consumer;
use member::Error;
use prost::Message;
use proto::etcdserverpb as pb;
use state::{Deferred, Response, quota, validate};

use super::lazy_response::{self, ResponseEncoder};
use super::{large_range, range};
use crate::access::need_service;
use crate::admission::{self, Cost, admit};
use crate::call::Call;
use crate::message::{self, Encoded};

/// Answers a put. The request is boxed, because each nested future would hold a copy.
pub(crate) async fn put(
    call: &Call,
    request: Box<pb::PutRequest>,
) -> Result<message::Response, Error> {
    validate::put(&request)?;
    let cost = quota::put_cost(&request);
    write(call, cost, |entry| entry.put = Some(*request)).await
}

pub(crate) async fn delete_range(
    call: &Call,
    request: pb::DeleteRangeRequest,
) -> Result<message::Response, Error> {
    validate::delete_range(&request)?;
    write(call, 0, |entry| entry.delete_range = Some(request)).await
}

/// Answers a valid transaction that may write.
pub(crate) async fn txn(call: &Call, request: pb::TxnRequest) -> Result<message::Response, Error> {
    // The cleanup of a lock must reach the leader even if this member cannot apply it.
    if !call.is_inner {
        need_service(call.member(), Consumer::Writes)?;
    }
    let cost = quota::txn_cost(&request);
    write(call, cost, |entry| entry.txn = Some(request)).await
}

/// Proposes a write that adds about `bytes`, and encodes its response.
async fn write(
    call: &Call,
    bytes: u64,
    fill: impl FnOnce(&mut pb::InternalRaftRequest),
) -> Result<message::Response, Error> {
    admission::quota::check(call, bytes).await?;
    let mut applied = call.apply(Cost::Write(bytes), fill).await?;

    let response = applied.outcome.as_mut();
    let response = response.map_err(|rejected| Error::from(rejected.0))?;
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
        Response::Put(put) => Encoded::of(put),
        Response::DeleteRange(deletion) => whole(deletion)?,
        Response::Txn(txn) => whole(txn)?,
        other => return Err(unexpected(other)),
    };
    drop(applied);

    let bytes = answer.len();
    let permit = admit(call, Cost::Response { bytes, kept: bytes }).await?;
    Ok(message::Response::Whole(answer.holding(permit.into_hold())))
}

/// Answers a write whose large reads were deferred when the entry was applied.
async fn large(
    call: &Call,
    response: Response,
    deferred: Deferred,
) -> Result<message::Response, Error> {
    let view = call.member().view.load_full();
    let kept = deferred.read_bytes();
    let share_max = call.shard.limits.response_max();
    let keys = if deferred.has_only_single_keys() {
        1
    } else {
        i64::MAX
    };

    let draft = range::read_within_budget(call, &view, (keys, kept), move |view| {
        let mut encoder = ResponseEncoder::new(view, share_max);
        let deferred = &mut deferred.clone();
        let draft = match &response {
            Response::Put(put) => encoder.put(put, deferred),
            Response::DeleteRange(deletion) => encoder.deletion(deletion, deferred),
            Response::Txn(txn) => encoder.txn(txn.clone(), deferred),
            other => Err(unexpected(other)),
        }?;
        Ok((draft.bytes(), draft))
    });
    large_range::answer(call, view.clone(), draft.await?)
}

fn whole(response: &impl Message) -> Result<Encoded, Error> {
    lazy_response::check_length(response.encoded_len())?;
    Ok(Encoded::of(response))
}

pub(crate) async fn compact(
    call: &Call,
    request: pb::CompactionRequest,
) -> Result<pb::CompactionResponse, Error> {
    let request = pb::InternalRaftRequest {
        compaction: Some(request),
        ..Default::default()
    };
    match call.response(Cost::Request, request).await? {
        Response::Compaction(mut response) => {
            call.member().complete(&mut response.header);
            Ok(response)
        }
        other => Err(unexpected(&other)),
    }
}

/// Error for a response of the log that does not match its request. This is a bug, not a mistake of
/// the client.
pub(crate) fn unexpected(response: &Response) -> Error {
    Error::internal(format!("unexpected apply result {response:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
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
