//! Decides where a check's redirect leads. Pure.

use http::response::Parts;
use url::Url;

/// The `Location` of a response that Go's client would follow.
pub(super) fn location(head: &Parts) -> Option<String> {
    let is_followed = matches!(head.status.as_u16(), 301..=303 | 307 | 308);
    let value = head.headers.get(http::header::LOCATION)?;
    (is_followed && !value.is_empty()).then(|| String::from_utf8_lossy(value.as_bytes()).into())
}

/// Resolves `location` against the URL that has returned it.
pub(super) fn resolve(base: &str, location: &str) -> Result<Url, String> {
    let url = Url::parse(base).and_then(|base| base.join(location));
    let url = url.map_err(|why| format!("invalid redirect: {why}"))?;
    if !matches!(url.scheme(), "http" | "https") {
        return Err("invalid redirect: expected http or https".to_owned());
    }
    Ok(url)
}

/// The URL without the parts that may hold a secret or a session ID.
pub(super) fn shown(url: &Url) -> String {
    let path = url.path().split(';').next().unwrap_or_default();
    format!("{}{path}", url.origin().ascii_serialization())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_is_resolved_against_the_last_url() {
        for (location, expected) in [
            ("/health/", "http://a:81/health/"),
            ("ready?token=secret", "http://a:81/v1/ready"),
            ("../up;jsessionid=1#top", "http://a:81/up"),
            ("//b/x y", "http://b/x%20y"),
            ("HTTPS://user:secret@b:8443", "https://b:8443/"),
        ] {
            let url = resolve("http://a:81/v1/health?q", location).expect(location);
            assert_eq!(shown(&url), expected);
        }
        for location in ["file:///a", "unix:///a", "http://", "http://a:70000/"] {
            assert!(resolve("http://a/", location).is_err(), "{location}");
        }
    }
}
