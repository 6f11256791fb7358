//! The v2 API: `/v2/*` on the client port, as etcd up to 3.5 serves it.
//!
//! Start with [`answer`]. `keys` has the requests for keys and `watch` those that wait; `form` reads
//! their parameters. `members`, `stats` and `auth` have the other paths. `access` decides who may do
//! what. Source: upstream 3.4 `etcdserver/api/v2http`.

mod access;
mod accounts;
pub(super) mod auth;
mod bodies;
mod context;
pub(super) mod discovery_token;
mod form;
mod keys;
mod members;
pub(super) mod path;
mod responses;
mod stats;
mod store;
mod traffic;
mod watch;

use std::cell::{Cell, OnceCell};
use std::time::Instant;

use audit_log::Api;
use bytes::Bytes;
use http::{Response, StatusCode};
use member::{Error, Member};
use proto::error::Code;
use transport::Incoming;
use transport::grpc::body::Body;

use super::not_found;
use super::routes::Exchange;
use crate::admission::body_limit;
use crate::observe::audit;
use context::RequestContext;

/// Answers a request whose path is clean.
pub(crate) async fn answer(exchange: Exchange<'_>) -> Response<Body> {
    let Exchange { request, path, .. } = exchange;
    let shard = &exchange.client.shard;
    let caller = &exchange.client.caller;
    let member = &shard.member;
    if !is_served(member) {
        return not_found();
    }

    let body = exchange.body.as_mut().expect("nobody has taken the body");
    let mut context = RequestContext {
        shard,
        caller,
        has_written: Cell::new(false),
        is_watch: Cell::new(false),
        method: request.method(),
        version: request.version(),
        path,
        query: request.uri().query().unwrap_or_default(),
        headers: request.headers(),
        body: Bytes::new(),
        user: OnceCell::new(),
    };
    let line = audit::begin_http(shard, caller, Api::V2, request.method(), path);

    let response = match read_body(&context, body).await {
        Ok(body) => {
            context.body = body;
            route(&context).await.unwrap_or_else(not_found)
        }
        Err(why) if is_below(path, keys::PREFIX) => keys::unreadable(member, why),
        Err(why @ Error::Overload(_)) => responses::unavailable(&why.message()),
        Err(why) => responses::message(StatusCode::BAD_REQUEST, &why.message()),
    };

    if let Some(mut line) = line {
        if let Some(user) = context.user.get() {
            line.user(user);
        }
        line.end(response.status().as_str(), Instant::now());
    }
    traffic::answered(&context, response)
}

/// The v2 API is off while v3 authentication is enabled: it does not know the v3 users, so it would
/// bypass their access control.
fn is_served(member: &Member) -> bool {
    member.enables_v2() && !member.view.load().auth().is_enabled()
}

/// The whole body, up to the size of a request that the log takes.
async fn read_body(context: &RequestContext<'_>, body: &mut Incoming) -> Result<Bytes, Error> {
    let bytes_max = context.member().limits.request_bytes_max;
    let body = body_limit::read(body, context, bytes_max).await?;
    body.ok_or_else(|| Error::new(Code::InvalidArgument, "http: POST too large"))
}

fn is_below(path: &[u8], prefix: &[u8]) -> bool {
    let rest = path.strip_prefix(prefix);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(b"/"))
}

async fn route(context: &RequestContext<'_>) -> Option<Response<Body>> {
    let path = context.path;
    if is_below(path, keys::PREFIX) {
        return Some(keys::answer(context).await);
    }

    // The other routes are rare. Boxing their futures keeps the future of a key request small.
    if is_below(path, members::PREFIX) {
        Some(Box::pin(members::answer(context)).await)
    } else if path == discovery_token::PATH.as_bytes() {
        Some(Box::pin(discovery_token::answer(context)).await)
    } else if path == b"/v2/machines" {
        Some(members::machines(context))
    } else if is_below(path, auth::PREFIX) {
        Box::pin(auth::answer(context)).await
    } else {
        Box::pin(stats::answer(context)).await
    }
}
