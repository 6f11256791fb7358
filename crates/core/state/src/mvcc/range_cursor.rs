//! Reads the remainder of a large range in chunks while the response is being sent.
//!
//! In key order, the cursor stores only the next key. Other sort orders need a list with 16 bytes
//! per key-value pair.

use std::ops::ControlFlow;

use bytes::Bytes;
use prost::Message as _;
use proto::error;
use proto::etcdserverpb::RangeRequest;
use proto::etcdserverpb::range_request::SortTarget;
use storage::fault::Fault;
use storage::segments::Revision;

use super::deferred::KeySpaceSnapshot;
use super::history::Stamp;
use super::read::{Keys, Reader, limit_of, missing_record, passes};
use super::record;
use crate::outcome::{ReadError, reject};

/// Assumed size of a pair whose record has not been looked up yet.
const PAIR_BYTES: usize = 64;
/// Bytes of pairs that are measured at once.
const MEASURED_BYTES: usize = 256 << 10;

/// Position in a partly read range. [`crate::ReadView::read_on`] returns the next pairs.
#[derive(Clone, Debug, Default)]
pub struct RangeCursor {
    /// The next versions.
    listed: std::vec::IntoIter<Revision>,
    shape: Shape,
    /// The range behind them. It has at least one pair.
    rest: Option<Box<RangeRequest>>,
    /// Set for a range in the middle of an entry, which no view shows.
    pub(super) snapshot: Option<Box<KeySpaceSnapshot>>,
}

/// The fields of a stored pair that an answer has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Shape {
    #[default]
    Whole,
    WithoutValue,
    WithoutValueAndLease,
}

impl Shape {
    /// With `keys_only`, etcd 3.7 knows the lease only if it had to read the values.
    pub(super) fn of(request: &RangeRequest) -> Shape {
        match request.keys_only {
            false => Shape::Whole,
            true if request.sort_target == SortTarget::Value as i32 => Shape::WithoutValue,
            true => Shape::WithoutValueAndLease,
        }
    }

    /// Not for [`Shape::Whole`].
    fn cut(self, revision: Revision, kv: Bytes) -> Result<Bytes, Fault> {
        assert!(self != Shape::Whole);
        let mut kv = record::decode(revision, kv)?;
        kv.value.clear();
        if self == Shape::WithoutValueAndLease {
            kv.lease = 0;
        }
        Ok(kv.encode_to_vec().into())
    }
}

impl RangeCursor {
    pub(super) fn listed(stamps: &[Stamp], shape: Shape) -> RangeCursor {
        let listed: Vec<Revision> = stamps.iter().map(|stamp| stamp.revision()).collect();
        RangeCursor {
            listed: listed.into_iter(),
            shape,
            ..RangeCursor::default()
        }
    }

    /// Whether all pairs have been read.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.listed.len() == 0 && self.rest.is_none()
    }

    /// Whether it keeps an old index and old files, because no view shows its range.
    #[must_use]
    pub fn keeps_files(&self) -> bool {
        self.snapshot.is_some()
    }

    /// Bytes of memory that its list takes.
    #[must_use]
    pub fn list_bytes(&self) -> usize {
        size_of_val(self.listed.as_slice())
    }
}

