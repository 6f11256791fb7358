//! Builds the TLS settings for both directions from the content of the files, and finds when each
//! certificate expires.

use std::sync::{Arc, OnceLock};

use rustls::client::ResolvesClientCert;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::server::{NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, ServerConfig, SignatureScheme};

use super::files::{Contents, Kind, Pair};
use super::suites::CryptoPolicy;
use super::verify::{ClientVerifier, Revoked, Rules, ServerVerifier, Trust, of_this_system};
use super::{AGENT_PROTOCOL, Anonymous, JOIN_PROTOCOL, Role};
use pki::x509::{Certificate, Roots};

/// TLS settings that are fixed while the member runs, unlike the reloadable files.
#[derive(Clone, Debug)]
pub(crate) struct TlsSettings {
    pub role: Role,
    pub crypto: CryptoPolicy,
    /// Whether a client must present a certificate.
    pub demands_certificate: bool,
    pub anonymous: Anonymous,
    /// Whether [`AGENT_PROTOCOL`] is offered.
    pub admits_agents: bool,
    pub common_names: Vec<String>,
    pub hosts: Vec<String>,
    /// Whether the certificate was generated. Then those of the other members were too, and there
    /// is no authority to verify them.
    pub is_self_signed: bool,
    pub is_http1_only: bool,
}

/// TLS settings made from the files.
#[derive(Debug)]
pub(crate) struct Loaded {
    /// Settings for incoming connections. `None` if there is no certificate to serve with.
    pub server: Option<Arc<ServerConfig>>,
    /// The same for callers that offer only its ALPN protocol. They need no certificate.
    pub joining: Option<Arc<ServerConfig>>,
    /// Settings for outgoing connections.
    pub client: Arc<ClientConfig>,
    /// The verifier of `server`, if it asks for certificates.
    pub client_verifier: Option<Arc<ClientVerifier>>,
    /// The verifier of `client`.
    pub server_verifier: Arc<ServerVerifier>,
    /// Expiry times in seconds since 1970. If a file has several certificates, the earliest.
    pub ends: Vec<(Kind, i64)>,
    /// The CAs of the file. `None`: those of the system.
    pub authorities: Option<Vec<CertificateDer<'static>>>,
}

impl Loaded {
    /// # Errors
    /// A file is unusable. The message names it and the fault.
    pub(crate) fn new(settings: &TlsSettings, contents: &Contents) -> Result<Self, String> {
        let provider = &settings.crypto.provider;
        let own = contents.pair(Kind::Certificate, Kind::Key)?;
        let as_client = contents.pair(Kind::ClientCertificate, Kind::ClientKey)?;
        let authorities = contents.authorities()?;
        let revoked = match contents.lists()? {
            Some(lists) => Some(
                Revoked::new(&lists)
                    .map_err(|why| format!("{}: {why}", contents.path(Kind::Revoked)))?,
            ),
            None => None,
        };
        let mut ends = Vec::new();
        for (kind, pair) in [
            (Kind::Certificate, &own),
            (Kind::ClientCertificate, &as_client),
        ] {
            if let Some((chain, _)) = pair {
                ends.extend(first_end(&chain[..1], kind, contents)?);
            }
        }
        if let Some(authorities) = &authorities {
            ends.extend(first_end(authorities, Kind::Authorities, contents)?);
        }
        let next = revoked.as_ref().and_then(|revoked| revoked.next_update);
        ends.extend(next.map(|next| (Kind::Revoked, next)));

        let own = certified(own, Kind::Certificate, contents, provider)?;
        let as_client = certified(as_client, Kind::ClientCertificate, contents, provider)?;
        let rules = Arc::new(Rules {
            common_names: settings.common_names.clone(),
            hosts: settings.hosts.clone(),
            revoked,
        });
        let roots = authorities.clone().map(roots).transpose()?;
        let joining = match &own {
            Some(own) if settings.anonymous == Anonymous::Joining => {
                Some(with_protocol(server(settings, own, None)?, JOIN_PROTOCOL))
            }
            Some(own) if settings.admits_agents && roots.is_some() => {
                let optional = client_verifier(settings, &roots, &rules, false)?;
                let config = server(settings, own, Some(optional))?;
                Some(with_protocol(config, AGENT_PROTOCOL))
            }
            _ => None,
        };
        let is_mandatory = settings.anonymous != Anonymous::Anybody;
        let client_verifier = (own.is_some() && settings.demands_certificate)
            .then(|| client_verifier(settings, &roots, &rules, is_mandatory))
            .transpose()?;
        let server = match &own {
            Some(own) => Some(server(settings, own, client_verifier.clone())?),
            None => None,
        };
        let server_verifier = server_verifier(settings, roots, rules);
        let client = client(settings, as_client.or(own), server_verifier.clone())?;
        Ok(Loaded {
            client_verifier,
            server_verifier,
            server,
            joining,
            client,
            ends,
            authorities,
        })
    }
}

fn roots(authorities: Vec<CertificateDer<'static>>) -> Result<Arc<Roots>, String> {
    let mut roots = Roots::default();
    for authority in authorities {
        roots.add(authority)?;
    }
    Ok(Arc::new(roots))
}

