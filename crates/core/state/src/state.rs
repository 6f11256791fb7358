//! The state machine: its parts, how it starts, and how it becomes durable.
//!
//! One worker owns it. The worker applies entries in log order ([`State::apply`]), publishes a view
//! after each batch, and sometimes removes old versions ([`State::maintain`]).
//! [`crate::apply`](crate) has the effects of each kind of entry.

use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;

use proto::etcdserverpb::AlarmType;
use proto::raftpb::Entry;
use storage::catalog::{Bulk, Recovered, Table};
use storage::checkpoint::{CheckpointDone, CheckpointJob};
use storage::disk::Disk;
use storage::fault::{Diagnosis, Fault, FaultKind};
use storage::segments::{
    FOOTER_ENTRY_BYTES, RECORD_HEADER_BYTES, RewriteJob, Rewritten, Segments, SegmentsOptions,
};

use crate::apply;
use crate::auth;
use crate::footprint::{Footprint, IndexSize, PROGRAM_BYTES};
use crate::lease;
use crate::mvcc::Store;
use crate::mvcc::compaction_hashes::{HashDone, HashJob};
use crate::mvcc::load::Loader;
use crate::outcome::Applied;
use crate::quota;
use crate::restore;
use crate::tables::{self, Tables};
use crate::v2;
use crate::version::Version;
use crate::view::{ReadView, SmallTables};

/// Settings of the state machine.
///
/// Never add a flag that changes the effect of an entry. Members with different flags would no
/// longer agree, nor would a member that restarts with another value. Put such a value into the
/// entry when proposing it.
#[derive(Clone, Debug)]
pub struct Params {
    /// Whether lease checkpoints are stored even while the cluster version is below 3.6. From 3.6
    /// on they always are.
    pub lease_checkpoint_persist: bool,
    /// The version that this member implements. The member stops if the cluster agrees on a newer
    /// one.
    pub version: Version,
    /// The quota: if the files are larger than this many bytes, a write is applied but gets the
    /// response "no space". `None` means no quota.
    pub quota_bytes: Option<u64>,
    /// About this many bytes of pairs are read while an entry is applied. Others are left to the
    /// sender of the response: see [`crate::Deferred`].
    pub response_bytes: usize,
    /// The memory beyond which the system would kill this process, if that is known.
    pub memory_bytes: Option<u64>,
}

impl Params {
    /// Memory for a key index, beside other data of this size.
    pub(crate) fn index_room(&self, other_bytes: u64) -> Option<u64> {
        Some(
            self.memory_bytes?
                .saturating_sub(PROGRAM_BYTES + other_bytes),
        )
    }
}

impl Default for Params {
    /// The defaults of etcd 3.7.
    fn default() -> Params {
        Params {
            lease_checkpoint_persist: false,
            version: Version::new(3, 7, 1),
            quota_bytes: Some(2 << 30),
            response_bytes: 64 << 10,
            memory_bytes: None,
        }
    }
}

/// The replicated state of the cluster.
pub struct State {
    pub(crate) params: Params,
    pub(crate) store: Store,
    pub(crate) leases: lease::Table,
    pub(crate) v2: v2::Store,
    pub(crate) tables: Tables,
    pub(crate) small: Arc<SmallTables>,
    /// Index and term of the last entry applied.
    pub(crate) applied: (u64, u64),
    /// Set by the first fault. Nothing is applied after it, because the faulty entry may have been
    /// applied in part.
    pub(crate) fault: Option<Fault>,
}

impl State {
    /// Creates the state before the first entry.
    ///
    /// # Errors
    /// A fault, if the segments' directory cannot be used.
    pub fn create(
        params: Params,
        disk: Arc<dyn Disk>,
        dir: impl Into<PathBuf>,
        options: SegmentsOptions,
    ) -> Result<State, Fault> {
        let segments = Segments::create(disk, dir, options)?;
        let mut tables = Tables::default();
        // As in etcd, the revision of the auth store starts at 1 and is stored at the first start.
        tables.set(Table::Auth, tables::auth::AUTH_REVISION, 1u64.to_be_bytes());
        let mut state = State::new(params, Store::new(segments), tables);
        state.small_mut().auth = auth::Store::new();
        Ok(state)
    }

