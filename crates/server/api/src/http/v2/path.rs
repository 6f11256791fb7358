//! Handles paths as Go's server does: decodes them, and redirects to the clean form if it differs.
//!
//! Source: Go `net/http`, `ServeMux.Handler` and `Redirect`; `net/url`, `URL.EscapedPath`.

use go::url::{escape_non_ascii, escaped_path};
use http::{HeaderValue, Method, Response, StatusCode, header};
use state::v2;
use transport::grpc::body::Body;

/// The path to which a request for `path` is redirected. `None`: it is clean. A slash at the end
/// may stay.
pub(crate) fn moved(path: &[u8]) -> Option<Vec<u8>> {
    let mut clean = v2::clean(path);
    if path.ends_with(b"/") && clean != b"/" {
        clean.push(b'/');
    }
    (clean != path).then_some(clean)
}

/// Sends a client to another path, with the status that Go used when etcd last had the path: 301 for
/// paths of v2, and 307 for all others.
pub(crate) fn redirect(method: &Method, path: &[u8], query: Option<&str>) -> Response<Body> {
    let mut location = escaped_path(path);
    if let Some(query) = query {
        location.push('?');
        location += &escape_non_ascii(query);
    }

    let mut response = Response::new(Body::Empty);
    let (status, name) = if path.starts_with(b"/v2/") {
        (StatusCode::MOVED_PERMANENTLY, "Moved Permanently")
    } else {
        (StatusCode::TEMPORARY_REDIRECT, "Temporary Redirect")
    };
    *response.status_mut() = status;

    let headers = response.headers_mut();
    if method == Method::GET || method == Method::HEAD {
        let kind = HeaderValue::from_static("text/html; charset=utf-8");
        headers.insert(header::CONTENT_TYPE, kind);
    }
    let value = HeaderValue::from_bytes(location.as_bytes());
    headers.insert(header::LOCATION, value.expect("all of it is printable"));

    if method == Method::GET {
        let shown = location
            .replace('&', "&amp;")
            .replace('<', "&lt;")
            .replace('>', "&gt;")
            .replace('"', "&#34;")
            .replace('\'', "&#39;");
        let page = format!("<a href=\"{shown}\">{name}</a>.\n\n");
        *response.body_mut() = Body::Full(Some(page.into()));
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_cleaned_as_in_go() {
        for (path, expected) in [
            ("/v2/keys//a/./b/", Some("/v2/keys/a/b/")),
            ("/v2/keys/../../../x", Some("/x")),
            ("//", Some("/")),
            ("/v2/keys/a/", None),
            ("/v2/keys/...", None),
            ("/", None),
        ] {
            let expected = expected.map(|path| path.as_bytes().to_vec());
            assert_eq!(moved(path.as_bytes()), expected, "{path}");
        }
    }

    #[test]
    fn a_redirection_keeps_the_query_and_escapes_the_path() {
        let response = redirect(&Method::GET, b"/v2/a b%?\xff+;", Some("x=1&y"));
        assert_eq!(response.status(), 301);
        let location = &response.headers()[header::LOCATION];
        assert_eq!(location, "/v2/a%20b%25%3F%FF+;?x=1&y");
        let Body::Full(Some(page)) = response.into_body() else {
            panic!("a page");
        };
        let expected = "<a href=\"/v2/a%20b%25%3F%FF+;?x=1&amp;y\">Moved Permanently</a>.\n\n";
        assert_eq!(page, expected);
    }

    #[test]
    fn changed_paths_are_redirected_at_most_once() {
        fuzz::target("v2-path", &[b"v2//keys/../a/./b c/"], |path| {
            if let Some(clean) = moved(&[b"/", path].concat()) {
                assert_eq!(moved(&clean), None);
                assert!(
                    redirect(&Method::GET, &clean, None)
                        .status()
                        .is_redirection()
                );
            }
        });
    }
}
