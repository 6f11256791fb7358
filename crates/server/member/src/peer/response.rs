//! Answers of the peer port, as Go's library writes them.

use bytes::Bytes;
use http::{HeaderValue, Method, Response, StatusCode, header};

/// An answer that rejects a request. Boxed, because a response is large and rejections are rare.
pub(crate) type Rejection = Box<Response<Bytes>>;

pub(crate) const TEXT: &str = "text/plain; charset=utf-8";

pub(crate) fn with_type(kind: &'static str, body: impl Into<Bytes>) -> Response<Bytes> {
    let mut answer = Response::new(body.into());
    let kind = HeaderValue::from_static(kind);
    answer.headers_mut().insert(header::CONTENT_TYPE, kind);
    answer
}

/// The same answer as Go's `http.Error`: the text and a newline.
pub(crate) fn refuse(status: StatusCode, text: &str) -> Rejection {
    let mut answer = with_type(TEXT, format!("{text}\n"));
    let nosniff = HeaderValue::from_static("nosniff");
    answer
        .headers_mut()
        .insert(header::X_CONTENT_TYPE_OPTIONS, nosniff);
    *answer.status_mut() = status;
    Box::new(answer)
}

pub(crate) fn not_found() -> Rejection {
    refuse(StatusCode::NOT_FOUND, "404 page not found")
}

/// Rejects a request whose method is not `allowed`.
pub(crate) fn allow(method: &Method, allowed: Method) -> Result<(), Rejection> {
    if *method == allowed {
        return Ok(());
    }
    let mut answer = refuse(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    let allowed = HeaderValue::from_str(allowed.as_str()).expect("a method is a token");
    answer.headers_mut().insert(header::ALLOW, allowed);
    Err(answer)
}
