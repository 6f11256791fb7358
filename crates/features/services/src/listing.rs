//! The list for `service list` and the console: all instances with their health, and what was left out.
//!
//! `docs/develop/services.md` describes the JSON. Start with [`Listing::read`].

mod vanished;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use client::{Client, Error};
use http::{HeaderMap, Response};
use proto::error::Code;
use proto::etcdserverpb::RangeRequest;
use serde::{Deserialize, Serialize};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;
use transport::grpc::status::Status;

use crate::directory::{AbsentInstance, Api, Directory, Entry, Gap, Unknown};
use crate::environment::Environment;
use crate::follow::{Source, read, v2};
use crate::layout::{Prefixes, Span};
use crate::limits::Limits;
use crate::mirror::Staleness;
use crate::shared_mirror::{STALE_POLL, SharedMirror};
use crate::update::V2Failure;
pub use vanished::VanishedInstance;

/// One for the process, as the memory limit is.
static TURN: Semaphore = Semaphore::const_new(1);
const TURN_WAIT_MAX: Duration = Duration::from_secs(10);
/// A member that needs longer for a linearizable read may lack a quorum.
const CONFIRM_MAX: Duration = Duration::from_secs(2);

/// The services, sorted by name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    pub services: Vec<ListedService>,
    pub left_out: Vec<IgnoredKey>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub absent: Vec<AbsentInstance>,
    /// Only [`Listing::read`] and [`Source::explain`] find these.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub vanished: Vec<VanishedInstance>,
    /// The reason why [`Listing::read`] could not look for `vanished`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hosts_error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stale: Option<Staleness>,
    /// The reason why instances may be missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub incomplete: Option<Unknown>,
}

/// A name and its instances.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedService {
    pub name: String,
    pub instances: Vec<ListedInstance>,
}

/// One key of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedInstance {
    pub id: String,
    pub address: String,
    /// `passing`, `failing` or `drained`.
    pub health: std::borrow::Cow<'static, str>,
    /// Empty while it passes.
    pub reason: String,
    /// Whether it has a health check. Without one it counts as passing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub checked: bool,
    pub tags: Vec<String>,
    pub weight: u16,
    pub metadata: BTreeMap<String, String>,
    pub key: String,
    api: Api,
    /// Whether it has a lease or a TTL.
    pub expires: bool,
    /// Whether its key has vanished during a fault, and it is served for a grace period.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unconfirmed: bool,
    /// `GROUP/NAME`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// The reason of its host's drain. It is found together with [`Listing::vanished`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host_drain: Option<String>,
}

/// A key under the services prefix that is not a valid instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IgnoredKey {
    pub key: String,
    api: Api,
    pub reason: String,
}

impl Listing {
    /// The header of `/version` in which a member reports for how long it has had no leader.
    pub const LEADERLESS_HEADER: &str = "x-quorate-leaderless-ms";

    /// The key of an instance that was registered through the v2 API.
    pub(crate) fn v2_key(&self, name: &str, id: &str) -> Option<&str> {
        let mut services = self.services.iter();
        let service = services.find(|service| service.name.eq_ignore_ascii_case(name))?;
        let mut instances = service.instances.iter();
        let instance = instances.find(|instance| instance.id == id && instance.api == Api::V2)?;
        Some(&instance.key)
    }

