//! An immutable view of the state, for all reads.
//!
//! A view is a few pointers. Making one after each batch of entries takes O(1). It can be cloned,
//! read on any thread and kept for any time; it never changes, and the apply worker never waits for
//! it. Start with [`ReadView::range`].

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use proto::etcdserverpb as pb;
use storage::catalog::Table;
use storage::fault::Fault;
use storage::segments::SegmentsView;

use crate::footprint::Footprint;
use crate::membership::Membership;
use crate::mvcc::compaction_hashes::KeptHashes;
use crate::mvcc::hash::{KvHash, row_key};
use crate::mvcc::history::History;
use crate::mvcc::old_versions::Queue;
use crate::mvcc::range_cursor::RangeCursor;
use crate::mvcc::read::{Keys, RangeResult, Reader};
use crate::mvcc::tree::Tree;
use crate::mvcc::txn;
use crate::outcome::ReadError;
use crate::tables::{self, Rows};
use crate::version::ClusterVersion;
use crate::{alarm, auth, lease, restore, v2};

/// A consistent view of the replicated state.
#[derive(Clone)]
pub struct ReadView {
    pub(crate) index: Tree<History>,
    pub(crate) old_versions: Queue,
    pub(crate) segments: SegmentsView,
    pub(crate) file_bytes: u64,
    pub(crate) live_bytes: u64,
    pub(crate) counted_bytes: u64,
    pub(crate) footprint: Footprint,
    pub(crate) revision: i64,
    pub(crate) compacted: i64,
    pub(crate) applied: (u64, u64),
    pub(crate) leases: lease::View,
    pub(crate) v2: v2::View,
    pub(crate) small: Arc<SmallTables>,
    pub(crate) rows: Arc<Rows>,
    pub(crate) hashes: KeptHashes,
}

/// SmallTables data that changes rarely.
#[derive(Clone, Default)]
pub(crate) struct SmallTables {
    pub members: Membership,
    pub alarms: alarm::Table,
    pub alarm_level: crate::quota::AlarmLevel,
    pub auth: auth::Store,
    pub version: ClusterVersion,
    pub lineage: Option<Arc<crate::lineage::Lineage>>,
}

/// etcd's buckets in bbolt's order. Every file has all of them, even if empty.
pub const BUCKETS: [&str; 10] = [
    "alarm",
    "auth",
    "authRoles",
    "authUsers",
    "cluster",
    "key",
    "lease",
    "members",
    "members_removed",
    "meta",
];

/// Name of the rows of the v2 keys.
pub(crate) const V2: &str = "v2";

/// The table for each bucket; `None` for the bucket `key`.
const TABLES: [Option<Table>; 10] = [
    Some(Table::Alarm),
    Some(Table::Auth),
    Some(Table::AuthRoles),
    Some(Table::AuthUsers),
    Some(Table::Cluster),
    None,
    Some(Table::Lease),
    Some(Table::Members),
    Some(Table::MembersRemoved),
    Some(Table::Meta),
];

impl ReadView {
    /// The history's files, for the scrub and for repairs.
    #[must_use]
    pub fn segments(&self) -> &SegmentsView {
        &self.segments
    }

    /// Most files that the history keeps open.
    #[must_use]
    pub fn open_files(&self) -> usize {
        self.segments.open_files()
    }

    /// Bytes of the history and of the v2 keys, including those not yet written to disk.
    #[must_use]
    pub fn file_bytes(&self) -> u64 {
        self.file_bytes
    }

    /// The size that the quota limits: [`ReadView::live_bytes`], unless the files are far above it.
    #[must_use]
    pub fn counted_bytes(&self) -> u64 {
        self.counted_bytes
    }

    /// The memory that this state needs.
    #[must_use]
    pub fn footprint(&self) -> &Footprint {
        &self.footprint
    }

    /// Number of keys that exist now.
    #[must_use]
    pub fn key_count(&self) -> u64 {
        self.index.weight()
    }

    /// Number of keys that a client can read. A bump of the revision adds the empty key, as in etcd.
    #[must_use]
    pub fn readable_key_count(&self) -> u64 {
        self.reader().count(Keys::new(&[0], &[0]), self.revision) as u64
    }

    /// Size of the history in bytes without the records that a compaction has made unreachable.
    #[must_use]
    pub fn live_bytes(&self) -> u64 {
        self.live_bytes
    }

    /// The first fault that a read of the stored data has met, through any view. The member must stop.
    #[must_use]
    pub fn fault(&self) -> Option<&Fault> {
        self.segments.fault()
    }

    /// The same data for an optional reader, such as a backup. A read that fails does not stop the member.
    #[must_use]
    pub fn detached(&self) -> ReadView {
        ReadView {
            segments: self.segments.detached(),
            ..self.clone()
        }
    }

