//! The console: the pages in `web/`, and the few answers that they need beyond etcd's API.
//!
//! ```text
//! browser --> guard --> files                      the pages
//!                   `-> keys, calls --> Client --> a member's own calls, or a cluster by gRPC
//! ```
//!
//! A member serves it from `api::http::console`, and `quorate console` from [`standalone`]. It knows no
//! member: it reads keys as any client does, with the user's permissions. `docs/reference/http-api.md` has the routes.

pub mod calls;
pub mod files;
pub mod guard;
pub mod history_lines;
pub mod keys;
pub mod standalone;

use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};
use transport::grpc::body::Body;

/// The path of the first page.
pub const HOME: &str = "/console/";
/// The prefix of the paths of all calls.
pub const API: &str = "/console/api/";

/// An answer in JSON that no cache keeps.
pub fn json(value: &serde_json::Value) -> Response<Body> {
    json_text(value.to_string())
}

/// The same, of its text.
pub fn json_text(text: impl Into<Bytes>) -> Response<Body> {
    answer(StatusCode::OK, "application/json", text)
}

/// Sends the browser to the first page.
pub fn redirect() -> Response<Body> {
    let mut response = plain(StatusCode::FOUND, HOME);
    // Relative, so that it holds below the path of a reverse proxy too.
    let to = HeaderValue::from_static("console/");
    response.headers_mut().insert(header::LOCATION, to);
    response
}

fn plain(status: StatusCode, text: &str) -> Response<Body> {
    answer(status, "text/plain; charset=utf-8", format!("{text}\n"))
}

fn answer(status: StatusCode, kind: &'static str, body: impl Into<Bytes>) -> Response<Body> {
    let response = Response::builder()
        .status(status)
        .header(header::CONTENT_TYPE, kind)
        .header(header::CACHE_CONTROL, "no-store")
        .header(header::X_CONTENT_TYPE_OPTIONS, "nosniff");
    let body = Body::Full(Some(body.into()));
    response.body(body).expect("the headers are constants")
}
