//! The parts of reads and conditional writes, for registration and draining.

use bytes::Bytes;
use client::{Client, Error};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::mvccpb::KeyValue;

pub(crate) async fn get(client: &impl Client, key: &[u8]) -> Result<Option<KeyValue>, Error> {
    let mut response = client.call(&range(Bytes::copy_from_slice(key))).await?;
    Ok(response.kvs.pop())
}

/// Runs `requests` if `key` still has `mod_revision`, which is 0 for a missing key.
pub(crate) async fn if_unchanged(
    client: &impl Client,
    key: &[u8],
    mod_revision: i64,
    requests: Vec<Request>,
) -> Result<bool, Error> {
    let txn = pb::TxnRequest {
        compare: vec![unchanged(Bytes::copy_from_slice(key), mod_revision)],
        success: operations(requests),
        ..pb::TxnRequest::default()
    };
    Ok(client.call(&txn).await?.succeeded)
}

pub(crate) fn unchanged(key: Bytes, mod_revision: i64) -> pb::Compare {
    pb::Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Mod as i32,
        key,
        target_union: Some(TargetUnion::ModRevision(mod_revision)),
        ..pb::Compare::default()
    }
}

pub(crate) fn delete(key: Bytes) -> Request {
    Request::RequestDeleteRange(pb::DeleteRangeRequest {
        key,
        ..pb::DeleteRangeRequest::default()
    })
}

pub(crate) fn range(key: Bytes) -> pb::RangeRequest {
    pb::RangeRequest {
        key,
        ..pb::RangeRequest::default()
    }
}

pub(crate) fn operations(requests: impl IntoIterator<Item = Request>) -> Vec<pb::RequestOp> {
    let operation = |request| pb::RequestOp {
        request: Some(request),
    };
    requests.into_iter().map(operation).collect()
}