    /// The same data for a reader whose pace another program sets. See [`SegmentsView::lent`].
    #[must_use]
    pub fn lent(&self) -> ReadView {
        ReadView {
            segments: self.segments.lent(),
            ..self.clone()
        }
    }

    /// The newest revision.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// The last compacted revision; -1 before the first compaction.
    #[must_use]
    pub fn compact_revision(&self) -> i64 {
        self.compacted
    }

    /// Whether deleted keys remain although the newest revision is compacted. A compaction keeps
    /// the deletions at its own revision, so only one at a new revision can remove them.
    #[must_use]
    pub fn needs_revision_to_compact(&self) -> bool {
        self.compacted == self.revision && self.index.len() > self.key_count()
    }

    /// Index and term of the last entry this view includes.
    #[must_use]
    pub fn applied(&self) -> (u64, u64) {
        self.applied
    }

    /// Whether the data differs from that of an earlier view of this state. The time that a lease has
    /// left does not count.
    #[must_use]
    pub fn differs_from(&self, earlier: &ReadView) -> bool {
        let counts = |v: &ReadView| (v.revision, v.compacted, v.v2.index(), v.leases.changes);
        counts(self) != counts(earlier) || !Arc::ptr_eq(&self.small, &earlier.small)
    }

    /// Leases and their keys.
    #[must_use]
    pub fn leases(&self) -> &lease::View {
        &self.leases
    }

    /// Keys of the v2 API.
    #[must_use]
    pub fn v2(&self) -> &v2::View {
        &self.v2
    }

    /// The members.
    #[must_use]
    pub fn members(&self) -> &Membership {
        &self.small.members
    }

    /// The alarms that are on.
    #[must_use]
    pub fn alarms(&self) -> &alarm::Table {
        &self.small.alarms
    }

    /// Users, roles and their permissions.
    #[must_use]
    pub fn auth(&self) -> &auth::Store {
        &self.small.auth
    }

    /// The version that the members have agreed on.
    #[must_use]
    pub fn cluster_version(&self) -> &ClusterVersion {
        &self.small.version
    }

    /// Answers a range request.
    ///
    /// # Errors
    /// Compacted, FutureRev, InvalidSortOption (the server rejects that earlier); or a fault if a
    /// record cannot be read.
    pub fn range(&self, request: &pb::RangeRequest) -> Result<RangeResult, ReadError> {
        self.reader().range(request)
    }

    /// Like [`ReadView::range`], but stops reading when the pairs have `bytes_max`, so that a large
    /// answer can be read while it is sent.
    ///
    /// # Errors
    /// As [`ReadView::range`].
    pub fn range_head(
        &self,
        request: &pb::RangeRequest,
        bytes_max: usize,
    ) -> Result<(RangeResult, RangeCursor), ReadError> {
        self.reader().range_head(request, bytes_max)
    }

    /// Calls `each` with the length of each unread pair. The view must be that of the range.
    ///
    /// # Errors
    /// A fault if a record cannot be read.
    pub fn measure(&self, cursor: &RangeCursor, each: impl FnMut(usize)) -> Result<(), ReadError> {
        self.reader().measure(cursor, each)
    }

    /// Reads the next pairs of a range: at least one, and about `bytes_max`. The view
    /// may be newer than that of the range. After a fault, the same pairs are still next.
    ///
    /// # Errors
    /// Compacted, if the view is newer and lacks a version; or a fault.
    pub fn read_on(
        &self,
        cursor: &mut RangeCursor,
        bytes_max: usize,
    ) -> Result<Vec<Bytes>, ReadError> {
        self.reader().read_on(cursor, bytes_max)
    }

    /// Answers a read-only transaction ([`crate::validate::is_read_only`]).
    ///
    /// # Errors
    /// As [`ReadView::range`].
    pub fn txn(&self, request: &pb::TxnRequest) -> Result<pb::TxnResponse, ReadError> {
        txn::read_only(&self.reader(), request)
    }

