//! Decides where a check's redirect leads, and whether the agent may connect there. Pure.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use http::response::Parts;
use url::Url;

/// The metadata services of Alibaba Cloud, Azure, AWS and Google that are not link-local.
const METADATA: [IpAddr; 4] = [
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V4(Ipv4Addr::new(168, 63, 129, 16)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V6(Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254)),
];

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

/// Whether a redirect may lead to `address`. Clouds serve a host's credentials at link-local ones.
pub(super) fn is_allowed(address: IpAddr) -> bool {
    let address = address.to_canonical();
    let is_link_local = match address {
        IpAddr::V4(v4) => v4.is_link_local(),
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    };
    !is_link_local && !METADATA.contains(&address)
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

    #[test]
    fn no_redirect_leads_to_a_metadata_address() {
        let allows = |text: &str| is_allowed(text.parse().expect(text));
        for text in [
            "169.254.169.254",
            "::ffff:169.254.170.2",
            "fe80::1",
            "fd00:ec2::254",
            "100.100.100.200",
        ] {
            assert!(!allows(text), "{text}");
        }
        for text in ["127.0.0.1", "10.0.0.7", "fd00::7", "192.0.2.1"] {
            assert!(allows(text), "{text}");
        }
    }
}
