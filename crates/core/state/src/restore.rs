//! Rebuilds the state from stored data: from this member's last checkpoint, or from etcd's backend
//! file.
//!
//! Tables are read strictly: data that contradicts itself or is unknown stops the member before it
//! can act on it. Start with [`state`] for a checkpoint, and with [`Importer`] for a backend file.

mod migration;
mod new_cluster;

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::AlarmMember;
use proto::leasepb;
use proto::raftpb::{ConfState, Snapshot};
use storage::catalog::{Table, Tables as StoredTables};
use storage::checkpoint::CheckpointJob;
use storage::disk::Disk;
use storage::fault::{Diagnosis, Fault, FaultKind};
use storage::planted;
use storage::segments::{FlushJob, Flushed, RecordMeta, Revision, Segments, SegmentsOptions};

use crate::footprint::Footprint;
use crate::lease::{self, Lease};
use crate::lineage::Lineage;
use crate::membership::{self, Member, Membership};
use crate::mvcc::Store;
use crate::mvcc::load::Loader;
use crate::mvcc::record;
use crate::tables::{self, Rows, Tables};
use crate::version::{ClusterVersion, Version};
use crate::view::SmallTables;
use crate::{Params, State, alarm, auth, backup, v2};

pub use new_cluster::bump_rows;

pub use migration::ClusterPart;

/// Builds the state from the segments, a loader that has seen all their records, and the rows of
/// all tables.
pub(crate) fn state(
    params: Params,
    segments: Segments,
    loader: Loader,
    rows: Rows,
    (leases, v2): (lease::Table, v2::Store),
    applied: (u64, u64),
) -> Result<State, Fault> {
    let version = version_of(&rows)?;
    let (auth, missing) = auth_of(&rows, &version)?;
    let small = SmallTables {
        members: members_of(&rows)?,
        version,
        alarms: alarms_of(&rows)?,
        alarm_level: Default::default(),
        auth,
        lineage: get(&rows, Table::Cluster, tables::cluster::LINEAGE)
            .and_then(Lineage::from_row)
            .map(Arc::new),
    };
    let compacted = compacted_revision(&rows)?;

    let mut state = State::new(params, Store::new(segments), Tables::restore(rows));
    if missing.0 {
        let revision = small.auth.revision().to_be_bytes();
        let key = tables::auth::AUTH_REVISION;
        state.tables.set(Table::Auth, key, revision);
    }

    state.leases = leases;
    state.small = Arc::new(small);
    state.applied = applied;
    state.v2 = v2;
    loader.finish(&mut state.store, compacted, &mut state.leases)?;
    Ok(state)
}

/// Checks that the tables of a checkpoint can be read, as [`State::open`] will do. For offline
/// tools. Changes nothing and does not look at the segments.
///
/// # Errors
/// A fault that names table and key.
pub fn check_tables(stored: &StoredTables) -> Result<(), Fault> {
    let rows = rows_of(stored);
    members_of(&rows)?;
    auth_of(&rows, &version_of(&rows)?)?;
    leases_of(stored.iter(Table::Lease))?;
    v2_of(stored.iter(Table::V2))?;
    alarms_of(&rows)?;
    compacted_revision(&rows)?;
    Ok(())
}

/// The members in the tables of a checkpoint.
///
/// # Errors
/// As [`check_tables`].
pub fn members_in(stored: &StoredTables) -> Result<Membership, Fault> {
    members_of(&rows_of(stored))
}

/// Converts the catalog's tables to rows, except the bulk tables and [`Table::Local`].
pub(crate) fn rows_of(stored: &StoredTables) -> Rows {
    let mut rows = Rows::new();
    for table in Table::ALL
        .into_iter()
        .filter(|table| *table != Table::Local && !table.is_bulk())
    {
        rows.extend(
            stored
                .iter(table)
                .map(|(key, value)| ((table, key.to_vec()), value.to_vec())),
        );
    }
    rows
}

