//! Drains and undrains a whole host, for `host drain` and the console.
//!
//! That changes one key, which the host's agent obeys. [`HostDrain`] says whether it has. Messages
//! contain stored names, and are not escaped.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use client::{Client, Error};
use hosts::{Drain, Host, HostId, Part, Record as _, State};
use proto::error::Code;
use proto::etcdserverpb as pb;
use transport::grpc::status::Status;

use crate::directory::Unknown;
use crate::host_records::{check_drain_reason, enumerate, needing};
use crate::layout::Prefixes;
use crate::limits::Limits;
use crate::listing::{ListedInstance, Listing};

const BY_INSTANCE: &str = "drain each instance with `quorate service drain`";

/// Stores the drain, and returns whether that is a change. Without a reason, an existing drain
/// keeps its own. `now` is in Unix seconds.
///
/// # Errors
/// The reason is invalid, or the call has failed.
pub async fn drain_host(
    client: &impl Client,
    host: &Host,
    reason: &str,
    now: u64,
) -> Result<bool, Error> {
    check_drain_reason(reason).map_err(|why| Status::new(Code::InvalidArgument, why))?;
    let old = host.drain.as_ref();
    if old.is_some_and(|old| reason.is_empty() || reason == old.reason) {
        return Ok(false);
    }

    let drain = Drain {
        reason: reason.to_owned(),
        since: old.map_or(now, |old| old.since),
    };
    let request = pb::PutRequest {
        key: host.id.key(Part::Drain).into(),
        value: drain.encode(),
        ..pb::PutRequest::default()
    };
    let response = client.call(&request).await;
    response.map(|_| true).map_err(|why| refused(why, host))
}

/// Returns whether the host was drained.
///
/// # Errors
/// The call has failed.
pub async fn undrain_host(client: &impl Client, host: &Host) -> Result<bool, Error> {
    let request = pb::DeleteRangeRequest {
        key: host.id.key(Part::Drain).into(),
        ..pb::DeleteRangeRequest::default()
    };
    let response = client.call(&request).await;
    Ok(response.map_err(|why| refused(why, host))?.deleted > 0)
}

fn refused(why: Error, host: &Host) -> Error {
    let key = host.id.key(Part::Drain);
    let permission =
        format!("write permission on {key}; an application host may drain only itself");
    needing(why, &permission)
}

/// The evidence that a listing has about the drain of one host.
pub struct HostDrain<'a> {
    host: &'a Host,
    listing: &'a Listing,
    /// Whether the listing is that of the host's own user, who reads all that it may register.
    is_own: bool,
    /// The instances that name the host, each with its service.
    named: Vec<(&'a str, &'a ListedInstance)>,
    /// The passing instances at its address that do not name the host.
    nearby: Vec<(&'a str, &'a ListedInstance)>,
}

impl<'a> HostDrain<'a> {
    /// Time for an agent to withdraw its instances.
    pub const WAIT: Duration = Duration::from_secs(10);

    /// The instances of the v3 API, for [`HostDrain::of`].
    ///
    /// # Errors
    /// They cannot be read, or no quorum has confirmed them.
    pub async fn listing(
        client: &impl Client,
        prefixes: &Prefixes,
        limits: Limits,
    ) -> Result<Listing, String> {
        let listing = Listing::read_named(client, prefixes, None, Vec::new(), limits).await;
        HostDrain::confirmed(listing)
    }

    /// # Errors
    /// The listing has failed or is stale, so it is no evidence.
    pub fn confirmed(listing: Result<Listing, Error>) -> Result<Listing, String> {
        match listing {
            Ok(listing) if listing.stale.is_some() => Err("the cluster has no quorum".to_owned()),
            outcome => outcome.map_err(|why| why.to_string()),
        }
    }

    /// The message for a stored drain without a listing.
    pub fn unconfirmed(why: &str) -> String {
        format!("the drain is stored, but the instances cannot be read to confirm it: {why}")
    }

    /// `own` is the host on which the caller runs.
    pub fn of(host: &'a Host, listing: &'a Listing, own: Option<&HostId>) -> Self {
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
        HostDrain {
            host,
            listing,
            is_own: own == Some(&host.id) && host.id.group().is_some(),
            named: all().filter(|(_, one)| one.host == id).collect(),
            nearby: all().filter(|(_, one)| is_nearby(one)).collect(),
        }
    }

    /// Whether waiting for the host's agent would change nothing.
    pub fn is_settled(&self) -> bool {
        self.host.state() == State::Unknown || self.obstacle().is_none()
    }

    /// The message for a stored drain that has not taken effect.
    pub fn failure(&self) -> Option<String> {
        let why = self.obstacle()?;
        Some(format!(
            "the drain of {} is stored, but {why}",
            self.host.id
        ))
    }

    /// The reason why instances of the host may still be served.
    fn obstacle(&self) -> Option<String> {
        let state = self.host.state();
        if state == State::Unknown {
            return Some(format!(
                "its agent has written no record, so any instances that it has are still served. \
                 It has not started, or may not use its keys. Start it, or {BY_INSTANCE}"
            ));
        }

        // A failing instance would return with its next check.
        let mut served = self.named.clone();
        served.retain(|(_, instance)| instance.health != "drained");
        if !served.is_empty() {
            let advice = match state {
                State::Alive => "Its agent has not obeyed; run `quorate status` on the host",
                _ => "Its agent is not running. Start it",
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

    /// The registered instances of the host, each as `SERVICE/ID`.
    pub fn instances(&self) -> impl Iterator<Item = String> {
        let named = self.named.iter();
        named.map(|(service, instance)| format!("{service}/{}", instance.id))
    }

    /// The services of the host that have no passing instance on another host.
    pub fn emptied(&self) -> impl Iterator<Item = &str> {
        let id = Some(self.host.id.to_string());
        let emptied = self.listing.services.iter().filter(move |service| {
            let instances = || service.instances.iter();
            instances().any(|one| one.host == id)
                && instances().all(|one| one.host == id || one.health != "passing")
        });
        emptied.map(|service| service.name.as_str())
    }

    /// The warnings for a drain that has taken effect.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        let foreign = (!self.nearby.is_empty()).then(|| {
            format!(
                "other programs have registered instances at this host's address, which are \
                 still served: {}. See `quorate service drain --force`",
                names(&self.nearby)
            )
        });
        let emptied = enumerate(self.emptied().map(str::to_owned));
        let emptied = (!emptied.is_empty())
            .then(|| format!("these services have no passing instance now: {emptied}"));
        foreign.into_iter().chain(emptied)
    }
}

fn names(instances: &[(&str, &ListedInstance)]) -> String {
    let instances = instances.iter();
    enumerate(instances.map(|(service, instance)| format!("{service} {}", instance.id)))
}
