//! Classifies the connection errors that have their own remedy.
//!
//! A probe knows the kind of its own connection error. Other errors exist only as text: those in an
//! [`Overview`](crate::Overview), which another member has written, those that a gRPC proxy
//! relays, and those in a survey of peers. This module is the one place that matches their wording,
//! which is Go's.

use crate::Relation;

/// The kind of a failure to connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionError {
    /// No process listens at the address.
    Refused,
    /// The client does not trust the server's certificate.
    UnknownCa,
    /// A certificate was rejected in a way that a wrong clock can cause.
    InvalidCertificate,
}

impl ConnectionError {
    /// Whether `text` describes an error of this kind. Use it only where no kind is available.
    pub(crate) fn is_in(self, text: &str) -> bool {
        let phrases: &[&str] = match self {
            Self::Refused => &["connection refused"],
            Self::UnknownCa => &["signed by unknown authority"],
            Self::InvalidCertificate => &[
                "expired or is not yet valid",
                "expired certificate",
                "bad certificate",
            ],
        };
        phrases.iter().any(|phrase| text.contains(phrase))
    }
}

/// Recognizes a peer that has other CAs, by the text of the TLS error.
pub fn relation_by_tls(error: &str) -> Option<Relation> {
    // A client verifies the server first, so it has accepted the sender of this alert.
    if error.contains("remote error: tls: unknown certificate authority") {
        return Some(Relation::Distrusting);
    }
    ConnectionError::UnknownCa
        .is_in(error)
        .then_some(Relation::Untrusted)
}
