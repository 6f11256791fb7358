//! Applies ranges, puts, deletions, transactions and compactions.

use proto::error;
use proto::etcdserverpb as pb;
use storage::catalog::Table;
use storage::planted;
use storage::segments::Revision;

use super::{ApplyResult, Outputs};
use crate::State;
use crate::alarm::Effect;
use crate::auth::{self, Caller};
use crate::mvcc::deferred::Reads;
use crate::mvcc::hash::revision_key;
use crate::mvcc::txn;
use crate::mvcc::write::Writer;
use crate::outcome::{Fact, ReadError, Response, header};
use crate::quota;
use crate::tables::meta;

/// Answers a range that went through the raft log. Old members propose such ranges when
/// authentication is enabled.
pub(super) fn range(
    state: &mut State,
    request: &pb::RangeRequest,
    caller: Caller<'_>,
) -> ApplyResult {
    state.small.alarms.refuses(Effect::Touches)?;
    let auth = &state.small.auth;
    auth.may_read(caller, &request.key, &request.range_end)?;
    let segments = state.store.segments.view();
    let result = state.store.reader(&segments).range(request)?;
    Ok(Response::Range(txn::response_of(result)?))
}

pub(super) fn put(
    state: &mut State,
    request: &pb::PutRequest,
    caller: Caller<'_>,
    outputs: &mut Outputs,
) -> ApplyResult {
    state.small.alarms.refuses(Effect::Grows)?;
    auth::check_put(&state.small.auth, caller, state.leases.as_view(), request)?;
    let room = quota::fits_quota(state, quota::put_cost(request));
    let segments = state.store.segments.view();
    let checked = txn::check_put(&state.store.reader(&segments), &state.leases, request);
    if matches!(&checked, Err(ReadError::Rejected(why)) if *why.0 == error::KEY_NOT_FOUND) {
        outputs.tally.lookups += 1;
    }
    checked?;
    let mut writer = Writer::new(&mut state.store, &mut state.leases, outputs);
    let mut reads = Reads::new(state.params.response_bytes);
    let response = txn::put(&mut writer, &mut reads, request)?;
    let revision = writer.finish();
    assert_eq!(response.header, header(revision));
    assert_eq!(outputs.changes, 1, "a put is one change");
    outputs.deferred = reads.finish(&outputs.tally);
    quota::answer(state, room, Response::Put(response), outputs)
}

pub(super) fn delete_range(
    state: &mut State,
    request: &pb::DeleteRangeRequest,
    caller: Caller<'_>,
    outputs: &mut Outputs,
) -> ApplyResult {
    state.small.alarms.refuses(Effect::Touches)?;
    state.small.auth.may_delete(caller, request)?;
    let mut writer = Writer::new(&mut state.store, &mut state.leases, outputs);
    let mut reads = Reads::new(state.params.response_bytes);
    let response = txn::delete(&mut writer, &mut reads, request)?;
    let revision = writer.finish();
    assert_eq!(response.header, header(revision));
    assert_eq!(
        i64::from(outputs.changes),
        response.deleted,
        "each deleted key is a change"
    );
    outputs.deferred = reads.finish(&outputs.tally);
    Ok(Response::DeleteRange(response))
}

pub(super) fn txn(
    state: &mut State,
    request: &pb::TxnRequest,
    caller: Caller<'_>,
    outputs: &mut Outputs,
) -> ApplyResult {
    let cost = quota::txn_cost(request);
    state.small.alarms.refuses(if cost > 0 {
        Effect::Grows
    } else {
        Effect::Touches
    })?;
    let auth = &state.small.auth;
    auth.may_txn(caller, state.leases.as_view(), request)?;
    let room = quota::fits_quota(state, cost);
    let segments = state.store.segments.view();
    let reader = state.store.reader(&segments);
    let plan = txn::decide(&reader, request)?;
    outputs.tally.checks = plan.checks();
    txn::check(&reader, &state.leases, &plan)?;
    let mut writer = Writer::new(&mut state.store, &mut state.leases, outputs);
    let mut reads = Reads::new(state.params.response_bytes);
    let mut response = match txn::execute(&mut writer, &mut reads, &plan) {
        Ok(response) => response,
        Err(error) => {
            planted!(TxnAppliedInPart => {
                writer.finish();
                return Err(error);
            });
            return Err(must_not_be_refused(error));
        }
    };
    response.header = header(writer.finish());
    assert!(
        cost > 0 || outputs.tally.puts == 0,
        "a put has passed the quota for free"
    );
    outputs.deferred = reads.finish(&outputs.tally);
    quota::answer(state, room, Response::Txn(response), outputs)
}

/// The transaction that etcd 3.2 carries out for one of a newer client: the lease of a key is equal
/// to every value.
pub(super) fn as_in_3_2(request: &pb::TxnRequest) -> pb::TxnRequest {
    let mut txn = request.clone();
    for compare in &mut txn.compare {
        if compare.target == pb::compare::CompareTarget::Lease as i32 {
            // An unknown target.
            compare.target = -1;
        }
    }
    txn
}

pub(super) fn compaction(
    state: &mut State,
    request: &pb::CompactionRequest,
    outputs: &mut Outputs,
) -> ApplyResult {
    state.small.alarms.refuses(Effect::Touches)?;
    let revision = request.revision;
    state.store.compact(revision)?;
    // etcd reads the revision for its answer with a range.
    outputs.tally.lookups += 1;
    // Set both markers at once, on every member alike. The old versions are removed later, but
    // reads, hashes and snapshots leave them out from now on, so there is no difference between
    // "scheduled" and "finished".
    let marker = revision_key(Revision {
        main: revision,
        sub: 0,
    });
    state
        .tables
        .set(Table::Meta, meta::SCHEDULED_COMPACT_REV, marker);
    state
        .tables
        .set(Table::Meta, meta::FINISHED_COMPACT_REV, marker);
    outputs.facts.push(Fact::Compacted {
        revision,
        physical: request.physical,
    });
    Ok(Response::Compaction(pb::CompactionResponse {
        header: header(state.store.revision),
    }))
}

/// Only the disk can fail after [`txn::check`], so a rejection here is a bug.
fn must_not_be_refused(error: ReadError) -> ReadError {
    if let ReadError::Rejected(rejected) = &error {
        panic!("a checked transaction was refused halfway: {rejected}");
    }
    error
}
