//! `host forget`.

use cli::{CommandError, flags, say};
use client::Client as _;
use hosts::{Host, Removal, State};
use proto::etcdserverpb as pb;
use services::Source;

use super::fleet::{Fleet, needing};
use crate::local::agent::host::host_id;
use crate::local::connection;
use crate::runtime::block_on;
use crate::shared_flags::{services_prefix_flag, services_prefixes};
use crate::table::{Action, Connection, Invocation, Row};

const PERMISSION: &str = "the root role; run it on a member";

pub(super) const ROW: Row = Row {
    name: "forget",
    summary: "Delete the record, instances and drains of a host that is gone",
    usage: "NAME... [flags]",
    description: "\
Deletes what each host has left in the cluster, and ends its leases. It refuses a host whose agent
is running.

Access does not change. A host with a valid certificate can return, and a revoked one stays revoked.
To lock a host out, run `quorate cert revoke --host NAME` first.",
    flags: || {
        vec![
            flags::rest(),
            connection::dir_flag(),
            services_prefix_flag(),
        ]
    },
    connection: Connection::Used(&[]),
    examples: &[("Forget a decommissioned host", "quorate host forget app7")],
    exit_statuses: &[
        (0, "Success"),
        (
            1,
            "The command failed, a host is running, or a flag is invalid",
        ),
        (2, "No endpoints"),
        (128, "Invalid or conflicting arguments"),
    ],
    action: Action::Run(|call| block_on(run(call))),
    ..Row::DEFAULT
};

async fn run(call: &Invocation<'_>) -> Result<(), CommandError> {
    let names = call.args();
    if names.is_empty() {
        return Err(CommandError::bad_args(
            "expected the name of a host, as `quorate host list` shows it",
        ));
    }
    let prefixes = services_prefixes(call.given)?;
    let options = connection::session(call)?.options;
    // The removal would fail only after it had deleted this host's instances.
    if host_id(&options).is_some_and(|own| own.group().is_some()) {
        let text = "an application host may not forget hosts; run this on a member";
        return Err(text.to_owned().into());
    }

    let source = Source::new(options)?;
    let fleet = Fleet::read(&source).await?;
    let selected = fleet.select(&names)?;
    let leases = if selected.iter().any(|host| host.id.owner().is_some()) {
        let response = source.call(&pb::LeaseLeasesRequest {}).await;
        response.map_err(|why| needing(why, PERMISSION))?.leases
    } else {
        Vec::new()
    };
    if let Some(host) = selected.iter().find(|host| is_running(host, &leases)) {
        return Err(format!(
            "the agent of {} is running, or its lease has not expired yet, so nothing was forgotten. \
             Shut the host down and wait 10 seconds, or \
             take it out of service with `quorate host drain`, or lock it out with `quorate cert \
             revoke --host`",
            host.id
        )
        .into());
    }

    let starts = Vec::from_iter(prefixes.spans().into_iter().map(|span| span.start));
    let ids = Vec::from_iter(selected.iter().map(|host| host.id.clone()));
    let removed = hosts::remove(&source, &starts, &ids, Removal::Forget).await;
    let removed = removed.map_err(|why| needing(why, PERMISSION))?;

    for host in selected {
        let access = match host.expires() {
            _ if host.state() == State::Revoked => " It stays revoked.",
            Some(expires) if expires > ca::now() => " Its certificate is valid, so it can return.",
            _ => "",
        };
        let drain = if host.drain.is_some() {
            " Its drain has ended."
        } else {
            ""
        };
        say!("Host {} is forgotten.{drain}{access}", host.id);
    }
    if removed.instances + removed.drains > 0 {
        say!(
            "Deleted instances: {}. Deleted drains of instances: {}.",
            removed.instances,
            removed.drains
        );
    }
    Ok(())
}

/// An agent without a record, such as one of release 0.5.0, shows only by its leases.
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