/// Builds a state from the rows of an etcd backend file, one row at a time. Used for a snapshot
/// from a peer and for a restore. It accepts the rows that [`crate::ReadView::rows`] returns.
pub struct Importer {
    params: Params,
    segments: Segments,
    loader: Loader,
    rows: Rows,
    applied: (u64, u64),
    /// Records are written to files whenever this many bytes have accumulated, so that a large file
    /// does not fill the memory.
    flush_bytes: u64,
    /// The v2 keys of the state that this import may replace.
    v2_before: v2::View,
    /// The entry at which the v2 keys of a backup were written.
    v2_applied: Option<(u64, u64)>,
}

/// The v2 keys of a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum V2Keys {
    /// This many files and directories are restored.
    Restored(u64),
    /// The file has none.
    Absent,
    /// etcd was restored from a backup with v2 keys, and has run without them since. They are left
    /// out.
    Outdated,
}

impl Importer {
    /// Starts an empty import. Either `dir` must be new, with a catalog that has been opened once
    /// (segments without a catalog count as corruption); or `options.sequence_first` must be above
    /// all sequences of the store to be replaced.
    ///
    /// # Errors
    /// A fault, if the directory cannot be used.
    pub fn new(
        params: Params,
        disk: Arc<dyn Disk>,
        dir: impl Into<PathBuf>,
        options: SegmentsOptions,
    ) -> Result<Importer, Fault> {
        let segments = Segments::create(disk, dir, options)?;
        Ok(Importer::into(params, segments))
    }

    /// Starts an empty import next to the files of a running state, which the result may replace.
    /// Only one at a time.
    ///
    /// # Errors
    /// A fault, if the directory cannot be used.
    pub fn beside(state: &State) -> Result<Importer, Fault> {
        let segments = state.store.segments.successor()?;

        // Reserve memory for the running member's caches, log and clients.
        let others = state
            .params
            .memory_bytes
            .map_or(0, |limit| (limit / 8 * 3).min(512 << 20));
        let running = Footprint::of(state);
        let taken = running.index.max(state.index_bytes()) + running.leases + running.v2 + others;

        Ok(Importer {
            v2_before: state.v2.view(),
            loader: Loader::within(state.params.index_room(taken)),
            ..Importer::into(state.params.clone(), segments)
        })
    }

    fn into(params: Params, segments: Segments) -> Importer {
        assert_eq!(segments.last(), None, "an import begins without records");
        Importer {
            flush_bytes: segments
                .options()
                .segment_bytes
                .min(segments.options().spill_bytes),
            params,
            segments,
            loader: Loader::default(),
            rows: Rows::new(),
            applied: (0, 0),
            v2_before: v2::View::default(),
            v2_applied: None,
        }
    }

    /// Adds the next row, and writes records to files whenever enough have accumulated. See
    /// [`Importer::take`].
    ///
    /// # Errors
    /// A fault if the row is invalid for its bucket, or if the disk fails.
    pub fn row(&mut self, bucket: &str, key: &[u8], value: Bytes) -> Result<(), Fault> {
        self.take(bucket, key, value)?;
        match self.gathered() {
            0 => Ok(()),
            _ => self.flush(),
        }
    }

    /// Adds the next row in memory. Rows of the bucket `key` must come in order. Unknown buckets
    /// are ignored, as in etcd. A caller that uses this instead of [`Importer::row`] must flush the
    /// [`gathered`](Importer::gathered) records itself.
    ///
    /// # Errors
    /// A fault if the row is invalid for its bucket.
    pub fn take(&mut self, bucket: &str, key: &[u8], value: Bytes) -> Result<(), Fault> {
        if bucket == "key" {
            return self.record(key, value);
        }

        let known = Table::ALL
            .into_iter()
            .filter(|table| *table != Table::Local);
        let Some(table) = known.into_iter().find(|table| table.name() == bucket) else {
            return Ok(());
        };
        planted!(SnapshotForgetsCompaction => match key {
            tables::meta::SCHEDULED_COMPACT_REV | tables::meta::FINISHED_COMPACT_REV => return Ok(()),
            _ => {}
        });

        if table == Table::Meta && key == tables::meta::CONSISTENT_INDEX {
            self.applied.0 = number(table, key, &value)?;
        } else if table == Table::Meta && key == tables::meta::TERM {
            self.applied.1 = number(table, key, &value)?;
        } else {
            self.rows.insert((table, key.to_vec()), value.to_vec());
        }
        Ok(())
    }

