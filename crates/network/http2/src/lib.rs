//! The server's side of an HTTP/2 connection, without sockets, clocks or a runtime.
//!
//! The owner of the socket passes received bytes to [`Connection::next`] and gets [`Event`]s,
//! answers with [`Connection::start`], [`Connection::send`] and [`Connection::end`], and writes
//! what [`Connection::output`] holds to the socket.
//!
//! The whole protocol is here: frames, header compression ([`hpack`]), windows, and the limits that
//! keep a client from harming others. Rules of single requests are those of Go's server, which does
//! not care what an `:authority` holds. Source: RFC 9113.

#![forbid(unsafe_code)]

mod connection;
mod frame;
mod head;
pub mod hpack;
pub mod output;
mod pings;
mod receive;
mod send;

pub use connection::{Connection, Limits};
pub use frame::PREFACE;
pub use receive::Event;
pub use send::{End, Start};

/// Reasons for the end of a stream or connection. Source: RFC 9113, section 7.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum Code {
    NoError = 0,
    Protocol = 1,
    Internal = 2,
    FlowControl = 3,
    StreamClosed = 5,
    FrameSize = 6,
    RefusedStream = 7,
    Compression = 9,
    EnhanceYourCalm = 11,
}

/// The client broke a rule, so its connection ends. GOAWAY contains the reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Broken {
    pub code: Code,
    pub why: &'static str,
}

impl std::fmt::Display for Broken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ({:?})", self.why, self.code)
    }
}

impl std::error::Error for Broken {}

#[cfg(test)]
mod tests;
