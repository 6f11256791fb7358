//! Transactions: chooses the branches, checks all operations, then executes them.
//!
//! 1. *Decide.* Choose every branch, those of nested transactions too, by the state before the
//!    transaction.
//! 2. *Check.* Find every reason to reject the transaction before changing anything: first etcd's
//!    reasons, so that the error is etcd's, then a put that needs a key which was deleted before it.
//! 3. *Execute.* From here on, only the disk can fail.
//!
//! Source of the rules: upstream `server/etcdserver/txn/txn.go`.

use std::cmp::Ordering;

use bytes::Bytes;
use prost::Message;
use proto::error;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::range_request::SortTarget;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::mvccpb::KeyValue;
use storage::fault::{Fault, FaultKind};
use storage::planted;

use super::deferred::Reads;
use super::history::Stamp;
use super::read::{Keys, RangeResult, Reader};
use super::record;
use super::tree::KEY_SIZE_MAX;
use super::write::Writer;
use crate::lease;
use crate::outcome::{ReadError, header, reject};

/// The chosen branches of a transaction.
pub(crate) struct Plan<'a> {
    succeeded: bool,
    /// Comparisons that were made: all up to the first that fails.
    compared: u32,
    ops: &'a [pb::RequestOp],
    /// Plans of the nested transactions among `ops`, in order.
    nested: Vec<Plan<'a>>,
}

