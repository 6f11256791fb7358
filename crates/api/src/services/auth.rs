//! Answers `etcdserverpb.Auth`: users, roles, and logins.
//!
//! As in etcd, all answers come through the log, except for requests that would stop older members.
//! Passwords are hashed before, and checked without the log.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use member::auth::passwords::Client;
use prost::Message;
use proto::error::{self, Code};
use proto::etcdserverpb as pb;
use state::Response;
use state::auth::check_name;
use transport::grpc::frame;
use transport::grpc::status::Status;

use super::kv::unexpected;
use crate::call::Call;

/// Attempts to log in while other clients change users and roles.
const LOGIN_ATTEMPTS: u32 = 16;
/// Source: Go `golang.org/x/crypto/bcrypt`, `ErrPasswordTooLong`.
const PASSWORD_TOO_LONG: &str = "bcrypt: password length exceeds 72 bytes";

/// Defines functions that put their request through the log.
macro_rules! proposed {
    ($($name:ident($request:ident) as $field:ident -> $response:ident;)*) => {$(
        pub async fn $name(call: &Call, request: pb::$request) -> Result<Bytes, Status> {
            let request = pb::InternalRaftRequest { $field: Some(request), ..Default::default() };
            match call.response(request).await? {
                Response::$response(mut response) => {
                    call.member().complete(&mut response.header);
                    Ok(encode(&response))
                }
                other => Err(unexpected(&other)),
            }
        }
    )*};
}

proposed! {
    enable(AuthEnableRequest) as auth_enable -> AuthEnable;
    disable(AuthDisableRequest) as auth_disable -> AuthDisable;
    user_get(AuthUserGetRequest) as auth_user_get -> AuthUserGet;
    user_list(AuthUserListRequest) as auth_user_list -> AuthUserList;
    user_delete(AuthUserDeleteRequest) as auth_user_delete -> AuthUserDelete;
    user_grant_role(AuthUserGrantRoleRequest) as auth_user_grant_role -> AuthUserGrantRole;
    user_revoke_role(AuthUserRevokeRoleRequest) as auth_user_revoke_role -> AuthUserRevokeRole;
    role_get(AuthRoleGetRequest) as auth_role_get -> AuthRoleGet;
    role_list(AuthRoleListRequest) as auth_role_list -> AuthRoleList;
    role_delete(AuthRoleDeleteRequest) as auth_role_delete -> AuthRoleDelete;
    role_revoke_permission(AuthRoleRevokePermissionRequest) as auth_role_revoke_permission -> AuthRoleRevokePermission;
    add_user(AuthUserAddRequest) as auth_user_add -> AuthUserAdd;
    change_password(AuthUserChangePasswordRequest) as auth_user_change_password -> AuthUserChangePassword;
    add_role(AuthRoleAddRequest) as auth_role_add -> AuthRoleAdd;
    grant_permission(AuthRoleGrantPermissionRequest) as auth_role_grant_permission -> AuthRoleGrantPermission;
}

/// Returns whether authentication is enabled. Reads a view instead of using the log as etcd does:
/// etcd 3.4 does not know such an entry, and would stop at it after each restart. Anyone may ask, but
/// not with a wrong token.
pub async fn status(call: &Call, _request: pb::AuthStatusRequest) -> Result<Bytes, Status> {
    let view = call.shard.view(false).await?;
    call.user(&view)?;
    Ok(encode(&pb::AuthStatusResponse {
        header: call.member().header(view.revision()),
        enabled: view.auth().is_enabled(),
        auth_revision: view.auth().revision(),
    }))
}

/// Checks the permission before the log, because members older than 3.5.2 accept some that newer
/// ones refuse.
pub async fn role_grant_permission(
    call: &Call,
    request: pb::AuthRoleGrantPermissionRequest,
) -> Result<Bytes, Status> {
    state::auth::check_permission(request.perm.as_ref())?;
    grant_permission(call, request).await
}

