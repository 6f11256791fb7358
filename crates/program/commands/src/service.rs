//! `quorate service`: the table of commands, and `list`.

mod child;
mod drain;
mod register;
mod socket;

use std::time::Duration;

use clap::ArgMatches;
use cli::flags::{self, Given as _};
use cli::{CommandError, harmless, say};
use ctl::session::Session;
use hosts::State;
use services::{Listing, Source, Staleness, Unknown, VanishedInstance};

use crate::runtime::with_log;
use crate::shared_flags::{services_prefix_flag, services_prefixes};
use crate::table::{Action, Connection, Row};

/// The interval at which `--watch` asks an agent.
const POLL: Duration = Duration::from_secs(1);
const HOST_DRAINED: &str = " (its host is drained)";

pub(crate) const ROW: Row = Row {
    name: "service",
    summary: "Register, list and drain services for service discovery",
    usage: "COMMAND [flags]",
    description: "\
Manages the service instances that members and agents publish through DNS and the catalog.",
    connection: Connection::Used(&[]),
    exit_statuses: LIST.exit_statuses,
    action: Action::Subcommands(&[LIST, register::ROW, drain::DRAIN, drain::UNDRAIN]),
    ..Row::DEFAULT
};

const LIST: Row = Row {
    name: "list",
    summary: "List service instances and their health",
    usage: "[NAME] [flags]",
    description: "\
Lists the instances of all services, or of the service NAME, and the keys that are not valid
registrations. Without --watch, it also lists the instances that have vanished with their host.
With `-w json`, each listing is one line of JSON.",
    flags: || {
        vec![
            flags::rest(),
            socket::flag(),
            services_prefix_flag(),
            flags::switch("watch", "print the list again after each change"),
        ]
    },
    connection: Connection::Used(&["write-out"]),
    examples: &[
        ("List all instances", "quorate service list"),
        (
            "Follow one service from a script",
            "quorate service list web --watch -w json",
        ),
    ],
    exit_statuses: &[
        (0, "Success"),
        (1, "The command failed, or a flag is invalid"),
        (2, "No endpoints"),
        (4, "Unsupported output format"),
        (128, "Invalid or conflicting arguments"),
    ],
    action: Action::Run(|call| with_log(list(call.given))),
    ..Row::DEFAULT
};

async fn list(given: &ArgMatches) -> Result<(), CommandError> {
    let (prefixes, args) = (services_prefixes(given)?, given.args());
    let socket = socket::chosen(given);
    let session = socket.is_none().then(|| Session::new(given)).transpose()?;
    let name = match &args[..] {
        [] => None,
        [name] => Some(String::from_utf8_lossy(name)),
        _ => {
            return Err(CommandError::bad_args(
                "service list takes at most one name",
            ));
        }
    };
    let is_json = match given.text("write-out") {
        "json" => true,
        "simple" | "table" => false,
        _ => {
            return Err(CommandError::bad_feature(
                "unsupported output format: expected simple, table or json",
            ));
        }
    };
    let name = name.as_deref();
    let text_of = |listing: Listing| {
        let unknown = |why| format!("the instances are unknown: {why}");
        let listing = listing.known().map_err(unknown)?;
        Ok::<_, String>(if is_json {
            listing.to_json()
        } else {
            table(&listing)
        })
    };
    let listing = match (&socket, &session) {
        (Some(socket), _) => socket.list(name).await?,
        (None, session) => {
            let source = Source::new(
                session
                    .as_ref()
                    .expect("there is no socket")
                    .options
                    .clone(),
            )?;
            let mut listing = source.list(&prefixes, name).await?;
            if !given.is_on("watch")
                && let Err(why) = source.explain(&mut listing, name).await
            {
                eprintln!(
                    "Warning: cannot read the hosts, so vanished instances are missing: {why}"
                );
            }
            listing
        }
    };
    if !given.is_on("watch") {
        // A user's permissions may be limited on purpose.
        let failure = listing.incomplete.filter(|why| *why != Unknown::Denied);
        say!("{}", text_of(listing)?);
        return failure.map_or(Ok(()), |_| Err("the list is incomplete".to_owned().into()));
    }

    let mut shown: Option<Result<String, String>> = None;
    let mut show = |listing| {
        let text = text_of(listing);
        match &text {
            _ if shown.as_ref() == Some(&text) => {}
            Ok(text) if is_json || shown.is_none() => say!("{text}"),
            Ok(text) => say!("\n{text}"),
            Err(why) => tracing::warn!("{why}"),
        }
        shown = Some(text);
    };
    show(listing);
    if let Some(session) = session {
        let source = Source::lasting(session.options)?;
        services::watch_listing(&source, prefixes, name, &mut show).await;
    }
    let socket = socket.expect("there is no session");
    loop {
        tokio::time::sleep(POLL).await;
        show(socket.list(name).await?);
    }
}

