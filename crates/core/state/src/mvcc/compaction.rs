//! Compaction: makes old versions unreadable at once, and removes them from memory later, in small
//! steps.
//!
//! No request waits for a compaction. As soon as its entry is applied, reads below the compacted
//! revision are rejected, and hashes and snapshots leave out the unreachable versions, whether or
//! not they have been removed yet.
//!
//! The removal runs in slices between batches of entries ([`Store::tidy`]). It takes dead versions
//! from the front of the queue of old versions, removes deleted keys from the index, and marks the
//! records as dead in the segments on disk ([`storage::segments`]), whose next rewrite frees the
//! space. Its time is proportional to the dead versions; a million live keys cost nothing. Source
//! of the rules: upstream `server/storage/mvcc/kvstore.go`, `kvstore_compaction.go`.

use proto::error;
use storage::planted;
use storage::segments::{RecordSet, Revision};

use super::Store;
use super::compaction_hashes::CompactionSnapshot;
use super::history::History;
use super::read::Reader;
use super::tree::End;
use crate::outcome::Rejected;

impl Store {
    /// Makes everything below `revision` unreadable.
    pub(crate) fn compact(&mut self, revision: i64) -> Result<(), Rejected> {
        if revision <= self.compacted {
            return Err(Rejected(&error::COMPACTED));
        }
        if revision > self.revision {
            return Err(Rejected(&error::FUTURE_REV));
        }
        assert!(
            self.segments
                .last()
                .is_none_or(|last| last.main <= self.revision),
            "a transaction is not finished"
        );
        self.hashes.want(
            revision,
            CompactionSnapshot {
                index: self.index.clone(),
                old_versions: self.old_versions.clone(),
                segments: self.segments.view(),
                revision: self.revision,
                compacted: self.compacted,
            },
        );
        self.compacted = revision;
        Ok(())
    }

    /// Whether everything made unreachable by the compaction at `revision`, or by an earlier one,
    /// is removed from memory.
    pub(crate) fn is_tidy(&self, revision: i64) -> bool {
        self.old_versions.oldest_replaced_by(revision).is_none()
            && self.deletions.are_gone_below(revision)
    }

    /// Removes up to `budget` dead versions. Returns true if more are left.
    ///
    /// Older versions are marked dead before their tombstone. If a rewrite dropped the tombstone
    /// first, a restart would bring the key back.
    pub(crate) fn tidy(&mut self, budget: usize) -> bool {
        let mut left = budget;
        while left > 0
            && let Some(oldest) = self.old_versions.oldest_replaced_by(self.compacted)
        {
            let version = oldest.stamp;
            assert!(
                version.main() <= oldest.until,
                "a version is replaced before it is written"
            );
            self.old_versions.pop();
            // Skip tombstones here. They are on the list of deletions too, and the loop below marks
            // them dead.
            if !version.is_tombstone() {
                self.declare_dead(version.revision());
            }
            left -= 1;
        }
        let below = self.compacted;
        planted!(DeletionLostAtCompaction: below = self.compacted + 1);
        while left > 0
            && let Some(revision) = self.deletions.pop_below(below)
        {
            assert!(
                self.old_versions
                    .oldest_replaced_by(revision.main)
                    .is_none(),
                "tombstone {revision} dies before an older version"
            );
            self.declare_dead(revision);
            left -= 1;
        }
        self.deletions
            .forget(&mut self.index, &mut self.key_bytes, &mut left);
        let has_more = !self.is_tidy(self.compacted);
        assert!(left == 0 || !has_more, "the sweep is stuck");
        has_more
    }

    fn declare_dead(&mut self, revision: Revision) {
        let was_live = self.segments.mark_dead(revision);
        assert!(was_live, "revision {revision} dies twice, or has no record");
        self.removed += 1;
    }
}

impl Reader<'_> {
    /// One record of each key, chosen by `of`. Of the records at or below the compacted revision,
    /// hashes and snapshots take only such survivors.
    pub(crate) fn records_of(&self, of: impl Fn(&History) -> Option<Revision>) -> RecordSet {
        let mut records = RecordSet::new(self.segments.clone());
        let mut cursor = self.index.range(&[], End::Unbounded);
        while let Some(history) = cursor.next_value() {
            if let Some(revision) = of(history).filter(|revision| revision.main <= self.compacted) {
                let is_new = records.insert(revision);
                assert!(is_new, "revision {revision} has two keys, or no record");
            }
        }
        records
    }
}
