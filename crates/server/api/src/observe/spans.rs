//! The spans of a call, for OpenTelemetry.
//!
//! A call has the span that etcd's has, with a child for its work: `put`, `range` and so on, with
//! etcd's attributes. Below it are the stages that the call has waited for. Keys are in the
//! attributes, values never. Source of the names: upstream `server/etcdserver/v3_server.go` and
//! `api/v3rpc/watch.go`, otelgrpc `stats_handler.go`.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use contain::Boundary;
use http::HeaderMap;
use member::Error;
use opentelemetry::trace::{SpanBuilder, Status as Outcome, TraceContextExt as _};
use opentelemetry::{Context, KeyValue};
use prost::Message;
use proto::error::Code;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::methods::Method;

use super::recorder;
use super::traces::Traces;
use crate::call::{Call, Work};

/// Longest text in an attribute. Clients choose the length of keys.
const TEXT_MAX: usize = 1 << 10;

/// The span of a call in flight.
pub(crate) struct Trace {
    context: Context,
    boundary: Boundary,
    /// The request, which the attributes are made of.
    request: OnceCell<Bytes>,
}

impl Trace {
    /// Begins the span of a call. `None` if its trace is not sampled.
    pub(crate) fn begin(traces: &Traces, method: Method, headers: &HeaderMap) -> Option<Box<Self>> {
        let name = &method.info().path[1..];
        Some(Box::new(Trace {
            context: traces.begin(name, headers)?,
            boundary: traces.boundary().clone(),
            request: OnceCell::new(),
        }))
    }

    /// Keeps the request until the end.
    pub(crate) fn request(&self, message: &Bytes) {
        let _ = self.request.set(message.clone());
    }

    /// Records the error of a failed call. Codes that indicate a client error do not mark the span
    /// as failed.
    pub(crate) fn fail(&self, status: &Error) {
        use Code::{DataLoss, DeadlineExceeded, Internal, Unavailable, Unimplemented, Unknown};
        if matches!(
            status.code(),
            Unknown | DeadlineExceeded | Unimplemented | Internal | Unavailable | DataLoss
        ) {
            let outcome = Outcome::error(status.message());
            let _ = (self.boundary).run(|| self.context.span().set_status(outcome));
        }
    }
}

impl Drop for Trace {
    /// Drops the context inside the panic boundary, because the library then ends any open span.
    fn drop(&mut self) {
        let context = std::mem::take(&mut self.context);
        let _ = self.boundary.run(|| drop(context));
    }
}

/// Runs `work` if the call is traced. A panic in it only loses spans.
fn if_traced(call: &Call, work: impl FnOnce(&Trace, &Traces)) {
    if let (Some(trace), Some(traces)) = (&call.trace, &call.shard.traces) {
        let _ = trace.boundary.run(|| work(trace, traces));
    }
}

/// Ends the span of a call, and adds those of its work, which began at `begun`.
pub(crate) fn end(call: &Call, code: Code, begun: Instant) {
    if_traced(call, |trace, traces| {
        finish(trace, traces, call, code, begun)
    });
}

fn finish(trace: &Trace, traces: &Traces, call: &Call, code: Code, begun: Instant) {
    let span = trace.context.span();
    span.set_attribute(KeyValue::new("rpc.system.name", "grpc"));
    span.set_attribute(KeyValue::new("rpc.method", &call.method.info().path[1..]));
    span.set_attribute(KeyValue::new("rpc.response.status_code", upper(code)));

    let took = begun.elapsed();
    let start = SystemTime::now().checked_sub(took);
    let start = start.unwrap_or(SystemTime::UNIX_EPOCH);
    let message = trace.request.get().cloned().unwrap_or_default();
    if let Some((name, attributes)) = work(call.method, message) {
        let builder = SpanBuilder::from_name(name)
            .with_start_time(start)
            .with_attributes(attributes);
        let context = traces.add(&trace.context, builder, took);
        add_stages(traces, &context, call, (begun, start));
    }
    span.end();
}

fn add_stages(
    traces: &Traces,
    context: &Context,
    call: &Call,
    (begun, mut start): (Instant, SystemTime),
) {
    let mut add = |name: &'static str, took: Duration| {
        if !took.is_zero() {
            let builder = SpanBuilder::from_name(name).with_start_time(start);
            traces.add(context, builder, took);
            start += took;
        }
    };

    if let Work::Read { waited, .. } = call.work.get() {
        add(
            "agreement among raft nodes before linearized reading",
            waited,
        );
    }
    if let Some(split) = contain::core(|| recorder::split(call, begun)) {
        add("queue", split.queue);
        add("own-disk", split.disk);
        add("other-members", split.others);
        add("apply", split.apply);
        add("answer", split.answer);
    }
}

/// Adds the span of a new watcher to that of its stream.
pub(crate) fn watcher(call: &Call, request: &pb::WatchCreateRequest) {
    if_traced(call, |trace, traces| add_watcher(trace, traces, request));
}

fn add_watcher(trace: &Trace, traces: &Traces, request: &pb::WatchCreateRequest) {
    let attributes = [
        text("key", &request.key),
        text("range_end", &request.range_end),
        KeyValue::new("start_rev", request.start_revision),
        KeyValue::new("progress_notify", request.progress_notify),
        KeyValue::new("prev_kv", request.prev_kv),
        KeyValue::new("fragment", request.fragment),
    ];
    let builder = SpanBuilder::from_name("watch")
        .with_start_time(SystemTime::now())
        .with_attributes(attributes);
    traces.add(&trace.context, builder, Duration::ZERO);
}

