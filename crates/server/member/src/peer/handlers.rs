//! Answers the requests that other members make with [`client`](super::client). Paths, codes and
//! texts are etcd's.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body::Body;
use http_body_util::{BodyExt, Limited};
use prost::Message;
use proto::error::{self, RpcError};
use proto::etcdserverpb as pb;
use proto::leasepb::{LeaseInternalRequest, LeaseInternalResponse};
use replica::{Reply, Request as InternalCall};
use serde_json::Value;
use state::membership::{Member as ClusterMember, id_from_hex, id_to_hex};

use super::client::placement::Query;
use super::client::survey::{ANCESTRY, LINEAGE, REMOVED, REPORT};
use super::client::witness_check::Check;
use super::client::{CLUSTER_ID, Coverage};
use super::response::{Rejection, allow, not_found, refuse, with_type};
use super::routes::{self, Route};
use crate::Member;
use crate::certificates::service::rotation;
use crate::cluster::changes;
use crate::cluster::forward;
use crate::cluster::placement;
use crate::cluster::witnessing;
use crate::cluster::{admission, survey};
use crate::read_replicas;
use crate::reads;
use crate::roster::Roster;

/// Largest body of a request, in bytes. Source: upstream `maxLeaseHTTPRequestSize`.
const QUESTION_MAX: usize = 64 << 10;
/// Time limit for the body of a request.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for an answer about a lease, for which this member may have to catch up first.
/// Source: upstream `applyTimeout`.
const LEASE_TIMEOUT: Duration = Duration::from_secs(1);
/// Time limit for reaching a mark and hashing the data. The member that asks waits a little longer.
const DIGEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for a quorum to confirm that this member is up to date.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(1);
const LEASE_TIMED_OUT: &str = "waiting for node to catch up its applied index has timed out";
const LEASE_NOT_FOUND: &str = "lease not found";

type PeerResponse = Response<Bytes>;
type Outcome = Result<PeerResponse, Rejection>;

