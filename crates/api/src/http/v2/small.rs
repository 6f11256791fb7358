//! The short way for requests for keys: without header maps, and without the checks that the
//! configuration leaves out.
//!
//! An answer has the same bytes as one of `keys`; `conformance/tests/v2.rs` compares them. Whatever
//! is unusual is left to `keys`: options for browsers, passwords, the audit log, wrong parameters,
//! watches.

use std::rc::Rc;
use std::sync::Arc;

use http::{Method, StatusCode};
use member::Member;
use state::membership::id_to_hex;
use state::v2::Event;
use transport::small::{SmallAnswer, SmallRequest, SmallResponse};
use transport::{Caller, Protocols, origins};

use super::form::Form;
use super::keys::{self, KeyRequest};
use super::store::{self, StoreError};
use super::{answers, auth};
use crate::access::need_service;
use crate::http::access;
use crate::shard::Shard;

/// Answers a request for a key. `None`: it needs the long way.
pub fn answer(
    shard: &Rc<Shard>,
    caller: &Caller,
    request: SmallRequest<'_>,
) -> Option<SmallAnswer> {
    let key = request.path.as_bytes().strip_prefix(keys::PREFIX)?;
    if !key.starts_with(b"/") || !is_plain(&shard.member, caller) {
        return None;
    }
    let method = match request.method {
        "GET" => Method::GET,
        "PUT" => Method::PUT,
        "POST" => Method::POST,
        "DELETE" => Method::DELETE,
        _ => return None,
    };
    if request.form.len() > shard.member.limits.request_bytes_max {
        return None;
    }
    let mut form = Form::default();
    form.add(request.form).ok()?;
    form.add(request.query.as_bytes()).ok()?;
    let KeyRequest {
        request,
        with_nodes,
    } = keys::parse(&method, key, form, store::now_ns()).ok()?;
    if request.wait() {
        return None;
    }
    let shard = shard.clone();
    Some(Box::pin(async move {
        let outcome = keys::run(&shard, request).await;
        write(&shard.member, &outcome, with_nodes)
    }))
}

/// Whether nothing is configured that depends on the client or on its headers.
fn is_plain(member: &Member, caller: &Caller) -> bool {
    matches!(caller.protocols, Protocols::Both | Protocols::Http)
        && access::lists(member.settings()).are_open()
        && super::is_served(member)
        && member.audit.is_none()
        && !auth::is_enabled(member)
        && need_service(member).is_ok()
}

fn write(member: &Member, outcome: &Result<Arc<Event>, StoreError>, with_nodes: bool) -> Vec<u8> {
    let (status, index, body) = match outcome {
        Ok(event) => {
            let status = match event.is_creation() {
                true => StatusCode::CREATED,
                false => StatusCode::OK,
            };
            (status, event.index, keys::body(event, with_nodes))
        }
        Err(refusal) => {
            let error = refusal.to_error();
            let status = answers::status(error.code.status);
            (status, error.index, answers::error_body(&error))
        }
    };
    let mut response = SmallResponse::new(status, body.len());
    response.header("Content-Type", "application/json");
    response.number("X-Etcd-Index", index);
    if outcome.is_ok() {
        let (committed, term) = answers::raft_indexes(member);
        response.number("X-Raft-Index", committed);
        response.number("X-Raft-Term", term);
    }
    response.header("X-Etcd-Cluster-Id", &id_to_hex(member.cluster_id));
    for (name, value) in origins::OPEN_HEADERS {
        response.header(name, value);
    }
    response.finish(&body)
}

#[cfg(test)]
mod tests {
    use proto::methods::Method;

    use super::*;
    use crate::call::tests::call;

    #[tokio::test]
    async fn usual_requests_take_the_short_way_and_unusual_ones_do_not() {
        let call = call(Method::Range, &[]);
        let takes = |method, path, query| {
            let request = SmallRequest {
                method,
                path,
                query,
                form: b"",
            };
            answer(&call.shard, &call.caller, request).is_some()
        };
        for method in ["GET", "PUT", "POST", "DELETE"] {
            assert!(takes(method, "/v2/keys/a/b", "recursive=true"));
        }
        assert!(!takes("PATCH", "/v2/keys/a", ""));
        assert!(!takes("GET", "/v2/keys/a", "wait=true"));
        assert!(!takes("GET", "/v2/keys/a", "recursive=x"));
        assert!(!takes("GET", "/v2/keysa", ""));
        assert!(!takes("GET", "/v2/members", ""));
    }
}
