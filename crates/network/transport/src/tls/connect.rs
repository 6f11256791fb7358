//! Secures outgoing connections with TLS, of members to each other and of tools to servers.
//!
//! The rules are etcd's. The member at an `https` URL must present a certificate that
//!
//! - is signed by an authority of `--peer-trusted-ca-file`, or of the system if that is not set,
//! - is valid for the host of the URL,
//! - satisfies the rules for incoming connections too: allowed names and revocation.
//!
//! If the member asks for a certificate, we send ours.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{TlsConnector, TlsStream};

use super::files::{Contents, Files, Kind};
use super::hosts::Names;
use super::identity::TlsIdentity;
use super::loaded::{Loaded, TlsSettings};
use super::review::{Review, Reviewed};
use super::suites::CryptoPolicy;
use super::verify::{NoVerifier, with_refusal};
use super::{Anonymous, Role};
use crate::dial::Stream;
use crate::url::Url;

/// Time for a handshake. Source: upstream `NewTransport`, `TLSHandshakeTimeout`.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Secures connections that this process opened.
#[derive(Clone, Debug)]
pub struct Connector {
    settings: Settings,
}

#[derive(Clone, Debug)]
enum Settings {
    /// Those of a member, which follow its files.
    Member(Arc<TlsIdentity>),
    /// Those of a tool, which reads its files for each connection.
    Tool(Arc<Tool>),
}

#[derive(Debug)]
struct Tool {
    options: ToolOptions,
    has_user: bool,
    /// The digest of the files as last read, and the last valid settings.
    current: Mutex<([u8; 32], Arc<ClientConfig>)>,
}

impl Tool {
    /// Keeps the last valid settings while the files are missing, half written or mismatched.
    fn config(&self) -> Arc<ClientConfig> {
        let files = self.options.files();
        // A pipe can be read only once.
        let can_reload = !files.0.is_empty() && files.0.iter().all(|(_, path)| path.is_file());
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        let (digest, config) = &mut *current;
        if can_reload
            && let Ok(contents) = files.read()
            && contents.digest() != *digest
        {
            *digest = contents.digest();
            match self.reload(&contents) {
                Ok(reloaded) => *config = reloaded,
                Err(error) => {
                    tracing::warn!(error, "cannot reload the TLS files; using the old ones")
                }
            }
        }
        config.clone()
    }

    fn reload(&self, contents: &Contents) -> Result<Arc<ClientConfig>, String> {
        // All clients of a gRPC proxy would become that user.
        if !self.has_user && has_user(contents)? {
            return Err("the new certificate has a common name, but the old one had none".into());
        }
        self.options.config(contents)
    }
}

fn names(contents: &Contents) -> Result<Option<Names>, String> {
    let Some((chain, _)) = contents.pair(Kind::ClientCertificate, Kind::ClientKey)? else {
        return Ok(None);
    };
    Ok(Some(
        Names::of(&chain[0]).ok_or("the certificate cannot be read")?,
    ))
}

fn has_user(contents: &Contents) -> Result<bool, String> {
    Ok(names(contents)?.is_some_and(|names| !names.common_name.is_empty()))
}

fn server_name(url: &Url) -> io::Result<ServerName<'static>> {
    let host = url.hostname();
    let host = host.strip_suffix('.').unwrap_or(host);
    ServerName::try_from(host.to_owned()).map_err(|_| {
        io::Error::other(format!(
            "{host:?} is neither a host name nor an address, so no certificate can match it"
        ))
    })
}

/// Files and rules of a tool that connects to servers.
#[derive(Clone, Debug, Default)]
pub struct ToolOptions {
    /// Certificate to show when the server asks for one, and its key.
    pub certificate: Option<(PathBuf, PathBuf)>,
    /// Authorities to trust. Without a file: those of the system.
    pub authorities: Option<PathBuf>,
    /// Accepts any certificate.
    pub skips_verification: bool,
    /// With `skips_verification`, also accepts any key, such as RSA with 1,024 bits, and does not
    /// check the handshake's signature. Only for health checks, which never use the certificate.
    pub accepts_any_key: bool,
    /// Offered protocols, in ALPN's names.
    pub protocols: Vec<Vec<u8>>,
}

impl ToolOptions {
    /// The common name of the certificate; empty without one.
    ///
    /// # Errors
    /// As [`Connector::for_tool`].
    pub fn common_name(&self) -> Result<String, String> {
        Ok(names(&self.files().read()?)?
            .unwrap_or_default()
            .common_name)
    }

    /// The earliest expiry of the certificate and the CAs, in seconds since 1970.
    pub fn expiry(&self) -> Option<i64> {
        let loaded = self.load(&self.files().read().ok()?).ok()?;
        loaded.ends.iter().map(|(_, end)| *end).min()
    }

