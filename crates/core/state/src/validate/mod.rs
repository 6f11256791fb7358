//! Checks that the server makes before it proposes a request: pure functions on decoded requests,
//! with etcd's errors in etcd's order.
//!
//! A request that passes may still be rejected when it is applied. And an entry in the log may
//! never have been checked here, because an older etcd may have proposed it. So applying does not
//! rely on these checks. Source of the rules: upstream `server/etcdserver/api/v3rpc/key.go`,
//! `server/etcdserver/v3_server.go`.

use std::collections::BTreeSet;

use proto::error::{self, RpcError};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request;

use crate::mvcc::read::has_filters;

/// Default limit on the number of operations in a transaction.
pub const TXN_OPS_MAX: usize = 128;

type Checked = Result<(), &'static RpcError>;

/// Checks a range: it needs a key and a valid sort order.
///
/// # Errors
/// EmptyKey, InvalidSortOption.
pub fn range(request: &pb::RangeRequest) -> Checked {
    if request.key.is_empty() {
        return Err(&error::EMPTY_KEY);
    }
    if SortOrder::try_from(request.sort_order).is_err()
        || SortTarget::try_from(request.sort_target).is_err()
    {
        return Err(&error::INVALID_SORT_OPTION);
    }
    Ok(())
}

/// Checks a streamed range: it must be in key order and have no filters.
///
/// # Errors
/// As [`range`], and one error each for an unsupported order and for filters.
pub fn range_stream(request: &pb::RangeRequest) -> Checked {
    range(request)?;
    let default_order = request.sort_order == SortOrder::None as i32
        || (request.sort_target == SortTarget::Key as i32
            && request.sort_order == SortOrder::Ascend as i32);
    if !default_order {
        return Err(&error::RANGE_STREAM_SORT);
    }
    if has_filters(request) {
        return Err(&error::RANGE_STREAM_FILTER);
    }
    Ok(())
}

/// Checks a put: it needs a key, and must not have a value or lease that it asks to ignore.
///
/// # Errors
/// EmptyKey, ValueProvided, LeaseProvided.
pub fn put(request: &pb::PutRequest) -> Checked {
    if request.key.is_empty() {
        return Err(&error::EMPTY_KEY);
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(&error::VALUE_PROVIDED);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(&error::LEASE_PROVIDED);
    }
    Ok(())
}

/// Checks a deletion: it needs a key.
///
/// # Errors
/// EmptyKey.
pub fn delete_range(request: &pb::DeleteRangeRequest) -> Checked {
    if request.key.is_empty() {
        Err(&error::EMPTY_KEY)
    } else {
        Ok(())
    }
}

/// Checks a transaction: it has a limited number of operations, all of them are valid, and no two
/// in a branch change the same key, unless both delete it.
///
/// `ops_max` is the server's setting. A nested transaction may use what the outer ones leave of it.
///
/// # Errors
/// TooManyOps, EmptyKey, KeyNotFound (for an empty operation), DuplicateKey, and those of the
/// operations.
pub fn txn(request: &pb::TxnRequest, ops_max: usize) -> Checked {
    txn_ops(request, ops_max)?;
    changes(&request.success)?;
    changes(&request.failure)?;
    Ok(())
}

/// Whether a transaction can be answered from a view: all operations in both branches are ranges. A
/// nested transaction counts as a write.
#[must_use]
pub fn is_read_only(request: &pb::TxnRequest) -> bool {
    let mut ops = request.success.iter().chain(&request.failure);
    ops.all(|op| matches!(op.request, Some(Request::RequestRange(_))))
}

/// Whether a transaction may be answered from an old view: all its operations are serializable
/// ranges. As in etcd, this includes a transaction without any operation.
#[must_use]
pub fn is_serializable(request: &pb::TxnRequest) -> bool {
    let mut ops = request.success.iter().chain(&request.failure);
    ops.all(|op| matches!(&op.request, Some(Request::RequestRange(range)) if range.serializable))
}

