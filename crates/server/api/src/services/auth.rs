//! Answers `etcdserverpb.Auth`: users, roles, and logins.
//!
//! As in etcd, every request goes through the Raft log, except those whose entries would stop older
//! members. Passwords are hashed before the proposal, and verified outside the log.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use member::Error;
use member::certificates::service::commands;
use proto::authpb::permission::Type;
use proto::error::{self, Code};
use proto::etcdserverpb as pb;
use state::Response;
use state::auth::{Caller, check_name};
use transport::client_id::ClientId;

use super::kv::unexpected;
use crate::access;
use crate::admission::{Cost, admit, admitted};
use crate::call::Call;

/// Attempts to log in while other clients change users and roles.
const LOGIN_ATTEMPTS: u32 = 16;
/// Source: Go `golang.org/x/crypto/bcrypt`, `ErrPasswordTooLong`.
const PASSWORD_TOO_LONG: &str = "bcrypt: password length exceeds 72 bytes";

/// Defines functions that put their request through the log.
macro_rules! proposed {
    ($($name:ident($request:ident) as $field:ident -> $response:ident($reply:ident);)*) => {$(
        pub(crate) async fn $name(call: &Call, request: pb::$request) -> Result<pb::$reply, Error> {
            let request = pb::InternalRaftRequest { $field: Some(request), ..Default::default() };
            match call.response(Cost::Request, request).await? {
                Response::$response(mut response) => {
                    call.member().complete(&mut response.header);
                    Ok(response)
                }
                other => Err(unexpected(&other)),
            }
        }
    )*};
}

proposed! {
    enable(AuthEnableRequest) as auth_enable -> AuthEnable(AuthEnableResponse);
    disable(AuthDisableRequest) as auth_disable -> AuthDisable(AuthDisableResponse);
    user_get(AuthUserGetRequest) as auth_user_get -> AuthUserGet(AuthUserGetResponse);
    user_list(AuthUserListRequest) as auth_user_list -> AuthUserList(AuthUserListResponse);
    delete_user(AuthUserDeleteRequest) as auth_user_delete -> AuthUserDelete(AuthUserDeleteResponse);
    user_grant_role(AuthUserGrantRoleRequest) as auth_user_grant_role -> AuthUserGrantRole(AuthUserGrantRoleResponse);
    user_revoke_role(AuthUserRevokeRoleRequest) as auth_user_revoke_role -> AuthUserRevokeRole(AuthUserRevokeRoleResponse);
    role_get(AuthRoleGetRequest) as auth_role_get -> AuthRoleGet(AuthRoleGetResponse);
    role_list(AuthRoleListRequest) as auth_role_list -> AuthRoleList(AuthRoleListResponse);
    role_delete(AuthRoleDeleteRequest) as auth_role_delete -> AuthRoleDelete(AuthRoleDeleteResponse);
    role_revoke_permission(AuthRoleRevokePermissionRequest) as auth_role_revoke_permission -> AuthRoleRevokePermission(AuthRoleRevokePermissionResponse);
    add_user(AuthUserAddRequest) as auth_user_add -> AuthUserAdd(AuthUserAddResponse);
    change_password(AuthUserChangePasswordRequest) as auth_user_change_password -> AuthUserChangePassword(AuthUserChangePasswordResponse);
    add_role(AuthRoleAddRequest) as auth_role_add -> AuthRoleAdd(AuthRoleAddResponse);
    grant_permission(AuthRoleGrantPermissionRequest) as auth_role_grant_permission -> AuthRoleGrantPermission(AuthRoleGrantPermissionResponse);
}

/// Returns whether authentication is enabled. Reads a view instead of using the log as etcd does:
/// etcd 3.4 does not know such an entry, and would stop at it after each restart. The call needs no
/// token, but an invalid one is rejected.
pub(crate) async fn status(
    call: &Call,
    _request: pb::AuthStatusRequest,
) -> Result<pb::AuthStatusResponse, Error> {
    let view = call.view(false).await?;
    call.user(&view)?;
    Ok(pb::AuthStatusResponse {
        header: call.member().header(view.revision()),
        enabled: view.auth().is_enabled(),
        auth_revision: view.auth().revision(),
    })
}

/// Validates the permission before proposing it, because members older than 3.5.2 accept some
/// permissions that newer ones reject.
///
/// A grant replaces the role's permission for its range, unless another range has the same start:
/// then etcd's entry may add a second one. A wider one would so stay in force, and is revoked here.
pub(crate) async fn role_grant_permission(
    call: &Call,
    request: pb::AuthRoleGrantPermissionRequest,
) -> Result<pb::AuthRoleGrantPermissionResponse, Error> {
    let granted = state::auth::check_permission(request.perm.as_ref())?.clone();
    let response = grant_permission(call, request.clone()).await?;

    let is_wider = |other: &proto::authpb::Permission| {
        (other.perm_type(), &other.key, &other.range_end)
            == (Type::Readwrite, &granted.key, &granted.range_end)
    };
    let has_wider = granted.perm_type() != Type::Readwrite
        && (call.member().view.load().auth().role(&request.name))
            .is_some_and(|role| role.key_permission.iter().any(is_wider));
    if !has_wider {
        return Ok(response);
    }
    let revocation = pb::AuthRoleRevokePermissionRequest {
        role: request.name.clone(),
        key: granted.key,
        range_end: granted.range_end,
    };
    role_revoke_permission(call, revocation).await?;
    grant_permission(call, request).await
}