/// Serves the routes that need no proof of membership. `certified` is the member in the caller's
/// managed certificate.
pub(crate) async fn answer<B>(
    member: &Arc<Member>,
    request: Request<B>,
    certified: Option<u64>,
) -> Outcome
where
    B: Body<Data = Bytes> + Send,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let (head, body) = request.into_parts();
    let allow = |method| allow(&head.method, method);
    let (route, _, rest) = routes::find(head.uri.path()).ok_or_else(not_found)?;
    match route {
        Route::Members => allow(Method::GET).map(|()| probe(member, head.headers.get(REMOVED))),
        Route::Join => {
            let roster = member.settings().roster.as_ref().ok_or_else(not_found)?;
            allow(Method::POST)?;
            join(member, roster, &whole(body).await?, certified).await
        }
        Route::Version => {
            allow(Method::GET)?;
            Ok(json(member.versions(member.version_for_peers())))
        }
        Route::Downgrade => {
            allow(Method::GET)?;
            downgrade_enabled(member).await
        }
        Route::HashKv => {
            allow(Method::GET)?;
            hash_kv(member, head.headers.get(&CLUSTER_ID), body).await
        }
        // Here etcd sends no `Allow` header.
        Route::LeaseRenew | Route::LeaseTimeToLive if head.method != Method::POST => {
            Err(refuse(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed"))
        }
        Route::LeaseRenew => renew(member, body).await,
        Route::LeaseTimeToLive => time_to_live(member, body).await,
        Route::Promote => {
            allow(Method::POST)?;
            whole(body).await?;
            promote(member, rest, head.headers.get(header::AUTHORIZATION)).await
        }
        _ => Err(not_found()),
    }
}

/// Serves the member `caller` on the paths that only Quorate has, except those of `repair`.
pub(super) async fn answer_member(
    member: &Arc<Member>,
    caller: u64,
    method: &Method,
    route: Route,
    rest: &str,
) -> Outcome {
    if route == Route::PromoteSelf {
        let roster = member.settings().roster.as_ref().ok_or_else(not_found)?;
        allow(method, Method::POST)?;
        let _changing = roster.changing.lock().await;
        let promoted = changes::promote_here(member, caller).await;
        return promoted
            .map(|_| json("{}"))
            .map_err(|why| refuse(StatusCode::CONFLICT, why.text));
    }
    if route == Route::Witness {
        let check = Check::parse(rest).ok_or_else(not_found)?;
        allow(method, Method::POST)?;
        let outcome = Box::pin(witnessing::respond(member, check)).await;
        return Ok(json(serde_json::json!(outcome).to_string()));
    }

    allow(method, Method::GET)?;
    match route {
        Route::Report => report(member, rest),
        Route::Traffic => traffic(member, rest).await,
        Route::Candidacy => candidacy(member, caller, rest, Query::Local).await,
        Route::Reach => candidacy(member, caller, rest, Query::WithReach).await,
        Route::Authority => authority(member, rest).ok_or_else(not_found),
        Route::Digest => digest(member, rest).await,
        Route::History => coverage(member, caller, rest).await,
        _ => Err(not_found()),
    }
}

fn authority(member: &Member, version: &str) -> Option<PeerResponse> {
    let (generation, fingerprint) = version.split_once('/')?;
    let theirs = ca::Version(generation.parse().ok()?, fingerprint.to_owned());
    let exchange = rotation::respond(member, member.settings().managed.as_ref()?, &theirs);
    serde_json::to_vec(&exchange).ok().map(json)
}

fn check_receiver(member: &Member, id: &str) -> Result<(), Rejection> {
    if id != id_to_hex(member.member_id) {
        return Err(refuse(
            StatusCode::PRECONDITION_FAILED,
            "another member has this address",
        ));
    }
    Ok(())
}

async fn candidacy(member: &Member, caller: u64, id: &str, query: Query) -> Outcome {
    check_receiver(member, id)?;
    let report = placement::candidacy(member, caller, query).await;
    Ok(json(serde_json::json!(report).to_string()))
}

fn report(member: &Member, id: &str) -> Outcome {
    check_receiver(member, id)?;
    let report = serde_json::json!(crate::overview::report(member));
    Ok(json(report.to_string()))
}

async fn traffic(member: &Member, rest: &str) -> Outcome {
    let (id, seconds) = rest.split_once('/').ok_or_else(not_found)?;
    check_receiver(member, id)?;
    let seconds = seconds.parse().map_err(|_| not_found())?;
    let traffic = member.metrics.attribution.traffic(seconds).await;
    Ok(json(
        serde_json::to_vec(&traffic).expect("texts and numbers"),
    ))
}

/// Answers whether this member has reached the entry `<index>/<term>`.
async fn coverage(member: &Member, caller: u64, entry: &str) -> Outcome {
    let (index, term) = entry.split_once('/').ok_or_else(not_found)?;
    let (Ok(index), Ok(term)) = (index.parse::<u64>(), term.parse::<u64>()) else {
        return Err(not_found());
    };
    let has_reached = || {
        let applied = member.view.load().applied();
        applied.0 >= index && applied.1 >= term
    };

    // The caller is starting, so it does not lead any more.
    let is_current = !has_reached() && ![0, caller].contains(&member.raft.get().leader) && {
        let barrier = tokio::time::timeout(BARRIER_TIMEOUT, member.ask(InternalCall::ReadBarrier));
        matches!(barrier.await, Ok(Ok(_)))
    };

    let coverage = match (has_reached(), is_current) {
        (true, _) => Coverage::Reached,
        (false, true) => Coverage::Missing,
        (false, false) => Coverage::Unconfirmed,
    };
    Ok(json(serde_json::to_vec(&coverage).expect("a word")))
}

async fn join(member: &Member, roster: &Roster, body: &[u8], certified: Option<u64>) -> Outcome {
    let applicant = serde_json::from_slice(body)
        .map_err(|_| refuse(StatusCode::BAD_REQUEST, "error unmarshalling request"))?;
    if !member.raft.get().is_leader {
        return Err(refuse(StatusCode::NOT_FOUND, error::NOT_LEADER.text));
    }
    match admission::admit_applicant(member, roster, &applicant, certified).await {
        Ok(()) => Ok(members(member)),
        Err(why) => Err(refuse(StatusCode::CONFLICT, &why.to_string())),
    }
}

/// Lists the members, and reports whether the member `id` was removed.
fn probe(member: &Member, id: Option<&HeaderValue>) -> PeerResponse {
    let is_removed = |id: &&HeaderValue| {
        let id = id.to_str().ok().and_then(id_from_hex);
        id.is_some_and(|id| member.view.load().members().removed.contains(&id))
    };
    let mut response = members(member);
    if let Some(id) = id.filter(is_removed) {
        response.headers_mut().insert(REMOVED, id.clone());
    }
    response
}

fn members(member: &Member) -> PeerResponse {
    let status = survey::own_status(member);
    let mut response = with_cluster(member, json(list_of(&status.members)));
    let ancestry = (!status.ancestry.is_empty()).then(|| status.ancestry.encode());
    for (name, text) in [
        (REPORT, status.log.map(|log| log.encode())),
        (ANCESTRY, ancestry),
        (LINEAGE, status.lineage.map(|lineage| lineage.encode())),
    ] {
        if let Some(text) = text {
            response
                .headers_mut()
                .insert(name, HeaderValue::from_str(&text).expect("ASCII"));
        }
    }
    response
}

/// The list of members as Go's encoder writes it, with a newline at the end.
fn list_of(members: &[ClusterMember]) -> Vec<u8> {
    if members.is_empty() {
        return b"null\n".to_vec();
    }
    let rows: Vec<Vec<u8>> = members.iter().map(ClusterMember::to_json).collect();
    [&b"["[..], &rows.join(&b','), b"]\n"].concat()
}

async fn downgrade_enabled(member: &Arc<Member>) -> Outcome {
    if let Err(why) = member.ask(InternalCall::ReadBarrier).await {
        let text = format!("failed linearized read: {}", why.text);
        let refusal = refuse(StatusCode::INTERNAL_SERVER_ERROR, &text);
        return Err(Box::new(with_cluster(member, *refusal)));
    }
    let view = member.view.load();
    let enabled = view.cluster_version().downgrade_target.is_some();
    let enabled = enabled.to_string();
    Ok(with_cluster(member, with_type("text/plain", enabled)))
}

async fn promote(member: &Arc<Member>, id: &str, token: Option<&HeaderValue>) -> Outcome {
    let Ok(number) = id.parse::<u64>() else {
        let text = format!("member {id} not found in cluster");
        let refusal = refuse(StatusCode::NOT_FOUND, &text);
        return Err(Box::new(with_cluster(member, *refusal)));
    };

    let promoted = match may_promote(member, token) {
        Ok(()) => changes::promote(member, number, token).await,
        Err(why) => Err(why),
    };
    match promoted {
        Ok(members) => Ok(with_cluster(member, json(list_of(&members)))),
        Err(why) => {
            tracing::warn!(
                "member-id" = id_to_hex(number),
                error = why.text,
                "failed to promote a member"
            );
            Err(Box::new(with_cluster(member, *promotion_refusal(why))))
        }
    }
}

/// Whether the user of this token is root. Anybody may reach the peer port of a cluster without
/// certificates.
fn may_promote(member: &Member, token: Option<&HeaderValue>) -> Result<(), &'static RpcError> {
    let view = member.view.load();
    // With managed certificates the sender is a member, which has checked its client.
    if !view.auth().is_enabled() || member.settings().managed.is_some() {
        return Ok(());
    }

    let token = token.map(HeaderValue::as_bytes);
    let user = member.credentials.user(token, None)?;
    let user = user.ok_or(&error::USER_EMPTY)?;
    let permitted = view.auth().may_administer(user.at(view.auth()));
    permitted.map_err(|rejected| rejected.0)
}