    /// Index and term of the last entry that the rows include. Only known after the last rows: the
    /// bucket `meta` with these values comes last.
    #[must_use]
    pub fn applied(&self) -> (u64, u64) {
        self.applied
    }

    /// Completes the rows with data from the raft message that announced the snapshot. An etcd file
    /// has no v2 keys. A file of 3.4 also lacks the term and the configuration of its last entry,
    /// and a file of 3.5.1 to 3.5.19 has each member as it was when it was added.
    ///
    /// # Errors
    /// The reason why the members or keys in the message cannot be read. The importer is then
    /// unchanged.
    pub fn complete(&mut self, announced: &Snapshot) -> Result<(), String> {
        let document = announced.data.as_deref().unwrap_or_default();
        let told = membership::from_v2_store(document)?;
        let has_v2 = of(&self.rows, Table::V2).next().is_some();
        if !has_v2 && !document.is_empty() {
            self.set_v2(&v2::Store::from_document(document)?);
        }

        let metadata = announced.metadata.clone().unwrap_or_default();
        if self.applied.1 == 0 {
            self.applied.1 = metadata.term();
        }
        self.rows
            .entry((Table::Meta, tables::meta::CONF_STATE.to_vec()))
            .or_insert_with(|| {
                membership::conf_state_to_json(&metadata.conf_state.unwrap_or_default())
            });

        if !told.members.is_empty() {
            self.replace_members(told);
        }
        Ok(())
    }

    /// The lineage that the rows belong to.
    #[must_use]
    pub fn lineage(&self) -> Option<Lineage> {
        get(&self.rows, Table::Cluster, tables::cluster::LINEAGE).and_then(Lineage::from_row)
    }

    /// Drops the lineage ID from rows that etcd has used. The ID may be stale, because etcd keeps
    /// the row even through a restore.
    pub fn forget_lineage(&mut self) {
        self.rows
            .remove(&(Table::Cluster, tables::cluster::LINEAGE.to_vec()));
    }

    /// Keeps the v2 keys of the state that this import replaces. Use it for a snapshot of etcd 3.6
    /// or newer, which only synthesizes the v2 store in its message. No v2 key is written while
    /// such a member belongs to the cluster. Call it before [`Importer::complete`].
    pub fn keep_v2(&mut self) {
        let mut kept = v2::Store::of(self.v2_before.clone());
        kept.unsettle();
        self.set_v2(&kept);
    }

    /// Adds a row of [`backup::BUCKET`]. Only a restore reads this bucket.
    ///
    /// # Errors
    /// A fault if the row is invalid.
    pub fn backup_row(&mut self, key: &[u8], value: &[u8]) -> Result<(), Fault> {
        match backup::row(key, value)? {
            backup::Row::Applied(applied) => self.v2_applied = Some(applied),
            backup::Row::V2(key, value) => {
                self.rows.insert((Table::V2, key.to_vec()), value.to_vec());
            }
        }
        Ok(())
    }

    /// Turns the rows of a backup into those of a new cluster. The log of that cluster begins with
    /// one entry for each of its `members`, and the state includes these entries.
    ///
    /// # Errors
    /// The v2 keys are corrupt.
    pub fn start_new_cluster(&mut self, members: &[Member]) -> Result<V2Keys, Fault> {
        assert!(!members.is_empty(), "a cluster has a member");
        let mut v2 = v2_of(of(&self.rows, Table::V2))?;
        let keys = match self.v2_applied {
            None => V2Keys::Absent,
            Some(applied) if applied == self.applied => V2Keys::Restored(v2.as_view().len()),
            Some(_) => {
                v2 = v2::Store::default();
                V2Keys::Outdated
            }
        };

        // etcd's restore counts these changes too. Members restored by either tool must have the
        // same v2 index.
        for member in members {
            v2.count_member_change(v2::Action::Create, membership::raft_attributes(member.id));
        }
        self.set_v2(&v2);

        let mut voters: Vec<u64> = members.iter().map(|member| member.id).collect();
        voters.sort_unstable();
        let conf_state = membership::conf_state_to_json(&ConfState {
            voters,
            ..ConfState::default()
        });
        let row = (Table::Meta, tables::meta::CONF_STATE.to_vec());
        self.rows.insert(row, conf_state);

        self.replace_members(membership::Reported {
            members: members.to_vec(),
            ..Default::default()
        });

        self.applied = (members.len() as u64, crate::bootstrap::BOOTSTRAP_TERM);
        Ok(keys)
    }

