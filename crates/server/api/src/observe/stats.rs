//! Builds the debug lines of calls: the client, its request without values and secrets, duration,
//! result.
//!
//! Used only with `--log-level=debug`. Fields have etcd's names where etcd has them. Source:
//! upstream `server/etcdserver/api/v3rpc/interceptor.go`, `logUnaryRequestStats`.

use std::fmt::{Display, Write};

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::TargetUnion;
use proto::etcdserverpb::request_op::Request;
use proto::methods::Method;

/// Limit for the request's text in a line, because clients choose the length of keys.
const CONTENT_BYTES_MAX: usize = 4 << 10;

/// Whether debug lines are written.
pub(crate) fn are_wanted() -> bool {
    tracing::enabled!(tracing::Level::DEBUG)
}

/// Shows a request as text: keys, ranges and ids, but no values, passwords or tokens.
///
/// Methods that are not listed get an empty text, because a new one may contain a secret.
pub(crate) fn content(method: Method, message: &Bytes) -> String {
    let message = message.clone();
    let text = match method {
        Method::Range | Method::RangeStream => text(message, range),
        Method::Put => text(message, put),
        Method::DeleteRange => text(message, delete_range),
        Method::Txn => text(message, txn),
        Method::Compact => text(message, |request: &pb::CompactionRequest, out| {
            out.number("revision", request.revision);
            out.flag("physical", request.physical);
        }),
        Method::LeaseGrant => text(message, |request: &pb::LeaseGrantRequest, out| {
            out.number("TTL", request.ttl);
            out.number("ID", request.id);
        }),
        Method::LeaseRevoke => text(message, |request: &pb::LeaseRevokeRequest, out| {
            out.number("ID", request.id);
        }),
        Method::LeaseTimeToLive => text(message, |request: &pb::LeaseTimeToLiveRequest, out| {
            out.number("ID", request.id);
            out.flag("keys", request.keys);
        }),
        Method::MoveLeader => text(message, |request: &pb::MoveLeaderRequest, out| {
            out.number("targetID", request.target_id);
        }),
        Method::HashKV => text(message, |request: &pb::HashKvRequest, out| {
            out.number("revision", request.revision);
        }),
        Method::MemberRemove => text(message, |request: &pb::MemberRemoveRequest, out| {
            out.number("ID", request.id);
        }),
        Method::Authenticate => text(message, |request: &pb::AuthenticateRequest, out| {
            out.bytes("name", request.name.as_bytes());
        }),
        _ => None,
    };
    text.unwrap_or_default()
}

/// Shows the range and start revision of a watcher as text.
pub(crate) fn watch(request: &pb::WatchCreateRequest) -> String {
    let mut out = Text::default();
    out.range(&request.key, &request.range_end);
    out.number("start_revision", request.start_revision);
    out.flag("progress_notify", request.progress_notify);
    out.flag("prev_kv", request.prev_kv);
    out.flag("fragment", request.fragment);
    out.0
}

/// Decodes a message and shows it. `None` if it can't be decoded.
fn text<M: Message + Default>(message: Bytes, write: impl Fn(&M, &mut Text)) -> Option<String> {
    let mut out = Text::default();
    write(&M::decode(message).ok()?, &mut out);
    Some(out.0)
}

fn range(request: &pb::RangeRequest, out: &mut Text) {
    out.range(&request.key, &request.range_end);
    out.number("limit", request.limit);
    out.number("revision", request.revision);
    if request.sort_order != 0 {
        out.field("sort_order", request.sort_order().as_str_name());
    }
    if request.sort_target != 0 {
        out.field("sort_target", request.sort_target().as_str_name());
    }
    out.flag("serializable", request.serializable);
    out.flag("keys_only", request.keys_only);
    out.flag("count_only", request.count_only);
    out.number("min_mod_revision", request.min_mod_revision);
    out.number("max_mod_revision", request.max_mod_revision);
    out.number("min_create_revision", request.min_create_revision);
    out.number("max_create_revision", request.max_create_revision);
}

fn put(request: &pb::PutRequest, out: &mut Text) {
    out.bytes("key", &request.key);
    out.field("value_size", request.value.len());
    out.number("lease", request.lease);
    out.flag("prev_kv", request.prev_kv);
    out.flag("ignore_value", request.ignore_value);
    out.flag("ignore_lease", request.ignore_lease);
}

fn delete_range(request: &pb::DeleteRangeRequest, out: &mut Text) {
    out.range(&request.key, &request.range_end);
    out.flag("prev_kv", request.prev_kv);
}

