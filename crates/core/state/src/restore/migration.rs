//! Builds the state for an in-place migration from an etcd data directory.
//!
//! Up to etcd 3.5, the backend file holds keys, leases and users as of one log entry. Members, the
//! cluster version and the v2 keys are in a Raft snapshot of an earlier entry. A [`ClusterPart`]
//! replays these up to the backend's entry, and [`Importer::adopt`] merges the two parts.

use std::sync::Arc;

use bytes::Bytes;
use proto::raftpb::{ConfState, Entry, Snapshot};
use storage::catalog::{Catalog, Table};
use storage::disk::MemDisk;
use storage::fault::{Fault, FaultKind};
use storage::segments::SegmentsOptions;

use super::{Importer, get, of};
use crate::tables::{auth, cluster, meta};
use crate::{Params, ReadView, State, apply, membership};

/// Members, the cluster's version and the v2 keys, without any other data. It exists only in
/// memory.
pub struct ClusterPart(State);

impl ClusterPart {
    /// The part as of a raft snapshot. Without a snapshot, the part before the first entry.
    ///
    /// # Errors
    /// The snapshot's v2 store is corrupt.
    pub fn of_snapshot(snapshot: Option<&Snapshot>) -> Result<ClusterPart, Fault> {
        let mut importer = in_memory()?;
        if let Some(snapshot) = snapshot {
            let corrupt = |why| {
                let text = format!("the v2 store in the snapshot is corrupt: {why}");
                Fault::new(FaultKind::Corrupted, text)
            };
            importer.complete(snapshot).map_err(corrupt)?;
            importer.applied.0 = snapshot.metadata.as_ref().map_or(0, |of| of.index());

            let told = membership::from_v2_store(snapshot.data()).map_err(corrupt)?;
            if let Some(version) = told.version {
                let row = (Table::Cluster, cluster::CLUSTER_VERSION.to_vec());
                importer.rows.insert(row, version.into_bytes());
            }
        }
        Ok(ClusterPart(importer.finish()?.0))
    }

    /// The part in a backend file of etcd 3.6 or newer, at `applied`. `rows` are bucket, key and
    /// value. `conf_state` replaces that of the file, which a restore does not update.
    ///
    /// # Errors
    /// A row is corrupt.
    pub fn of_backend(
        rows: &[(String, Bytes, Bytes)],
        applied: (u64, u64),
        conf_state: Option<&ConfState>,
    ) -> Result<ClusterPart, Fault> {
        let mut importer = in_memory()?;
        for (bucket, key, value) in rows {
            importer.take(bucket, key, value.clone())?;
        }

        importer
            .rows
            .retain(|(table, key), _| is_of_cluster(*table, key));
        if let Some(conf_state) = conf_state {
            let row = (Table::Meta, meta::CONF_STATE.to_vec());
            importer
                .rows
                .insert(row, membership::conf_state_to_json(conf_state));
        }

        importer.keep_v2();
        importer.applied = applied;
        Ok(ClusterPart(importer.finish()?.0))
    }

    /// Applies the next entry if it changes this part. Any other entry only advances the index.
    ///
    /// # Errors
    /// As [`State::apply`].
    pub fn follow(&mut self, entry: &Entry) -> Result<(), Fault> {
        let empty = Entry {
            index: entry.index,
            term: entry.term,
            ..Entry::default()
        };
        let is_wanted = apply::is_for_v2_store(entry);
        self.0.apply(if is_wanted { entry } else { &empty })?;
        assert_eq!(self.0.applied().0, entry.index());
        Ok(())
    }

    /// This part after the last entry.
    #[must_use]
    pub fn view(&self) -> ReadView {
        self.0.view()
    }
}

impl Importer {
    /// Completes all rows of a backend file with the view of a [`ClusterPart`] at the file's entry.
    /// `is_before_3_4`: see [`crate::auth::Store::is_unsettled`].
    pub fn adopt(&mut self, part: &ReadView, is_before_3_4: bool) {
        assert_eq!(part.key_count(), 0, "keys come from the backend file");

        self.rows
            .retain(|(table, key), _| !is_of_cluster(*table, key));
        let rows = part.rows.iter();
        let rows = rows.filter(|((table, key), _)| is_of_cluster(*table, key));
        self.rows
            .extend(rows.map(|(row, value)| (row.clone(), value.clone())));
        self.set_v2(&crate::v2::Store::of(part.v2.clone()));
        self.applied = part.applied;

        // Keep the lineage row only in a restored directory that has not run yet. There it names
        // the parent.
        if self.applied.1 > crate::bootstrap::BOOTSTRAP_TERM {
            self.forget_lineage();
        }

        let row = (Table::Auth, auth::UNSETTLED_AT.to_vec());
        self.rows.remove(&row);
        if is_before_3_4 {
            let revision = get(&self.rows, Table::Auth, auth::AUTH_REVISION);
            let revision = revision.map_or(1_u64.to_be_bytes().into(), <[u8]>::to_vec);
            self.rows.insert(row, revision);
        }

        let members = of(&self.rows, Table::Members).count();
        assert_eq!(members, part.members().members.len());
    }
}

fn in_memory() -> Result<Importer, Fault> {
    let disk = Arc::new(MemDisk::new());
    Catalog::open(disk.clone(), "store")?;
    Importer::new(Params::default(), disk, "store", SegmentsOptions::default())
}

fn is_of_cluster(table: Table, key: &[u8]) -> bool {
    match table {
        Table::Members | Table::MembersRemoved => true,
        Table::Cluster => key == cluster::CLUSTER_VERSION,
        Table::Meta => key == meta::CONF_STATE,
        _ => false,
    }
}
