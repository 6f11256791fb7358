//! `host drain` and `host undrain`. They change one key of each host, which its agent obeys.

use std::time::Duration;

use cli::flags::{self, Given as _};
use cli::{CommandError, harmless, say};
use hosts::{Host, HostId, State};
use services::{HostDrain, Listing, Prefixes, Source};
use tokio::time::{Instant, sleep};

use super::fleet::{Fleet, explained};
use crate::local::agent::host::host_id;
use crate::local::connection;
use crate::runtime::block_on;
use crate::shared_flags::{is_given, services_prefix_flag, services_prefixes};
use crate::table::{Action, Connection, Invocation, Row};

const POLL_FIRST: Duration = Duration::from_millis(50);
const POLL_MAX: Duration = Duration::from_secs(1);

pub(super) const DRAIN: Row = Row {
    name: "drain",
    summary: "Take all instances of a host out of service discovery",
    usage: "[NAME...] [flags]",
    description: "\
Drains the present and future instances of each host until `host undrain`, also across reboots.
Without NAME, it drains this host.

The host's agent withdraws the instances. The command waits for that, for 10 seconds or
the time of --command-timeout, and fails if they are still served. The drain then stays stored.",
    flags: || {
        vec![
            flags::rest(),
            connection::dir_flag(),
            services_prefix_flag(),
            flags::text("reason", "explanation that `host list` shows"),
        ]
    },
    connection: Connection::Used(&[]),
    examples: &[(
        "Drain a host before maintenance",
        "quorate host drain app7 --reason 'kernel upgrade'",
    )],
    exit_statuses: &[
        (0, "No instance of the hosts is served"),
        (
            1,
            "The command failed, instances may still be served, or a flag is invalid",
        ),
        (2, "No endpoints"),
        (128, "Invalid or conflicting arguments"),
    ],
    action: Action::Run(|call| block_on(drain(call))),
    ..Row::DEFAULT
};

pub(super) const UNDRAIN: Row = Row {
    name: "undrain",
    summary: "Return the instances of a drained host to service discovery",
    description: "\
Ends the drain of each host, or without NAME of this host. An instance that `service drain` has
drained stays drained.",
    flags: || vec![flags::rest(), connection::dir_flag()],
    examples: &[(
        "Return a host after maintenance",
        "quorate host undrain app7",
    )],
    exit_statuses: &[
        (0, "Success, or nothing to change"),
        (1, "The command failed, or a flag is invalid"),
        (2, "No endpoints"),
        (128, "Invalid or conflicting arguments"),
    ],
    action: Action::Run(|call| block_on(undrain(call))),
    ..DRAIN
};

/// The hosts that a command line names.
struct Targets {
    source: Source,
    hosts: Vec<Host>,
    /// The host on which the command runs.
    own: Option<HostId>,
}

impl Targets {
    async fn find(call: &Invocation<'_>) -> Result<Targets, CommandError> {
        let options = connection::session(call)?.options;
        let own = host_id(&options);
        let source = Source::new(options)?;
        let fleet = Fleet::read(&source).await?;

        let names = call.args();
        let hosts = if names.is_empty() {
            let found = fleet.hosts.iter().find(|it| Some(&it.id) == own.as_ref());
            vec![found.ok_or_else(|| {
                CommandError::bad_args(
                    "the cluster has no record of this machine; name a host as `quorate host \
                     list` shows it",
                )
            })?]
        } else {
            fleet.select(&names)?
        };
        Ok(Targets {
            hosts: hosts.into_iter().cloned().collect(),
            source,
            own,
        })
    }
}

async fn drain(call: &Invocation<'_>) -> Result<(), CommandError> {
    let reason = call.given.text("reason").trim();
    services::check_drain_reason(reason).map_err(CommandError::bad_args)?;
    let prefixes = services_prefixes(call.given)?;
    let patience = if is_given(call.given, "command-timeout") {
        call.given.duration("command-timeout")
    } else {
        HostDrain::WAIT
    };
    let targets = Targets::find(call).await?;

    let mut changes = Vec::new();
    for (index, host) in targets.hosts.iter().enumerate() {
        match services::drain_host(&targets.source, host, reason, ca::now()).await {
            Ok(is_changed) => changes.push(is_changed),
            Err(why) => {
                for earlier in &targets.hosts[..index] {
                    eprintln!("The drain of {} is stored.", earlier.id);
                }
                return Err(explained(why));
            }
        }
    }

    let listing = wait(&targets, &prefixes, patience).await;
    let listing = listing.map_err(|why| HostDrain::unconfirmed(&harmless(&why)))?;
    let mut failures = Vec::new();
    for (host, is_changed) in targets.hosts.iter().zip(changes) {
        let drain = HostDrain::of(host, &listing, targets.own.as_ref());
        if let Some(why) = drain.failure() {
            failures.push(harmless(&why));
            continue;
        }
        if is_changed {
            say!("Host {} is drained.", host.id);
        } else {
            say!("Host {} was already drained.", host.id);
        }
        for text in drain.warnings() {
            eprintln!("Warning: {}", harmless(&text));
        }
    }
    if failures.is_empty() {
        return Ok(());
    }
    Err(failures.join("\n").into())
}

/// The instances once no agent has any left to withdraw, or when the time is up.
async fn wait(
    targets: &Targets,
    prefixes: &Prefixes,
    patience: Duration,
) -> Result<Listing, String> {
    let (begun, mut pause) = (Instant::now(), POLL_FIRST);
    loop {
        sleep(pause).await;
        pause = POLL_MAX.min(2 * pause);
        let listing = HostDrain::confirmed(targets.source.list(prefixes, None).await);

        let is_settled = |listing: &Listing| {
            let mut hosts = targets.hosts.iter();
            hosts.all(|host| HostDrain::of(host, listing, targets.own.as_ref()).is_settled())
        };
        if listing.as_ref().is_ok_and(is_settled) || begun.elapsed() >= patience {
            return listing;
        }
    }
}

async fn undrain(call: &Invocation<'_>) -> Result<(), CommandError> {
    let targets = Targets::find(call).await?;
    for host in &targets.hosts {
        let was_drained = services::undrain_host(&targets.source, host).await;
        if was_drained.map_err(explained)? {
            say!("Host {} is no longer drained.", host.id);
        } else {
            say!("Host {} was not drained.", host.id);
        }
        if host.state() != State::Alive {
            eprintln!(
                "Warning: its state is {}, so its instances return only with its agent.",
                host.state().name()
            );
        }
    }
    Ok(())
}
