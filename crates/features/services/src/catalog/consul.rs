//! The part of Consul's HTTP API that Prometheus and Traefik ask for, with blocking queries.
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
    query: &'a Query,
    datacenter: &'a str,
}

enum Path<'a> {
    Agent,
    Services,
    Service(String),
    State(&'a str),
}

impl<'a> Call<'a> {
    pub(super) fn parse(
        path: &'a str,
        query: &'a Query,
        datacenter: &'a str,
    ) -> Result<Self, Refusal> {
        let wrong = |why: String| (StatusCode::BAD_REQUEST, why);
        let path = match path.rsplit_once('/').unwrap_or_default() {
            ("/v1/agent", "self") => Path::Agent,
            ("/v1/catalog", "services") => Path::Services,
            ("/v1/health/service", name) if !name.is_empty() => Path::Service(service_name(name)?),
            ("/v1/health/state", state @ ("any" | "passing" | "warning" | "critical")) => {
                Path::State(state)
            }
            _ => return Err((StatusCode::NOT_FOUND, PATHS.to_owned())),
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
            query,
            datacenter,
        })
    }

    pub(super) fn index(&self, directory: &Directory) -> u64 {
        (self.service()).map_or(directory.index(), |name| directory.index_of(name))
    }

    pub(super) fn service(&self) -> Option<&str> {
        match &self.path {
            Path::Service(name) => Some(name),
            _ => None,
        }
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
            Path::Service(name) => {
                let only_passing = self.query.is_on("passing");
                let entries = directory.find(name, |Entry { instance, .. }| {
                    (!only_passing || instance.is_passing()) && self.query.has_tags(instance)
                })?;
                json_list(entries.into_iter().map(|entry| self.instance(entry)))
            }
            Path::State(state) => {
                let entries = directory.find_all(|_| true)?.into_iter();
                let entries = entries.filter(|entry| ["any", status(entry)].contains(state));
                json_list(entries.map(check))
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
                "ID": id(entry),
                "Service": &*entry.spelling,
                "Tags": instance.tags,
                "Address": host,
                "Port": instance.port_for(self.query.get("tag")).unwrap_or(0),
                "Meta": metadata,
                "Weights": { "Passing": instance.weight, "Warning": 1 },
            },
            "Checks": [check(entry)],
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

/// Consul's ids differ among all services of a node.
fn id(entry: &Entry) -> String {
    format!("{}:{}", entry.service, entry.id)
}

fn status(entry: &Entry) -> &'static str {
    if entry.instance.is_passing() {
        "passing"
    } else {
        "critical"
    }
}

/// Traefik watches only the checks, and Consul's client ignores a response with equal content. So
/// `ModifyIndex` must change with anything in the instance.
fn check(entry: &Entry) -> Value {
    json!({
        "Node": node(entry),
        "CheckID": format!("service:{}", id(entry)),
        "Name": format!("Service '{}' check", entry.service),
        "Status": status(entry),
        "Output": entry.instance.reason(),
        "ServiceID": id(entry),
        "ServiceName": &*entry.spelling,
        "ServiceTags": entry.instance.tags,
        "ModifyIndex": entry.index,
    })
}
