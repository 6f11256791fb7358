//! The content of lines in the audit log: who made a call, and which keys, users or members it is
//! about. Values, passwords and tokens are never in it.
//!
//! [`begin`] starts the line of a call when its request has arrived, and [`end`] completes it with
//! the result. Source of the fields' names: those of the requests.

use std::borrow::Cow;
use std::rc::Rc;
use std::time::Instant;

use audit_log::{Api, AuditEntry};
use bytes::Bytes;
use member::Error;
use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::methods::Method;
use proto::{authpb, nested, v3electionpb, v3lockpb};
use transport::Caller;

use crate::call::Call;
use crate::shard::Shard;

/// Result of a call that succeeded.
pub(crate) const OK: &str = "OK";

/// Whether calls of a method get lines. The others neither read nor change anything of the cluster,
/// and some clients make them all the time.
fn is_audited(method: Method) -> bool {
    !matches!(
        method,
        Method::LeaseKeepAlive
            | Method::LoadTurn
            | Method::HealthCheck
            | Method::HealthList
            | Method::HealthWatch
            | Method::Reflect
            | Method::ReflectAlpha
    )
}

/// Begins the line of a call. Does nothing without an audit log, or if the line has begun.
pub(crate) fn begin(call: &Call, message: Option<&Bytes>) {
    let Some(audit) = &call.shard.audit else {
        return;
    };
    if call.is_inner || !is_audited(call.method) || call.audit_line.borrow().is_some() {
        return;
    }

    let mut line = AuditEntry::new(audit, Api::Rpc(call.method), &call.caller);
    push_user(&mut line, call);
    if let Some(message) = message
        && push_request(&mut line, call.method, message).is_none()
    {
        line.text("request", "malformed");
    }
    *call.audit_line.borrow_mut() = Some(line);
}

/// Completes the line of a call that has ended `now`.
pub(crate) fn end(call: &Call, outcome: Result<(), &Error>, now: Instant) {
    if call.shard.audit.is_none() {
        return;
    }

    // A call that was refused before its request was read still gets a line.
    begin(call, None);
    let Some(mut line) = call.audit_line.borrow_mut().take() else {
        return;
    };
    if !line.has_user() {
        // The login may have reached this member only now.
        push_user(&mut line, call);
    }

    match outcome {
        Ok(()) => line.end(OK, now),
        Err(status) => {
            // Only static messages are logged. Formatted ones may contain the client's data.
            if let Cow::Borrowed(text) = status.message() {
                line.text("error", text);
            }
            line.end(status.code().name(), now);
        }
    }
}

/// Writes the line of a new watcher. The watch stream itself has no line.
pub(crate) fn watcher(call: &Call, request: &pb::WatchCreateRequest, refusal: Option<&str>) {
    let Some(audit) = call.shard.audit.as_ref().filter(|_| !call.is_inner) else {
        return;
    };
    let mut line = AuditEntry::new(audit, Api::Rpc(call.method), &call.caller);
    push_user(&mut line, call);
    push_range(&mut line, &request.key, &request.range_end);
    line.number("start_revision", request.start_revision);

    if let Some(refusal) = refusal {
        line.text("error", refusal);
    }
    line.end(refusal.map_or(OK, |_| "PermissionDenied"), Instant::now());
}

/// Begins the line of a plain HTTP request that calls no method. `api` names what it is part of.
/// `None` without an audit log.
pub(crate) fn begin_http(
    shard: &Shard,
    caller: &Rc<Caller>,
    api: Api,
    verb: &http::Method,
    path: &[u8],
) -> Option<AuditEntry> {
    let mut line = AuditEntry::new(shard.audit.as_ref()?, api, caller);
    line.text("verb", verb.as_str());
    line.bytes("path", path);
    Some(line)
}

/// Adds the user who makes the call, if a token or a certificate names one.
pub(crate) fn push_user(line: &mut AuditEntry, call: &Call) {
    if call.token().is_none() && call.caller.remote.certificate.is_none() {
        return;
    }
    let view = call.member().view.load();
    if let Ok(Some(user)) = call.user(&view) {
        line.user(user.at(view.auth()).user);
    }
}

fn push_range(line: &mut AuditEntry, key: &[u8], range_end: &[u8]) {
    line.bytes("key", key);
    if !range_end.is_empty() {
        line.bytes("range_end", range_end);
    }
}

