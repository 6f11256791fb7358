//! TLS versions and cipher suites offered in handshakes, with Go's names for them.

use std::sync::Arc;

use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::{ProtocolVersion, SupportedCipherSuite, SupportedProtocolVersion, version};

use super::options::TlsVersion;

/// Cipher suites that Go knows, and so etcd accepts.
#[rustfmt::skip]
pub const CIPHER_SUITES: &[&str] = &[
    "TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA", "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA", "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256", "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305", "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305",
    "TLS_RSA_WITH_RC4_128_SHA", "TLS_RSA_WITH_3DES_EDE_CBC_SHA", "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA", "TLS_RSA_WITH_AES_128_CBC_SHA256", "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384", "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA", "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA", "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
];

/// The permitted TLS versions and cipher suites.
#[derive(Clone, Debug)]
pub(crate) struct CryptoPolicy {
    pub provider: Arc<CryptoProvider>,
    pub versions: Vec<&'static SupportedProtocolVersion>,
}

impl CryptoPolicy {
    /// Makes the offer from the configuration. As in Go, the list concerns only TLS 1.2, and its
    /// order has no effect.
    ///
    /// # Errors
    /// Nothing would be left to offer.
    pub(crate) fn new(
        suites: &[String],
        (min, max): (Option<TlsVersion>, Option<TlsVersion>),
    ) -> Result<Self, String> {
        let mut provider = aws_lc_rs::default_provider();
        // As in Go, TLS 1.3 prefers AES-128. A server follows the order of its client.
        let first = aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256;
        provider.cipher_suites.sort_by_key(|suite| *suite != first);
        if !suites.is_empty() {
            provider.cipher_suites.retain(|suite| {
                is_newer(suite) || suites.iter().any(|name| go_name(name) == name_of(suite))
            });
        }
        let mut versions = Vec::new();
        if max != Some(TlsVersion::V12) {
            versions.push(&version::TLS13);
        }
        if min != Some(TlsVersion::V13) {
            versions.push(&version::TLS12);
        }
        let is_usable = |suite: &SupportedCipherSuite| {
            versions
                .iter()
                .any(|v| v.version == suite.version().version)
        };
        if !provider.cipher_suites.iter().any(is_usable) {
            return Err(format!(
                "none of --cipher-suites {} is supported, and --tls-max-version rules out TLS 1.3: add one of {}",
                suites.join(","),
                offered().join(", ")
            ));
        }
        Ok(CryptoPolicy {
            provider: Arc::new(provider),
            versions,
        })
    }
}

/// The suites in the list that are never offered, because they are unsafe: no forward secrecy, CBC,
/// or worse. Those of TLS 1.3 are always offered.
pub fn not_offered(suites: &[String]) -> Vec<&str> {
    let known = offered();
    let is_offered = |name: &&str| {
        known.contains(&go_name(name).to_owned())
            || ["TLS_AES_", "TLS_CHACHA20_"]
                .iter()
                .any(|begin| name.starts_with(begin))
    };
    let names = suites.iter().map(String::as_str);
    names.filter(|name| !is_offered(name)).collect()
}

/// The TLS 1.2 suites on offer.
fn offered() -> Vec<String> {
    let suites = aws_lc_rs::DEFAULT_CIPHER_SUITES.iter();
    suites
        .filter(|suite| !is_newer(suite))
        .map(name_of)
        .collect()
}

fn is_newer(suite: &SupportedCipherSuite) -> bool {
    suite.version().version == ProtocolVersion::TLSv1_3
}

/// The IANA name. For TLS 1.2 the library uses the same.
fn name_of(suite: &SupportedCipherSuite) -> String {
    suite.suite().as_str().unwrap_or_default().to_owned()
}

/// Translates the two old names that Go still accepts.
fn go_name(name: &str) -> &str {
    match name {
        "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305" => "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305" => "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
        name => name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aes_128_is_preferred_and_aes_256_is_still_offered() {
        let suites = &CryptoPolicy::new(&[], (None, None))
            .unwrap()
            .provider
            .cipher_suites;
        assert_eq!(name_of(&suites[0]), "TLS13_AES_128_GCM_SHA256");
        assert_eq!(name_of(&suites[1]), "TLS13_AES_256_GCM_SHA384");
    }

    fn crypto(suites: &[&str], max: Option<TlsVersion>) -> Result<Vec<String>, String> {
        let suites: Vec<_> = suites.iter().map(|suite| (*suite).to_owned()).collect();
        let crypto = CryptoPolicy::new(&suites, (Some(TlsVersion::V12), max))?;
        let old = crypto
            .provider
            .cipher_suites
            .iter()
            .filter(|s| !is_newer(s));
        Ok(old.map(name_of).collect())
    }

    #[test]
    fn only_what_is_listed_is_offered_under_either_name() {
        assert_eq!(
            crypto(
                &[
                    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
                    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305",
                    "TLS_RSA_WITH_RC4_128_SHA"
                ],
                None
            ),
            Ok(vec![
                "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256".to_owned(),
                "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256".to_owned(),
            ])
        );
        assert_eq!(crypto(&[], None).map(|all| all.len()), Ok(6));
    }

    #[test]
    fn a_list_that_leaves_nothing_is_a_mistake() {
        let bad = ["TLS_RSA_WITH_AES_128_CBC_SHA"];
        assert_eq!(crypto(&bad, None), Ok(vec![]), "TLS 1.3 is left");
        assert!(crypto(&bad, Some(TlsVersion::V12)).is_err());
        let bad = bad.map(str::to_owned);
        assert_eq!(not_offered(&bad), ["TLS_RSA_WITH_AES_128_CBC_SHA"]);
        assert!(not_offered(&["TLS_AES_128_GCM_SHA256".to_owned()]).is_empty());
    }
}
