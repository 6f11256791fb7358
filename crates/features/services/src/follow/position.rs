//! The point from which a watch can resume, with the evidence that the cluster still has the same
//! history. Pure.
//!
//! A restore or a volume rollback can keep the cluster's ID and reach the old revision again. But it
//! changes the number of keys, or which keys were written or deleted last.
//!
//! An agent's journal stores a position as JSON, so the names of the fields are part of its format.

use std::collections::BTreeSet;

use bytes::Bytes;
use proto::mvccpb::event::EventType;
use proto::mvccpb::{Event, KeyValue};
use serde::{Deserialize, Serialize};

use crate::layout::Span;

/// The newest keys that are remembered, unless the last revision alone has more.
const RECENT: usize = 8;
const RECENT_MAX: usize = 256;
/// A longer key is not remembered after its deletion.
const DELETED_BYTES_MAX: usize = 512;

/// The state of each watched span.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    pub(super) parts: Vec<Part>,
    /// The members that have delivered some of the keys.
    pub(super) members: BTreeSet<u64>,
    /// The Unix time at which all keys are read again. `None`: the watch was never resumed.
    pub(super) reload_ms: Option<u64>,
}

/// One span. Watchers advance independently, so each has its own revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Part {
    pub span: Span,
    pub revision: i64,
    pub keys: i64,
    /// Whether some events of the next revision are applied, and others are still to come.
    pub is_mid_revision: bool,
    /// `recent` has exactly the keys that were last written at or after this revision.
    pub recent_from: i64,
    recent: Vec<Stamp>,
    /// The key and the revision of the last event, if that was a deletion.
    pub deleted: Option<(Bytes, i64)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Stamp {
    revision: i64,
    key_sum: u32,
    value_sum: u32,
    lease: i64,
}

impl Stamp {
    fn of(kv: &KeyValue) -> Stamp {
        Stamp {
            revision: kv.mod_revision,
            key_sum: crc32c::crc32c(&kv.key),
            value_sum: crc32c::crc32c(&kv.value),
            lease: kv.lease,
        }
    }
}

impl Position {
    /// A position before the first page of a load.
    pub(super) fn new(spans: &[Span]) -> Position {
        let part = |span: &Span| Part {
            span: span.clone(),
            revision: 0,
            keys: 0,
            is_mid_revision: false,
            recent_from: 1,
            recent: Vec::new(),
            deleted: None,
        };
        Position {
            parts: spans.iter().map(part).collect(),
            members: BTreeSet::new(),
            reload_ms: None,
        }
    }

    /// The revision up to which all spans are complete.
    pub(super) fn revision(&self) -> i64 {
        let revisions = self.parts.iter().map(|part| part.revision);
        revisions.min().unwrap_or(0)
    }

    pub(super) fn keys(&self) -> i64 {
        self.parts.iter().map(|part| part.keys).sum()
    }

    pub(crate) fn covers(&self, spans: &[Span]) -> bool {
        self.parts.iter().map(|part| &part.span).eq(spans)
    }

    /// Whether a later process can continue here.
    pub(crate) fn is_whole(&self) -> bool {
        self.parts.iter().all(|part| !part.is_mid_revision)
    }

    /// The position of the keys before `end`.
    pub(super) fn before(&self, end: &Bytes) -> Position {
        let mut position = self.clone();
        position.parts.retain_mut(|part| {
            part.span.end = part.span.end.clone().min(end.clone());
            part.span.start < part.span.end
        });
        position
    }

    pub(super) fn add_page(&mut self, span: &Span, page: &[KeyValue]) {
        let mut parts = self.parts.iter_mut();
        if let Some(part) = parts.find(|part| part.span.contains(&span.start)) {
            part.keys += page.len() as i64;
            page.iter().for_each(|kv| part.remember(kv));
        }
    }

    /// Notes that nothing is missing up to `revision`.
    pub(super) fn advance_to(&mut self, revision: i64) {
        for part in &mut self.parts {
            part.revision = part.revision.max(revision);
        }
    }
}

