//! An instance in each of Consul's forms.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::Serialize;

use crate::directory::Entry;

/// The texts that the forms of one instance share.
pub(super) struct Shown<'a> {
    entry: &'a Entry,
    datacenter: &'a str,
    host: String,
    id: Cow<'a, str>,
}

#[derive(Serialize)]
struct Empty {}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Health<'a> {
    checks: [Check<'a>; 1],
    node: Node<'a>,
    service: Service<'a>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Node<'a> {
    address: &'a str,
    datacenter: &'a str,
    #[serde(rename = "ID")]
    id: &'a str,
    meta: Empty,
    node: &'a str,
    tagged_addresses: Empty,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Service<'a> {
    address: &'a str,
    #[serde(rename = "ID")]
    id: &'a str,
    meta: BTreeMap<&'a str, &'a str>,
    port: u16,
    service: &'a str,
    tags: &'a [String],
    weights: Weights,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Weights {
    passing: u16,
    warning: u16,
}

/// The fields of the node, and those of the service with a prefix.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Flat<'a> {
    address: &'a str,
    datacenter: &'a str,
    #[serde(rename = "ID")]
    id: &'a str,
    node: &'a str,
    node_meta: Empty,
    service_address: &'a str,
    #[serde(rename = "ServiceID")]
    service_id: &'a str,
    service_meta: BTreeMap<&'a str, &'a str>,
    service_name: &'a str,
    service_port: u16,
    service_tags: &'a [String],
    service_weights: Weights,
    tagged_addresses: Empty,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Check<'a> {
    #[serde(rename = "CheckID")]
    check_id: String,
    /// Traefik watches only the checks, and Consul's client ignores a response with equal content. So
    /// this must change with anything in the instance.
    modify_index: u64,
    name: String,
    node: &'a str,
    output: String,
    #[serde(rename = "ServiceID")]
    service_id: &'a str,
    service_name: &'a str,
    service_tags: &'a [String],
    status: &'a str,
}

impl<'a> Shown<'a> {
    /// `has_own_ids`: an instance has the ID with which its program has registered it.
    pub(super) fn new(entry: &'a Entry, datacenter: &'a str, has_own_ids: bool) -> Shown<'a> {
        let own_id = || {
            let address = entry.instance.address.to_string();
            let id = (entry.id.strip_suffix(&format!("@{address}"))).unwrap_or(&entry.id);
            (id != address).then_some(id)
        };
        let id = (has_own_ids && entry.instance.host.is_some()).then(own_id);
        // Consul's IDs differ among all services of a node.
        let qualified = || [&*entry.service, ":", &entry.id].concat().into();
        Shown {
            entry,
            datacenter,
            host: entry.instance.address.host.to_string(),
            id: id.flatten().map_or_else(qualified, Cow::Borrowed),
        }
    }

    /// The name of the instance's host, or else its address.
    fn node(&self) -> &str {
        (self.entry.instance.host.as_ref()).map_or(&self.host, |host| host.name())
    }

    fn service(&self, tag: Option<&str>) -> Service<'_> {
        let instance = &self.entry.instance;
        let pairs = instance.metadata.iter();
        Service {
            address: &self.host,
            id: &self.id,
            meta: pairs.map(|(name, value)| (&**name, &**value)).collect(),
            port: instance.port_for(tag).unwrap_or(0),
            service: &self.entry.spelling,
            tags: &instance.tags,
            weights: Weights {
                passing: instance.weight,
                warning: 1,
            },
        }
    }

    pub(super) fn health(&self, tag: Option<&str>) -> Health<'_> {
        Health {
            checks: [self.check()],
            node: Node {
                address: &self.host,
                datacenter: self.datacenter,
                id: &self.host,
                meta: Empty {},
                node: self.node(),
                tagged_addresses: Empty {},
            },
            service: self.service(tag),
        }
    }

    pub(super) fn flat(&self, tag: Option<&str>) -> Flat<'_> {
        let service = self.service(tag);
        Flat {
            address: &self.host,
            datacenter: self.datacenter,
            id: &self.host,
            node: self.node(),
            node_meta: Empty {},
            service_address: service.address,
            service_id: service.id,
            service_meta: service.meta,
            service_name: service.service,
            service_port: service.port,
            service_tags: service.tags,
            service_weights: service.weights,
            tagged_addresses: Empty {},
        }
    }

    pub(super) fn check(&self) -> Check<'_> {
        let entry = self.entry;
        Check {
            check_id: ["service:", &self.id].concat(),
            modify_index: entry.index,
            name: ["Service '", &entry.service, "' check"].concat(),
            node: self.node(),
            output: entry.instance.reason(),
            service_id: &self.id,
            service_name: &entry.spelling,
            service_tags: &entry.instance.tags,
            status: status(entry),
        }
    }
}

pub(super) fn status(entry: &Entry) -> &'static str {
    if entry.instance.is_passing() {
        "passing"
    } else {
        "critical"
    }
}
