//! Refuses plain HTTP requests for their host name or their origin. The rules for both are in
//! [`transport::origins`].

use http::{HeaderValue, Request, Response, StatusCode, Version, header};
use proto::routes::Route;
use transport::grpc::body::Body;
use transport::origins::{OriginError, Target};

use super::{error, v2, with_type};

/// Classifies a decoded path.
pub(crate) fn target(path: &[u8]) -> Target {
    let is_any = |routes: &[Route]| routes.iter().any(|route| route.path().fits(path));
    if path == v2::discovery_token::PATH.as_bytes() {
        Target::WritesOnGet
    } else if is_any(&[Route::Console, Route::Root]) {
        Target::Console
    } else if is_any(&[Route::Health, Route::Livez, Route::Readyz]) {
        Target::Health
    } else {
        Target::Ordinary
    }
}

pub(crate) fn refused(refusal: OriginError) -> Response<Body> {
    let mut response = with_type(refusal.content_type, refusal.body.into_owned());
    *response.status_mut() = refusal.status;
    response
}

/// Refuses an HTTP/1.1 request without a host name, and any request with several. Source of the
/// texts: Go `net/http`, `server.go`.
pub(crate) fn need_host<B>(request: &Request<B>) -> Result<(), Box<Response<Body>>> {
    let hosts = request.headers().get_all(header::HOST).iter().count();
    let why = match hosts {
        0 if request.version() == Version::HTTP_11 => "missing required Host header",
        0 | 1 => return Ok(()),
        _ => "too many Host headers",
    };
    let mut refusal = error(StatusCode::BAD_REQUEST, &format!("400 Bad Request: {why}"));
    let close = HeaderValue::from_static("close");
    refusal.headers_mut().insert(header::CONNECTION, close);
    Err(Box::new(refusal))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_names_one_host() {
        let request = |version, hosts: &[&str]| {
            let request = Request::builder().version(version);
            let request = hosts
                .iter()
                .fold(request, |request, host| request.header("host", *host));
            need_host(&request.body(()).expect("a request")).is_ok()
        };
        assert!(request(Version::HTTP_11, &["a"]));
        assert!(request(Version::HTTP_10, &[]));
        assert!(request(Version::HTTP_2, &[]));
        assert!(!request(Version::HTTP_11, &[]));
        assert!(!request(Version::HTTP_11, &["a", "b"]));
    }
}
