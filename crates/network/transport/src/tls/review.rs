//! Verifies open connections again: when trust changes, and when their certificate expires.
//!
//! Only managed certificates are verified again. With any other, a connection lasts, as in etcd.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier as _;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;

use super::verify::with_refusal;
use super::{Names, TlsIdentity};
use crate::BoxFuture;

/// Time for the requests in progress on a connection that is no longer trusted.
pub const GRACE: Duration = Duration::from_secs(1);
/// Timers stand still while the machine is suspended, so a long wait looks at the clock again.
const SLEEP_SECONDS_MAX: u64 = 60;

/// What a connection has presented in its handshake.
#[derive(Clone, Debug)]
pub struct Review {
    identity: Arc<TlsIdentity>,
    changes: watch::Receiver<()>,
    /// Empty unless the certificate is a managed one.
    chain: Vec<CertificateDer<'static>>,
    not_after: u64,
    /// `None` for an incoming connection.
    server: Option<ServerName<'static>>,
}

impl Review {
    /// Call it before the handshake, so that no change is missed. `None`: trust never ends.
    pub(super) fn begin(identity: &Arc<TlsIdentity>) -> Option<Review> {
        identity.reviews_connections().then(|| Review {
            identity: identity.clone(),
            changes: identity.trust_changes(),
            chain: Vec::new(),
            not_after: u64::MAX,
            server: None,
        })
    }

    pub(super) fn of(
        mut self,
        chain: Option<&[CertificateDer<'static>]>,
        server: Option<ServerName<'static>>,
    ) -> Review {
        if let Some(chain @ [leaf, ..]) = chain
            && self.identity.is_managed
            && let Some(names) = Names::of(leaf).filter(Names::is_managed)
        {
            self.chain = chain.to_vec();
            self.not_after = names.not_after;
            self.server = server;
        }
        self
    }

    /// Returns the reason, once the handshake would fail or `is_denied` is true.
    pub async fn until_rejected(&self, is_denied: impl Fn() -> bool) -> String {
        let mut changes = self.changes.clone();
        loop {
            tokio::select! {
                _ = changes.changed() => {}
                () = until_past(self.not_after) => return "its certificate has expired".to_owned(),
            }
            if is_denied() {
                return "its access was revoked".to_owned();
            }
            if let (Err(why), refusal) = with_refusal(async { self.verify() }).await {
                return refusal.map_or_else(|| why.to_string(), |refusal| refusal.text);
            }
        }
    }

    /// Returns when a connection between members must be closed.
    pub async fn until_peer_rejected(&self) {
        let reason = self.until_rejected(|| false).await;
        tokio::time::sleep(GRACE).await;
        tracing::info!(reason, "closed a peer connection");
    }

    fn verify(&self) -> Result<(), rustls::Error> {
        let [leaf, intermediates @ ..] = &self.chain[..] else {
            return Ok(());
        };
        let (loaded, now) = (self.identity.current.load(), UnixTime::now());
        if let Some(server) = &self.server {
            loaded
                .server_verifier
                .verify_server_cert(leaf, intermediates, server, &[], now)?;
        } else if let Some(verifier) = &loaded.client_verifier {
            verifier.verify_client_cert(leaf, intermediates, now)?;
        }
        Ok(())
    }
}

async fn until_past(time: u64) {
    while let Some(left) = time.checked_sub(UnixTime::now().as_secs()) {
        tokio::time::sleep(Duration::from_secs(left.clamp(1, SLEEP_SECONDS_MAX))).await;
    }
}

/// An outgoing connection that fails once its server is rejected.
pub(super) struct Reviewed<S> {
    stream: S,
    /// `None` once it has completed. Reads poll it, because even an idle connection is read.
    rejection: Option<BoxFuture<'static, ()>>,
}

impl<S: Unpin> Reviewed<S> {
    pub(super) fn new(stream: S, review: Review) -> Self {
        Reviewed {
            stream,
            rejection: Some(Box::pin(async move { review.until_peer_rejected().await })),
        }
    }

    fn trusted(&mut self) -> io::Result<Pin<&mut S>> {
        match self.rejection {
            Some(_) => Ok(Pin::new(&mut self.stream)),
            None => Err(io::Error::new(
                io::ErrorKind::ConnectionAborted,
                "the server's certificate is no longer valid",
            )),
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Reviewed<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.rejection
            .take_if(|rejection| rejection.as_mut().poll(cx).is_ready());
        self.trusted()?.poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Reviewed<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.trusted()?.poll_write(cx, data)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.trusted()?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