/// Adds the subject of a request. `None`: the request cannot be decoded, and will be rejected.
///
/// Methods and fields are listed explicitly, because a new one may contain a secret.
fn push_request(line: &mut AuditEntry, method: Method, message: &Bytes) -> Option<()> {
    match method {
        Method::Range | Method::RangeStream => {
            let ([key, range_end], revision) = scan(message, [1, 2], 4)?;
            push_range(line, key, range_end);
            line.number("revision", revision as i64);
        }
        Method::Put => {
            let ([key], lease) = scan(message, [1], 3)?;
            line.bytes("key", key);
            line.id("lease", lease);
        }
        _ => return push_other(line, method, message.clone()),
    }
    Some(())
}

fn push_other(line: &mut AuditEntry, method: Method, message: Bytes) -> Option<()> {
    match method {
        Method::DeleteRange => {
            let request = pb::DeleteRangeRequest::decode(message).ok()?;
            push_range(line, &request.key, &request.range_end);
        }
        Method::Txn => {
            let decoded = pb::TxnRequest::decode(message.clone()).ok();
            let request = decoded.or_else(|| nested::txn(message))?;
            line.array("ops", |line| push_txn(line, &request));
        }
        Method::Compact => {
            let request = pb::CompactionRequest::decode(message).ok()?;
            line.number("revision", request.revision);
        }
        Method::HashKV => {
            let request = pb::HashKvRequest::decode(message).ok()?;
            line.number("revision", request.revision);
        }
        Method::LeaseGrant => {
            let request = pb::LeaseGrantRequest::decode(message).ok()?;
            line.id("lease", request.id as u64);
            line.number("ttl", request.ttl);
        }
        Method::LeaseRevoke => {
            let request = pb::LeaseRevokeRequest::decode(message).ok()?;
            line.id("lease", request.id as u64);
        }
        Method::LeaseTimeToLive => {
            let request = pb::LeaseTimeToLiveRequest::decode(message).ok()?;
            line.id("lease", request.id as u64);
        }
        Method::Lock => {
            let request = v3lockpb::LockRequest::decode(message).ok()?;
            line.bytes("name", &request.name);
            line.id("lease", request.lease as u64);
        }
        Method::Unlock => {
            let request = v3lockpb::UnlockRequest::decode(message).ok()?;
            line.bytes("key", &request.key);
        }
        Method::Campaign => {
            let request = v3electionpb::CampaignRequest::decode(message).ok()?;
            line.bytes("name", &request.name);
            line.id("lease", request.lease as u64);
        }
        Method::Leader | Method::Observe => {
            let request = v3electionpb::LeaderRequest::decode(message).ok()?;
            line.bytes("name", &request.name);
        }
        Method::Proclaim => {
            let request = v3electionpb::ProclaimRequest::decode(message).ok()?;
            line.bytes("key", &request.leader.unwrap_or_default().key);
        }
        Method::Resign => {
            let request = v3electionpb::ResignRequest::decode(message).ok()?;
            line.bytes("key", &request.leader.unwrap_or_default().key);
        }
        _ => return push_administration(line, method, message),
    }
    Some(())
}

/// Extracts the byte fields with the numbers `texts`, and the varint field `number`, from a
/// message. Puts and ranges are the most frequent calls, and decoding one in full takes as long as
/// writing its line.
fn scan<const N: usize>(
    mut message: &[u8],
    texts: [u32; N],
    number: u32,
) -> Option<([&[u8]; N], u64)> {
    let mut found = ([&[][..]; N], 0);
    while !message.is_empty() {
        let (field, wire) = decode_key(&mut message).ok()?;
        let text = texts.iter().position(|text| *text == field);
        match (text, wire) {
            (Some(text), WireType::LengthDelimited) => {
                let length = decode_varint(&mut message).ok()?;
                (found.0[text], message) =
                    message.split_at_checked(usize::try_from(length).ok()?)?;
            }
            (None, WireType::Varint) if field == number => {
                found.1 = decode_varint(&mut message).ok()?;
            }
            (Some(_), _) => return None,
            _ if field == number => return None,
            _ => skip_field(wire, field, &mut message, DecodeContext::default()).ok()?,
        }
    }
    Some(found)
}

fn push_txn(line: &mut AuditEntry, txn: &pb::TxnRequest) {
    for compare in &txn.compare {
        line.object("compare", |line| {
            push_range(line, &compare.key, &compare.range_end);
        });
    }
    for operation in txn.success.iter().chain(&txn.failure) {
        match &operation.request {
            Some(Request::RequestRange(request)) => line.object("range", |line| {
                push_range(line, &request.key, &request.range_end);
            }),
            Some(Request::RequestPut(request)) => {
                line.object("put", |line| line.bytes("key", &request.key));
            }
            Some(Request::RequestDeleteRange(request)) => line.object("delete", |line| {
                push_range(line, &request.key, &request.range_end);
            }),
            Some(Request::RequestTxn(request)) => push_txn(line, request),
            None => {}
        }
    }
}

