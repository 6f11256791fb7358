//! Tells the page who is acting, and what the cluster offers.
//!
//! The page asks every few seconds, so the calls here need no quorum, no role and, with one rare
//! exception, no entry in etcd's Raft log. A fact that cannot be learned now keeps its last value.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use client::cost::Server;
use client::{Client as _, Credentials, Endpoint};
use http::{HeaderValue, Response, StatusCode};
use prost::Message as _;
use proto::error::{self, Code};
use proto::etcdserverpb as pb;
use proto::methods::Method;
use proto::routes::Route;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};
use transport::grpc::frame;
use transport::grpc::metadata::Metadata;
use transport::grpc::status::Status;

use super::cluster::{Cluster, Visitor, needs_login, reworded};
use super::members;

/// The shortest time between two calls of `AuthStatus`, which etcd writes to its Raft log.
const AUTH_STATUS_EVERY: Duration = Duration::from_secs(15);
const AUTH_STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// An endpoint without a console is asked again after this time.
const NO_CONSOLE_FOR: Duration = Duration::from_secs(60);
/// The oldest gives way.
const OFFERS_MAX: usize = 64;

/// The facts that earlier calls have learned.
#[derive(Default)]
pub(super) struct Known {
    has_users: Cell<bool>,
    /// The time of the last call of `AuthStatus`, unless something else has decided since.
    auth_status_at: Cell<Option<Instant>>,
    is_managed: Cell<Option<bool>>,
    /// The last endpoint that served no console, and when.
    no_console: RefCell<Option<(Endpoint, Instant)>>,
    /// The members that offer a search of the backups, each with the page's token.
    offers: RefCell<VecDeque<(Endpoint, Option<HeaderValue>)>>,
}

impl Known {
    pub(super) fn forget_auth_status(&self) {
        self.auth_status_at.set(None);
    }
}

/// The same call of a member's own console.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct MemberSession {
    has_users: bool,
    user: Option<String>,
    #[serde(default)]
    has_backup_history: bool,
    is_managed: Option<bool>,
}

/// The page itself knows the name of a user who has signed in there.
pub(super) async fn describe(visitor: &Visitor) -> Result<Value, Status> {
    let cluster = &*visitor.cluster;
    let known = &cluster.known;
    members::follow(visitor);

    // A member without a leader refuses the first probe, and the relay then tries the others.
    let mut metadata = visitor.metadata();
    metadata.wants_leader = true;
    let mut refusal = probe(cluster, &metadata).await;
    let has_quorum = !matches!(&refusal, Err(why) if why.message == error::NO_LEADER.text);
    if !has_quorum {
        refusal = probe(cluster, &visitor.metadata()).await;
    }
    let refusal = refusal?;

    let endpoint = cluster.relay.endpoint().await;
    let of_member = member_session(visitor, &endpoint).await;
    let has_users = match &of_member {
        Some(session) => session.has_users,
        None if metadata.token.is_none() => has_users(cluster, refusal.as_ref(), has_quorum).await,
        None => {
            let refusal = probe(cluster, &Metadata::default()).await?;
            has_users(cluster, refusal.as_ref(), has_quorum).await
        }
    };
    known.has_users.set(has_users);
    let is_user = is_user(visitor, refusal.as_ref(), has_users, has_quorum).await;

    if let Some(session) = &of_member {
        remember(visitor, &endpoint, session);
    }
    let is_managed = is_managed(visitor, &endpoint).await;
    let offers = known.offers.borrow();
    let mut endpoints = cluster.relay.endpoints();
    endpoints.sort_by_key(|other| *other != endpoint);
    Ok(json!({
        "hasUsers": has_users,
        "hasQuorum": has_quorum,
        "user": (has_users && is_user).then(|| visitor.user().unwrap_or_default()),
        "endpoints": Vec::from_iter(endpoints.iter().map(ToString::to_string)),
        "isManaged": is_managed,
        "hasBackupHistory": offers.iter().any(|(_, token)| *token == visitor.token),
        "hasPassword": matches!(cluster.options.credentials, Credentials::User { .. }),
        "tls": cluster.options.tls.as_ref().map(tls_flags),
    }))
}

/// Makes a local read that needs a user. Returns its refusal, if it concerns that user.
async fn probe(cluster: &Cluster, metadata: &Metadata) -> Result<Option<Status>, Status> {
    // Quorate gives every user its status, even while it serves no keys. In etcd, that depends on
    // the release.
    let range = pb::RangeRequest {
        key: Bytes::from_static(&[0]),
        serializable: true,
        count_only: true,
        ..pb::RangeRequest::default()
    };
    let relay = &cluster.relay;
    let answer = match relay.server().await {
        Server::Quorate => relay.unary(Method::Status, metadata, &[]).await,
        Server::Etcd => {
            let range = range.encode_to_vec();
            relay.unary(Method::Range, metadata, &range).await
        }
    };
    match answer {
        Ok(_) => Ok(None),
        Err(why) if is_about_user(&why) => Ok(Some(why)),
        Err(why) => Err(reworded(why)),
    }
}

