//! Changes the membership: checks requests, proposes them, and forwards promotions to the leader.
//!
//! Only the leader can judge a promotion. The replicated state checks every change again when it is
//! applied. Source: upstream `server/etcdserver/server.go` (`AddMember`, `RemoveMember`,
//! `PromoteMember`, `UpdateMember`), `server/etcdserver/api/v3rpc/member.go`.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use backoff::Backoff;
use cluster::Survey;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use http::{HeaderValue, StatusCode};
use proto::error::{self, RpcError};
use proto::raftpb::{ConfChange, ConfChangeType};
use replica::{MemberId, Reply, Request, members};
use state::Response;
use state::membership::{
    ChangeContext, Member as ClusterMember, Membership, WITNESS_FORBIDS_THIRD, id_to_hex,
    learner_to_json, member_id,
};
use transport::url::Url;

use super::administrator::Administrator;
use super::witnessing::guard;
use super::{forward, survey};
use crate::Member;
use crate::read_replicas;

/// The reason for rejecting a change.
pub type ChangeError = &'static RpcError;

/// The rejections of a forwarded promotion that the leader passes back verbatim.
pub(crate) const PROMOTION_REFUSALS: [ChangeError; 3] = [
    &error::LEARNER_NOT_READY,
    &WITNESS_FORBIDS_THIRD,
    &guard::UNSUPPORTED,
];

/// Pauses before a change is checked again, after another one has overtaken it.
const RECHECK: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(100));

/// Adds a learner or a voter. Returns the new member, and then all members.
pub async fn add(
    member: &Arc<Member>,
    by: &Administrator,
    peer_urls: &[String],
    is_learner: bool,
) -> Result<(ClusterMember, Vec<ClusterMember>), ChangeError> {
    let parsed: Result<Vec<Url>, _> = peer_urls.iter().map(|url| Url::parse(url)).collect();
    let mut urls = match parsed {
        Ok(urls) if !urls.is_empty() => urls,
        _ => return Err(&error::MEMBER_BAD_URLS),
    };
    urls.sort();
    let urls: Vec<String> = urls.iter().map(Url::to_string).collect();

    let now = SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default();
    let added = ClusterMember {
        id: member_id(
            &urls,
            "",
            Some(i64::try_from(now.as_secs()).unwrap_or(i64::MAX)),
        ),
        peer_urls: Some(urls),
        is_learner,
        ..ClusterMember::default()
    };

    let (kind, context) = if is_learner {
        (
            ConfChangeType::ConfChangeAddLearnerNode,
            learner_to_json(&added, read_replicas::learners_max(member)),
        )
    } else {
        (ConfChangeType::ConfChangeAddNode, added.to_json())
    };
    let all = change(member, Some(by), kind, added.id, context).await?;
    Ok((added, all))
}

/// Adds a learner that has asked to join. A learner does not affect the quorum, so the strict check
/// would only make it wait for the connections to age.
pub(crate) async fn add_joining(
    member: &Member,
    learner: &ClusterMember,
) -> Result<Vec<ClusterMember>, ChangeError> {
    let context = learner_to_json(learner, read_replicas::learners_max(member));
    let change = ConfChange {
        id: Some(member.ids.next()),
        r#type: Some(ConfChangeType::ConfChangeAddLearnerNode as i32),
        node_id: Some(learner.id),
        context: Some(context.into()),
    };
    guard::check(member, &change).await?;
    submit(member, change).await
}

/// Removes a member. Its id can't be used again.
pub async fn remove(
    member: &Arc<Member>,
    by: &Administrator,
    id: u64,
) -> Result<Vec<ClusterMember>, ChangeError> {
    let kind = ConfChangeType::ConfChangeRemoveNode;
    change(member, Some(by), kind, id, Vec::new()).await
}

/// Removes a member without the strict check. The caller has just confirmed that it does not run.
pub(super) async fn remove_unchecked(
    member: &Member,
    id: u64,
) -> Result<Vec<ClusterMember>, ChangeError> {
    remove_as_of(member, id, None).await
}

/// Removes a member unless the membership has changed since the index `checked_at`, at which this
/// leader has confirmed the remaining quorum.
pub(super) async fn remove_as_of(
    member: &Member,
    id: u64,
    checked_at: Option<u64>,
) -> Result<Vec<ClusterMember>, ChangeError> {
    let change = ConfChange {
        id: Some(member.ids.next()),
        r#type: Some(ConfChangeType::ConfChangeRemoveNode as i32),
        node_id: Some(id),
        context: None,
    };
    guard::check(member, &change).await?;
    submit_as_of(member, change, checked_at).await
}

