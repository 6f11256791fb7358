//! Reasons why a call has no answer, with the texts of etcd's own client.

use proto::error::{self, Code};
use transport::grpc::status::Status;

/// The reason why a call has no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The server answered with an error, or the connection broke during the call.
    #[error("{}", text_of(.0))]
    Status(Status),
    /// The time limit has passed.
    #[error("context deadline exceeded")]
    DeadlineExceeded {
        /// Why no endpoint could be connected to, if that was the reason.
        unreachable: Option<String>,
    },
}

impl Error {
    /// Whether the server answered with this error of etcd's list.
    pub fn is(&self, error: &error::RpcError) -> bool {
        matches!(self, Error::Status(status) if status.message == error.text)
    }

    /// Whether the request is above a limit of etcd, of gRPC, or of an HTTP proxy.
    pub fn is_too_large(&self) -> bool {
        let is_of_grpc = |status: &Status| {
            status.code == Code::ResourceExhausted && status.message.contains("larger than max")
        };
        let of_http = crate::connection::not_grpc(http::StatusCode::PAYLOAD_TOO_LARGE);
        self.is(&error::TOO_MANY_OPS)
            || self.is(&error::REQUEST_TOO_LARGE)
            || matches!(self, Error::Status(status) if is_of_grpc(status) || *status == of_http)
    }

    /// Whether the channel ended the call because it has already moved to a better member.
    pub fn has_moved(&self) -> bool {
        matches!(self, Error::Status(status) if *status == crate::link::moved())
    }

    /// Whether an old watch was not sent, because it would burden etcd.
    pub fn is_too_expensive(&self) -> bool {
        matches!(self, Error::Status(status) if *status == crate::cost::TooExpensive.into())
    }

    /// A call that was not made, because the options can't be used.
    pub fn of_options(why: String) -> Error {
        Status::new(Code::InvalidArgument, why).into()
    }

    /// The server ended a stream that clients end.
    pub(crate) fn closed() -> Error {
        Status::new(Code::Unavailable, "error reading from server: EOF").into()
    }

    /// Whether another server, or the same one later, may answer.
    pub fn is_unavailable(&self) -> bool {
        matches!(self, Error::Status(status) if status.code == Code::Unavailable)
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        Error::Status(status)
    }
}

impl From<Error> for Status {
    fn from(why: Error) -> Self {
        match why {
            Error::Status(status) => status,
            Error::DeadlineExceeded { .. } => Status::from(&error::CONTEXT_DEADLINE_EXCEEDED),
        }
    }
}

impl Error {
    /// The text in gRPC's long form, which etcd's client leaves to some errors of streams.
    pub fn in_full(&self) -> String {
        match self {
            Error::Status(status) => long_text(status),
            other => other.to_string(),
        }
    }
}

fn long_text(status: &Status) -> String {
    let (code, message) = (status.code.name(), &status.message);
    format!("rpc error: code = {code} desc = {message}")
}

/// Errors of etcd's list are shown by their text alone, all others in gRPC's long form. Errors about
/// logins that begin with `auth:` are not in the list. Source:
/// upstream `api/v3rpc/rpctypes/error.go`, `Error`.
fn text_of(status: &Status) -> String {
    let is_known = error::ALL.iter().any(|known| known.text == status.message);
    if is_known && !status.message.starts_with("auth: ") {
        return status.message.clone().into_owned();
    }
    long_text(status)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_that_etcd_does_not_know_name_their_code() {
        let known = Error::from(Status::from(&error::COMPACTED));
        assert_eq!(
            known.to_string(),
            "etcdserver: mvcc: required revision has been compacted"
        );
        assert!(known.is(&error::COMPACTED) && !known.is(&error::FUTURE_REV));
        let without_code = Error::from(Status::from(&error::NO_PASSWORD_USER));
        let text = without_code.to_string();
        assert!(text.starts_with("rpc error: code = Unknown"), "{text}");
        let other = Error::from(Status::new(
            Code::Unavailable,
            "error reading from server: EOF",
        ));
        assert_eq!(
            other.to_string(),
            "rpc error: code = Unavailable desc = error reading from server: EOF"
        );
    }
}
