//! Checks whether a user may make a request. The checks follow the request's effects: every key
//! that it would read or change, however deeply nested in a transaction, and every key that would
//! be deleted with a lease.
//!
//! The rules are those of 3.7 and of the newest patches of 3.5 and 3.6, regardless of the cluster
//! version: see `docs/internals/decisions/0009-auth-entries.md`. Source: upstream `server/auth/store.go`,
//! `isOpPermitted` and `IsAdminPermitted`, and `server/etcdserver/apply/auth.go`.

use proto::error;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use storage::planted;

use super::Store;
use super::ranges::{self, Access};
use crate::lease;
use crate::outcome::Rejected;

/// The user that makes a request, and the auth store's revision when the user made it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Caller<'a> {
    /// The user's name; empty without authentication.
    pub user: &'a str,
    /// The revision; 0 without authentication.
    pub revision: u64,
}

type Permitted = Result<(), Rejected>;

impl<'a> Caller<'a> {
    /// A caller that is not authenticated. Enough while authentication is disabled.
    pub const NOBODY: Caller<'static> = Caller {
        user: "",
        revision: 0,
    };

    /// The caller named in the header of an entry. Entries from members before 3.0 have no header.
    #[must_use]
    pub fn of(header: Option<&'a pb::RequestHeader>) -> Caller<'a> {
        header.map_or(Caller::NOBODY, |header| Caller {
            user: &header.username,
            revision: header.auth_revision,
        })
    }
}

impl Store {
    /// Whether the caller may read the whole range. `range_end` follows etcd's convention.
    ///
    /// # Errors
    /// UserEmpty, AuthOldRevision, PermissionDenied.
    pub fn may_read(&self, caller: Caller<'_>, key: &[u8], range_end: &[u8]) -> Permitted {
        self.may(caller, Access::Read, key, range_end)
    }

    /// Whether the caller may change the whole range.
    ///
    /// # Errors
    /// As [`Store::may_read`].
    pub fn may_write(&self, caller: Caller<'_>, key: &[u8], range_end: &[u8]) -> Permitted {
        self.may(caller, Access::Write, key, range_end)
    }

    /// Whether the caller has the role root. Unlike the other checks, this one accepts an old
    /// revision.
    ///
    /// # Errors
    /// UserEmpty, UserNotFound, PermissionDenied.
    pub fn may_administer(&self, caller: Caller<'_>) -> Permitted {
        if !self.enabled {
            return Ok(());
        }
        if caller.user.is_empty() {
            return Err(Rejected(&error::USER_EMPTY));
        }
        match self.user(caller.user) {
            None => Err(Rejected(&error::USER_NOT_FOUND)),
            Some(user) if user.is_root() => Ok(()),
            Some(_) => Err(Rejected(&error::PERMISSION_DENIED)),
        }
    }

    /// Whether the caller may see a user's roles: only root and the user may.
    ///
    /// # Errors
    /// As [`Store::may_administer`].
    pub(crate) fn may_see_user(&self, caller: Caller<'_>, name: &str) -> Permitted {
        let outcome = self.may_administer(caller);
        if name == caller.user { Ok(()) } else { outcome }
    }

    /// Whether the caller may see a role's permissions: only root and users with that role may.
    ///
    /// # Errors
    /// As [`Store::may_administer`].
    pub(crate) fn may_see_role(&self, caller: Caller<'_>, name: &str) -> Permitted {
        let has_role = self
            .user(caller.user)
            .is_some_and(|user| user.roles().iter().any(|role| role == name));
        if has_role {
            return Ok(());
        }
        self.may_administer(caller)
    }

    /// Whether the caller may change all keys of a lease, which a renewal keeps alive. A lease that
    /// does not exist has no keys.
    ///
    /// # Errors
    /// As [`Store::may_write`].
    pub fn may_renew(&self, caller: Caller<'_>, leases: &lease::View, id: i64) -> Permitted {
        check_lease(self, caller, leases, id)
    }

