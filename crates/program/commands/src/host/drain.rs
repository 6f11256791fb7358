//! `host drain` and `host undrain`. They change one key of each host, which its agent obeys.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use cli::flags::{self, Given as _};
use cli::{CommandError, harmless, say};
use client::Client as _;
use hosts::{Drain, Host, HostId, Part, Record as _, State};
use proto::etcdserverpb as pb;
use services::{ListedInstance, Listing, Prefixes, Source, Unknown};
use tokio::time::{Instant, sleep};

use super::fleet::{Fleet, enumerate, needing};
use crate::local::agent::host::host_id;
use crate::local::connection;
use crate::runtime::block_on;
use crate::shared_flags::{is_given, services_prefix_flag, services_prefixes};
use crate::table::{Action, Connection, Invocation, Row};

/// Time for an agent to withdraw its instances, unless `--command-timeout` is set.
const WAIT: Duration = Duration::from_secs(10);
const POLL_FIRST: Duration = Duration::from_millis(50);
const POLL_MAX: Duration = Duration::from_secs(1);
const BY_INSTANCE: &str = "drain each instance with `quorate service drain`";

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

fn refused(why: client::Error, host: &Host) -> CommandError {
    let key = host.id.key(Part::Drain);
    let permission =
        format!("write permission on {key}; an application host may drain only itself");
    needing(why, &permission)
}

async fn drain(call: &Invocation<'_>) -> Result<(), CommandError> {
    let reason = call.given.text("reason").trim();
    services::check_drain_reason(reason).map_err(CommandError::bad_args)?;
    let prefixes = services_prefixes(call.given)?;
    let patience = if is_given(call.given, "command-timeout") {
        call.given.duration("command-timeout")
    } else {
        WAIT
    };
    let targets = Targets::find(call).await?;

    for (index, host) in targets.hosts.iter().enumerate() {
        let old = host.drain.as_ref();
        if old.is_some_and(|old| reason.is_empty() || reason == old.reason) {
            continue;
        }
        let drain = Drain {
            reason: reason.to_owned(),
            since: old.map_or_else(ca::now, |old| old.since),
        };
        let request = pb::PutRequest {
            key: host.id.key(Part::Drain).into(),
            value: drain.encode(),
            ..pb::PutRequest::default()
        };
        if let Err(why) = targets.source.call(&request).await {
            for earlier in &targets.hosts[..index] {
                eprintln!("The drain of {} is stored.", earlier.id);
            }
            return Err(refused(why, host));
        }
    }

    let listing = wait(&targets, &prefixes, patience).await.map_err(|why| {
        format!("the drain is stored, but the instances cannot be read to confirm it: {why}")
    })?;
    let mut failures = Vec::new();
    for host in &targets.hosts {
        let view = View::of(host, &listing, targets.own.as_ref());
        if let Some(why) = view.obstacle() {
            failures.push(format!("the drain of {} is stored, but {why}", host.id));
            continue;
        }
        match &host.drain {
            Some(old) if reason.is_empty() || reason == old.reason => {
                say!("Host {} was already drained.", host.id);
            }
            _ => say!("Host {} is drained.", host.id),
        }
        view.warnings()
            .for_each(|text| eprintln!("Warning: {text}"));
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
        let listing = match targets.source.list(prefixes, None).await {
            Ok(listing) if listing.stale.is_some() => Err("the cluster has no quorum".to_owned()),
            outcome => outcome.map_err(|why| harmless(&why.to_string())),
        };

        let is_settled = |listing: &Listing| {
            targets.hosts.iter().all(|host| {
                let view = View::of(host, listing, targets.own.as_ref());
                host.state() == State::Unknown || view.obstacle().is_none()
            })
        };
        if listing.as_ref().is_ok_and(is_settled) || begun.elapsed() >= patience {
            return listing;
        }
    }
}

/// The evidence that a listing has about the drain of one host.
struct View<'a> {
    host: &'a Host,
    listing: &'a Listing,
    /// Whether the listing is that of the host's own user, who reads all that it may register.
    is_own: bool,
    /// The instances that name the host, each with its service.
    named: Vec<(&'a str, &'a ListedInstance)>,
    /// The passing instances at its address that do not name the host.
    nearby: Vec<(&'a str, &'a ListedInstance)>,
}

