//! Hashes of all replicated data at one position of the log.
//!
//! v2 keys, users, leases and members have no history, so members can only compare them at the same
//! position. A member that wants to compare proposes a [`mark`]. Applying it returns a [`Mark`] in
//! O(1), and another thread computes its [`Digest`]. The v3 keys have a history, so a mark holds
//! only their revision, and [`Digest::hash_keys`] reads them from a later view.
//!
//! A digest covers meanings, not stored bytes, and nothing that may differ between healthy members.
//! It is sent between members, so the hash of given data must never change.

use std::fmt;
use std::sync::Arc;

use proto::etcdserverpb::{AlarmRequest, AlarmType, InternalRaftRequest};
use serde::{Deserialize, Serialize};

use crate::view::SmallTables;
use crate::{ReadView, State, lease, v2};

/// etcd raises the TTL of a lease to 1.5 times the member's election timeout, and at most to this
/// value. Members that received the lease in an etcd snapshot have the raised TTL, and the others
/// have that of the log entry. The digest therefore treats all TTLs up to this value as equal.
const TTL_RAISED_MAX_S: i64 = 75;

/// A request that changes nothing in any release of etcd or Quorate: it lists the alarms. It
/// carries the fields that only Quorate knows.
#[must_use]
pub fn carrier() -> InternalRaftRequest {
    InternalRaftRequest {
        alarm: Some(AlarmRequest::default()),
        ..InternalRaftRequest::default()
    }
}

/// The request at whose position every member takes a [`Mark`].
#[must_use]
pub fn mark() -> InternalRaftRequest {
    InternalRaftRequest {
        mark: true,
        ..carrier()
    }
}

/// The data at one position of the log.
#[derive(Clone)]
pub struct Mark {
    /// Raft index of the position.
    pub index: u64,
    v2: v2::View,
    leases: lease::View,
    small: Arc<SmallTables>,
    keys: KeysDigest,
}

/// Hashes of the data at a [`Mark`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest {
    /// Nodes of the v2 API, with their indexes counted back from `v2_newest`.
    pub v2: u64,
    /// The highest index of a node of the v2 API.
    pub v2_newest: u64,
    /// The index of the v2 store.
    pub v2_index: u64,
    /// Users without their passwords, roles, the auth revision, and whether authentication is on.
    pub users: u32,
    /// Password hashes. They are separate because each etcd 3.4 member uses its own salt.
    pub passwords: u32,
    /// Ids and TTLs of leases.
    pub leases: u32,
    /// Members, removed members, alarms and the cluster's version.
    pub members: u32,
    pub keys: KeysDigest,
}

/// The v3 keys at a [`Mark`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeysDigest {
    pub revision: i64,
    /// Hashes are comparable only after the same compaction.
    pub compacted: i64,
    /// `None` before [`Digest::hash_keys`], or if hashing has failed.
    pub hash: Option<u32>,
}

impl Digest {
    /// Adds the hash of the v3 keys, unless a compaction has followed the mark. `view` must not be
    /// older than the mark. Walks the whole index.
    #[must_use]
    pub fn hash_keys(mut self, view: &ReadView) -> Digest {
        let keys = &mut self.keys;
        if keys.compacted == view.compact_revision() {
            assert!(
                view.revision() >= keys.revision,
                "the view is older than the mark"
            );
            assert!(
                keys.compacted <= keys.revision,
                "the mark's revision is compacted"
            );

            // Avoid `ReadView::hash_kv`: the hash that it keeps for a compaction is lost at a
            // restart.
            let hashed = view.reader().hash_kv(keys.revision);
            keys.hash = hashed.ok().map(|hashed| {
                assert_eq!(
                    hashed.compact_revision, keys.compacted,
                    "another compaction"
                );
                hashed.hash
            });
        }
        self
    }
}

impl Mark {
    pub(crate) fn of(state: &State, index: u64) -> Mark {
        assert_eq!(
            index,
            state.applied.0 + 1,
            "a mark is of the entry being applied"
        );
        Mark {
            index,
            v2: state.v2.view(),
            leases: state.leases.view(),
            small: Arc::clone(&state.small),
            keys: KeysDigest {
                revision: state.store.revision,
                compacted: state.store.compacted,
                hash: None,
            },
        }
    }