/// The texts are those of etcd's internal errors, because its members compare them. Source:
/// upstream `api/etcdhttp/peer.go`, `utils.go`.
fn promotion_refusal(why: &'static RpcError) -> Rejection {
    match *why {
        error::MEMBER_NOT_FOUND => refuse(StatusCode::NOT_FOUND, "membership: ID not found"),
        read_replicas::NOT_PROMOTABLE => refuse(StatusCode::PRECONDITION_FAILED, why.text),
        error::MEMBER_NOT_LEARNER => refuse(
            StatusCode::PRECONDITION_FAILED,
            "membership: can only promote a learner member",
        ),
        _ if changes::PROMOTION_REFUSALS.contains(&why) => {
            refuse(StatusCode::PRECONDITION_FAILED, why.text)
        }
        _ => {
            let mut answer = json(r#"{"message":"Internal Server Error"}"#);
            *answer.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
            Box::new(answer)
        }
    }
}

async fn hash_kv<B>(member: &Arc<Member>, cluster: Option<&HeaderValue>, body: B) -> Outcome
where
    B: Body<Data = Bytes> + Send,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    if let Some(cluster) = cluster
        && !cluster.is_empty()
        && cluster.as_bytes() != id_to_hex(member.cluster_id).as_bytes()
    {
        return Err(refuse(
            StatusCode::PRECONDITION_FAILED,
            "cluster ID mismatch",
        ));
    }

    let body = whole(body).await?;
    let revision = serde_json::from_slice::<Value>(&body)
        .ok()
        .and_then(|value| match value.as_object()?.get("revision") {
            None => Some(0),
            Some(revision) => revision.as_i64(),
        })
        .ok_or_else(|| refuse(StatusCode::BAD_REQUEST, "error unmarshalling request"))?;
    let hash = reads::hash_of(member, revision).await.map_err(|status| {
        let message = status.message();
        let text = message.trim_start_matches("etcdserver: ");
        refuse(StatusCode::BAD_REQUEST, text)
    })?;

    // Not built with `serde_json`, because Go's fields are not in alphabetical order. Go omits the
    // three fields below when they are zero.
    let mut body = format!("{{\"header\":{{\"revision\":{}}}", hash.current_revision);
    for (name, number) in [
        ("hash", i64::from(hash.hash)),
        ("compact_revision", hash.compact_revision),
        ("hash_revision", hash.hash_revision),
    ] {
        if number != 0 {
            body += &format!(",\"{name}\":{number}");
        }
    }
    Ok(with_cluster(member, json(body + "}")))
}