/// Name and attributes of the work for a request. `None`: the method has no span of its own, or the
/// request is malformed.
fn work(method: Method, message: Bytes) -> Option<(&'static str, Vec<KeyValue>)> {
    Some(match method {
        Method::Range | Method::RangeStream => {
            let request = pb::RangeRequest::decode(message).ok()?;
            let mut attributes = vec![
                text("range_begin", &request.key),
                text("range_end", &request.range_end),
                KeyValue::new("rev", request.revision),
                KeyValue::new("limit", request.limit),
                KeyValue::new("count_only", request.count_only),
            ];
            if method == Method::RangeStream {
                return Some(("range_streaming", attributes));
            }
            attributes.push(KeyValue::new("keys_only", request.keys_only));
            ("range", attributes)
        }
        Method::Put => {
            let request = pb::PutRequest::decode(message).ok()?;
            ("put", vec![text("key", &request.key)])
        }
        Method::DeleteRange => {
            let request = pb::DeleteRangeRequest::decode(message).ok()?;
            let attributes = [
                text("range_begin", &request.key),
                text("range_end", &request.range_end),
            ];
            ("delete_range", attributes.into())
        }
        Method::Txn => ("txn", txn(&pb::TxnRequest::decode(message).ok()?)),
        Method::Compact => {
            let request = pb::CompactionRequest::decode(message).ok()?;
            let attributes = [
                KeyValue::new("is_physical", request.physical),
                KeyValue::new("rev", request.revision),
            ];
            ("compact", attributes.into())
        }
        Method::LeaseGrant => {
            let request = pb::LeaseGrantRequest::decode(message).ok()?;
            let attributes = [
                KeyValue::new("id", request.id),
                KeyValue::new("ttl", request.ttl),
            ];
            ("lease_grant", attributes.into())
        }
        Method::LeaseRevoke => {
            let request = pb::LeaseRevokeRequest::decode(message).ok()?;
            ("lease_revoke", vec![KeyValue::new("id", request.id)])
        }
        _ => return None,
    })
}

fn txn(request: &pb::TxnRequest) -> Vec<KeyValue> {
    let operations = || {
        let operations = request.success.iter();
        operations.filter_map(|operation| operation.request.as_ref())
    };
    let key = operations().find_map(|operation| {
        match operation {
            Request::RequestRange(range) => Some(&range.key),
            Request::RequestPut(put) => Some(&put.key),
            Request::RequestDeleteRange(range) => Some(&range.key),
            Request::RequestTxn(_) => None,
        }
        .filter(|key| !key.is_empty())
    });
    let kind = operations().next().map_or("", |operation| match operation {
        Request::RequestRange(_) => "range",
        Request::RequestPut(_) => "put",
        Request::RequestDeleteRange(_) => "delete_range",
        Request::RequestTxn(_) => "txn",
    });
    let lease = operations().find_map(|operation| match operation {
        Request::RequestPut(put) => Some(put.lease),
        _ => None,
    });

    let compared = request.compare.iter().map(|compare| &compare.key);
    let compared = compared.into_iter().find(|key| !key.is_empty());
    let is_read =
        |operation: &pb::RequestOp| matches!(operation.request, Some(Request::RequestRange(_)));
    let read_only = request.success.iter().chain(&request.failure).all(is_read);

    let count = |name, count: usize| KeyValue::new(name, count as i64);
    vec![
        text("compare_first_key", compared.map_or(&[], |key| key)),
        text("success_first_key", key.map_or(&[], |key| key)),
        KeyValue::new("success_first_type", kind),
        KeyValue::new("success_first_lease", lease.unwrap_or(-1)),
        count("compare_len", request.compare.len()),
        count("success_len", request.success.len()),
        count("failure_len", request.failure.len()),
        KeyValue::new("read_only", read_only),
    ]
}

fn text(name: &'static str, bytes: &[u8]) -> KeyValue {
    let shown = &bytes[..bytes.len().min(TEXT_MAX)];
    KeyValue::new(name, String::from_utf8_lossy(shown).into_owned())
}

/// The name of a code in the format of traces: `INVALID_ARGUMENT`.
fn upper(code: Code) -> Cow<'static, str> {
    match code {
        Code::Ok => "OK".into(),
        Code::Canceled => "CANCELLED".into(),
        _ => {
            let mut name = String::new();
            for letter in code.name().chars() {
                if letter.is_ascii_uppercase() && !name.is_empty() {
                    name.push('_');
                }
                name.push(letter.to_ascii_uppercase());
            }
            name.into()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_have_the_names_of_the_convention() {
        let codes = [
            Code::Ok,
            Code::Canceled,
            Code::InvalidArgument,
            Code::DataLoss,
        ];
        let names = codes.map(|code| upper(code).into_owned());
        assert_eq!(names, ["OK", "CANCELLED", "INVALID_ARGUMENT", "DATA_LOSS"]);
    }

    #[test]
    fn a_long_key_is_cut_and_a_value_is_never_there() {
        let put = pb::PutRequest {
            key: vec![b'k'; 1 << 20].into(),
            value: "secret".into(),
            ..Default::default()
        };
        let (name, attributes) = work(Method::Put, put.encode_to_vec().into()).expect("a put");
        assert_eq!(name, "put");
        assert_eq!(attributes, [KeyValue::new("key", "k".repeat(TEXT_MAX))]);
        assert!(work(Method::Put, Bytes::from_static(b"\xff")).is_none());
    }
}
