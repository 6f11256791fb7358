//! Applies requests about users, roles and authentication.
//!
//! The changes themselves are in [`crate::auth`]. This module checks that the caller may make the
//! request, writes the changed rows and builds the response. Source of the order: upstream
//! `server/etcdserver/apply/auth.go`.

use proto::authpb::{Permission, permission};
use proto::etcdserverpb as pb;
use proto::raftpb::Entry;

use super::{ApplyResult, Outputs, not_understood};
use crate::State;
use crate::auth::{Caller, Changes, ROOT};
use crate::outcome::{Fact, Rejected, Response, Token, header};

/// Whether only root may make this request once authentication is enabled. As in etcd, this is
/// checked before anything else.
pub(super) fn needs_root(request: &pb::InternalRaftRequest) -> bool {
    request.auth_enable.is_some()
        || request.auth_disable.is_some()
        || request.auth_user_add.is_some()
        || request.auth_user_delete.is_some()
        || request.auth_user_change_password.is_some()
        || request.auth_user_grant_role.is_some()
        || request.auth_user_revoke_role.is_some()
        || request.auth_role_add.is_some()
        || request.auth_role_grant_permission.is_some()
        || request.auth_role_revoke_permission.is_some()
        || request.auth_role_delete.is_some()
        || request.auth_user_list.is_some()
        || request.auth_role_list.is_some()
}

/// Also receives every entry without a request that this version knows, and returns a fault for it.
pub(super) fn apply(
    state: &mut State,
    request: &pb::InternalRaftRequest,
    entry: &Entry,
    outputs: &mut Outputs,
) -> ApplyResult {
    let header = header(state.store.revision);
    let index = entry.index();
    if let Some(request) = &request.authenticate {
        authenticate(state, request, index, outputs)
    } else if request.auth_enable.is_some() {
        change(state, outputs, None, |auth| auth.enable())?;
        Ok(Response::AuthEnable(pb::AuthEnableResponse { header }))
    } else if request.auth_disable.is_some() {
        disable(state, outputs);
        Ok(Response::AuthDisable(pb::AuthDisableResponse { header }))
    } else if request.auth_status.is_some() {
        let auth = &state.small.auth;
        Ok(Response::AuthStatus(pb::AuthStatusResponse {
            header,
            enabled: auth.is_enabled(),
            auth_revision: auth.revision(),
        }))
    } else if let Some(request) = &request.auth_user_add {
        change(state, outputs, None, |auth| auth.user_add(request, index))?;
        Ok(Response::AuthUserAdd(pb::AuthUserAddResponse { header }))
    } else if let Some(pb::AuthUserDeleteRequest { name }) = &request.auth_user_delete {
        change(state, outputs, Some(name), |auth| auth.user_delete(name))?;
        Ok(Response::AuthUserDelete(pb::AuthUserDeleteResponse {
            header,
        }))
    } else if let Some(request) = &request.auth_user_change_password {
        change(state, outputs, Some(&request.name), |auth| {
            auth.user_change_password(request, index)
        })?;
        let response = pb::AuthUserChangePasswordResponse { header };
        Ok(Response::AuthUserChangePassword(response))
    } else if let Some(pb::AuthUserGrantRoleRequest { user, role }) = &request.auth_user_grant_role
    {
        change(state, outputs, None, |auth| {
            auth.user_grant_role(user, role)
        })?;
        let response = pb::AuthUserGrantRoleResponse { header };
        Ok(Response::AuthUserGrantRole(response))
    } else if let Some(get) = &request.auth_user_get {
        user_get(state, Caller::of(request.header.as_ref()), &get.name)
    } else if let Some(pb::AuthUserRevokeRoleRequest { name, role }) =
        &request.auth_user_revoke_role
    {
        change(state, outputs, None, |auth| {
            auth.user_revoke_role(name, role)
        })?;
        let response = pb::AuthUserRevokeRoleResponse { header };
        Ok(Response::AuthUserRevokeRole(response))
    } else if request.auth_user_list.is_some() {
        let users = state.small.auth.user_names();
        Ok(Response::AuthUserList(pb::AuthUserListResponse {
            header,
            users,
        }))
    } else {
        roles(state, request, entry, outputs)
    }
}

fn roles(
    state: &mut State,
    request: &pb::InternalRaftRequest,
    entry: &Entry,
    outputs: &mut Outputs,
) -> ApplyResult {
    let header = header(state.store.revision);
    if let Some(pb::AuthRoleAddRequest { name }) = &request.auth_role_add {
        change(state, outputs, None, |auth| auth.role_add(name))?;
        Ok(Response::AuthRoleAdd(pb::AuthRoleAddResponse { header }))
    } else if let Some(pb::AuthRoleGrantPermissionRequest { name, perm }) =
        &request.auth_role_grant_permission
    {
        change(state, outputs, None, |auth| {
            auth.role_grant_permission(name, perm.as_ref())
        })?;
        let response = pb::AuthRoleGrantPermissionResponse { header };
        Ok(Response::AuthRoleGrantPermission(response))
    } else if let Some(get) = &request.auth_role_get {
        role_get(state, Caller::of(request.header.as_ref()), &get.role)
    } else if let Some(revoke) = &request.auth_role_revoke_permission {
        change(state, outputs, None, |auth| {
            auth.role_revoke_permission(&revoke.role, &revoke.key, &revoke.range_end)
        })?;
        let response = pb::AuthRoleRevokePermissionResponse { header };
        Ok(Response::AuthRoleRevokePermission(response))
    } else if let Some(pb::AuthRoleDeleteRequest { role }) = &request.auth_role_delete {
        change(state, outputs, None, |auth| auth.role_delete(role))?;
        Ok(Response::AuthRoleDelete(pb::AuthRoleDeleteResponse {
            header,
        }))
    } else if request.auth_role_list.is_some() {
        let roles = state.small.auth.role_names();
        Ok(Response::AuthRoleList(pb::AuthRoleListResponse {
            header,
            roles,
        }))
    } else {
        Err(not_understood(entry, "unknown request type").into())
    }
}

