//! Takes an instance out of service discovery without stopping it, and puts it back.
//!
//! DNS and the catalog obey a [`marker`] key. etcd's gRPC resolver reads only the instance's own
//! value, so the same transaction removes the address from it if the value is ours. A registrar
//! then reads the marker before each write. Start with [`DrainRequest::apply`].

mod host;

use std::sync::Arc;

use bytes::Bytes;
use client::{Client, Error};
use hosts::{Host, HostId, State};
use proto::error::{self, Code};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::mvccpb::KeyValue;
use serde::{Deserialize, Serialize};
use transport::grpc::status::Status;

use crate::calls::{delete, get, if_unchanged, operations, unchanged};
use crate::directory::{Directory, Entry};
use crate::follow::{Source, is_refusal, read};
use crate::host_records::read_hosts;
use crate::layout::Prefixes;
use crate::limits::Limits;
use crate::marker::{self, Marker};
use crate::names::{self, quoted};
use crate::value::{Instance, is_registrar_value};
pub use host::{HostDrain, drain_host, undrain_host};

/// Each retry needs another concurrent write by the registrar.
const ATTEMPTS_MAX: usize = 5;

/// The arguments of `service drain` and `service undrain`, and the body of the console's request.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DrainRequest {
    pub name: String,
    pub id: String,
    /// False ends the drain.
    pub drained: bool,
    /// If it is empty, an existing drain keeps its reason.
    #[serde(default)]
    pub reason: String,
    /// Also drains an instance that another program has registered.
    #[serde(default)]
    pub force: bool,
}

/// The result of a [`DrainRequest`].
#[derive(Clone, Debug, Default, Serialize)]
pub struct DrainOutcome {
    /// False if the instance was already in the requested state.
    pub changed: bool,
    pub warnings: Vec<String>,
}

impl Source {
    /// Drains or undrains an instance.
    ///
    /// # Errors
    /// As [`DrainRequest::apply`].
    pub async fn drain(
        &self,
        prefixes: &Prefixes,
        request: &DrainRequest,
    ) -> Result<DrainOutcome, Error> {
        self.log_in().await?;
        let outcome = request.apply(self, prefixes, Limits::of_process()).await;

        if !matches!(&outcome, Err(Error::Status(why)) if why.code == Code::NotFound) {
            return outcome;
        }

        // A drain reads only v3 keys, but `service list` also shows the instances of the v2 API.
        if let Ok(listing) = self.list(prefixes, Some(&request.name)).await
            && let Some(key) = listing.v2_key(&request.name, &request.id)
        {
            return Err(request.in_v2_api(key));
        }
        outcome
    }
}

impl DrainRequest {
    pub const JSON_BYTES_MAX: usize = 16 << 10;

    /// # Errors
    /// The body is not a valid request.
    pub fn from_json(body: &[u8]) -> Result<DrainRequest, Status> {
        serde_json::from_slice(body).map_err(|why| {
            Status::new(
                Code::InvalidArgument,
                format!("invalid drain request: {why}"),
            )
        })
    }

    /// # Errors
    /// The name, the ID or the reason is invalid.
    pub fn validate(&self) -> Result<(), String> {
        names::check_service(&self.name)?;
        if self.id.is_empty() {
            return Err("the instance ID is empty".to_owned());
        }
        if !marker::is_valid_reason(&self.reason) {
            return Err(format!(
                "the reason must be one line of at most {} bytes",
                marker::REASON_BYTES_MAX
            ));
        }
        Ok(())
    }

    /// Changes the instance, under each prefix that has it. It is safe to repeat.
    ///
    /// # Errors
    /// `NotFound` for an unknown instance, `FailedPrecondition` if it needs `force`, or the error
    /// of a call.
    pub async fn apply(
        &self,
        client: &impl Client,
        prefixes: &Prefixes,
        limits: Limits,
    ) -> Result<DrainOutcome, Error> {
        self.validate()
            .map_err(|why| Status::new(Code::InvalidArgument, why))?;

        self.change_all(client, prefixes, limits)
            .await
            .map_err(|why| {
                if !why.is(&error::PERMISSION_DENIED) {
                    return why;
                }
                let folder = prefixes.key(&self.name, "");
                let text = format!(
                    "{why}: this needs readwrite permission on the prefix {folder}, and an \
                     application host may drain only its own instances"
                );
                Status::new(Code::PermissionDenied, text).into()
            })
    }

