//! The client's side of TLS, between a socket and a [`super::Protocol`].
//!
//! The server's certificate is accepted unchecked, so that servers can make their own
//! (`--auto-tls`). That changes only the handshake, which is never measured.

use super::Broken;
use anyhow::{Context, Result};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, ClientConnection, DigitallySignedStruct, Error, SignatureScheme};
use std::io::{BufRead, Read, Write};
use std::sync::Arc;

/// The beginning of an endpoint that needs TLS.
pub const SCHEME: &str = "https://";

/// `host:port` of an endpoint.
pub fn authority(endpoint: &str) -> &str {
    endpoint.strip_prefix(SCHEME).unwrap_or(endpoint)
}

/// An established session.
pub struct Tls {
    session: ClientConnection,
    /// Records to write to the socket. The owner clears it after writing.
    pub out: Vec<u8>,
}

impl Tls {
    /// Does the handshake on a blocking socket, and asks for the protocol `alpn`.
    pub fn begin(socket: &mut (impl Read + Write), authority: &str, alpn: &str) -> Result<Tls> {
        let mut provider = aws_lc_rs::default_provider();
        // Go's clients prefer this one, and so it is what users' servers compute.
        provider
            .cipher_suites
            .sort_by_key(|suite| *suite != aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256);
        let provider = Arc::new(provider);
        let mut config = ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(Unchecked(provider)))
            .with_no_client_auth();
        config.alpn_protocols = vec![alpn.into()];
        let host = authority
            .rsplit_once(':')
            .map_or(authority, |(host, _)| host);
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned())?;
        let mut session = ClientConnection::new(Arc::new(config), name)?;
        // The loads bound what waits, by the number of their calls.
        session.set_buffer_limit(None);
        while session.is_handshaking() {
            session
                .complete_io(socket)
                .with_context(|| format!("TLS handshake with {authority}"))?;
        }
        Ok(Tls {
            session,
            out: Vec::new(),
        })
    }

    /// Appends the records for `plain` to [`Tls::out`].
    pub fn seal(&mut self, plain: &[u8]) {
        const GROWS: &str = "buffers without a limit take everything";
        self.session.writer().write_all(plain).expect(GROWS);
        while self.session.wants_write() {
            self.session.write_tls(&mut self.out).expect(GROWS);
        }
    }

    /// Takes bytes from the socket, and appends the content of complete records to `plain`.
    pub fn open(&mut self, mut sealed: &[u8], plain: &mut Vec<u8>) -> Result<(), Broken> {
        while !sealed.is_empty() {
            let count = self.session.read_tls(&mut sealed);
            if count.map_err(|_| Broken::Tls)? == 0 {
                // The server has said goodbye. The socket's end follows.
                break;
            }
            let processed = self.session.process_new_packets();
            processed.map_err(|_| Broken::Tls)?;
            let mut reader = self.session.reader();
            while let Ok(piece @ [_, ..]) = reader.fill_buf() {
                plain.extend_from_slice(piece);
                let count = piece.len();
                reader.consume(count);
            }
        }
        Ok(())
    }
}

#[derive(Debug)]
struct Unchecked(Arc<CryptoProvider>);

impl ServerCertVerifier for Unchecked {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
