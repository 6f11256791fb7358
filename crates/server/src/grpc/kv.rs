//! Answers `etcdserverpb.KV`.
//!
//! Writes and long ranges go on in turns ([`crate::calls::turns`]), so that a client with many of
//! them does not hold up the others. Leases, locks and changes of members need no turn.

use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::Guard;
use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};
use proto::error::{self, Code};
use proto::etcdserverpb as pb;
use state::{RangeResult, ReadError};
use state::{ReadView, Response, Unread, quota, validate};

use super::body::Piece;
use super::call::{Call, Work};
use super::frame;
use super::invoke::Answer;
use super::large_range::{LargeRange, PIECE_BYTES, Part};
use super::status::Status;
use crate::calls::turns::Turn;
use crate::member::reads::{beside, read_failed};
use crate::metrics::RequestType;
use crate::reserves;

/// Larger answers are read while they are sent.
pub const WHOLE_BYTES: usize = 4 * PIECE_BYTES;
/// Ranges over more keys than this are prepared on another thread, because others would wait.
pub const LONG_KEYS: i64 = 10_000;
/// Largest message. Source: upstream `server/etcdserver/api/v3rpc/grpc.go`.
const MESSAGE_BYTES_MAX: usize = i32::MAX as usize;
/// Bytes of a write that cost as much as the write itself.
const COST_BYTES: u64 = 4 << 10;

/// Answers a range. Copies the stored keys and values into the response without decoding them.
pub async fn range(call: &Call, request: pb::RangeRequest) -> Result<Answer, Status> {
    if !request.serializable && call.member().raft.is_learner() {
        return Err(Status::from(&error::NOT_SUPPORTED_FOR_LEARNER));
    }
    validate::range(&request)?;
    let begun = Instant::now();
    let answer = read_range(call, request, begun).await;
    let metrics = &call.session.metrics;
    metrics.request(RequestType::RANGE, answer.is_ok(), begun.elapsed());
    answer
}

async fn read_range(
    call: &Call,
    request: pb::RangeRequest,
    begun: Instant,
) -> Result<Answer, Status> {
    let is_local = request.serializable || call.member().raft.reads_are_local();
    let view = call.session.view(request.serializable).await?;
    // Reading the clock is not free, and most reads do not wait.
    let waited = if is_local {
        Duration::ZERO
    } else {
        begun.elapsed()
    };
    call.permit(&view, |auth, user| {
        auth.may_read(user, &request.key, &request.range_end)
    })?;
    let keys = keys_visited(&view, &request);
    let begun = read_in_turn(call, &view, keys, move |view| {
        begin(view, &request, WHOLE_BYTES)
    });
    let (result, unread, unread_bytes) = begun.await?.map_err(read_failed)?;
    call.session.metrics.ranges.inc();
    let parts = Parts::of(call.member().header(result.revision), &result);
    let length = parts.length + unread_bytes;
    check_length(length)?;
    call.work.set(Work::Read {
        waited,
        keys: result.kvs.len() + unread.len(),
        bytes: length,
    });
    if unread.is_empty() {
        return Ok(Answer::Whole(parts.frame(&result)));
    }
    let (start, end) = parts.frame_around(&result, unread_bytes);
    let member = call.member().clone();
    let parts = [Part::Ready(start), Part::Unread(unread), Part::Ready(end)];
    let range = LargeRange::new(member, Guard::into_inner(view), parts.into());
    let length = frame::PREFIX_BYTES + length;
    Ok(Answer::Large(length, range.pieces()))
}

/// Refuses an answer that is too large for one message, in grpc-go's words.
pub fn check_length(length: usize) -> Result<(), Status> {
    if length <= MESSAGE_BYTES_MAX {
        return Ok(());
    }
    let why =
        format!("grpc: trying to send message larger than max ({length} vs. {MESSAGE_BYTES_MAX})");
    Err(Status::new(Code::ResourceExhausted, why))
}

/// Encodes an answer that may have any number of pairs.
fn framed(response: &impl Message) -> Result<Bytes, Status> {
    check_length(response.encoded_len())?;
    Ok(frame::encode(response))
}

/// Reads a range, or `bytes_max` of a large one. Also returns the bytes that the others take in
/// the answer.
pub fn begin(
    view: &ReadView,
    request: &pb::RangeRequest,
    bytes_max: usize,
) -> Result<(RangeResult, Unread, usize), ReadError> {
    let (result, unread) = view.range_head(request, bytes_max)?;
    let unread_bytes = view.lengths(&unread).map(field_bytes).sum();
    Ok((result, unread, unread_bytes))
}