impl<'a> View<'a> {
    fn of(host: &'a Host, listing: &'a Listing, own: Option<&HostId>) -> Self {
        let all = || {
            listing.services.iter().flat_map(|service| {
                let instances = service.instances.iter();
                instances.map(|instance| (service.name.as_str(), instance))
            })
        };
        let id = Some(host.id.to_string());
        let ip = host.address().and_then(|text| text.parse::<IpAddr>().ok());
        let is_nearby = |instance: &ListedInstance| {
            let is_there = |address: SocketAddr| Some(address.ip()) == ip;
            instance.host != id
                && instance.health == "passing"
                && instance.address.parse().is_ok_and(is_there)
        };
        View {
            host,
            listing,
            is_own: own == Some(&host.id) && host.id.group().is_some(),
            named: all().filter(|(_, one)| one.host == id).collect(),
            nearby: all().filter(|(_, one)| is_nearby(one)).collect(),
        }
    }

    /// The reason why instances of the host may still be served.
    fn obstacle(&self) -> Option<String> {
        let state = self.host.state();
        if state == State::Unknown {
            return Some(format!(
                "its agent has written no record, so any instances that it has are still served. \
                 It has not started, is of release 0.5.0, or may not use its keys. Start or \
                 upgrade it, or {BY_INSTANCE}"
            ));
        }

        // A failing instance would return with its next check.
        let mut served = self.named.clone();
        served.retain(|(_, instance)| instance.health != "drained");
        if state != State::Alive {
            // An agent that was rolled back to 0.5.0 leaves such a record, and names no host.
            served.extend(self.nearby.iter().filter(|(_, one)| one.host.is_none()));
        }
        if !served.is_empty() {
            let advice = match state {
                State::Alive => "Its agent has not obeyed; run `quorate status` on the host",
                _ => "Its agent is not running, or is of release 0.5.0. Start or upgrade it",
            };
            let names = names(&served);
            return Some(format!(
                "these instances are not drained: {names}. {advice}, or {BY_INSTANCE}"
            ));
        }
        self.doubt()
    }

    /// The reason why the listing may lack instances of the host.
    fn doubt(&self) -> Option<String> {
        let expected = self.host.instance_count().unwrap_or(0);
        let has_ended = !self.host.is_alive || self.host.state() == State::Left;
        if has_ended || self.named.len() >= expected {
            return None;
        }
        let found = format!(
            "only {} of its {expected} instances were found",
            self.named.len()
        );
        let incomplete = self.listing.incomplete;
        match incomplete.filter(|why| *why != Unknown::Denied || !self.is_own) {
            Some(why) => Some(format!("{found}, and others may be served: {why}")),
            None if self.named.is_empty() => Some(format!(
                "{found}. Pass its agent's --services-prefix, or see `quorate host list {}`",
                self.host.id.name()
            )),
            None => None,
        }
    }

    fn warnings(&self) -> impl Iterator<Item = String> {
        let foreign = (!self.nearby.is_empty()).then(|| {
            format!(
                "other programs have registered instances at this host's address, which are \
                 still served: {}. See `quorate service drain --force`",
                names(&self.nearby)
            )
        });
        let emptied = self.listing.services.iter().filter(|service| {
            self.named.iter().any(|(name, _)| *name == service.name)
                && service.instances.iter().all(|one| one.health != "passing")
        });
        let emptied = enumerate(emptied.map(|service| service.name.clone()));
        let emptied = (!emptied.is_empty())
            .then(|| format!("these services have no passing instance now: {emptied}"));
        foreign.into_iter().chain(emptied)
    }
}

fn names(instances: &[(&str, &ListedInstance)]) -> String {
    let instances = instances.iter();
    enumerate(instances.map(|(service, instance)| format!("{service} {}", instance.id)))
}

async fn undrain(call: &Invocation<'_>) -> Result<(), CommandError> {
    let targets = Targets::find(call).await?;
    for host in &targets.hosts {
        let request = pb::DeleteRangeRequest {
            key: host.id.key(Part::Drain).into(),
            ..pb::DeleteRangeRequest::default()
        };
        let response = targets.source.call(&request).await;
        match response.map_err(|why| refused(why, host))?.deleted {
            0 => say!("Host {} was not drained.", host.id),
            _ => say!("Host {} is no longer drained.", host.id),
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