    /// Size of the records that are in memory only or being written, in units of one flush.
    #[must_use]
    pub fn gathered(&self) -> u64 {
        self.segments.unflushed_bytes() / self.flush_bytes
    }

    /// Makes the records so far durable, so that the checkpoint has little left to write.
    ///
    /// # Errors
    /// A fault, if the disk fails.
    pub fn flush(&mut self) -> Result<(), Fault> {
        let flushed = self.begin_flush().run()?;
        self.flushed(flushed);
        assert_eq!(self.segments.unflushed_bytes(), 0);
        Ok(())
    }

    /// Like [`Importer::flush`], as a job that can run elsewhere while more rows are added. Only
    /// one at a time. Pass its result to [`Importer::flushed`].
    pub fn begin_flush(&mut self) -> FlushJob {
        self.segments.flush()
    }

    /// Ends a job of [`Importer::begin_flush`].
    pub fn flushed(&mut self, flushed: Flushed) {
        self.segments.flushed(flushed);
    }

    /// The memory that the index of the rows so far needs, if it does not fit
    /// [`beside`](Importer::beside) the running state.
    pub fn excess(&mut self) -> Option<u64> {
        self.loader.excess()
    }

    /// Cancels the import and removes its files.
    ///
    /// # Errors
    /// A fault, if the disk fails.
    pub fn abandon(self) -> Result<(), Fault> {
        self.segments.discard()
    }

    /// Returns the state, and the checkpoint that makes it durable and replaces the catalog's
    /// content. Write nothing else before that checkpoint has run.
    ///
    /// If the new index does not fit into memory [`beside`](Importer::beside) the running one, the
    /// state has no keys, and has a [`State::fault`] that asks for a restart.
    ///
    /// # Errors
    /// As [`State::open`].
    pub fn finish(mut self) -> Result<(State, CheckpointJob), Fault> {
        // Removes the rows of one table from `self.rows`, and returns them.
        let mut take = |table| {
            let mut rows = self.rows.split_off(&(table, Vec::new()));
            let later = rows.keys().map(|row| row.0).find(|other| *other != table);
            if let Some(later) = later {
                self.rows.append(&mut rows.split_off(&(later, Vec::new())));
            }
            rows.into_iter().map(|((_, key), value)| (key, value))
        };

        let bulk = (leases_of(take(Table::Lease))?, v2_of(take(Table::V2))?);
        let rows = self.rows.iter();
        let rows = rows.map(|((table, key), value)| (*table, key.clone(), Some(value.clone())));
        let changes = rows.collect();

        let excess = self.loader.excess();
        let loader = if excess.is_some() {
            Loader::default()
        } else {
            self.loader
        };
        let mut state = state(
            self.params,
            self.segments,
            loader,
            self.rows,
            bulk,
            self.applied,
        )?;

        state.fault = excess.map(|bytes| {
            let size = storage::human::size(bytes);
            let text = format!(
                "a snapshot from another member is stored, but its index of about {size} does not \
                 fit into memory alongside the old one; the member must restart. Nothing is lost."
            );
            Fault::new(FaultKind::Reopen, text)
        });

        let flush = state.store.segments.flush();
        let bulk = state.bulk();
        Ok((
            state,
            CheckpointJob::replacing(flush, self.applied, changes, bulk),
        ))
    }