    /// A server holds this while it makes a listing, so that concurrent requests share one [`Limits`].
    ///
    /// # Errors
    /// Other listings take too long.
    pub async fn turn() -> Result<SemaphorePermit<'static>, Status> {
        let turn = timeout(TURN_WAIT_MAX, TURN.acquire()).await;
        turn.ok().and_then(Result::ok).ok_or_else(|| {
            let text = "too many concurrent service listings; try again";
            Status::new(Code::ResourceExhausted, text)
        })
    }

    /// Reads the services that the user of `calls` may read. It needs no quorum if that is all of
    /// them, but is stale without one. `v2_bodies` are the responses to [`Prefixes::v2_targets`],
    /// and empty if the API is not served. Keys beyond `limits` are counted in the first row of
    /// `left_out`. It includes what the records of hosts add.
    ///
    /// # Errors
    /// The cluster does not answer, or the user may read no service.
    pub async fn read(
        calls: &impl Client,
        prefixes: &Prefixes,
        v2_bodies: &[Bytes],
        limits: Limits,
    ) -> Result<Listing, Error> {
        let v2_bodies = v2_bodies.iter().cloned().map(Ok).collect();
        let mut listing = Listing::read_named(calls, prefixes, None, v2_bodies, limits).await?;
        let explained = listing.explain(calls, None, limits).await;
        listing.hosts_error = explained
            .err()
            .map(|why| Status::from(why).message.into_owned());
        Ok(listing)
    }

    pub(crate) async fn read_named(
        calls: &impl Client,
        prefixes: &Prefixes,
        name: Option<&str>,
        v2_bodies: Vec<Result<Bytes, V2Failure>>,
        limits: Limits,
    ) -> Result<Listing, Error> {
        let is_wanted = |key: &[u8]| name.is_none_or(|name| prefixes.is_of(name, key));
        let mut directory = Directory::new(prefixes.clone(), 0, limits.directory_bytes);
        let spans = read::readable(calls, &prefixes.spans()).await?;
        let mut gaps = Gap::denied(&prefixes.spans(), &spans);
        let stale = staleness(calls, &spans[0]).await;
        read::pages(calls, &spans, true, |_, page| {
            for kv in page.iter().filter(|kv| is_wanted(&kv.key)) {
                read::put(&mut directory, kv);
            }
        })
        .await?;

        for ((span, _), body) in prefixes.v2_directories().zip(v2_bodies) {
            match body.and_then(|body| v2::tree::read(&body, 0)) {
                Ok((keys, _)) => {
                    for one in keys.iter().filter(|one| is_wanted(one.key.as_bytes())) {
                        let (key, value) = (one.key.as_bytes(), one.value.as_bytes());
                        directory.put(Api::V2, key, value, one.lifetime);
                    }
                }
                Err(why) => gaps.extend(why.doubt().map(|why| Gap {
                    why,
                    api: Api::V2,
                    span,
                })),
            }
        }
        directory.set_gaps(|_| true, gaps);
        Ok(Listing::of(&directory, name, stale))
    }

    /// Dates a stale listing by the headers of its member's `/version`.
    pub fn set_age(&mut self, headers: &HeaderMap) {
        if let Some(stale) = &mut self.stale {
            let header = headers.get(Listing::LEADERLESS_HEADER);
            stale.age_ms = header.and_then(|value| value.to_str().ok()?.parse().ok());
        }
    }

    /// All services, or only the one with `name`.
    pub(crate) fn of(
        directory: &Directory,
        name: Option<&str>,
        stale: Option<Staleness>,
    ) -> Listing {
        let name = name.map(str::to_ascii_lowercase);
        let name = name.as_deref();
        let entries = match name {
            Some(name) => directory.find(name, |_| true),
            None => directory.find_all(|_| true),
        };
        // `incomplete` has the error.
        let entries = entries.unwrap_or_default();
        let services = entries.chunk_by(|one, next| one.service == next.service);
        let services = services.map(|entries| ListedService {
            name: entries[0].service.to_string(),
            instances: entries
                .iter()
                .map(|entry| listed(entry, directory.is_unconfirmed(&entry.key)))
                .collect(),
        });
        Listing {
            services: services.collect(),
            ..Listing::without_services(directory, name, stale)
        }
    }

    /// The other fields of [`Listing::of`]. `name` is in lowercase.
    pub(crate) fn without_services(
        directory: &Directory,
        name: Option<&str>,
        stale: Option<Staleness>,
    ) -> Listing {
        let incomplete = directory.doubt(name);
        let no_room =
            (directory.no_room()).filter(|_| name.is_none() || incomplete == Some(Unknown::Full));
        let evicted = no_room.map(|why| IgnoredKey {
            key: String::new(),
            api: Api::V3,
            reason: format!(
                "{} more keys are not listed: {why}",
                directory.skipped_keys()
            ),
        });
        let is_wanted = |key: &[u8]| name.is_none_or(|name| directory.prefixes().is_of(name, key));
        let left_out = directory
            .left_out()
            .filter(|(key, _)| is_wanted(&key.bytes));
        let left_out = left_out.map(|(key, why)| IgnoredKey {
            key: String::from_utf8_lossy(&key.bytes).into_owned(),
            api: key.api,
            reason: why.to_owned(),
        });
        let mut absent = directory.absent();
        absent.retain(|instance| name.is_none_or(|name| instance.service == name));
        Listing {
            services: Vec::new(),
            left_out: evicted.into_iter().chain(left_out).collect(),
            absent,
            vanished: Vec::new(),
            hosts_error: None,
            stale,
            incomplete,
        }
    }

    /// # Errors
    /// It has no instance, but there may be some.
    pub fn known(self) -> Result<Listing, Unknown> {
        match self.incomplete {
            Some(why) if self.services.is_empty() => Err(why),
            _ => Ok(self),
        }
    }

    /// One line of JSON.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("all keys of maps are texts")
    }
}