    /// Whether the caller may do everything that a transaction could do, in either branch.
    ///
    /// # Errors
    /// As [`Store::may_read`].
    pub fn may_txn(
        &self,
        caller: Caller<'_>,
        leases: &lease::View,
        txn: &pb::TxnRequest,
    ) -> Permitted {
        if !self.enabled {
            return Ok(());
        }

        for compare in &txn.compare {
            self.may_read(caller, &compare.key, &compare.range_end)?;
        }
        for op in txn.success.iter().chain(&txn.failure) {
            match &op.request {
                Some(Request::RequestRange(range)) => {
                    self.may_read(caller, &range.key, &range.range_end)?;
                }
                Some(Request::RequestPut(put)) => check_put(self, caller, leases, put)?,
                Some(Request::RequestDeleteRange(delete)) => {
                    // Read before write, as in etcd. Outside a transaction the order is reversed
                    // ([`Store::may_delete`]).
                    if delete.prev_kv {
                        self.may_read(caller, &delete.key, &delete.range_end)?;
                    }
                    self.may_write(caller, &delete.key, &delete.range_end)?;
                }
                Some(Request::RequestTxn(nested)) => {
                    planted!(PermissionByKind => continue);
                    self.may_txn(caller, leases, nested)?;
                }
                None => {}
            }
        }
        Ok(())
    }

    /// Whether the caller may delete a range and, if the request asks for the previous values, read
    /// it.
    ///
    /// # Errors
    /// As [`Store::may_read`].
    pub fn may_delete(&self, caller: Caller<'_>, delete: &pb::DeleteRangeRequest) -> Permitted {
        self.may_write(caller, &delete.key, &delete.range_end)?;
        planted!(PermissionByKind => return Ok(()));
        if delete.prev_kv {
            self.may_read(caller, &delete.key, &delete.range_end)?;
        }
        Ok(())
    }

    fn may(&self, caller: Caller<'_>, access: Access, key: &[u8], range_end: &[u8]) -> Permitted {
        if !self.enabled {
            return Ok(());
        }
        if caller.revision == 0 {
            return Err(Rejected(&error::USER_EMPTY));
        }

        // While the revision is unsettled, reapplied changes of users raise it. Compare with the
        // migrated revision, so that they do not invalidate later requests.
        if caller.revision < self.unsettled_at.unwrap_or(self.revision) {
            return Err(Rejected(&error::AUTH_OLD_REVISION));
        }

        let is_permitted = self.user(caller.user).is_some_and(|user| {
            if user.is_root() {
                return true;
            }
            let role = |name: &String| self.roles.get(name.as_bytes()).map(|role| &**role);
            let roles = user.roles().iter().filter_map(role);
            let merged = self.merged.get(caller.user, roles.clone());
            merged
                .and_then(|merged| merged.cover(access, (key, range_end)))
                .unwrap_or_else(|| ranges::covers(roles, access, (key, range_end), self.is_3_7))
        });
        if is_permitted {
            Ok(())
        } else {
            Err(Rejected(&error::PERMISSION_DENIED))
        }
    }
}

/// Checks a put. The caller needs write access to the key and to all other keys of the lease: a
/// user who may not revoke a lease may not attach keys to it either. For the previous value, read
/// access to the key is needed too.
pub(crate) fn check_put(
    store: &Store,
    caller: Caller<'_>,
    leases: &lease::View,
    put: &pb::PutRequest,
) -> Permitted {
    store.may_write(caller, &put.key, &[])?;
    planted!(PermissionByKind => return Ok(()));
    check_lease(store, caller, leases, put.lease)?;
    if put.prev_kv {
        store.may_read(caller, &put.key, &[])?;
    }
    Ok(())
}

/// Checks access to a lease. Revoking it deletes its keys, so the caller must be allowed to write
/// all of them.
pub(crate) fn check_lease(
    store: &Store,
    caller: Caller<'_>,
    leases: &lease::View,
    id: i64,
) -> Permitted {
    // Before 3.2.31 the leader revokes an expired lease without a user (etcd #11689).
    if store.is_unsettled() && caller == Caller::NOBODY {
        return Ok(());
    }
    if !store.enabled || leases.get(id).is_none() || store.may_administer(caller).is_ok() {
        return Ok(());
    }
    for key in leases.attached(id) {
        store.may_write(caller, &key, &[])?;
    }
    Ok(())
}
