//! Results of applying an entry: the response, the events for watchers, and the facts for other
//! parts of the member.
//!
//! This module only defines types. Start with [`Applied`].

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use proto::error::RpcError;
use proto::etcdserverpb as pb;
use proto::raftpb;
use storage::fault::Fault;
use storage::segments::Revision;

use crate::membership::Member;
use crate::{Deferred, Tally, v2};

/// The result of applying one entry.
///
/// Every member computes the same `events`, `facts` and `outcome` from the same log, with one
/// exception: the quota. Whether a write exceeds the quota ([`Fact::QuotaExceeded`], with the
/// response "no space") depends on the size of this member's files, as in etcd. The written data is
/// still the same on all members.
#[derive(Debug)]
pub struct Applied {
    /// Raft index of the entry.
    pub index: u64,
    /// Raft term of the entry.
    pub term: u64,
    /// Id of the request; the proposer waits for the response under this id. 0 if no caller can be
    /// waiting.
    pub request_id: u64,
    /// The response for the proposer.
    pub outcome: Result<Response, Rejected>,
    /// Large reads that the response lacks.
    pub deferred: Deferred,
    /// Changes of keys, in revision order; all have the same main revision. Empty if they are too many
    /// for memory: the history has them.
    pub events: Vec<Event>,
    /// Number of those changes, in any case.
    pub changes: u32,
    /// Facts about the new state, in order.
    pub facts: Vec<Fact>,
    /// Changes of v2 keys, in order.
    pub v2: Vec<v2::Change>,
    /// Operations on keys, for the metrics.
    pub tally: Tally,
}

impl Applied {
    /// Whether this was a transaction whose comparisons did not all hold.
    #[must_use]
    pub fn has_failed_comparison(&self) -> bool {
        matches!(&self.outcome, Ok(Response::Txn(response)) if !response.succeeded)
    }
}

/// A request was rejected, on every member alike.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Rejected(pub &'static RpcError);

impl fmt::Debug for Rejected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Rejected({:?}, {:?})", self.0.code, self.0.text)
    }
}

impl fmt::Display for Rejected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.text)
    }
}

impl std::error::Error for Rejected {}

/// The response to an applied request.
///
/// Headers have only the revision; the sender fills in cluster id, member id and term. Responses
/// about members and alarms have no revision, as in etcd.
#[derive(Clone, Debug, PartialEq)]
pub enum Response {
    /// No response: a new leader's empty entry, a member's attributes, or a version.
    None,
    /// A range that went through the log.
    Range(pb::RangeResponse),
    /// Put.
    Put(pb::PutResponse),
    /// Delete.
    DeleteRange(pb::DeleteRangeResponse),
    /// Transaction.
    Txn(pb::TxnResponse),
    /// Compaction. [`crate::State::maintain`] removes the old versions and frees space later.
    Compaction(pb::CompactionResponse),
    /// Lease granted.
    LeaseGrant(pb::LeaseGrantResponse),
    /// Lease revoked.
    LeaseRevoke(pb::LeaseRevokeResponse),
    /// Remaining TTLs stored.
    LeaseCheckpoint(pb::LeaseCheckpointResponse),
    /// Alarms read, raised or cleared.
    Alarm(pb::AlarmResponse),
    /// A membership change was made. These are the members after it, by ascending id.
    Members(Vec<Member>),
    /// Authentication is enabled.
    AuthEnable(pb::AuthEnableResponse),
    /// Authentication is disabled.
    AuthDisable(pb::AuthDisableResponse),
    /// Whether authentication is enabled.
    AuthStatus(pb::AuthStatusResponse),
    /// A token was issued.
    Authenticate(pb::AuthenticateResponse),
    /// User added.
    AuthUserAdd(pb::AuthUserAddResponse),
    /// User deleted.
    AuthUserDelete(pb::AuthUserDeleteResponse),
    /// A user's roles.
    AuthUserGet(pb::AuthUserGetResponse),
    /// Password changed.
    AuthUserChangePassword(pb::AuthUserChangePasswordResponse),
    /// Role granted to a user.
    AuthUserGrantRole(pb::AuthUserGrantRoleResponse),
    /// Role revoked from a user.
    AuthUserRevokeRole(pb::AuthUserRevokeRoleResponse),
    /// The names of all users.
    AuthUserList(pb::AuthUserListResponse),
    /// Role added.
    AuthRoleAdd(pb::AuthRoleAddResponse),
    /// Role deleted.
    AuthRoleDelete(pb::AuthRoleDeleteResponse),
    /// A role's permissions.
    AuthRoleGet(pb::AuthRoleGetResponse),
    /// The result of a v2 request.
    V2(Result<Arc<v2::Event>, v2::Error>),
    /// The names of all roles.
    AuthRoleList(pb::AuthRoleListResponse),
    /// Permission granted to a role.
    AuthRoleGrantPermission(pb::AuthRoleGrantPermissionResponse),
    /// Permission revoked from a role.
    AuthRoleRevokePermission(pb::AuthRoleRevokePermissionResponse),
}

