//! A TLS client that reads its certificate from files. It never retries.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;

use crate::certs::Issued;
use crate::cluster::{Member, TIMEOUT};
use crate::grpc::{self, Failure, Grpc};
use crate::server::{HttpReply, parse_reply};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

pub const JOIN_PROTOCOL: &str = "quorate-join/1";

#[derive(Clone)]
pub struct Identity {
    pub trusted: String,
    pub shown: Option<Issued>,
    /// The ALPN protocols of HTTP requests.
    pub protocols: &'static [&'static str],
}

impl Identity {
    pub fn client(dir: &Path) -> Identity {
        Identity::load(dir, ["ca.crt", "client.crt", "client.key"])
    }

    pub fn peer(member: &Member) -> Identity {
        Identity::load(
            &member.path("m/pki"),
            ["peer-ca.crt", "peer.pem", "peer.pem"],
        )
    }

    pub fn load(dir: &Path, names: [&str; 3]) -> Identity {
        let [trusted, certificate, key] =
            names.map(|name| std::fs::read_to_string(dir.join(name)).expect(name));
        Identity {
            trusted,
            shown: Some(Issued { certificate, key }),
            protocols: &[],
        }
    }

    /// Trusts the same CA, and presents the certificate of `other`.
    pub fn showing(&self, other: &Identity) -> Identity {
        Identity {
            shown: other.shown.clone(),
            ..self.clone()
        }
    }

    pub fn anonymous(&self, protocols: &'static [&'static str]) -> Identity {
        Identity {
            shown: None,
            protocols,
            ..self.clone()
        }
    }

    fn config(&self, protocols: &[&str]) -> Arc<ClientConfig> {
        let mut roots = RootCertStore::empty();
        let trusted = CertificateDer::pem_slice_iter(self.trusted.as_bytes());
        roots.add_parsable_certificates(trusted.flatten());
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        let builder = ClientConfig::builder_with_provider(provider.into())
            .with_safe_default_protocol_versions()
            .expect("the default versions")
            .with_root_certificates(roots);
        let mut config = match &self.shown {
            Some(shown) => builder.with_client_cert_resolver(crate::tls::certified(shown)),
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = protocols
            .iter()
            .map(|name| name.as_bytes().into())
            .collect();
        config.into()
    }

    /// `target` is a method and a path. Each line of `headers` ends with CRLF.
    pub fn http(
        &self,
        to: SocketAddr,
        target: &str,
        headers: &str,
        body: &str,
    ) -> io::Result<HttpReply> {
        let socket = TcpStream::connect(to)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.set_nodelay(true)?;
        let session = ClientConnection::new(self.config(self.protocols), to.ip().into());
        let mut stream = StreamOwned::new(session.expect("a session"), socket);
        let request = format!(
            "{target} HTTP/1.1\r\nHost: {to}\r\nConnection: close\r\n{headers}\
             Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes())?;
        let mut bytes = Vec::new();
        match stream.read_to_end(&mut bytes) {
            Err(why) if bytes.is_empty() => Err(why),
            _ => parse_reply(&bytes).map_err(io::Error::other),
        }
    }

    /// `None`: there was no response.
    pub fn status(&self, to: SocketAddr, target: &str) -> Option<u16> {
        self.http(to, target, "", "").ok().map(|reply| reply.status)
    }

    pub async fn connect(&self, to: SocketAddr) -> Result<Grpc, Failure> {
        let failed = |why: io::Error| Failure::Transport(why.to_string());
        let socket = tokio::net::TcpStream::connect(to).await.map_err(failed)?;
        socket.set_nodelay(true).map_err(failed)?;
        let connector = tokio_rustls::TlsConnector::from(self.config(&["h2"]));
        Grpc::over(
            connector
                .connect(to.ip().into(), socket)
                .await
                .map_err(failed)?,
        )
        .await
    }

    /// Writes a key over a new connection.
    pub fn put(&self, member: &Member, key: &str) -> Result<(), Failure> {
        grpc::block_on(async { self.connect(member.socket()).await?.put(key, "").await }).map(drop)
    }

    /// Whether the member, which must be running, closes the connection without a response.
    pub fn is_locked_out(&self, member: &Member) -> bool {
        let root = member.identity("m/admin");
        assert_eq!(root.status(member.socket(), "GET /version"), Some(200));
        root.showing(self)
            .status(member.socket(), "GET /version")
            .is_none()
    }
}