/// Adds the fields of requests about members, users and roles.
fn push_administration(line: &mut AuditEntry, method: Method, message: Bytes) -> Option<()> {
    match method {
        Method::MemberAdd => {
            let request = pb::MemberAddRequest::decode(message).ok()?;
            line.text("peer_urls", &request.peer_ur_ls.join(","));
        }
        Method::MemberRemove => {
            let request = pb::MemberRemoveRequest::decode(message).ok()?;
            line.id("member", request.id);
        }
        Method::MemberUpdate => {
            let request = pb::MemberUpdateRequest::decode(message).ok()?;
            line.id("member", request.id);
            line.text("peer_urls", &request.peer_ur_ls.join(","));
        }
        Method::MemberPromote => {
            let request = pb::MemberPromoteRequest::decode(message).ok()?;
            line.id("member", request.id);
        }
        Method::MoveLeader => {
            let request = pb::MoveLeaderRequest::decode(message).ok()?;
            line.id("member", request.target_id);
        }
        Method::Alarm => {
            let request = pb::AlarmRequest::decode(message).ok()?;
            line.text("action", request.action().as_str_name());
            line.text("alarm", request.alarm().as_str_name());
            line.id("member", request.member_id);
        }
        Method::Downgrade => {
            let request = pb::DowngradeRequest::decode(message).ok()?;
            line.text("action", request.action().as_str_name());
            line.text("version", &request.version);
        }
        Method::Authenticate => {
            let request = pb::AuthenticateRequest::decode(message).ok()?;
            line.text("name", &request.name);
        }
        Method::UserAdd => {
            let request = pb::AuthUserAddRequest::decode(message).ok()?;
            line.text("name", &request.name);
        }
        Method::UserGet => {
            let request = pb::AuthUserGetRequest::decode(message).ok()?;
            line.text("name", &request.name);
        }
        Method::UserDelete => {
            let request = pb::AuthUserDeleteRequest::decode(message).ok()?;
            line.text("name", &request.name);
        }
        Method::UserChangePassword => {
            let request = pb::AuthUserChangePasswordRequest::decode(message).ok()?;
            line.text("name", &request.name);
        }
        Method::UserGrantRole => {
            let request = pb::AuthUserGrantRoleRequest::decode(message).ok()?;
            line.text("name", &request.user);
            line.text("role", &request.role);
        }
        Method::UserRevokeRole => {
            let request = pb::AuthUserRevokeRoleRequest::decode(message).ok()?;
            line.text("name", &request.name);
            line.text("role", &request.role);
        }
        Method::RoleAdd => {
            let request = pb::AuthRoleAddRequest::decode(message).ok()?;
            line.text("role", &request.name);
        }
        Method::RoleGet => {
            let request = pb::AuthRoleGetRequest::decode(message).ok()?;
            line.text("role", &request.role);
        }
        Method::RoleDelete => {
            let request = pb::AuthRoleDeleteRequest::decode(message).ok()?;
            line.text("role", &request.role);
        }
        Method::RoleGrantPermission => {
            let request = pb::AuthRoleGrantPermissionRequest::decode(message).ok()?;
            let permission: authpb::Permission = request.perm.unwrap_or_default();
            line.text("role", &request.name);
            line.text("permission", permission.perm_type().as_str_name());
            push_range(line, &permission.key, &permission.range_end);
        }
        Method::RoleRevokePermission => {
            let request = pb::AuthRoleRevokePermissionRequest::decode(message).ok()?;
            line.text("role", &request.role);
            push_range(line, &request.key, &request.range_end);
        }
        _ => {}
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_of_a_range_has_what_its_request_has() {
        let request = pb::RangeRequest {
            key: "a".into(),
            range_end: "b".into(),
            limit: 7,
            revision: -1,
            keys_only: true,
            ..Default::default()
        };
        let message = request.encode_to_vec();
        assert_eq!(
            scan(&message, [1, 2], 4),
            Some(([&b"a"[..], &b"b"[..]], -1_i64 as u64))
        );
        assert_eq!(scan(&[], [1, 2], 4), Some(([&[][..]; 2], 0)));
        assert_eq!(scan::<2>(&message[..4], [1, 2], 4), None);
        // The key is a number.
        assert_eq!(scan::<2>(&[8, 1], [1, 2], 4), None);
    }
}