/// Checks a password, and issues a token.
///
/// The login goes through the log, so that every member knows the token; the password does not. If
/// users have changed since the password was checked, it is checked again: the entry could be behind
/// one that changes the password. Source: upstream `server/etcdserver/v3_server.go`.
pub async fn authenticate(call: &Call, request: pb::AuthenticateRequest) -> Result<Bytes, Status> {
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
        // Without a caller: the token that a client may still send here is an old one.
        let applied = call.shard.propose(login).await?;
        let mut response = match applied.outcome {
            Ok(Response::Authenticate(response)) => response,
            Ok(other) => return Err(unexpected(&other)),
            Err(rejected) => return Err(Status::from(rejected.0)),
        };
        if call.member().view.load().auth().revision() == revision {
            let assigned = std::mem::take(&mut response.token);
            response.token = credentials.finish_token(assigned, &request.name, revision)?;
            call.member().complete(&mut response.header);
            return Ok(encode(&response));
        }
        tracing::info!("revision when password checked became stale; retrying");
    }
    Err(Status::from(&error::AUTH_OLD_REVISION))
}

/// Returns the auth revision at which the password was right. A wrong password takes as long for a
/// user who does not exist.
async fn check_password(call: &Call, request: &pb::AuthenticateRequest) -> Result<u64, Status> {
    let view = call.shard.view(false).await?;
    if !view.auth().is_enabled() {
        return Err(Status::from(&error::AUTH_NOT_ENABLED));
    }
    let user = view.auth().user(&request.name);
    let has_none = user.is_some_and(|user| user.has_no_password());
    let hash = user.filter(|_| !has_none);
    let hash = hash.and_then(|user| str::from_utf8(user.password_hash()).ok());
    // An empty password was set, which leaves no hash. Comparing with that would take no time.
    let hash = hash.filter(|hash| hash.starts_with("$2"));
    let passwords = &call.member().credentials.passwords;
    let client = client(call, &request.name);
    let is_right = passwords.check(client, hash, &request.password).await?;
    let why = match is_right {
        true => return Ok(view.auth().revision()),
        false if has_none => &error::NO_PASSWORD_USER,
        false => &error::AUTH_FAILED,
    };
    tracing::warn!(
        user = request.name,
        error = why.text,
        "invalid authentication was requested"
    );
    // The other text would show that the user exists.
    Err(Status::from(&error::AUTH_FAILED))
}

fn client<'a>(call: &'a Call, user: &'a str) -> Client<'a> {
    let remote = &call.caller.remote;
    Client { remote, user }
}

/// Replaces a password by its hash. The password itself never gets into the log.
async fn hashed(call: &Call, user: &str, password: &mut String) -> Result<String, Status> {
    let passwords = &call.member().credentials.passwords;
    let hash = passwords.hash(client(call, user), std::mem::take(password));
    let hash = hash.await?;
    let hash = hash.ok_or_else(|| Status::new(Code::Unknown, PASSWORD_TOO_LONG))?;
    Ok(STANDARD.encode(hash))
}

/// An empty password leaves the user without one that fits, as in etcd.
pub async fn user_change_password(
    call: &Call,
    mut request: pb::AuthUserChangePasswordRequest,
) -> Result<Bytes, Status> {
    if !request.password.is_empty() {
        request.hashed_password = hashed(call, &request.name, &mut request.password).await?;
    }
    change_password(call, request).await
}

pub async fn user_add(call: &Call, mut request: pb::AuthUserAddRequest) -> Result<Bytes, Status> {
    check_name(&request.name, &error::USER_EMPTY).map_err(|rejected| rejected.0)?;
    if request.options.is_some_and(|options| options.no_password) {
        request.password.clear();
    } else {
        request.hashed_password = hashed(call, &request.name, &mut request.password).await?;
    }
    add_user(call, request).await
}

pub async fn role_add(call: &Call, request: pb::AuthRoleAddRequest) -> Result<Bytes, Status> {
    check_name(&request.name, &error::ROLE_EMPTY).map_err(|rejected| rejected.0)?;
    add_role(call, request).await
}

fn encode<M: Message>(response: &M) -> Bytes {
    frame::encode(response)
}
