//! Connects to single members, and keeps the other voters among the endpoints.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use client::{Client as _, Endpoint, Options, Relay, Vantage, dialable};
use futures_util::future::join_all;
use proto::error::{self, Code};
use proto::etcdserverpb as pb;
use tokio::time::{Instant, timeout};
use transport::grpc::frame;
use transport::grpc::status::Status;

use super::cluster::{UNREACHABLE, Visitor};

const MEMBER_TIMEOUT: Duration = Duration::from_secs(3);
/// The shortest time between two updates of the endpoints.
const FOLLOW_EVERY: Duration = Duration::from_secs(10);
/// Further members are not added.
const ENDPOINTS_MAX: usize = 64;

pub(super) struct Members {
    /// By their client URLs.
    relays: RefCell<BTreeMap<Vec<String>, Rc<Relay>>>,
    /// The time of the next update of the endpoints. `None`: the user has chosen them.
    follow_at: Cell<Option<Instant>>,
}

impl Members {
    pub(super) fn new(follows: bool) -> Members {
        Members {
            relays: RefCell::default(),
            follow_at: Cell::new(follows.then(Instant::now)),
        }
    }
}

/// The members, with the addresses to dial as their client URLs.
pub(super) async fn list(visitor: &Visitor) -> Result<pb::MemberListResponse, Status> {
    let mut list = visitor.call(&pb::MemberListRequest::default()).await?;
    let answered = visitor.cluster.relay.endpoint().await;
    let from = Vantage::of_client(&answered, list.members.len());
    for member in &mut list.members {
        member.client_ur_ls = dialable(&member.client_ur_ls, &member.peer_ur_ls, from);
    }

    let mut relays = visitor.cluster.members.relays.borrow_mut();
    relays.retain(|urls, _| list.members.iter().any(|it| it.client_ur_ls == *urls));
    Ok(list)
}

pub(super) fn relay(visitor: &Visitor, member: &pb::Member) -> Result<Rc<Relay>, Status> {
    let cluster = &visitor.cluster;
    let urls = &member.client_ur_ls;
    let mut relays = cluster.members.relays.borrow_mut();
    if let Some(known) = relays.get(urls) {
        return Ok(known.clone());
    }
    if urls.is_empty() {
        return Err(Status::new(Code::Unavailable, "it has not started yet"));
    }

    // With the given endpoints first, it asks for TLS wherever they do.
    let relay = Relay::new(Options::clone(&cluster.options), false).map_err(Status::internal)?;
    relay.set_endpoints(urls.iter().map(|url| Endpoint::in_list(url)).collect());
    Ok(relays.entry(urls.clone()).or_insert(Rc::new(relay)).clone())
}

/// Calls this member only.
pub(super) async fn ask<Q: client::Request>(
    visitor: &Visitor,
    member: &pb::Member,
    request: &Q,
) -> Result<Q::Response, Status> {
    let relay = relay(visitor, member)?;
    let request = request.encode_to_vec();
    let answer = timeout(MEMBER_TIMEOUT, visitor.unary(&relay, Q::METHOD, &request)).await;
    let answer = answer.map_err(|_| Status::from(&error::CONTEXT_DEADLINE_EXCEEDED))?;
    frame::decode(
        answer.map_err(|why| match why.message.strip_prefix(UNREACHABLE) {
            Some(cause) => Status::new(why.code, cause.to_owned()),
            None => why,
        })?,
    )
}

/// Updates the endpoints in the background, if that is due. A failure leaves them unchanged.
pub(super) fn follow(visitor: &Visitor) {
    let follow_at = &visitor.cluster.members.follow_at;
    if follow_at.get().is_some_and(|at| at <= Instant::now()) {
        follow_at.set(Some(Instant::now() + FOLLOW_EVERY));
        let visitor = visitor.clone();
        tokio::task::spawn_local(async move { timeout(FOLLOW_EVERY, update(&visitor)).await });
    }
}

async fn update(visitor: &Visitor) -> Result<(), Status> {
    let list = list(visitor).await?;
    let cluster_id = |list: &pb::MemberListResponse| list.header.map(|header| header.cluster_id);
    let relay = &visitor.cluster.relay;
    let known = Vec::from_iter(relay.endpoints().iter().map(ToString::to_string));
    let voters = list.members.iter().filter(|member| !member.is_learner);
    let urls = Vec::from_iter(voters.flat_map(|voter| &voter.client_ur_ls));

    // From this machine, an advertised URL such as `localhost` may lead to another cluster.
    let verified = async |url: &String| {
        let member = pb::Member {
            client_ur_ls: vec![url.clone()],
            ..pb::Member::default()
        };
        let theirs = ask(visitor, &member, &pb::MemberListRequest::default()).await;
        (cluster_id(&theirs.ok()?) == cluster_id(&list)).then(|| Endpoint::in_list(url))
    };
    let unknown = urls.iter().filter(|url| !known.contains(url));
    let added = join_all(unknown.take(ENDPOINTS_MAX).map(|url| verified(url))).await;

    // The relay knows its endpoint by position, so the list changes only after that one.
    let current = relay.endpoint().await;
    let mut endpoints = relay.endpoints();
    let position = endpoints.iter().position(|endpoint| *endpoint == current);
    let given = visitor.cluster.options.endpoints.len();
    let mut rest = endpoints.split_off(given.max(position.unwrap_or(0) + 1));
    rest.retain(|endpoint| urls.contains(&&endpoint.to_string()));
    rest.extend(added.into_iter().flatten());
    rest.truncate(ENDPOINTS_MAX.saturating_sub(endpoints.len()));
    endpoints.append(&mut rest);
    relay.set_endpoints(endpoints);
    Ok(())
}
