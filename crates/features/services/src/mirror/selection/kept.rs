//! Sorts the followed keys into those that the queries need and the rest. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash as _, Hasher};

use bytes::Bytes;
use proto::mvccpb::event::EventType;
use proto::mvccpb::{Event, KeyValue};

use super::query::{Answer, Query, targets};
use crate::directory::Directory;
use crate::drain::marker;
use crate::layout::{Prefixes, Span};
use crate::names::{is_dns_name, quoted};

/// The limit for plain keys, their values and the names of services together.
pub(super) const VALUE_BYTES_MAX: usize = 16 << 20;
/// Estimate of the memory of an entry beside its own bytes.
const ENTRY_BYTES: usize = 96;

/// The queries, and all that they need except for instances.
#[derive(Default)]
pub(super) struct Kept {
    prefixes: Prefixes,
    queries: BTreeSet<Query>,
    /// The selected services, in lowercase.
    services: BTreeSet<Vec<u8>>,
    /// The selected plain keys.
    plain: Vec<Span>,
    /// The followed spans that the user may read.
    pub readable: Vec<Span>,
    values: BTreeMap<Bytes, Bytes>,
    /// The number of keys of each service, if [`Query::Services`] is selected.
    names: BTreeMap<String, u64>,
    bytes: usize,
    /// Whether something was skipped since the last load.
    pub is_full: bool,
    /// Whether something was removed after that.
    pub may_fit_now: bool,
    /// Grows when `values` or the set of `names` changes.
    pub version: u64,
}

impl Kept {
    pub(super) fn new(prefixes: Prefixes) -> Kept {
        Kept {
            prefixes,
            ..Kept::default()
        }
    }

    pub(super) fn select(&mut self, queries: BTreeSet<Query>) {
        let services = queries.iter().filter_map(|query| match query {
            Query::Service { name, .. } => Some(name.as_bytes().to_ascii_lowercase()),
            _ => None,
        });
        self.services = services.collect();
        self.plain = Span::joined(queries.iter().filter_map(Query::span).collect());
        self.queries = queries;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queries.is_empty()
    }

    fn reads_names(&self) -> bool {
        self.queries.contains(&Query::Services)
    }

    pub(super) fn reads_services(&self) -> bool {
        !self.services.is_empty() || self.reads_names()
    }

    /// The spans to follow.
    pub(super) fn spans(&self) -> Vec<Span> {
        let mut spans = self.plain.clone();
        if self.reads_services() {
            spans.extend(self.prefixes.spans());
        }
        spans
    }

    pub(super) fn has_service_of(&self, key: &[u8]) -> bool {
        let parts = self.prefixes.locate(key);
        parts.is_some_and(|(name, _)| self.services.contains(&name.to_ascii_lowercase()))
    }

    /// Prepares for a load.
    pub(super) fn clear(&mut self) {
        self.values.clear();
        self.names.clear();
        self.bytes = 0;
        self.is_full = false;
        self.may_fit_now = false;
        self.version += 1;
    }

    /// Keeps what it needs of a page, and returns the keys of the selected services.
    pub(super) fn take_page(&mut self, page: &[KeyValue]) -> Vec<KeyValue> {
        for kv in page {
            self.set_value(&kv.key, Some(&kv.value));
            self.count_name(&kv.key, 1);
        }

        let selected = page.iter().filter(|kv| self.has_service_of(&kv.key));
        selected.cloned().collect()
    }

