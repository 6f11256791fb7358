//! Keeps the plain keys that some queries need, within a limit. Pure.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proto::mvccpb::Event;
use proto::mvccpb::event::EventType;

use super::query::{Answer, Query};
use crate::layout::Span;
use crate::names::quoted;
use crate::update::Update;

/// The limit for the keys and their values together.
const VALUE_BYTES_MAX: usize = 16 << 20;
/// Estimate of the memory of an entry beside its own bytes.
const ENTRY_BYTES: usize = 96;

#[derive(Default)]
pub(super) struct Kept {
    queries: BTreeSet<Query>,
    /// The keys of the queries.
    pub spans: Vec<Span>,
    /// Those that the user may read.
    pub readable: Vec<Span>,
    /// The reason why the user may read none.
    pub refusal: Option<String>,
    values: BTreeMap<Bytes, Bytes>,
    bytes: usize,
    /// Whether something was skipped since the last load.
    is_full: bool,
    /// Whether something has changed after that.
    pub may_fit_now: bool,
    /// Grows whenever an answer may have changed.
    pub version: u64,
}

impl Kept {
    /// Returns whether other keys must be followed.
    pub(super) fn select(&mut self, queries: BTreeSet<Query>) -> bool {
        let spans = Span::joined(queries.iter().filter_map(Query::span).collect());
        self.queries = queries;
        if spans == self.spans {
            return false;
        }
        (self.spans, self.refusal) = (spans, None);
        true
    }

    pub(super) fn take(&mut self, update: Update<'_>) {
        match update {
            Update::Readable(spans) => {
                self.version += u64::from(self.refusal.take().is_some() || self.readable != spans);
                self.readable = spans.to_vec();
            }
            Update::Loading => self.clear(),
            Update::Page(_, page) => {
                (page.iter()).for_each(|kv| self.set_value(&kv.key, Some(&kv.value)));
            }
            Update::Events(events) => self.take_events(events),
            Update::Refused(why) => {
                self.version += u64::from(self.refusal.replace(why.to_owned()).is_none());
            }
            _ => {}
        }
    }

    fn clear(&mut self) {
        self.values.clear();
        self.bytes = 0;
        self.is_full = false;
        self.may_fit_now = false;
        self.version += 1;
    }

    fn take_events(&mut self, events: &[Event]) {
        for event in events {
            let Some(kv) = &event.kv else { continue };
            self.may_fit_now |= self.is_full;
            let is_put = event.r#type() == EventType::Put;
            self.set_value(&kv.key, is_put.then_some(&kv.value));
        }
    }

    fn set_value(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.version += 1;
        if let Some(old) = self.values.remove(key) {
            self.bytes -= ENTRY_BYTES + key.len() + old.len();
        }
        let Some(value) = value else { return };
        let total = self.bytes + ENTRY_BYTES + key.len() + value.len();
        if total > VALUE_BYTES_MAX {
            self.is_full = true;
            return;
        }
        self.bytes = total;
        // Copies, because a slice would keep its whole message in memory.
        (self.values).insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
    }

    pub(super) fn answers(&self) -> BTreeMap<Query, Answer> {
        let answer = |query: &Query| (query.clone(), self.answer(query));
        self.queries.iter().map(answer).collect()
    }

    fn answer(&self, query: &Query) -> Answer {
        // A denial must not look like an absence, for which a template may have a default.
        let is_readable = |wanted: Span| self.readable.iter().any(|span| span.covers(&wanted));
        match (query, &self.refusal) {
            (_, Some(why)) => Answer::Refused(why.clone()),
            _ if !query.span().is_some_and(is_readable) => Answer::Denied,
            _ if self.is_full => Answer::Unknown(format!(
                "the keys exceed {} MiB; read narrower prefixes",
                VALUE_BYTES_MAX >> 20
            )),
            (Query::Key(key), _) => {
                let value = self.values.get(key.as_bytes());
                match value.map(|value| str::from_utf8(value)).transpose() {
                    Ok(value) => Answer::Value(value.map(str::to_owned)),
                    Err(_) => Answer::NotText(quoted(key)),
                }
            }
            (Query::Keys(prefix), _) => self.values_below(prefix),
            (Query::Service { .. } | Query::Services, _) => Answer::Denied,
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
    use proto::mvccpb::KeyValue;

    fn kept(queries: &[Query]) -> Kept {
        let mut kept = Kept::default();
        kept.select(queries.iter().cloned().collect());
        kept.readable = kept.spans.clone();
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

    #[test]
    fn a_denial_differs_from_an_absence() {
        let queries = [
            (Query::Key("/app/a".to_owned()), true),
            (Query::Key("/app/b".to_owned()), false),
            (Query::Keys("/app/".to_owned()), false),
        ];
        let mut kept = kept(&queries.clone().map(|(query, _)| query));
        kept.readable = vec![Span::of_key(b"/app/a")];

        for (query, is_readable) in queries {
            let is_denied = kept.answer(&query) == Answer::Denied;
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