    fn set_v2(&mut self, v2: &v2::Store) {
        self.rows.retain(|(table, _), _| *table != Table::V2);
        v2.as_view().rows(|key, value| {
            self.rows.insert((Table::V2, key.to_vec()), value.to_vec());
            true
        });
    }

    fn replace_members(&mut self, told: membership::Reported) {
        self.rows
            .retain(|(table, _), _| !matches!(table, Table::Members | Table::MembersRemoved));
        let key = |id| membership::id_to_hex(id).into_bytes();
        for member in told.members {
            let row = (Table::Members, key(member.id));
            self.rows.insert(row, member.to_json());
        }
        for id in told.removed {
            let row = (Table::MembersRemoved, key(id));
            self.rows.insert(row, b"removed".to_vec());
        }
    }

    fn record(&mut self, key: &[u8], kv: Bytes) -> Result<(), Fault> {
        let (revision, tombstone) = revision_of(key)?;
        let pair = record::decode(revision, kv.clone())?;
        let meta = RecordMeta {
            revision,
            tombstone,
            key: &pair.key,
            create_revision: pair.create_revision,
            version: pair.version,
            lease: pair.lease,
        };
        self.loader.push(&meta)?;
        self.segments.append(revision, tombstone, kv);
        Ok(())
    }
}

/// Parses the key of a row in the bucket `key`: see [`crate::mvcc`].
pub(crate) fn revision_of(key: &[u8]) -> Result<(Revision, bool), Fault> {
    let number = |from: usize| {
        key.get(from..from + 8)
            .and_then(|bytes| bytes.try_into().ok())
            .map(i64::from_be_bytes)
    };
    match (number(0), key.get(8), number(9), key.get(17..)) {
        (Some(main), Some(b'_'), Some(sub), Some(rest @ ([] | [b't']))) => {
            Ok((Revision { main, sub }, !rest.is_empty()))
        }
        _ => Err(Fault::new(
            FaultKind::Corrupted,
            format!(
                "bucket \"key\" has a row \"{}\" that is not a revision; the file is corrupt or not from etcd.",
                key.escape_ascii()
            ),
        )),
    }
}

pub(crate) fn number(table: Table, key: &[u8], value: &[u8]) -> Result<u64, Fault> {
    let bytes = value
        .try_into()
        .map_err(|_| corrupt(table, key, "the value is not 8 bytes"))?;
    Ok(u64::from_be_bytes(bytes))
}

pub(crate) fn of(rows: &Rows, table: Table) -> impl Iterator<Item = (&[u8], &[u8])> {
    let from = rows
        .range((table, Vec::new())..)
        .take_while(move |((other, _), _)| *other == table);
    from.map(|((_, key), value)| (key.as_slice(), value.as_slice()))
}

fn get<'a>(rows: &'a Rows, table: Table, key: &[u8]) -> Option<&'a [u8]> {
    rows.get(&(table, key.to_vec())).map(Vec::as_slice)
}

fn alarms_of(rows: &Rows) -> Result<alarm::Table, Fault> {
    let mut alarms = alarm::Table::default();
    for (key, _) in of(rows, Table::Alarm) {
        let alarm = AlarmMember::decode(key).map_err(|error| corrupt(Table::Alarm, key, error))?;
        alarms.raise(alarm.member_id, alarm.alarm);
    }
    Ok(alarms)
}

pub(crate) fn leases_of(
    rows: impl Iterator<Item = (impl AsRef<[u8]>, impl AsRef<[u8]>)>,
) -> Result<lease::Table, Fault> {
    let mut leases = lease::Table::default();
    for (key, value) in rows {
        let (key, value) = (key.as_ref(), value.as_ref());
        let lease =
            leasepb::Lease::decode(value).map_err(|error| corrupt(Table::Lease, key, error))?;
        if key != lease::row_key(lease.id) {
            return Err(corrupt(Table::Lease, key, "lease ID mismatch"));
        }
        leases.restore(
            lease.id,
            Lease {
                ttl_s: lease.ttl,
                remaining_s: lease.remaining_ttl,
            },
        );
    }
    Ok(leases)
}

