//! Keeps other sites away from the console, whatever `--cors` and `--host-whitelist` allow elsewhere.
//!
//! A browser shows its client certificate for any page. So each call needs a header of its own, which
//! another origin may send only after a preflight, and no preflight allows it.

use http::{HeaderMap, HeaderValue, Response, StatusCode, Uri, header};
use transport::grpc::body::Body;
use transport::origins;

/// The header of every call. For `quorate console` its value is the session's secret.
pub const HEADER: &str = "x-quorate-console";

/// Refuses a host name that another site may have bound to this address. With TLS that site would
/// lack the certificate. `is_known` says which names are the server's own.
///
/// # Errors
/// The answer to send.
pub fn check_host(
    (uri, headers): (&Uri, &HeaderMap),
    is_tls: bool,
    is_known: impl Fn(&str) -> bool,
) -> Result<(), Box<Response<Body>>> {
    let (name, _) = origins::split_port(host(uri, headers));
    if is_tls || origins::is_fixed(name) || is_known(name) {
        return Ok(());
    }
    let text = "the console is not served under this host name; use the IP address, or list the name in --host-whitelist";
    Err(Box::new(crate::plain(
        StatusCode::MISDIRECTED_REQUEST,
        text,
    )))
}

/// Refuses a call that a page of another origin may have made.
///
/// # Errors
/// The answer to send.
pub fn check_call(headers: &HeaderMap) -> Result<(), Box<Response<Body>>> {
    let site = headers.get("sec-fetch-site");
    if headers.contains_key(HEADER) && site.is_none_or(|site| site == "same-origin") {
        return Ok(());
    }
    let text = "console API requests must be same-origin and have the X-Quorate-Console header";
    Err(Box::new(crate::plain(StatusCode::FORBIDDEN, text)))
}

/// Whether the client would show a page.
pub fn wants_page(headers: &HeaderMap) -> bool {
    let accepted = headers.get(header::ACCEPT).map(HeaderValue::as_bytes);
    accepted.is_some_and(|kinds| kinds.starts_with(b"text/html"))
}

fn host<'a>(uri: &'a Uri, headers: &'a HeaderMap) -> &'a str {
    let header = headers.get(header::HOST).map(HeaderValue::to_str);
    let authority = || uri.authority().map(http::uri::Authority::as_str);
    header
        .and_then(Result::ok)
        .or_else(authority)
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        let pair = |(name, value): &(&str, &str)| (name.parse().unwrap(), value.parse().unwrap());
        pairs.iter().map(pair).collect()
    }

    #[test]
    fn only_addresses_and_own_names_are_hosts_without_tls() {
        let passes = |host, is_tls| {
            let request = (&Uri::from_static("/"), &headers(&[("host", host)]));
            check_host(request, is_tls, |name| name == "db1").is_ok()
        };
        for host in ["127.0.0.1:2379", "[::1]:2379", "localhost", "db1:2379"] {
            assert!(passes(host, false), "{host}");
        }
        for host in [
            "other.test",
            "127.0.0.1.other.test:2379",
            "localhost.other.test",
            "",
        ] {
            assert!(!passes(host, false) && passes(host, true), "{host}");
        }
    }

    #[test]
    fn a_call_needs_the_header_and_the_same_origin() {
        let passes = |pairs| check_call(&headers(pairs)).is_ok();
        assert!(passes(&[(HEADER, "1")]));
        assert!(passes(&[(HEADER, "1"), ("sec-fetch-site", "same-origin")]));
        assert!(!passes(&[(HEADER, "1"), ("sec-fetch-site", "same-site")]));
        assert!(!passes(&[("sec-fetch-site", "same-origin")]));
    }
}