/// Checks an alarm request: its action must be valid. etcd up to 3.5 panics at an invalid one, and
/// again at every restart.
///
/// # Errors
/// UnknownMethod.
pub fn alarm(request: &pb::AlarmRequest) -> Checked {
    match pb::alarm_request::AlarmAction::try_from(request.action) {
        Ok(_) => Ok(()),
        Err(_) => Err(&error::UNKNOWN_METHOD),
    }
}

fn txn_ops(request: &pb::TxnRequest, ops_max: usize) -> Checked {
    let count = request
        .compare
        .len()
        .max(request.success.len())
        .max(request.failure.len());
    if count > ops_max {
        return Err(&error::TOO_MANY_OPS);
    }
    if request.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(&error::EMPTY_KEY);
    }
    let mut ops = request.success.iter().chain(&request.failure);
    ops.try_for_each(|op| match &op.request {
        Some(Request::RequestRange(request)) => range(request),
        Some(Request::RequestPut(request)) => put(request),
        Some(Request::RequestDeleteRange(request)) => delete_range(request),
        Some(Request::RequestTxn(request)) => txn_ops(request, ops_max - count),
        None => Err(&error::KEY_NOT_FOUND),
    })
}

/// The changes made by the operations of a branch.
#[derive(Default)]
struct Changes<'a> {
    puts: BTreeSet<&'a [u8]>,
    /// Start and end as in the request. An empty end means a single key.
    deletions: Vec<(&'a [u8], &'a [u8])>,
}

impl<'a> Changes<'a> {
    fn deletes(&self, key: &[u8]) -> bool {
        let covers = |&(from, end): &(&[u8], &[u8])| match end {
            [] => from == key,
            end => from <= key && key < end,
        };
        self.deletions.iter().any(covers)
    }

    /// Adds a put. Fails if another operation of the branch changes the same key.
    fn put(&mut self, key: &'a [u8]) -> Checked {
        if self.deletes(key) || !self.puts.insert(key) {
            return Err(&error::DUPLICATE_KEY);
        }
        Ok(())
    }
}

/// Collects the changes of a branch. Fails if two of them change the same key. The order is: the
/// deletions of this level, then nested transactions, then the puts of this level.
///
/// A deletion up to `\0` means "to the last key", but here `\0` is compared like any other string,
/// so the deletion seems to cover nothing. This is etcd's mistake: it accepts transactions that
/// then make an etcd panic. But clients rely on it to delete everything and put something in one
/// transaction. Here it does no harm, because applying checks the transaction again.
fn changes(ops: &[pb::RequestOp]) -> Result<Changes<'_>, &'static RpcError> {
    let mut all = Changes::default();
    for op in ops {
        if let Some(Request::RequestDeleteRange(delete)) = &op.request {
            all.deletions.push((&delete.key, &delete.range_end));
        }
    }
    for op in ops {
        if let Some(Request::RequestTxn(nested)) = &op.request {
            nested_changes(&mut all, nested)?;
        }
    }
    for op in ops {
        if let Some(Request::RequestPut(put)) = &op.request {
            all.put(&put.key)?;
        }
    }
    Ok(all)
}

/// Adds the changes of a nested transaction. Both branches may put the same key, since only one of
/// them will run.
fn nested_changes<'a>(all: &mut Changes<'a>, nested: &'a pb::TxnRequest) -> Checked {
    let success = changes(&nested.success)?;
    let failure = changes(&nested.failure)?;
    for key in &success.puts {
        all.put(key)?;
    }
    for key in &failure.puts {
        if all.deletes(key) || (!all.puts.insert(key) && !success.puts.contains(key)) {
            return Err(&error::DUPLICATE_KEY);
        }
    }
    all.deletions.extend(success.deletions);
    all.deletions.extend(failure.deletions);
    Ok(())
}

#[cfg(test)]
mod tests;
