//! Finds the changes of a key or a prefix, for `quorate keys history` and the console.
//!
//! A [`Search`] keeps the newest changes that it is given, and knows which revisions no source has
//! covered yet. Read the backups first, because only their log has times and users. The cluster's
//! history then fills in, and the revisions that remain are reported as gaps, or as not searched.

mod report;
mod request;
mod sources;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use proto::etcdserverpb::RangeRequest;
use proto::mvccpb::KeyValue;

pub use report::{Attribution, Change, ChangeKind, Entry, KeyHistory, Version};
pub use request::Request;
pub use sources::{bytes_to_read, current_timeline};

/// Further changes of one revision are only counted.
const CHANGES_MAX: usize = 1_000;
/// Memory of an entry or a change, besides its keys and values.
const OVERHEAD_BYTES: usize = 512;

pub type Revisions = RangeInclusive<i64>;

/// The keys, the period and the size of a search.
#[derive(Clone, Debug)]
pub struct Query {
    /// Empty only as a prefix.
    pub key: Bytes,
    pub is_prefix: bool,
    /// The newest revision to include.
    pub revision: i64,
    /// Changes that are known to be older than this Unix time are left out.
    pub since_ms: u64,
    /// The number of revisions to keep; at least 1.
    pub limit: usize,
    /// The approximate memory for the result.
    pub bytes_max: usize,
}

impl Query {
    fn selects(&self, key: &[u8]) -> bool {
        // Clients cannot see the empty key, which a restore writes to raise the revision.
        self.key == key && !key.is_empty()
            || self.is_prefix && key.len() > self.key.len() && key.starts_with(&self.key)
    }

    /// Reads the selected keys at `revision`.
    #[must_use]
    pub fn range(&self, revision: i64) -> RangeRequest {
        let mut request = RangeRequest {
            key: self.key.clone().max(Bytes::from_static(&[0])),
            revision,
            ..RangeRequest::default()
        };
        if self.is_prefix {
            request.range_end = match self.key.iter().rposition(|byte| *byte < 0xff) {
                Some(last) => [&self.key[..last], &[self.key[last] + 1]].concat().into(),
                None => Bytes::from_static(&[0]),
            };
        }
        request
    }
}

/// A search in progress.
pub struct Search {
    query: Query,
    entries: BTreeMap<i64, Entry>,
    bytes: usize,
    /// The revisions that no source has covered, newest first.
    unknown: Vec<Revisions>,
    /// Revisions up to this one are older than [`Query::since_ms`].
    too_old: i64,
    /// Revisions up to this one no longer fit into the result.
    cut_off: i64,
    /// See [`Search::skip_after`].
    skipped_after: i64,
    /// See [`Search::set_current`].
    current: Option<KeyValue>,
    /// The timeline that was read, and whether the repository has others.
    timeline: Option<(u32, bool)>,
    warnings: Vec<String>,
}

impl Search {
    #[must_use]
    pub fn new(query: Query) -> Search {
        // The first write has revision 2.
        let all = 2..=query.revision;
        Search {
            query,
            entries: BTreeMap::new(),
            bytes: 0,
            unknown: vec![all],
            too_old: 1,
            cut_off: 1,
            skipped_after: i64::MAX,
            current: None,
            timeline: None,
            warnings: Vec::new(),
        }
    }

    #[must_use]
    pub fn query(&self) -> &Query {
        &self.query
    }

    fn oldest_wanted(&self) -> i64 {
        self.too_old.max(self.cut_off) + 1
    }

    /// The newest run of revisions in `range` that the result needs and no source has covered.
    #[must_use]
    pub fn missing(&self, range: Revisions) -> Option<Revisions> {
        let first = self.oldest_wanted().max(*range.start());
        self.unknown
            .iter()
            .map(|run| first.max(*run.start())..=*range.end().min(run.end()))
            .find(|run| !run.is_empty())
    }

    fn wants(&self, revision: i64) -> bool {
        self.missing(revision..=revision).is_some()
    }

    /// Declares that all changes in `range` have been added.
    pub fn cover(&mut self, range: Revisions) {
        if range.is_empty() {
            return;
        }

        let (first, last) = range.into_inner();
        let remainders = |run: &Revisions| {
            let newer = (last + 1).max(*run.start())..=*run.end();
            let older = *run.start()..=(first - 1).min(*run.end());
            [newer, older]
        };
        self.unknown = self.unknown.iter().flat_map(remainders).collect();
        self.unknown.retain(|run| !run.is_empty());
    }

    /// Declares that the cluster has all revisions after this one, so those that remain unknown are
    /// no gaps: they were not searched.
    pub fn skip_after(&mut self, compacted: i64) {
        self.skipped_after = compacted;
    }

    /// Whether another change in `revision` would be kept, rather than counted or ignored.
    #[must_use]
    pub fn has_room(&self, revision: i64) -> bool {
        // A complete source replaces what has survived a compaction.
        let entry = self.entries.get(&revision);
        let is_full = |entry: &Entry| entry.compacted == 0 && entry.is_full(self.query.bytes_max);
        self.wants(revision) && !entry.is_some_and(is_full)
    }

