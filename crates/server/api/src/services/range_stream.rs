//! Answers `etcdserverpb.KV/RangeStream`: sends a range in parts, so that neither the server nor
//! the client must hold all of it.
//!
//! All parts show the store at the revision of the first one. Each is read from a new view, because
//! a view kept for a slow client would keep old files on disk. If that revision is compacted
//! meanwhile, the stream may fail, as in etcd. The last message has header, more and count. All
//! messages merged are the answer of `Range`.
//!
//! For an order other than that of keys, the whole range is sorted before the first message. etcd
//! sorts each part separately, so it sends some keys twice and others never.

use std::rc::Rc;

use bytes::Bytes;
use futures_util::stream;
use member::Error;
use proto::etcdserverpb as pb;
use state::{RangeCursor, RangeResult, validate};

use super::lazy_response::RangeFields;
use super::{disk_read, range};
use crate::call::Call;
use crate::message::{Encoded, MemoryGuard, Requests, Responses};

/// Keys of the first message. Source: upstream `server/etcdserver/v3_server.go`.
const FIRST_KEYS: usize = 10;
/// Limit for the pairs in one message; a larger pair gets its own message. gRPC clients reject
/// messages above 4 MiB by default, even if `--max-request-bytes` is larger.
const MESSAGE_BYTES: usize = 1 << 20;

/// Serves a streamed range.
pub(crate) async fn range_stream(call: Rc<Call>, requests: Requests) -> Result<Responses, Error> {
    let request: pb::RangeRequest = call.only(requests).await?;
    validate::range_stream(&request)?;
    let view = call.view(request.serializable).await?;
    call.permit(&view, |auth, user| {
        auth.may_read(user, &request.key, &request.range_end)
    })?;
    call.shard.metrics.ranges.inc();
    let keys = range::keys_visited(&view, &request);
    let head = range::read_within_budget(&call, &view, (keys, 0), move |view| {
        let (result, cursor) = view.range_head(&request, MESSAGE_BYTES)?;
        // The pairs, and the message that is made of them.
        let bytes = match cursor.is_empty() {
            true => 2 * result.kvs.iter().map(Bytes::len).sum::<usize>(),
            false => 2 * MESSAGE_BYTES + cursor.list_bytes(),
        };
        Ok((bytes, (result, cursor)))
    });
    let ((mut last, cursor), permit) = head.await?;
    let range = RangeStream {
        call,
        hold: permit.into_hold(),
        pairs: std::mem::take(&mut last.kvs).into_iter(),
        cursor,
        last,
        keys: FIRST_KEYS,
        is_over: false,
    };
    Ok(Box::pin(stream::try_unfold(range, async |mut range| {
        if range.is_over {
            return Ok(None);
        }
        Ok(Some((range.next().await?, range)))
    })))
}

struct RangeStream {
    call: Rc<Call>,
    hold: MemoryGuard,
    /// Pairs that were read but not sent yet.
    pairs: std::vec::IntoIter<Bytes>,
    cursor: RangeCursor,
    /// The fields that only the last message has.
    last: RangeResult,
    /// Most keys of the next message. The number doubles, as in etcd.
    keys: usize,
    is_over: bool,
}

impl RangeStream {
    async fn next(&mut self) -> Result<Encoded, Error> {
        let member = self.call.member();
        if self.pairs.len() == 0 {
            // Lets the thread look for requests on other connections, whatever else is ready.
            tokio::task::yield_now().await;
            let (view, cursor) = (member.view.load_full(), std::mem::take(&mut self.cursor));
            let read = move |cursor: &mut _| view.read_on(cursor, disk_read::PIECE_BYTES);
            let pairs;
            (pairs, self.cursor) = disk_read::next_piece(member, cursor, read).await?;
            self.pairs = pairs?.into_iter();
        }
        let mut bytes = 0;
        let fits = |pair: &&Bytes| {
            let is_first = bytes == 0;
            bytes += pair.len();
            is_first || bytes <= MESSAGE_BYTES
        };
        let next = self.pairs.as_slice().iter().take(self.keys);
        let count = next.take_while(fits).count();
        self.keys = self.keys.saturating_mul(2);
        let mut result = RangeResult {
            kvs: self.pairs.by_ref().take(count).collect(),
            ..self.last
        };
        self.is_over = self.pairs.len() == 0 && self.cursor.is_empty();
        let mut header = member.header(result.revision);
        if !self.is_over {
            (header, result.more, result.count) = (None, false, 0);
        }
        let encoded = RangeFields::of(header, &result).encode_streamed();
        Ok(encoded.holding(self.hold.clone()))
    }
}
