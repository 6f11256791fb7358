//! The header that keeps the peer traffic of different lineages apart (decision 0027).

use std::fmt;
use std::sync::Arc;

use http::{HeaderMap, HeaderName, HeaderValue};
use state::lineage::Tag;
use state::membership::id_to_hex;

use super::repair::protocol::CLUSTER_ID;

pub(super) const TAG: HeaderName = HeaderName::from_static("x-quorate-history-id");
/// The response to another lineage, with status 412.
pub(super) const MISMATCH: &str = "cluster history mismatch";

/// Returns the sender's current lineage tag, which changes when the lineage gets its ID.
#[derive(Clone)]
pub(super) struct Source(pub(super) Arc<dyn Fn() -> Tag + Send + Sync>);

impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", (self.0)())
    }
}

pub(super) fn announce(tag: Tag, headers: &mut HeaderMap) {
    if !tag.is_unknown() {
        headers.insert(TAG, HeaderValue::from_str(&tag.to_string()).expect("ASCII"));
    }
}

pub(super) fn tag_in(headers: &HeaderMap) -> Tag {
    let value = headers.get(TAG);
    value
        .map(|value| Tag::parse(value.as_bytes()))
        .unwrap_or_default()
}

/// Whether a request must get [`MISMATCH`]. A request with another cluster ID gets etcd's text from
/// its handler instead.
pub(super) fn is_mismatch(own: Tag, cluster_id: u64, headers: &HeaderMap) -> bool {
    let is_own_cluster = |id: &HeaderValue| id.as_bytes() == id_to_hex(cluster_id).as_bytes();
    !own.accepts(tag_in(headers)) && headers.get(CLUSTER_ID).is_none_or(is_own_cluster)
}