impl Source {
    /// All services that the user may read, of both APIs, or only the one with `name`.
    ///
    /// # Errors
    /// As [`Listing::read`].
    pub async fn list(&self, prefixes: &Prefixes, name: Option<&str>) -> Result<Listing, Error> {
        self.log_in().await?;
        // The first call finds an endpoint that answers.
        if let Err(why @ Error::DeadlineExceeded { .. }) =
            read::probe(self, &prefixes.spans()[0]).await
        {
            return Err(why);
        }
        let limits = Limits::of_process();
        let (mut bodies, mut budget) = (Vec::new(), limits.v2_bytes);
        for target in prefixes.v2_targets() {
            let response = v2::get_once(self, &target, budget).await;
            let body = response.map(Response::into_body);
            budget = budget.saturating_sub(body.as_ref().map_or(0, Bytes::len));
            bodies.push(body);
        }
        let mut listing = Listing::read_named(self, prefixes, name, bodies, limits).await?;
        if listing.stale.is_some()
            && let Ok(version) = v2::get_once(self, "/version", 4 << 10).await
        {
            listing.set_age(version.headers());
        }
        Ok(listing)
    }
}

/// Calls `show` with [`Source::list`], and again after each change, and when they become stale or fresh.
pub async fn watch_listing(
    source: &Source,
    prefixes: Prefixes,
    name: Option<&str>,
    mut show: impl FnMut(Listing),
) -> ! {
    let mirror =
        SharedMirror::new(prefixes, false, Environment::standalone()).without_skipped_log();
    let showing = async {
        let mut shown = (0, false);
        loop {
            let has_changed = |known: &Directory| known.index() != shown.0;
            let changed = mirror.until(|state| state.known().is_some_and(has_changed));
            let _ = timeout(STALE_POLL, changed).await;
            let Some(directory) = mirror.served() else {
                continue;
            };
            let stale = mirror.staleness();
            let current = (directory.index(), stale.is_some());
            if std::mem::replace(&mut shown, current) != current {
                show(Listing::of(&directory, name, stale));
            }
        }
    };
    tokio::select! {
        never = mirror.follow(source, None) => never,
        never = showing => never,
    }
}

async fn staleness(calls: &impl Client, readable: &Span) -> Option<Staleness> {
    let request = RangeRequest {
        key: readable.start.clone(),
        count_only: true,
        ..RangeRequest::default()
    };
    let is_stale = match timeout(CONFIRM_MAX, calls.call(&request)).await {
        Ok(outcome) => outcome.is_err_and(|why| why.is_unavailable()),
        Err(_) => true,
    };
    is_stale.then_some(Staleness { age_ms: None })
}

pub(crate) fn listed(entry: &Entry, is_unconfirmed: bool) -> ListedInstance {
    let instance = &entry.instance;
    ListedInstance {
        id: entry.id.to_string(),
        address: instance.address.to_string(),
        health: instance.health().into(),
        reason: instance.reason(),
        checked: instance.is_checked,
        tags: instance.tags.clone(),
        weight: instance.weight,
        metadata: instance.metadata.iter().cloned().collect(),
        key: String::from_utf8_lossy(&entry.key.bytes).into_owned(),
        api: entry.key.api,
        expires: entry.lease != 0 || entry.expiry.is_some(),
        unconfirmed: is_unconfirmed,
        host: instance.host.as_ref().map(ToString::to_string),
        host_drain: None,
    }
}
