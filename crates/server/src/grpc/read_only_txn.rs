//! Answers a transaction that only reads. It is treated like a range: a long one waits for its turn
//! and is prepared on another thread, and a large answer is read while it is sent.

use std::collections::VecDeque;
use std::time::Instant;

use arc_swap::Guard;
use bytes::BytesMut;
use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use state::{RangeResult, ReadView, Unread, validate};

use super::call::Call;
use super::frame;
use super::invoke::Answer;
use super::kv::{self, LONG_KEYS, Parts, WHOLE_BYTES};
use super::large_range::{LargeRange, Part};
use super::status::Status;
use crate::member::reads::read_failed;
use crate::metrics::RequestType;

/// The field of `TxnResponse` with the results, and that of `ResponseOp` for a range.
const RESPONSES: u32 = 3;
const RESPONSE_RANGE: u32 = 1;

/// A range of the chosen branch.
struct Range {
    result: RangeResult,
    unread: Unread,
    parts: Parts,
    /// Length of its `RangeResponse`, the unread pairs included.
    length: usize,
}

/// `request` must be valid and read-only.
pub async fn answer(call: &Call, request: pb::TxnRequest) -> Result<Answer, Status> {
    let begun = Instant::now();
    let answer = read(call, request).await;
    let metrics = &call.session.metrics;
    metrics.request(RequestType::READ_ONLY_TXN, answer.is_ok(), begun.elapsed());
    answer
}

async fn read(call: &Call, request: pb::TxnRequest) -> Result<Answer, Status> {
    let view = call
        .session
        .view(validate::is_serializable(&request))
        .await?;
    call.permit(&view, |auth, user| {
        auth.may_txn(user, view.leases(), &request)
    })?;
    let header = call.member().header(view.revision());
    let keys = keys_visited(&view, &request);
    let prepare = move |view: &ReadView| prepare(view, &request, header);
    let (length, parts) = kv::read_in_turn(call, &view, keys, prepare).await??;
    if let (1, Some(Part::Ready(whole))) = (parts.len(), parts.front()) {
        return Ok(Answer::Whole(whole.clone()));
    }
    let large = LargeRange::new(call.member().clone(), Guard::into_inner(view), parts);
    Ok(Answer::Large(length, large.pieces()))
}

/// At most about this many keys are looked at.
fn keys_visited(view: &ReadView, request: &pb::TxnRequest) -> i64 {
    let compared = request.compare.iter();
    let compared = compared.map(|compare| kv::keys_in(view, &compare.key, &compare.range_end));
    let operations = request.success.iter().chain(&request.failure);
    let read = operations.map(|operation| match &operation.request {
        Some(Request::RequestRange(range)) => kv::keys_visited(view, range),
        _ => 0,
    });
    let (compared, read): (i64, i64) = (compared.sum(), read.sum());
    if compared > LONG_KEYS || read <= LONG_KEYS {
        return compared + read;
    }
    // Only the other branch may be long. `prepare` reports an error.
    let (_, chosen) = view.txn_branch(request).unwrap_or_default();
    compared
        + chosen
            .iter()
            .map(|range| kv::keys_visited(view, range))
            .sum::<i64>()
}

/// The length of the framed `TxnResponse`, and its parts. About [`WHOLE_BYTES`] of them are read.
fn prepare(
    view: &ReadView,
    request: &pb::TxnRequest,
    header: Option<pb::ResponseHeader>,
) -> Result<(usize, VecDeque<Part>), Status> {
    let (succeeded, requests) = view.txn_branch(request).map_err(read_failed)?;
    let head = pb::TxnResponse {
        header,
        succeeded,
        responses: Vec::new(),
    };
    let mut length = head.encoded_len();
    let mut ranges = Vec::with_capacity(requests.len());
    for request in requests {
        let begun = kv::begin(view, request, WHOLE_BYTES.saturating_sub(length));
        let (result, unread, unread_bytes) = begun.map_err(read_failed)?;
        // Inner headers have only the revision, as in etcd.
        let header = pb::ResponseHeader {
            revision: result.revision,
            ..Default::default()
        };
        let parts = Parts::of(Some(header), &result);
        let range = Range {
            length: parts.length + unread_bytes,
            result,
            unread,
            parts,
        };
        length += kv::field_bytes(kv::field_bytes(range.length));
        kv::check_length(length)?;
        ranges.push(range);
    }
    Ok((frame::PREFIX_BYTES + length, encode(&head, ranges, length)))
}

fn encode(head: &pb::TxnResponse, ranges: Vec<Range>, length: usize) -> VecDeque<Part> {
    let mut parts = VecDeque::new();
    let mut ready = BytesMut::with_capacity(frame::PREFIX_BYTES + length.min(WHOLE_BYTES));
    frame::put_prefix(&mut ready, length);
    head.encode(&mut ready).expect("the buffer grows as needed");
    for range in ranges {
        for (field, length) in [
            (RESPONSES, kv::field_bytes(range.length)),
            (RESPONSE_RANGE, range.length),
        ] {
            encode_key(field, WireType::LengthDelimited, &mut ready);
            encode_varint(length as u64, &mut ready);
        }
        range.parts.write_start(&range.result, &mut ready);
        if !range.unread.is_empty() {
            let before = std::mem::take(&mut ready).freeze();
            parts.extend([Part::Ready(before), Part::Unread(range.unread)]);
        }
        range.parts.write_end(&mut ready);
    }
    parts.push_back(Part::Ready(ready.freeze()));
    parts
}