/// Answers with this member's digest at a mark of the log, when it has applied that entry.
async fn digest(member: &Member, mark: &str) -> Outcome {
    let unknown = || refuse(StatusCode::NOT_FOUND, "no digest at this entry");
    let digest = reads::digest_at(member, mark.parse().map_err(|_| unknown())?);
    let digest = tokio::time::timeout(DIGEST_TIMEOUT, digest).await;
    let digest = digest.ok().flatten().ok_or_else(unknown)?;
    let body = serde_json::to_vec(&digest).expect("a digest has only numbers");
    Ok(with_cluster(member, json(body)))
}

async fn renew<B>(member: &Arc<Member>, body: B) -> Outcome
where
    B: Body<Data = Bytes> + Send,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let id = pb::LeaseKeepAliveRequest::decode(whole(body).await?)
        .map_err(|_| refuse(StatusCode::BAD_REQUEST, "error unmarshalling request"))?
        .id;
    let reply = up_to_date(member.ask(InternalCall::LeaseRenew { id })).await?;
    match reply {
        Ok(Reply::LeaseRenewed { ttl_s: Some(ttl) }) => {
            let response = pb::LeaseKeepAliveResponse {
                id,
                ttl,
                ..Default::default()
            };
            Ok(protobuf(response.encode_to_vec()))
        }
        Ok(Reply::LeaseRenewed { ttl_s: None }) => {
            Err(refuse(StatusCode::NOT_FOUND, LEASE_NOT_FOUND))
        }
        Ok(_) => Err(refuse(StatusCode::INTERNAL_SERVER_ERROR, "not renewed")),
        Err(why) => Err(refuse(StatusCode::BAD_REQUEST, lease_refusal(why))),
    }
}

