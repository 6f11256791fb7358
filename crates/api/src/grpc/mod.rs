//! Applies the rules of gRPC over HTTP/2 to each call: its frames, statuses and compression. `health`
//! and `reflection` are the services that belong to gRPC itself.
//!
//! Calls that break the rules get the errors of grpc-go. Source: grpc-go `server.go`,
//! `internal/transport/http2_server.go`.

pub(crate) mod health;
mod messages;
pub(crate) mod reflection;

use std::rc::Rc;

use ::http::request::Parts;
use ::http::{HeaderValue, Method as HttpMethod, Response, StatusCode, Version, header};
use proto::error::Code;
use proto::methods::{self, Kind};
use transport::grpc::body::Body;
use transport::grpc::compression::Encoding;
use transport::grpc::frame::Messages;
use transport::grpc::metadata::Metadata;
use transport::grpc::status::Status;
use transport::{Caller, Incoming};

use crate::call::Call;
use crate::invoke;
use crate::shard::Shard;
use messages::Arriving;

/// Whether a request is a gRPC call: HTTP/2, with gRPC's content type or a path of gRPC.
pub(crate) fn is_grpc(head: &Parts) -> bool {
    head.version == Version::HTTP_2
        && (has_content_type(head) || methods::find(head.uri.path()).is_some())
}

fn has_content_type(head: &Parts) -> bool {
    let kind = head.headers.get(header::CONTENT_TYPE);
    let rest = kind.and_then(|kind| kind.as_bytes().strip_prefix(b"application/grpc"));
    matches!(rest, Some([] | [b'+' | b';', ..]))
}

/// Answers a gRPC call, valid or not.
pub(crate) async fn serve(
    shard: Rc<Shard>,
    caller: Rc<Caller>,
    head: Rc<Parts>,
    body: Incoming,
) -> Response<Body> {
    if let Err(refusal) = need_grpc(&head) {
        Box::pin(transport::unread::discard(body)).await;
        return *refusal;
    }
    let (call, mut arriving) = match begin(shard, caller, &head, body) {
        Ok(begun) => begun,
        Err(refusal) => return *refusal,
    };
    let encoding = call.metadata.encoding;
    let body = if call.method.info().kind == Kind::Unary {
        let response = match call.in_time(arriving.only(&call)).await {
            Ok(message) => invoke::unary(&call, message).await,
            Err(why) => Err(why),
        };
        response.map(|response| messages::unary(response, encoding))
    } else {
        let requests = arriving.into_requests(&call);
        let responses = Box::pin(invoke::stream(call, requests)).await;
        responses.map(|responses| messages::streamed(responses, encoding))
    };
    body.map_or_else(|why| refuse(status(why)), |body| encoded(body, encoding))
}

/// An error as gRPC says it.
pub(crate) fn status(why: member::Error) -> Status {
    Status::new(why.code(), why.message())
}

/// Refuses a request that no gRPC client would send.
fn need_grpc(head: &Parts) -> Result<(), Box<Response<Body>>> {
    if !has_content_type(head) {
        let kind = head
            .headers
            .get(header::CONTENT_TYPE)
            .map_or(&b""[..], |kind| kind.as_bytes());
        let why = format!(
            "invalid gRPC request content-type {:?}",
            String::from_utf8_lossy(kind)
        );
        return Err(Box::new(at_http_level(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            Status::new(Code::InvalidArgument, why),
        )));
    }
    if head.method != HttpMethod::POST {
        let why = format!(
            "Received a HEADERS frame with :method {:?} which should be POST",
            head.method.as_str()
        );
        let refusal = at_http_level(StatusCode::METHOD_NOT_ALLOWED, Status::internal(why));
        return Err(Box::new(refusal));
    }
    Ok(())
}

/// Reads the headers of a request.
fn begin(
    shard: Rc<Shard>,
    caller: Rc<Caller>,
    head: &Parts,
    body: Incoming,
) -> Result<(Call, Arriving), Box<Response<Body>>> {
    let path = head.uri.path();
    let method = methods::find(path).ok_or_else(|| Box::new(refuse(unknown(path))))?;
    let metadata = Metadata::read(&head.headers).map_err(|status| Box::new(refuse(status)))?;
    let bytes_max = shard.member.limits.message_bytes_max();
    let messages = Messages::new(body, bytes_max, metadata.encoding);
    let call = Call::new(shard, caller, method, metadata).traced(&head.headers);
    Ok((call, Arriving::new(messages)))
}

/// Error for a path that is no method.
fn unknown(path: &str) -> Status {
    let Some((service, method)) = path.strip_prefix('/').unwrap_or(path).rsplit_once('/') else {
        return Status::unimplemented(format!("malformed method name: {path:?}"));
    };
    if methods::ALL
        .iter()
        .any(|known| known.info().service == service)
    {
        Status::unimplemented(format!("unknown method {method} for service {service}"))
    } else {
        Status::unimplemented(format!("unknown service {service}"))
    }
}

const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");

fn answer(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(header::CONTENT_TYPE, GRPC);
    response
}

/// Builds a response whose messages have the encoding of the request.
fn encoded(body: Body, encoding: Encoding) -> Response<Body> {
    match encoding {
        // Without headers: the transport adds the one that all of them have.
        Encoding::Identity => Response::new(body),
        Encoding::Gzip => {
            let mut response = answer(body);
            let gzip = HeaderValue::from_static("gzip");
            response.headers_mut().insert("grpc-encoding", gzip);
            response
        }
    }
}

/// Builds the response of a call that fails before its first message: the headers contain the
/// trailers.
fn refuse(status: Status) -> Response<Body> {
    let mut response = answer(Body::Empty);
    let headers = response.headers_mut();
    status.write_to(headers);
    if status.code == Code::Unimplemented {
        headers.insert(
            "grpc-accept-encoding",
            HeaderValue::from_static("identity,gzip"),
        );
    }
    response
}

fn at_http_level(code: StatusCode, status: Status) -> Response<Body> {
    let mut response = refuse(status);
    *response.status_mut() = code;
    response
}

#[cfg(test)]
mod tests {
    use ::http::Request;

    use super::*;

    #[test]
    fn paths_that_lead_nowhere_are_told_apart_in_grpc_gos_words() {
        let text = |path| unknown(path).message.into_owned();
        assert_eq!(
            text("/etcdserverpb.KV/Nonsense"),
            "unknown method Nonsense for service etcdserverpb.KV"
        );
        assert_eq!(
            text("/no.such.Service/Put"),
            "unknown service no.such.Service"
        );
        assert_eq!(text("/a/b/c"), "unknown service a/b");
        assert_eq!(text("/nothing"), "malformed method name: \"/nothing\"");
        assert_eq!(text("/"), "malformed method name: \"/\"");
    }

    #[test]
    fn only_grpcs_content_types_are_grpc() {
        let request = |kind: &str| {
            let request = Request::builder()
                .version(Version::HTTP_2)
                .uri("/x")
                .header("content-type", kind);
            request.body(()).expect("a request").into_parts().0
        };
        for yes in [
            "application/grpc",
            "application/grpc+proto",
            "application/grpc;x=y",
        ] {
            assert!(is_grpc(&request(yes)), "{yes}");
        }
        for no in ["application/grpcs", "application/json", ""] {
            assert!(!is_grpc(&request(no)), "{no}");
        }
    }
}
