//! Adds an applicant as a learner, in place of the member that had its peer URLs.
//!
//! The request carries no credentials. The leader acts only on what it finds when it connects to an
//! authorized address itself, so a forged or repeated request changes nothing.

use std::time::Instant;

use proto::error::RpcError;
use replica::Request;
use state::membership::{Member as ClusterMember, WITNESS_FORBIDS_THIRD, id_to_hex};
use transport::url::Url;

use crate::Member;
use crate::cluster::{changes, read_replicas};
use crate::peer::client::auto::{Applicant, Probe};
use crate::roster::Roster;

const URLS_MAX: usize = 16;
/// Election timeouts for which a disconnected learner pod may block an applicant.
const STALLED_TIMEOUTS: u32 = 20;

/// Reasons for not admitting an applicant now. The applicant logs them.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("the member ID or a peer URL is invalid")]
    Invalid,
    #[error(
        "the peer URLs are not authorized; add them to --initial-cluster on the other members, \
         or run `etcdctl member add NAME --learner --peer-urls={0}`"
    )]
    Undeclared(String),
    #[error("this pod is beyond the StatefulSet's replica count, or the leader cannot read that")]
    Surplus,
    #[error("the leader cannot confirm this request at the advertised peer URLs: {0}")]
    Unconfirmed(&'static str),
    #[error(
        "member {0:x} is still a learner, or a read replica that is down. If that lasts, raise \
         --max-learners or run `etcdctl member remove {0:x}`"
    )]
    OtherLearner(u64),
    #[error("another membership change is in progress")]
    Busy,
    #[error("{}", .0.text)]
    Rejected(&'static RpcError),
}

pub(crate) async fn admit(
    member: &Member,
    roster: &Roster,
    applicant: &Applicant,
) -> Result<(), Refusal> {
    let urls = &applicant.peer_urls;
    let is_valid = |url: &String| Url::parse(url).is_ok();
    if applicant.id == 0 || !(1..=URLS_MAX).contains(&urls.len()) || !urls.iter().all(is_valid) {
        return Err(Refusal::Invalid);
    }
    // Read before the callback, so that a delayed response cannot remove a later member.
    let members = member.view.load().members().list();
    let former = members
        .iter()
        .find(|other| has_peer_urls(other, urls))
        .map(|former| former.id);
    if former == Some(applicant.id) {
        return Ok(());
    }
    if former.is_none() {
        authorize(member, roster, urls)?;
    }
    call_back(member, applicant).await?;
    let _changing = roster.changing.try_lock().map_err(|_| Refusal::Busy)?;
    // Without a quorum, a change would stay in the log and take effect at some later time.
    member
        .ask(Request::ReadBarrier)
        .await
        .map_err(Refusal::Rejected)?;
    let members = member.view.load().members().list();
    let voters = (members.iter()).filter(|other| !other.is_learner && Some(other.id) != former);
    let is_third = voters.count() > 1 && !applicant.is_read_replica;
    if is_third && member.view.load().members().witness().is_some() {
        return Err(Refusal::Rejected(&WITNESS_FORBIDS_THIRD));
    }
    let exempt = read_replicas::exempt(member);
    let mut learners = members.iter().filter(|other| {
        other.is_learner && Some(other.id) != former && !exempt.contains(&other.id)
    });
    if let Some(other) = learners.nth(member.settings().learners_max.saturating_sub(1)) {
        if !read_replicas::contains(member, other.id) && is_abandoned(member, roster, other).await {
            tracing::warn!(
                "member-id" = id_to_hex(other.id),
                "removing an unreachable learner"
            );
            changes::remove_unchecked(member, other.id)
                .await
                .map_err(Refusal::Rejected)?;
            return Err(Refusal::Busy);
        }
        return Err(Refusal::OtherLearner(other.id));
    }
    if let Some(former) = former {
        changes::remove_unchecked(member, former)
            .await
            .map_err(Refusal::Rejected)?;
    }
    let learner = ClusterMember {
        id: applicant.id,
        peer_urls: Some(urls.clone()),
        is_learner: true,
        ..ClusterMember::default()
    };
    changes::add_joining(member, &learner)
        .await
        .map_err(Refusal::Rejected)?;
    tracing::info!(
        "member-id" = id_to_hex(learner.id),
        "replaced-member-id" = former.map(id_to_hex),
        "peer-urls" = urls.join(","),
        "added an empty member as a learner"
    );
    Ok(())
}

/// Whether a learner has blocked applicants for too long. Only a pod rejoins after its removal.
async fn is_abandoned(member: &Member, roster: &Roster, learner: &ClusterMember) -> bool {
    let set = roster.statefulset.as_ref();
    let is_pod = set.is_some_and(|set| set.ordinal(learner.peer_urls()).is_some());
    let mut stalled = roster.stalled_learner.lock().await;
    let earlier = stalled.take().filter(|(id, _)| *id == learner.id);
    if !is_pod || member.connected_for(learner.id).is_some() {
        return false;
    }
    let since = earlier.map_or_else(Instant::now, |(_, since)| since);
    *stalled = Some((learner.id, since));
    since.elapsed() > STALLED_TIMEOUTS * member.settings().election_timeout
}

fn has_peer_urls(member: &ClusterMember, sorted: &[String]) -> bool {
    let mut urls = member.peer_urls().to_vec();
    urls.sort();
    urls == sorted
}

/// Checks peer URLs that no member has.
fn authorize(member: &Member, roster: &Roster, urls: &[String]) -> Result<(), Refusal> {
    if roster
        .declared()
        .unwrap_or_default()
        .iter()
        .any(|declared| declared == urls)
    {
        return Ok(());
    }
    let undeclared = || Refusal::Undeclared(urls.join(","));
    if let Some(set) = &roster.statefulset {
        return Err(set
            .ordinal(urls)
            .map_or_else(undeclared, |_| Refusal::Surplus));
    }
    let has_certificate = !roster.has_plain_peer_port && member.tls.members.demands_certificate();
    let needs_credentials = roster.has_root_password
        || member.view.load().auth().is_enabled()
        || member.tls.clients.demands_certificate();
    (has_certificate || !needs_credentials)
        .then_some(())
        .ok_or_else(undeclared)
}

async fn call_back(member: &Member, applicant: &Applicant) -> Result<(), Refusal> {
    let is_same =
        |found: &Applicant| found.id == applicant.id && found.peer_urls == applicant.peer_urls;
    let mut reason = "no response; check DNS, the firewall and the peer certificates";
    for url in &applicant.peer_urls {
        match member.peer_client.probe(url, 0).await {
            Probe::Applicant(found) if is_same(&found) => return Ok(()),
            // The caller may have chosen the address, so it must not see the response.
            Probe::Silent(error) => tracing::debug!(url, error, "cannot reach an applicant"),
            _ => reason = "another member responds there",
        }
    }
    Err(Refusal::Unconfirmed(reason))
}
