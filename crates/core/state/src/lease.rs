//! Leases as agreed on through the raft log: ids, TTLs and attached keys.
//!
//! This module uses no clock. The leader watches for expired leases and proposes to revoke them;
//! here a lease exists until an entry revokes it.
//!
//! All data is in persistent trees, so making a [`View`] takes
//! O(1). Start with [`Table::grant`]. Source of the rules: upstream `server/lease/lessor.go`.

use std::ops::ControlFlow;

use prost::Message as _;
use proto::error;
use proto::leasepb;

use crate::mvcc::tree::{End, Tree, Weight};
use crate::outcome::Rejected;

/// Longest TTL in seconds.
pub const TTL_MAX_S: i64 = 9_000_000_000;

/// Shortest TTL in seconds; a lease with a shorter one gets this. It is one and a half election
/// timeouts, rounded up, with etcd's default timeout.
///
/// All members must apply the same minimum, so it cannot depend on a flag. With a longer election
/// timeout, the member that proposes the grant raises the TTL further. An etcd does not: it
/// proposes the TTL as requested, and each member raises it by its own flag when it applies the
/// entry. So with a longer timeout than the default, such a lease is shorter here than on an etcd.
pub const TTL_MIN_S: i64 = 2;

/// One lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// Granted TTL in seconds.
    pub ttl_s: i64,
    /// Seconds left at the leader's last checkpoint; 0 if there was none since the last renewal.
    pub remaining_s: i64,
}

impl Weight for Lease {
    fn weight(&self) -> u64 {
        1
    }
}

/// Marks a key as attached to a lease. Both are in the tree's key.
#[derive(Clone, Copy, Debug)]
struct Attached;

impl Weight for Attached {
    fn weight(&self) -> u64 {
        1
    }
}

/// Leases and their keys at one moment. A clone takes O(1) and never changes.
#[derive(Clone, Default)]
pub struct View {
    /// Lease id (8 bytes, big endian) → lease.
    leases: Tree<Lease>,
    /// Lease id (8 bytes, big endian) followed by the key.
    attached: Tree<Attached>,
    /// Counts the grants and removals since the start.
    pub(crate) changes: u64,
}

impl View {
    /// The lease `id`, if it exists.
    #[must_use]
    pub fn get(&self, id: i64) -> Option<Lease> {
        self.leases.get(&row_key(id)).copied()
    }

    /// Number of leases.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.leases.len()
    }

    /// The number of leases with these positive ids, and of their keys. O(log n).
    #[must_use]
    pub fn count_in(&self, ids: std::ops::RangeInclusive<i64>) -> (u64, u64) {
        let (first, end) = (row_key(*ids.start()), row_key(ids.end().wrapping_add(1)));
        (
            self.leases.weight_range(&first, End::Key(&end)),
            self.attached.weight_range(&first, End::Key(&end)),
        )
    }

    /// All leases by ascending id, compared as unsigned numbers.
    pub fn all(&self) -> impl Iterator<Item = (i64, Lease)> {
        self.all_from(0)
    }

    /// The same, beginning at the id `first`.
    pub fn all_from(&self, first: i64) -> impl Iterator<Item = (i64, Lease)> {
        let mut cursor = self.leases.range(&row_key(first), End::Unbounded);
        std::iter::from_fn(move || cursor.next().map(|(key, lease)| (id_of(key), *lease)))
    }

    /// The keys attached to lease `id`, in order. Empty if the lease does not exist.
    #[must_use]
    pub fn keys(&self, id: i64) -> Vec<Vec<u8>> {
        self.attached(id).collect()
    }

    /// The same, one by one.
    pub fn attached(&self, id: i64) -> impl Iterator<Item = Vec<u8>> {
        self.attached_from(id, &[])
    }

    /// The same, beginning at the key `first`.
    pub fn attached_from<'v>(
        &'v self,
        id: i64,
        first: &[u8],
    ) -> impl Iterator<Item = Vec<u8>> + use<'v> {
        let prefix = row_key(id);
        let mut cursor = self
            .attached
            .range(&attached_key(id, first), End::Unbounded);
        std::iter::from_fn(move || Some(cursor.next()?.0.strip_prefix(&prefix)?.to_vec()))
    }

    /// Passes the rows of etcd's bucket to `visit`, in order.
    pub(crate) fn rows(
        &self,
        visit: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        self.rows_from(&[], visit)
    }

    /// The same for the rows whose keys are not below `from`.
    pub(crate) fn rows_from(
        &self,
        from: &[u8],
        mut visit: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let mut cursor = self.leases.range(from, End::Unbounded);
        while let Some((key, lease)) = cursor.next() {
            visit(key, &row_of(id_of(key), *lease).encode_to_vec())?;
        }
        ControlFlow::Continue(())
    }
}

/// The id of a key's lease.
#[derive(Clone, Copy, Debug)]
struct Owner(i64);

impl Weight for Owner {
    fn weight(&self) -> u64 {
        1
    }
}

/// The leases, owned by the apply worker.
#[derive(Default)]
pub(crate) struct Table {
    view: View,
    /// The lease of each key that has one.
    owners: Tree<Owner>,
    /// Bytes of these keys.
    owned_bytes: u64,
}

impl Table {
    pub(crate) fn view(&self) -> View {
        assert_eq!(
            self.view.attached.len(),
            self.owners.len(),
            "each attached key has one owner"
        );
        self.view.clone()
    }

    /// Number and bytes of the keys that have a lease.
    pub(crate) fn attached_size(&self) -> (u64, u64) {
        (self.owners.len(), self.owned_bytes)
    }

