//! The small tables, as rows of etcd's buckets. Keeps the changes since the last checkpoint, and
//! every row for hashes and snapshots.
//!
//! Other modules (`lease`, `membership`, …) set a row here when its subject changes. They define
//! its meaning; this module only stores the bytes. Leases can be many, so their rows are built from
//! their own tree when needed; only their changes are stored here.

use std::collections::BTreeMap;
use std::sync::Arc;

use storage::catalog::Table;

use crate::footprint::ITEM_BYTES;

/// Rows of all tables except the leases.
pub(crate) type Rows = BTreeMap<(Table, Vec<u8>), Vec<u8>>;

/// The rows, and the changes since the last checkpoint.
#[derive(Default)]
pub(crate) struct Tables {
    /// Shared with views; the first change after a view was taken copies them. These rows are few
    /// and change rarely.
    rows: Arc<Rows>,
    changed: BTreeMap<(Table, Vec<u8>), Option<Vec<u8>>>,
    /// Size of the rows of each table, by its number.
    bytes: [u64; Table::ALL.len() + 1],
}

impl Tables {
    /// Rebuilds the tables from rows read from disk.
    pub(crate) fn restore(rows: Rows) -> Tables {
        assert!(rows.keys().all(|(table, _)| !is_kept_elsewhere(*table)));
        let mut tables = Tables::default();
        for ((table, key), value) in &rows {
            tables.bytes[*table as usize] += row_bytes(key, value);
        }
        tables.rows = Arc::new(rows);
        tables
    }

    /// Size of a table's rows.
    pub(crate) fn bytes(&self, table: Table) -> u64 {
        self.bytes[table as usize]
    }

    pub(crate) fn rows(&self) -> Arc<Rows> {
        Arc::clone(&self.rows)
    }

    pub(crate) fn contains(&self, table: Table, key: &[u8]) -> bool {
        self.rows.contains_key(&(table, key.to_vec()))
    }

    /// Stores a row.
    pub(crate) fn set(&mut self, table: Table, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) {
        let (key, value) = (key.into(), value.into());
        assert!(!is_kept_elsewhere(table), "a row of {table:?}");
        assert!(
            table != Table::Meta || ![meta::CONSISTENT_INDEX, meta::TERM].contains(&&key[..]),
            "a snapshot would have this row twice"
        );
        let old = Arc::make_mut(&mut self.rows).insert((table, key.clone()), value.clone());
        self.bytes[table as usize] += row_bytes(&key, &value);
        self.bytes[table as usize] -= old.map_or(0, |old| row_bytes(&key, &old));
        self.changed.insert((table, key), Some(value));
    }

    /// Removes a row.
    pub(crate) fn remove(&mut self, table: Table, key: impl Into<Vec<u8>>) {
        assert!(!is_kept_elsewhere(table), "a row of {table:?}");
        let key = key.into();
        let old = Arc::make_mut(&mut self.rows).remove(&(table, key.clone()));
        self.bytes[table as usize] -= old.map_or(0, |old| row_bytes(&key, &old));
        self.changed.insert((table, key), None);
    }

    /// Adds the change of a row that is stored elsewhere (a lease, or local data).
    pub(crate) fn note(&mut self, table: Table, key: impl Into<Vec<u8>>, value: Option<Vec<u8>>) {
        assert!(
            is_kept_elsewhere(table),
            "views would lack a row of {table:?}"
        );
        self.changed.insert((table, key.into()), value);
    }

    /// Returns the changes since the last call, sorted by table and key; for each row only the last
    /// one.
    pub(crate) fn take_changes(&mut self) -> Vec<(Table, Vec<u8>, Option<Vec<u8>>)> {
        let changed = std::mem::take(&mut self.changed);
        changed
            .into_iter()
            .map(|((table, key), value)| (table, key, value))
            .collect()
    }
}

fn row_bytes(key: &[u8], value: &[u8]) -> u64 {
    ITEM_BYTES + (key.len() + value.len()) as u64
}

/// Whether only the changes of this table pass through here, and not its rows.
fn is_kept_elsewhere(table: Table) -> bool {
    matches!(table, Table::Lease | Table::V2 | Table::Local)
}

/// Keys of the meta table.
pub(crate) mod meta {
    pub(crate) const CONSISTENT_INDEX: &[u8] = b"consistent_index";
    pub(crate) const TERM: &[u8] = b"term";
    pub(crate) const CONF_STATE: &[u8] = b"confState";
    pub(crate) const SCHEDULED_COMPACT_REV: &[u8] = b"scheduledCompactRev";
    pub(crate) const FINISHED_COMPACT_REV: &[u8] = b"finishedCompactRev";
    pub(crate) const STORAGE_VERSION: &[u8] = b"storageVersion";
}

/// Keys of the cluster table.
pub(crate) mod cluster {
    pub(crate) const CLUSTER_VERSION: &[u8] = b"clusterVersion";
    pub(crate) const DOWNGRADE: &[u8] = b"downgrade";
    /// Not etcd's. See [`crate::lineage`].
    pub(crate) const LINEAGE: &[u8] = b"quorateHistory";
}

/// Keys of the auth table.
pub(crate) mod auth {
    pub(crate) const AUTH_ENABLED: &[u8] = b"authEnabled";
    pub(crate) const AUTH_REVISION: &[u8] = b"authRevision";
    /// Not etcd's. See [`crate::auth::Store::is_unsettled`].
    pub(crate) const UNSETTLED_AT: &[u8] = b"unsettledAt";
}
