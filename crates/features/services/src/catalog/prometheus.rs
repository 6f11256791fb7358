//! The targets for Prometheus's `http_sd_configs`. Source: Prometheus `docs/http_sd.md`.

use serde_json::{Map, json};

use super::{Query, json_list};
use crate::directory::{Directory, Entry};

const LABEL: &str = "__meta_quorate_";

/// One group for each passing instance with a port. `service` and `tag` select; `failing` adds those
/// that fail or are drained.
pub(super) fn targets(directory: &Directory, query: &Query) -> String {
    let is_wanted = |name: &str| {
        query.get("service").is_none()
            || query
                .all("service")
                .any(|wanted| wanted.eq_ignore_ascii_case(name))
    };
    let services = directory.services().filter(|(name, _)| is_wanted(name));
    let entries = services.flat_map(|(_, service)| service.entries());
    let with_failing = query.is_on("failing");
    let entries = entries.filter(|Entry { instance, .. }| {
        (with_failing || instance.is_passing())
            && instance.address.port.is_some()
            && query.all("tag").all(|tag| instance.has_tag(tag))
    });
    json_list(entries.map(
        |Entry {
             service,
             id,
             instance,
             ..
         }| {
            let mut labels = Map::new();
            let mut add =
                |name: &str, value: &str| labels.insert(format!("{LABEL}{name}"), value.into());
            add("service", service);
            add("id", id);
            add("health", instance.health());
            // With commas at both ends, so that `.*,TAG,.*` finds each tag.
            add("tags", &format!(",{},", instance.tags.join(",")));
            for (name, value) in &instance.metadata {
                let name = name.replace(|letter: char| !letter.is_ascii_alphanumeric(), "_");
                add(&format!("metadata_{name}"), value);
            }
            let mut address = instance.address.clone();
            address.port = instance.port_for(query.get("tag"));
            json!({ "targets": [address.to_string()], "labels": labels })
        },
    ))
}