/// Runs a read that looks at this many keys. A long one waits for its turn, and runs on another
/// thread.
pub async fn read_in_turn<T: Send + 'static>(
    call: &Call,
    view: &Arc<ReadView>,
    keys: i64,
    read: impl FnOnce(&ReadView) -> T + Send + 'static,
) -> Result<T, Status> {
    if keys <= LONG_KEYS {
        return Ok(read(view));
    }
    let _turn = call.session.long_ranges.take(1, || call.client()).await?;
    let place = call.member().long_calls.range().await?;
    let view = view.clone();
    Box::pin(beside(place, move || read(&view))).await
}

/// About how many keys a range looks at.
pub fn keys_visited(view: &ReadView, request: &pb::RangeRequest) -> i64 {
    // The count of an older revision needs all keys.
    let is_newest = request.revision <= 0 || request.revision >= view.revision();
    if is_newest && request.count_only {
        return 1;
    }
    let all = keys_in(view, &request.key, &request.range_end);
    if is_newest && state::stops_at_limit(request) {
        all.min(request.limit)
    } else {
        all
    }
}

/// Keys that a range has now. An old revision may have had more, but to count those takes long.
pub fn keys_in(view: &ReadView, key: &[u8], range_end: &[u8]) -> i64 {
    if range_end.is_empty() {
        return 1;
    }
    view.count(key, range_end, 0).unwrap_or(0)
}

/// Waits until a write may go on.
async fn turn(call: &Call, cost: u64) -> Result<Turn, Status> {
    let cost = usize::try_from(1 + cost / COST_BYTES).unwrap_or(usize::MAX);
    let turn = call.session.writes.take(cost, || call.client()).await;
    turn.map_err(Status::from)
}

pub async fn put(call: &Call, request: pb::PutRequest) -> Result<Bytes, Status> {
    validate::put(&request)?;
    let cost = quota::put_cost(&request);
    need_room(call, cost).await?;
    let _turn = turn(call, cost).await?;
    let request = pb::InternalRaftRequest {
        put: Some(request),
        ..Default::default()
    };
    match call.response(request).await? {
        Response::Put(mut response) => {
            call.member().complete(&mut response.header);
            Ok(frame::encode(&response))
        }
        other => Err(unexpected(&other)),
    }
}

pub async fn delete_range(call: &Call, request: pb::DeleteRangeRequest) -> Result<Bytes, Status> {
    validate::delete_range(&request)?;
    let _turn = turn(call, 0).await?;
    let request = pb::InternalRaftRequest {
        delete_range: Some(request),
        ..Default::default()
    };
    match call.response(request).await? {
        Response::DeleteRange(mut response) => {
            call.member().complete(&mut response.header);
            framed(&response)
        }
        other => Err(unexpected(&other)),
    }
}