fn txn(request: &pb::TxnRequest, out: &mut Text) {
    for compare in &request.compare {
        out.message("compare", |out| {
            out.field("result", compare.result().as_str_name());
            out.field("target", compare.target().as_str_name());
            out.range(&compare.key, &compare.range_end);
            match &compare.target_union {
                Some(TargetUnion::Version(version)) => out.field("version", version),
                Some(TargetUnion::CreateRevision(at)) => out.field("create_revision", at),
                Some(TargetUnion::ModRevision(at)) => out.field("mod_revision", at),
                Some(TargetUnion::Lease(lease)) => out.field("lease", lease),
                Some(TargetUnion::Value(value)) => out.field("value_size", value.len()),
                None => {}
            }
        });
    }
    for (name, ops) in [("success", &request.success), ("failure", &request.failure)] {
        for op in ops {
            out.message(name, |out| match &op.request {
                Some(Request::RequestRange(request)) => {
                    out.message("request_range", |out| range(request, out));
                }
                Some(Request::RequestPut(request)) => {
                    out.message("request_put", |out| put(request, out));
                }
                Some(Request::RequestDeleteRange(request)) => {
                    out.message("request_delete_range", |out| delete_range(request, out));
                }
                Some(Request::RequestTxn(request)) => {
                    out.message("request_txn", |out| txn(request, out));
                }
                None => {}
            });
        }
    }
}

/// Text in Protobuf's text format. Omits fields without a value, and everything beyond the limit.
#[derive(Default)]
struct Text(String);

impl Text {
    fn field(&mut self, name: &str, value: impl Display) {
        if self.0.len() > CONTENT_BYTES_MAX {
            return;
        }
        if !self.0.is_empty() && !self.0.ends_with('<') {
            self.0.push(' ');
        }
        let _ = write!(self.0, "{name}:{value}");
    }

    fn number<N: Display + Default + PartialEq>(&mut self, name: &str, number: N) {
        if number != N::default() {
            self.field(name, number);
        }
    }

    fn flag(&mut self, name: &str, is_set: bool) {
        if is_set {
            self.field(name, true);
        }
    }

    fn bytes(&mut self, name: &str, bytes: &[u8]) {
        let shown = &bytes[..bytes.len().min(CONTENT_BYTES_MAX / 4)];
        let more = if shown.len() < bytes.len() { ".." } else { "" };
        self.field(name, format_args!("\"{}\"{more}", shown.escape_ascii()));
    }

    fn range(&mut self, key: &[u8], end: &[u8]) {
        self.bytes("key", key);
        if !end.is_empty() {
            self.bytes("range_end", end);
        }
    }

    fn message(&mut self, name: &str, write: impl FnOnce(&mut Text)) {
        if self.0.len() <= CONTENT_BYTES_MAX {
            self.field(name, '<');
            write(self);
            self.0.push('>');
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(method: Method, message: &impl Message) -> String {
        content(method, &message.encode_to_vec().into())
    }

    fn put(key: &str) -> pb::PutRequest {
        pb::PutRequest {
            key: key.to_owned().into(),
            value: "hunter2".into(),
            ..Default::default()
        }
    }

    #[test]
    fn keys_are_shown_and_values_and_secrets_are_not() {
        let put_op = pb::RequestOp {
            request: Some(Request::RequestPut(put("b"))),
        };
        let compare = pb::Compare {
            key: "a".into(),
            target: pb::compare::CompareTarget::Value as i32,
            target_union: Some(TargetUnion::Value("hunter2".into())),
            ..Default::default()
        };
        let txn = pb::TxnRequest {
            compare: vec![compare],
            success: vec![put_op],
            ..Default::default()
        };
        assert_eq!(
            shown(Method::Txn, &txn),
            "compare:<result:EQUAL target:VALUE key:\"a\" value_size:7> \
             success:<request_put:<key:\"b\" value_size:7>>"
        );
        assert_eq!(shown(Method::Put, &put("a")), "key:\"a\" value_size:7");
        let login = pb::AuthenticateRequest {
            name: "alice".into(),
            password: "hunter2".into(),
        };
        let method = Method::Authenticate;
        assert_eq!(shown(method, &login), "name:\"alice\"");
        assert_eq!(shown(Method::UserAdd, &login), "");
    }

    #[test]
    fn a_line_stays_short_whatever_the_client_sends() {
        let ops = (0..1_000).map(|n| pb::RequestOp {
            request: Some(Request::RequestPut(put(&n.to_string().repeat(1_000)))),
        });
        let txn = pb::TxnRequest {
            success: ops.collect(),
            ..Default::default()
        };
        let text = shown(Method::Txn, &txn);
        assert!(text.len() < 3 * CONTENT_BYTES_MAX, "{} bytes", text.len());
    }
}
