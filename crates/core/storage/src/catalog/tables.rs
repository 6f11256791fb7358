//! The tables of the catalog, in memory.

use std::collections::BTreeMap;
use std::sync::Arc;

/// A table, named after the etcd bucket with the same content.
///
/// The numbers are on disk: a new table gets a new number, and old numbers are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Table {
    /// `meta`: consistent index, compaction markers, conf state, storage version.
    Meta = 1,
    /// `lease`.
    Lease = 2,
    /// `auth`.
    Auth = 3,
    /// `authUsers`.
    AuthUsers = 4,
    /// `authRoles`.
    AuthRoles = 5,
    /// `members`.
    Members = 6,
    /// `members_removed`.
    MembersRemoved = 7,
    /// `cluster`.
    Cluster = 8,
    /// `alarm`.
    Alarm = 9,
    /// The tree of the v2 API, which etcd keeps outside bbolt.
    V2 = 10,
    /// Data about this member's own files. Never part of a hash or of a snapshot.
    Local = 11,
}

impl Table {
    /// All tables, in the order of their numbers.
    pub const ALL: [Table; 11] = [
        Table::Meta,
        Table::Lease,
        Table::Auth,
        Table::AuthUsers,
        Table::AuthRoles,
        Table::Members,
        Table::MembersRemoved,
        Table::Cluster,
        Table::Alarm,
        Table::V2,
        Table::Local,
    ];

    /// etcd's name of the bucket.
    pub fn name(self) -> &'static str {
        match self {
            Table::Meta => "meta",
            Table::Lease => "lease",
            Table::Auth => "auth",
            Table::AuthUsers => "authUsers",
            Table::AuthRoles => "authRoles",
            Table::Members => "members",
            Table::MembersRemoved => "members_removed",
            Table::Cluster => "cluster",
            Table::Alarm => "alarm",
            Table::V2 => "v2",
            Table::Local => "local",
        }
    }

    /// Whether the table may have millions of rows. The catalog keeps such a table on disk only:
    /// see [`super::Bulk`].
    pub fn is_bulk(self) -> bool {
        matches!(self, Table::Lease | Table::V2)
    }

    pub(super) fn from_number(number: u32) -> Option<Table> {
        Table::ALL.into_iter().find(|table| *table as u32 == number)
    }
}

/// The content of all tables. A clone shares each table until it is changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tables {
    maps: BTreeMap<Table, Arc<Pairs>>,
    /// Bytes of all keys and values, plus [`PAIR_BYTES`] for each pair.
    pub(super) bytes: u64,
}

type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

/// Approximate bytes on disk of a pair, besides its key and value.
pub(crate) const PAIR_BYTES: u64 = 8;

impl Tables {
    /// Value of a key.
    pub fn get(&self, table: Table, key: &[u8]) -> Option<&[u8]> {
        self.maps.get(&table)?.get(key).map(Vec::as_slice)
    }

    /// All pairs of a table, by key.
    pub fn iter(&self, table: Table) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.maps
            .get(&table)
            .into_iter()
            .flat_map(|pairs| pairs.iter())
            .map(|(key, value)| (key.as_slice(), value.as_slice()))
    }

    /// The number of pairs in a table.
    pub fn len(&self, table: Table) -> usize {
        self.maps.get(&table).map_or(0, |pairs| pairs.len())
    }

    /// Whether all tables are empty.
    pub fn is_empty(&self) -> bool {
        self.maps.values().all(|pairs| pairs.is_empty())
    }

    /// Takes all pairs out of a table, by key. Each is freed when the caller drops it.
    pub fn take(&mut self, table: Table) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> + use<> {
        let sizes = self
            .iter(table)
            .map(|(key, value)| (key.len() + value.len()) as u64 + PAIR_BYTES);
        self.bytes -= sizes.sum::<u64>();
        Arc::unwrap_or_clone(self.maps.remove(&table).unwrap_or_default()).into_iter()
    }

    /// All tables that are not bulk.
    pub(super) fn small(&self) -> Tables {
        let mut small = Tables::default();
        for table in Table::ALL.into_iter().filter(|table| !table.is_bulk()) {
            self.iter(table)
                .for_each(|(key, value)| small.apply(table, key, Some(value)));
        }
        small
    }

    pub(super) fn apply(&mut self, table: Table, key: &[u8], value: Option<&[u8]>) {
        let map = Arc::make_mut(self.maps.entry(table).or_default());
        let size = |value: &[u8]| key.len() as u64 + value.len() as u64 + PAIR_BYTES;
        let Some(value) = value else {
            self.bytes -= map.remove(key).map_or(0, |old| size(&old));
            return;
        };

        self.bytes += size(value);
        let stored = map.entry(key.to_vec()).and_modify(|old| {
            self.bytes -= size(old);
            old.clear();
        });
        // A new value usually has the size of the old one, so reuse the allocation.
        let stored = stored.or_default();
        stored.reserve_exact(value.len());
        stored.extend_from_slice(value);
        stored.shrink_to_fit();
    }
}