pub(crate) fn v2_of(
    rows: impl Iterator<Item = (impl AsRef<[u8]>, impl AsRef<[u8]>)>,
) -> Result<v2::Store, Fault> {
    v2::Store::restore(rows).map_err(|(key, why)| corrupt(Table::V2, &key, why))
}

fn members_of(rows: &Rows) -> Result<Membership, Fault> {
    let mut members = Vec::new();
    for (key, value) in of(rows, Table::Members) {
        let member =
            Member::from_json(value).map_err(|error| corrupt(Table::Members, key, error))?;
        if key != membership::id_to_hex(member.id).as_bytes() {
            return Err(corrupt(Table::Members, key, "member ID mismatch"));
        }
        members.push(member);
    }

    let mut removed = Vec::new();
    for (key, _) in of(rows, Table::MembersRemoved) {
        let id = std::str::from_utf8(key)
            .ok()
            .and_then(membership::id_from_hex);
        removed.push(id.ok_or_else(|| corrupt(Table::MembersRemoved, key, "invalid member ID"))?);
    }

    let key = tables::meta::CONF_STATE;
    let conf_state = match get(rows, Table::Meta, key) {
        Some(json) => membership::conf_state_from_json(json)
            .map_err(|error| corrupt(Table::Meta, key, error))?,
        None => ConfState::default(),
    };
    if !conf_state.voters_outgoing.is_empty() || !conf_state.learners_next.is_empty() {
        return Err(corrupt(
            Table::Meta,
            key,
            "a joint configuration is not supported",
        ));
    }

    let count = members.len();
    let witness = get(rows, Table::Meta, key).map_or(Ok(None), membership::Witness::from_json);
    let witness = witness.map_err(|error| corrupt(Table::Meta, key, error))?;
    let membership = Membership::restore(members, removed, &conf_state, witness);
    assert_eq!(membership.members.len(), count, "two rows have one id");
    Ok(membership)
}

fn version_of(rows: &Rows) -> Result<ClusterVersion, Fault> {
    let mut version = ClusterVersion::default();
    let key = tables::cluster::CLUSTER_VERSION;
    if let Some(text) = get(rows, Table::Cluster, key) {
        let parsed = std::str::from_utf8(text).ok().and_then(Version::parse);
        version.version =
            Some(parsed.ok_or_else(|| corrupt(Table::Cluster, key, "invalid version"))?);
    }

    let key = tables::cluster::DOWNGRADE;
    if let Some(json) = get(rows, Table::Cluster, key) {
        version.downgrade_target = membership::downgrade_from_json(json)
            .map_err(|error| corrupt(Table::Cluster, key, error))?;
    }
    Ok(version)
}

/// The later of the scheduled and the finished compaction, or -1 if there is none. A compaction
/// that was scheduled before a restart is in force after it.
fn compacted_revision(rows: &Rows) -> Result<i64, Fault> {
    let mut compacted = -1;
    for key in [
        tables::meta::SCHEDULED_COMPACT_REV,
        tables::meta::FINISHED_COMPACT_REV,
    ] {
        if let Some(value) = get(rows, Table::Meta, key) {
            let main = value.first_chunk().map(|main| i64::from_be_bytes(*main));
            let main = main
                .filter(|main| *main >= 0)
                .ok_or_else(|| corrupt(Table::Meta, key, "invalid revision"))?;
            compacted = compacted.max(main);
        }
    }
    Ok(compacted)
}

fn auth_of(
    rows: &Rows,
    version: &ClusterVersion,
) -> Result<(auth::Store, auth::MissingRevision), Fault> {
    let (store, missing) = auth::restore(rows, version.is_at_least(3, 7))?;
    planted!(AuthNotRestored => return Ok((auth::Store::new(), missing)));
    Ok((store, missing))
}

pub(crate) fn corrupt(table: Table, key: &[u8], what: impl std::fmt::Display) -> Fault {
    Fault::new(
        FaultKind::Corrupted,
        format!(
            "table {}, key \"{}\": {what}; the member cannot start.",
            table.name(),
            key.escape_ascii()
        ),
    )
    .diagnosed(Diagnosis::Corrupt)
}
