//! A small TLS client that can be misused: any version, any cipher suite, any certificate, or a
//! handshake that stops in the middle.

use crate::certs::{Authority, CertSpec, Folder, Issued};
use crate::server::{HttpReply, parse_reply};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    ClientConfig, ClientConnection, RootCertStore, SupportedProtocolVersion, crypto, version,
};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

/// Time limit of each step.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The settings of a connection.
#[derive(Clone)]
pub struct Client {
    trusted: String,
    shown: Option<Issued>,
    versions: Vec<&'static SupportedProtocolVersion>,
    /// IANA names; empty means all suites.
    suites: Vec<&'static str>,
    protocols: Vec<&'static str>,
}

/// The result of a handshake.
#[derive(Debug, PartialEq, Eq)]
pub struct Agreed {
    pub version: String,
    pub suite: String,
    pub protocol: Option<String>,
}

impl Client {
    /// Trusts an authority and sends no certificate.
    pub fn trusting(authority: &Authority) -> Client {
        Client {
            trusted: authority.pem(),
            shown: None,
            versions: vec![&version::TLS13, &version::TLS12],
            suites: Vec::new(),
            protocols: Vec::new(),
        }
    }

    /// Sends this certificate.
    pub fn showing(mut self, issued: &Issued) -> Client {
        self.shown = Some(issued.clone());
        self
    }

    /// Uses only TLS 1.2.
    pub fn only_12(mut self) -> Client {
        self.versions = vec![&version::TLS12];
        self
    }

    /// Uses only TLS 1.3.
    pub fn only_13(mut self) -> Client {
        self.versions = vec![&version::TLS13];
        self
    }

    /// Offers only this suite of TLS 1.2.
    pub fn suite(mut self, name: &'static str) -> Client {
        self.suites = vec![name];
        self
    }

