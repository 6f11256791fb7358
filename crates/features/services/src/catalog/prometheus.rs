//! The targets for Prometheus's `http_sd_configs`. Source: Prometheus `docs/http_sd.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use serde::Serialize;

use super::Query;
use super::document::{Document, Item, push_element};
use crate::directory::Entry;

/// One group for each passing instance with a port. `service` and `tag` select; `failing` adds those
/// that fail or are drained.
pub(super) struct Targets {
    /// Empty for all services.
    names: Vec<String>,
    query: Rc<Query>,
    with_failing: bool,
}

#[derive(Serialize)]
struct Group<'a> {
    labels: Labels<'a>,
    targets: [String; 1],
}

#[derive(Serialize)]
struct Labels<'a> {
    __meta_quorate_health: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    __meta_quorate_host: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    __meta_quorate_host_group: Option<&'a str>,
    __meta_quorate_id: &'a str,
    #[serde(flatten)]
    metadata: BTreeMap<String, &'a str>,
    __meta_quorate_service: &'a str,
    /// With commas at both ends, so that `.*,TAG,.*` finds each tag.
    __meta_quorate_tags: String,
}

impl Targets {
    pub(super) fn new(query: Rc<Query>) -> Targets {
        let names = BTreeSet::from_iter(query.all("service").map(str::to_ascii_lowercase));
        Targets {
            names: Vec::from_iter(names),
            with_failing: query.is_on("failing"),
            query,
        }
    }
}

impl Document for Targets {
    fn services(&self) -> Option<&[String]> {
        Some(&self.names[..]).filter(|names| !names.is_empty())
    }

    fn is_wanted(&self, Entry { instance, .. }: &Entry) -> bool {
        (self.with_failing || instance.is_passing())
            && instance.address.port.is_some()
            && self.query.all("tag").all(|tag| instance.has_tag(tag))
    }

    fn item(&mut self, Item { entry, .. }: &Item, out: &mut Vec<u8>) {
        let (instance, host) = (&entry.instance, entry.instance.host.as_deref());
        let metadata = instance.metadata.iter().map(|(name, value)| {
            let name = name.replace(|letter: char| !letter.is_ascii_alphanumeric(), "_");
            (["__meta_quorate_metadata_", &name].concat(), value.as_str())
        });
        let labels = Labels {
            __meta_quorate_health: instance.health(),
            __meta_quorate_host: host.map(|host| host.name()),
            __meta_quorate_host_group: host.map(|host| host.group().unwrap_or("-")),
            __meta_quorate_id: &entry.id,
            metadata: metadata.collect(),
            __meta_quorate_service: &entry.service,
            __meta_quorate_tags: [",", &instance.tags.join(","), ","].concat(),
        };
        let targets = [instance.address_for(self.query.get("tag")).to_string()];
        push_element(out, &Group { labels, targets });
    }
}
