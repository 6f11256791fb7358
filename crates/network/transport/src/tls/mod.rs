//! TLS connections with clients and between members.
//!
//! Certificates come from files that may change while the member runs. The checks are those of
//! etcd, and the number of pending handshakes is bounded.
//!
//! A [`TlsIdentity`] holds everything that one kind of connection needs: a certificate to serve
//! with, one to connect with, the trusted authorities, and further rules for the other end's
//! certificate. It reloads its files when they change. A [`Review`] ends an open connection whose
//! managed certificate is no longer valid.
//!
//! Listeners accept connections through an [`Acceptor`], and members are dialed through a
//! [`Connector`]. Nothing else makes a TLS connection, so that no check can be forgotten in one
//! place (as in GHSA-3wh4-j44w-pg92).
//!
//! Start with [`TlsIdentities::load`]. Source of the rules: upstream
//! `client/pkg/transport/listener.go`, `listener_tls.go`, `server/embed/etcd.go`; Go `crypto/tls`,
//! `crypto/x509`.

mod accept;
mod connect;
mod files;
mod hosts;
mod identity;
mod limiter;
mod loaded;
mod options;
mod review;
mod self_signed;
mod suites;
#[cfg(test)]
mod tests;
mod verify;

use std::sync::Arc;

use logging::LogRecord;

pub use accept::{Acceptor, Address, TIMEOUT};
pub use connect::{Connector, ToolOptions};
pub use hosts::Names;
pub use identity::{Counts, TlsIdentity};
pub use limiter::PendingHandshake;
pub use options::{
    AGENT_PROTOCOL, Anonymous, Generated, JOIN_PROTOCOL, Options, Setup, TlsVersion,
};
pub use review::{GRACE, Review};
pub use suites::{CIPHER_SUITES, not_offered};

/// The other end of the connections of a [`TlsIdentity`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Clients: connections to the client port and to the metrics port.
    Clients,
    /// Other members.
    Members,
}

impl Role {
    /// Name in metrics and in the log.
    pub fn name(self) -> &'static str {
        match self {
            Role::Clients => "client",
            Role::Members => "peer",
        }
    }

    /// Protocols offered in the handshake (ALPN). Members use HTTP/1.1 only, even if the other end
    /// offers HTTP/2 too.
    fn protocols(self) -> Vec<Vec<u8>> {
        match self {
            Role::Clients => vec![b"h2".to_vec(), b"http/1.1".to_vec()],
            Role::Members => vec![b"http/1.1".to_vec()],
        }
    }
}

/// The two TLS identities of a member.
#[derive(Debug)]
pub struct TlsIdentities {
    pub clients: Arc<TlsIdentity>,
    pub members: Arc<TlsIdentity>,
}

impl TlsIdentities {
    /// Reads all files, and generates certificates if the configuration asks for it and there are
    /// none. Also returns notes for the log.
    ///
    /// # Errors
    /// A file cannot be read, or its content is not as expected. The message names the file, and
    /// has Go's text where etcd shows one.
    pub fn load(clients: &Setup, members: &Setup) -> Result<(Arc<Self>, Vec<LogRecord>), String> {
        let mut notes = Vec::new();
        let clients = TlsIdentity::load(Role::Clients, clients, &mut notes)?;
        let members = TlsIdentity::load(Role::Members, members, &mut notes)?;
        Ok((Arc::new(TlsIdentities { clients, members }), notes))
    }

    /// Checks the files of both identities every few seconds, and logs certificates that expire
    /// soon. Never returns.
    pub async fn watch(&self) {
        tokio::join!(self.clients.watch(), self.members.watch());
    }

    /// Loads the files that this process has just changed.
    pub async fn reload(&self) {
        self.clients.fresh().await;
        self.members.fresh().await;
    }

    /// Both identities, for the metrics.
    pub fn each(&self) -> [&TlsIdentity; 2] {
        [&self.clients, &self.members]
    }
}