fn client_verifier(
    settings: &TlsSettings,
    roots: &Option<Arc<Roots>>,
    rules: &Arc<Rules>,
    is_mandatory: bool,
) -> Result<Arc<ClientVerifier>, String> {
    Ok(Arc::new(ClientVerifier {
        roots: match roots {
            Some(roots) => roots.clone(),
            None => Arc::new(of_this_system()?),
        },
        rules: rules.clone(),
        is_mandatory,
        provider: settings.crypto.provider.clone(),
    }))
}

fn server_verifier(
    settings: &TlsSettings,
    roots: Option<Arc<Roots>>,
    rules: Arc<Rules>,
) -> Arc<ServerVerifier> {
    Arc::new(ServerVerifier {
        trust: match roots {
            _ if settings.is_self_signed => Trust::Anybody,
            Some(roots) => Trust::Given(roots),
            None => Trust::System(OnceLock::new()),
        },
        rules,
        provider: settings.crypto.provider.clone(),
    })
}

fn server(
    settings: &TlsSettings,
    own: &Arc<CertifiedKey>,
    verifier: Option<Arc<ClientVerifier>>,
) -> Result<Arc<ServerConfig>, String> {
    let provider = &settings.crypto.provider;
    let builder = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&settings.crypto.versions)
        .map_err(|why| why.to_string())?;
    let builder = match verifier {
        Some(verifier) => builder.with_client_cert_verifier(verifier),
        None => builder.with_no_client_auth(),
    };
    let mut config = builder.with_cert_resolver(Arc::new(Always(own.clone())));
    config.alpn_protocols = settings.role.protocols();
    if settings.is_http1_only {
        config.alpn_protocols.retain(|name| name != b"h2");
    }
    // Never resume sessions: a resumed one skips the verification, so a certificate that was
    // revoked or has expired since would be accepted.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

fn with_protocol(mut config: Arc<ServerConfig>, protocol: &[u8]) -> Arc<ServerConfig> {
    Arc::make_mut(&mut config).alpn_protocols = vec![protocol.to_vec()];
    config
}

fn client(
    settings: &TlsSettings,
    own: Option<Arc<CertifiedKey>>,
    verifier: Arc<ServerVerifier>,
) -> Result<Arc<ClientConfig>, String> {
    let provider = &settings.crypto.provider;
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&settings.crypto.versions)
        .map_err(|why| why.to_string())?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match own {
        Some(own) => builder.with_client_cert_resolver(Arc::new(Always(own))),
        None => builder.with_no_client_auth(),
    };
    // Never resume sessions, for the same reason as above.
    config.resumption = rustls::client::Resumption::disabled();
    Ok(Arc::new(config))
}

/// Presents the same certificate to every client or server, whatever host name it asks for, as in
/// etcd.
#[derive(Debug)]
struct Always(Arc<CertifiedKey>);

impl ResolvesServerCert for Always {
    fn resolve(&self, _hello: rustls::server::ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.clone())
    }
}

impl ResolvesClientCert for Always {
    fn resolve(
        &self,
        _issuers: &[&[u8]],
        _schemes: &[SignatureScheme],
    ) -> Option<Arc<CertifiedKey>> {
        Some(self.0.clone())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

fn certified(
    pair: Option<Pair>,
    kind: Kind,
    contents: &Contents,
    provider: &CryptoProvider,
) -> Result<Option<Arc<CertifiedKey>>, String> {
    let Some((chain, key)) = pair else {
        return Ok(None);
    };
    let key = provider.key_provider.load_private_key(key).map_err(|_| {
        let key = match kind {
            Kind::ClientCertificate => Kind::ClientKey,
            _ => Kind::Key,
        };
        format!(
            "{}: unsupported key type: use RSA (2048 to 8192 bits), ECDSA (P-256, P-384, P-521) \
             or Ed25519",
            contents.path(key)
        )
    })?;
    // `CertifiedKey::from_der` compares the keys too, but refuses certificates that Go accepts.
    let certified = parse(&chain[0], kind, contents)?.key.der;
    if key.public_key().is_some_and(|own| *own != *certified) {
        let path = contents.path(kind);
        return Err(format!(
            "{path}: tls: private key does not match public key"
        ));
    }
    Ok(Some(Arc::new(CertifiedKey::new(chain, key))))
}

/// Earliest expiry of some certificates of a file, in seconds since 1970.
fn first_end(
    certificates: &[CertificateDer<'_>],
    kind: Kind,
    contents: &Contents,
) -> Result<Option<(Kind, i64)>, String> {
    let end = |der: &CertificateDer<'_>| Ok((kind, parse(der, kind, contents)?.not_after));
    let ends: Result<Vec<_>, String> = certificates.iter().map(end).collect();
    Ok(ends?.into_iter().min())
}

fn parse<'a>(der: &'a [u8], kind: Kind, contents: &Contents) -> Result<Certificate<'a>, String> {
    Certificate::parse(der).map_err(|why| format!("{}: {why}", contents.path(kind)))
}
