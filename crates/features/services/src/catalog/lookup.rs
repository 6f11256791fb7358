//! The responses to `GET /services` and `GET /services/NAME`.

use std::rc::Rc;

use super::Query;
use super::document::{Document, Item, push_element, push_json};
use crate::directory::{Directory, Entry, Unknown};
use crate::listing::{Listing, listed};
use crate::mirror::Staleness;

/// The passing instances that have every `tag`. `failing` adds those that fail or are drained.
pub(super) struct Lookup {
    name: [String; 1],
    query: Rc<Query>,
    with_failing: bool,
    stale: Option<Staleness>,
}

impl Lookup {
    pub(super) fn new(name: String, query: Rc<Query>, stale: Option<Staleness>) -> Lookup {
        Lookup {
            name: [name],
            with_failing: query.is_on("failing"),
            query,
            stale,
        }
    }
}

impl Document for Lookup {
    fn services(&self) -> Option<&[String]> {
        Some(&self.name)
    }

    fn is_wanted(&self, Entry { instance, .. }: &Entry) -> bool {
        (self.with_failing || instance.is_passing()) && self.query.has_tags(instance)
    }

    fn begin(&mut self, directory: &Directory, out: &mut Vec<u8>) {
        let [name] = &self.name;
        out.extend(b"{\"name\":");
        push_json(out, name);
        out.extend(b",\"index\":");
        push_json(out, &directory.index_of(name));
        out.extend(b",\"instances\":[");
    }

    fn item(&mut self, item: &Item, out: &mut Vec<u8>) {
        let mut instance = listed(&item.entry, item.is_unconfirmed);
        if let tag @ Some(_) = self.query.get("tag") {
            instance.address = item.entry.instance.address_for(tag).to_string();
        }
        push_element(out, &instance);
    }

    fn end(&mut self, _: &Directory, out: &mut Vec<u8>) -> Result<(), Unknown> {
        out.push(b']');
        if let Some(stale) = &self.stale {
            out.extend(b",\"stale\":");
            push_json(out, stale);
        }
        out.push(b'}');
        Ok(())
    }
}

/// The JSON of a [`Listing`].
pub(super) struct List {
    /// Empty for all services.
    name: Vec<String>,
    stale: Option<Staleness>,
    /// The service of the last instance.
    open: Option<Rc<str>>,
}

impl List {
    const START: &[u8] = b"{\"services\":[";

    pub(super) fn new(name: Option<&str>, stale: Option<Staleness>) -> List {
        List {
            name: Vec::from_iter(name.map(str::to_ascii_lowercase)),
            stale,
            open: None,
        }
    }
}

impl Document for List {
    fn services(&self) -> Option<&[String]> {
        Some(&self.name[..]).filter(|names| !names.is_empty())
    }

    fn begin(&mut self, _: &Directory, out: &mut Vec<u8>) {
        out.extend(List::START);
    }

    fn item(&mut self, item: &Item, out: &mut Vec<u8>) {
        let service = &item.entry.service;
        if self.open.as_ref() != Some(service) {
            if self.open.replace(service.clone()).is_some() {
                out.extend(b"]},");
            }
            out.extend(b"{\"name\":");
            push_json(out, &&**service);
            out.extend(b",\"instances\":[");
        }
        push_element(out, &listed(&item.entry, item.is_unconfirmed));
    }

    fn end(&mut self, directory: &Directory, out: &mut Vec<u8>) -> Result<(), Unknown> {
        if self.open.is_some() {
            out.extend(b"]}");
        }
        let name = self.name.first().map(String::as_str);
        let rest = Listing::without_services(directory, name, self.stale).to_json();
        out.extend(
            rest.as_bytes()
                .strip_prefix(List::START)
                .expect("its first field"),
        );
        Ok(())
    }
}
