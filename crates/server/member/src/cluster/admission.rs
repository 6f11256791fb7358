//! Carries out [`cluster::admission`], for applicants and for machines with a token.
//!
//! For an applicant, the leader acts only on what it finds when it connects to an
//! authorized address itself, so a forged or repeated request changes nothing.

use std::time::Instant;

use cluster::admission::{self, Candidate, Capacity, Credential, Exposure, Policy, Step};
use cluster::{Applicant, PeerStatus};
use proto::error::RpcError;
use replica::Request;
use state::membership::{Member as ClusterMember, id_to_hex};
use transport::url::Url;

use crate::Member;
use crate::cluster::changes;
use crate::peer::client::survey::Query;
use crate::read_replicas;
use crate::roster::Roster;

const URLS_MAX: usize = 16;
/// Election timeouts for which a disconnected learner pod may block an applicant.
const STALLED_TIMEOUTS: u32 = 20;

/// Reasons for not admitting an applicant now. The applicant logs them.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("the member ID or a peer URL is invalid")]
    Invalid,
    #[error(transparent)]
    Rule(#[from] admission::Refusal),
    #[error("the cluster has managed certificates, so a new member needs a join token")]
    Uncertified,
    #[error("this pod is beyond the StatefulSet's replica count, or the leader cannot read that")]
    Surplus,
    #[error("the leader cannot confirm this request at the advertised peer URLs: {0}")]
    Unconfirmed(&'static str),

    #[error("another membership change is in progress")]
    Busy,
    #[error("{}", .0.text)]
    Rejected(&'static RpcError),
}

/// `certified` is the member in the caller's managed certificate.
pub(crate) async fn admit_applicant(
    member: &Member,
    roster: &Roster,
    applicant: &Applicant,
    certified: Option<u64>,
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
    let is_known = members.iter().any(|other| other.id == applicant.id);
    if is_known {
        return Err(Refusal::Invalid);
    }

    let is_declared = roster.declared().unwrap_or_default().contains(urls);
    let is_pod = roster
        .statefulset
        .as_ref()
        .is_some_and(|set| set.ordinal(urls).is_some());
    let credential = match member.settings().managed {
        // No certificate was issued for this ID before, so the caller has signed one itself.
        Some(_) if certified == Some(applicant.id) => Credential::Root,
        Some(_) => return Err(Refusal::Uncertified),
        None if former.is_some() => Credential::ListedAddress,
        None if is_declared => Credential::DeclaredAddress,
        None if is_pod => return Err(Refusal::Surplus),
        None => Credential::None,
    };

    admission::authorize(policy(member, roster, &members), applicant, credential)?;
    call_back(member, applicant).await?;

    let candidate = Candidate {
        id: Some(applicant.id),
        replaces: former,
        will_vote: !applicant.is_read_replica,
    };
    admit(member, roster, candidate, urls).await
}

/// The next step for a candidate, by this member's view.
pub(crate) fn next_step(member: &Member, candidate: Candidate) -> Result<Step, admission::Refusal> {
    let view = member.view.load();
    let capacity = Capacity {
        members: &view.members().list(),
        has_witness: view.members().witness().is_some(),
        learners_max: read_replicas::limit(member),
        exempt: &read_replicas::exempt(member),
    };
    admission::next_step(capacity, candidate)
}

/// Adds an authorized candidate as a learner.
pub(crate) async fn admit(
    member: &Member,
    roster: &Roster,
    candidate: Candidate,
    urls: &[String],
) -> Result<(), Refusal> {
    let _changing = roster.changing.try_lock().map_err(|_| Refusal::Busy)?;

    // Without a quorum, a change would stay in the log and take effect at some later time.
    member
        .ask(Request::ReadBarrier)
        .await
        .map_err(Refusal::Rejected)?;
    let id = candidate
        .id
        .filter(|id| !member.view.load().members().removed.contains(id))
        .ok_or(Refusal::Invalid)?;

    let remove = async |id| {
        changes::remove_unchecked(member, id)
            .await
            .map_err(Refusal::Rejected)
    };
    match next_step(member, candidate) {
        Ok(Step::Done) => return Ok(()),
        Ok(Step::Remove(former)) => _ = remove(former).await?,
        Ok(Step::AddLearner) => {}
        Err(admission::Refusal::OtherLearner(other))
            if is_abandoned(member, roster, other).await =>
        {
            tracing::warn!(
                "member-id" = id_to_hex(other),
                "removing an unreachable learner"
            );
            remove(other).await?;
            return Err(Refusal::Busy);
        }
        Err(why) => return Err(why.into()),
    }

    let learner = ClusterMember {
        id,
        peer_urls: Some(urls.to_vec()),
        is_learner: true,
        ..ClusterMember::default()
    };
    changes::add_joining(member, &learner)
        .await
        .map_err(Refusal::Rejected)?;
    tracing::info!(
        "member-id" = id_to_hex(id),
        "replaced-member-id" = candidate.replaces.map(id_to_hex),
        "peer-urls" = urls.join(","),
        "added an empty member as a learner"
    );
    Ok(())
}

/// Whether a learner has blocked applicants for too long. Only a pod rejoins after its removal.
async fn is_abandoned(member: &Member, roster: &Roster, id: u64) -> bool {
    let learner = member.view.load().members().get(id).cloned();
    let Some(learner) = learner.filter(|_| !read_replicas::contains(member, id)) else {
        return false;
    };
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

fn policy(member: &Member, roster: &Roster, members: &[ClusterMember]) -> Policy {
    let requires_peer_certificates = member.tls.members.demands_certificate();
    let has_certificate = requires_peer_certificates && roster.plaintext.peers == Exposure::None;
    let requires_client_certificates = member.tls.clients.demands_certificate();
    let needs_credentials = roster.has_root_password
        || member.view.load().auth().is_enabled()
        || requires_client_certificates;

    Policy {
        token_hash: member.settings().token_hash,
        is_open: roster.statefulset.is_none() && (has_certificate || !needs_credentials),
        requires_peer_tls: members
            .iter()
            .flat_map(ClusterMember::peer_urls)
            .all(|url| url.starts_with("https://")),
        requires_peer_certificates,
        requires_client_certificates,
        plaintext: roster.plaintext,
    }
}

/// Confirms that the applicant itself responds at one of its peer URLs.
async fn call_back(member: &Member, applicant: &Applicant) -> Result<(), Refusal> {
    let is_same =
        |found: &Applicant| found.id == applicant.id && found.peer_urls == applicant.peer_urls;
    let mut reason = "no response; check DNS, the firewall and the peer certificates";
    for url in &applicant.peer_urls {
        match member.peer_client.status(url, Query::DIRECT).await {
            PeerStatus::Applicant(found) if is_same(&found) => return Ok(()),
            PeerStatus::Applicant(_) | PeerStatus::Member(_) => {
                reason = "another member responds there"
            }
            // The caller may have chosen the address, so it must not see the response.
            other => tracing::debug!(
                url,
                error = other.member().err(),
                "cannot reach an applicant"
            ),
        }
    }
    Err(Refusal::Unconfirmed(reason))
}
