//! The options of DNS and the catalog, which a member and an agent share.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use transport::url::Url;

use crate::layout::Prefixes;
use crate::names;

/// The options as they were typed. Each field has the name of its flag, without `services-`.
#[derive(Clone, Debug)]
pub struct Given {
    pub listen_dns: Vec<String>,
    pub listen_catalog: String,
    pub dns_domain: String,
    pub dns_ttl: Duration,
    /// `None`: the resolvers of `/etc/resolv.conf`.
    pub dns_recursor: Option<Vec<String>>,
    pub dns_skydns_zone: Vec<String>,
    pub enable_consul_catalog: bool,
    pub datacenter: String,
    /// Comma-separated.
    pub prefix: String,
}

/// The options, checked.
#[derive(Clone, Debug)]
pub struct Settings {
    pub prefixes: Prefixes,
    pub(crate) listen_dns: Vec<Url>,
    pub(crate) listen_catalog: Option<Url>,
    pub(crate) zones: Zones,
    pub(crate) has_consul: bool,
}

/// The names that DNS answers for, in small letters and without the last dot.
#[derive(Clone, Debug)]
pub(crate) struct Zones {
    pub domain: String,
    pub datacenter: String,
    pub ttl_s: u32,
    pub skydns: Vec<String>,
    /// The resolvers for host names in other zones, in order of preference.
    pub recursors: Vec<SocketAddr>,
    /// Whether those of `/etc/resolv.conf` stand in for `recursors`. Without either, a host
    /// name gets only a CNAME, which stub resolvers and most forwarders do not follow.
    pub uses_system_resolvers: bool,
}

impl Zones {
    pub(crate) fn has_recursors(&self) -> bool {
        self.uses_system_resolvers || !self.recursors.is_empty()
    }
}

/// An invalid option: the flag's name and the error message.
#[derive(Debug)]
pub struct OptionError(pub &'static str, pub String);

impl std::fmt::Display for OptionError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "--{}: {}", self.0, self.1)
    }
}

impl Settings {
    /// # Errors
    /// The first option that can't be used.
    pub fn new(given: &Given) -> Result<Settings, OptionError> {
        let of = |flag| move |why| OptionError(flag, why);
        let listen_dns = filled(&given.listen_dns).map(|text| listen_address(text, 8600));
        let listen_dns: Vec<_> = listen_dns
            .collect::<Result<_, _>>()
            .map_err(of("listen-dns"))?;
        let catalog = Some(given.listen_catalog.trim()).filter(|text| !text.is_empty());
        let catalog = catalog.map(|text| listen_address(text, 8500)).transpose();
        let listen_catalog = catalog.map_err(of("listen-catalog"))?;
        let domain = zone(&given.dns_domain).map_err(of("dns-domain"))?;
        let skydns = filled(&given.dns_skydns_zone).map(|text| match text {
            "." => Ok(String::new()),
            _ => zone(text),
        });
        let skydns: Vec<_> = skydns
            .collect::<Result<_, _>>()
            .map_err(of("dns-skydns-zone"))?;
        let datacenter = given.datacenter.trim().to_ascii_lowercase();
        let wrong = |flag, why: &str| Err(OptionError(flag, why.to_owned()));
        if skydns.contains(&domain) {
            return wrong(
                "dns-skydns-zone",
                "this is the zone of --dns-domain; change one of them",
            );
        }
        if !skydns.is_empty() && listen_dns.is_empty() {
            return wrong(
                "dns-skydns-zone",
                "it needs --listen-dns, such as 127.0.0.1:8600",
            );
        }
        if given.enable_consul_catalog && listen_catalog.is_none() {
            let why = "it needs --listen-catalog, such as 127.0.0.1:8500";
            return wrong("enable-consul-catalog", why);
        }
        if !names::is_label(&datacenter) || ["service", "addr"].contains(&&*datacenter) {
            return wrong("services-datacenter", "expected one DNS label, such as dc1");
        }
        let recursors = given.dns_recursor.as_deref().unwrap_or_default();
        let recursors: Result<_, _> = filled(recursors).map(recursor).collect();
        let ttl_s = given.dns_ttl.as_secs().min(86_400) as u32;
        Ok(Settings {
            prefixes: Prefixes::parse(&given.prefix).map_err(of("services-prefix"))?,
            listen_dns,
            listen_catalog,
            zones: Zones {
                domain,
                datacenter,
                ttl_s,
                skydns,
                recursors: recursors.map_err(of("dns-recursor"))?,
                uses_system_resolvers: given.dns_recursor.is_none(),
            },
            has_consul: given.enable_consul_catalog,
        })
    }

