//! Sums up the application hosts. They never affect the cluster's health.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use hosts::{Host, State};
use serde::Serialize;
use services::Source;

/// An agent renews its certificate long before this many days are left, unless the cluster has a
/// short `--cert-lifetime`.
const EXPIRING_DAYS: u64 = 7;
/// Maximum number of versions in the text.
const VERSIONS_MAX: usize = 4;

/// The field `hosts` of the JSON.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub(super) enum Hosts {
    Known(Summary),
    /// There are hosts, but not all could be read.
    Unknown {
        error: String,
    },
}

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Summary {
    total: usize,
    states: BTreeMap<State, usize>,
    drained: usize,
    with_problems: usize,
    expiring: usize,
    certificate_expiry: Option<u64>,
    versions: BTreeMap<String, usize>,
    /// Whether the user may read only some hosts.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_partial: bool,
}

impl Hosts {
    /// `None`: no host was found within `limit`, for whatever reason.
    pub(super) async fn read(options: client::Options, limit: Duration) -> Option<Hosts> {
        let source = Source::new(options).ok()?;
        let (mut summary, now) = (Summary::default(), ca::now());
        let reading = source.read_hosts(|host| summary.add(&host, now));
        let outcome = tokio::time::timeout(limit, reading).await;
        if summary.total == 0 {
            return None;
        }

        let unknown = |error| Hosts::Unknown { error };
        Some(match outcome {
            Ok(Ok(visible)) => Hosts::Known(Summary {
                is_partial: !visible.are_all(None),
                ..summary
            }),
            Ok(Err(why)) => unknown(why.to_string()),
            Err(_) => unknown("reading them timed out".to_owned()),
        })
    }

    /// It is not escaped.
    pub(super) fn text(&self) -> String {
        let facts = match self {
            Hosts::Known(summary) => summary.text(),
            Hosts::Unknown { error } => format!("unknown: {error}"),
        };
        format!("{facts}; see `quorate host list`")
    }
}

impl Summary {
    fn add(&mut self, host: &Host, now: u64) {
        self.total += 1;
        *self.states.entry(host.state()).or_default() += 1;
        self.drained += usize::from(host.drain.is_some());
        self.with_problems += usize::from(host.problem_count() > Some(0));
        if let Some(expires) = host.expires() {
            self.expiring += usize::from(expires <= now + EXPIRING_DAYS * ca::DAY);
            let earliest = self.certificate_expiry.get_or_insert(expires);
            *earliest = expires.min(*earliest);
        }
        let version = host.version().unwrap_or("unknown").to_owned();
        *self.versions.entry(version).or_default() += 1;
    }

    fn text(&self) -> String {
        let states = self.states.iter();
        let states = states.map(|(state, count)| format!("{count} {}", state.name()));
        let mut parts = vec![Vec::from_iter(states).join(", ")];
        if self.is_partial {
            parts[0] += " among those that this user may read";
        }

        let expiring = format!("with a certificate that expires within {EXPIRING_DAYS} days");
        let counts = [
            (self.drained, "drained"),
            (self.with_problems, "with problems"),
            (self.expiring, &expiring),
        ];
        let counts = counts.iter().filter(|(count, _)| *count > 0);
        parts.extend(counts.map(|(count, what)| format!("{count} {what}")));

        let mut versions = Vec::from_iter(&self.versions);
        versions.sort_by_key(|(_, count)| Reverse(**count));
        let named = versions.iter().take(VERSIONS_MAX);
        let named = named.map(|(version, count)| format!("{version} ({count})"));
        let mut text = format!("version {}", Vec::from_iter(named).join(", "));
        if versions.len() > VERSIONS_MAX {
            text += &format!(" and {} more", versions.len() - VERSIONS_MAX);
        }
        parts.push(text);
        parts.join("; ")
    }
}
