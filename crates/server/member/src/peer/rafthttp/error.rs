//! Reasons why messages do not reach a peer, in etcd's words.

use std::io;

use http::StatusCode;
use transport::http_client;

use super::headers::PreconditionError;

/// Reasons why a request failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PeerError {
    #[error("the member has no usable peer URL")]
    NoUrl,
    #[error(transparent)]
    Http(#[from] http_client::Error),
    #[error("{}", transport::go_errors::of_io(.0))]
    Stream(#[from] io::Error),
    #[error("{0}")]
    Late(&'static str),
    /// The text is etcd's.
    #[error("the member has been permanently removed from the cluster")]
    Removed,
    #[error("http status {0} without this cluster's ID; check what listens at the peer URL")]
    NotMember(u16),
    #[error("{}", .0.text())]
    Refused(PreconditionError),
    #[error("unhandled error {0:?} when precondition failed")]
    Precondition(String),
    #[error("peer {0} failed to find local node {1}")]
    Unknown(String, String),
    #[error("unexpected http status {0} while posting to {1:?}")]
    Status(StatusCode, String),
    #[error("unhandled http status {0}")]
    StreamStatus(u16),
    #[error("{0}")]
    Content(String),
}

pub(crate) const NO_ANSWER: PeerError = PeerError::Late("the peer did not respond in time");

impl PeerError {
    /// Whether the peer's machine refused the connection, because no process listens on the port.
    pub(crate) fn is_refused(&self) -> bool {
        matches!(self, PeerError::Http(http_client::Error::Dial(why)) if why.kind() == io::ErrorKind::ConnectionRefused)
    }
}

/// Translates the text of an answer with status 412.
pub(crate) fn precondition(body: &[u8]) -> PeerError {
    let text = String::from_utf8_lossy(body);
    let text = text.strip_suffix('\n').unwrap_or(&text);
    let refusal = PreconditionError::ALL
        .into_iter()
        .find(|refusal| refusal.text() == text);
    refusal.map_or_else(
        || PeerError::Precondition(text.to_owned()),
        PeerError::Refused,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_texts_of_refusals_are_understood() {
        let known = precondition(b"cluster ID mismatch\n");
        assert!(matches!(
            known,
            PeerError::Refused(PreconditionError::ClusterIdMismatch)
        ));
        let other = precondition(b"to field mismatch\n");
        assert_eq!(
            other.to_string(),
            "unhandled error \"to field mismatch\" when precondition failed"
        );
    }
}
