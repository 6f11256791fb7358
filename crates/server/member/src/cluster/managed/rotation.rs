//! Rotates the CAs. Their keys must stay out of the log, so members fetch them from each other, and
//! each keeps the greatest [`Version`] that it has seen.
//!
//! A stage begins only when every member is at the previous one. So no two members are more than
//! one stage apart, and such members accept each other's certificates.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ca::Version;
use ca::protocol::Exchange;
use ca::registry::CertState;
use futures_util::future::join_all;

use super::{Failure, on_disk};
use crate::Member;
use crate::managed::Managed;
use crate::notices::Topic;

/// Interval at which a member asks the others without a reason.
const POLL: Duration = Duration::from_secs(60);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Time for all members to reach one version.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(8);
const PAUSE: Duration = Duration::from_millis(200);

/// Fetches newer CAs, for the life of the member.
pub(super) async fn follow(member: &Member, managed: &Arc<Managed>) {
    loop {
        tokio::time::sleep(PAUSE).await;
        exchange(member, managed).await;
        let _ = tokio::time::timeout(POLL, managed.outdated.notified()).await;
    }
}

/// Responds to a verified member that has `theirs`.
pub(crate) fn respond(managed: &Managed, theirs: &Version) -> Exchange {
    let own = managed.authority();
    let version = own.version();
    if *theirs > version {
        managed.outdated.notify_one();
    }
    let authority = (*theirs < version).then(|| (*own).clone());
    // On a full disk, a restart can find new CAs beside old certificates.
    let version = managed.has_files().then_some(version);
    Exchange { version, authority }
}

pub(super) async fn begin(member: &Member, managed: &Arc<Managed>) -> Result<(), Failure> {
    converge(member, managed).await?;
    let own = managed.authority();
    if !own.is_rotating() {
        let rotate = move |managed: &Managed| managed.adopt(own.rotated(ca::now())?);
        on_disk(managed, rotate).await.map_err(Failure::Rejected)?;
    }
    converge(member, managed).await
}

pub(super) async fn finish(
    member: &Member,
    managed: &Arc<Managed>,
    force: bool,
) -> Result<(), Failure> {
    converge(member, managed).await?;
    let own = managed.authority();
    if !own.is_rotating() {
        return Ok(());
    }
    let mut old = managed.certificates(&member.view.load());
    old.retain(|row| row.state == CertState::OldCa);
    if !force && !old.is_empty() {
        let names: Vec<_> = old.into_iter().map(|row| row.name).collect();
        return Err(Failure::Rejected(format!(
            "these clients still have a certificate of the old CA: {}. Run `quorate cert renew` or \
             `quorate cert revoke` for each, or add --force to lock them out",
            names.join(", ")
        )));
    }
    let finish = move |managed: &Managed| managed.adopt(own.finished());
    on_disk(managed, finish).await.map_err(Failure::Rejected)?;
    converge(member, managed).await
}

async fn converge(member: &Member, managed: &Arc<Managed>) -> Result<(), Failure> {
    let deadline = Instant::now() + SPREAD_TIMEOUT;
    loop {
        let differing = exchange(member, managed).await;
        if differing.is_empty() {
            return Ok(());
        }
        if Instant::now() > deadline {
            return Err(Failure::Rejected(format!(
                "a rotation needs every member, but {}. Start or remove it, and run this again",
                differing.join("; ")
            )));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Asks every other member once. Returns a text for each that has not confirmed this one's version.
async fn exchange(member: &Member, managed: &Arc<Managed>) -> Vec<String> {
    let own = managed.authority().version();
    let mut others = member.view.load().members().list();
    others.retain(|other| other.id != member.member_id);
    let (client, me) = (&member.peer_client, member.identity());
    let asked =
        (others.iter()).map(|other| client.authority(other.peer_urls(), me, &own, REQUEST_TIMEOUT));
    let responses = join_all(asked.collect::<Vec<_>>()).await;
    let mut differing = Vec::new();
    for (other, response) in others.iter().zip(responses) {
        match response {
            Ok(theirs) if theirs.version.as_ref() == Some(&own) => {}
            Ok(theirs) => {
                differing.push(format!(
                    "member {:x} has not switched to these CAs (see its log)",
                    other.id
                ));
                if let Some(newer) = theirs.authority
                    && let Err(error) = on_disk(managed, |managed| managed.adopt(newer)).await
                {
                    member.notices().report(
                        Topic::ROTATION,
                        "cannot switch to the new CAs",
                        &error,
                    );
                }
            }
            Err(why) => differing.push(format!("member {:x} does not respond ({why})", other.id)),
        }
    }
    differing
}