    async fn change_all(
        &self,
        client: &impl Client,
        prefixes: &Prefixes,
        limits: Limits,
    ) -> Result<DrainOutcome, Error> {
        let directory = self.read_service(client, prefixes, limits).await?;

        // `ID@ADDRESS` names an instance also after it has moved to the key `ID`.
        let marker_id = format!("{}{}", self.id, marker::SUFFIX);
        let is_named = |marker: &[u8]| {
            prefixes
                .locate(marker)
                .is_some_and(|(_, id)| id == marker_id.as_bytes())
        };
        let (targets, others): (Vec<&Entry>, Vec<&Entry>) = directory
            .entries()
            .map(|entry| &**entry)
            .filter(|entry| entry.original.is_none())
            .partition(|entry| *entry.id == *self.id || is_named(&entry.marker_keys().by_address));
        let markers: Vec<_> = directory.drain_keys().filter(|key| is_named(key)).collect();
        if targets.is_empty() && markers.is_empty() {
            return self.drain_stranded(client, prefixes).await;
        }

        let mut outcome = DrainOutcome::default();
        for target in &targets {
            let marker = marker_for(&directory, target, &others);
            check_marker(prefixes, &target.spelling, &marker)?;
            self.change(client, &directory, target, &marker, &mut outcome)
                .await?;
        }

        // Under a prefix where the instance is not registered, its drain can be ended, or given
        // another reason.
        let is_of_target = |key: &Bytes| {
            let mut keys = targets.iter().flat_map(|one| one.marker_keys().both());
            keys.any(|own| own == key)
        };
        for key in markers.into_iter().filter(|key| !is_of_target(key)) {
            if self.drained && self.reason.is_empty() {
                continue;
            }
            if let Some(stored) = get(client, key).await? {
                let marker = Marker {
                    reason: self.reason.as_str().into(),
                    ..Marker::parse(&stored.value).unwrap_or_default()
                };
                let request = match self.drained {
                    true => put_marker(key, &marker),
                    false => delete(key.clone()),
                };
                if !if_unchanged(client, key, stored.mod_revision, vec![request]).await? {
                    return Err(conflict());
                }
                outcome.changed = true;
            }
        }

        let passes = |entry: &&Entry| entry.instance.is_passing();
        if self.drained && targets.iter().any(passes) && !others.iter().any(passes) {
            let text = format!("{} has no other passing instance in the v3 API", self.name);
            outcome.warnings.push(text);
        }
        Ok(outcome)
    }

    /// Drains an instance that has vanished with its host's lease, because agents may still serve
    /// it. The host's record names no prefix, so each prefix gets a marker.
    async fn drain_stranded(
        &self,
        client: &impl Client,
        prefixes: &Prefixes,
    ) -> Result<DrainOutcome, Error> {
        let Some((service, host)) = self.find_stranded(client).await? else {
            return Err(self.not_found());
        };
        let marker = Marker {
            host: Some(host),
            ..Marker::new(&self.reason)
        };

        let mut refusals = Vec::new();
        let mut outcome = DrainOutcome::default();
        for key in prefixes.keys(&service, &self.id) {
            match mark_stranded(client, prefixes, &service, &key, &marker).await {
                Ok(true) => outcome.changed = true,
                Ok(false) => return Err(conflict()),
                Err(Error::Status(why))
                    if matches!(why.code, Code::InvalidArgument | Code::PermissionDenied) =>
                {
                    outcome.warnings.push(format!(
                        "agents may still serve it if its key was {}: {}",
                        quoted(&key),
                        why.message
                    ));
                    refusals.push(why);
                }
                Err(why) => return Err(why),
            }
        }
        match refusals.into_iter().next() {
            Some(why) if !outcome.changed => Err(why.into()),
            _ => Ok(outcome),
        }
    }