    /// Opens the state as of the last checkpoint.
    ///
    /// # Errors
    /// A fault if the stored data is corrupt, inconsistent, or unknown to this version; or if
    /// it does not fit into [`Params::memory_bytes`].
    pub fn open(
        params: Params,
        mut recovered: Recovered,
        disk: Arc<dyn Disk>,
        dir: impl Into<PathBuf>,
        options: SegmentsOptions,
    ) -> Result<State, Fault> {
        let leases = restore::leases_of(recovered.tables.take(Table::Lease))?;
        let v2 = restore::v2_of(recovered.tables.take(Table::V2))?;
        let v2_bytes = v2.as_view().bytes();
        let mut loader = Loader::within(params.index_room(v2_bytes));
        let mut first_fault = None;
        let segments = Segments::open(disk, dir, &recovered, options, |meta| {
            if let Err(fault) = loader.push(meta) {
                first_fault.get_or_insert(fault);
            }
        })?;
        if let Some(fault) = first_fault {
            return Err(fault);
        }
        if let (Some(index_bytes), Some(limit)) = (loader.excess(), params.memory_bytes) {
            return Err(no_memory(PROGRAM_BYTES + v2_bytes + index_bytes, limit));
        }
        let rows = restore::rows_of(&recovered.tables);
        let alarm_level = quota::AlarmLevel::stored(&recovered.tables, params.quota_bytes);
        let applied = recovered.applied;
        let mut state = restore::state(params, segments, loader, rows, (leases, v2), applied)?;
        if state.small.alarms.is_on(AlarmType::Nospace) {
            state.small_mut().alarm_level = alarm_level;
        }
        Ok(state)
    }

    pub(crate) fn new(params: Params, store: Store, tables: Tables) -> State {
        State {
            params,
            store,
            leases: lease::Table::default(),
            v2: v2::Store::default(),
            tables,
            small: Arc::default(),
            applied: (0, 0),
            fault: None,
        }
    }

    /// Applies the next entry of the log.
    ///
    /// Every entry that this version understands gives an [`Applied`], the same on every member. If
    /// the client may not do something, [`Applied::outcome`] has the rejection.
    ///
    /// # Errors
    /// A fault if a stored record cannot be read, if the entry does not follow the last one, or if
    /// this version does not understand the entry: it cannot know how the other members apply it.
    /// The member must stop; every later call returns the same fault.
    pub fn apply(&mut self, entry: &Entry) -> Result<Applied, Fault> {
        if let Some(fault) = &self.fault {
            return Err(fault.clone());
        }
        let result = self
            .check_follows(entry)
            .and_then(|()| apply::entry(self, entry));
        match &result {
            Ok(_) => self.applied = (entry.index(), entry.term()),
            Err(fault) => self.fault = Some(fault.clone()),
        }
        result
    }

    /// The reason why this state can't be used.
    #[must_use]
    pub fn fault(&self) -> Option<&Fault> {
        self.fault.as_ref()
    }

    /// Index and term of the last entry applied.
    #[must_use]
    pub fn applied(&self) -> (u64, u64) {
        self.applied
    }

    /// The current state, as an immutable view. O(1).
    #[must_use]
    pub fn view(&self) -> ReadView {
        assert!(
            self.store.compacted <= self.store.revision,
            "the newest revision is compacted"
        );
        ReadView {
            index: self.store.index.clone(),
            old_versions: self.store.old_versions.clone(),
            segments: self.store.segments.view(),
            file_bytes: quota::file_bytes(self),
            live_bytes: quota::live_bytes(self),
            counted_bytes: quota::counted_bytes(self),
            footprint: Footprint::of(self),
            revision: self.store.revision,
            compacted: self.store.compacted,
            applied: self.applied,
            leases: self.leases.view(),
            v2: self.v2.view(),
            small: Arc::clone(&self.small),
            rows: self.tables.rows(),
            hashes: self.store.hashes.clone(),
        }
    }

    /// Removes up to `budget` dead versions after a compaction. Returns true if more are left.
    pub fn maintain(&mut self, budget: usize) -> bool {
        self.store.tidy(budget)
    }

    /// Versions of keys that [`State::maintain`] has removed since the start.
    #[must_use]
    pub fn removed(&self) -> u64 {
        self.store.removed
    }

