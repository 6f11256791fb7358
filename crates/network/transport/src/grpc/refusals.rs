//! Recognizes gRPC calls, and refuses those that break the rules with the errors of grpc-go.
//!
//! Source: grpc-go `server.go`, `internal/transport/http2_server.go`.

use http::request::Parts;
use http::{HeaderValue, Method as HttpMethod, Response, StatusCode, Version, header};
use proto::error::Code;
use proto::methods;

use super::body::Body;
use super::status::Status;

/// Whether a request is a gRPC call: HTTP/2, with gRPC's content type or a path of gRPC.
pub fn is_grpc(head: &Parts) -> bool {
    head.version == Version::HTTP_2
        && (has_content_type(head) || methods::find(head.uri.path()).is_some())
}

fn has_content_type(head: &Parts) -> bool {
    let kind = head.headers.get(header::CONTENT_TYPE);
    let rest = kind.and_then(|kind| kind.as_bytes().strip_prefix(b"application/grpc"));
    matches!(rest, Some([] | [b'+' | b';', ..]))
}

/// Refuses a request that no gRPC client would send.
pub fn need_grpc(head: &Parts) -> Result<(), Box<Response<Body>>> {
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

/// Error for a path that is no method.
pub fn unknown(path: &str) -> Status {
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

/// A response with gRPC's content type.
pub fn answer(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(header::CONTENT_TYPE, GRPC);
    response
}

/// Builds the response of a call that fails before its first message: the headers contain the
/// trailers.
pub fn refuse(status: Status) -> Response<Body> {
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
    use http::Request;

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
