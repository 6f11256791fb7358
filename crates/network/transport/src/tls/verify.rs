//! Verifies the other end's certificate: its chain ([`x509`]), its names ([`Names`]), its signature
//! of the handshake, and the rules that the operator has set.
//!
//! Sessions are never resumed (see `loaded`), so each connection is verified here. Source: Go
//! `crypto/tls`, `processCertsFromClient` and `verifyServerCertificate`.

use std::cell::Cell;
use std::sync::{Arc, OnceLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use x509_parser::prelude::{CertificateRevocationList, FromDer as _};

use super::hosts::{Names, check_host};
use crate::dial::{DialError, DialErrorKind};
use pki::x509::{self, Certificate, Invalid, Options, Roots, Usage};

/// The error for which rustls sends the alert `bad_certificate`.
const BAD_CERTIFICATE: CertificateError = CertificateError::BadEncoding;

tokio::task_local! {
    /// Why the current handshake refuses a certificate. The error of a verifier chooses the alert,
    /// and those for Go's alerts have no room for a text.
    static REFUSAL: Cell<Option<DialError>>;
}

/// Runs a handshake. Also returns the reason, if we have refused the other end's certificate.
pub(crate) async fn with_refusal<T>(handshake: impl Future<Output = T>) -> (T, Option<DialError>) {
    let run = async { (handshake.await, REFUSAL.with(Cell::take)) };
    REFUSAL.scope(Cell::new(None), run).await
}

/// Keeps the reason for [`with_refusal`]. The other end only receives the alert.
fn refuse(alert: CertificateError, why: impl Into<DialError>) -> Error {
    let _ = REFUSAL.try_with(|refusal| refusal.set(Some(why.into())));
    alert.into()
}

/// Rules for a certificate in addition to its chain. If names or hosts are given, one of them must
/// match.
#[derive(Debug, Default)]
pub(crate) struct Rules {
    /// Accepted common names.
    pub common_names: Vec<String>,
    /// Accepted hosts: the certificate must be valid for one of them.
    pub hosts: Vec<String>,
    pub revoked: Option<Revoked>,
}

impl Rules {
    fn check(
        &self,
        leaf: &Certificate<'_>,
        intermediates: &[Certificate<'_>],
    ) -> Result<(), Error> {
        let is_asked = !(self.common_names.is_empty() && self.hosts.is_empty());
        if is_asked {
            let names = Names::from(leaf);
            let is_allowed = self.common_names.contains(&names.common_name)
                || self.hosts.iter().any(|host| names.include(host));
            if !is_allowed {
                let why = "client certificate authentication failed";
                return Err(refuse(BAD_CERTIFICATE, why.to_owned()));
            }
        }
        let Some(revoked) = &self.revoked else {
            return Ok(());
        };
        for certificate in std::iter::once(leaf).chain(intermediates) {
            if let Some(serial) = revoked.serial_of(certificate) {
                let why = format!("transport: certificate serial {serial} revoked");
                return Err(refuse(BAD_CERTIFICATE, why));
            }
        }
        Ok(())
    }
}

/// Serial numbers of revoked certificates.
///
/// As in etcd, only the serial number counts, and the list's signature is not verified: it is the
/// operator's own file. If a file has several lists, which etcd cannot read, a number counts only
/// for certificates of that list's issuer.
#[derive(Debug)]
pub(crate) struct Revoked {
    /// Sorted.
    entries: Vec<Entry>,
    /// Earliest time at which one of the lists should be replaced, in seconds since 1970.
    pub next_update: Option<i64>,
}

/// Issuer and serial number. The issuer is empty if it does not matter.
type Entry = (Box<[u8]>, Box<[u8]>);

impl Revoked {
    /// Reads the lists.
    pub(crate) fn new(lists: &[CertificateRevocationListDer<'_>]) -> Result<Self, String> {
        let (mut entries, mut next_update) = (Vec::new(), None);
        for list in lists {
            let (rest, list) = CertificateRevocationList::from_der(list)
                .map_err(|why| format!("x509: malformed crl ({why})"))?;
            if !rest.is_empty() {
                return Err("x509: trailing data after the crl".into());
            }
            let issuer: &[u8] = match lists.len() {
                1 => &[],
                _ => list.issuer().as_raw(),
            };
            for entry in list.iter_revoked_certificates() {
                entries.push((issuer.into(), without_zeros(entry.raw_serial()).into()));
            }
            let next = list.next_update().map(|time| time.timestamp());
            next_update = match (next_update, next) {
                (Some(one), Some(other)) => Some(i64::min(one, other)),
                (one, other) => one.or(other),
            };
        }
        entries.sort_unstable();
        Ok(Revoked {
            entries,
            next_update,
        })
    }

    /// Serial number of the certificate if it is revoked, `None` if it is not.
    pub(super) fn serial_of(&self, certificate: &Certificate<'_>) -> Option<String> {
        let serial = without_zeros(certificate.serial);
        let is_listed = |issuer: &[u8]| {
            let known = |entry: &Entry| (&*entry.0, &*entry.1).cmp(&(issuer, serial));
            self.entries.binary_search_by(known).is_ok()
        };
        let is_revoked = is_listed(&[]) || is_listed(certificate.issuer.der);
        is_revoked.then(|| serial.iter().map(|byte| format!("{byte:02x}")).collect())
    }
}

fn without_zeros(serial: &[u8]) -> &[u8] {
    let zeros = serial.iter().take_while(|byte| **byte == 0).count();
    &serial[zeros..]
}

/// Authorities that a connection trusts.
#[derive(Debug)]
pub(crate) enum Trust {
    /// The given certificates.
    Given(Arc<Roots>),
    /// Those of this system, loaded when first needed.
    System(OnceLock<Result<Roots, String>>),
    /// Accept every certificate. etcd does this between members whose certificates it generated.
    Anybody,
}

/// Loads the authorities that this system trusts.
pub(crate) fn of_this_system() -> Result<Roots, String> {
    let found = rustls_native_certs::load_native_certs();
    let mut roots = Roots::default();
    for certificate in found.certs {
        // Skip those that can't be used. The operator didn't choose them, and the others are still
        // good.
        let _ = roots.add(certificate);
    }
    if roots.subjects().is_empty() {
        let why: Vec<_> = found.errors.iter().map(ToString::to_string).collect();
        return Err(format!(
            "no trusted CA is set, and this system has none ({})",
            why.join("; ")
        ));
    }
    Ok(roots)
}

/// Verifies the certificates of clients, and of members that connect to us.
#[derive(Debug)]
pub(crate) struct ClientVerifier {
    pub roots: Arc<Roots>,
    /// Whether each must send one.
    pub is_mandatory: bool,
    pub rules: Arc<Rules>,
    pub provider: Arc<CryptoProvider>,
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.roots.subjects()
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let (leaf, intermediates) = parse(leaf, intermediates, "client certificate")?;
        let options = Options {
            roots: &self.roots,
            usage: Usage::Client,
            now,
            algorithms: self.provider.signature_verification_algorithms.all,
        };
        x509::verify(&leaf, &intermediates, options).map_err(|invalid| {
            let alert = match invalid {
                Invalid::UnknownAuthority(_) => CertificateError::UnknownIssuer,
                Invalid::Expired(_) => CertificateError::Expired,
                Invalid::Other(_) => BAD_CERTIFICATE,
            };
            unverified(alert, invalid)
        })?;
        self.rules.check(&leaf, &intermediates)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        check_signature(algorithms, false, message, certificate, signed)
            .map_err(|why| bad_signature("client", &why))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        check_signature(algorithms, true, message, certificate, signed)
            .map_err(|why| bad_signature("client", &why))
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let algorithms = &self.provider.signature_verification_algorithms;
        algorithms.supported_schemes()
    }
}

/// Verifies the certificates of servers and members that we connect to.
#[derive(Debug)]
pub(crate) struct ServerVerifier {
    pub trust: Trust,
    pub rules: Arc<Rules>,
    pub provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let (leaf, intermediates) = parse(leaf, intermediates, "certificate from server")?;
        let roots = match &self.trust {
            Trust::Given(roots) => Some(&**roots),
            Trust::System(roots) => {
                let roots = roots.get_or_init(of_this_system).as_ref();
                Some(roots.map_err(|why| refuse(BAD_CERTIFICATE, why.clone()))?)
            }
            Trust::Anybody => None,
        };
        if let Some(roots) = roots {
            let options = Options {
                roots,
                usage: Usage::Server,
                now,
                algorithms: self.provider.signature_verification_algorithms.all,
            };
            let verified = x509::check_alone(&leaf, now)
                .and_then(|()| check_host(&leaf, &server.to_str()).map_err(Invalid::Other))
                .and_then(|()| x509::verify(&leaf, &intermediates, options));
            // A client of Go sends the same alert for all faults.
            verified.map_err(|invalid| unverified(BAD_CERTIFICATE, invalid))?;
        }
        self.rules.check(&leaf, &intermediates)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        check_signature(algorithms, false, message, certificate, signed)
            .map_err(|why| bad_signature("server", &why))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        check_signature(algorithms, true, message, certificate, signed)
            .map_err(|why| bad_signature("server", &why))
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let algorithms = &self.provider.signature_verification_algorithms;
        algorithms.supported_schemes()
    }
}

/// Accepts every server, and offers these schemes. A signature proves nothing where any key would do.
#[derive(Debug)]
pub(crate) struct NoVerifier(pub Vec<SignatureScheme>);

impl ServerCertVerifier for NoVerifier {
    fn verify_server_cert(
        &self,
        _leaf: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.clone()
    }
}

/// Parses what the other end has sent. A malformed certificate is an error even if no chain needs
/// it.
fn parse<'a>(
    leaf: &'a [u8],
    intermediates: &'a [CertificateDer<'_>],
    what: &str,
) -> Result<(Certificate<'a>, Vec<Certificate<'a>>), Error> {
    let parse = |der: &'a [u8]| {
        let malformed = |why| format!("tls: failed to parse {what}: {why}");
        Certificate::parse(der).map_err(|why| refuse(BAD_CERTIFICATE, malformed(why)))
    };
    let leaf = parse(leaf)?;
    let intermediates = intermediates.iter().map(|der| parse(der));
    Ok((leaf, intermediates.collect::<Result<_, _>>()?))
}