/// Replaces the peer URLs of a member. Like etcd, doesn't check them. `by` is `None` for the
/// member's own request.
pub async fn update(
    member: &Arc<Member>,
    by: Option<&Administrator>,
    id: u64,
    peer_urls: Vec<String>,
) -> Result<Vec<ClusterMember>, ChangeError> {
    let context = ClusterMember {
        id,
        peer_urls: Some(peer_urls),
        ..ClusterMember::default()
    };
    let kind = ConfChangeType::ConfChangeUpdateNode;
    change(member, by, kind, id, context.to_json()).await
}

/// Promotes a learner to a voter. A follower forwards the request with the user's token, and the
/// leader checks that user again.
pub async fn promote(
    member: &Arc<Member>,
    id: u64,
    token: Option<&HeaderValue>,
) -> Result<Vec<ClusterMember>, ChangeError> {
    let deadline = Instant::now() + member.settings().request_timeout;
    loop {
        match promote_here(member, id).await {
            Err(why) if *why == error::NOT_LEADER || *why == error::NO_LEADER => {}
            outcome => return outcome,
        }

        let leader = forward::wait_for_leader(member, deadline).await?;
        if leader.id != member.member_id {
            for url in leader.peer_urls() {
                let timeout = deadline.saturating_duration_since(Instant::now());
                match member.peer_client.promote(url, id, token, timeout).await {
                    Ok(members) => return Ok(members),
                    Err(why) => {
                        if let Some(refusal) = refusal_in(&why) {
                            return Err(refusal);
                        }
                        tracing::warn!(url, error = %why, "failed to forward a promotion to the leader");
                    }
                }
            }
        }

        if Instant::now() >= deadline {
            return Err(&error::TIMEOUT);
        }
        tokio::time::sleep(forward::PAUSE).await;
    }
}

/// Promotes a learner, if this member is the leader.
///
/// # Errors
/// [`error::NOT_LEADER`] or [`error::NO_LEADER`] if it is not; otherwise the
/// reason for the rejection.
pub async fn promote_here(
    member: &Arc<Member>,
    id: u64,
) -> Result<Vec<ClusterMember>, ChangeError> {
    let status = member.raft.get();
    if !status.is_leader {
        return Err(match status.leader {
            0 => &error::NO_LEADER,
            _ => &error::NOT_LEADER,
        });
    }
    if read_replicas::contains(member, id) {
        return Err(&read_replicas::NOT_PROMOTABLE);
    }

    let context = ChangeContext {
        member: ClusterMember {
            id,
            ..ClusterMember::default()
        },
        is_promote: true,
    };
    let kind = ConfChangeType::ConfChangeAddNode;
    let outcome = change(member, None, kind, id, context.to_json()).await;

    match &outcome {
        Ok(_) => member.metrics.learner_promotions.inc(),
        Err(why) if **why == error::NOT_LEADER || **why == error::NO_LEADER => {}
        Err(why) => member.metrics.promotion_failed(why.text),
    }
    outcome
}

/// The reason why the leader rejected a promotion; `None` if a retry may help. Source:
/// upstream `promoteMemberHTTP`.
fn refusal_in(why: &crate::peer::client::RequestError) -> Option<ChangeError> {
    if why.refused_with(StatusCode::NOT_FOUND).is_some() {
        return Some(&error::MEMBER_NOT_FOUND);
    }

    let text = why.refused_with(StatusCode::PRECONDITION_FAILED)?;
    if text == read_replicas::NOT_PROMOTABLE.text {
        return Some(&read_replicas::NOT_PROMOTABLE);
    }
    if let Some(why) = PROMOTION_REFUSALS
        .iter()
        .find(|why| text.contains(why.text))
    {
        return Some(why);
    }
    text.contains("can only promote a learner member")
        .then_some(&error::MEMBER_NOT_LEARNER)
}