impl Part {
    /// Drops the events that it has seen, and applies the others. `is_fragment`: the last revision
    /// continues in the next response.
    pub(super) fn apply(&mut self, events: &mut Vec<Event>, is_fragment: bool) {
        let is_new = |kv: &KeyValue| kv.mod_revision > self.revision;
        events.retain(|event| event.kv.as_ref().is_some_and(is_new));

        for event in events.iter() {
            let Some(kv) = &event.kv else { continue };
            let key_sum = crc32c::crc32c(&kv.key);
            self.recent.retain(|stamp| stamp.key_sum != key_sum);
            match event.r#type() {
                EventType::Put => {
                    self.keys += i64::from(kv.version == 1);
                    self.remember(kv);
                }
                EventType::Delete => self.keys -= 1,
            }
        }
        if let Some(event) = events.last()
            && let Some(last) = &event.kv
        {
            let is_deleted = event.r#type() == EventType::Delete;
            self.deleted = (is_deleted && last.key.len() <= DELETED_BYTES_MAX)
                .then(|| (Bytes::copy_from_slice(&last.key), last.mod_revision));
            self.revision = last.mod_revision - i64::from(is_fragment);
            self.is_mid_revision = is_fragment;
        }
    }

    fn remember(&mut self, kv: &KeyValue) {
        if kv.mod_revision < self.recent_from {
            return;
        }
        let stamp = Stamp::of(kv);
        let at = self.recent.partition_point(|other| *other < stamp);
        self.recent.insert(at, stamp);

        while let [oldest, .., newest] = self.recent[..]
            && self.recent.len() > RECENT
            && (oldest.revision < newest.revision || self.recent.len() > RECENT_MAX)
        {
            self.recent_from = oldest.revision + 1;
            self.recent.retain(|stamp| stamp.revision > oldest.revision);
        }
    }

    /// Enough keys for [`Part::matches`].
    pub(super) fn evidence_limit(&self) -> i64 {
        self.recent.len() as i64 + 1
    }

    /// Whether the cluster had the same keys at this part's revision. `recent` are those that it
    /// reports as written since `recent_from`.
    pub(super) fn matches(&self, keys: i64, recent: &[KeyValue]) -> bool {
        let mut stamps: Vec<_> = recent.iter().map(Stamp::of).collect();
        stamps.sort();
        keys == self.keys && stamps == self.recent
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand_chacha::ChaCha8Rng;
    use rand_chacha::rand_core::{Rng as _, SeedableRng as _};

    use super::*;

    #[derive(Clone, Default)]
    struct Store {
        revision: i64,
        keys: BTreeMap<u32, KeyValue>,
    }

    impl Store {
        /// Writes or deletes up to twenty keys in one revision.
        fn change(&mut self, rng: &mut ChaCha8Rng, may_delete: bool) -> Vec<Event> {
            self.revision += 1;
            let first = rng.next_u32() % 40;
            let count = [1, 1, 3, 20][rng.next_u32() as usize % 4];
            let mut events = Vec::new();
            for number in first..first + count {
                let old = self.keys.remove(&number);
                let kv = KeyValue {
                    key: format!("s/{number}").into(),
                    value: rng.next_u32().to_string().into(),
                    mod_revision: self.revision,
                    version: old.as_ref().map_or(1, |old| old.version + 1),
                    ..KeyValue::default()
                };
                let mut event = Event {
                    kv: Some(kv.clone()),
                    ..Event::default()
                };
                if may_delete && old.is_some() && rng.next_u32().is_multiple_of(3) {
                    event.set_type(EventType::Delete);
                } else {
                    self.keys.insert(number, kv);
                }
                events.push(event);
            }
            events
        }

        fn confirms(&self, part: &Part) -> bool {
            let is_recent = |kv: &&KeyValue| kv.mod_revision >= part.recent_from;
            let recent = self.keys.values().filter(is_recent).cloned();
            let recent: Vec<_> = recent.take(part.evidence_limit() as usize).collect();
            part.matches(self.keys.len() as i64, &recent)
        }
    }

    #[test]
    fn the_evidence_accepts_the_same_history_and_rejects_a_diverged_one() {
        for seed in 0..200 {
            let rng = &mut ChaCha8Rng::seed_from_u64(seed);
            let mut store = Store::default();
            for _ in 0..seed % 30 {
                store.change(rng, true);
            }
            let span = Span::below(b"s/");
            let mut position = Position::new(std::slice::from_ref(&span));
            position.add_page(&span, &Vec::from_iter(store.keys.values().cloned()));
            position.advance_to(store.revision);
            let part = &mut position.parts[0];

            for _ in 0..50 {
                assert!(store.confirms(part), "seed {seed}");
                let mut events = store.change(rng, true);
                part.apply(&mut events.clone(), false);
                part.apply(&mut events, false);
                assert!(events.is_empty(), "seed {seed}: events are applied once");
            }

            let mut restored = store.clone();
            part.apply(&mut store.change(rng, false), false);
            assert!(!restored.confirms(part), "seed {seed}: a write is lost");
            restored.change(rng, false);
            assert!(!restored.confirms(part), "seed {seed}: another write");
        }
    }
}
