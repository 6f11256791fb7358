//! The responses with which a member reports that the sender was removed.
//!
//! A removal stops the sender for good, so a status is not enough: a service mesh or another program
//! at a peer URL can respond with 403 or 410 too. etcd 3.4 to 3.7 also send the cluster ID and these
//! texts. Source: upstream `rafthttp/http.go` and `EtcdServer.Process`.

use http::StatusCode;

use super::headers::{CLUSTER_ID, hex};
use crate::peer::response::{Rejection, refuse, with_type};

const STREAM_BODY: &str = "removed member";
const POST_BODY: &str = r#"{"message":"cannot process message from removed member"}"#;

/// Rejects a removed member's request for a stream.
pub(crate) fn reject_stream(cluster_id: u64) -> Rejection {
    let mut response = refuse(StatusCode::GONE, STREAM_BODY);
    response.headers_mut().insert(CLUSTER_ID, hex(cluster_id));
    response
}

/// Rejects a removed member's message or snapshot.
pub(crate) fn reject_post(cluster_id: u64) -> Rejection {
    let mut response = with_type("application/json", POST_BODY);
    *response.status_mut() = StatusCode::FORBIDDEN;
    response.headers_mut().insert(CLUSTER_ID, hex(cluster_id));
    Box::new(response)
}

/// Whether a response reports a removal. The caller checks that it comes from this cluster.
pub(super) fn is_reported(status: StatusCode, body: &[u8]) -> bool {
    let expected = match status {
        StatusCode::GONE => STREAM_BODY,
        StatusCode::FORBIDDEN => POST_BODY,
        _ => return false,
    };
    body.trim_ascii_end() == expected.as_bytes()
}
