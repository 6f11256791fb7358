//! TLS options. The configuration of a server or tool becomes one [`Setup`] for each
//! [`super::Role`].

use std::path::PathBuf;

use crate::url::Url;

/// Everything needed to load the TLS identity of one role.
#[derive(Clone, Debug, Default)]
pub struct Setup {
    pub options: Options,
    /// False if no listener or connection uses TLS: no file is read then.
    pub is_used: bool,
    /// TLS 1.2 cipher suites by Go's names. Empty: all safe ones.
    pub cipher_suites: Vec<String>,
    /// Lowest and highest version.
    pub versions: (Option<TlsVersion>, Option<TlsVersion>),
    /// The certificate to generate if [`Options::auto_tls`] asks for one.
    pub generated: Generated,
    /// Who connects is offered HTTP/1.1 and not HTTP/2.
    pub is_http1_only: bool,
}

/// Folder and content of a generated certificate.
#[derive(Clone, Debug, Default)]
pub struct Generated {
    pub folder: PathBuf,
    /// URLs whose hosts the certificate is valid for.
    pub urls: Vec<Url>,
    pub years: u64,
}

/// Files and rules of one role, as etcd's options name them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// Certificate to serve with.
    pub cert_file: Option<PathBuf>,
    /// Its key.
    pub key_file: Option<PathBuf>,
    /// Certificate to connect with.
    pub client_cert_file: Option<PathBuf>,
    /// Its key.
    pub client_key_file: Option<PathBuf>,
    /// Authorities to trust.
    pub trusted_ca_file: Option<PathBuf>,
    /// Revoked certificates.
    pub crl_file: Option<PathBuf>,
    /// Whether certificates are required.
    pub client_cert_auth: bool,
    /// Whether to generate a certificate.
    pub auto_tls: bool,
    /// Acceptable common names.
    pub allowed_cns: Vec<String>,
    /// Acceptable host names.
    pub allowed_hostnames: Vec<String>,
    /// Whether to skip the comparison of client addresses with certificates.
    pub skip_client_san_verification: bool,
    pub anonymous: Anonymous,
    /// Whether the certificate is renewed automatically, so that its expiry needs no advance warning.
    pub is_managed: bool,
}

/// The callers that may connect without a certificate, where certificates are verified.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Anonymous {
    #[default]
    Nobody,
    /// Callers that offer the ALPN protocol [`JOIN_PROTOCOL`].
    Joining,
    Anybody,
}

/// HTTP/1.1 for a machine that has no certificate yet.
pub const JOIN_PROTOCOL: &[u8] = b"quorate-join/1";
/// HTTP/1.1 for an agent, with or without a certificate, on a client port with managed certificates.
/// Only [`crate::Handler::serve_agent`] gets such a connection.
pub const AGENT_PROTOCOL: &[u8] = b"quorate-agent/1";

/// A TLS version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsVersion {
    /// TLS 1.2.
    V12,
    /// TLS 1.3.
    V13,
}