    /// The same for events.
    pub(super) fn take_events(&mut self, events: &[Event]) -> Vec<Event> {
        let mut selected = Vec::new();
        for event in events {
            let Some(kv) = &event.kv else { continue };
            let (value, added_keys) = match event.r#type() {
                EventType::Put => (Some(&kv.value[..]), i64::from(kv.version == 1)),
                EventType::Delete => (None, -1),
            };
            let was_full = self.is_full;
            let is_plain = self.set_value(&kv.key, value);
            self.count_name(&kv.key, added_keys);
            self.may_fit_now |= was_full && (is_plain || added_keys < 0);

            if self.has_service_of(&kv.key) {
                selected.push(event.clone());
            }
        }
        selected
    }

    /// Returns whether the key is a selected plain one.
    fn set_value(&mut self, key: &[u8], value: Option<&[u8]>) -> bool {
        if !self.plain.iter().any(|span| span.contains(key)) {
            return false;
        }

        self.version += 1;
        if let Some(old) = self.values.remove(key) {
            self.bytes -= ENTRY_BYTES + key.len() + old.len();
        }
        // Copies, because a slice would keep its whole message in memory.
        if let Some(value) = value
            && self.reserve(key.len() + value.len())
        {
            self.values
                .insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        }
        true
    }

    fn count_name(&mut self, key: &[u8], added_keys: i64) {
        if added_keys == 0 || !self.reads_names() {
            return;
        }
        let name = match self.prefixes.split(key) {
            Some(Ok((name, id))) if !id.ends_with(marker::SUFFIX) => name.to_ascii_lowercase(),
            _ => return,
        };

        let before = self.names.remove(&name).unwrap_or(0);
        let after = before.saturating_add_signed(added_keys);
        if before > 0 {
            self.bytes -= ENTRY_BYTES + name.len();
        }
        if after > 0 && self.reserve(name.len()) {
            self.names.insert(name, after);
        }
        self.version += u64::from(before == 0 || after == 0);
    }

    fn reserve(&mut self, bytes: usize) -> bool {
        let total = self.bytes + ENTRY_BYTES + bytes;
        if total > VALUE_BYTES_MAX {
            self.is_full = true;
            return false;
        }
        self.bytes = total;
        true
    }

    /// Hashes something that changes whenever the answers may have.
    pub(super) fn fingerprint(&self, directory: &Directory, hasher: &mut impl Hasher) {
        self.version.hash(hasher);
        self.readable.len().hash(hasher);
        for name in self.services.iter().flat_map(|name| str::from_utf8(name)) {
            let index = directory.service(name).map(|_| directory.index_of(name));
            index.hash(hasher);
        }
        if self.reads_names() {
            directory.services().for_each(|(name, _)| name.hash(hasher));
        }
    }

    pub(super) fn answers(&self, directory: &Directory) -> BTreeMap<Query, Answer> {
        let answer = |query: &Query| (query.clone(), self.answer(query, directory));
        self.queries.iter().map(answer).collect()
    }

    fn answer(&self, query: &Query, directory: &Directory) -> Answer {
        if !self.may_read(query) {
            return Answer::Denied;
        }
        match query {
            Query::Service { name, tag } => {
                let name = name.to_ascii_lowercase();
                Answer::Instances(targets(directory, &name, tag.as_deref()))
            }
            Query::Services => {
                // The directory adds those of v2, and those in their grace period.
                let mut names: BTreeSet<_> = directory.services().map(|(name, _)| name).collect();
                names.extend(self.names.keys().map(String::as_str));
                let names = names.into_iter().filter(|name| is_dns_name(name));
                Answer::Names(names.map(str::to_owned).collect())
            }
            Query::Key(key) => {
                let value = self.values.get(key.as_bytes());
                match value.map(|value| str::from_utf8(value)).transpose() {
                    Ok(value) => Answer::Value(value.map(str::to_owned)),
                    Err(_) => Answer::NotText(quoted(key)),
                }
            }
            Query::Keys(prefix) => self.values_below(prefix),
        }
    }

    fn values_below(&self, prefix: &str) -> Answer {
        let Span { start, end } = Span::below(prefix.as_bytes());
        let mut values = BTreeMap::new();
        for (key, value) in self.values.range(start..end) {
            match (str::from_utf8(&key[prefix.len()..]), str::from_utf8(value)) {
                (Ok(name), Ok(value)) => values.insert(name.to_owned(), value.to_owned()),
                _ => return Answer::NotText(quoted(key)),
            };
        }
        Answer::Values(values)
    }

    /// A denial must not look like an absence, for which a template may have a default. Like DNS, a
    /// service needs only one of its spellings to be readable.
    fn may_read(&self, query: &Query) -> bool {
        let overlaps = |wanted: &Span| {
            let mut readable = self.readable.iter();
            readable.any(|span| span.within(&wanted.start, &wanted.end).is_some())
        };
        let covers = |wanted: Span| {
            let mut readable = self.readable.iter();
            readable.any(|span| span.start <= wanted.start && wanted.end <= span.end)
        };

        match query {
            Query::Key(_) | Query::Keys(_) => query.span().is_some_and(covers),
            Query::Services => self.prefixes.spans().iter().any(overlaps),
            Query::Service { name, .. } => {
                let is_named = |span: &Span| {
                    let parts = self.prefixes.locate(&span.start);
                    parts.is_some_and(|(own, _)| own.eq_ignore_ascii_case(name.as_bytes()))
                };
                let folder = format!("{}/", name.to_ascii_lowercase());
                let prefixes = self.prefixes.spans().into_iter();
                let mut folders =
                    prefixes.map(|span| Span::below(&[&span.start, folder.as_bytes()].concat()));
                folders.any(|folder| overlaps(&folder)) || self.readable.iter().any(is_named)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(name: &str) -> Query {
        Query::Service {
            name: name.to_owned(),
            tag: None,
        }
    }

    fn kept(queries: &[Query]) -> Kept {
        let mut kept = Kept::new(Prefixes::default());
        kept.select(queries.iter().cloned().collect());
        kept.readable = Span::joined(kept.spans());
        kept
    }

    /// Version 0 is a deletion.
    fn event(key: &str, value: &[u8], version: i64) -> Event {
        let kv = KeyValue {
            key: key.to_owned().into(),
            value: value.to_vec().into(),
            version,
            ..KeyValue::default()
        };
        Event {
            r#type: (version == 0).into(),
            kv: Some(kv),
            prev_kv: None,
        }
    }

    fn answer(kept: &Kept, query: &Query) -> Answer {
        kept.answer(query, &Directory::new(Prefixes::default(), 0, 1 << 20))
    }

    #[test]
    fn other_services_cost_no_memory_and_are_no_change() {
        let mut kept = kept(&[service("Web")]);
        let keys = [
            "services/web2/1",
            "/services/WEB/1",
            "services/web/1@drained",
        ];
        let events = keys.map(|key| event(key, b"a:1", 1));

        assert_eq!(kept.take_events(&events), events[1..]);
        assert_eq!((kept.version, kept.bytes), (0, 0));
    }

    #[test]
    fn a_name_lasts_from_its_first_instance_to_its_last() {
        let mut kept = kept(&[Query::Services]);
        for (key, version, is_change, names) in [
            ("services/a/1", 1, true, "a"),
            ("services/a/1", 2, false, "a"),
            ("/services/A/2", 1, false, "a"),
            ("services/a/2@drained", 1, false, "a"),
            ("services/b;}/1", 1, true, "a"),
            ("services/a/1", 0, false, "a"),
            ("/services/A/2", 0, true, ""),
        ] {
            let before = kept.version;
            kept.take_events(&[event(key, b"a:1", version)]);

            let names = names.split_terminator(',').map(str::to_owned).collect();
            assert_eq!(answer(&kept, &Query::Services), Answer::Names(names));
            assert_eq!(kept.version != before, is_change, "{key}");
        }
    }

    #[test]
    fn a_denial_differs_from_an_absence() {
        let queries = [
            (Query::Key("/app/a".to_owned()), true),
            (Query::Key("/app/b".to_owned()), false),
            (Query::Keys("/app/".to_owned()), false),
            (service("web"), true),
            (service("db"), false),
            (Query::Services, true),
        ];
        let mut kept = kept(&queries.clone().map(|(query, _)| query));
        kept.readable = vec![Span::of_key(b"/app/a"), Span::below(b"services/Web/")];

        for (query, is_readable) in queries {
            let is_denied = answer(&kept, &query) == Answer::Denied;
            assert_eq!(is_denied, !is_readable, "{query}");
        }
    }

    #[test]
    fn values_beyond_the_limit_are_skipped_and_may_fit_after_a_change() {
        let mut kept = kept(&[Query::Keys("/app/".to_owned())]);
        let large = vec![b'x'; VALUE_BYTES_MAX / 2];
        kept.take_events(&[event("/app/a", &large, 1), event("/app/b", &large, 1)]);
        assert!(kept.is_full && !kept.may_fit_now && kept.bytes <= VALUE_BYTES_MAX);

        kept.take_events(&[event("/app/a", b"", 0)]);
        assert!(kept.may_fit_now && kept.bytes == 0);
    }
}
