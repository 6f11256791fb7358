//! Admits a machine that has a join token: checks that it can be reached, and adds it as a learner.

use std::sync::Arc;
use std::time::Duration;

use ca::protocol::{JoinRequest, JoinResponse, Listed};
use ca::registry::Admission;
use cluster::admission::{Candidate, Refusal};
use state::membership::Member as ClusterMember;
use tokio::io::AsyncReadExt as _;
use transport::url::Url;
use transport::{dial, dns, go_errors};

use super::{Failure, records};
use crate::Member;
use crate::certificates::managed::Managed;
use crate::certificates::revocations::learn;
use crate::cluster::administrator::Administrator;
use crate::cluster::{admission, survey};

const CALLBACK_TIMEOUT: Duration = Duration::from_secs(4);

/// Admits a machine. Idempotent: it skips each step that an earlier request has taken.
pub(crate) async fn admit(
    member: &Arc<Member>,
    managed: &Managed,
    request: &JoinRequest,
) -> Result<JoinResponse, Failure> {
    records::catch_up(member).await?;
    let Admission {
        member_id,
        replaces,
        ..
    } = decide(member, managed, request)?;
    let candidate = Candidate {
        id: Some(member_id),
        replaces,
        will_vote: request.will_vote,
    };

    if let Some(former) = replaces {
        check_lost(member, former).await?;
    }
    admission::next_step(member, candidate).map_err(admission::Refusal::Rule)?;
    call_back(request).await?;

    if request.commit {
        let _alone = managed.command.lock().await;
        // The new member gets every revocation with the log, before it serves.
        records::write_back(member, managed).await?;
        records::catch_up(member).await?;

        let admission = decide(member, managed, request)?;
        if let Some(claim) = &admission.claim {
            records::add(member, &Administrator::member(), claim).await?;
        }
        if !admission.is_added {
            let roster = member
                .settings()
                .roster
                .as_ref()
                .ok_or(admission::Refusal::Busy)?;
            let urls = std::slice::from_ref(&request.peer_url);
            contain::core_async(admission::admit(member, roster, candidate, urls)).await?;
        }
    }

    let mut members = listed(member);
    members.retain(|other| other.id != member_id && Some(other.id) != replaces);
    Ok(JoinResponse {
        members,
        member_id,
        lifetime: managed.lifetime,
        has_backups: member.backups.is_some(),
        inherited: member.settings().inherited.clone(),
        authority: request.commit.then(|| (*managed.authority()).clone()),
    })
}

fn decide(member: &Member, managed: &Managed, request: &JoinRequest) -> Result<Admission, Failure> {
    learn(member, managed);
    let (members, view) = (listed(member), member.view.load());
    let is_removed = |id| view.members().removed.contains(&id);
    let decided = managed
        .registry(&view)
        .admit(request, &members, is_removed, ca::now());
    decided.map_err(Failure::rejected)
}

fn listed(member: &Member) -> Vec<Listed> {
    let listed = |member: ClusterMember| Listed {
        id: member.id,
        peer_urls: member.peer_urls().to_vec(),
        name: member.name,
        client_urls: member.client_urls,
        is_learner: member.is_learner,
    };
    member
        .view
        .load()
        .members()
        .list()
        .into_iter()
        .map(listed)
        .collect()
}

/// Checks that the peer URL leads to the caller. Sends nothing there.
async fn call_back(request: &JoinRequest) -> Result<(), Failure> {
    let url = Url::parse(&request.peer_url).map_err(Failure::Rejected)?;
    let address = url.host_port();
    if request.peer_url != format!("https://{address}") || address.len() > 260 {
        return Err(Failure::rejected("the peer URL must be https://HOST:PORT"));
    }

    let call = async {
        let addresses = dns::addresses(address)
            .await
            .map_err(|why| why.to_string())?;
        let stream = dial::connect_any(&addresses).await;
        let mut stream = stream.map_err(|why| go_errors::of_io(&why))?;
        let mut greeting = [0; 64];
        let read = stream.read_exact(&mut greeting).await;
        let is_caller = read.is_ok() && greeting == ca::fingerprint(&request.claim).as_bytes();
        is_caller
            .then_some(())
            .ok_or("another program responds there".to_owned())
    };

    let called = tokio::time::timeout(CALLBACK_TIMEOUT, call).await;
    called
        .unwrap_or_else(|_| Err("i/o timeout".into()))
        .map_err(|why| {
            Failure::Rejected(format!(
                "it cannot connect back to this machine at {address} ({why}). Allow incoming \
             connections to that port in the firewall, or correct --address. Behind NAT, pass the \
             public address"
            ))
        })
}

/// Fails if the member to replace still runs, so that the cluster loses no working member.
async fn check_lost(member: &Member, id: u64) -> Result<(), Failure> {
    let former = member.view.load().members().get(id).cloned();
    let survey = survey::of(member, former.as_slice()).await;
    match survey.members_of(member.cluster_id).next() {
        None if member.connected_for(id).is_none() => Ok(()),
        None => Err(Failure::Unavailable(format!(
            "member {id:x} is still connected"
        ))),
        Some(_) => Err(Failure::Rejected(format!(
            "member {id:x} is running; stop it before you replace it"
        ))),
    }
}

impl From<admission::Refusal> for Failure {
    fn from(why: admission::Refusal) -> Failure {
        match why {
            admission::Refusal::Rule(Refusal::ThirdVoter) => Failure::Rejected(format!(
                "{why}. To replace a lost member, add --replace NAME instead"
            )),

            _ => Failure::Unavailable(why.to_string()),
        }
    }
}
