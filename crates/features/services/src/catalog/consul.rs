//! The part of Consul's HTTP API that finds services, with blocking queries.
//!
//! Each host is a node, and each instance has one check. Source: the answers of Consul 1.7.

use std::collections::{BTreeMap, BTreeSet};

use http::StatusCode;
use serde_json::{Value, json};

use super::{PATHS, Query, Refusal, json_list, service_name};
use crate::directory::{Directory, Entry, Unknown};

/// The only tag of an evicted service. Prometheus keeps the targets of a service that is listed and
/// fails, but Traefik would stop all its updates unless it has this tag.
const EVICTED_TAG: &str = "traefik.enable=false";

pub(super) struct Call<'a> {
    path: Path<'a>,
    /// In lowercase.
    service: Option<String>,
    query: &'a Query,
    datacenter: &'a str,
    /// Whether an instance has the ID with which its program has registered it.
    pub has_own_ids: bool,
    /// The member that stands for the leader. Empty without a quorum.
    pub member: String,
}

enum Path<'a> {
    Agent,
    Services,
    Datacenters,
    Leader,
    Service(View, &'a str),
    State(&'a str),
}

/// The form in which the instances of one service are listed.
#[derive(Clone, Copy)]
enum View {
    Health,
    Catalog,
    Checks,
}

impl<'a> Path<'a> {
    fn of(path: &'a str) -> Option<Path<'a>> {
        Some(match path.rsplit_once('/')? {
            (_, "") => return None,
            ("/v1/agent", "self") => Path::Agent,
            ("/v1/catalog", "services") => Path::Services,
            ("/v1/catalog", "datacenters") => Path::Datacenters,
            ("/v1/status", "leader") => Path::Leader,
            ("/v1/health/service", name) => Path::Service(View::Health, name),
            ("/v1/catalog/service", name) => Path::Service(View::Catalog, name),
            ("/v1/health/checks", name) => Path::Service(View::Checks, name),
            ("/v1/health/state", state @ ("any" | "passing" | "warning" | "critical")) => {
                Path::State(state)
            }
            _ => return None,
        })
    }
}

pub(super) fn is_route(path: &str) -> bool {
    Path::of(path).is_some()
}

impl<'a> Call<'a> {
    pub(super) fn parse(
        path: &'a str,
        query: &'a Query,
        datacenter: &'a str,
    ) -> Result<Self, Refusal> {
        let wrong = |why: String| (StatusCode::BAD_REQUEST, why);
        let path = Path::of(path).ok_or_else(|| (StatusCode::NOT_FOUND, PATHS.to_owned()))?;
        let service = match path {
            Path::Service(_, name) => Some(service_name(name)?),
            _ => None,
        };
        let given = |name| query.get(name).filter(|value| !value.is_empty());
        // To ignore a filter would send traffic to instances that it leaves out.
        if let Some(name) = ["filter", "node-meta"]
            .into_iter()
            .find(|name| given(name).is_some())
        {
            return Err(wrong(format!(
                "the parameter {name} is not supported; select by tag"
            )));
        }
        if given("dc").is_some_and(|wanted| !wanted.eq_ignore_ascii_case(datacenter)) {
            let text = format!("No path to datacenter; --services-datacenter is {datacenter}");
            return Err((StatusCode::INTERNAL_SERVER_ERROR, text));
        }
        Ok(Call {
            path,
            service,
            query,
            datacenter,
            has_own_ids: false,
            member: String::new(),
        })
    }

    pub(super) fn needs_member(&self) -> bool {
        matches!(self.path, Path::Leader)
    }

    pub(super) fn index(&self, directory: &Directory) -> u64 {
        (self.service()).map_or(directory.index(), |name| directory.index_of(name))
    }

    pub(super) fn service(&self) -> Option<&str> {
        self.service.as_deref()
    }

    pub(super) fn answer(&self, directory: &Directory) -> Result<String, Unknown> {
        Ok(match &self.path {
            Path::Agent => {
                json!({ "Config": { "Datacenter": self.datacenter, "NodeName": "quorate" } })
                    .to_string()
            }
            Path::Services => {
                // Prometheus compares these names with its configuration case-sensitively.
                let mut all = BTreeMap::<&str, BTreeSet<&str>>::new();
                for entry in directory.find_all(|_| true)? {
                    let tags = entry.instance.tags.iter().map(String::as_str);
                    all.entry(&entry.spelling).or_default().extend(tags);
                }
                let evicted = directory.evicted().filter(|name| !name.starts_with('/'));
                all.extend(evicted.map(|name| (name, [EVICTED_TAG].into())));
                json!(all).to_string()
            }
            Path::Datacenters => json!([self.datacenter]).to_string(),
            Path::Leader => json!(self.member).to_string(),
            Path::Service(view, _) => {
                let name = self.service().unwrap_or_default();
                let only_passing = self.query.is_on("passing");
                let entries = directory.find(name, |Entry { instance, .. }| {
                    (!only_passing || instance.is_passing()) && self.query.has_tags(instance)
                })?;
                json_list(entries.into_iter().map(|entry| match view {
                    View::Health => self.instance(entry),
                    View::Catalog => self.flat_instance(entry),
                    View::Checks => self.check(entry),
                }))
            }
            Path::State(state) => {
                let entries = directory.find_all(|_| true)?.into_iter();
                let entries = entries.filter(|entry| ["any", status(entry)].contains(state));
                json_list(entries.map(|entry| self.check(entry)))
            }
        })
    }

    fn instance(&self, entry: &Entry) -> Value {
        let instance = &entry.instance;
        let host = instance.address.host.to_string();
        let metadata: BTreeMap<_, _> = instance.metadata.iter().cloned().collect();
        json!({
            "Node": {
                "ID": host,
                "Node": node(entry),
                "Address": host,
                "Datacenter": self.datacenter,
                "TaggedAddresses": {},
                "Meta": {},
            },
            "Service": {
                "ID": self.id(entry),
                "Service": &*entry.spelling,
                "Tags": instance.tags,
                "Address": host,
                "Port": instance.port_for(self.query.get("tag")).unwrap_or(0),
                "Meta": metadata,
                "Weights": { "Passing": instance.weight, "Warning": 1 },
            },
            "Checks": [self.check(entry)],
        })
    }

    /// The fields of the node, and those of the service with a prefix.
    fn flat_instance(&self, entry: &Entry) -> Value {
        let mut whole = self.instance(entry);
        let mut flat = whole["Node"].take();
        flat["NodeMeta"] = flat
            .as_object_mut()
            .and_then(|node| node.remove("Meta"))
            .into();
        for (name, value) in whole["Service"].as_object().into_iter().flatten() {
            let name = if name == "Service" { "Name" } else { name };
            flat[format!("Service{name}")] = value.clone();
        }
        flat
    }

    /// Consul's ids differ among all services of a node.
    fn id(&self, entry: &Entry) -> String {
        let address = entry.instance.address.to_string();
        let plain = entry.id.strip_suffix(&format!("@{address}"));
        match plain.unwrap_or(&entry.id) {
            id if self.has_own_ids && id != address && entry.instance.host.is_some() => {
                id.to_owned()
            }
            _ => format!("{}:{}", entry.service, entry.id),
        }
    }

    /// Traefik watches only the checks, and Consul's client ignores a response with equal content. So
    /// `ModifyIndex` must change with anything in the instance.
    fn check(&self, entry: &Entry) -> Value {
        json!({
            "Node": node(entry),
            "CheckID": format!("service:{}", self.id(entry)),
            "Name": format!("Service '{}' check", entry.service),
            "Status": status(entry),
            "Output": entry.instance.reason(),
            "ServiceID": self.id(entry),
            "ServiceName": &*entry.spelling,
            "ServiceTags": entry.instance.tags,
            "ModifyIndex": entry.index,
        })
    }
}

/// The name of the instance's host, or else its address.
fn node(Entry { instance, .. }: &Entry) -> String {
    match &instance.host {
        Some(host) => host.name().to_owned(),
        None => instance.address.host.to_string(),
    }
}

fn status(entry: &Entry) -> &'static str {
    if entry.instance.is_passing() {
        "passing"
    } else {
        "critical"
    }
}
