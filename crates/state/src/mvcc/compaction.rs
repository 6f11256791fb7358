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
use storage::segments::Revision;

use super::Store;
use super::compaction_hashes::Moment;
use super::history::History;
use super::tree::{Change, End, Tree};
use crate::outcome::Rejected;

/// A deletion whose tombstone is not removed yet.
pub(crate) struct Deletion {
    pub revision: Revision,
    pub key: Box<[u8]>,
}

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
            Moment {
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
        let dead = |deletion: &Deletion| deletion.revision.main < revision;
        self.old_versions.oldest_replaced_by(revision).is_none()
            && !self.deletions.front().is_some_and(dead)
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
        while left > 0 && self.dead_deletion().is_some() {
            let Deletion { revision, key } = self
                .deletions
                .pop_front()
                .expect("there is a dead deletion");
            assert!(
                self.old_versions
                    .oldest_replaced_by(revision.main)
                    .is_none(),
                "tombstone {revision} dies before an older version"
            );
            assert!(
                self.deletions
                    .front()
                    .is_none_or(|next| revision < next.revision),
                "deletions are in order"
            );
            self.declare_dead(revision);
            self.forget(&key, revision);
            left -= 1;
        }
        assert!(
            self.index.len() - self.index.weight() <= self.deletions.len() as u64,
            "a deleted key would stay in the index for ever"
        );
        let has_more = !self.is_tidy(self.compacted);
        assert!(left == 0 || !has_more, "the sweep is stuck");
        has_more
    }

    /// The oldest deletion, if it is below the compacted revision.
    fn dead_deletion(&self) -> Option<&Deletion> {
        let below = self.compacted;
        planted!(DeletionLostAtCompaction: below = self.compacted + 1);
        self.deletions
            .front()
            .filter(|deletion| deletion.revision.main < below)
    }

    fn declare_dead(&mut self, revision: Revision) {
        let was_live = self.segments.mark_dead(revision);
        assert!(was_live, "revision {revision} dies twice, or has no record");
        self.removed += 1;
    }

    /// Removes a key from the index if its newest version is the deletion at `revision`. A key that
    /// was put again stays.
    fn forget(&mut self, key: &[u8], revision: Revision) {
        let newest = self
            .index
            .get(key)
            .expect("a key stays until its last deletion dies")
            .newest();
        assert!(
            newest.revision() >= revision,
            "the index lacks deletion {revision}"
        );
        if newest.revision() == revision {
            assert!(newest.is_tombstone(), "a live key is forgotten");
            self.index.alter(key, |_| Change::Remove);
        }
    }
}

/// The revisions at or below the compacted one that are still part of the data, sorted. Hashes and
/// snapshots check each row against them, in revision order.
pub(crate) struct Survivors {
    revisions: Vec<Revision>,
    /// Position of the next survivor to compare.
    at: usize,
}

impl Survivors {
    /// Collects one revision from each key, chosen by `of`.
    pub(crate) fn collect(
        index: &Tree<History>,
        of: impl Fn(&History) -> Option<Revision>,
    ) -> Survivors {
        let mut revisions = Vec::new();
        let mut cursor = index.range(&[], End::Unbounded);
        while let Some(history) = cursor.next_value() {
            revisions.extend(of(history));
        }
        revisions.sort_unstable();
        assert!(
            revisions.is_sorted_by(|a, b| a < b),
            "two keys share a revision"
        );
        Survivors { revisions, at: 0 }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.revisions.is_empty()
    }

    /// Whether `revision` is one of them. Calls must be in ascending order of revisions.
    pub(crate) fn contains(&mut self, revision: Revision) -> bool {
        while self
            .revisions
            .get(self.at)
            .is_some_and(|survivor| *survivor < revision)
        {
            self.at += 1;
        }
        self.revisions.get(self.at) == Some(&revision)
    }
}
