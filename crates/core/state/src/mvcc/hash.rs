//! Computes `HashKV`, byte for byte as etcd does, and walks over all rows of the key bucket.
//!
//! Rows are hashed in revision order. Versions made unreachable by a compaction are left out even
//! if a segment still has them, so the hash does not depend on how far their removal has come.
//! No value is read for a hash: the segments keep the sum of each record, and [`crc`] joins them.
//! Source of the rules: upstream `server/storage/mvcc/hash.go`.

use std::ops::ControlFlow;

use proto::error;
use storage::fault::Fault;
use storage::segments::{Record, RecordSet, Revision, Summary};

use super::crc;
use super::history::History;
use super::read::{Reader, missing_record};
use crate::outcome::{ReadError, reject};

/// The answer to `HashKV`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KvHash {
    /// CRC-32C.
    pub hash: u32,
    /// The last compacted revision when the hash was taken; -1 if there was none.
    pub compact_revision: i64,
    /// Rows up to this revision were hashed.
    pub hash_revision: i64,
    /// The store's current revision.
    pub current_revision: i64,
}

/// The key of a row in etcd's key bucket, and its length: main and sub revision, big endian, with an
/// underscore between them. The key of a tombstone ends with a `t`.
pub(crate) fn row_key(revision: Revision, tombstone: bool) -> ([u8; 18], usize) {
    let mut key = [b't'; 18];
    key[..17].copy_from_slice(&revision_key(revision));
    (key, if tombstone { 18 } else { 17 })
}

/// Takes the rows of a hash, which must have their sums.
pub(crate) type Hashing<'a> = dyn FnMut(Summary) + 'a;

/// A revision as etcd writes it into bucket keys and into `scheduledCompactRev`.
pub(crate) fn revision_key(revision: Revision) -> [u8; 17] {
    let mut key = [b'_'; 17];
    key[..8].copy_from_slice(&revision.main.to_be_bytes());
    key[9..].copy_from_slice(&revision.sub.to_be_bytes());
    key
}

impl Reader<'_> {
    /// Hashes all rows up to `revision`; 0 means the newest.
    pub(crate) fn hash_kv(&self, revision: i64) -> Result<KvHash, ReadError> {
        self.hash_kv_of(revision, |upto, hash| self.each(upto, hash))
    }

    /// Like [`Reader::hash_kv`], over rows that `scan` provides. `scan` must return all rows up to
    /// the revision it is given, in order.
    pub(crate) fn hash_kv_of(
        &self,
        revision: i64,
        scan: impl FnOnce(i64, &mut Hashing<'_>) -> Result<(), Fault>,
    ) -> Result<KvHash, ReadError> {
        if revision > 0 && revision < self.compacted {
            return reject(&error::COMPACTED);
        }
        if revision > self.revision {
            return reject(&error::FUTURE_REV);
        }
        let upto = if revision == 0 {
            self.revision
        } else {
            revision
        };
        let hashed = |history: &History| history.hashed_at(self.old_versions, upto);
        Ok(KvHash {
            hash: self.hash_rows(hashed, |hash| scan(upto, hash))?,
            compact_revision: self.compacted,
            hash_revision: upto,
            current_revision: self.revision,
        })
    }

    /// The hash that etcd takes during the compaction at `revision`. It covers everything that the
    /// previous compaction has left and all later changes up to `revision`, including versions that
    /// this compaction drops. `self` must be the key space as of the beginning of the compaction.
    pub(crate) fn hash_of_compaction(&self, revision: i64) -> Result<u32, Fault> {
        assert!(
            self.compacted < revision,
            "the dropped versions may be gone"
        );
        let kept = |history: &History| history.kept_at(self.old_versions, revision);
        self.hash_rows(kept, |hash| self.each(revision, hash))
    }

    /// Hashes all rows that `scan` provides. Of the rows at or below the compacted revision, only
    /// those that `kept` chooses count.
    fn hash_rows(
        &self,
        kept: impl Fn(&History) -> Option<Revision>,
        scan: impl FnOnce(&mut Hashing<'_>) -> Result<(), Fault>,
    ) -> Result<u32, Fault> {
        let is_any = std::cell::Cell::new(false);
        let mut kept = self.records_of(|history| kept(history).inspect(|_| is_any.set(true)));
        if !is_any.get() {
            // With an empty set etcd skips no row: it hashes everything that its last compaction
            // has left.
            kept = self.survivors();
        }
        let mut hash = crc32c::crc32c(b"key");
        scan(&mut |row| {
            let is_last_deletion = row.tombstone && row.revision.main == self.compacted;
            if self.is_among(&kept, row.revision) && !is_last_deletion {
                let (key, size) = row_key(row.revision, row.tombstone);
                let sum = row.sum.expect("a row of a hash has its sum");
                hash = crc::join(crc32c::crc32c_append(hash, &key[..size]), sum, row.kv_bytes);
            }
        })?;
        Ok(hash)
    }

    /// Passes the stored rows up to `upto` to `hash`. Files of the first format have no sums, so their
    /// records are read, unless they are dead.
    fn each(&self, upto: i64, hash: &mut Hashing<'_>) -> Result<(), Fault> {
        let mut survivors = None;
        for mut row in self.segments.summaries(after(upto)) {
            if row.sum.is_none() {
                if !self.is_among(
                    survivors.get_or_insert_with(|| self.survivors()),
                    row.revision,
                ) {
                    continue;
                }
                let record = self.segments.read(row.revision)?;
                let record = record.ok_or_else(|| missing_record(row.revision))?;
                row.sum = Some(crc32c::crc32c(&record.kv));
            }
            hash(row);
        }
        Ok(())
    }

    /// Passes every row that etcd's key bucket would hold to `visit`, in order and starting at `from`,
    /// until `visit` breaks. `survivors` is [`Reader::survivors`].
    pub(crate) fn rows_from(
        &self,
        from: Revision,
        survivors: &RecordSet,
        visit: impl FnMut(Record) -> ControlFlow<()>,
    ) -> Result<(), Fault> {
        let is_row = |revision| self.is_among(survivors, revision);
        self.segments
            .scan_where(from, after(self.revision), is_row, visit)
    }

    /// The same rows without their values. Reads no file.
    pub(crate) fn row_summaries(&self) -> impl Iterator<Item = Summary> {
        let survivors = self.survivors();
        let all = self.segments.summaries(after(self.revision));
        all.filter(move |row| self.is_among(&survivors, row.revision))
    }

    /// The records at or below the compacted revision that are still part of the data.
    pub(crate) fn survivors(&self) -> RecordSet {
        self.records_of(|history| history.kept_at(self.old_versions, self.compacted))
    }

    fn is_among(&self, survivors: &RecordSet, revision: Revision) -> bool {
        revision.main > self.compacted || survivors.contains(revision)
    }
}

/// The first change after a revision.
fn after(main: i64) -> Revision {
    Revision {
        main: main.saturating_add(1),
        sub: 0,
    }
}