fn unverified(alert: CertificateError, invalid: Invalid) -> Error {
    let (kind, why) = match invalid {
        Invalid::UnknownAuthority(why) => (Some(DialErrorKind::UnknownCa), why),
        Invalid::Expired(why) => (Some(DialErrorKind::Expired), why),
        Invalid::Other(why) => (None, why),
    };
    let text = format!("tls: failed to verify certificate: {why}");
    refuse(alert, DialError { kind, text })
}

/// Checks the signature with which the other end proves that it has the certificate's key. The
/// functions of rustls that take a certificate refuse version 1.
fn check_signature(
    algorithms: &WebPkiSupportedAlgorithms,
    is_tls13: bool,
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, String> {
    let key = Certificate::parse(certificate)?.key;
    let by_scheme = || {
        let mut schemes = algorithms.mapping.iter();
        let found = schemes.find(|(scheme, _)| *scheme == signed.scheme);
        let candidates = found.map_or(&[][..], |(_, candidates)| candidates);
        key.verify(candidates.iter().copied(), message, signed.signature())
    };
    if !is_tls13 {
        return by_scheme().map(|()| HandshakeSignatureValid::assertion());
    }
    // TLS 1.3 allows fewer schemes, and one curve for each. `by_scheme` only finds the better text.
    verify_tls13_signature_with_raw_key(message, &key.der.into(), signed, algorithms)
        .map_err(|why| by_scheme().err().unwrap_or_else(|| why.to_string()))
}

fn bad_signature(whose: &str, why: &str) -> Error {
    let why = format!("tls: invalid signature by the {whose} certificate: {why}");
    refuse(CertificateError::BadSignature, why)
}
