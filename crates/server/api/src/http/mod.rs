//! Answers plain HTTP on the client port: versions, health, metrics, the v2 API, and the v3 API as
//! JSON. Other paths are not found.
//!
//! Start with `routes`. `access` checks whether a client may ask, and `health` whether the member
//! is healthy. Source: upstream `server/etcdserver/api/etcdhttp`, `server/embed/serve.go`.

mod access;
mod admin;
mod console;
mod debug;
mod health;
mod key_history;
mod metrics;
mod pki;
mod process;
mod routes;
mod top;
mod v2;
mod v3;
mod witness;

use std::rc::Rc;

use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, StatusCode, Version, header};
use serde_json::json;
use transport::Caller;
use transport::Incoming;
use transport::grpc::body::Body;
use transport::origins::{self, Access};

use crate::admission::{self, Anonymous};
use crate::shard::Shard;
use process::FileLimit;
use routes::Exchange;

/// Answers a request that is not gRPC.
pub(crate) async fn answer(
    shard: Rc<Shard>,
    caller: Rc<Caller>,
    request: Request<()>,
    body: Incoming,
) -> Response<Body> {
    let lists = shard.member.settings().origin_lists();
    let access = lists.check(&origins::sender(&request, caller.remote.is_tls));
    let client = Anonymous {
        shard,
        caller,
        what: "HTTP",
    };

    let mut body = Some(body);
    let mut response = respond(&client, &request, &mut body, &access).await;
    access.add_headers(response.headers_mut());

    // Discard any unread body. In HTTP/1 the connection does this itself.
    if request.version() == Version::HTTP_2
        && let Some(body) = body
    {
        transport::drain::discard(body).await;
    }
    response
}

async fn respond(
    client: &Anonymous,
    request: &Request<()>,
    body: &mut Option<Incoming>,
    access: &Access,
) -> Response<Body> {
    if let Err(refusal) = access::need_host(request) {
        return *refusal;
    }

    let path = go::url::path_unescape(request.uri().path().as_bytes());
    let target = access::target(path.as_deref().unwrap_or_default());
    if let Some(refusal) = access.refusal(target) {
        admission::log_refused_page(client, request.headers(), refusal.reason);
        return access::refused(refusal);
    }
    if request.method() == Method::OPTIONS {
        return Response::new(Body::Empty);
    }

    let Ok(path) = &path else {
        return malformed();
    };
    routes::answer(Exchange {
        client,
        request,
        path,
        body,
    })
    .await
}

fn not_found() -> Response<Body> {
    error(StatusCode::NOT_FOUND, "404 page not found")
}

/// The response to a path with an invalid percent escape.
fn malformed() -> Response<Body> {
    let mut refusal = with_type("text/plain; charset=utf-8", "400 Bad Request");
    *refusal.status_mut() = StatusCode::BAD_REQUEST;
    let close = HeaderValue::from_static("close");
    refusal.headers_mut().insert(header::CONNECTION, close);
    refusal
}

/// Refuses plain HTTP on a port for gRPC only. Real etcd closes the connection without an answer.
pub(crate) fn only_grpc() -> Response<Body> {
    error(
        StatusCode::UNSUPPORTED_MEDIA_TYPE,
        "only gRPC is served here; HTTP is served at --listen-client-http-urls",
    )
}

/// Rejects the request's method. `allowed` is a comma-separated list.
fn wrong_method(allowed: &'static str) -> Response<Body> {
    let mut refusal = error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    let allow = HeaderValue::from_static(allowed);
    refusal.headers_mut().insert(header::ALLOW, allow);
    refusal
}

/// Shows a few of the variables that etcd shows, in the same structure.
fn variables(shard: &Shard) -> Response<Body> {
    let member = &shard.member;
    let raft = member.raft.get();
    let body = json!({
        "cmdline": shard.settings.command_line,
        "file_descriptor_limit": FileLimit::now().max,
        "raft.status": {
            "id": format!("{:x}", member.member_id),
            "term": raft.term,
            "lead": format!("{:x}", raft.leader),
            "commit": raft.committed,
            "applied": raft.applied,
            "raftState": if raft.is_leader { "StateLeader" } else { "StateFollower" },
        },
    });
    with_type("application/json; charset=utf-8", body.to_string())
}

fn with_type(kind: &'static str, body: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(Body::Full(Some(body.into())));
    let headers = response.headers_mut();
    // Enough for the v2 API, whose responses have the most headers.
    headers.reserve(12);
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

/// Builds an error like Go's `http.Error`: the text, and a newline.
pub(crate) fn error(code: StatusCode, text: &str) -> Response<Body> {
    let mut response = with_type("text/plain; charset=utf-8", format!("{text}\n"));
    let nosniff = HeaderValue::from_static("nosniff");
    response
        .headers_mut()
        .insert(header::X_CONTENT_TYPE_OPTIONS, nosniff);
    *response.status_mut() = code;
    response
}

/// The decoded query of a URL.
#[derive(Debug, Default)]
struct Query(Vec<(String, String)>);

impl Query {
    fn of<B>(request: &Request<B>) -> Self {
        Query::parse(request.uri().query().unwrap_or_default())
    }

    fn parse(text: &str) -> Self {
        let pairs = text.split('&').filter(|pair| !pair.is_empty());
        let decoded = pairs.map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            (unescape(name), unescape(value))
        });
        Query(decoded.collect())
    }

    fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(known, _)| known == name)
    }

    /// The first value of a name, or the empty text.
    fn get(&self, name: &str) -> &str {
        let found = self.0.iter().find(|(known, _)| known == name);
        found.map_or("", |(_, value)| value)
    }

    fn includes(&self, name: &str, value: &str) -> bool {
        self.0.iter().any(|pair| pair.0 == name && pair.1 == value)
    }
}

/// Decodes `%XX` and `+`. Invalid escapes stay as they are.
fn unescape(text: &str) -> String {
    String::from_utf8_lossy(&go::url::query_unescape_lenient(text.as_bytes())).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_is_decoded_and_may_repeat_names() {
        let query = Query::parse("exclude=NOSPACE&exclude=a%2Bb+c&verbose&x=%zz");
        assert!(query.includes("exclude", "NOSPACE") && query.includes("exclude", "a+b c"));
        assert!(query.has("verbose") && !query.has("VERBOSE"));
        assert_eq!(query.get("x"), "%zz");
    }
}