    /// Reads all nodes of the v2 API and all leases.
    #[must_use]
    pub fn digest(&self) -> Digest {
        let (v2, v2_newest) = self.v2.hash();
        let (users, passwords) = self.users();

        let mut leases = Hash::default();
        for (id, lease) in self.leases.all() {
            leases.add(id.to_be_bytes());
            leases.add(lease.ttl_s.max(TTL_RAISED_MAX_S).to_be_bytes());
        }

        Digest {
            v2,
            v2_newest,
            v2_index: self.v2.index(),
            users,
            passwords,
            leases: leases.0,
            members: self.members(),
            keys: self.keys,
        }
    }

    fn users(&self) -> (u32, u32) {
        let auth = &self.small.auth;
        let mut users = Hash::default();
        let mut passwords = Hash::default();
        users.add([u8::from(auth.is_enabled())]);
        users.add(auth.revision().to_be_bytes());

        for name in auth.user_names() {
            let Some(user) = auth.user(&name) else {
                continue;
            };
            users.add(&name);
            users.add([u8::from(user.has_no_password())]);
            users.add_set(user.roles());
            passwords.add(user.password_hash());
        }

        for name in auth.role_names() {
            let permissions = auth.role(&name).into_iter();
            let permissions = permissions.flat_map(|role| &role.key_permission);
            users.add(&name);
            users.add_set(permissions.map(prost::Message::encode_to_vec));
        }
        (users.0, passwords.0)
    }

    fn members(&self) -> u32 {
        let SmallTables {
            members,
            alarms,
            version,
            ..
        } = &*self.small;
        let mut hash = Hash::default();
        for member in members.members.values() {
            hash.add(member.id.to_be_bytes());
            hash.add([u8::from(member.is_learner)]);
            hash.add(&member.name);
            hash.add_set(member.peer_urls());
            hash.add_set(&member.client_urls);
        }

        hash.add_set(members.removed.iter().map(|id| id.to_be_bytes()));
        // Hash only NOSPACE alarms: quarantines are listed as CORRUPT, and an etcd snapshot does
        // not contain them.
        let full = alarms.get(AlarmType::Nospace as i32).into_iter();
        hash.add_set(full.map(|alarm| alarm.member_id.to_be_bytes()));
        hash.add_set(version.version.map(|version| version.to_string()));
        hash.add_set(&version.downgrade_target);
        hash.0
    }
}

impl ReadView {
    /// The data of this view, as a mark at its position would have it.
    #[must_use]
    pub fn mark(&self) -> Mark {
        Mark {
            keys: KeysDigest {
                revision: self.revision(),
                compacted: self.compact_revision(),
                hash: None,
            },
            index: self.applied.0,
            v2: self.v2.clone(),
            leases: self.leases.clone(),
            small: Arc::clone(&self.small),
        }
    }
}

impl fmt::Debug for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Mark({})", self.index)
    }
}

impl PartialEq for Mark {
    fn eq(&self, other: &Mark) -> bool {
        self.index == other.index
    }
}

/// A hash of a sequence of fields.
#[derive(Default)]
struct Hash(u32);

impl Hash {
    fn add(&mut self, field: impl AsRef<[u8]>) {
        let field = field.as_ref();
        self.0 = crc32c::crc32c_append(self.0, &(field.len() as u64).to_be_bytes());
        self.0 = crc32c::crc32c_append(self.0, field);
    }

    /// Adds fields whose order has no meaning.
    fn add_set<F: AsRef<[u8]>>(&mut self, fields: impl IntoIterator<Item = F>) {
        let mut fields: Vec<F> = fields.into_iter().collect();
        fields.sort_by(|a, b| a.as_ref().cmp(b.as_ref()));
        self.add((fields.len() as u64).to_be_bytes());
        fields.iter().for_each(|field| self.add(field));
    }
}