    /// The first half of [`ReadView::txn`]: whether the comparisons hold, and the checked ranges
    /// of the chosen branch.
    ///
    /// # Errors
    /// As [`ReadView::range`].
    pub fn txn_branch<'r>(
        &self,
        request: &'r pb::TxnRequest,
    ) -> Result<txn::Branch<'r>, ReadError> {
        txn::read_only_branch(&self.reader(), request)
    }

    /// Number of keys in a range at a revision (0 means the newest). `range_end` follows etcd's
    /// convention.
    ///
    /// # Errors
    /// Compacted or FutureRev.
    pub fn count(&self, key: &[u8], range_end: &[u8], revision: i64) -> Result<i64, ReadError> {
        let at = self.readable(revision)?;
        Ok(self.reader().count(Keys::new(key, range_end), at))
    }

    /// Hashes the key bucket up to `revision` (0 means the newest). The hash equals etcd's on every
    /// member with this history. For the last ten compacted revisions, returns the hash taken at
    /// the compaction, with the previous compacted revision as `compact_revision`.
    ///
    /// # Errors
    /// Compacted or FutureRev; or a fault.
    pub fn hash_kv(&self, revision: i64) -> Result<KvHash, ReadError> {
        // Revision 0 may itself be among the last compactions, but a request for 0 means the newest
        // revision. etcd gets this wrong until ten more compactions have followed.
        match self.hashes.get(revision).filter(|_| revision > 0) {
            Some(kept) => {
                let (hash, compact_revision) = kept?;
                assert!(
                    compact_revision < revision && revision <= self.compacted,
                    "the hash of a compaction that this view does not have"
                );
                Ok(KvHash {
                    hash,
                    compact_revision,
                    hash_revision: revision,
                    current_revision: self.revision,
                })
            }
            None => self.reader().hash_kv(revision),
        }
    }

    /// Like [`ReadView::hash_kv`], for records that are stored elsewhere, for example in a backend
    /// file. This view needs only their keys and revisions. `rows` must return all rows of the
    /// bucket `key`, in order.
    ///
    /// # Errors
    /// As [`ReadView::hash_kv`]. Also a fault from `rows`, or if a row's key is not a revision.
    pub fn hash_kv_of(
        &self,
        revision: i64,
        rows: impl FnOnce(&mut dyn FnMut(&[u8], Bytes) -> Result<(), Fault>) -> Result<(), Fault>,
    ) -> Result<KvHash, ReadError> {
        self.reader().hash_kv_of(revision, |upto, hash| {
            rows(&mut |key, kv| {
                let (revision, tombstone) = restore::revision_of(key)?;
                if revision.main <= upto {
                    hash(storage::segments::Summary {
                        revision,
                        tombstone,
                        kv_bytes: kv.len(),
                        sum: Some(crc32c::crc32c(&kv)),
                    });
                }
                Ok(())
            })
        })
    }

    /// The computed hashes of the last compactions, newest first. Members compare these with each
    /// other.
    #[must_use]
    pub fn compaction_hashes(&self) -> Vec<KvHash> {
        let known = self.hashes.known().rev();
        known
            .filter(|revision| *revision > 0)
            .filter_map(|revision| self.hash_kv(revision).ok())
            .collect()
    }

    /// Hashes all buckets except rows that normally differ between members, like etcd's `Hash`.
    ///
    /// # Errors
    /// A fault if a record cannot be read.
    pub fn hash(&self) -> Result<u32, Fault> {
        let mut crc = 0;
        let mut bucket_before = None;
        self.rows(|bucket, key, value| {
            for name in names_up_to(&mut bucket_before, bucket) {
                crc = crc32c::crc32c_append(crc, name.as_bytes());
            }
            let own = [
                tables::meta::CONSISTENT_INDEX,
                tables::meta::TERM,
                tables::meta::STORAGE_VERSION,
            ];
            let is_own = bucket == "meta" && own.contains(&key);
            // Members that run etcd lack this row.
            let is_lineage = bucket == "cluster" && key == tables::cluster::LINEAGE;
            if !is_own && !is_lineage {
                crc = crc32c::crc32c_append(crc, key);
                crc = crc32c::crc32c_append(crc, value);
            }
            ControlFlow::Continue(())
        })?;
        for name in names_up_to(&mut bucket_before, "meta") {
            crc = crc32c::crc32c_append(crc, name.as_bytes());
        }
        Ok(crc)
    }

    /// Passes every row of every bucket to `visit`, in the order of etcd's backend file, until
    /// `visit` breaks. Empty buckets have no rows; see [`BUCKETS`] for all names. Repeated walks
    /// over the same view return the same rows.
    ///
    /// # Errors
    /// A fault if a record cannot be read.
    pub fn rows(
        &self,
        mut visit: impl FnMut(&'static str, &[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), Fault> {
        self.buckets(|bucket, key, value| {
            // etcd would show a quarantine as an unknown alarm of the whole cluster.
            if bucket == "alarm" && alarm::is_quarantine(key) {
                return ControlFlow::Continue(());
            }
            visit(bucket, key, value)
        })
    }

    /// The bucket and the lengths of key and value of each of [`ReadView::rows`]. Reads no file.
    pub fn row_sizes(&self, mut visit: impl FnMut(&'static str, usize, usize)) {
        for (bucket, table) in BUCKETS.into_iter().zip(TABLES) {
            let mut measure = |bucket, key: &[u8], value: &[u8]| {
                if bucket != "alarm" || !alarm::is_quarantine(key) {
                    visit(bucket, key.len(), value.len());
                }
                ControlFlow::Continue(())
            };
            let _ = match table {
                Some(Table::Lease) => self.lease_rows(bucket, &mut measure),
                Some(table) => self.table_rows(bucket, table, &mut measure),
                None => self.reader().row_summaries().try_for_each(|row| {
                    visit(bucket, row_key(row.revision, row.tombstone).1, row.kv_bytes);
                    ControlFlow::Continue(())
                }),
            };
        }
    }

    fn buckets(
        &self,
        mut visit: impl FnMut(&'static str, &[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), Fault> {
        for (bucket, table) in BUCKETS.into_iter().zip(TABLES) {
            let flow = match table {
                None => self.key_rows(bucket, &mut visit)?,
                Some(Table::Lease) => self.lease_rows(bucket, &mut visit),
                Some(table) => self.table_rows(bucket, table, &mut visit),
            };
            if flow.is_break() {
                break;
            }
        }
        Ok(())
    }

    /// Like [`ReadView::rows`], and before them the v2 keys, as rows of a bucket `v2`. The bucket
    /// `alarm` also has the quarantined members. For members that are not etcd's.
    ///
    /// # Errors
    /// As [`ReadView::rows`].
    pub fn all_rows(
        &self,
        mut visit: impl FnMut(&'static str, &[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), Fault> {
        let is_wanted = self
            .v2
            .rows(|key, value| visit(V2, key, value).is_continue());
        if is_wanted {
            self.buckets(visit)
        } else {
            Ok(())
        }
    }

    /// All rows of a bucket with a small table. None for `key` and `lease`, which may have millions.
    pub(crate) fn small_rows(&self, bucket: usize) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut rows = Vec::new();
        let mut visit = |_: &'static str, key: &[u8], value: &[u8]| {
            rows.push((key.to_vec(), value.to_vec()));
            ControlFlow::Continue(())
        };
        let _ = match TABLES[bucket] {
            None | Some(Table::Lease) => ControlFlow::Continue(()),
            Some(table) => self.table_rows(BUCKETS[bucket], table, &mut visit),
        };
        rows
    }

    pub(crate) fn reader(&self) -> Reader<'_> {
        Reader {
            index: &self.index,
            old_versions: &self.old_versions,
            segments: &self.segments,
            revision: self.revision,
            compacted: self.compacted,
        }
    }

    fn readable(&self, revision: i64) -> Result<i64, ReadError> {
        self.reader().revision_for(revision)
    }

    fn key_rows(
        &self,
        bucket: &'static str,
        visit: &mut impl FnMut(&'static str, &[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, Fault> {
        let mut flow = ControlFlow::Continue(());
        let reader = self.reader();
        reader.rows_from(Default::default(), &reader.survivors(), |row| {
            let (key, size) = row_key(row.revision, row.tombstone);
            flow = visit(bucket, &key[..size], &row.kv);
            flow
        })?;
        Ok(flow)
    }

    fn lease_rows(
        &self,
        bucket: &'static str,
        visit: &mut impl FnMut(&'static str, &[u8], &[u8]) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        self.leases.rows(|key, value| visit(bucket, key, value))
    }

    fn table_rows(
        &self,
        bucket: &'static str,
        table: Table,
        visit: &mut impl FnMut(&'static str, &[u8], &[u8]) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let (index, term) = (self.applied.0.to_be_bytes(), self.applied.1.to_be_bytes());
        let mut rows: Vec<(&[u8], &[u8])> = Vec::new();
        if table == Table::Meta {
            // These two rows change with every entry, so they are not stored.
            rows.push((tables::meta::CONSISTENT_INDEX, &index));
            rows.push((tables::meta::TERM, &term));
        }
        let stored = self
            .rows
            .range((table, Vec::new())..)
            .take_while(|((other, _), _)| *other == table);
        rows.extend(stored.map(|((_, key), value)| (key.as_slice(), value.as_slice())));
        rows.sort_unstable();
        for (key, value) in rows {
            visit(bucket, key, value)?;
        }
        ControlFlow::Continue(())
    }
}

/// The names of the buckets after `before`, up to and including `bucket`. Updates `before`.
fn names_up_to(before: &mut Option<usize>, bucket: &str) -> &'static [&'static str] {
    let start = before.map_or(0, |before| before + 1);
    let at = BUCKETS
        .iter()
        .position(|name| *name == bucket)
        .expect("a row lies in one of the buckets");
    assert!(at + 1 >= start, "bucket {bucket} comes too late");
    if at < start {
        return &[];
    }
    *before = Some(at);
    &BUCKETS[start..=at]
}
