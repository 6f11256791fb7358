//! Accepts TLS connections: those of all listeners pass through [`Acceptor::handshake`].
//!
//! The steps of a connection, which must all end within [`TIMEOUT`] after it was accepted:
//!
//! 1. The listener reads the first byte. If that is no TLS, it closes the connection without an
//!    answer, as etcd does.
//! 2. The connection waits for a permit of the limiter.
//! 3. Changed certificate files are reloaded.
//! 4. The handshake runs, with all checks of the other end's certificate.
//! 5. For members and for metrics, the certificate must be valid for the address that the
//!    connection comes from.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, timeout_at};
use tokio_rustls::{LazyConfigAcceptor, TlsAcceptor, TlsStream};

use super::Review;
use super::hosts::Names;
use super::identity::TlsIdentity;
use super::limiter::{Bounds, HandshakeLimiter, PendingHandshake};
use super::verify::with_refusal;
use crate::go_errors;
use crate::http2::linger;
use crate::listen::Remote;

/// Time for a handshake, from the moment that the connection is accepted. Source: upstream
/// `tlsHandshakeTimeout`.
pub const TIMEOUT: Duration = Duration::from_secs(10);

/// Go's text for a timeout.
const TIMED_OUT: &str = "i/o timeout";

/// Whether the client's certificate must be valid for the client's address. etcd checks this for
/// members and for metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Address {
    Checked,
    Any,
}

/// Accepts the TLS connections of one listener.
#[derive(Debug)]
pub struct Acceptor {
    side: Arc<TlsIdentity>,
    limiter: Arc<HandshakeLimiter>,
    address: Address,
}

impl Acceptor {
    /// Makes the acceptor of one listener, which may have up to `connections_max` connections.
    ///
    /// # Errors
    /// The identity has no certificate to serve with.
    pub fn new(
        side: Arc<TlsIdentity>,
        address: Address,
        connections_max: usize,
    ) -> Result<Arc<Self>, String> {
        if !side.has_certificate() {
            return Err("KeyFile and CertFile are not presented".to_owned());
        }
        Ok(Arc::new(Acceptor {
            address: if side.skips_addresses() {
                Address::Any
            } else {
                address
            },
            side,
            limiter: HandshakeLimiter::new(Bounds::of(connections_max)),
        }))
    }

    /// Waits until the listener may accept one more connection.
    pub async fn room(&self) {
        self.limiter.room().await;
    }

    /// Counts an accepted connection. Call it at once after accepting. `None`: close the
    /// connection, because its address has too many pending ones.
    pub fn admit(&self, from: Option<IpAddr>) -> Option<PendingHandshake> {
        let pending = self.limiter.admit(from);
        if pending.is_none() {
            self.side.counts.refused.inc();
        }
        pending
    }

    /// Counts and logs a connection that was not secured within [`TIMEOUT`].
    pub fn was_late(&self, from: Option<SocketAddr>) {
        self.side.counts.timed_out.inc();
        self.side.log_rejected(from, None, TIMED_OUT);
    }

    /// Counts and logs a connection whose first byte is no TLS.
    pub fn was_plain(&self, from: Option<SocketAddr>) {
        self.side.counts.failed.inc();
        let why = "tls: first record does not look like a TLS handshake";
        self.side.log_rejected(from, None, why);
    }

    /// Does the handshake of a connection that was accepted at `accepted`. Returns the secured
    /// stream, and what is known of the client. If the handshake fails,
    /// logs and counts the failure and returns `None`.
    pub async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        socket: S,
        from: Option<SocketAddr>,
        pending: PendingHandshake,
        accepted: std::time::Instant,
    ) -> Option<(TlsStream<S>, Remote)> {
        let deadline = Instant::from_std(accepted) + TIMEOUT;
        let mut failed = None;
        let secured = self.secure(socket, from, &pending, &mut failed);
        let secured = timeout_at(deadline, secured).await;
        match secured {
            Ok(Ok(secured)) => {
                self.side.counts.succeeded.inc();
                Some(secured)
            }
            Ok(Err(error)) => {
                self.side.counts.failed.inc();
                match error {
                    HandshakeError::Closed => self.side.log_closed(from),
                    HandshakeError::Rejected { why, names } => {
                        self.side.log_rejected(from, names.as_deref(), &why);
                    }
                }
                if let Some(mut socket) = failed {
                    // The client may have sent its first request already. If we closed the
                    // connection now, it would be reset, and the client could not read the alert.
                    drop(pending);
                    linger(&mut socket).await;
                }
                None
            }
            Err(_) => {
                self.was_late(from);
                None
            }
        }
    }

    async fn secure<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        socket: S,
        from: Option<SocketAddr>,
        pending: &PendingHandshake,
        failed: &mut Option<S>,
    ) -> Result<(TlsStream<S>, Remote), HandshakeError> {
        let permit = pending.enter().await;
        let review = Review::begin(&self.side);
        let loaded = self.side.fresh().await;
        let config = loaded.server.clone();
        let config = config.expect("an acceptor is made for a side with a certificate");
        let accept = match loaded.joining.clone() {
            None => TlsAcceptor::from(config).accept(socket),
            Some(joining) => {
                let begun = Box::pin(LazyConfigAcceptor::new(Default::default(), socket)).await;
                let begun = begun?;
                let is_joining = (begun.client_hello().alpn())
                    .is_some_and(|offered| offered.eq(&joining.alpn_protocols));
                begun.into_stream(if is_joining { joining } else { config })
            }
        };
        let (stream, refusal) = with_refusal(accept.into_fallible()).await;
        let stream = stream.map_err(|(why, socket)| {
            *failed = Some(socket);
            refusal.map_or_else(
                || HandshakeError::from(why),
                |refusal| HandshakeError::from(refusal.text),
            )
        })?;
        let certificates = stream.get_ref().1.peer_certificates();
        let certificate = certificates.and_then(|certificates| certificates.first());
        let names = match certificate.map(|certificate| Names::of(certificate)) {
            None => None,
            Some(Some(names)) => Some(names),
            Some(None) => {
                return Err(HandshakeError::from(
                    "the certificate cannot be read".to_owned(),
                ));
            }
        };
        if let (Address::Checked, Some(names), Some(from)) = (self.address, &names, from)
            && let Err(why) = names.check_address(from.ip()).await
        {
            let names = Some(names.clone());
            let names = names.map(Box::new);
            return Err(HandshakeError::Rejected { why, names });
        }
        drop(permit);
        let remote = Remote {
            address: from,
            is_tls: true,
            certificate: names,
            review: review.map(|review| Box::new(review.of(certificates, None))),
            process: None,
        };
        Ok((stream.into(), remote))
    }
}

enum HandshakeError {
    /// The client has closed the connection, as a TCP health check does.
    Closed,
    Rejected {
        why: String,
        names: Option<Box<Names>>,
    },
}

impl From<io::Error> for HandshakeError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => HandshakeError::Closed,
            _ => go_errors::of_io(&error).into(),
        }
    }
}

impl From<String> for HandshakeError {
    fn from(why: String) -> Self {
        HandshakeError::Rejected { why, names: None }
    }
}
