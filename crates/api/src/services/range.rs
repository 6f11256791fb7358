//! Answers `etcdserverpb.KV/Range`.
//!
//! Long ranges go on in turns ([`crate::admission::turns`]), so that a client with many of them does not
//! hold up the others.

use std::pin::pin;
use std::sync::Arc;

use arc_swap::Guard;
use bytes::Bytes;
use member::metrics::CountedRange;
use member::reads::{beside, read_failed};
use proto::error;
use proto::etcdserverpb as pb;
use state::{ReadView, validate};
use transport::grpc::frame::PREFIX_BYTES;
use transport::grpc::status::Status;

use super::large_range;
use super::lazy_response::{LazyResponse, RangeFields, ResponseEncoder, WHOLE_BYTES};
use crate::admission::response_budget;
use crate::call::{Call, Work};
use crate::invoke::Answer;

/// Ranges over more keys than this are prepared on another thread, because others would wait.
pub const LONG_KEYS: i64 = 10_000;

/// Answers a range. Copies the stored keys and values into the response without decoding them.
pub async fn range(call: &Call, request: pb::RangeRequest) -> Result<Answer, Status> {
    if !request.serializable && call.member().raft.is_learner() {
        return Err(Status::from(&error::NOT_SUPPORTED_FOR_LEARNER));
    }
    validate::range(&request)?;
    let mut counted = call.shard.count_range();
    let answer = read_range(call, request, &mut counted).await;
    counted.is_well = answer.is_ok();
    answer
}

async fn read_range(
    call: &Call,
    request: pb::RangeRequest,
    counted: &mut CountedRange<'_>,
) -> Result<Answer, Status> {
    let is_local = request.serializable || call.member().raft.reads_are_local();
    let view = call.shard.view(request.serializable).await?;
    call.permit(&view, |auth, user| {
        auth.may_read(user, &request.key, &request.range_end)
    })?;
    let waited = counted.reads(!is_local);
    let keys = keys_visited(&view, &request);
    let header = call.member().header(view.revision());
    let share_max = response_budget::share_max(call);
    let read = read_within_budget(call, &view, keys, move |view| {
        let (result, unread) = view
            .range_head(&request, WHOLE_BYTES)
            .map_err(read_failed)?;
        if unread.is_empty() {
            let framed = RangeFields::of(header, &result).frame();
            return Ok((framed.len(), Read::Whole(framed, result.kvs.len())));
        }
        let draft = ResponseEncoder::new(view, share_max).range(header, &result, unread)?;
        Ok((draft.bytes(), Read::Begun(draft)))
    });
    let (keys, answer) = match read.await? {
        Read::Whole(framed, keys) => (keys, Answer::Whole(framed)),
        Read::Begun(draft) => {
            let view = Guard::into_inner(view);
            (draft.pairs, large_range::answer(call, view, draft)?)
        }
    };
    call.work.set(Work::Read {
        waited,
        keys,
        bytes: answer.len() - PREFIX_BYTES,
    });
    Ok(answer)
}

enum Read {
    /// The framed answer, and the number of its pairs.
    Whole(Bytes, usize),
    Begun(LazyResponse),
}

/// Runs a read that looks at this many keys, and returns the bytes of memory that its answer needs.
/// Without [`response_budget`] for them, the answer is dropped, and read again when there is some.
pub async fn read_within_budget<T: Send + 'static>(
    call: &Call,
    view: &Arc<ReadView>,
    keys: i64,
    mut read: impl Fn(&ReadView) -> Result<(usize, T), Status> + Send + 'static,
) -> Result<T, Status> {
    loop {
        let outcome;
        if keys <= LONG_KEYS {
            outcome = read(view);
        } else {
            // On the heap, because it would make every call larger.
            let long = Box::pin(read_in_turn(call, view, |view| (read(view), read)));
            (outcome, read) = long.await?;
        }
        let (bytes, answer) = outcome?;
        if response_budget::take(call, bytes) {
            return Ok(answer);
        }
        drop(answer);
        Box::pin(response_budget::wait(call, bytes)).await?;
    }
}

/// Runs a long read on another thread, when it has its turn.
async fn read_in_turn<T: Send + 'static>(
    call: &Call,
    view: &Arc<ReadView>,
    read: impl FnOnce(&ReadView) -> T + Send + 'static,
) -> Result<T, Status> {
    let _turn = call.turn(&call.shard.long_ranges, 1).await?;
    let reading = pin!(async {
        let place = call.member().long_calls.range().await?;
        let view = view.clone();
        beside(place, move || read(&view)).await
    });
    call.caller.unpaused(reading).await
}

/// About how many keys a range looks at.
pub fn keys_visited(view: &ReadView, request: &pb::RangeRequest) -> i64 {
    // The count of an older revision needs all keys.
    let is_newest = request.revision <= 0 || request.revision >= view.revision();
    if is_newest && request.count_only {
        return 1;
    }
    let stops = is_newest && state::stops_at_limit(request);
    if stops && request.limit <= LONG_KEYS {
        return request.limit;
    }
    let all = keys_in(view, &request.key, &request.range_end);
    if state::reads_unsent_values(request) {
        // All values are read, and they may be large.
        return all.saturating_mul(1_000);
    }
    if stops { all.min(request.limit) } else { all }
}

/// Keys that a range has now. An old revision may have had more, but to count those takes long.
pub fn keys_in(view: &ReadView, key: &[u8], range_end: &[u8]) -> i64 {
    if range_end.is_empty() {
        return 1;
    }
    view.count(key, range_end, 0).unwrap_or(0)
}
