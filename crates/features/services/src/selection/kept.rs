//! Sorts the followed keys into those that the queries need and the rest. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash as _, Hasher};

use bytes::Bytes;
use proto::mvccpb::event::EventType;
use proto::mvccpb::{Event, KeyValue};

use super::query::{Answer, Query, targets};
use crate::directory::Directory;
use crate::layout::{Prefixes, Span};
use crate::marker;
use crate::names::{is_dns_name, quoted};
use crate::update::Update;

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
    /// The reason why the user may read none.
    pub refusal: Option<String>,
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

    /// Returns the selected services, in lowercase.
    pub(super) fn select(&mut self, queries: BTreeSet<Query>) -> BTreeSet<Vec<u8>> {
        let services = queries.iter().filter_map(|query| match query {
            Query::Service { name, .. } => Some(name.as_bytes().to_ascii_lowercase()),
            _ => None,
        });
        self.services = services.collect();
        self.plain = Span::joined(queries.iter().filter_map(Query::span).collect());
        self.queries = queries;
        self.refusal = None;
        self.services.clone()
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

    pub(super) fn take(&mut self, update: Update<'_>) {
        match update {
            Update::Readable(spans) => {
                self.refusal = None;
                self.readable = spans.to_vec();
            }
            Update::Loading => self.clear(),
            Update::Page(_, page) => self.take_page(page),
            Update::Events(events) => self.take_events(events),
            Update::Refused(why) => self.refusal = Some(why.to_owned()),
            _ => {}
        }
    }

    fn clear(&mut self) {
        self.values.clear();
        self.names.clear();
        self.bytes = 0;
        self.is_full = false;
        self.may_fit_now = false;
        self.version += 1;
    }

    fn take_page(&mut self, page: &[KeyValue]) {
        for kv in page {
            self.set_value(&kv.key, Some(&kv.value));
            self.count_name(&kv.key, 1);
        }
    }

    fn take_events(&mut self, events: &[Event]) {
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
        }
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
        self.refusal.hash(hasher);
        for name in self.services.iter().flat_map(|name| str::from_utf8(name)) {
            let index = directory
                .has_service(name)
                .then(|| directory.index_of(name));
            (index, directory.doubt(Some(name))).hash(hasher);
        }
        if self.reads_names() {
            directory.names().for_each(|name| name.hash(hasher));
            directory.doubt(None).hash(hasher);
        }
    }

    pub(super) fn answers(&self, directory: &Directory) -> BTreeMap<Query, Answer> {
        let answer = |query: &Query| (query.clone(), self.answer(query, directory));
        self.queries.iter().map(answer).collect()
    }

    fn answer(&self, query: &Query, directory: &Directory) -> Answer {
        // A denial must not look like an absence, for which a template may have a default.
        let is_readable = |wanted: Span| self.readable.iter().any(|span| span.covers(&wanted));
        if !query.span().is_none_or(is_readable) {
            return Answer::Denied;
        }
        match query {
            Query::Service { name, tag } => {
                let name = name.to_ascii_lowercase();
                targets(directory, &name, tag.as_deref())
                    .map_or_else(Answer::from, Answer::Instances)
            }
            Query::Services => {
                // The directory adds those of v2, and those in their grace period.
                let mut names: BTreeSet<_> = directory.names().collect();
                names.extend(self.names.keys().map(String::as_str));
                let names = names.into_iter().filter(|name| is_dns_name(name));
                let names = Vec::from_iter(names.map(str::to_owned));
                let doubt = directory.doubt(None).filter(|_| names.is_empty());
                doubt.map_or(Answer::Names(names), Answer::from)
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
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::Gap;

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
        let mut directory = Directory::new(Prefixes::default(), 0, 1 << 20);
        let gaps = Gap::denied(&Prefixes::default().spans(), &kept.readable);
        directory.set_gaps(|_| true, gaps);
        kept.answer(query, &directory)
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

        kept.take_events(&events);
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
            (service("half"), false),
            (Query::Services, false),
        ];
        let mut kept = kept(&queries.clone().map(|(query, _)| query));
        let folders = ["/services/web/", "services/web/", "services/half/"];
        kept.readable = folders.map(|folder| Span::below(folder.as_bytes())).into();
        kept.readable.push(Span::of_key(b"/app/a"));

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