async fn time_to_live<B>(member: &Arc<Member>, body: B) -> Outcome
where
    B: Body<Data = Bytes> + Send,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let request = LeaseInternalRequest::decode(whole(body).await?)
        .ok()
        .and_then(|request| request.lease_time_to_live_request)
        .ok_or_else(|| refuse(StatusCode::BAD_REQUEST, "error unmarshalling request"))?;
    match up_to_date(forward::time_to_live_here(member, &request)).await? {
        Ok(Some(mut response)) => {
            // A member of etcd reads the header without checking that there is one.
            response.header = Some(pb::ResponseHeader::default());
            let response = LeaseInternalResponse {
                lease_time_to_live_response: Some(response),
            };
            Ok(protobuf(response.encode_to_vec()))
        }
        Ok(None) => Err(refuse(StatusCode::NOT_FOUND, LEASE_NOT_FOUND)),
        Err(why) => Err(refuse(
            StatusCode::INTERNAL_SERVER_ERROR,
            lease_refusal(why),
        )),
    }
}

/// Waits for an answer about a lease, at most [`LEASE_TIMEOUT`].
async fn up_to_date<T>(
    question: impl Future<Output = Result<T, &'static RpcError>>,
) -> Result<Result<T, &'static RpcError>, Rejection> {
    let late = |_| refuse(StatusCode::REQUEST_TIMEOUT, LEASE_TIMED_OUT);
    tokio::time::timeout(LEASE_TIMEOUT, question)
        .await
        .map_err(late)
}

fn lease_refusal(why: &'static RpcError) -> &'static str {
    if forward::is_not_leading(why) {
        error::NOT_PRIMARY.text
    } else {
        why.text
    }
}

async fn whole<B>(body: B) -> Result<Bytes, Rejection>
where
    B: Body<Data = Bytes> + Send,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let body = std::pin::pin!(body);
    let body = Limited::new(body, QUESTION_MAX).collect();
    match tokio::time::timeout(QUESTION_TIMEOUT, body).await {
        Ok(Ok(body)) => Ok(body.to_bytes()),
        Ok(Err(why)) if why.is::<http_body_util::LengthLimitError>() => Err(refuse(
            StatusCode::PAYLOAD_TOO_LARGE,
            "request body too large",
        )),
        Ok(Err(_)) | Err(_) => Err(refuse(StatusCode::BAD_REQUEST, "error reading body")),
    }
}

fn json(body: impl Into<Bytes>) -> PeerResponse {
    with_type("application/json", body)
}

fn protobuf(body: Vec<u8>) -> PeerResponse {
    with_type("application/protobuf", body)
}

fn with_cluster(member: &Member, mut answer: PeerResponse) -> PeerResponse {
    let id = HeaderValue::from_str(&id_to_hex(member.cluster_id)).expect("hex is ASCII");
    answer.headers_mut().insert(CLUSTER_ID, id);
    answer
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::Full;

    #[test]
    fn members_are_written_as_go_writes_them() {
        assert_eq!(list_of(&[]), b"null\n");
        let member = |id, is_learner| ClusterMember {
            id,
            peer_urls: Some(vec!["http://a:2380".to_owned()]),
            is_learner,
            ..ClusterMember::default()
        };
        assert_eq!(
            String::from_utf8(list_of(&[member(1, false), member(2, true)])).expect("text"),
            "[{\"id\":1,\"peerURLs\":[\"http://a:2380\"]},{\"id\":2,\"peerURLs\":[\"http://a:2380\"],\"isLearner\":true}]\n"
        );
    }

    #[tokio::test]
    async fn a_question_that_does_not_end_is_refused() {
        let body = Full::new(Bytes::from(vec![0; QUESTION_MAX + 1]));
        let refusal = whole(body).await.expect_err("too large");
        assert_eq!(refusal.status(), StatusCode::PAYLOAD_TOO_LARGE);
        assert!(whole(Full::new(Bytes::from_static(b"x"))).await.is_ok());
    }

    #[test]
    fn a_member_of_etcd_finds_the_words_it_looks_for() {
        let not_ready = promotion_refusal(&error::LEARNER_NOT_READY);
        assert_eq!(not_ready.status(), StatusCode::PRECONDITION_FAILED);
        assert_eq!(
            not_ready.body(),
            "etcdserver: can only promote a learner member which is in sync with leader\n"
        );
        let unknown = promotion_refusal(&error::MEMBER_NOT_FOUND);
        assert_eq!(unknown.status(), StatusCode::NOT_FOUND);
    }
}