/// Answers a valid transaction that may write.
pub async fn txn(call: &Call, request: pb::TxnRequest) -> Result<Bytes, Status> {
    let cost = quota::txn_cost(&request);
    need_room(call, cost).await?;
    let _turn = turn(call, cost).await?;
    let request = pb::InternalRaftRequest {
        txn: Some(request),
        ..Default::default()
    };
    match call.response(request).await? {
        Response::Txn(mut response) => {
            call.member().complete(&mut response.header);
            framed(&response)
        }
        other => Err(unexpected(&other)),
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
        reserves::give();
        return Err(Status::from(&error::TOO_MANY_REQUESTS));
    }
    if cost == 0 || call.member().has_room(cost) {
        return Ok(());
    }
    let member_id = call.member().member_id;
    let view = call.member().view.load_full();
    if view.alarms().has(member_id, pb::AlarmType::Nospace) {
        return Err(Status::from(&error::NO_SPACE));
    }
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

const KVS: u32 = 2;
const MORE: u32 = 3;
const COUNT: u32 = 4;
/// The only field of `RangeStreamResponse`.
const RANGE_RESPONSE: u32 = 1;

/// Length of an encoded message, such as a pair, as a field whose number is below 16.
pub fn field_bytes(length: usize) -> usize {
    key_len(KVS) + encoded_len_varint(length as u64) + length
}

/// Appends an encoded pair as a field of `RangeResponse`.
pub fn put_pair(kv: &Bytes, to: &mut BytesMut) {
    encode_key(KVS, WireType::LengthDelimited, to);
    encode_varint(kv.len() as u64, to);
    to.put_slice(kv);
}

/// Builds a framed `RangeStreamResponse` with one part of a range.
pub fn streamed(header: Option<pb::ResponseHeader>, result: &RangeResult) -> Piece {
    let parts = Parts::of(header, result);
    let inner = parts.length as u64;
    let length = key_len(RANGE_RESPONSE) + encoded_len_varint(inner) + parts.length;
    let mut framed = BytesMut::with_capacity(5 + length);
    frame::put_prefix(&mut framed, length);
    encode_key(RANGE_RESPONSE, WireType::LengthDelimited, &mut framed);
    encode_varint(inner, &mut framed);
    parts.write(result, &mut framed);
    Piece::one(framed.freeze())
}

/// The fields before and after the pairs of a `RangeResponse`, and its total length.
pub struct Parts {
    head: pb::RangeResponse,
    tail: pb::RangeResponse,
    pub length: usize,
}

impl Parts {
    pub fn of(header: Option<pb::ResponseHeader>, result: &RangeResult) -> Self {
        let head = pb::RangeResponse {
            header,
            ..Default::default()
        };
        let tail = pb::RangeResponse {
            more: result.more,
            count: result.count,
            ..Default::default()
        };
        let kvs: usize = result.kvs.iter().map(|kv| field_bytes(kv.len())).sum();
        let length = head.encoded_len() + kvs + tail.encoded_len();
        Parts { head, tail, length }
    }

    /// Builds a framed `RangeResponse` from pairs that are already encoded.
    fn frame(&self, result: &RangeResult) -> Bytes {
        let mut framed = BytesMut::with_capacity(frame::PREFIX_BYTES + self.length);
        frame::put_prefix(&mut framed, self.length);
        self.write(result, &mut framed);
        framed.freeze()
    }

    /// Like [`Parts::frame`], for an answer with `more` bytes of pairs between start and end.
    fn frame_around(&self, result: &RangeResult, more: usize) -> (Bytes, Bytes) {
        let end = self.tail.encode_to_vec();
        let length = frame::PREFIX_BYTES + self.length - end.len();
        let mut start = BytesMut::with_capacity(length);
        frame::put_prefix(&mut start, self.length + more);
        self.write_start(result, &mut start);
        (start.freeze(), end.into())
    }

    fn write(&self, result: &RangeResult, to: &mut BytesMut) {
        self.write_start(result, to);
        self.write_end(to);
    }

    pub fn write_end(&self, to: &mut BytesMut) {
        self.tail.encode(to).expect("the buffer grows as needed");
    }

    pub fn write_start(&self, result: &RangeResult, to: &mut BytesMut) {
        self.head.encode(to).expect("the buffer grows as needed");
        result.kvs.iter().for_each(|kv| put_pair(kv, to));
    }
}

// Fields are written in this order: header 1, kvs 2, more 3, count 4.
const _: () = assert!(KVS < MORE && MORE < COUNT);

#[cfg(test)]
mod tests {
    use super::*;
    use proto::etcdserverpb::request_op::Request;
    use proto::mvccpb::KeyValue;

    #[test]
    fn a_range_framed_by_hand_is_what_the_encoder_would_write() {
        let kv = |key: &'static str| KeyValue {
            key: key.into(),
            value: "v".into(),
            mod_revision: 7,
            ..Default::default()
        };
        let header = Some(pb::ResponseHeader {
            cluster_id: 1,
            member_id: 2,
            revision: 3,
            raft_term: 4,
        });
        let expected = pb::RangeResponse {
            header,
            kvs: vec![kv("a"), kv("b")],
            more: true,
            count: 9,
        };
        let kvs = expected
            .kvs
            .iter()
            .map(|kv| kv.encode_to_vec().into())
            .collect();
        let result = RangeResult {
            revision: 3,
            kvs,
            more: true,
            count: 9,
        };
        let parts = Parts::of(header, &result);
        assert_eq!(parts.frame(&result), frame::encode(&expected));
        let (start, end) = parts.frame_around(&result, 0);
        assert_eq!([start, end].concat(), frame::encode(&expected));
        let expected = pb::RangeStreamResponse {
            range_response: Some(expected),
        };
        assert_eq!(streamed(header, &result).data, frame::encode(&expected));
    }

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
        crate::mutations::each(&samples, |bytes| {
            let nested = proto::nested::txn(Bytes::copy_from_slice(bytes));
            assert_eq!(nested, pb::TxnRequest::decode(bytes).ok());
        });
    }
}
