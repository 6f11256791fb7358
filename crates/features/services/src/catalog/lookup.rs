//! The response to `GET /services/NAME`.

use serde::Serialize;

use super::Query;
use crate::directory::{Directory, Unknown};
use crate::listing::{ListedInstance, listed};
use crate::mirror::Staleness;

#[derive(Serialize)]
pub(super) struct Lookup<'a> {
    name: &'a str,
    /// The parameter `index` waits until this differs.
    index: u64,
    instances: Vec<ListedInstance>,
    #[serde(skip_serializing_if = "Option::is_none")]
    stale: Option<Staleness>,
}

impl<'a> Lookup<'a> {
    /// The passing instances that have every `tag`. `failing` adds those that fail or are drained.
    pub(super) fn of(
        directory: &Directory,
        name: &'a str,
        query: &Query,
        stale: Option<Staleness>,
    ) -> Result<Self, Unknown> {
        let with_failing = query.is_on("failing");
        let entries = directory.find(name, |entry| {
            (with_failing || entry.instance.is_passing()) && query.has_tags(&entry.instance)
        })?;
        let instances = entries.into_iter().map(|entry| {
            let mut address = entry.instance.address.clone();
            address.port = entry.instance.port_for(query.get("tag"));
            let mut instance = listed(directory, entry);
            instance.address = address.to_string();
            instance
        });
        Ok(Lookup {
            name,
            index: directory.index_of(name),
            instances: instances.collect(),
            stale,
        })
    }

    pub(super) fn to_json(&self) -> String {
        serde_json::to_string(self).expect("all keys of maps are texts")
    }
}