    /// Counts further events of `revision` that were not read. Returns false if it has none yet.
    pub fn omit(&mut self, revision: i64, count: u64) -> bool {
        let entry = self.entries.get_mut(&revision);
        let Some(entry) = entry.filter(|entry| entry.compacted == 0) else {
            return false;
        };
        if count > 0 {
            entry.omitted += count;
            entry.common_prefix.truncate(self.query.key.len());
        }
        true
    }

    /// Takes any selected key as the running cluster has it at `revision`. It serves as a check
    /// that the backups belong to that cluster.
    pub fn set_current(&mut self, pair: KeyValue, revision: i64) {
        self.cover_unchanged(&pair, revision);
        self.current = Some(pair);
    }

    /// A single key's modification revision proves that it has no later change.
    fn cover_unchanged(&mut self, pair: &KeyValue, revision: i64) {
        if !self.query.is_prefix {
            self.cover(pair.mod_revision + 1..=revision);
        }
    }

    /// Whether the sources so far cover the revision of the current key, but lack its value.
    fn contradicts_current(&self) -> bool {
        let Some(pair) = &self.current else {
            return false;
        };
        let revision = pair.mod_revision;
        let is_in_result = (self.oldest_wanted()..=self.query.revision).contains(&revision);

        let version = Some(Version::of(pair));
        let is_equal = |change: &Change| change.key == pair.key && change.new == version;
        let agrees = |entry: &Entry| entry.omitted > 0 || entry.changes.iter().any(is_equal);
        is_in_result && !self.wants(revision) && !self.entries.get(&revision).is_some_and(agrees)
    }

    /// Adds an event of a watch, in which a deleted key has version 0.
    pub fn add_event(&mut self, pair: &KeyValue, previous: Option<&KeyValue>) {
        self.add(pair, previous, 0);
    }

    /// Adds a version that the compaction at revision `compacted` has kept.
    pub fn add_survivor(&mut self, pair: &KeyValue, compacted: i64) {
        self.add(pair, None, compacted);
        self.cover_unchanged(pair, compacted);
    }

    fn add(&mut self, pair: &KeyValue, previous: Option<&KeyValue>, compacted: i64) {
        let revision = pair.mod_revision;
        if !self.query.selects(&pair.key) || !self.wants(revision) {
            return;
        }

        // Each compaction leaves less of a revision, so the source with the earliest one counts.
        let empty = || Entry::new(revision, &pair.key, compacted);
        let entry = self.entries.entry(revision).or_insert_with(empty);
        if compacted > entry.compacted {
            return;
        }
        if compacted < entry.compacted {
            self.bytes -= entry.bytes;
            *entry = empty();
        }

        let shared = entry.common_prefix.iter().zip(&pair.key);
        let shared = shared.take_while(|(one, other)| one == other).count();
        entry.common_prefix.truncate(shared);
        if entry.is_full(self.query.bytes_max) {
            entry.omitted += 1;
            return;
        }

        let values = pair.value.len() + previous.map_or(0, |pair| pair.value.len());
        let bytes = OVERHEAD_BYTES + 2 * pair.key.len() + values;
        entry.changes.push(Change::new(pair, previous));
        entry.bytes += bytes;
        self.bytes += bytes;
        self.trim();
    }

    /// Drops the oldest entries beyond the limits. The newest one always stays.
    fn trim(&mut self) {
        while self.entries.len() > 1
            && (self.entries.len() > self.query.limit || self.bytes > self.query.bytes_max)
            && let Some((revision, entry)) = self.entries.pop_first()
        {
            self.bytes -= entry.bytes;
            self.cut_off = revision;
        }
        if self.entries.len() == self.query.limit
            && let Some(oldest) = self.entries.keys().next()
        {
            self.cut_off = oldest - 1;
        }
    }

    /// Ends the search. `compacted` is the cluster's compacted revision, if the cluster was read.
    #[must_use]
    pub fn finish(mut self, compacted: Option<i64>) -> KeyHistory {
        // For a single key, a surviving version is all that its revision has.
        if !self.query.is_prefix {
            for revision in Vec::from_iter(self.entries.keys().copied()) {
                self.cover(revision..=revision);
            }
        }
        let missing_in = |first: i64, last: i64| {
            let part = |run: &Revisions| first.max(*run.start())..=last.min(*run.end());
            let parts = self.unknown.iter().map(part);
            parts.filter_map(|run| self.missing(run)).collect()
        };
        let gaps = missing_in(0, self.skipped_after);
        let not_searched = missing_in(self.skipped_after.saturating_add(1), i64::MAX);

        let recent = self.entries.split_off(&(self.too_old + 1));
        KeyHistory {
            revision: self.query.revision,
            entries: recent.into_values().rev().collect(),
            gaps,
            not_searched,
            next_revision: (self.cut_off > self.too_old).then_some(self.cut_off),
            warnings: self.warnings,
            compacted,
            timeline: self.timeline,
        }
    }
}