    fn load(&self, contents: &Contents) -> Result<Loaded, String> {
        let settings = TlsSettings {
            role: Role::Clients,
            crypto: CryptoPolicy::new(&[], (None, None))?,
            demands_certificate: false,
            anonymous: Anonymous::Nobody,
            admits_agents: false,
            common_names: Vec::new(),
            hosts: Vec::new(),
            is_self_signed: self.skips_verification,
            is_http1_only: false,
        };
        Loaded::new(&settings, contents)
    }

    fn config(&self, contents: &Contents) -> Result<Arc<ClientConfig>, String> {
        let mut config = self.load(contents)?.client;
        let own = Arc::make_mut(&mut config);
        own.alpn_protocols = self.protocols.clone();
        if self.skips_verification && self.accepts_any_key {
            let algorithms = own.crypto_provider().signature_verification_algorithms;
            let verifier = Arc::new(NoVerifier(algorithms.supported_schemes()));
            own.dangerous().set_certificate_verifier(verifier);
        }
        Ok(config)
    }

    fn files(&self) -> Files {
        let mut files = Files::default();
        if let Some((certificate, key)) = &self.certificate {
            files.0.push((Kind::ClientCertificate, certificate.clone()));
            files.0.push((Kind::ClientKey, key.clone()));
        }
        let authorities = self.authorities.clone();
        files
            .0
            .extend(authorities.map(|path| (Kind::Authorities, path)));
        files
    }
}

impl Connector {
    /// For connections between members.
    pub fn new(identity: Arc<TlsIdentity>) -> Self {
        Connector {
            settings: Settings::Member(identity),
        }
    }

    /// For a tool. Reads the files now, and again for each connection.
    ///
    /// # Errors
    /// A file cannot be read or does not hold what it should.
    pub fn for_tool(options: &ToolOptions) -> Result<Self, String> {
        Connector::with_contents(options, &options.files().read()?)
    }

    /// For a caller without a certificate, with this ALPN protocol. Without a `trusted` CA in PEM, it accepts any server.
    ///
    /// # Errors
    /// `trusted` is not a certificate.
    pub fn for_joining(protocol: &[u8], trusted: Option<&str>) -> Result<Self, String> {
        let options = ToolOptions {
            skips_verification: trusted.is_none(),
            protocols: vec![protocol.to_vec()],
            ..ToolOptions::default()
        };
        let trusted = trusted.map(|pem| (Kind::Authorities, pem.as_bytes()));
        Connector::with_contents(&options, &Contents::of(trusted.as_slice()))
    }

    fn with_contents(options: &ToolOptions, contents: &Contents) -> Result<Self, String> {
        let tool = Tool {
            current: Mutex::new((contents.digest(), options.config(contents)?)),
            has_user: has_user(contents)?,
            options: options.clone(),
        };
        Ok(Connector {
            settings: Settings::Tool(Arc::new(tool)),
        })
    }

    /// As [`Connector::secure`], but a member's connection ends with its trust in the server.
    pub(crate) async fn secure_reviewed(&self, url: &Url, stream: Stream) -> io::Result<Stream> {
        let review = match &self.settings {
            Settings::Member(identity) => Review::begin(identity),
            Settings::Tool(_) => None,
        };
        let stream = self.secure(url, stream).await?;
        let Some(review) = review else {
            return Ok(Box::new(stream));
        };
        let review = review.of(
            stream.get_ref().1.peer_certificates(),
            Some(server_name(url)?),
        );
        Ok(Box::new(Reviewed::new(stream, review)))
    }

    fn unless_denied<S>(&self, stream: TlsStream<S>) -> io::Result<TlsStream<S>> {
        if let Settings::Member(identity) = &self.settings
            && let Some([leaf, ..]) = stream.get_ref().1.peer_certificates()
            && Names::of(leaf)
                .is_some_and(|names| identity.denied.load().contains(&names.common_name))
        {
            return Err(io::Error::other(
                "the server has the certificate of a removed member",
            ));
        }
        Ok(stream)
    }

    /// Does the TLS handshake on a new connection to `url`, which must be an `https` or `unixs`
    /// URL.
    ///
    /// # Errors
    /// The other end does not use TLS, took too long, or has an unacceptable certificate. The text
    /// does not contain the URL.
    pub async fn secure<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        url: &Url,
        stream: S,
    ) -> io::Result<TlsStream<S>> {
        let name = server_name(url)?;
        let secure = async {
            let config = match &self.settings {
                Settings::Member(identity) => identity.fresh().await.client.clone(),
                Settings::Tool(tool) => tool.config(),
            };
            match with_refusal(TlsConnector::from(config).connect(name, stream)).await {
                (Err(why), Some(refusal)) => Err(io::Error::new(why.kind(), refusal)),
                (secured, _) => secured,
            }
        };
        match tokio::time::timeout(TIMEOUT, secure).await {
            Ok(secured) => self.unless_denied(secured?.into()),
            Err(_) => Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "net/http: TLS handshake timeout",
            )),
        }
    }
}