    /// The failed host whose record lists the instance to drain, and its spelling of the service.
    async fn find_stranded(&self, client: &impl Client) -> Result<Option<(String, HostId)>, Error> {
        if !self.drained {
            return Ok(None);
        }
        let mut found = None;
        let keep = |host: Host| {
            let is_named = |(service, id): &(&str, &str)| {
                service.eq_ignore_ascii_case(&self.name) && *id == self.id
            };
            if host.state() == State::Failed
                && let Some((service, _)) = host.instances().find(is_named)
            {
                found = Some((service.to_owned(), host.id.clone()));
            }
        };
        match read_hosts(client, keep).await {
            Err(why) if !is_refusal(&why) => Err(why),
            _ => Ok(found),
        }
    }

    /// Names are case-insensitive, so the keys of a service are not one range.
    async fn read_service(
        &self,
        client: &impl Client,
        prefixes: &Prefixes,
        limits: Limits,
    ) -> Result<Directory, Error> {
        let is_wanted = |kv: &&KeyValue| prefixes.is_of(&self.name, &kv.key);
        let mut directory = Directory::new(prefixes.clone(), 0, limits.directory_bytes);
        let spans = read::readable(client, &prefixes.spans()).await?;
        read::pages(client, &spans, false, |_, page| {
            for kv in page.iter().filter(is_wanted) {
                read::put(&mut directory, kv);
            }
        })
        .await?;

        if let Some(why) = directory.no_room() {
            let text = format!("too many keys: {why}; raise the memory limit");
            return Err(Status::new(Code::ResourceExhausted, text).into());
        }
        Ok(directory)
    }

    /// Writes the marker and the instance's value in one transaction.
    async fn change(
        &self,
        client: &impl Client,
        directory: &Directory,
        target: &Entry,
        marker: &Bytes,
        outcome: &mut DrainOutcome,
    ) -> Result<(), Error> {
        let key = &target.key.bytes;
        let wanted: Option<Arc<str>> = self.drained.then(|| match &target.instance.drained {
            Some(reason) if self.reason.is_empty() && !marker::is_host_drain(reason) => {
                reason.clone()
            }
            _ => self.reason.as_str().into(),
        });
        let marker_writes: Vec<Request> = match &wanted {
            Some(reason) if directory.drain(marker) == Some(reason) => Vec::new(),
            Some(reason) => {
                let is_by_id = *marker == target.marker_keys().by_id;
                let address = is_by_id.then(|| target.instance.address.clone());
                vec![put_marker(
                    marker,
                    &Marker {
                        address,
                        host: target.instance.host.as_deref().cloned(),
                        ..Marker::new(reason)
                    },
                )]
            }
            None => {
                let keys = target.marker_keys().both().into_iter();
                keys.filter(|key| directory.drain(key).is_some())
                    .map(delete)
                    .collect()
            }
        };

        for _ in 0..ATTEMPTS_MAX {
            let stored = get(client, key).await?.ok_or_else(conflict)?;
            let mut instance = Instance::parse(&stored.value).map_err(|_| conflict())?;
            if instance.address != target.instance.address {
                break;
            }
            let is_ours = stored.lease != 0 && is_registrar_value(&stored.value);
            let is_host_drained = instance
                .drained
                .as_deref()
                .is_some_and(marker::is_host_drain);
            let stays = "the instance stays drained with its host, until `quorate host undrain`";
            let warning = self.check_registrar(is_ours, &instance)?;
            let warning = warning.or((is_host_drained && !self.drained).then_some(stays));

            let mut writes = marker_writes.clone();
            if is_ours && !is_host_drained && instance.drained != wanted {
                instance.drained.clone_from(&wanted);
                writes.push(Request::RequestPut(pb::PutRequest {
                    key: key.clone(),
                    value: instance.to_value().into(),
                    ignore_lease: true,
                    ..pb::PutRequest::default()
                }));
            }

            let is_change = !writes.is_empty();
            if !is_change || if_unchanged(client, key, stored.mod_revision, writes).await? {
                outcome.changed |= is_change;
                outcome.warnings.extend(warning.map(str::to_owned));
                return Ok(());
            }
        }
        Err(conflict())
    }