fn is_about_user(why: &Status) -> bool {
    needs_login(why)
        || why.code == Code::PermissionDenied
        || why.message.ends_with("permission denied")
}

/// Judges by the refusal of a probe that had no token.
async fn has_users(cluster: &Cluster, refusal: Option<&Status>, has_quorum: bool) -> bool {
    let known = &cluster.known;
    let tls = cluster.options.tls.as_ref();
    if refusal.is_some() || tls.is_none_or(|tls| tls.certificate.is_none()) {
        known.forget_auth_status();
        return refusal.is_some();
    }

    // The certificate may name a user, so its success proves nothing.
    let asked_at = known.auth_status_at.get();
    if !has_quorum || asked_at.is_some_and(|at| at.elapsed() < AUTH_STATUS_EVERY) {
        return known.has_users.get();
    }
    let nobody = Metadata::default();
    let status = cluster.relay.unary(Method::AuthStatus, &nobody, &[]);
    let Ok(status) = timeout(AUTH_STATUS_TIMEOUT, status).await else {
        return known.has_users.get();
    };

    known.auth_status_at.set(Some(Instant::now()));
    match status.and_then(frame::decode::<pb::AuthStatusResponse>) {
        Ok(status) => status.enabled,
        Err(why) => is_about_user(&why) || known.has_users.get(),
    }
}

/// Whether the visitor's calls have a user. It logs the command line's user in, if necessary.
async fn is_user(
    visitor: &Visitor,
    refusal: Option<&Status>,
    has_users: bool,
    has_quorum: bool,
) -> bool {
    let is_accepted = !refusal.is_some_and(needs_login);
    let has_password = matches!(
        visitor.cluster.options.credentials,
        Credentials::User { .. }
    );
    let is_logged_in = is_accepted && visitor.metadata().token.is_some();
    if !has_users || !has_password || visitor.token.is_some() || is_logged_in {
        return is_accepted;
    }
    if !has_quorum {
        return true;
    }

    // Only a refusal shows that the password no longer works.
    let login = visitor.cluster.log_in_briefly().await;
    !login.is_err_and(|why| why.message == error::AUTH_FAILED.text)
}

/// `None`: the endpoint serves no console to this machine, or has not responded.
async fn member_session(visitor: &Visitor, endpoint: &Endpoint) -> Option<MemberSession> {
    let no_console = &visitor.cluster.known.no_console;
    let is_recent =
        |(at, since): &(Endpoint, Instant)| at == endpoint && since.elapsed() < NO_CONSOLE_FOR;
    if no_console.borrow().as_ref().is_some_and(is_recent) {
        return None;
    }

    let response = get(visitor, endpoint, &format!("{}session", crate::API)).await?;
    let session = serde_json::from_slice(response.body()).ok();
    if session.is_none() && !response.status().is_server_error() {
        no_console.replace(Some((endpoint.clone(), Instant::now())));
    }
    session
}

fn remember(visitor: &Visitor, endpoint: &Endpoint, session: &MemberSession) {
    let known = &visitor.cluster.known;
    known
        .is_managed
        .update(|known| session.is_managed.or(known));

    // An expired token says nothing about its user's roles.
    if session.has_users && session.user.is_none() {
        return;
    }
    let offer = (endpoint.clone(), visitor.token.clone());
    let mut offers = known.offers.borrow_mut();
    offers.retain(|other| *other != offer);
    if session.has_backup_history {
        offers.push_front(offer);
        offers.truncate(OFFERS_MAX);
    }
}

/// Whether `quorate init` created the cluster. Only such a cluster has the route, and it rejects
/// a GET before it checks the user.
async fn is_managed(visitor: &Visitor, endpoint: &Endpoint) -> bool {
    let known = &visitor.cluster.known.is_managed;
    if known.get().is_none()
        && let Some(response) = get(visitor, endpoint, Route::Pki.path().text()).await
        && !response.status().is_server_error()
    {
        known.set(Some(response.status() == StatusCode::METHOD_NOT_ALLOWED));
    }
    known.get().unwrap_or(false)
}

async fn get(visitor: &Visitor, endpoint: &Endpoint, path: &str) -> Option<Response<Bytes>> {
    let request = visitor.http_request(&http::Method::GET, path, Bytes::new());
    visitor.cluster.send(endpoint, request.ok()?).await.ok()
}

/// The TLS flags of the equivalent commands. Paths are absolute, so they work in any directory.
fn tls_flags(tls: &client::TlsOptions) -> Value {
    let absolute = |path: &Path| Some(std::path::absolute(path).ok()?.display().to_string());
    let pair = tls.certificate.as_ref();
    json!({
        "cacert": tls.authorities.as_deref().and_then(absolute),
        "cert": pair.and_then(|(certificate, _)| absolute(certificate.as_path())),
        "key": pair.and_then(|(_, key)| absolute(key.as_path())),
        "isInsecure": tls.skips_verification,
    })
}
