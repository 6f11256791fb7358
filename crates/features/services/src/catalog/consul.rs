//! The part of Consul's HTTP API that finds services, with blocking queries.
//!
//! Each host is a node, and each instance has one check. Source: the answers of Consul 1.7.

mod shapes;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use http::StatusCode;
use serde_json::json;

use super::document::{Document, Item, push_element, push_json};
use super::{PATHS, Query, Refusal, service_name};
use crate::directory::{Directory, Entry, Unknown};
use shapes::{Shown, status};

/// The only tag of an evicted service. Prometheus keeps the targets of a service that is listed and
/// fails, but Traefik would stop all its updates unless it has this tag.
const EVICTED_TAG: &str = "traefik.enable=false";
const ANY: &str = "any";

pub(super) enum Call {
    /// A response that has no instances.
    Fixed(String),
    Leader,
    List(List),
}

pub(super) struct List {
    view: View,
    /// In lowercase. Empty for all services.
    service: Vec<String>,
    /// The wanted status, or `any`.
    state: &'static str,
    query: Rc<Query>,
    datacenter: Rc<str>,
    /// Whether an instance has the ID with which its program has registered it.
    has_own_ids: bool,
    /// For [`View::Services`]: the tags of each name.
    tags: BTreeMap<Box<str>, BTreeSet<Box<str>>>,
}

enum Path<'a> {
    Agent,
    Datacenters,
    Leader,
    Service(View, &'a str),
    /// With the wanted status.
    All(View, &'static str),
}

/// The form in which instances are listed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum View {
    Health,
    Catalog,
    Checks,
    Services,
}

impl<'a> Path<'a> {
    fn of(path: &'a str) -> Option<Path<'a>> {
        Some(match path.rsplit_once('/')? {
            (_, "") => return None,
            ("/v1/agent", "self") => Path::Agent,
            ("/v1/catalog", "services") => Path::All(View::Services, ANY),
            ("/v1/catalog", "datacenters") => Path::Datacenters,
            ("/v1/status", "leader") => Path::Leader,
            ("/v1/health/service", name) => Path::Service(View::Health, name),
            ("/v1/catalog/service", name) => Path::Service(View::Catalog, name),
            ("/v1/health/checks", name) => Path::Service(View::Checks, name),
            ("/v1/health/state", state) => {
                let mut states = [ANY, "passing", "warning", "critical"].into_iter();
                Path::All(View::Checks, states.find(|known| *known == state)?)
            }
            _ => return None,
        })
    }
}

pub(super) fn is_route(path: &str) -> bool {
    Path::of(path).is_some()
}

impl Call {
    pub(super) fn parse(
        path: &str,
        query: &Rc<Query>,
        datacenter: &Rc<str>,
        has_own_ids: bool,
    ) -> Result<Call, Refusal> {
        let wrong = |why: String| (StatusCode::BAD_REQUEST, why);
        let path = Path::of(path).ok_or_else(|| (StatusCode::NOT_FOUND, PATHS.to_owned()))?;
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

        let (view, service, state) = match path {
            Path::Agent => {
                let config = json!({ "Datacenter": &**datacenter, "NodeName": "quorate" });
                return Ok(Call::Fixed(json!({ "Config": config }).to_string()));
            }
            Path::Datacenters => return Ok(Call::Fixed(json!([&**datacenter]).to_string())),
            Path::Leader => return Ok(Call::Leader),
            Path::Service(view, name) => {
                let state = if query.is_on("passing") {
                    "passing"
                } else {
                    ANY
                };
                (view, vec![service_name(name)?], state)
            }
            Path::All(view, state) => (view, Vec::new(), state),
        };
        Ok(Call::List(List {
            view,
            service,
            state,
            query: query.clone(),
            datacenter: datacenter.clone(),
            has_own_ids,
            tags: BTreeMap::new(),
        }))
    }
}

impl Document for List {
    fn services(&self) -> Option<&[String]> {
        Some(&self.service[..]).filter(|names| !names.is_empty())
    }

    fn is_wanted(&self, entry: &Entry) -> bool {
        [ANY, status(entry)].contains(&self.state)
            && (self.service.is_empty() || self.query.has_tags(&entry.instance))
    }

    fn needs_instance(&self) -> bool {
        self.state == ANY
    }

    fn begin(&mut self, _: &Directory, out: &mut Vec<u8>) {
        if self.view != View::Services {
            out.push(b'[');
        }
    }

    fn item(&mut self, Item { entry, .. }: &Item, out: &mut Vec<u8>) {
        let tag = self.query.get("tag");
        let shown = || Shown::new(entry, &self.datacenter, self.has_own_ids);
        match self.view {
            View::Health => push_element(out, &shown().health(tag)),
            View::Catalog => push_element(out, &shown().flat(tag)),
            View::Checks => push_element(out, &shown().check()),
            // Prometheus compares these names with its configuration case-sensitively.
            View::Services => {
                if !self.tags.contains_key(&entry.spelling) {
                    self.tags.insert(entry.spelling.clone(), BTreeSet::new());
                }
                let tags = self.tags.get_mut(&entry.spelling).expect("it was inserted");
                for tag in &entry.instance.tags {
                    if !tags.contains(tag.as_str()) {
                        tags.insert(tag.as_str().into());
                    }
                }
            }
        }
    }

    fn end(&mut self, directory: &Directory, out: &mut Vec<u8>) -> Result<(), Unknown> {
        if self.view == View::Services {
            let evicted = directory.evicted().filter(|name| !name.starts_with('/'));
            (self.tags).extend(evicted.map(|name| (name.into(), [EVICTED_TAG.into()].into())));
            push_json(out, &self.tags);
            return Ok(());
        }
        // No instance has this status, unless none at all is known.
        let is_blank = self.service.is_empty() && directory.entries().next().is_none();
        out.push(b']');
        directory
            .doubt(None)
            .filter(|_| is_blank)
            .map_or(Ok(()), Err)
    }
}
