//! Names in a certificate, compared with host names and addresses as Go does.
//!
//! Source: Go `crypto/x509`, `verify.go`, `VerifyHostname`; upstream
//! `client/pkg/transport/listener_tls.go`, `checkCertSAN`.

use std::net::IpAddr;

use crate::dns;
use pki::x509::Certificate;

/// Names that a certificate contains. They are never longer than the certificate, whose size the
/// handshake limits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Names {
    /// Common name of the subject: the last one if there are several, empty if there is none.
    pub common_name: String,
    /// DNS names. The first label may be `*`.
    pub hosts: Vec<String>,
    pub addresses: Vec<IpAddr>,
    /// The serial number, in hexadecimal.
    pub serial: String,
    /// Common name of the issuer.
    pub issuer: String,
    /// In seconds since 1970.
    pub not_after: u64,
}

impl From<&Certificate<'_>> for Names {
    fn from(certificate: &Certificate<'_>) -> Self {
        let names = &certificate.extensions.names;
        Names {
            common_name: certificate.subject.common_name.clone(),
            hosts: names.hosts.iter().map(|host| (*host).to_owned()).collect(),
            addresses: names.addresses.clone(),
            issuer: certificate.issuer.common_name.clone(),
            not_after: certificate.not_after.try_into().unwrap_or(0),
            serial: certificate
                .serial
                .iter()
                .map(|byte| format!("{byte:02x}"))
                .collect(),
        }
    }
}

/// Checks that a server's certificate is valid for the host that we have dialed.
///
/// # Errors
/// The text of Go's `HostnameError`.
pub(crate) fn check_host(certificate: &Certificate<'_>, host: &str) -> Result<(), String> {
    let names = Names::from(certificate);
    if names.include(host) {
        return Ok(());
    }
    let is_address = host.parse::<IpAddr>().is_ok();
    let known = match is_address {
        true => names.addresses.iter().map(ToString::to_string).collect(),
        false => names.hosts,
    };
    let has_alternatives = !certificate.extensions.names.der.is_empty();
    Err(if !has_alternatives && matches(&names.common_name, host) {
        "x509: certificate relies on legacy Common Name field, use SANs instead".to_owned()
    } else if !known.is_empty() {
        let known = known.join(", ");
        format!("x509: certificate is valid for {known}, not {host}")
    } else if is_address {
        format!(
            "x509: cannot validate certificate for {host} because it doesn't contain any IP SANs"
        )
    } else {
        format!("x509: certificate is not valid for any names, but wanted to match {host}")
    })
}

impl Names {
    /// Reads the names of a verified certificate. `None` if it cannot be parsed.
    pub fn of(certificate: &[u8]) -> Option<Self> {
        Some(Names::from(&Certificate::parse(certificate).ok()?))
    }

    /// Whether a CA of `quorate init` has issued the certificate.
    pub fn is_managed(&self) -> bool {
        ["Quorate client CA ", "Quorate peer CA "]
            .iter()
            .any(|prefix| self.issuer.starts_with(prefix))
    }

    /// Whether the certificate is valid for a host: a name, or an address with or without brackets.
    pub fn include(&self, host: &str) -> bool {
        let inner = host
            .strip_prefix('[')
            .and_then(|host| host.strip_suffix(']'))
            .unwrap_or(host);
        if let Ok(address) = inner.parse::<IpAddr>() {
            return self.include_address(address);
        }
        let host_is_valid = is_valid(host.strip_suffix('.').unwrap_or(host), false);
        self.hosts.iter().any(|pattern| {
            if host_is_valid && is_valid(pattern, true) {
                matches(pattern, host.strip_suffix('.').unwrap_or(host))
            } else {
                ![pattern, host].iter().any(|text| matches!(*text, "" | "."))
                    && pattern.eq_ignore_ascii_case(host)
            }
        })
    }

    fn include_address(&self, address: IpAddr) -> bool {
        let known = |known: &IpAddr| known.to_canonical() == address.to_canonical();
        self.addresses.iter().any(known)
    }

    /// Checks that a connection from `address` may use this certificate. A certificate without
    /// names and addresses may be used from everywhere. Otherwise it must contain the address, or a
    /// name that DNS connects with it. The DNS lookups can take long, so the caller sets a
    /// deadline.
    ///
    /// # Errors
    /// The reason, with etcd's text.
    pub async fn check_address(&self, address: IpAddr) -> Result<(), String> {
        let address = address.to_canonical();
        if (self.addresses.is_empty() && self.hosts.is_empty()) || self.include_address(address) {
            return Ok(());
        }
        if self.hosts.is_empty() {
            let known: Vec<_> = self.addresses.iter().map(ToString::to_string).collect();
            return Err(format!(
                "x509: certificate is valid for {}, not {address}",
                known.join(", ")
            ));
        }
        let failed = match self.resolve_to(address).await {
            Ok(true) => return Ok(()),
            Ok(false) => String::new(),
            Err(why) => format!(" ({why})"),
        };
        let quoted: Vec<_> = self.hosts.iter().map(|host| format!("{host:?}")).collect();
        Err(format!(
            "tls: \"{address}\" does not match any of DNSNames [{}]{failed}",
            quoted.join(" ")
        ))
    }

