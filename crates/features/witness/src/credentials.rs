//! Reads a member's connection settings for an `etcd://` witness.
//!
//! The URL is replicated, so any administrator of the cluster can choose it. The file therefore
//! lists the hosts that may receive its credentials, and alone decides about TLS. `ETCDCTL_*` in
//! the environment is ignored, because it usually describes the member's own cluster.

use std::path::Path;

use client::{Credentials, Endpoint, Options, TlsOptions};

use crate::location::host_port;

const NAMES: [&str; 7] = [
    // Common in such files, and without effect.
    "ETCDCTL_API",
    "ETCDCTL_ENDPOINTS",
    "ETCDCTL_USER",
    "ETCDCTL_PASSWORD",
    "ETCDCTL_CACERT",
    "ETCDCTL_CERT",
    "ETCDCTL_KEY",
];

pub(crate) fn options(hosts: &[String], file: Option<&Path>) -> Result<Options, String> {
    let Some(file) = file else {
        return Ok(with_scheme("http", hosts));
    };
    let [_, values @ ..] = archive::read_variables(file, NAMES)?;
    from_values(hosts, values).map_err(|why| format!("{}: {why}", file.display()))
}

/// The Unix time at which the certificate or a CA in a credentials file expires. Reads the files.
pub fn certificate_expiry(file: &Path) -> Option<i64> {
    options(&[], Some(file)).ok()?.tls?.expiry()
}

fn with_scheme(scheme: &str, hosts: &[String]) -> Options {
    let endpoint = |host| Endpoint::in_list(&format!("{scheme}://{host}"));
    Options::to(hosts.iter().map(endpoint).collect())
}

fn from_values(hosts: &[String], values: [Option<String>; 6]) -> Result<Options, String> {
    let [endpoints, user, password, ca, certificate, key] = values;
    let endpoints = endpoints.unwrap_or_default().to_ascii_lowercase();
    let (schemes, allowed): (Vec<_>, Vec<_>) = endpoints
        .split(',')
        .map(|url| url.trim().trim_end_matches('/'))
        .map(|url| url.split_once("://").unwrap_or(("", url)))
        .unzip();
    let allowed: Vec<_> = allowed.into_iter().filter_map(host_port).collect();
    if let Some(host) = hosts.iter().find(|host| !allowed.contains(host)) {
        return Err(format!(
            "ETCDCTL_ENDPOINTS does not list {host}; add it if it may receive these credentials"
        ));
    }
    let certificate = match (certificate, key) {
        (Some(certificate), Some(key)) => Some((certificate.into(), key.into())),
        (None, None) => None,
        _ => return Err("set both ETCDCTL_CERT and ETCDCTL_KEY, or neither".into()),
    };
    let is_tls = ca.is_some() || certificate.is_some() || schemes.contains(&"https");
    let scheme = if is_tls { "https" } else { "http" };
    if schemes.iter().any(|given| !["", scheme].contains(given)) {
        let why = "ETCDCTL_ENDPOINTS must use only https://, or only http:// without TLS files";
        return Err(why.into());
    }
    let credentials = match (user, password) {
        (None, None) => Credentials::None,
        (Some(name), Some(password)) => Credentials::User { name, password },
        (user, _) => {
            let pair = user.as_ref().and_then(|user| user.split_once(':'));
            let (name, password) = pair.ok_or("set both ETCDCTL_USER and ETCDCTL_PASSWORD")?;
            Credentials::User {
                name: name.into(),
                password: password.into(),
            }
        }
    };
    let tls = is_tls.then(|| TlsOptions {
        certificate,
        authorities: ca.map(Into::into),
        ..TlsOptions::default()
    });
    Ok(Options {
        tls,
        credentials,
        ..with_scheme(scheme, hosts)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Options, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        options(&["a:2379".into()], Some(file.path()))
    }

    #[test]
    fn any_tls_setting_requires_tls() {
        for (text, expected) in [
            ("ETCDCTL_ENDPOINTS=b, A", "http://a:2379"),
            (
                "\u{feff}# x\r\nexport ETCDCTL_ENDPOINTS='https://a:2379/'\r\n",
                "https://a:2379",
            ),
            ("ETCDCTL_ENDPOINTS=a\nETCDCTL_CACERT=/ca", "https://a:2379"),
            (
                "ETCDCTL_ENDPOINTS=a\nETCDCTL_CERT=/c\nETCDCTL_KEY=/k",
                "https://a:2379",
            ),
        ] {
            assert_eq!(read(text).unwrap().endpoints[0].to_string(), expected);
        }
    }

    #[test]
    fn a_mistake_or_an_unlisted_host_prevents_the_connection() {
        for (text, cause) in [
            ("", "does not list a:2379"),
            (
                "ETCDCTL_ENDPOINTS=a:1,b\nETCDCTL_USER=u:secret",
                "does not list a:2379",
            ),
            (
                "ETCDCTL_ENDPOINTS=http://a\nETCDCTL_CACERT=/ca",
                "only https://",
            ),
            ("ETCDCTL_ENDPOINTS=htps://a", "only https://"),
            ("ETCDCTL_ENDPOINTS=a\nETCDCTL_CA_CERT=/ca", "line 2"),
            ("ETCDCTL_ENDPOINTS=a\nETCDCTL_CACERT=", "line 2"),
            ("ETCDCTL_ENDPOINTS=a\nsecret", "line 2"),
            (
                "ETCDCTL_ENDPOINTS=a\nETCDCTL_PASSWORD=secret",
                "ETCDCTL_USER",
            ),
            ("ETCDCTL_ENDPOINTS=a\nETCDCTL_KEY=/k", "ETCDCTL_CERT"),
        ] {
            let why = read(text).unwrap_err();
            assert!(
                why.contains(cause) && !why.contains("secret"),
                "{text}: {why}"
            );
        }
    }
}
