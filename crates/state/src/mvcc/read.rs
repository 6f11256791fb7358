//! Answers ranges over the key space at one revision.
//!
//! The index alone decides which versions a range returns: filters, order and limit need only
//! revisions and version numbers, which it has. Then only the values to be returned are read. The
//! exception is sorting by value, which reads all of them. Source of the rules: upstream
//! `server/etcdserver/txn/range.go`, `server/storage/mvcc/kvstore_txn.go`.

use std::ops::ControlFlow;

use bytes::Bytes;
use prost::Message;
use proto::error;
use proto::etcdserverpb::RangeRequest;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::mvccpb::KeyValue;
use storage::fault::{Fault, FaultKind};
use storage::planted;
use storage::segments::{Revision, SegmentsView};

use super::history::{History, Stamp};
use super::old_versions::Queue;
use super::record;
use super::tree::{End, Tree};
use crate::outcome::{ReadError, reject};

/// The result of a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeResult {
    /// The store's revision when the range ran, for the response header. Not the revision that the
    /// request asked for.
    pub revision: i64,
    /// Each an encoded `mvccpb.KeyValue`.
    pub kvs: Vec<Bytes>,
    /// Whether the limit cut off some keys.
    pub more: bool,
    /// Number of keys in the range, regardless of limit and filters.
    pub count: i64,
}

/// The last pairs of a large range, which have not been read yet. [`crate::ReadView::read_on`] reads
/// them.
#[derive(Debug, Default)]
pub struct Unread {
    revisions: std::vec::IntoIter<Revision>,
}

impl Unread {
    /// Number of pairs that have not been read.
    #[must_use]
    pub fn len(&self) -> usize {
        self.revisions.len()
    }

    /// Whether all pairs have been read.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.revisions.as_slice().is_empty()
    }

    pub(crate) fn lengths(&self, segments: &SegmentsView) -> impl Iterator<Item = usize> {
        let revisions = self.revisions.as_slice().iter();
        // A missing record becomes an error when it is read.
        revisions.map(|&revision| segments.kv_bytes(revision).unwrap_or(0))
    }
}

/// The keys of a request: a single one or a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Keys<'a> {
    One(&'a [u8]),
    Range(&'a [u8], End<'a>),
}

impl<'a> Keys<'a> {
    /// Parses etcd's convention: an empty end means a single key, and the end `\0` means "to the
    /// last key".
    pub(crate) fn new(key: &'a [u8], range_end: &'a [u8]) -> Keys<'a> {
        match range_end {
            [] => Keys::One(key),
            [0] => Keys::Range(key, End::Unbounded),
            end => Keys::Range(key, End::Key(end)),
        }
    }

    pub(crate) fn contain(&self, key: &[u8]) -> bool {
        match *self {
            Keys::One(one) => one == key,
            Keys::Range(from, End::Key(end)) => from <= key && key < end,
            Keys::Range(from, End::Unbounded) => from <= key,
        }
    }
}

/// The key space as seen by a read. The index must not have versions newer than `revision`.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a> {
    pub index: &'a Tree<History>,
    pub old_versions: &'a Queue,
    pub segments: &'a SegmentsView,
    /// The newest revision.
    pub revision: i64,
    /// Reads below this revision are rejected; -1 before the first compaction.
    pub compacted: i64,
}

/// A version chosen by a range. The key is stored only if it will be needed.
struct Pick {
    stamp: Stamp,
    key: Vec<u8>,
}