fn table(listing: &Listing) -> String {
    let mut rows = vec![
        [
            "SERVICE", "ID", "ADDRESS", "WEIGHT", "TAGS", "HEALTH", "HOST",
        ]
        .map(str::to_owned),
    ];
    for service in &listing.services {
        rows.extend(service.instances.iter().map(|instance| {
            let mut health = with_reason(&instance.health, &instance.reason);
            if instance.unconfirmed {
                health += " (unconfirmed)";
            }
            if instance.host_drain.is_some() && !services::is_host_drain(&instance.reason) {
                health += HOST_DRAINED;
            }
            let tags = if instance.tags.is_empty() {
                "-".to_owned()
            } else {
                instance.tags.join(",")
            };
            let weight = instance.weight.to_string();
            [
                service.name.as_str(),
                &instance.id,
                &instance.address,
                &weight,
                &tags,
                &health,
                instance.host.as_deref().map_or("-", host_name),
            ]
            .map(harmless)
        }));
    }
    rows.extend(listing.absent.iter().map(|instance| {
        let health = with_reason("drained, not registered", &instance.reason);
        [
            instance.service.as_str(),
            &instance.id,
            "-",
            "-",
            "-",
            &health,
            "-",
        ]
        .map(harmless)
    }));
    rows.extend(listing.vanished.iter().map(vanished_row));
    if rows[1..].iter().all(|[.., host]| host == "-") {
        rows.iter_mut().for_each(|[.., host]| host.clear());
    }

    let lines = cli::output::columns(&rows).into_iter();
    let left_out = listing.left_out.iter().map(|left_out| {
        format!(
            "ignored: {}: {}",
            harmless(&left_out.key),
            harmless(&left_out.reason)
        )
    });
    let incomplete = (listing.incomplete)
        .map(|why| format!("incomplete: instances may be missing, because {why}"));
    let lines = lines
        .chain(left_out)
        .chain(incomplete)
        .chain(listing.stale.map(stale_line));
    lines.collect::<Vec<_>>().join("\n")
}

fn vanished_row(instance: &VanishedInstance) -> [String; 7] {
    let mut health = match instance.host_state {
        State::Stopped => "gone: its agent stopped".to_owned(),
        State::Revoked => "gone: its host was revoked".to_owned(),
        state => format!("gone: its host {}", state.name()),
    };
    if let Some(since) = instance.since {
        health += &format!(" at {}", go::rfc3339::seconds(Duration::from_secs(since)));
    }
    if instance.host_drain.is_some() {
        health += HOST_DRAINED;
    }
    let (service, host) = (instance.service.as_str(), host_name(&instance.host));
    [service, &instance.id, "-", "-", "-", &health, host].map(harmless)
}

/// `GROUP/NAME`, or `NAME` for a host without a group.
fn host_name(id: &str) -> &str {
    id.strip_prefix("-/").unwrap_or(id)
}

fn stale_line(Staleness { age_ms }: Staleness) -> String {
    let age = age_ms.map_or("an unknown time".to_owned(), |ms| {
        go::show_elapsed(Duration::from_secs(ms / 1_000))
    });
    format!(
        "stale: no member with a quorum has confirmed this list for {age}, so it may include dead \
         instances; see `quorate status`"
    )
}

fn with_reason(health: &str, reason: &str) -> String {
    match reason {
        "" => health.to_owned(),
        reason => format!("{health}: {reason}"),
    }
}
