//! Computes `HashKV`, byte for byte as etcd does, and walks over all rows of the key bucket.
//!
//! Rows are hashed in revision order. Versions made unreachable by a compaction are left out even
//! if a segment still has them, so the hash does not depend on how far their removal has come.
//! Source of the rules: upstream `server/storage/mvcc/hash.go`.

use std::ops::ControlFlow;

use bytes::Bytes;
use proto::error;
use storage::fault::Fault;
use storage::segments::{Record, Revision};

use super::compaction::Survivors;
use super::history::History;
use super::read::Reader;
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

/// A row of etcd's key bucket.
pub(crate) struct Row {
    pub revision: Revision,
    pub tombstone: bool,
    pub kv: Bytes,
}

impl Row {
    /// The row's key: main and sub revision, big endian, with an underscore between them. The key
    /// of a tombstone ends with a `t`.
    pub(crate) fn key(&self) -> ([u8; 18], usize) {
        let mut key = [0; 18];
        key[..17].copy_from_slice(&revision_key(self.revision));
        key[17] = b't';
        (key, if self.tombstone { 18 } else { 17 })
    }
}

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
        scan: impl FnOnce(i64, &mut dyn FnMut(&Row)) -> Result<(), Fault>,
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
        let hashed = Survivors::collect(self.index, |history| {
            history.hashed_at(self.old_versions, upto)
        });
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
        let kept = Survivors::collect(self.index, |history| {
            history.kept_at(self.old_versions, revision)
        });
        self.hash_rows(kept, |hash| self.each(revision, hash))
    }

    /// Hashes all rows that `scan` provides. Of the rows at or below the compacted revision, only
    /// those in `kept` count.
    fn hash_rows(
        &self,
        mut kept: Survivors,
        scan: impl FnOnce(&mut dyn FnMut(&Row)) -> Result<(), Fault>,
    ) -> Result<u32, Fault> {
        if kept.is_empty() {
            // With an empty set etcd skips no row: it hashes everything that its last compaction
            // has left.
            kept = Survivors::collect(self.index, |history| {
                history.kept_at(self.old_versions, self.compacted)
            });
        }
        let mut crc = crc32c::crc32c(b"key");
        scan(&mut |row| {
            let compacted = row.revision.main <= self.compacted;
            let skip = (compacted && !kept.contains(row.revision))
                || (row.tombstone && row.revision.main == self.compacted);
            if !skip {
                let (key, size) = row.key();
                crc = crc32c::crc32c_append(crc, &key[..size]);
                crc = crc32c::crc32c_append(crc, &row.kv);
            }
        })?;
        Ok(crc)
    }

    /// Passes all stored rows up to `upto` to `hash`.
    fn each(&self, upto: i64, hash: &mut dyn FnMut(&Row)) -> Result<(), Fault> {
        self.scan(upto, |row| {
            hash(&row);
            ControlFlow::Continue(())
        })
    }

    /// Passes every row that etcd's key bucket would hold to `visit`, in order, until `visit`
    /// breaks.
    pub(crate) fn rows(&self, visit: impl FnMut(Row) -> ControlFlow<()>) -> Result<(), Fault> {
        self.rows_from(Revision::default(), &mut self.survivors(), visit)
    }

    /// [`Reader::rows`], starting at `from`. `survivors` must not have been asked for a revision at
    /// or after `from`.
    pub(crate) fn rows_from(
        &self,
        from: Revision,
        survivors: &mut Survivors,
        mut visit: impl FnMut(Row) -> ControlFlow<()>,
    ) -> Result<(), Fault> {
        self.scan_from(from, self.revision, |row| {
            if row.revision.main <= self.compacted && !survivors.contains(row.revision) {
                return ControlFlow::Continue(());
            }
            visit(row)
        })
    }

    /// The revisions at or below the compacted one that are still part of the data.
    pub(crate) fn survivors(&self) -> Survivors {
        Survivors::collect(self.index, |history: &History| {
            history.kept_at(self.old_versions, self.compacted)
        })
    }

    fn scan(&self, upto: i64, visit: impl FnMut(Row) -> ControlFlow<()>) -> Result<(), Fault> {
        self.scan_from(Revision::default(), upto, visit)
    }

    fn scan_from(
        &self,
        from: Revision,
        upto: i64,
        mut visit: impl FnMut(Row) -> ControlFlow<()>,
    ) -> Result<(), Fault> {
        let end = Revision {
            main: upto.saturating_add(1),
            sub: 0,
        };
        self.segments.scan(
            from,
            end,
            |Record {
                 revision,
                 tombstone,
                 kv,
             }| {
                assert!(
                    (from..end).contains(&revision),
                    "{revision} is outside of the scan"
                );
                visit(Row {
                    revision,
                    tombstone,
                    kv,
                })
            },
        )
    }
}