    /// Whether DNS or the catalog is asked for.
    pub fn listens(&self) -> bool {
        !self.listen_dns.is_empty() || self.listen_catalog.is_some()
    }
}

fn filled(texts: &[String]) -> impl Iterator<Item = &str> {
    texts
        .iter()
        .map(|text| text.trim())
        .filter(|text| !text.is_empty())
}

fn recursor(text: &str) -> Result<SocketAddr, String> {
    let address = text
        .parse()
        .or_else(|_| text.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, 53)));
    address.map_err(|_| {
        format!(
            "invalid address {}: expected IP or IP:PORT",
            names::quoted(text)
        )
    })
}

fn zone(text: &str) -> Result<String, String> {
    // Room for the longest name that is made below it: an address of IPv6.
    let name = names::domain(text.trim().trim_start_matches('.')).filter(|name| name.len() <= 180);
    name.ok_or_else(|| format!("invalid domain name {}", names::quoted(text)))
}

/// Reads `127.0.0.1:8600`, or `:8600` for all addresses.
fn listen_address(text: &str, usual_port: u16) -> Result<Url, String> {
    let mut schemes = ["http://", "udp://", "tcp://", "dns://"].iter();
    let place = schemes.find_map(|scheme| text.strip_prefix(scheme));
    let place = place.unwrap_or(text).trim_end_matches('/');
    let all = if place.starts_with(':') {
        "0.0.0.0"
    } else {
        ""
    };
    let url = Url::parse(&format!("http://{all}{place}")).ok();
    url.filter(|url| url.port().is_some() && !place.contains('/'))
        .ok_or_else(|| {
            let text = names::quoted(text);
            format!(
                "invalid listen address {text}: expected host:port, such as 127.0.0.1:{usual_port}"
            )
        })
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn given() -> Given {
        Given {
            listen_dns: vec![":8600".to_owned()],
            listen_catalog: "http://127.0.0.1:8500/".to_owned(),
            dns_domain: "Quorate.".to_owned(),
            dns_ttl: Duration::from_secs(5),
            dns_recursor: Some(Vec::new()),
            dns_skydns_zone: vec!["example.org".to_owned(), "10.in-addr.arpa.".to_owned()],
            enable_consul_catalog: true,
            datacenter: "dc1".to_owned(),
            prefix: "services".to_owned(),
        }
    }

    #[test]
    fn a_mistake_names_its_flag() {
        let flag = |change: fn(&mut Given)| {
            let mut given = given();
            change(&mut given);
            Settings::new(&given).err().map(|OptionError(flag, _)| flag)
        };
        assert_eq!(flag(|_| {}), None);
        assert_eq!(
            flag(|given| given.dns_recursor = Some(vec!["::1".into(), "127.0.0.1:53".into()])),
            None
        );
        assert_eq!(
            flag(|given| given.dns_recursor = Some(vec!["localhost".into()])),
            Some("dns-recursor")
        );
        assert_eq!(
            flag(|given| given.listen_dns = vec!["8600".into()]),
            Some("listen-dns")
        );
        assert_eq!(
            flag(|given| given.listen_dns.clear()),
            Some("dns-skydns-zone")
        );
        assert_eq!(
            flag(|given| given.listen_catalog = "https://a:1".into()),
            Some("listen-catalog")
        );
        assert_eq!(
            flag(|given| given.listen_catalog.clear()),
            Some("enable-consul-catalog")
        );
        assert_eq!(
            flag(|given| given.dns_domain = "a b".into()),
            Some("dns-domain")
        );
        assert_eq!(
            flag(|given| given.dns_domain = "example.org".into()),
            Some("dns-skydns-zone")
        );
        assert_eq!(
            flag(|given| given.prefix = "/".into()),
            Some("services-prefix")
        );
    }
}
