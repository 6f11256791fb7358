//! Random entries about a few keys, users and roles, so that they often concern the same ones.

use bytes::Bytes;
use proto::authpb;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;

use super::model::{KEYS, Model};
use crate::rng::SeededRng;

const USERS: [&str; 3] = ["root", "u", "v"];
const ROLES: [&str; 3] = ["root", "p", "q"];
const LEASES: [i64; 2] = [1, 2];

/// An entry from a random user. Until permissions are enabled, most entries set up users and roles.
pub(crate) fn draw(rng: &mut SeededRng, model: &Model) -> pb::InternalRaftRequest {
    let mut request = pb::InternalRaftRequest::default();
    let about_keys = if model.enabled { 600 } else { 100 };
    if rng.chance(about_keys) {
        keys(rng, &mut request);
    } else {
        users(rng, model, &mut request);
    }
    let name = if rng.chance(300) {
        ""
    } else {
        *rng.pick(&USERS)
    };
    // Mostly root, because no other user may change users and roles.
    let changes_users = request.put.is_none() && request.txn.is_none();
    let name = if changes_users && rng.chance(700) {
        "root"
    } else {
        name
    };
    let is_old = rng.chance(60);
    request.header = Some(pb::RequestHeader {
        id: 1,
        username: name.to_owned(),
        auth_revision: match name {
            "" => 0,
            _ => model.revision() - u64::from(is_old),
        },
    });
    request
}

fn keys(rng: &mut SeededRng, request: &mut pb::InternalRaftRequest) {
    let id = *rng.pick(&LEASES);
    match rng.below(12) {
        0 => request.lease_grant = Some(pb::LeaseGrantRequest { id, ttl: 60 }),
        1 => request.lease_revoke = Some(pb::LeaseRevokeRequest { id }),
        2 => request.range = Some(range(rng)),
        3 => request.delete_range = Some(delete(rng)),
        4..=6 => request.put = Some(put(rng)),
        _ => request.txn = Some(txn(rng, 2)),
    }
}

fn users(rng: &mut SeededRng, model: &Model, request: &mut pb::InternalRaftRequest) {
    let name = (*rng.pick(&USERS)).to_owned();
    let role = (*rng.pick(&ROLES)).to_owned();
    let is_ready = model
        .users
        .get("root")
        .is_some_and(|roles| roles.contains("root"));
    match rng.below(if model.enabled { 40 } else { 30 }) {
        0..=5 => request.auth_user_add = Some(user(name)),
        6..=11 => {
            let user = name;
            request.auth_user_grant_role = Some(pb::AuthUserGrantRoleRequest { user, role });
        }
        12..=14 => request.auth_role_add = Some(pb::AuthRoleAddRequest { name: role }),
        15..=21 => {
            let (key, range_end) = bounds(rng);
            let perm = Some(authpb::Permission {
                perm_type: rng.below(3) as i32,
                key,
                range_end,
            });
            request.auth_role_grant_permission =
                Some(pb::AuthRoleGrantPermissionRequest { name: role, perm });
        }
        22 | 23 => {
            let (key, range_end) = bounds(rng);
            let revoke = pb::AuthRoleRevokePermissionRequest {
                role,
                key,
                range_end,
            };
            request.auth_role_revoke_permission = Some(revoke);
        }
        24 => request.auth_user_delete = Some(pb::AuthUserDeleteRequest { name }),
        25 => {
            request.auth_user_revoke_role = Some(pb::AuthUserRevokeRoleRequest { name, role });
        }
        26 => request.auth_role_delete = Some(pb::AuthRoleDeleteRequest { role }),
        27 if is_ready || rng.chance(100) => request.auth_enable = Some(Default::default()),
        28 => request.auth_status = Some(Default::default()),
        29 if rng.chance(200) => request.auth_disable = Some(Default::default()),
        30 | 31 => {
            request.authenticate = Some(pb::InternalAuthenticateRequest {
                name,
                password: String::new(),
                simple_token: "token".to_owned(),
            });
        }
        32 => {
            request.auth_user_change_password = Some(pb::AuthUserChangePasswordRequest {
                name,
                ..Default::default()
            });
        }
        _ => request.auth_user_add = Some(user(name)),
    }
}

fn user(name: String) -> pb::AuthUserAddRequest {
    pb::AuthUserAddRequest {
        name,
        hashed_password: "aGFzaA==".to_owned(),
        ..Default::default()
    }
}

fn key(rng: &mut SeededRng) -> Bytes {
    Bytes::copy_from_slice(&[*rng.pick(&KEYS)])
}

/// A key, everything from a key on, or a range that does not end before it begins.
fn bounds(rng: &mut SeededRng) -> (Bytes, Bytes) {
    let (first, second) = (key(rng), key(rng));
    match rng.below(4) {
        0 | 1 => (first, Bytes::new()),
        2 if first < second => (first, second),
        2 => (first, Bytes::new()),
        _ if rng.chance(150) => (first, Bytes::from_static(&[0])),
        _ if second < first => (second, first),
        _ => (first, Bytes::new()),
    }
}

fn range(rng: &mut SeededRng) -> pb::RangeRequest {
    let (key, range_end) = bounds(rng);
    pb::RangeRequest {
        key,
        range_end,
        ..Default::default()
    }
}

fn delete(rng: &mut SeededRng) -> pb::DeleteRangeRequest {
    let (key, range_end) = bounds(rng);
    pb::DeleteRangeRequest {
        key,
        range_end,
        prev_kv: rng.chance(300),
    }
}

fn put(rng: &mut SeededRng) -> pb::PutRequest {
    pb::PutRequest {
        key: key(rng),
        lease: if rng.chance(300) {
            *rng.pick(&LEASES)
        } else {
            0
        },
        prev_kv: rng.chance(200),
        ..Default::default()
    }
}

/// The comparison, if there is one, always holds: no key has a negative version.
fn txn(rng: &mut SeededRng, depth: u32) -> pb::TxnRequest {
    let mut txn = pb::TxnRequest::default();
    if rng.chance(300) {
        let (key, range_end) = bounds(rng);
        txn.compare.push(pb::Compare {
            result: pb::compare::CompareResult::Greater as i32,
            target: pb::compare::CompareTarget::Version as i32,
            key,
            range_end,
            target_union: Some(pb::compare::TargetUnion::Version(-1)),
        });
    }
    for _ in 0..rng.between(1, 2) {
        let op = op(rng, depth);
        txn.success.push(op);
    }
    if rng.chance(200) {
        let op = op(rng, depth);
        txn.failure.push(op);
    }
    txn
}

fn op(rng: &mut SeededRng, depth: u32) -> pb::RequestOp {
    let request = match rng.below(4) {
        0 => Request::RequestRange(range(rng)),
        1 => Request::RequestDeleteRange(delete(rng)),
        2 if depth > 0 => Request::RequestTxn(txn(rng, depth - 1)),
        _ => Request::RequestPut(put(rng)),
    };
    pb::RequestOp {
        request: Some(request),
    }
}
