//! Guards the client port of a member that accepts connections before it may serve data.
//!
//! Such a member accepts connections for `quorate status`, and all connections if it cannot get the
//! witness's vote.

use ::http::request::Parts;
use ::http::{Response, StatusCode};
use member::overview::{is_added_elsewhere, missing_founders, token_differs, witness_outage};
use member::{Consumer, Member};
use proto::error::Code;
use transport::grpc::body::Body;
use transport::grpc::refusals::{is_grpc, refuse};
use transport::grpc::status::Status;
use transport::{Caller, Protocols};

use crate::shard::Shard;

/// Whether a request must [`wait`]. `/metrics`, `/livez` and the overview are exempt, and the probes
/// of the metrics port report the state by themselves.
pub(crate) fn blocks(shard: &Shard, head: &Parts, caller: &Caller) -> bool {
    !shard.member.allows(Consumer::Clients)
        && caller.remote.address.is_some()
        && caller.protocols != Protocols::Metrics
        && !matches!(head.uri.path(), "/metrics" | "/livez")
        && !(is_overview(head) && can_authorize(shard))
}

/// Whether this member can decide who may see the overview. Authentication can falsely appear
/// disabled until the member has received and replayed its log.
fn can_authorize(shard: &Shard) -> bool {
    let member = &shard.member;
    let view = member.view.load();
    let has_joined = view
        .members()
        .get(member.member_id)
        .is_some_and(|own| !own.client_urls.is_empty());
    let raft = member.raft.get();
    let is_current = has_joined && raft.term > 0 && view.applied().0 >= raft.committed;

    view.auth().is_enabled() || is_current && !shard.settings.has_root_password
}

/// Waits until clients are served, or returns a rejection if that may take long.
pub(crate) async fn wait(member: &Member, head: &Parts) -> Option<Response<Body>> {
    let mut changes = member.state().changes();
    while !member.allows(Consumer::Clients) {
        if is_overview(head) {
            let body = serde_json::json!(reason_to_wait(member)).to_string();
            return Some(crate::http::error(StatusCode::SERVICE_UNAVAILABLE, &body));
        }

        let now = member.state().conditions();
        let suspension = now
            .end
            .or(now.wait)
            .map(|reason| reason.summary().to_owned());
        if let Some(why) = suspension.or_else(|| witness_outage(member)) {
            return Some(if is_grpc(head) {
                refuse(Status::new(
                    Code::Unavailable,
                    proto::error::OUT_OF_SERVICE.text,
                ))
            } else {
                crate::http::error(StatusCode::SERVICE_UNAVAILABLE, &why)
            });
        }

        // Fails only if the sender is dropped, and the member holds it.
        let _ = changes.changed().await;
    }
    None
}

/// The caller is not authorized, so the response gives the reason without its details.
fn reason_to_wait(member: &Member) -> health::Waiting {
    let state = member.state().get();
    let founders = missing_founders(member).filter(|_| state.reason().is_none());
    let summary = if state.reason().is_some() || member.raft.has_leader() {
        state.summary()
    } else {
        "it has not reached a quorum since it started"
    };

    let token_differs = token_differs(member);
    health::Waiting {
        is_new_cluster: founders.is_some() || token_differs.is_some(),
        is_added: founders.is_some() && is_added_elsewhere(member),
        token_differs,
        state: Some(state),
        cause: state.reason().map(Into::into),
        ..founders.unwrap_or_else(|| summary.to_owned()).into()
    }
}

fn is_overview(head: &Parts) -> bool {
    head.uri.path().strip_prefix(console::API) == Some("overview")
}
