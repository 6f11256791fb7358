//! Rotates the CAs. Their keys must stay out of the log, so members fetch them from each other, and
//! each keeps the greatest [`Version`] that it has seen.
//!
//! A stage begins only when every member is at the previous one. So no two members are more than
//! one stage apart, and such members accept each other's certificates.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ca::Version;
use ca::protocol::Exchange;

use super::{Failure, agents, on_disk};
use crate::Member;
use crate::certificates::managed::{Managed, departures};
use crate::cluster::administrator::Administrator;
use crate::notices::Topic;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Time for all members to reach one version.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(8);
const PAUSE: Duration = Duration::from_millis(200);

/// Fetches newer CAs and the other members' use of certificates, for the life of the member.
pub(super) async fn follow(member: &Member, managed: &Arc<Managed>) {
    loop {
        tokio::time::sleep(PAUSE).await;
        exchange(member, managed).await;
        let _ = tokio::time::timeout(managed.settle_time(), managed.outdated.notified()).await;
    }
}

/// Responds to a verified member that has `theirs`.
pub(crate) fn respond(member: &Member, managed: &Managed, theirs: &Version) -> Exchange {
    let own = managed.authority();
    let version = own.version();
    if *theirs > version {
        managed.outdated.notify_one();
    }

    let authority = (*theirs < version).then(|| (*own).clone());
    // On a full disk, a restart can find new CAs beside old certificates.
    let version = managed.has_files().then_some(version);
    Exchange {
        version,
        authority,
        departures: departures(&member.view.load(), member.cluster_id),
        usage: managed.usage(),
    }
}

/// Creates new CAs, unless those of an unfinished rotation are known only to current members.
pub(super) async fn begin(
    member: &Member,
    managed: &Arc<Managed>,
    by: &Administrator,
) -> Result<(), Failure> {
    // Every member confirms these removals first, so none gives the new keys to such a machine.
    let departures = departures(&member.view.load(), member.cluster_id);
    converge(member, managed).await?;
    by.confirm(member).await?;
    let own = managed.authority();
    if !own.is_rotating() || own.is_exposed(departures) {
        if !own.can_rotate() {
            return Err(Failure::rejected(
                "a removed member may have the current CA keys, but too many old CAs are trusted \
                 already. Run `quorate cert rotate-ca --finish`, and then rotate again",
            ));
        }
        let rotate = move |managed: &Managed| managed.adopt(own.rotated(departures, ca::now())?);
        on_disk(member, managed, rotate)
            .await
            .map_err(Failure::Rejected)?;
    }
    converge(member, managed).await
}

pub(super) async fn finish(
    member: &Member,
    managed: &Arc<Managed>,
    by: &Administrator,
    force: bool,
) -> Result<(), Failure> {
    converge(member, managed).await?;
    by.confirm(member).await?;
    let own = managed.authority();
    if !own.is_rotating() {
        return Ok(());
    }

    let is_exposed = own.is_exposed(departures(&member.view.load(), member.cluster_id));
    let exposed = "a member was removed during this rotation, and may have the new CA keys. Run \
                   `quorate cert rotate-ca` again, and renew the clients";
    if is_exposed && own.can_rotate() {
        return Err(Failure::rejected(exposed));
    }
    if !force {
        check_clients(member, managed).await?;
    }

    let finish = move |managed: &Managed| managed.adopt(own.finished());
    on_disk(member, managed, finish)
        .await
        .map_err(Failure::Rejected)?;
    converge(member, managed).await?;
    if is_exposed {
        return Err(Failure::Rejected(format!(
            "the old CAs are no longer trusted, but {exposed}"
        )));
    }
    Ok(())
}

/// Fails if the end of the rotation may lock a client out.
async fn check_clients(member: &Member, managed: &Managed) -> Result<(), Failure> {
    managed.forget_conclusions();
    let clients = managed.clients(&member.view.load());
    let old = clients.of_old_cas(&managed.authority().client.name);
    let old: Vec<_> = old
        .iter()
        .map(|(name, reason)| format!("{name} ({})", reason.unwrap_or("not renewed")))
        .collect();
    if old.is_empty() {
        return agents::check_rotated(member, managed, &clients.agents).await;
    }
    Err(Failure::Rejected(format!(
        "these clients still have a certificate of the old CA: {}. For each, run `quorate cert \
         renew`, deploy the files, and restart or reload the client; the change may take {} seconds \
         to show. Or run `quorate cert revoke`, or add --force to lock them out",
        old.join(", "),
        managed.settle_time().as_secs()
    )))
}

/// Waits until every other member has confirmed this member's version of the CAs.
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
pub(super) async fn exchange(member: &Member, managed: &Arc<Managed>) -> Vec<String> {
    let own = managed.authority().version();
    let members = member.view.load().members().list();
    let removed = member.view.load().members().removed.len();
    let responses = managed
        .ask_peers(
            &member.peer_client,
            member.identity(),
            members,
            REQUEST_TIMEOUT,
        )
        .await;

    let mut differing = Vec::new();
    for (id, response) in responses {
        let lacks_removal = response
            .as_ref()
            .is_ok_and(|theirs| theirs.departures.removed < removed);
        if lacks_removal {
            differing.push(format!("member {id:x} has not applied a removal yet"));
        }

        match response {
            Ok(theirs) if theirs.version.as_ref() == Some(&own) => {}
            Ok(theirs) => {
                differing.push(format!(
                    "member {id:x} has not switched to these CAs (see its log)"
                ));
                if let Some(newer) = theirs.authority
                    && let Err(error) =
                        on_disk(member, managed, |managed| managed.adopt(newer)).await
                {
                    member.notices().report(
                        Topic::ROTATION,
                        "cannot switch to the new CAs",
                        &error,
                    );
                }
            }
            Err(why) => differing.push(format!("member {id:x} does not respond ({why})")),
        }
    }
    differing
}