impl<'a> Plan<'a> {
    /// Visits the operations in the order of their execution, up to the first error.
    fn try_for_each(
        &self,
        visit: &mut impl FnMut(&'a Request) -> Result<(), ReadError>,
    ) -> Result<(), ReadError> {
        let mut nested = self.nested.iter();
        for op in self.ops {
            match &op.request {
                Some(Request::RequestTxn(_)) => {
                    let plan = nested.next().expect("each nested transaction has its plan");
                    plan.try_for_each(visit)?;
                }
                Some(request) => visit(request)?,
                None => return reject(&error::KEY_NOT_FOUND),
            }
        }
        assert!(
            nested.next().is_none(),
            "a nested transaction is not checked"
        );
        Ok(())
    }

    /// Ranges with which etcd decides and checks the transaction.
    pub(crate) fn checks(&self) -> u32 {
        let puts = self.ops.iter().map(|op| match &op.request {
            Some(Request::RequestPut(put)) => u32::from(needs_previous(put)),
            _ => 0,
        });
        self.compared + puts.sum::<u32>() + self.nested.iter().map(Plan::checks).sum::<u32>()
    }
}

fn needs_previous(put: &pb::PutRequest) -> bool {
    put.prev_kv || put.ignore_value || put.ignore_lease
}

/// Chooses all branches.
pub(crate) fn decide<'a>(reader: &Reader<'_>, txn: &'a pb::TxnRequest) -> Result<Plan<'a>, Fault> {
    let (mut succeeded, mut compared) = (true, 0);
    for compare in &txn.compare {
        compared += 1;
        if !holds(reader, compare)? {
            succeeded = false;
            break;
        }
    }
    let ops = if succeeded {
        &txn.success
    } else {
        &txn.failure
    };
    let nested = ops.iter().filter_map(|op| match &op.request {
        Some(Request::RequestTxn(nested)) => Some(decide(reader, nested)),
        _ => None,
    });
    Ok(Plan {
        succeeded,
        compared,
        ops,
        nested: nested.collect::<Result<_, _>>()?,
    })
}

/// Rejects a transaction that cannot be executed completely.
pub(crate) fn check(
    reader: &Reader<'_>,
    leases: &lease::Table,
    plan: &Plan<'_>,
) -> Result<(), ReadError> {
    plan.try_for_each(&mut |request| match request {
        Request::RequestRange(range) => {
            planted!(TxnAppliedInPart => return Ok(()));
            check_range(reader, range)
        }
        Request::RequestPut(put) => check_put(reader, leases, put),
        _ => Ok(()),
    })?;
    check_deleted(plan)
}

/// A change made by an earlier operation of the same transaction.
enum Effect<'a> {
    Put(&'a [u8]),
    Deleted(Keys<'a>),
}

/// Rejects a put that needs a key which an earlier operation deletes. etcd up to 3.7 only looks at
/// the state before the transaction: it crashes at such a put, and again at every restart.
fn check_deleted(plan: &Plan<'_>) -> Result<(), ReadError> {
    let mut done = Vec::new();
    plan.try_for_each(&mut |request| {
        match request {
            Request::RequestDeleteRange(delete) => {
                done.push(Effect::Deleted(Keys::new(&delete.key, &delete.range_end)));
            }
            // Puts before the first deletion make no difference.
            Request::RequestPut(put) if !done.is_empty() => {
                if (put.ignore_value || put.ignore_lease) && is_deleted(&done, &put.key) {
                    return reject(&error::KEY_NOT_FOUND);
                }
                done.push(Effect::Put(&put.key));
            }
            _ => {}
        }
        Ok(())
    })
}

/// Whether the last of these changes to `key` is a deletion.
fn is_deleted(done: &[Effect<'_>], key: &[u8]) -> bool {
    let last = done.iter().rev().find_map(|effect| match effect {
        Effect::Put(put) => (*put == key).then_some(false),
        Effect::Deleted(keys) => keys.contain(key).then_some(true),
    });
    last.unwrap_or(false)
}

/// Checks a range inside a transaction. Unlike other ranges, it is rejected if its revision is
/// negative and below the compacted one.
fn check_range(reader: &Reader<'_>, range: &pb::RangeRequest) -> Result<(), ReadError> {
    if SortTarget::try_from(range.sort_target).is_err() {
        return reject(&error::INVALID_SORT_OPTION);
    }
    match range.revision {
        0 => Ok(()),
        revision if revision > reader.revision => reject(&error::FUTURE_REV),
        revision if revision < reader.compacted => reject(&error::COMPACTED),
        _ => Ok(()),
    }
}

/// Rejects a put that cannot be executed on the state of `reader`.
pub(crate) fn check_put(
    reader: &Reader<'_>,
    leases: &lease::Table,
    put: &pb::PutRequest,
) -> Result<(), ReadError> {
    if put.key.len() > KEY_SIZE_MAX || put.value.len() > VALUE_SIZE_MAX {
        return reject(&error::REQUEST_TOO_LARGE);
    }
    if put.lease != 0 && leases.get(put.lease).is_none() {
        return reject(&error::LEASE_NOT_FOUND);
    }
    let needs_old = put.ignore_value || put.ignore_lease;
    if needs_old && reader.count(Keys::One(&put.key), reader.revision) == 0 {
        return reject(&error::KEY_NOT_FOUND);
    }
    Ok(())
}

/// Largest value in bytes. Records have a size limit; this is far above any request's limit.
const VALUE_SIZE_MAX: usize = 512 << 20;

/// Executes a checked plan.
pub(crate) fn execute(
    writer: &mut Writer<'_>,
    reads: &mut Reads,
    plan: &Plan<'_>,
) -> Result<pb::TxnResponse, ReadError> {
    let mut nested = plan.nested.iter();
    let mut responses = Vec::with_capacity(plan.ops.len());
    for op in plan.ops {
        let response = match &op.request {
            Some(Request::RequestRange(request)) => {
                writer.tally.ranges += 1;
                Response::ResponseRange(with_reader(writer, |reader| reads.range(reader, request))?)
            }
            Some(Request::RequestPut(request)) => {
                Response::ResponsePut(put(writer, reads, request)?)
            }
            Some(Request::RequestDeleteRange(request)) => {
                Response::ResponseDeleteRange(delete(writer, reads, request)?)
            }
            Some(Request::RequestTxn(_)) => {
                let plan = nested.next().expect("each nested transaction has its plan");
                Response::ResponseTxn(execute(writer, reads, plan)?)
            }
            None => unreachable!("an empty operation does not pass the check"),
        };
        responses.push(pb::ResponseOp {
            response: Some(response),
        });
    }
    assert!(
        nested.next().is_none(),
        "a nested transaction is not executed"
    );
    // The caller fills in the revision of the outermost header. In nested responses it stays 0, as
    // in etcd.
    Ok(pb::TxnResponse {
        header: header(0),
        succeeded: plan.succeeded,
        responses,
    })
}

/// Executes a put that was checked.
pub(crate) fn put(
    writer: &mut Writer<'_>,
    reads: &mut Reads,
    request: &pb::PutRequest,
) -> Result<pb::PutResponse, ReadError> {
    writer.tally.lookups += u32::from(needs_previous(request));
    let mut prev_kv = None;
    if request.prev_kv {
        let range = pb::RangeRequest {
            key: request.key.clone(),
            ..Default::default()
        };
        prev_kv = with_reader(writer, |reader| reads.range(reader, &range))?
            .kvs
            .pop();
    } else {
        reads.skip();
    }
    let mut old = None;
    if request.ignore_value || request.ignore_lease {
        old = with_reader(writer, |reader| get(reader, &request.key))?;
        assert!(old.is_some(), "the check has found the key");
    }
    let (mut value, mut lease) = (&request.value, request.lease);
    if let Some(old) = &old {
        value = if request.ignore_value {
            &old.value
        } else {
            value
        };
        if request.ignore_lease {
            // A key of a snapshot may name a lease that the snapshot lacks. etcd panics here.
            lease = Some(old.lease)
                .filter(|id| writer.has_lease(*id))
                .unwrap_or(0);
        }
    }
    writer.put(&request.key, value, lease);
    if request.ignore_value {
        writer.copied(value.len());
    }
    Ok(pb::PutResponse {
        header: header(writer.revision()),
        prev_kv,
    })
}

/// Deletes one key or a range.
pub(crate) fn delete(
    writer: &mut Writer<'_>,
    reads: &mut Reads,
    request: &pb::DeleteRangeRequest,
) -> Result<pb::DeleteRangeResponse, ReadError> {
    let keys = Keys::new(&request.key, &request.range_end);
    writer.tally.lookups += u32::from(request.prev_kv);
    let mut prev_kvs = Vec::new();
    if request.prev_kv {
        let range = pb::RangeRequest {
            key: request.key.clone(),
            range_end: request.range_end.clone(),
            ..Default::default()
        };
        prev_kvs = with_reader(writer, |reader| reads.range(reader, &range))?.kvs;
    } else {
        reads.skip();
    }
    let deleted = writer.delete(keys);
    assert!(
        prev_kvs.is_empty() || prev_kvs.len() as i64 == deleted,
        "previous pairs are those of the deleted keys"
    );
    Ok(pb::DeleteRangeResponse {
        header: header(writer.revision()),
        deleted,
        prev_kvs,
    })
}

/// Answers a read-only transaction on a view.
pub(crate) fn read_only(
    reader: &Reader<'_>,
    txn: &pb::TxnRequest,
) -> Result<pb::TxnResponse, ReadError> {
    let Branch {
        succeeded, ranges, ..
    } = read_only_branch(reader, txn)?;
    let mut responses = Vec::with_capacity(ranges.len());
    for request in ranges {
        let response = response_of(reader.range(request)?)?;
        responses.push(pb::ResponseOp {
            response: Some(Response::ResponseRange(response)),
        });
    }
    Ok(pb::TxnResponse {
        header: header(reader.revision),
        succeeded,
        responses,
    })
}

/// The chosen branch of a read-only transaction.
#[derive(Debug, Default)]
pub struct Branch<'a> {
    /// Whether the comparisons hold.
    pub succeeded: bool,
    /// Comparisons that were made.
    pub compared: u32,
    /// The checked ranges.
    pub ranges: Vec<&'a pb::RangeRequest>,
}

/// Chooses and checks the branch of a read-only transaction.
pub(crate) fn read_only_branch<'a>(
    reader: &Reader<'_>,
    txn: &'a pb::TxnRequest,
) -> Result<Branch<'a>, ReadError> {
    let plan = decide(reader, txn)?;
    let ranges = plan.ops.iter().map(|op| match &op.request {
        Some(Request::RequestRange(range)) => check_range(reader, range).map(|()| range),
        _ => reject(&error::KEY_NOT_FOUND),
    });
    Ok(Branch {
        succeeded: plan.succeeded,
        compared: plan.compared,
        ranges: ranges.collect::<Result<_, _>>()?,
    })
}

