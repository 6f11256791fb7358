//! Turns the writes that `reconcile` has decided on into one request.

use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;

use super::reconcile::{Write, Written};
use crate::calls::{self, operations};

/// Deletions come first, so that a reader in doubt does not keep the old key of an instance that moves.
pub(super) fn transaction<'a>(writes: impl Iterator<Item = &'a Write>) -> pb::TxnRequest {
    let mut txn = pb::TxnRequest::default();
    for write in writes {
        let guards = write.guards.iter().cloned();
        (txn.compare).extend(guards.map(|(key, revision)| calls::unchanged(key, revision)));
        let puts = write.put.iter().chain(&write.more).cloned();
        let puts = puts.map(|Written { key, value, lease }| {
            Request::RequestPut(pb::PutRequest {
                key,
                value,
                lease,
                ..pb::PutRequest::default()
            })
        });
        let deletes = write.deletes.iter().cloned().map(calls::delete);
        txn.success.extend(operations(deletes.chain(puts)));
    }
    txn
}
