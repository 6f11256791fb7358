//! Forgets hosts whose agents do not run, for `host forget` and the console.

use bytes::Bytes;
use client::{Client, Error};
use hosts::{Host, HostId, Removal, Removed, State};
use proto::error::Code;
use proto::etcdserverpb as pb;
use transport::grpc::status::Status;

use super::needing;
use crate::layout::Prefixes;

const PERMISSION: &str = "the root role; run it on a member";

/// # Errors
/// The user is an application host. Its removal would fail only after it had deleted instances.
pub fn check_may_forget(client: &impl Client) -> Result<(), Error> {
    if !hosts::is_application_host(client) {
        return Ok(());
    }
    let text = "an application host may not forget hosts; run this on a member";
    Err(Status::new(Code::FailedPrecondition, text).into())
}

/// Deletes the records, instances, drains and leases of all these hosts.
///
/// # Errors
/// `FailedPrecondition` if an agent is running, or the error of a call.
pub async fn forget_hosts(
    client: &impl Client,
    prefixes: &Prefixes,
    hosts: &[&Host],
) -> Result<Removed, Error> {
    let ids = forgettable(client, hosts).await?;
    let removed = hosts::remove(client, &starts(prefixes), &ids, Removal::Forget).await;
    removed.map_err(|why| needing(why, PERMISSION))
}

/// What [`forget_hosts`] would remove now. It changes nothing.
///
/// # Errors
/// As [`forget_hosts`].
pub async fn preview_forget(
    client: &impl Client,
    prefixes: &Prefixes,
    hosts: &[&Host],
) -> Result<Removed, Error> {
    let ids = forgettable(client, hosts).await?;
    let removed = hosts::preview_forget(client, &starts(prefixes), &ids).await;
    removed.map_err(|why| needing(why, PERMISSION))
}

async fn forgettable(client: &impl Client, hosts: &[&Host]) -> Result<Vec<HostId>, Error> {
    check_may_forget(client)?;
    let leases = if hosts.iter().any(|host| host.id.owner().is_some()) {
        let response = client.call(&pb::LeaseLeasesRequest {}).await;
        response.map_err(|why| needing(why, PERMISSION))?.leases
    } else {
        Vec::new()
    };

    if let Some(host) = hosts.iter().find(|host| is_running(host, &leases)) {
        let text = format!(
            "the agent of {} is running, or its lease has not expired yet, so nothing was \
             forgotten. Shut the host down and wait 10 seconds, or take it out of service with \
             `quorate host drain`, or lock it out with `quorate cert revoke --host`",
            host.id
        );
        return Err(Status::new(Code::FailedPrecondition, text).into());
    }
    Ok(hosts.iter().map(|host| host.id.clone()).collect())
}

fn starts(prefixes: &Prefixes) -> Vec<Bytes> {
    let spans = prefixes.spans().into_iter();
    spans.map(|span| span.start).collect()
}

/// An agent without a record, such as one that may not write it, shows only by its leases.
fn is_running(host: &Host, leases: &[pb::LeaseStatus]) -> bool {
    let has_lease = |owner: hosts::Owner| {
        let mut ids = leases.iter().map(|lease| lease.id);
        ids.any(|id| owner.leases().contains(&id) && id != owner.permanent_lease())
    };
    match host.state() {
        State::Alive => true,
        State::Unknown => host.is_alive || host.id.owner().is_some_and(has_lease),
        State::Left => host.is_alive,
        State::Stopped | State::Failed | State::Revoked => false,
    }
}