impl Reader<'_> {
    /// Answers a range request. The caller has checked that the sort target is valid.
    pub(crate) fn range(&self, request: &RangeRequest) -> Result<RangeResult, ReadError> {
        let (result, unread) = self.range_head(request, usize::MAX)?;
        assert!(unread.is_empty(), "no range has so many bytes");
        Ok(result)
    }

    /// Like [`Reader::range`], but stops reading when the pairs have `bytes_max`.
    pub(crate) fn range_head(
        &self,
        request: &RangeRequest,
        bytes_max: usize,
    ) -> Result<(RangeResult, Unread), ReadError> {
        let at = self.revision_for(request.revision)?;
        let Ok(target) = SortTarget::try_from(request.sort_target) else {
            return reject(&error::INVALID_SORT_OPTION);
        };
        let keys = Keys::new(&request.key, &request.range_end);
        if request.count_only {
            let result = RangeResult {
                revision: self.revision,
                kvs: Vec::new(),
                more: false,
                count: self.count(keys, at),
            };
            return Ok((result, Unread::default()));
        }
        let mut picks = self.pick(keys, at, request);
        if target == SortTarget::Value {
            let result = self.range_by_value(&picks, keys, at, request)?;
            return Ok((result, Unread::default()));
        }
        sort(&mut picks, target, request.sort_order);
        let more = cut(&mut picks, request.limit);
        let count = if more || has_filters(request) {
            self.count(keys, at)
        } else {
            picks.len() as i64
        };
        let (kvs, unread) = if request.keys_only {
            (from_index(&picks), Unread::default())
        } else {
            let revisions = picks.iter().map(|pick| pick.stamp.revision());
            let mut unread = Unread {
                revisions: revisions.collect::<Vec<_>>().into_iter(),
            };
            match bytes_max {
                0 => (Vec::new(), unread),
                _ => (self.read_on(&mut unread, bytes_max)?, unread),
            }
        };
        let result = RangeResult {
            revision: self.revision,
            kvs,
            more,
            count,
        };
        Ok((result, unread))
    }

    /// Reads the next pairs of a range, until they have `bytes_max`. At least one. Neighbours on disk
    /// are read together.
    pub(crate) fn read_on(
        &self,
        unread: &mut Unread,
        bytes_max: usize,
    ) -> Result<Vec<Bytes>, ReadError> {
        let revisions = unread.revisions.as_slice();
        let mut kvs = Vec::with_capacity(revisions.len().min(1_000));
        let (mut bytes, mut missing) = (0, None);
        self.segments.read_many(revisions, |at, record| {
            let Some(record) = record else {
                missing = Some(revisions[at]);
                return ControlFlow::Break(());
            };
            bytes += record.kv.len();
            kvs.push(record.kv);
            if bytes < bytes_max {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
        if let Some(revision) = missing {
            // A view that is newer than the range may lack old versions.
            if revision.main < self.compacted {
                return reject(&error::COMPACTED);
            }
            return Err(missing_record(revision).into());
        }
        unread.revisions.by_ref().take(kvs.len()).for_each(drop);
        Ok(kvs)
    }

    /// The encoded version of `key` at revision `at`, which must be readable.
    pub(crate) fn get(&self, key: &[u8], at: i64) -> Result<Option<Bytes>, Fault> {
        match self
            .index
            .get(key)
            .and_then(|history| history.live_at(self.old_versions, at))
        {
            Some(stamp) => self.record(stamp.revision()).map(Some),
            None => Ok(None),
        }
    }

    /// Number of keys at revision `at`. O(log n) for the current revision; for an older one, walks
    /// over the range.
    pub(crate) fn count(&self, keys: Keys<'_>, at: i64) -> i64 {
        match keys {
            Keys::One(key) => i64::from(
                self.index
                    .get(key)
                    .is_some_and(|history| history.live_at(self.old_versions, at).is_some()),
            ),
            Keys::Range(from, end) if at >= self.revision => {
                self.index.weight_range(from, end) as i64
            }
            Keys::Range(from, end) => {
                let mut cursor = self.index.range(from, end);
                let mut count = 0;
                while let Some(history) = cursor.next_value() {
                    count += i64::from(history.live_at(self.old_versions, at).is_some());
                }
                count
            }
        }
    }

    /// Calls `visit` with each key and its version at `at`, in key order, until `visit` returns
    /// `false`. Keys of a range are empty unless `with_keys`: assembling them takes most of the time.
    pub(crate) fn walk(
        &self,
        keys: Keys<'_>,
        at: i64,
        with_keys: bool,
        mut visit: impl FnMut(&[u8], &Stamp) -> bool,
    ) {
        match keys {
            Keys::One(key) => {
                if let Some(stamp) = self
                    .index
                    .get(key)
                    .and_then(|history| history.live_at(self.old_versions, at))
                {
                    visit(key, &stamp);
                }
            }
            Keys::Range(from, end) => {
                let mut cursor = self.index.range(from, end);
                while let Some(history) = cursor.next_value() {
                    if let Some(stamp) = history.live_at(self.old_versions, at)
                        && !visit(if with_keys { cursor.key() } else { &[] }, &stamp)
                    {
                        return;
                    }
                }
            }
        }
    }

    /// Reads the stored bytes of a version that is in the index.
    pub(crate) fn record(&self, revision: Revision) -> Result<Bytes, Fault> {
        match self.segments.read(revision)? {
            Some(record) => Ok(record.kv),
            None => Err(missing_record(revision)),
        }
    }

    /// Reads and decodes a version.
    pub(crate) fn key_value(&self, stamp: &Stamp) -> Result<KeyValue, Fault> {
        record::decode(stamp.revision(), self.record(stamp.revision())?)
    }

    /// The revision to read for a request: if it asks for 0 or less, the newest.
    pub(crate) fn revision_for(&self, revision: i64) -> Result<i64, ReadError> {
        let compacted = self.compacted;
        planted!(CompactedRevisionIsRead: compacted = 0);
        match revision {
            revision if revision > self.revision => reject(&error::FUTURE_REV),
            revision if revision <= 0 => Ok(self.revision),
            revision if revision < compacted => reject(&error::COMPACTED),
            revision => Ok(revision),
        }
    }

    /// The versions that pass the filters, in key order. If the limit applies before sorting, stops
    /// at one more than the limit.
    ///
    /// The limit applies first if the request has no sort order, even with a sort target: like
    /// etcd, the answer then sorts only the first few keys.
    fn pick(&self, keys: Keys<'_>, at: i64, request: &RangeRequest) -> Vec<Pick> {
        let by_key = is_key_order(request);
        let limit_first =
            by_key || (request.sort_order == SortOrder::None as i32 && !has_filters(request));
        let most = match usize::try_from(request.limit) {
            Ok(limit) if limit > 0 && limit_first => limit.saturating_add(1),
            _ => usize::MAX,
        };
        let wants_key = request.keys_only;
        let mut picks = Vec::new();
        self.walk(keys, at, wants_key, |key, stamp| {
            if passes(stamp, request) {
                let key = if wants_key { key.to_vec() } else { Vec::new() };
                picks.push(Pick { stamp: *stamp, key });
            }
            picks.len() < most
        });
        picks
    }

    /// Answers a range sorted by value. This must read all values.
    fn range_by_value(
        &self,
        picks: &[Pick],
        keys: Keys<'_>,
        at: i64,
        request: &RangeRequest,
    ) -> Result<RangeResult, ReadError> {
        let mut kvs = picks
            .iter()
            .map(|pick| self.key_value(&pick.stamp))
            .collect::<Result<Vec<_>, _>>()?;
        match SortOrder::try_from(request.sort_order) {
            Ok(SortOrder::Descend) => kvs.sort_by(|a, b| b.value.cmp(&a.value)),
            Ok(_) => kvs.sort_by(|a, b| a.value.cmp(&b.value)),
            Err(_) => {}
        }
        let more = cut(&mut kvs, request.limit);
        let encode = |mut kv: KeyValue| {
            if request.keys_only {
                kv.value = Bytes::new();
            }
            Bytes::from(kv.encode_to_vec())
        };
        let kvs = kvs.into_iter().map(encode).collect();
        Ok(RangeResult {
            revision: self.revision,
            kvs,
            more,
            count: self.count(keys, at),
        })
    }
}

/// Builds the answer to a keys-only range from the index, without reading values. The lease is left
/// out too, as in 3.7.
fn from_index(picks: &[Pick]) -> Vec<Bytes> {
    let encode = |Pick { stamp, key }: &Pick| {
        record::encode_key_only(key, stamp.created, stamp.main(), stamp.version)
    };
    picks.iter().map(encode).collect()
}

fn missing_record(revision: Revision) -> Fault {
    let Revision { main, sub } = revision;
    Fault::new(
        FaultKind::Gap,
        format!(
            "revision {main}.{sub} is in the key index, but no segment holds it; the member cannot go on. \
             Remove it from the cluster and add it again, or restore from a snapshot."
        ),
    )
}

/// Whether the answer is in ascending order of keys. With a sort target other than the key, etcd
/// sorts in ascending order even if the request has no order.
fn is_key_order(request: &RangeRequest) -> bool {
    let by_key = request.sort_target == SortTarget::Key as i32;
    by_key
        && (request.sort_order == SortOrder::None as i32
            || request.sort_order == SortOrder::Ascend as i32)
}

/// Whether a range looks at no more keys than its limit. Filters and other orders may need all.
#[must_use]
pub fn stops_at_limit(request: &RangeRequest) -> bool {
    request.limit > 0 && is_key_order(request) && !has_filters(request)
}

/// Whether any of the four revision filters is set.
pub(crate) fn has_filters(request: &RangeRequest) -> bool {
    request.min_mod_revision != 0
        || request.max_mod_revision != 0
        || request.min_create_revision != 0
        || request.max_create_revision != 0
}

/// Checks the four revision filters. Bounds are inclusive; a bound of 0 means no bound.
fn passes(stamp: &Stamp, request: &RangeRequest) -> bool {
    let (modified, created) = (stamp.main(), stamp.created);
    (request.max_mod_revision == 0 || modified <= request.max_mod_revision)
        && (request.min_mod_revision == 0 || modified >= request.min_mod_revision)
        && (request.max_create_revision == 0 || created <= request.max_create_revision)
        && (request.min_create_revision == 0 || created >= request.min_create_revision)
}

/// Sorts the versions. An invalid order sorts nothing, as in etcd before 3.6, which accepted it.
fn sort(picks: &mut [Pick], target: SortTarget, order: i32) {
    let Ok(order) = SortOrder::try_from(order) else {
        return;
    };
    let field = |pick: &Pick| match target {
        SortTarget::Version => pick.stamp.version,
        SortTarget::Create => pick.stamp.created,
        SortTarget::Mod => pick.stamp.main(),
        // Keys are sorted already; `range_by_value` sorts values.
        SortTarget::Key | SortTarget::Value => 0,
    };
    match (target, order) {
        (SortTarget::Key, SortOrder::Descend) => picks.reverse(),
        (SortTarget::Key, _) => {}
        (_, SortOrder::Descend) => picks.sort_by_key(|pick| std::cmp::Reverse(field(pick))),
        (_, SortOrder::None | SortOrder::Ascend) => picks.sort_by_key(field),
    }
}

/// Cuts the list to the limit. Returns true if it was longer.
fn cut<T>(found: &mut Vec<T>, limit: i64) -> bool {
    match usize::try_from(limit) {
        Ok(limit) if limit > 0 && found.len() > limit => {
            found.truncate(limit);
            true
        }
        _ => false,
    }
}