    /// Whether DNS connects the address with one of the names: by a reverse lookup of the address,
    /// or by looking up the names.
    async fn resolve_to(&self, address: IpAddr) -> Result<bool, String> {
        let mut failed = None;
        let is_own = |name: &String| self.hosts.iter().any(|host| is_name_of(host, name));
        match dns::lookup_names(address).await {
            Ok(names) if names.iter().any(is_own) => return Ok(true),
            Ok(_) => {}
            Err(why) => failed = Some(why),
        }
        for host in self.hosts.iter().filter(|host| !host.starts_with("*.")) {
            match dns::lookup_host(host).await {
                Ok(found) if found.iter().any(|ip| ip.to_canonical() == address) => {
                    return Ok(true);
                }
                Ok(_) => {}
                Err(why) => failed = Some(why),
            }
        }
        failed.map_or(Ok(false), Err)
    }
}

/// Whether a certificate's name covers the name found for an address. A wildcard covers any number
/// of labels here, as in etcd.
fn is_name_of(host: &str, name: &str) -> bool {
    match host.strip_prefix('*') {
        Some(suffix) if suffix.starts_with('.') => name.ends_with(suffix),
        _ => host == name,
    }
}

/// Whether `*.example.com` covers `a.example.com`. Compares label by label; a `*` as first label
/// matches any one.
fn matches(pattern: &str, host: &str) -> bool {
    let (mut pattern, mut host) = (pattern.split('.').enumerate(), host.split('.'));
    loop {
        match (pattern.next(), host.next()) {
            (None, None) => return true,
            (Some((0, "*")), Some(_)) => {}
            (Some((_, pattern)), Some(label)) if pattern.eq_ignore_ascii_case(label) => {}
            _ => return false,
        }
    }
}

/// Whether a text is a host name, or with `is_pattern` a host name that may begin with `*`.
fn is_valid(host: &str, is_pattern: bool) -> bool {
    host != "*"
        && host.split('.').enumerate().all(|(at, label)| {
            (is_pattern && at == 0 && label == "*")
                || (!label.is_empty()
                    && !label.starts_with('-')
                    && label
                        .bytes()
                        .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte)))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(hosts: &[&str], addresses: &[&str]) -> Names {
        Names {
            common_name: "ignored.example.com".into(),
            serial: String::new(),
            issuer: String::new(),
            not_after: 0,
            hosts: hosts.iter().map(|host| (*host).to_owned()).collect(),
            addresses: addresses
                .iter()
                .map(|text| text.parse().expect("an address"))
                .collect(),
        }
    }

    #[test]
    fn hosts_are_compared_as_go_compares_them() {
        let certificate = names(&["etcd.example.com", "*.Wild.example.com"], &["10.0.0.1"]);
        for (host, is_included) in [
            ("etcd.example.com", true),
            ("ETCD.example.com.", true),
            ("a.wild.example.com", true),
            ("a.b.wild.example.com", false),
            ("wild.example.com", false),
            ("ignored.example.com", false),
            ("10.0.0.1", true),
            ("[10.0.0.1]", true),
            ("::ffff:10.0.0.1", true),
            ("10.0.0.2", false),
            ("", false),
            // Not a valid host name, so it is compared literally.
            ("*.wild.example.com", true),
        ] {
            assert_eq!(certificate.include(host), is_included, "{host}");
        }
    }

    #[tokio::test]
    async fn a_certificate_that_names_nobody_may_come_from_anywhere() {
        let from = "192.0.2.7".parse().expect("an address");
        assert_eq!(names(&[], &[]).check_address(from).await, Ok(()));
        assert_eq!(names(&[], &["192.0.2.7"]).check_address(from).await, Ok(()));
        assert_eq!(
            names(&[], &["192.0.2.8"]).check_address(from).await,
            Err("x509: certificate is valid for 192.0.2.8, not 192.0.2.7".into())
        );
    }

    #[tokio::test]
    async fn a_name_counts_if_it_leads_to_the_address() {
        let local = "127.0.0.1".parse().expect("an address");
        let certificate = names(&["localhost"], &["192.0.2.8"]);
        assert_eq!(certificate.check_address(local).await, Ok(()));
        let other = "192.0.2.7".parse().expect("an address");
        let why = certificate.check_address(other).await.expect_err("another");
        let begin = "tls: \"192.0.2.7\" does not match any of DNSNames [\"localhost\"]";
        assert!(why.starts_with(begin), "{why}");
    }

    #[test]
    fn a_wildcard_covers_names_of_addresses_of_any_depth() {
        assert!(is_name_of("*.example.com", "a.b.example.com"));
        assert!(!is_name_of("*.example.com", "example.com"));
        assert!(is_name_of("a.example.com", "a.example.com"));
    }
}