impl Reader<'_> {
    /// Chooses the first versions of a range in key order, for about `bytes_max` of its answer. The
    /// pairs of a keys-only range are made of the index and go to `kvs`. Others are listed in
    /// `cursor`. Returns their number, and whether more keys pass the filters.
    pub(super) fn choose(
        &self,
        request: &RangeRequest,
        at: i64,
        bytes_max: usize,
        kvs: &mut Vec<Bytes>,
        cursor: &mut RangeCursor,
    ) -> (usize, bool) {
        assert!(cursor.is_empty(), "unread pairs would be lost");
        let keys = Keys::new(&request.key, &request.range_end);
        let limit = limit_of(request);
        let (mut listed, mut chosen, mut bytes) = (Vec::new(), 0, 0);
        let next = self.walk(keys, at, request.keys_only, |key, stamp| {
            if !passes(stamp, request) {
                return true;
            }
            if chosen == limit || bytes >= bytes_max {
                return false;
            }
            chosen += 1;
            bytes += PAIR_BYTES + key.len();
            if request.keys_only {
                let (created, version) = (stamp.created, stamp.version);
                kvs.push(record::encode_key_only(key, created, stamp.main(), version));
            } else {
                listed.push(stamp.revision());
            }
            true
        });
        let has_others = next.is_some();
        cursor.listed = listed.into_iter();
        cursor.rest = next.filter(|_| chosen < limit).map(|key| {
            Box::new(RangeRequest {
                key: key.into(),
                revision: at,
                limit: request.limit.saturating_sub(chosen as i64).max(0),
                ..request.clone()
            })
        });
        (chosen, has_others)
    }

    /// Reads the next pairs of a range: at least one, and about `bytes_max`.
    pub(crate) fn read_on(
        &self,
        cursor: &mut RangeCursor,
        bytes_max: usize,
    ) -> Result<Vec<Bytes>, ReadError> {
        let snapshot = cursor.snapshot.clone();
        let reader = snapshot.as_deref().map_or(*self, KeySpaceSnapshot::reader);
        let mut kvs = reader.choose_on(cursor, bytes_max)?;
        reader.read_listed(cursor, bytes_max, &mut kvs)?;
        Ok(kvs)
    }

    /// Calls `each` with the length of each unread pair.
    pub(crate) fn measure(
        &self,
        cursor: &RangeCursor,
        mut each: impl FnMut(usize),
    ) -> Result<(), ReadError> {
        let reader = cursor
            .snapshot
            .as_deref()
            .map_or(*self, KeySpaceSnapshot::reader);
        let mut cursor = cursor.clone();
        while !cursor.is_empty() {
            let mut kvs = reader.choose_on(&mut cursor, MEASURED_BYTES)?;
            if cursor.shape == Shape::Whole {
                for revision in cursor.listed.by_ref() {
                    // A missing record becomes an error when it is read.
                    each(reader.segments.kv_bytes(revision).unwrap_or(0));
                }
            } else {
                reader.read_listed(&mut cursor, MEASURED_BYTES, &mut kvs)?;
            }
            kvs.iter().for_each(|kv| each(kv.len()));
        }
        Ok(())
    }

    /// Calls [`Reader::choose`] for the rest of the range, if the list is empty.
    fn choose_on(
        &self,
        cursor: &mut RangeCursor,
        bytes_max: usize,
    ) -> Result<Vec<Bytes>, ReadError> {
        let mut kvs = Vec::new();
        if cursor.listed.len() == 0
            && let Some(rest) = cursor.rest.take()
        {
            let at = self.revision_for(rest.revision)?;
            self.choose(&rest, at, bytes_max.max(1), &mut kvs, cursor);
        }
        Ok(kvs)
    }

    /// Appends listed versions to `kvs`, until their records have `bytes_max`. Neighbours on disk
    /// are read together.
    pub(super) fn read_listed(
        &self,
        cursor: &mut RangeCursor,
        bytes_max: usize,
        kvs: &mut Vec<Bytes>,
    ) -> Result<(), ReadError> {
        let (revisions, before) = (cursor.listed.as_slice(), kvs.len());
        kvs.reserve_exact(revisions.len().min(1_000));
        let (mut bytes, mut missing) = (0, None);
        let pairs = before + revisions.len();
        self.segments.read_many(revisions, |at, record| {
            assert_eq!(
                at,
                kvs.len() - before,
                "records come in the order of the list"
            );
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
        for (kv, revision) in kvs[before..].iter_mut().zip(cursor.listed.by_ref()) {
            if cursor.shape != Shape::Whole {
                *kv = cursor.shape.cut(revision, kv.clone())?;
            }
        }
        assert_eq!(
            kvs.len() + cursor.listed.len(),
            pairs,
            "each pair is read once"
        );
        Ok(())
    }
}