    /// Whether the alarm NOSPACE blocks writes only because this member's files have dead records.
    #[must_use]
    pub fn is_blocked_by_dead_records(&self) -> bool {
        quota::is_blocked_by_dead_records(self)
    }

    /// Whether the files are so near the quota that even a few dead records are worth a rewrite.
    #[must_use]
    pub fn is_crowded(&self) -> bool {
        quota::is_crowded(self)
    }

    /// Whether [`State::maintain`] has anything to do.
    #[must_use]
    pub fn needs_maintenance(&self) -> bool {
        !self.store.is_tidy(self.store.compacted)
    }

    /// The next hash of a compaction to compute, on another thread. Pass the result to
    /// [`State::hashed`] before the next call; otherwise the same job is returned again.
    #[must_use]
    pub fn hash_job(&self) -> Option<HashJob> {
        self.store.hashes.next_job()
    }

    /// Stores the hash of a compaction, and drops the view from which it was computed.
    pub fn hashed(&mut self, done: &HashDone) {
        self.store.hashes.done(done);
    }

    /// Whether the hash of the compaction at `revision` is still to be computed. False if that
    /// compaction is no longer among the last ten.
    #[must_use]
    pub fn is_hash_wanted(&self, revision: i64) -> bool {
        self.store.hashes.is_wanted(revision)
    }

    /// Whether everything that the compaction at `revision` made unreachable is removed from
    /// memory.
    #[must_use]
    pub fn is_tidy(&self, revision: i64) -> bool {
        self.store.is_tidy(revision)
    }

    /// Returns a job that makes everything applied so far durable; run it on another thread. Only
    /// one at a time: pass the result to [`State::checkpointed`] before the next call.
    #[must_use]
    pub fn checkpoint(&mut self) -> CheckpointJob {
        let changes = self.tables.take_changes();
        CheckpointJob::new(
            self.store.segments.flush(),
            self.applied,
            changes,
            self.bulk(),
        )
        .with_late_ops(self.v2.take_changes())
    }

    /// The leases and the v2 keys as they are now, for the catalog.
    pub(crate) fn bulk(&self) -> Box<Bulk> {
        let (leases, v2) = (self.leases.view(), self.v2.view());
        Box::new(move |visit| {
            let _ = leases.rows(|key, value| {
                visit(Table::Lease, key, value);
                ControlFlow::Continue(())
            });
            v2.rows(|key, value| {
                visit(Table::V2, key, value);
                true
            });
        })
    }

    /// Ends a checkpoint, which is durable now. The raft log may then be cut up to its index.
    pub fn checkpointed(&mut self, done: CheckpointDone) {
        assert!(
            done.applied <= self.applied,
            "a checkpoint of another state"
        );
        self.store.segments.flushed(done.flushed);
        self.v2.saved();
    }

    /// Ends a checkpoint that was given up; see [`CheckpointJob::give_up`].
    pub fn checkpoint_abandoned(&mut self) {
        self.store.segments.flush_abandoned();
    }

    /// See [`Segments::shrink_unflushed`].
    pub fn shrink_unflushed(&mut self) -> Option<RewriteJob> {
        self.store.segments.shrink_unflushed()
    }

    /// See [`Segments::limit_segments`].
    pub fn limit_segments(&mut self, bytes: u64) {
        self.store.segments.limit_segments(bytes);
    }

    /// See [`Segments::limit_rewrites`].
    pub fn limit_rewrites(&mut self, bytes: u64) {
        self.store.segments.limit_rewrites(bytes);
    }

    /// See [`Segments::remove_strays`].
    ///
    /// # Errors
    /// A fault if a file cannot be removed.
    pub fn remove_strays(&mut self) -> Result<(), Fault> {
        self.store.segments.remove_strays()
    }

    /// Estimated disk space that the next checkpoint takes for the changes of v2.
    #[must_use]
    pub fn unsaved_v2_bytes(&self) -> u64 {
        self.v2.unsaved_bytes()
    }

    /// Estimated disk space that deleting everything takes before it frees any: a tombstone for
    /// each key, and a new generation of the catalog.
    #[must_use]
    pub fn deletion_bytes(&self) -> u64 {
        // A tombstone has its key in the record and in the footer.
        let overhead = RECORD_HEADER_BYTES as u64 + FOOTER_ENTRY_BYTES;
        let size = self.index_size();
        // The index also has deleted keys, whose tombstones are written already.
        let name_bytes = size.key_bytes.div_ceil(size.keys.max(1));
        self.store.index.weight() * (overhead + 2 * name_bytes) + self.v2.as_view().bytes()
    }