    /// Returns a warning if some clients may keep using the instance.
    fn check_registrar(
        &self,
        is_ours: bool,
        instance: &Instance,
    ) -> Result<Option<&'static str>, Error> {
        if !self.drained || (is_ours && instance.is_drainable) {
            return Ok(None);
        }
        if is_ours {
            return Ok(Some(
                "this instance's registrar may not read the service's prefix. After a restart or a \
                 change of health, the instance can reappear in etcd's gRPC resolver; then drain \
                 it again",
            ));
        }
        if self.force {
            return Ok(Some(
                "only DNS and the catalog omit this instance; clients that read the keys \
                 themselves still use it",
            ));
        }

        let text = format!(
            "another program registered {}, so it cannot be drained for clients that read the keys \
             themselves. --force removes it from DNS and the catalog only, by adding a key that \
             such clients may mistake for an instance",
            quoted(&self.id)
        );
        Err(Status::new(Code::FailedPrecondition, text).into())
    }

    /// The error for an instance that has `key` in the v2 API.
    pub(crate) fn in_v2_api(&self, key: &str) -> Error {
        let text = format!(
            "instances in the v2 API cannot be drained, and {} of {} is one. To withdraw it, stop \
             the program that renews its key {}, and delete that with `etcdctl rm`. Instances of \
             `quorate service register` can be drained",
            quoted(&self.id),
            quoted(&self.name),
            quoted(key)
        );
        Status::new(Code::FailedPrecondition, text).into()
    }

    fn not_found(&self) -> Error {
        let text = format!(
            "service {} has no instance {} in the v3 API that this user can read; `quorate service \
             list` shows the IDs",
            quoted(&self.name),
            quoted(&self.id)
        );
        Status::new(Code::NotFound, text).into()
    }
}

/// The marker that drains `target`, and no other instance with its ID.
fn marker_for(directory: &Directory, target: &Entry, others: &[&Entry]) -> Bytes {
    let keys = target.marker_keys();
    let has_plain_id = keys.by_id.len() == target.key.bytes.len() + marker::SUFFIX.len();
    let is_shared = others
        .iter()
        .any(|other| other.marker_keys().by_id == keys.by_id);
    let was_shared = directory.drain(&keys.by_address).is_some();
    if has_plain_id && !is_shared && !was_shared {
        keys.by_id
    } else {
        keys.by_address
    }
}

/// Refuses a marker that readers would not attribute to the instance's service.
fn check_marker(prefixes: &Prefixes, service: &str, marker: &[u8]) -> Result<(), Error> {
    if matches!(prefixes.split(marker), Some(Ok((name, _))) if name == service) {
        return Ok(());
    }
    let text = format!(
        "this instance cannot be drained, because --services-prefix puts the key {} outside its service",
        quoted(marker)
    );
    Err(Status::new(Code::InvalidArgument, text).into())
}

/// Returns false if the instance has returned to `key`, or has a marker already.
async fn mark_stranded(
    client: &impl Client,
    prefixes: &Prefixes,
    service: &str,
    key: &str,
    marker: &Marker,
) -> Result<bool, Error> {
    let marker_key = Bytes::from(format!("{key}{}", marker::SUFFIX));
    check_marker(prefixes, service, &marker_key)?;
    let txn = pb::TxnRequest {
        success: operations([put_marker(&marker_key, marker)]),
        compare: vec![
            unchanged(key.to_owned().into(), 0),
            unchanged(marker_key, 0),
        ],
        ..pb::TxnRequest::default()
    };
    Ok(client.call(&txn).await?.succeeded)
}

fn put_marker(key: &Bytes, marker: &Marker) -> Request {
    Request::RequestPut(pb::PutRequest {
        key: key.clone(),
        value: marker.to_value(),
        ..pb::PutRequest::default()
    })
}

fn conflict() -> Error {
    Status::new(
        Code::Aborted,
        "the instance changed concurrently; try again",
    )
    .into()
}
