//! Looks for the key that a lookup has missed by its spelling or its API.

use client::Client as _;
use http::StatusCode;
use proto::etcdserverpb::RangeRequest;

use super::query::Query;
use crate::follow::{Source, v2};
use crate::names::quoted;
use crate::update::V2Failure;

/// A larger response also shows that the key exists.
const V2_BYTES_MAX: usize = 4 << 10;

/// A sentence that names it. A failed call counts as no match.
pub(super) async fn similar_key(source: &Source, query: &Query) -> Option<String> {
    let (name, like): (_, fn(String) -> Query) = match query {
        Query::Key(name) => (name, Query::Key),
        Query::Keys(prefix) => (prefix, Query::Keys),
        Query::Service { .. } | Query::Services => return None,
    };
    let bare = name.trim().trim_end_matches('*').replace("//", "/");
    let path = bare.trim_start_matches('/');
    if path.is_empty() {
        return None;
    }

    let mut others = vec![like(format!("/{path}")), like(path.to_owned())];
    if let Query::Key(_) = query {
        let stem = bare.trim_end_matches('/');
        others.extend([Query::Key(stem.to_owned()), Query::Keys(format!("{stem}/"))]);
    }
    for other in others.iter().filter(|other| *other != query) {
        let span = other.span()?;
        let request = RangeRequest {
            key: span.start,
            range_end: span.end,
            serializable: true,
            count_only: true,
            ..RangeRequest::default()
        };
        if source.call(&request).await.is_ok_and(|it| it.count > 0) {
            return Some(format!("did you mean the {other}?"));
        }
    }

    let parts = Vec::from_iter(path.split('/').map(go::url::path_escape));
    let target = format!("/v2/keys/{}", parts.join("/"));
    let exists = match v2::get_once(source, &target, V2_BYTES_MAX).await {
        Ok(response) => {
            response.status() == StatusCode::OK && response.headers().contains_key("x-etcd-index")
        }
        Err(why) => matches!(why, V2Failure::Unusable(_)),
    };
    exists.then(|| {
        let path = quoted(format!("/{path}"));
        format!("{path} exists only in the v2 API, whose keys a template cannot read")
    })
}
