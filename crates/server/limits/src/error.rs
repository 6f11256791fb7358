//! The reasons for which a client's request fails. Each protocol encodes them in its own way.

use std::borrow::Cow;
use std::{fmt, io};

use proto::error::{self, Code, RpcError};
use state::ReadError;
use storage::fault::{Fault, FaultKind};

/// The failure of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// An error from etcd's list: a rejection, or this member is unavailable.
    Listed(&'static RpcError),
    /// A limit on clients has refused the request.
    Overload(Overload),
    /// Any other code and text.
    Other(Code, Cow<'static, str>),
}

impl Error {
    pub fn new(code: Code, message: impl Into<Cow<'static, str>>) -> Error {
        Error::Other(code, message.into())
    }

    pub fn internal(message: impl Into<Cow<'static, str>>) -> Error {
        Error::new(Code::Internal, message)
    }

    pub fn code(&self) -> Code {
        match self {
            Error::Listed(listed) => listed.code,
            Error::Overload(overload) => overload.error().code,
            Error::Other(code, _) => *code,
        }
    }

    /// The text for the client. It is borrowed only if it is a constant, and then contains no user
    /// data.
    pub fn message(&self) -> Cow<'static, str> {
        match self {
            Error::Listed(listed) => listed.text.into(),
            Error::Overload(overload) => overload.error().text.into(),
            Error::Other(_, message) => message.clone(),
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message())
    }
}

impl std::error::Error for Error {}

impl From<&'static RpcError> for Error {
    fn from(listed: &'static RpcError) -> Error {
        Error::Listed(listed)
    }
}

impl From<Overload> for Error {
    fn from(overload: Overload) -> Error {
        Error::Overload(overload)
    }
}

/// The fault also stops the member: see [`state::ReadView::fault`].
impl From<Fault> for Error {
    fn from(fault: Fault) -> Error {
        let code = match fault.kind() {
            FaultKind::NoSpace => Code::ResourceExhausted,
            _ => Code::DataLoss,
        };
        Error::new(code, fault.to_string())
    }
}

impl From<ReadError> for Error {
    fn from(error: ReadError) -> Error {
        match error {
            ReadError::Rejected(rejected) => rejected.0.into(),
            ReadError::Fault(fault) => fault.into(),
        }
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> io::Error {
        io::Error::other(error)
    }
}

/// Defines [`Overload`] from its table.
macro_rules! overloads {
    ($($name:ident $label:literal $error:ident $reason:literal;)*) => {
        /// The limit that has refused a request.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Overload {
            $(#[doc = $reason] $name,)*
        }

        impl Overload {
            pub const ALL: [Overload; [$($label),*].len()] = [$(Overload::$name),*];

            /// Its label in the metrics.
            pub fn label(self) -> &'static str {
                match self { $(Overload::$name => $label,)* }
            }

            /// The error that the client receives.
            pub fn error(self) -> &'static RpcError {
                match self { $(Overload::$name => &error::$error,)* }
            }

            /// The explanation in the log.
            pub fn reason(self) -> &'static str {
                match self { $(Overload::$name => $reason,)* }
            }
        }
    };
}

overloads! {
    Memory "memory" TOO_MANY_REQUESTS "memory is short";
    V2Keys "v2_keys" TOO_MANY_REQUESTS "v2 keys and their last 1,000 events have used up their memory budget; delete keys, use smaller values, or raise the memory limit";
    Tables "tables" TOO_MANY_REQUESTS "users, roles, members and alarms have used up their memory budget; delete some, or raise the memory limit";
    Writes "writes" REQUEST_TOO_MANY_REQUESTS "too many pending writes, mostly from this client";
    Log "log" TOO_MANY_REQUESTS "too many pending writes: the disks cannot keep up, this member applies them too slowly, or there is no leader";
    Requests "requests" REQUEST_TOO_MANY_REQUESTS "too many requests on this connection are waiting for other members";
    Responses "responses" REQUEST_TOO_MANY_REQUESTS "large responses that clients have not read have used up the memory budget";
    // After "too many requests", a client would think that its write was not applied.
    ResponseOfWrite "response_of_write" TIMEOUT "a write was applied, but large responses that clients have not read have used up the memory budget";
    Bodies "bodies" REQUEST_TOO_MANY_REQUESTS "unfinished requests have used up their memory budget, mostly from this client's address";
    LongRanges "long_ranges" REQUEST_TOO_MANY_REQUESTS "too many pending large range requests, mostly from this client";
    LongCalls "long_calls" REQUEST_TOO_MANY_REQUESTS "too many concurrent requests that read all data";
    Passwords "passwords" TOO_MANY_REQUESTS "too many pending password checks, in total or from this client's address";
    HostLeases "host_leases" HOST_LEASES "a host has reached its limit of leases";
    HostKeys "host_keys" HOST_KEYS "a host has reached its limit of keys with a lease";
    HostWrites "host_writes" HOST_WRITES "a host has exceeded its rate of writing";
}