/// Reads the state with the changes that the transaction has made so far.
fn with_reader<T>(writer: &Writer<'_>, read: impl FnOnce(&Reader<'_>) -> T) -> T {
    let segments = writer.store.segments.view();
    let revision = writer.revision();
    planted!(TxnMissesItsOwnWrites: revision = writer.store.revision);
    read(&Reader {
        revision,
        ..writer.store.reader(&segments)
    })
}

fn get(reader: &Reader<'_>, key: &[u8]) -> Result<Option<KeyValue>, Fault> {
    match reader.index.get(key).and_then(|history| history.live()) {
        Some(stamp) => reader.key_value(&stamp).map(Some),
        None => Ok(None),
    }
}

/// Converts a range result to a message.
pub(crate) fn response_of(result: RangeResult) -> Result<pb::RangeResponse, Fault> {
    let decode = |kv: Bytes| {
        KeyValue::decode(kv).map_err(|error| {
            Fault::new(
                FaultKind::Corrupted,
                format!("a stored record is not a key-value pair: {error}"),
            )
        })
    };
    Ok(pb::RangeResponse {
        header: header(result.revision),
        kvs: result
            .kvs
            .into_iter()
            .map(decode)
            .collect::<Result<_, _>>()?,
        more: result.more,
        count: result.count,
    })
}

