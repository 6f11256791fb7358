//! The memory that the state needs, computed from the sizes of its parts.
//!
//! The invariant: a member can apply, read and restart with whatever it has accepted. Each resident
//! structure keeps its size up to date, and this module has the only formulas that turn sizes into
//! memory. The server stops accepting data well before [`Footprint::bytes`] reaches the memory
//! limit. A start is refused only if a part of the same sum exceeds that limit, and it builds
//! nothing that the running member did not have.
//!
//! A new resident structure gets a term in [`Footprint::of`], and a row in `proto::growth::Data`.

use storage::catalog::Table;

use crate::State;

/// Memory of a member without data.
pub(crate) const PROGRAM_BYTES: u64 = 24 << 20;

/// Memory overhead of a key, excluding its bytes, and of its attachment to a lease, excluding two
/// more copies of its bytes. Measured with keys of 64 and 200 bytes.
const KEY_BYTES: u64 = 34;
const LEASED_KEY_BYTES: u64 = 16;
/// An old version takes 5 to 20 bytes in its queue, and 8 or 16 in the table of its segment.
const OLD_VERSION_BYTES: u64 = 24;
/// Memory of a lease in its tree and in the leader's clock, or of its row while a start reads the
/// catalog.
const LEASE_BYTES: u64 = 160;
/// Temporary memory for the deletion of a key: a copy of its index entry, its old version, the position
/// of its tombstone, and the buffers for a key of [`SHORT_KEY_BYTES`].
const DELETION_BYTES: u64 = 58;
const SHORT_KEY_BYTES: u64 = 48;
/// The most memory for the buffers of a deletion. Its tombstones are written in slices, while other
/// threads compress and rewrite the earlier slices.
const DELETION_BUFFERS_BYTES: u64 = 40 << 20;

/// Size of a row of a small table, of a permission or of a grant, besides its bytes.
pub(crate) const ITEM_BYTES: u64 = 64;
/// Permanent copies of the small tables: decoded (with each name twice), as rows, and in the
/// catalog.
const TABLE_COPIES: u64 = 4;
/// Further copies during a change: in views, in the entry's working copy, and in a checkpoint.
const TABLE_COPIES_CHANGING: u64 = 8;

/// The counts that determine the memory of the key index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct IndexSize {
    /// Entries of the index, including deleted keys that no compaction has removed yet.
    pub keys: u64,
    pub key_bytes: u64,
    pub old_versions: u64,
    /// Keys that are attached to a lease.
    pub leased_keys: u64,
    pub leased_key_bytes: u64,
}

impl IndexSize {
    pub(crate) fn add_key(&mut self, key: &[u8], is_leased: bool) {
        self.keys += 1;
        self.key_bytes += key.len() as u64;
        if is_leased {
            self.leased_keys += 1;
            self.leased_key_bytes += key.len() as u64;
        }
        assert!(
            self.leased_keys <= self.keys,
            "a leased key is not counted as a key"
        );
    }

    /// Memory of the index. Common prefixes count in full, because the saving depends on the order
    /// of insertion.
    pub(crate) fn bytes(&self) -> u64 {
        // Nodes of the tree are not full. The cap reflects that this matters little for very long
        // keys.
        let slack = (self.key_bytes / 4).min(self.keys * 256);
        let keys = self.keys * KEY_BYTES + self.key_bytes + slack;
        let leased = self.leased_keys * LEASED_KEY_BYTES + 2 * self.leased_key_bytes;
        keys + leased + self.old_versions * OLD_VERSION_BYTES
    }
}

/// Memory for a deletion of all keys, which needs its index entries and its buffers at the same time.
fn deletion_bytes(live_keys: u64, key_bytes: u64) -> u64 {
    let excess = key_bytes.saturating_sub(live_keys * SHORT_KEY_BYTES);
    let buffers = (excess / 4).min(DELETION_BUFFERS_BYTES);
    // Long keys are few, but their buffers take a larger share.
    let long_key_buffers = (key_bytes / 2).min(DELETION_BUFFERS_BYTES);
    (live_keys * DELETION_BYTES + buffers).max(long_key_buffers)
}

/// The sizes of the resident parts of a state, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Footprint {
    /// Memory of the keys, their old versions, and their attachments to leases.
    pub index: u64,
    /// Memory of the leases.
    pub leases: u64,
    /// Memory of the v2 keys and their last changes.
    pub v2: u64,
    /// Size of one copy of the users and roles.
    pub users: u64,
    /// Size of one copy of the members, including the ids of removed ones.
    pub members: u64,
    /// Size of one copy of the alarms.
    pub alarms: u64,
    /// Memory for a deletion of all keys.
    deletion: u64,
}

impl Footprint {
    /// Computes the footprint in O(1).
    pub(crate) fn of(state: &State) -> Footprint {
        let rows = |table| state.tables.bytes(table);
        let auth_items = state.small.auth.items() * ITEM_BYTES;
        Footprint {
            index: state.index_size().bytes(),
            leases: state.leases.as_view().count() * LEASE_BYTES,
            v2: state.v2.as_view().memory_bytes(),
            users: rows(Table::AuthUsers) + rows(Table::AuthRoles) + auth_items,
            members: rows(Table::Members) + rows(Table::MembersRemoved),
            alarms: rows(Table::Alarm),
            deletion: deletion_bytes(state.store.index.weight(), state.store.key_bytes),
        }
    }

    /// Size of one copy of the small tables: users, roles, members and alarms.
    #[must_use]
    pub fn tables(&self) -> u64 {
        self.users + self.members + self.alarms
    }

    /// Memory of a member with this state and without clients, running or starting.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        PROGRAM_BYTES + self.index + self.leases + self.v2 + self.tables() * TABLE_COPIES
    }

    /// Further memory for the requests that remove data. They are never refused, and one of them
    /// may delete all keys.
    #[must_use]
    pub fn removal_bytes(&self) -> u64 {
        self.deletion + self.tables() * TABLE_COPIES_CHANGING
    }
}