    /// The current leases, without a clone.
    pub(crate) fn as_view(&self) -> &View {
        &self.view
    }

    pub(crate) fn get(&self, id: i64) -> Option<Lease> {
        self.view.get(id)
    }

    /// Creates a lease and raises its TTL to at least [`TTL_MIN_S`]. Id 0 is rejected with "lease
    /// not found", as in etcd: the server chooses an id before it proposes the request.
    pub(crate) fn grant(&mut self, id: i64, ttl_s: i64) -> Result<Lease, Rejected> {
        if id == 0 {
            return Err(Rejected(&error::LEASE_NOT_FOUND));
        }
        if ttl_s > TTL_MAX_S {
            return Err(Rejected(&error::LEASE_TTL_TOO_LARGE));
        }
        if self.get(id).is_some() {
            return Err(Rejected(&error::LEASE_EXIST));
        }
        let lease = Lease {
            ttl_s: ttl_s.max(TTL_MIN_S),
            remaining_s: 0,
        };
        assert!(
            self.view.attached(id).next().is_none(),
            "new lease {id:016x} has keys"
        );
        self.view.leases.insert(&row_key(id), lease);
        self.view.changes += 1;
        Ok(lease)
    }

    /// Removes a lease. Its keys must have been detached or deleted.
    pub(crate) fn remove(&mut self, id: i64) {
        assert!(
            self.view.attached(id).next().is_none(),
            "lease {id:016x} is removed while keys are attached"
        );
        let removed = self.view.leases.remove(&row_key(id));
        self.view.changes += 1;
        assert!(
            removed.is_some(),
            "lease {id:016x} is removed, but does not exist"
        );
    }

    /// Stores the remaining TTL of a lease. Returns `None` if the lease does not exist.
    pub(crate) fn checkpoint(&mut self, id: i64, remaining_s: i64) -> Option<Lease> {
        let lease = Lease {
            remaining_s,
            ..self.get(id)?
        };
        self.view.leases.insert(&row_key(id), lease);
        Some(lease)
    }

    /// Attaches `key` to lease `id`, which must exist, and detaches it from any other lease. With
    /// id 0 it only detaches.
    pub(crate) fn move_key(&mut self, key: &[u8], id: i64) {
        let before = self.owners.get(key).map_or(0, |owner| owner.0);
        if before == id {
            return;
        }
        if before != 0 {
            let detached = self.view.attached.remove(&attached_key(before, key));
            assert!(
                detached.is_some(),
                "lease {before:016x} lacks a key that it owns"
            );
            self.owned_bytes -= key.len() as u64;
        }
        if id == 0 {
            self.owners.remove(key);
        } else {
            assert!(
                self.get(id).is_some(),
                "a key is attached to lease {id:016x}, which does not exist"
            );
            let old = self.view.attached.insert(&attached_key(id, key), Attached);
            assert!(
                old.is_none(),
                "lease {id:016x} has a key that it does not own"
            );
            self.owners.insert(key, Owner(id));
            self.owned_bytes += key.len() as u64;
        }
    }

    /// Adds a lease read from disk.
    pub(crate) fn restore(&mut self, id: i64, lease: Lease) {
        let old = self.view.leases.insert(&row_key(id), lease);
        assert!(old.is_none(), "lease {id:016x} is restored twice");
    }
}

/// The key of a lease in its table and in etcd's bucket.
pub(crate) fn row_key(id: i64) -> [u8; 8] {
    id.to_be_bytes()
}

/// The lease id in a row's key, which must have 8 bytes.
pub(crate) fn id_of(key: &[u8]) -> i64 {
    i64::from_be_bytes(key.try_into().expect("a lease id has 8 bytes"))
}

/// The content of a lease's table row.
pub(crate) fn row_of(id: i64, lease: Lease) -> leasepb::Lease {
    leasepb::Lease {
        id,
        ttl: lease.ttl_s,
        remaining_ttl: lease.remaining_s,
    }
}

fn attached_key(id: i64, key: &[u8]) -> Vec<u8> {
    let mut joined = Vec::with_capacity(8 + key.len());
    joined.extend_from_slice(&row_key(id));
    joined.extend_from_slice(key);
    joined
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grant_is_refused_in_etcds_order() {
        let mut table = Table::default();
        let text = |result: Result<Lease, Rejected>| result.map_err(|rejected| rejected.0.text);
        assert_eq!(
            text(table.grant(0, TTL_MAX_S + 1)),
            Err(error::LEASE_NOT_FOUND.text)
        );
        assert_eq!(text(table.grant(7, -5)).map(|lease| lease.ttl_s), Ok(2));
        assert_eq!(
            text(table.grant(7, TTL_MAX_S + 1)),
            Err(error::LEASE_TTL_TOO_LARGE.text)
        );
        assert_eq!(
            text(table.grant(7, TTL_MAX_S)),
            Err(error::LEASE_EXIST.text)
        );
    }

    #[test]
    fn a_key_belongs_to_the_lease_it_was_last_put_with() {
        let mut table = Table::default();
        table.grant(1, 10).expect("a new lease");
        table.grant(-1, 10).expect("a new lease");
        table.move_key(b"b", 1);
        table.move_key(b"a", 1);
        table.move_key(b"b", -1);
        let before = table.view();
        table.move_key(b"a", 0);
        assert_eq!(
            (table.view.keys(1), table.view.keys(-1)),
            (vec![], vec![b"b".to_vec()])
        );
        assert_eq!(before.keys(1), [b"a"], "a view does not change");
    }
}