    /// Returns a job that rewrites the sealed segment with the smallest share of live bytes, if
    /// that share is at most `live_share_max`. Run it on another thread. Pass the result to
    /// [`State::rewritten`]; if it failed for lack of space or of a record, call [`State::rewrite_abandoned`].
    pub fn rewrite(&mut self, live_share_max: f64) -> Option<RewriteJob> {
        self.store.segments.rewrite(live_share_max)
    }

    /// Like [`State::rewrite`], with [`Segments::pack`].
    pub fn pack(&mut self, sequence: u64) -> Option<RewriteJob> {
        self.store.segments.pack(sequence)
    }

    /// See [`Segments::tend`].
    pub fn tend(&mut self) {
        self.store.segments.tend();
    }

    /// See [`Segments::seal_corrupt`].
    pub fn seal_corrupt(&mut self) -> bool {
        self.store.segments.seal_corrupt()
    }

    /// Seals the current segment if it has dead records, so that [`State::rewrite`] can free their
    /// space after the next checkpoint.
    pub fn seal_early(&mut self) {
        self.store.segments.seal_early();
    }

    /// See [`Segments::resize`].
    pub fn resize(&mut self, sizes: &SegmentsOptions) {
        self.store.segments.resize(sizes);
    }

    /// See [`Segments::seal_sparse`].
    pub fn seal_sparse(&mut self, live_share_max: f64) -> bool {
        self.store.segments.seal_sparse(live_share_max)
    }

    /// Replaces a segment by its rewritten version. The next checkpoint removes the old file.
    pub fn rewritten(&mut self, rewritten: Rewritten) {
        self.store.segments.rewritten(rewritten);
    }

    /// Ends a rewrite that failed.
    pub fn rewrite_abandoned(&mut self, fault: &Fault) {
        self.store.segments.rewrite_abandoned(fault);
    }

    /// Removes the files of a state that no commit names.
    ///
    /// # Errors
    /// A fault if the disk fails.
    pub fn discard(self) -> Result<(), Fault> {
        self.store.segments.discard()
    }

    /// The segments, for sizes and statistics.
    #[must_use]
    pub fn segments(&self) -> &Segments {
        &self.store.segments
    }

    /// Memory used by the key index in bytes, including parts shared with views. Walks the inner
    /// nodes, so use it for statistics, not for every request.
    #[must_use]
    pub fn index_bytes(&self) -> u64 {
        self.store.index.memory_bytes()
    }

    pub(crate) fn index_size(&self) -> IndexSize {
        let (leased_keys, leased_key_bytes) = self.leases.attached_size();
        IndexSize {
            keys: self.store.index.len(),
            key_bytes: self.store.key_bytes,
            old_versions: self.store.old_versions.len(),
            leased_keys,
            leased_key_bytes,
        }
    }

    /// The settings that this state was created or opened with.
    #[must_use]
    pub fn params(&self) -> &Params {
        &self.params
    }

    /// The small tables, to be changed. Copies them if a view shares them.
    pub(crate) fn small_mut(&mut self) -> &mut SmallTables {
        Arc::make_mut(&mut self.small)
    }

    fn check_follows(&self, entry: &Entry) -> Result<(), Fault> {
        let (index, term) = self.applied;
        if entry.index() == index + 1 && entry.term() >= term {
            return Ok(());
        }
        Err(Fault::new(
            FaultKind::Gap,
            format!(
                "entry {} of term {} cannot be applied after entry {index} of term {term}; the log and the applied state \
                 are inconsistent.",
                entry.index(),
                entry.term()
            ),
        ).diagnosed(Diagnosis::Corrupt))
    }
}

fn no_memory(needed: u64, limit: u64) -> Fault {
    let (needed, limit) = (needed.div_ceil(1 << 20), limit >> 20);
    let text = format!(
        "this member's keys need about {needed} MiB of memory, but the limit is {limit} MiB; it cannot start, and nothing is \
         lost. Give it {} MiB, which leaves headroom for clients. If the system can swap, --memory-limit overrides this check.",
        needed + needed / 2
    );
    Fault::new(FaultKind::NoMemory, text)
}