/// Checks a change and proposes it. Repeats both if another change overtakes it.
async fn change(
    member: &Arc<Member>,
    by: Option<&Administrator>,
    kind: ConfChangeType,
    id: u64,
    context: Vec<u8>,
) -> Result<Vec<ClusterMember>, ChangeError> {
    let deadline = Instant::now() + member.settings().request_timeout;
    let mut backoff = RECHECK;
    while Instant::now() < deadline {
        let change = ConfChange {
            id: Some(member.ids.next()),
            r#type: Some(kind as i32),
            node_id: Some(id),
            context: (!context.is_empty()).then(|| context.clone().into()),
        };
        guard::check(member, &change).await?;
        let checked_at = check(member, &change).await.inspect_err(|why| {
            tracing::warn!(
                "local-member-id" = id_to_hex(member.member_id),
                "requested-member-id" = id_to_hex(id),
                change = kind.as_str_name(),
                error = why.text,
                "rejecting a membership change that would put the quorum at risk"
            );
        })?;

        // The entry names no user, and this member may have missed even that authentication was
        // enabled. This needs a quorum, so it follows the check that refuses at once without one.
        if let Some(by) = by {
            by.confirm(member).await?;
        }

        match submit_as_of(member, change, checked_at).await {
            Err(why) if *why == members::OVERTAKEN => tokio::time::sleep(backoff.pause()).await,
            outcome => return outcome,
        }
    }
    Err(&error::TIMEOUT)
}

/// The strict check. Returns the index for which it holds, if the leader can enforce that.
async fn check(member: &Member, change: &ConfChange) -> Result<Option<u64>, ChangeError> {
    let settings = member.settings();
    if !settings.strict_reconfig || change.r#type() == ConfChangeType::ConfChangeUpdateNode {
        return Ok(None);
    }

    let (known, index) = {
        let view = member.view.load();
        (view.members().clone(), view.applied().0)
    };
    let link = |id| match member.connected_for(id) {
        None => members::Link::Down,
        Some(age) if age < settings.waits.healthy_connection => members::Link::Recent,
        Some(_) => members::Link::Healthy,
    };
    members::may_change(&known, change, MemberId(member.member_id), link)?;
    let survey = confirm_quorum(member, &known, change).await?;

    // etcd ignores the index, and sends no report. Without a leader, any member may be the next.
    let leader = member.raft.get().leader;
    let mut leaders = known
        .members
        .values()
        .filter(|other| leader == 0 || other.id == leader);
    let is_ignored = leaders.any(|other| {
        let mut found = survey.of(other).flat_map(|status| status.member());
        found.any(|found| found.log.is_none())
    });
    Ok((!is_ignored).then_some(index))
}

/// Surveys the members for [`members::keeps_quorum`]. It ends as soon as the leader and enough others
/// have responded, so a dead member delays nothing.
async fn confirm_quorum(
    member: &Member,
    known: &Membership,
    change: &ConfChange,
) -> Result<Survey, ChangeError> {
    let mut requests = FuturesUnordered::new();
    let mut awaited = Vec::new();
    for other in known.members.values() {
        if other.id == member.member_id || member.connected_for(other.id).is_some() {
            awaited.push(other.id);
            requests.push(async move {
                (
                    other.id,
                    survey::of(member, std::slice::from_ref(other)).await,
                )
            });
        }
    }

    let is_removal = change.r#type() == ConfChangeType::ConfChangeRemoveNode;
    let mut survey = Survey::default();
    loop {
        // Assume the worst of those that have not responded: only the one to remove is working.
        let outcome = members::keeps_quorum(known, change, |other| {
            if awaited.contains(&other.id) {
                is_removal && other.id == change.node_id()
            } else {
                survey.can_acknowledge(member.cluster_id, other)
            }
        });
        let leader = member.raft.get().leader;
        if outcome.is_ok() && leader != 0 && !awaited.contains(&leader) {
            return Ok(survey);
        }

        let Some((id, response)) = requests.next().await else {
            return outcome.map(|()| survey);
        };
        awaited.retain(|other| *other != id);
        survey.0.extend(response.0);
    }
}

/// Proposes a change without any check, and waits until it is applied.
pub(super) async fn submit(
    member: &Member,
    change: ConfChange,
) -> Result<Vec<ClusterMember>, ChangeError> {
    submit_as_of(member, change, None).await
}

async fn submit_as_of(
    member: &Member,
    change: ConfChange,
    checked_at: Option<u64>,
) -> Result<Vec<ClusterMember>, ChangeError> {
    let begun = Instant::now();
    match member
        .ask(Request::ChangeMembers { change, checked_at })
        .await
    {
        Ok(Reply::Applied(applied)) => match applied.outcome {
            Ok(Response::Members(members)) => Ok(members),
            Ok(_) => Ok(member.view.load().members().list()),
            Err(rejected) => Err(rejected.0),
        },
        Ok(_) => Err(&error::UNKNOWN_METHOD),
        Err(why) => Err(member.why_late(why, begun)),
    }
}
