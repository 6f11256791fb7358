//! The list for `service list` and the console: all instances with their health, and what was left out.
//!
//! `docs/develop/services.md` describes the JSON. Start with [`Listing::read`].

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use client::{Client, Error};
use http::HeaderMap;
use proto::error::Code;
use proto::etcdserverpb::RangeRequest;
use serde::Serialize;
use tokio::sync::{Semaphore, SemaphorePermit};
use transport::grpc::status::Status;

use crate::directory::{Api, Directory, Entry};
use crate::follow::{read, v2};
use crate::layout::{Prefixes, Span};
use crate::limits::Limits;

/// One for the process, as the memory limit is.
static TURN: Semaphore = Semaphore::const_new(1);
const TURN_WAIT_MAX: Duration = Duration::from_secs(10);
/// A member that needs longer for a linearizable read may lack a quorum.
const CONFIRM_MAX: Duration = Duration::from_secs(2);

/// The services, sorted by name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Listing {
    pub services: Vec<ListedService>,
    pub left_out: Vec<IgnoredKey>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub absent: Vec<AbsentInstance>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stale: Option<Staleness>,
}

/// Marks instances that no member with a quorum has confirmed recently.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Staleness {
    /// The time since the last confirmation. etcd does not reveal it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub age_ms: Option<u64>,
}

/// A drained instance that is not registered now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct AbsentInstance {
    pub service: String,
    pub id: String,
    pub reason: String,
    /// The key that records the drain.
    pub key: String,
}

/// A name and its instances.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ListedService {
    pub name: String,
    pub instances: Vec<ListedInstance>,
}

/// One key of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ListedInstance {
    pub id: String,
    pub address: String,
    /// `passing`, `failing` or `drained`.
    pub health: &'static str,
    /// Empty while it passes.
    pub reason: String,
    /// Whether it has a health check. Without one it counts as passing.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub checked: bool,
    pub tags: Vec<String>,
    pub weight: u16,
    pub metadata: BTreeMap<String, String>,
    pub key: String,
    api: Api,
    /// Whether it has a lease or a TTL.
    pub expires: bool,
    /// Whether its key has vanished during a fault, and it is served for a grace period.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unconfirmed: bool,
}

/// A key under the services prefix that is not a valid instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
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
        let turn = tokio::time::timeout(TURN_WAIT_MAX, TURN.acquire()).await;
        turn.ok().and_then(Result::ok).ok_or_else(|| {
            let text = "too many concurrent service listings; try again";
            Status::new(Code::ResourceExhausted, text)
        })
    }

    /// Reads the services that the user of `calls` may read. It needs no quorum if that is all of
    /// them, but is stale without one. `v2_bodies` are the responses to [`Prefixes::v2_targets`]; a refusal or an empty
    /// one means that there are none. Keys beyond `limits` are counted in the first row of `left_out`.
    ///
    /// # Errors
    /// The cluster does not answer, or the user may read no service.
    pub async fn read(
        calls: &impl Client,
        prefixes: &Prefixes,
        v2_bodies: &[Bytes],
        limits: Limits,
    ) -> Result<Listing, Error> {
        let mut directory = Directory::new(prefixes.clone(), 0, limits.directory_bytes);
        let spans = read::readable(calls, &prefixes.spans()).await?;
        let stale = staleness(calls, &spans[0]).await;
        read::pages(calls, &spans, true, |_, page| {
            for kv in page {
                read::put(&mut directory, kv);
            }
        })
        .await?;
        for (key, value, lifetime) in v2_bodies
            .iter()
            .filter_map(|body| v2::keys(body, 0))
            .flatten()
        {
            directory.put(Api::V2, key.as_bytes(), value.as_bytes(), lifetime);
        }
        Ok(Listing::of(&directory, stale))
    }

    /// Dates a stale listing by the headers of its member's `/version`.
    pub fn set_age(&mut self, headers: &HeaderMap) {
        if let Some(stale) = &mut self.stale {
            let header = headers.get(Listing::LEADERLESS_HEADER);
            stale.age_ms = header.and_then(|value| value.to_str().ok()?.parse().ok());
        }
    }

    pub(crate) fn of(directory: &Directory, stale: Option<Staleness>) -> Listing {
        let services = directory.services().map(|(name, service)| ListedService {
            name: name.to_owned(),
            instances: service
                .entries()
                .map(|entry| listed(directory, entry))
                .collect(),
        });
        let left_out = directory.left_out().map(|(key, why)| IgnoredKey {
            key: String::from_utf8_lossy(&key.bytes).into_owned(),
            api: key.api,
            reason: why.to_owned(),
        });
        let overflow = (directory.overflow > 0).then(|| IgnoredKey {
            key: String::new(),
            api: Api::V3,
            reason: format!(
                "{} more keys are not listed: {}",
                directory.overflow,
                directory.no_room()
            ),
        });
        Listing {
            services: services.collect(),
            left_out: overflow.into_iter().chain(left_out).collect(),
            absent: directory.absent(),
            stale,
        }
    }

    /// Keeps only what concerns one service.
    pub fn keep(&mut self, prefixes: &Prefixes, name: &str) {
        self.services
            .retain(|service| service.name.eq_ignore_ascii_case(name));
        self.absent
            .retain(|instance| instance.service.eq_ignore_ascii_case(name));
        self.left_out.retain(|IgnoredKey { key, .. }| {
            let parts = prefixes.locate(key.as_bytes());
            key.is_empty()
                || parts.is_some_and(|(own, _)| own.eq_ignore_ascii_case(name.as_bytes()))
        });
    }

    /// One line of JSON.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("all keys of maps are texts")
    }
}

async fn staleness(calls: &impl Client, readable: &Span) -> Option<Staleness> {
    let request = RangeRequest {
        key: readable.start.clone(),
        count_only: true,
        ..RangeRequest::default()
    };
    let is_stale = match tokio::time::timeout(CONFIRM_MAX, calls.call(&request)).await {
        Ok(outcome) => outcome.is_err_and(|why| why.is_unavailable()),
        Err(_) => true,
    };
    is_stale.then_some(Staleness { age_ms: None })
}

pub(crate) fn listed(directory: &Directory, entry: &Entry) -> ListedInstance {
    let instance = &entry.instance;
    ListedInstance {
        id: entry.id.to_string(),
        address: instance.address.to_string(),
        health: instance.health(),
        reason: instance.reason(),
        checked: instance.is_checked,
        tags: instance.tags.clone(),
        weight: instance.weight,
        metadata: instance.metadata.iter().cloned().collect(),
        key: String::from_utf8_lossy(&entry.key.bytes).into_owned(),
        api: entry.key.api,
        expires: entry.lease != 0 || entry.expiry.is_some(),
        unconfirmed: directory.is_unconfirmed(&entry.key),
    }
}