/// Makes a change and writes its rows. Also revokes the tokens of the user `logged_out`.
fn change(
    state: &mut State,
    outputs: &mut Outputs,
    logged_out: Option<&String>,
    make: impl FnOnce(&mut crate::auth::Store) -> Result<Changes, Rejected>,
) -> Result<(), Rejected> {
    // Work on a copy, so that a rejected change leaves no trace. The copy shares all users and
    // roles.
    let mut auth = state.small.auth.clone();
    let changes = make(&mut auth)?;
    let before = &state.small.auth;
    let is_same = (auth.revision(), auth.is_enabled()) == (before.revision(), before.is_enabled());
    assert!(
        is_same == changes.rows.is_empty() || before.is_unsettled(),
        "rows are written for a change, and only then"
    );
    assert!(
        !auth.is_enabled() || has_root(&auth) || !has_root(before),
        "root is locked out"
    );
    if changes.rows.is_empty() {
        assert!(logged_out.is_none(), "tokens stay valid");
        return Ok(());
    }
    for (table, key, value) in changes.rows {
        match value {
            Some(value) => state.tables.set(table, key, value),
            None => {
                assert!(
                    state.tables.contains(table, &key),
                    "a user or role has no row"
                );
                state.tables.remove(table, key);
            }
        }
    }
    outputs.facts.push(Fact::AuthChanged {
        enabled: auth.is_enabled(),
        revision: auth.revision(),
    });
    if let Some(user) = logged_out {
        outputs.facts.push(Fact::TokensRevoked {
            user: Some(user.clone()),
        });
    }
    state.small_mut().auth = auth;
    Ok(())
}

/// Applies [`crate::auth::settlement`].
pub(super) fn settle(state: &mut State, index: u64, outputs: &mut Outputs) {
    change(state, outputs, None, |auth| Ok(auth.settle(index))).expect("it is never refused");
    assert!(!state.small.auth.is_unsettled());
    outputs.facts.push(Fact::AuthSettled);
}

/// Whether the user root exists and has the role root.
fn has_root(auth: &crate::auth::Store) -> bool {
    auth.user(ROOT)
        .is_some_and(|root| root.roles().iter().any(|role| role == ROOT))
}

/// Disables authentication and revokes all tokens.
fn disable(state: &mut State, outputs: &mut Outputs) {
    let was_enabled = state.small.auth.is_enabled();
    change(state, outputs, None, |auth| Ok(auth.disable())).expect("disabling is never refused");
    if was_enabled {
        outputs.facts.push(Fact::TokensRevoked { user: None });
    }
}

/// Issues a token. The member that proposed the request has checked the password, and it tries
/// again if users have changed since.
///
/// The token is the random part from the request and the index of the entry before this one, as in
/// etcd since 3.5.3: every member must make the same token. A member that lags also sees from the
/// index what it must apply before it can check the token. If the proposer uses another kind of token (such as JWT), the random part is empty
/// and nothing is stored.
fn authenticate(
    state: &State,
    request: &pb::InternalAuthenticateRequest,
    index: u64,
    outputs: &mut Outputs,
) -> ApplyResult {
    state.small.auth.may_authenticate(&request.name)?;
    let token = format!("{}.{}", request.simple_token, index - 1);
    if !request.simple_token.is_empty() {
        outputs.facts.push(Fact::TokenAssigned(Token {
            user: request.name.clone(),
            token: token.clone(),
        }));
    }
    Ok(Response::Authenticate(pb::AuthenticateResponse {
        header: header(state.store.revision),
        token,
    }))
}

fn user_get(state: &State, caller: Caller<'_>, name: &str) -> ApplyResult {
    let auth = &state.small.auth;
    auth.may_see_user(caller, name)?;
    let user = auth
        .user(name)
        .ok_or(Rejected(&proto::error::USER_NOT_FOUND))?;
    Ok(Response::AuthUserGet(pb::AuthUserGetResponse {
        header: header(state.store.revision),
        roles: user.roles().to_vec(),
    }))
}

/// Returns the permissions of a role. For the role root it returns all keys, regardless of its
/// stored permissions, as etcd does since 3.6.
fn role_get(state: &State, caller: Caller<'_>, name: &str) -> ApplyResult {
    let auth = &state.small.auth;
    auth.may_see_role(caller, name)?;
    let role = auth
        .role(name)
        .ok_or(Rejected(&proto::error::ROLE_NOT_FOUND))?;
    let perm = if name == ROOT {
        vec![Permission {
            perm_type: permission::Type::Readwrite as i32,
            key: bytes::Bytes::new(),
            range_end: bytes::Bytes::from_static(&[0]),
        }]
    } else {
        role.key_permission.clone()
    };
    Ok(Response::AuthRoleGet(pb::AuthRoleGetResponse {
        header: header(state.store.revision),
        perm,
    }))
}
