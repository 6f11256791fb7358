//! Builds the key index at a start from the footers of the segments, without reading values.
//!
//! Records are described in revision order, but the tree needs key order. So the loader sorts all
//! descriptions ([`runs`]) and builds the tree bottom up, in a tenth of the time of inserting them.
//!
//! Old versions stand in their queue in the order of their successors. A first pass over the sorted
//! descriptions finds the successors, so that the second one knows the place of each old version.

mod runs;

use storage::fault::{Fault, FaultKind};
use storage::planted;
use storage::segments::{RecordMeta, Revision};

use super::Store;
use super::deletions::Deletions;
use super::history::{History, SUB_MAX, Stamp, VERSION_MAX};
use super::old_versions::{NONE, Queue};
use super::tree::{Builder, KEY_SIZE_MAX};
use crate::lease;
use runs::{Item, Merge, Runs};

/// Old versions that are freed at once when they enter their queue.
const CHUNK_VERSIONS: usize = 1024;

/// Memory of a record besides its key, and of a key's place in its lease besides two copies of the key.
/// Measured with keys of 64 and 200 bytes.
const RECORD_BYTES: u64 = 34;
const LEASED_BYTES: u64 = 16;

/// Collects descriptions of records and builds the index from them.
#[derive(Default)]
pub(crate) struct Loader {
    runs: Runs,
    records: u64,
    leased_bytes: u64,
    deletions: Deletions,
    newest: Revision,
    /// Memory that the index may have. Beyond it the loader only counts.
    room: Option<u64>,
}

impl Loader {
    pub(crate) fn within(room: Option<u64>) -> Loader {
        Loader {
            room,
            ..Loader::default()
        }
    }

    /// About how much memory the index needs, if that is more than there is room for. It can't be built
    /// then.
    pub(crate) fn excess(&self) -> Option<u64> {
        let room = self.room?;
        // Nodes of the tree are not full. With very long keys that weighs little.
        let slack = |key_bytes: u64| (key_bytes / 4).min(self.records * 256);
        let needed = |key_bytes: u64| self.beside_keys(key_bytes + slack(key_bytes));
        let at_most = needed(self.runs.key_bytes_at_most());
        let packed = self.beside_keys(self.runs.packed_bytes());
        if self.overflows() {
            return Some(at_most.max(packed));
        }
        let exact = (at_most > room).then(|| needed(self.runs.key_bytes()));
        exact.filter(|needed| *needed > room)
    }

    fn beside_keys(&self, key_bytes: u64) -> u64 {
        key_bytes + self.records * RECORD_BYTES + self.leased_bytes
    }

    /// Whether even the packed descriptions take too much.
    fn overflows(&self) -> bool {
        self.room
            .is_some_and(|room| self.beside_keys(self.runs.packed_bytes()) > room)
    }

    /// Adds the next description; revisions must grow.
    pub(crate) fn push(&mut self, meta: &RecordMeta<'_>) -> Result<(), Fault> {
        let Revision { main, sub } = meta.revision;
        if meta.revision <= self.newest
            || main < 1
            || !(0..=i64::from(SUB_MAX)).contains(&sub)
            || !(0..=VERSION_MAX).contains(&meta.version)
            || meta.key.len() > KEY_SIZE_MAX
        {
            return Err(contradiction(meta.revision, self.newest));
        }
        self.newest = meta.revision;
        let stamp = if meta.tombstone {
            Stamp::tombstone(meta.revision)
        } else {
            Stamp::put(
                meta.revision,
                meta.create_revision,
                meta.version,
                meta.lease != 0,
            )
        };
        let item = Item {
            ordinal: self.records,
            stamp,
            lease: meta.lease,
        };
        self.runs.push(meta.key, item);
        self.records += 1;
        if meta.tombstone {
            self.deletions.push(meta.revision);
        } else if meta.lease != 0 && meta.version == 1 {
            self.leased_bytes += LEASED_BYTES + 2 * meta.key.len() as u64;
        }
        if self.overflows() {
            self.runs.forget_packed();
        }
        Ok(())
    }