/// Whether a comparison holds for every key in its range. If the range has no key, it is compared
/// with an absent key: version, revisions and lease are 0, and a comparison of values is false.
fn holds(reader: &Reader<'_>, compare: &pb::Compare) -> Result<bool, Fault> {
    let target = CompareTarget::try_from(compare.target);
    let ordering_of = |stamp: &Stamp| -> Result<Ordering, Fault> {
        let pair = || record::decode(stamp.revision(), reader.record(stamp.revision())?);
        let number = match target {
            Ok(CompareTarget::Value) => return Ok(pair()?.value.cmp(&wanted_value(compare))),
            Ok(CompareTarget::Lease) => pair()?.lease,
            Ok(CompareTarget::Version) => stamp.version,
            Ok(CompareTarget::Create) => stamp.created,
            Ok(CompareTarget::Mod) => stamp.main(),
            Err(_) => 0,
        };
        Ok(compare_number(compare, number))
    };
    let mut holds = None;
    let keys = Keys::new(&compare.key, &compare.range_end);
    reader.walk(keys, reader.revision, false, |_, stamp| {
        let outcome = ordering_of(stamp).map(|ordering| agrees(compare, ordering));
        *holds.insert(outcome) == Ok(true)
    });
    holds.unwrap_or_else(|| {
        Ok(target != Ok(CompareTarget::Value) && agrees(compare, compare_number(compare, 0)))
    })
}

/// Compares `number` with the field of the request that belongs to the target. If another field is
/// set, or none, it counts as 0. With an invalid target the result is "equal".
fn compare_number(compare: &pb::Compare, number: i64) -> Ordering {
    let wanted = match (
        CompareTarget::try_from(compare.target),
        &compare.target_union,
    ) {
        (Ok(CompareTarget::Version), Some(TargetUnion::Version(wanted)))
        | (Ok(CompareTarget::Create), Some(TargetUnion::CreateRevision(wanted)))
        | (Ok(CompareTarget::Mod), Some(TargetUnion::ModRevision(wanted)))
        | (Ok(CompareTarget::Lease), Some(TargetUnion::Lease(wanted))) => *wanted,
        (Err(_), _) => number,
        _ => 0,
    };
    number.cmp(&wanted)
}

fn wanted_value(compare: &pb::Compare) -> Bytes {
    match &compare.target_union {
        Some(TargetUnion::Value(value)) => value.clone(),
        _ => Bytes::new(),
    }
}

/// Whether the ordering satisfies the request's relation. An invalid relation is always satisfied,
/// as in etcd.
fn agrees(compare: &pb::Compare, ordering: Ordering) -> bool {
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => ordering.is_eq(),
        Ok(CompareResult::NotEqual) => ordering.is_ne(),
        Ok(CompareResult::Greater) => ordering.is_gt(),
        Ok(CompareResult::Less) => ordering.is_lt(),
        Err(_) => true,
    }
}