    /// Offers these application protocols.
    pub fn protocols(mut self, names: &[&'static str]) -> Client {
        self.protocols = names.to_vec();
        self
    }

    /// Sends `GET path` with HTTP/1.1. With TLS 1.3, the server's rejection of a certificate may
    /// arrive only now.
    pub fn get(&self, server: SocketAddr, path: &str) -> Result<HttpReply, String> {
        let mut stream = self.connect(server)?;
        let request = format!("GET {path} HTTP/1.1\r\nHost: {server}\r\nConnection: close\r\n\r\n");
        let text = |why: std::io::Error| why.to_string();
        stream.write_all(request.as_bytes()).map_err(text)?;
        let mut bytes = Vec::new();
        match stream.read_to_end(&mut bytes) {
            // Go does not always end a connection with close_notify.
            Err(why) if bytes.is_empty() => return Err(why.to_string()),
            _ => {}
        }
        parse_reply(&bytes)
    }

    /// Whether the server accepts this client: `/health` must answer that it is healthy.
    pub fn is_in(&self, server: SocketAddr) -> Result<(), String> {
        match self.get(server, "/health") {
            Ok(reply) if reply.status == 200 => Ok(()),
            Ok(reply) => Err(format!("status {}", reply.status)),
            Err(why) => Err(why),
        }
    }

    /// Does the handshake and returns what both sides agreed on.
    pub fn agree(&self, server: SocketAddr) -> Result<Agreed, String> {
        let stream = self.connect(server)?;
        let session = &stream.conn;
        let protocol = session.alpn_protocol();
        Ok(Agreed {
            version: format!("{:?}", session.protocol_version().expect("agreed")),
            suite: format!(
                "{:?}",
                session.negotiated_cipher_suite().expect("agreed").suite()
            ),
            protocol: protocol.map(|name| String::from_utf8_lossy(name).into_owned()),
        })
    }

    /// Does the handshake.
    pub fn connect(
        &self,
        server: SocketAddr,
    ) -> Result<rustls::StreamOwned<ClientConnection, TcpStream>, String> {
        let socket = TcpStream::connect_timeout(&server, TIMEOUT).map_err(|e| e.to_string())?;
        socket
            .set_read_timeout(Some(TIMEOUT))
            .map_err(|e| e.to_string())?;
        socket.set_nodelay(true).map_err(|e| e.to_string())?;
        let name = ServerName::from(server.ip());
        let session =
            ClientConnection::new(Arc::new(self.config()), name).map_err(|e| e.to_string())?;
        let mut stream = rustls::StreamOwned::new(session, socket);
        while stream.conn.is_handshaking() {
            stream
                .conn
                .complete_io(&mut stream.sock)
                .map_err(|e| e.to_string())?;
        }
        Ok(stream)
    }

    /// These settings for another client that uses rustls.
    pub fn config(&self) -> ClientConfig {
        let mut provider = crypto::aws_lc_rs::default_provider();
        if !self.suites.is_empty() {
            provider.cipher_suites.retain(|suite| {
                let name = format!("{:?}", suite.suite());
                self.suites.contains(&name.as_str())
            });
        }
        let mut roots = RootCertStore::empty();
        for certificate in CertificateDer::pem_slice_iter(self.trusted.as_bytes()) {
            roots
                .add(certificate.expect("a certificate"))
                .expect("a root");
        }
        let builder = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_protocol_versions(&self.versions)
            .expect("a version with a suite")
            .with_root_certificates(roots);
        let mut config = match &self.shown {
            None => builder.with_no_client_auth(),
            Some(issued) => builder.with_client_cert_resolver(certified(issued)),
        };
        config.alpn_protocols = self
            .protocols
            .iter()
            .map(|name| name.as_bytes().to_vec())
            .collect();
        config
    }
}

/// A certificate and a key to send. Neither is checked, so they may be malformed or not match.
pub fn certified(issued: &Issued) -> Arc<SingleCertAndKey> {
    let chain = CertificateDer::pem_slice_iter(issued.certificate.as_bytes());
    let chain = chain.collect::<Result<_, _>>().expect("certificates");
    let key = PrivateKeyDer::from_pem_slice(issued.key.as_bytes()).expect("a key");
    let key = crypto::aws_lc_rs::sign::any_supported_type(&key).expect("a known kind of key");
    Arc::new(CertifiedKey::new(chain, key).into())
}

/// Two authorities, and the files of a server.
pub struct World {
    pub folder: Folder,
    pub authority: Authority,
    pub stranger: Authority,
}

impl Default for World {
    fn default() -> World {
        let world = World {
            folder: Folder::default(),
            authority: Authority::new("the authority"),
            stranger: Authority::new("a stranger"),
        };
        let server = world.authority.issue(&CertSpec::default());
        world.folder.put_pair("server", &server);
        world.folder.put("ca.pem", world.authority.pem());
        world
    }
}

impl World {
    /// The flags of a server that requests no client certificate.
    pub fn open(&self) -> Vec<String> {
        vec![
            "--cert-file".into(),
            self.folder.text("server.pem"),
            "--key-file".into(),
            self.folder.text("server-key.pem"),
        ]
    }

    /// The flags of a server that requires a client certificate.
    pub fn closed(&self) -> Vec<String> {
        let more = ["--client-cert-auth".into(), "--trusted-ca-file".into()];
        [self.open().as_slice(), &more, &[self.folder.text("ca.pem")]].concat()
    }

    /// A client that trusts the authority and sends no certificate.
    pub fn client(&self) -> Client {
        Client::trusting(&self.authority)
    }

    /// The same client with a certificate.
    pub fn with(&self, issued: &Issued) -> Client {
        self.client().showing(issued)
    }

    /// TLS flags for etcdctl. `pair` is the name of a certificate and key in the folder.
    pub fn ctl_flags(&self, pair: Option<&str>) -> Vec<String> {
        let mut flags = vec!["--cacert".to_owned(), self.folder.text("ca.pem")];
        if let Some(name) = pair {
            flags.extend(["--cert".into(), self.folder.text(&format!("{name}.pem"))]);
            flags.extend(["--key".into(), self.folder.text(&format!("{name}-key.pem"))]);
        }
        flags
    }
}

/// Begins the configuration of a server with the default suites and versions.
pub fn server_builder() -> rustls::ConfigBuilder<rustls::ServerConfig, rustls::WantsVerifier> {
    let provider = rustls::crypto::aws_lc_rs::default_provider();
    let builder = rustls::ServerConfig::builder_with_provider(provider.into());
    (builder.with_safe_default_protocol_versions()).expect("the default versions")
}