/// Kind of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// The key got a value.
    Put,
    /// The key was deleted, by request or with its lease.
    Delete,
}

/// One change of one key, encoded once for all watchers. Cloning shares the bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// Revision of the change; `sub` is its place in the transaction.
    pub revision: Revision,
    /// Put or delete.
    pub kind: EventKind,
    /// Whether this put created the key. An older version may exist even so, if the same
    /// transaction deleted it first.
    pub is_creation: bool,
    /// The key; a slice of `kv`.
    pub key: Bytes,
    /// Encoded `mvccpb.KeyValue` as watchers receive it: complete for a put; key and mod_revision
    /// for a delete.
    pub kv: Bytes,
}

/// Something that is true since an entry was applied. Other parts of the member act on it.
#[derive(Clone, Debug, PartialEq)]
pub enum Fact {
    /// A new leader's empty entry was applied. So all entries of earlier terms are applied too.
    TermStarted {
        /// The term that has begun.
        term: u64,
    },
    /// A lease was granted.
    LeaseGranted {
        /// Its id.
        id: i64,
        /// Its TTL in seconds, after raising to the minimum.
        ttl_s: i64,
    },
    /// A lease was revoked and its keys were deleted.
    LeaseRevoked {
        /// Its id.
        id: i64,
    },
    /// The leader stored the remaining TTL of a lease.
    LeaseCheckpointed {
        /// Its id.
        id: i64,
        /// Seconds left; 0 means "the full TTL".
        remaining_s: i64,
    },
    /// Revisions below this one can no longer be read.
    Compacted {
        /// The compacted revision.
        revision: i64,
        /// Whether the proposer waits until the old versions are removed.
        physical: bool,
    },
    /// A member was added.
    MemberAdded(Member),
    /// A member was removed. Its id can never be used again.
    MemberRemoved {
        /// Its id.
        id: u64,
    },
    /// A member has new peer URLs.
    MemberUpdated(Member),
    /// A learner has become a voter.
    MemberPromoted(Member),
    /// The witness was added or removed.
    WitnessSet(Option<crate::membership::Witness>),
    /// A member has published its name and client URLs.
    MemberAttributesSet(Member),
    /// Pass this change to raft. A rejected change has node id 0, which raft treats as "no change",
    /// but it must be passed on as well.
    ConfChanged {
        /// The change for raft to apply.
        change: raftpb::ConfChange,
        /// Raft's configuration after the change. Raft must arrive at the same one.
        conf_state: raftpb::ConfState,
    },
    /// An alarm was turned on.
    AlarmRaised {
        /// The member with the problem.
        member: u64,
        /// `pb::AlarmType` as a number.
        kind: i32,
    },
    /// An alarm was turned off.
    AlarmCleared {
        /// The member that had the problem.
        member: u64,
        /// `pb::AlarmType` as a number.
        kind: i32,
    },
    /// A member was taken out of service because its data differs from that of a majority, or was
    /// taken back.
    Quarantine {
        /// The member that differs.
        member: u64,
        /// Whether it is out of service from now on.
        is_on: bool,
    },
    /// A member wants to compare the data at this entry.
    Marked(Box<crate::digest::Mark>),
    /// The write was applied, but the files exceed the quota. This member should propose a NOSPACE
    /// alarm for itself. Not reported while a NOSPACE alarm is on.
    QuotaExceeded,
    /// The members have agreed on a cluster version.
    ClusterVersionSet(crate::version::Version),
    /// A downgrade was enabled (`Some` target) or canceled.
    DowngradeSet(Option<String>),
    /// Users, roles or permissions changed, or authentication was enabled or disabled.
    AuthChanged {
        /// Whether authentication is enabled.
        enabled: bool,
        /// The auth store's revision after the change.
        revision: u64,
    },
    /// All members have the same auth revision; see [`crate::auth::Store::is_unsettled`].
    AuthSettled,
    /// A user got a token. Every member stores it, for the time set in its configuration.
    TokenAssigned(Token),
    /// Tokens issued so far are no longer valid.
    TokensRevoked {
        /// The user whose tokens these are; `None` means all users.
        user: Option<String>,
    },
}

/// A token. Its holder can act as the user, so `Debug` does not print it.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    /// The user's name.
    pub user: String,
    /// The token.
    pub token: String,
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Token")
            .field("user", &self.user)
            .finish_non_exhaustive()
    }
}

/// Reasons why a read has no result.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The read was rejected, with etcd's error text.
    #[error("{0}")]
    Rejected(Rejected),
    /// This member's data is corrupt.
    #[error(transparent)]
    Fault(#[from] Fault),
}

impl From<Rejected> for ReadError {
    fn from(rejected: Rejected) -> ReadError {
        ReadError::Rejected(rejected)
    }
}

/// Shorthand for a rejection.
pub(crate) fn reject<T>(error: &'static RpcError) -> Result<T, ReadError> {
    Err(ReadError::Rejected(Rejected(error)))
}

/// A header that carries only the revision.
pub(crate) fn header(revision: i64) -> Option<pb::ResponseHeader> {
    Some(pb::ResponseHeader {
        revision,
        ..Default::default()
    })
}
