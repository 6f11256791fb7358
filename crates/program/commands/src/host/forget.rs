//! `host forget`.

use cli::{CommandError, flags, say};
use hosts::State;
use services::Source;

use super::fleet::{Fleet, explained};
use crate::local::connection;
use crate::runtime::block_on;
use crate::shared_flags::{services_prefix_flag, services_prefixes};
use crate::table::{Action, Connection, Invocation, Row};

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
    let source = Source::new(connection::session(call)?.options)?;
    services::check_may_forget(&source).map_err(explained)?;
    let fleet = Fleet::read(&source).await?;
    let selected = fleet.select(&names)?;
    let removed = services::forget_hosts(&source, &prefixes, &selected).await;
    let removed = removed.map_err(explained)?;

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
