//! Sizes the requests that read a long range.

use prost::Message;
use proto::etcdserverpb::{RangeRequest, RangeResponse};

/// Keys of a page, at first and at most. Large values lower the number, so that a page has about [`BYTES`].
pub const KEYS_FIRST: i64 = 16;
const KEYS_MAX: i64 = 2_000;
const BYTES: usize = 4 << 20;

/// The request for the keys after `page`, which answers `request`. `None` at the end.
pub fn next(request: RangeRequest, page: &RangeResponse) -> Option<RangeRequest> {
    let last = page.kvs.last().filter(|_| page.more)?;
    let bytes: usize = page.kvs.iter().map(Message::encoded_len).sum();
    let fitting = (page.kvs.len() * BYTES / bytes.max(1)) as i64;
    Some(RangeRequest {
        key: [&last.key[..], b"\0"].concat().into(),
        limit: fitting.clamp(1, KEYS_MAX.min(4 * request.limit)),
        ..request
    })
}
