//! The v2 API: `/v2/*` on the client port, as etcd up to 3.5 serves it.
//!
//! Start with [`answer`]. `keys` has the requests for keys and `watch` those that wait; `form` reads
//! their parameters. `members`, `stats` and `auth` have the other paths. `access` decides who may do
//! what. Source: upstream 3.4 `etcdserver/api/v2http`.

mod access;
mod accounts;
mod answers;
mod auth;
mod context;
mod form;
mod keys;
mod members;
pub(super) mod new_list;
pub(super) mod path;
mod stats;
mod store;
mod watch;

use std::cell::OnceCell;
use std::rc::Rc;
use std::time::Instant;

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use member::Member;
use member::audit::Api;
use member::auth::passwords::Passwords;
use transport::Caller;
use transport::Incoming;
use transport::grpc::body::Body;

use crate::admission::body_limit;
use crate::observe::audit;
use crate::shard::Shard;
use context::RequestContext;

pub use form::unescape;

/// Answers a request for `path`, which is decoded and clean. `None`: this path leads nowhere, or the
/// API is off.
pub async fn answer(
    shard: &Rc<Shard>,
    caller: &Rc<Caller>,
    passwords: &Passwords,
    request: &Request<()>,
    path: &[u8],
    body: &mut Incoming,
) -> Option<Response<Body>> {
    let member = &shard.member;
    if !is_served(member) {
        return None;
    }
    let mut context = RequestContext {
        shard,
        caller,
        passwords,
        method: request.method(),
        version: request.version(),
        path,
        query: request.uri().query().unwrap_or_default(),
        headers: request.headers(),
        body: Bytes::new(),
        user: OnceCell::new(),
    };
    let line = audit::begin_http(shard, caller, Api::V2, request.method(), path);
    let response = match read_body(member, caller, body).await {
        Ok(body) => {
            context.body = body;
            route(&context).await
        }
        Err(why) if is_below(path, keys::PREFIX) => Some(keys::unreadable(member, why)),
        Err(why) => Some(answers::message(StatusCode::BAD_REQUEST, &why)),
    };
    if let Some(mut line) = line {
        if let Some(user) = context.user.get() {
            line.user(user);
        }
        let status = response
            .as_ref()
            .map_or(StatusCode::NOT_FOUND, Response::status);
        line.end(status.as_str(), Instant::now());
    }
    response
}

/// v2 knows nothing of the users of v3, so with them it would be a way around.
fn is_served(member: &Member) -> bool {
    member.settings().enable_v2 && !member.view.load().auth().is_enabled()
}

/// The whole body, up to the size of a request that the log takes.
async fn read_body(member: &Member, caller: &Caller, body: &mut Incoming) -> Result<Bytes, String> {
    let bytes_max = member.limits.request_bytes_max;
    match body_limit::read(body, member, &caller.remote, bytes_max).await {
        Ok(Some(body)) => Ok(body),
        Ok(None) => Err("http: POST too large".to_owned()),
        Err(status) => Err(status.message.into_owned()),
    }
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
    // The others are rare. On the heap, their futures do not make those of the frequent ones larger.
    if is_below(path, members::PREFIX) {
        Some(Box::pin(members::answer(context)).await)
    } else if path == new_list::PATH {
        Some(Box::pin(new_list::answer(context)).await)
    } else if path == b"/v2/machines" {
        Some(members::machines(context))
    } else if is_below(path, auth::PREFIX) {
        Box::pin(auth::answer(context)).await
    } else {
        Box::pin(stats::answer(context)).await
    }
}