    /// Fills the index of `store` and attaches keys to leases. `compacted` is the last compaction
    /// known to the catalog.
    ///
    /// The store's revision becomes the newest one seen, and at least `compacted`: after everything
    /// was deleted and compacted no record may be left, and the revision must not go back (etcd
    /// #17780).
    pub(crate) fn finish(
        self,
        store: &mut Store,
        compacted: i64,
        leases: &mut lease::Table,
    ) -> Result<(), Fault> {
        assert!(store.index.is_empty(), "an index is loaded once");
        assert!(!self.overflows(), "descriptions were dropped");
        assert!(
            store.segments.last().unwrap_or_default() >= self.newest,
            "the loader has seen the records of these segments"
        );
        store.revision = self.newest.main.max(compacted).max(1);
        planted!(RevisionGoesBack => {
            let [all, _] = self.runs.clone().merged_twice();
            store.revision = 1;
            all.for_each(|_, item, _| if !item.stamp.is_tombstone() {
                store.revision = store.revision.max(item.stamp.main());
            });
        });
        store.compacted = compacted;
        let [first, second] = self.runs.merged_twice();
        let mut old = OldVersions::find(first, self.records);
        let mut tree = Builder::new();
        let mut add = |key: &[u8], newest: Item, older: u64| {
            tree.push(key, History::restore(newest.stamp, older));
            // Attach the key only if the lease exists: a revoked lease has deleted its keys, and an
            // unknown one keeps nothing.
            if newest.stamp.is_leased() && leases.get(newest.lease).is_some() {
                leases.move_key(key, newest.lease);
            }
        };
        // The key so far, its newest version so far, and the place of the one before that.
        let (mut key, mut newest, mut older) = (Vec::new(), None, NONE);
        second.for_each(|next_key, item, before| {
            if let Some(before) = before {
                older = old.set(before.stamp, item, older);
            } else {
                newest.inspect(|newest| add(&key, *newest, older));
                next_key.clone_into(&mut key);
                older = NONE;
            }
            newest = Some(item);
        });
        newest.inspect(|newest| add(&key, *newest, older));
        store.index = tree.finish();
        assert_eq!(
            store.index.len() + old.count,
            self.records,
            "each record is the newest of its key, or old"
        );
        old.move_to(&mut store.old_versions);
        store.deletions = self.deletions;
        Ok(())
    }
}

/// The old versions, on their way to the queue.
struct OldVersions {
    /// For each 64 records: a bit for each successor, and the number of earlier successors.
    successors: Vec<(u64, u64)>,
    count: u64,
    /// In the order of the queue: the version, its successor's revision, and the place of the one before.
    chunks: Vec<Vec<Option<(Stamp, i64, u64)>>>,
}

impl OldVersions {
    fn find(all: Merge, records: u64) -> OldVersions {
        let mut successors = vec![(0_u64, 0); records.div_ceil(64) as usize];
        all.for_each(|_, item, before| {
            let bit = u64::from(before.is_some()) << (item.ordinal % 64);
            successors[(item.ordinal / 64) as usize].0 |= bit;
        });
        let mut count = 0;
        for (bits, earlier) in &mut successors {
            *earlier = count;
            count += u64::from(bits.count_ones());
        }
        OldVersions {
            successors,
            count,
            chunks: vec![Vec::new(); (count as usize).div_ceil(CHUNK_VERSIONS)],
        }
    }

    /// Notes the version that `successor` has replaced, and returns its place.
    fn set(&mut self, version: Stamp, successor: Item, older: u64) -> u64 {
        let (bits, earlier) = self.successors[(successor.ordinal / 64) as usize];
        let bit = 1_u64 << (successor.ordinal % 64);
        assert_ne!(bits & bit, 0, "both passes see the same successors");
        let rank = (earlier + u64::from((bits & (bit - 1)).count_ones())) as usize;
        let chunk = &mut self.chunks[rank / CHUNK_VERSIONS];
        chunk.resize(CHUNK_VERSIONS, None);
        let taken = chunk[rank % CHUNK_VERSIONS].replace((version, successor.stamp.main(), older));
        assert!(taken.is_none(), "a record replaces one version");
        NONE + 1 + rank as u64
    }

    fn move_to(self, queue: &mut Queue) {
        let mut place = NONE;
        for (version, until, older) in self.chunks.into_iter().flatten().flatten() {
            place += 1;
            assert_eq!(
                queue.push(version, until, older),
                place,
                "the queue was empty"
            );
        }
        assert_eq!(place - NONE, self.count, "each old version has a place");
    }
}

fn contradiction(revision: Revision, before: Revision) -> Fault {
    Fault::new(
        FaultKind::Corrupted,
        format!(
            "the segments describe revision {revision} after {before}, which cannot be; the member cannot start. \
             Replace it with `quorate rejoin --set-aside`, or restore from a snapshot."
        ),
    )
}
