//! The targets for Prometheus's `http_sd_configs`. Source: Prometheus `docs/http_sd.md`.

use std::collections::BTreeSet;

use serde_json::{Map, json};

use super::{Query, json_list};
use crate::directory::{Directory, Entry, Unknown};

const LABEL: &str = "__meta_quorate_";

/// One group for each passing instance with a port. `service` and `tag` select; `failing` adds those
/// that fail or are drained.
pub(super) fn targets(directory: &Directory, query: &Query) -> Result<String, Unknown> {
    let with_failing = query.is_on("failing");
    let is_wanted = |Entry { instance, .. }: &Entry| {
        (with_failing || instance.is_passing())
            && instance.address.port.is_some()
            && query.all("tag").all(|tag| instance.has_tag(tag))
    };
    let names = BTreeSet::from_iter(query.all("service").map(str::to_ascii_lowercase));
    let mut entries = match names.is_empty() {
        true => directory.find_all(is_wanted)?,
        false => Vec::new(),
    };
    for name in &names {
        entries.extend(directory.find(name, is_wanted)?);
    }
    Ok(json_list(entries.into_iter().map(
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
            if let Some(host) = &instance.host {
                add("host", host.name());
                add("host_group", host.group().unwrap_or("-"));
            }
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
    )))
}
