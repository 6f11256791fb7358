//! The names that DNS can carry, and addresses as people write them.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

const LABEL_BYTES_MAX: usize = 63;
const NAME_BYTES_MAX: usize = 253;

/// Whether `text` is one label of letters, digits, `-` and `_`.
pub(crate) fn is_label(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    (1..=LABEL_BYTES_MAX).contains(&text.len()) && text.bytes().all(is_allowed)
}

/// Refuses a name that no service can have. One that DNS cannot carry is still listed.
pub(crate) fn check_service(name: &str) -> Result<(), String> {
    let is_forbidden = |letter: char| letter.is_whitespace() || letter.is_control();
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains(is_forbidden) {
        return Ok(());
    }
    Err(format!(
        "invalid service name {}: expected 1 to {NAME_BYTES_MAX} bytes without spaces",
        quoted(name)
    ))
}

/// Whether `text` is labels separated by dots.
pub(crate) fn is_dns_name(text: &str) -> bool {
    text.len() <= NAME_BYTES_MAX && text.split('.').all(is_label)
}

/// A domain name in small letters, without the dot at its end.
pub(crate) fn domain(text: &str) -> Option<String> {
    let text = text.strip_suffix('.').unwrap_or(text);
    is_dns_name(text).then(|| text.to_ascii_lowercase())
}

/// The labels of `name` before `zone`: empty for the zone itself. The root zone is the empty name.
pub(crate) fn below<'a>(name: &'a str, zone: &str) -> Option<&'a str> {
    match name.strip_suffix(zone)? {
        rest if rest.is_empty() || zone.is_empty() => Some(rest),
        rest => rest.strip_suffix('.'),
    }
}

/// The beginning of a user's text in quotes, for a message.
pub(crate) fn quoted(text: impl AsRef<[u8]>) -> String {
    match text.as_ref().split_at_checked(80) {
        Some((head, [_, ..])) => go::quote(head) + "...",
        _ => go::quote(text),
    }
}

/// The machine of an instance.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Host {
    Ip(IpAddr),
    /// As [`domain`] returns it.
    Name(Box<str>),
}

impl Host {
    pub(crate) fn parse(text: &str) -> Option<Host> {
        if let Ok(ip) = text.parse::<IpAddr>() {
            return Some(Host::Ip(ip.to_canonical()));
        }
        let name = domain(text)?;
        // No top-level domain is a number, so this is a mistyped address.
        let last = name.rsplit('.').next()?;
        (!last.bytes().all(|byte| byte.is_ascii_digit())).then(|| Host::Name(name.into()))
    }

    /// The address, if it needs no lookup. Source of `localhost`: RFC 6761, 6.3.
    pub(crate) fn ip(&self) -> Option<IpAddr> {
        match self {
            Host::Ip(ip) => Some(*ip),
            Host::Name(name) => (&**name == "localhost").then_some(Ipv4Addr::LOCALHOST.into()),
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Host::Ip(ip) => ip.fmt(f),
            Host::Name(name) => f.write_str(name),
        }
    }
}

/// The address of an instance.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Address {
    pub host: Host,
    pub port: Option<u16>,
}

impl Address {
    /// Reads `host:port`, a URL, or an IP address alone.
    pub(crate) fn parse(text: &str) -> Result<Address, String> {
        let wrong = |cause: &str| format!("invalid address {}: {cause}", quoted(text));
        let text = text.trim();
        let (usual_port, place) = match text.split_once("://") {
            None => (None, text),
            Some((scheme, rest)) => {
                let place = rest.split(['/', '?', '#']).next().unwrap_or_default();
                match scheme.to_ascii_lowercase().as_str() {
                    "http" => (Some(80), place),
                    "https" => (Some(443), place),
                    _ => (None, place),
                }
            }
        };
        let is_ip = without_brackets(place).parse::<IpAddr>().is_ok();
        let (host, port) = match place.rsplit_once(':') {
            Some((host, _)) if !is_ip && host.contains(':') && !host.starts_with('[') => {
                return Err(wrong("expected [host]:port for IPv6"));
            }
            Some((host, port)) if !is_ip => {
                let port = port.parse().ok().filter(|port| *port != 0);
                let port =
                    port.ok_or_else(|| wrong("expected host:port, with a port up to 65535"))?;
                (host, Some(port))
            }
            _ if is_ip || usual_port.is_some() => (place, usual_port),
            _ => return Err(wrong("expected host:port")),
        };
        match Host::parse(without_brackets(host)) {
            Some(Host::Ip(ip)) if ip.is_unspecified() => {
                Err(wrong("use an address that other hosts can reach"))
            }
            Some(host) => Ok(Address { host, port }),
            None => Err(wrong("the host is neither an IP address nor a DNS name")),
        }
    }
}