/// Also revokes the user's managed certificates. A repeated call does that too, although it fails,
/// so it completes one that was interrupted.
pub(crate) async fn user_delete(
    call: &Call,
    request: pb::AuthUserDeleteRequest,
) -> Result<pb::AuthUserDeleteResponse, Error> {
    let (member, user) = (call.member().clone(), request.name.clone());
    let deleted = delete_user(call, request).await;
    // An unknown caller gets the same error as an unknown user.
    let is_gone = deleted.as_ref().err().is_none_or(|why| {
        *why == Error::from(&error::USER_NOT_FOUND) && access::administrator(call).is_ok()
    });
    let Some(managed) = member.settings().managed.clone().filter(|_| is_gone) else {
        return deleted;
    };

    let revoke = commands::run_exclusively(managed, async move |managed| {
        let revoked = commands::revoke_deleted_user(&member, managed, &user).await;
        revoked.map_err(|why| why.to_string())
    });
    let revoked = revoke.await.flatten();
    revoked.map_err(|why| {
        let message = format!(
            "the user is deleted, but its revocation is incomplete: {why}. Delete it again"
        );
        Error::new(Code::Aborted, message)
    })?;
    deleted
}

/// Checks a password, and issues a token.
///
/// The login goes through the log, so that every member knows the token; the password does not. If
/// users have changed since the password was checked, it is checked again, because a password
/// change may precede the login in the log. Source: upstream `server/etcdserver/v3_server.go`.
pub(crate) async fn authenticate(
    call: &Call,
    request: pb::AuthenticateRequest,
) -> Result<pb::AuthenticateResponse, Error> {
    let credentials = &call.member().credentials;
    for _ in 0..LOGIN_ATTEMPTS {
        let revision = check_password(call, &request).await?;

        let login = pb::InternalAuthenticateRequest {
            name: request.name.clone(),
            simple_token: credentials.begin_token()?,
            ..Default::default()
        };
        let login = pb::InternalRaftRequest {
            authenticate: Some(login),
            ..Default::default()
        };
        // Proposed without a user: any token that the client sends with a login is an old one.
        let permit = admit(call, Cost::Request).await?;
        let applied = call
            .shard
            .propose(call, permit, Caller::NOBODY, login)
            .await?;
        let mut response = match applied.outcome {
            Ok(Response::Authenticate(response)) => response,
            Ok(other) => return Err(unexpected(&other)),
            Err(rejected) => return Err(Error::from(rejected.0)),
        };

        if call.member().view.load().auth().revision() == revision {
            let assigned = std::mem::take(&mut response.token);
            response.token = credentials.finish_token(assigned, &request.name, revision)?;
            call.member().complete(&mut response.header);
            return Ok(response);
        }
        tracing::info!("revision when password checked became stale; retrying");
    }
    Err(Error::from(&error::AUTH_OLD_REVISION))
}

/// Returns the auth revision at which the password was correct. The check takes equally long for a
/// user who does not exist.
async fn check_password(call: &Call, request: &pb::AuthenticateRequest) -> Result<u64, Error> {
    let view = call.view(false).await?;
    if !view.auth().is_enabled() {
        return Err(Error::from(&error::AUTH_NOT_ENABLED));
    }

    let user = view.auth().user(&request.name);
    let has_none = user.is_some_and(|user| user.has_no_password());
    let hash = user.filter(|_| !has_none);
    let hash = hash.and_then(|user| str::from_utf8(user.password_hash()).ok());
    // Setting an empty password leaves no bcrypt hash, and a comparison with that would return
    // measurably faster.
    let hash = hash.filter(|hash| hash.starts_with("$2"));

    let passwords = &call.member().credentials.passwords;
    let client = ClientId::claimed(&call.caller.remote, &request.name);
    let check = passwords.check(client, hash, &request.password);
    let is_right = admitted(call, Cost::Request, check).await?;
    if is_right {
        return Ok(view.auth().revision());
    }

    let why = if has_none {
        &error::NO_PASSWORD_USER
    } else {
        &error::AUTH_FAILED
    };
    tracing::warn!(
        user = request.name,
        error = why.text,
        "invalid authentication was requested"
    );
    // Returning `NO_PASSWORD_USER` would reveal that the user exists.
    Err(Error::from(&error::AUTH_FAILED))
}

/// Replaces a password by its hash. The password itself never gets into the log.
async fn hashed(call: &Call, user: &str, password: &mut String) -> Result<String, Error> {
    let passwords = &call.member().credentials.passwords;
    let hash = passwords.hash(
        ClientId::claimed(&call.caller.remote, user),
        std::mem::take(password),
    );
    let hash = admitted(call, Cost::Request, hash).await?;
    let hash = hash.ok_or_else(|| Error::new(Code::Unknown, PASSWORD_TOO_LONG))?;
    Ok(STANDARD.encode(hash))
}

/// As in etcd, no password matches after a change to an empty one.
pub(crate) async fn user_change_password(
    call: &Call,
    mut request: pb::AuthUserChangePasswordRequest,
) -> Result<pb::AuthUserChangePasswordResponse, Error> {
    if !request.password.is_empty() {
        request.hashed_password = hashed(call, &request.name, &mut request.password).await?;
    }
    change_password(call, request).await
}

pub(crate) async fn user_add(
    call: &Call,
    mut request: pb::AuthUserAddRequest,
) -> Result<pb::AuthUserAddResponse, Error> {
    check_name(&request.name, &error::USER_EMPTY).map_err(|rejected| rejected.0)?;
    if request.options.is_some_and(|options| options.no_password) {
        request.password.clear();
    } else {
        request.hashed_password = hashed(call, &request.name, &mut request.password).await?;
    }
    add_user(call, request).await
}

pub(crate) async fn role_add(
    call: &Call,
    request: pb::AuthRoleAddRequest,
) -> Result<pb::AuthRoleAddResponse, Error> {
    check_name(&request.name, &error::ROLE_EMPTY).map_err(|rejected| rejected.0)?;
    add_role(call, request).await
}