fn without_brackets(host: &str) -> &str {
    let inner = host
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'));
    inner.unwrap_or(host)
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.host, self.port) {
            (host, None) => host.fmt(f),
            (Host::Ip(IpAddr::V6(ip)), Some(port)) => write!(f, "[{ip}]:{port}"),
            (host, Some(port)) => write!(f, "{host}:{port}"),
        }
    }
}

/// The metadata services of Alibaba Cloud, Azure, AWS and Google that are not link-local.
const METADATA: [IpAddr; 4] = [
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V4(Ipv4Addr::new(168, 63, 129, 16)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V6(Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254)),
];

/// Whether `address` may be a cloud's metadata service, which serves a host's credentials.
pub(crate) fn is_metadata(address: IpAddr) -> bool {
    let address = address.to_canonical();
    let is_link_local = match address {
        IpAddr::V4(v4) => v4.is_link_local(),
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    };
    is_link_local || METADATA.contains(&address)
}

/// Whether `address` can be that of another host.
pub(crate) fn is_remote(address: IpAddr) -> bool {
    let address = address.to_canonical();
    let is_special = address.is_loopback() || address.is_unspecified() || address.is_multicast();
    !is_special && !is_metadata(address) && address != Ipv4Addr::BROADCAST
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_as_people_write_them() {
        for (text, shown) in [
            ("10.0.0.7:80", "10.0.0.7:80"),
            (" 10.0.0.7:80\r\n", "10.0.0.7:80"),
            ("10.0.0.7", "10.0.0.7"),
            ("[fd00::1]:80", "[fd00::1]:80"),
            ("fd00::1", "fd00::1"),
            ("[::ffff:10.0.0.7]:80", "10.0.0.7:80"),
            ("DB.Example.org.:5432", "db.example.org:5432"),
            ("HTTPS://a.example/path", "a.example:443"),
            ("grpc://10.0.0.7:9000?isSecure=false", "10.0.0.7:9000"),
        ] {
            let address = Address::parse(text).expect(text);
            assert_eq!(address.to_string(), shown);
        }
    }

    #[test]
    fn other_texts_are_no_addresses() {
        for text in [
            "",
            "hello",
            "8080",
            ":8080",
            "0.0.0.0:80",
            "[::]:80",
            "10.0.0.256:80",
            "::1:43001",
            "a:0",
            "a:65536",
            "a b:80",
            "http://user@a:80",
        ] {
            assert!(Address::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn neither_a_redirect_nor_a_probe_goes_to_a_metadata_address() {
        for (text, expected) in [
            ("169.254.169.254", (true, false)),
            ("::ffff:169.254.170.2", (true, false)),
            ("fe80::1", (true, false)),
            ("fd00:ec2::254", (true, false)),
            ("100.100.100.200", (true, false)),
            ("127.0.0.1", (false, false)),
            ("::ffff:127.0.0.1", (false, false)),
            ("224.0.0.1", (false, false)),
            ("10.0.0.7", (false, true)),
            ("fd00::7", (false, true)),
            ("192.0.2.1", (false, true)),
        ] {
            let address = text.parse().expect(text);
            assert_eq!(
                (is_metadata(address), is_remote(address)),
                expected,
                "{text}"
            );
        }
    }

    #[test]
    fn a_zone_ends_at_a_label() {
        assert_eq!(below("a.b.org", "b.org"), Some("a"));
        assert_eq!(below("b.org", "b.org"), Some(""));
        assert_eq!(below("ab.org", "b.org"), None);
        assert_eq!(below("b.org", ""), Some("b.org"));
    }
}
